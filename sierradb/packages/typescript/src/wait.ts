// Keeps a wait for a group or a projection within the caller's timeout, whatever the server does.

import { Silent } from "./attempts.js";
import { checkMilliseconds, checkOptions } from "./checks.js";
import type { Client, RequestOptions } from "./client.js";
import type { WaitTimeout } from "./errors.js";
import * as limits from "./limits.js";
import { after } from "./signals.js";
import type { Word } from "./types.js";

export class Wait {
  readonly #expiry = new AbortController();
  readonly #deadline: number;
  readonly #limit: number;

  constructor(private readonly client: Client, options: { timeout?: number }) {
    checkOptions(options, ["timeout"]);
    const timeout = checkMilliseconds("timeout", options.timeout ?? limits.TIMEOUT_MS);
    this.#deadline = performance.now() + timeout;
    this.#limit = timeout ? timeout + limits.WAIT_GRACE_MS : limits.WAIT_ONCE_MS;
  }

  /** It aborts shortly after the timeout, so that the last check can finish. */
  get signal(): AbortSignal {
    return this.#expiry.signal;
  }

  get timeLeft(): number {
    return Math.max(0, Math.ceil(this.#deadline - performance.now()));
  }

  /** Throws the result of `timedOut` unless `check` returns true in time. */
  async run(check: () => Promise<boolean>, timedOut: () => WaitTimeout): Promise<void> {
    const timer = after(this.#limit, () => this.#expiry.abort());
    try {
      if (await check()) return;
    } catch (error) {
      if (!(error instanceof Silent || (this.signal.aborted && error === this.signal.reason))) throw error;
    } finally {
      clearTimeout(timer);
    }
    throw timedOut();
  }

  request<T>(words: Word[], options: RequestOptions = {}): Promise<T> {
    return this.client.request(words, { ...options, use: "wait", timeout: this.timeLeft, signal: this.signal });
  }

  pause(milliseconds: number): Promise<void> {
    return this.client.pause(Math.min(milliseconds, this.timeLeft));
  }
}
