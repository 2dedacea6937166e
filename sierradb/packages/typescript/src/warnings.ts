// Logs a warning about a mistake in the application only once.

import { WARNED_SUBJECTS_MAX } from "./limits.js";
import type { Logger } from "./types.js";

export class Warnings {
  readonly #given = new Set<string>();

  constructor(private readonly logger: Logger) {}

  /** `subject` is the event type, schema or group that has this `kind` of problem. */
  once(kind: string, subject: string, problem: string, remedy: unknown): void {
    const key = `${kind}\0${subject}`;
    if (this.#given.has(key) || this.#given.size >= WARNED_SUBJECTS_MAX) return;
    this.#given.add(key);
    this.logger.warn(problem, remedy);
  }
}
