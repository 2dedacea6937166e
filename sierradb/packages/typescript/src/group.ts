// Creates, inspects and changes consumer groups.

import { check, checkMilliseconds, checkName, checkOptions, isCount, isPlain } from "./checks.js";
import type { Client } from "./client.js";
import { Denied, Invalid, NotFound, Parked, WaitTimeout } from "./errors.js";
import { FILTER, filterWords } from "./filter.js";
import * as limits from "./limits.js";
import type { Text } from "./link.js";
import type {
  AnyEvent, DeliveredEvent, Filter, GroupInfo, GroupOptions, GroupSettings, ParkedStream, Receipt, Start, Word,
  WorkerOptions,
} from "./types.js";
import { Worker } from "./worker.js";

const SETTINGS = ["lease", "tries", "delay", "revisit"] as const;

type PartitionReply = Record<"partition" | "next" | "lag" | "tries" | "parked" | "resumes_in", number> &
  Record<"consumer" | "last_error", Text | null>;
type InfoReply = Omit<GroupInfo, "tries" | "partitions"> & { max_tries: number | null; partitions: PartitionReply[] };
type ParkedReply = Record<"stream_version" | "partition" | "partition_sequence", number> &
  { stream_id: Text; reason: Text | null; retrying: boolean };

/** A consumer group, which delivers each event at least once to one of its workers. */
export class Group<E extends AnyEvent = AnyEvent> {
  readonly name: string;
  readonly #client: Client;

  private constructor(client: Client, name: string) {
    this.name = checkName("a group's name", name);
    this.#client = client;
  }

  /** @internal */
  static async open<E extends AnyEvent>(client: Client, name: string, options: Filter & GroupOptions): Promise<Group<E>> {
    checkOptions(options, [...FILTER, ...SETTINGS, "start", "lanes"]);
    const group = new Group<E>(client, name);
    const settings = settingWords({ ...options, tries: options.tries ?? undefined, revisit: options.revisit ?? undefined });
    const words = [...startWords(options.start ?? "earliest"), ...settings, ...filterWords(options)];
    if (Object.values(options).every((value) => value === undefined)) {
      try {
        await group.info();
        return group;
      } catch (error) {
        if (!(error instanceof NotFound)) throw error;
      }
    }
    try {
      await group.#send("CREATE", ...words);
      return group;
    } catch (error) {
      if (error instanceof Invalid && error.message.includes("exists with other arguments")) {
        const hint = "In this package, call group.update for settings, or group.seek for the filter, start or lanes";
        throw new Invalid(`${error.message}. ${hint}`, { code: error.code });
      }
      if (!(error instanceof Denied)) throw error;
      const hint = "To open a group that another user has created, pass only its name";
      throw new Denied(`${error.message}. ${hint}`, { code: error.code });
    }
  }

  /** Calls `handler` for each event in the background, and again later if it throws or its promise rejects. */
  start(handler: (event: DeliveredEvent<E>) => unknown, options: WorkerOptions = {}): Worker {
    return new Worker({ client: this.#client, group: this.name, handler, inBatches: false }, options);
  }

  /** Calls `handler` with whole transactions. The group must not have tries or lanes. */
  startBatches(handler: (events: DeliveredEvent<E>[]) => unknown, options: WorkerOptions = {}): Worker {
    return new Worker({ client: this.#client, group: this.name, handler, inBatches: true }, options);
  }

  /** Waits until the group has handled a write, or throws `Parked`, or after `timeout` milliseconds `WaitTimeout`. */
  async wait(receipt: Receipt, options: { timeout?: number } = {}): Promise<void> {
    checkOptions(options, ["timeout"]);
    check(isPlain(receipt?.sequences), "wait needs a receipt: await the write, and pass its result");
    const deadline = performance.now() + checkMilliseconds("timeout", options.timeout ?? limits.TIMEOUT_MS);
    for (const [stream, sequence] of Object.entries(receipt.sequences)) {
      await this.#waitFor(stream, receipt.partition!, sequence, deadline);
    }
  }

  /** Returns the group's progress and settings. */
  async info(): Promise<GroupInfo> {
    const reply = await this.#send<InfoReply>("INFO");
    const { lag, parked, paused, lease, max_tries: tries, delay, revisit, lanes } = reply;
    const partitions = reply.partitions.map((each) => ({
      partition: each.partition,
      next: each.next,
      lag: each.lag,
      consumer: each.consumer?.toString(),
      tries: each.tries,
      parked: each.parked,
      resumesIn: each.resumes_in,
      lastError: each.last_error?.toString(),
    }));
    return { lag, parked, paused, lease, tries, delay, revisit, lanes, partitions };
  }

  /** Changes the given settings. */
  async update(settings: GroupSettings & { paused?: boolean }): Promise<void> {
    checkOptions(settings, [...SETTINGS, "paused"]);
    const { paused } = settings;
    check(paused === undefined || typeof paused === "boolean", "paused must be true or false");
    await this.#send("UPDATE", ...settingWords(settings), ...(paused === undefined ? [] : ["PAUSED", paused ? "YES" : "NO"]));
  }

  /** Moves the group. A filter replaces the old one, and `{ anyOf: [{}] }` removes it. */
  async seek(to: Start | "current", options: Filter & { lanes?: number } = {}): Promise<void> {
    checkOptions(options, [...FILTER, "lanes"]);
    const filter = filterWords(options);
    if (options.anyOf && !filter.length) filter.push("ALL");
    await this.#send("SEEK", ...startWords(to), ...settingWords(options), ...filter);
  }

  /** Returns up to 10,000 parked streams. */
  async parked(): Promise<ParkedStream[]> {
    return (await this.#send<ParkedReply[]>("PARKED")).map((each) => ({
      stream: each.stream_id.toString(),
      version: each.stream_version,
      partition: each.partition,
      sequence: each.partition_sequence,
      reason: each.reason?.toString() ?? "",
      retrying: each.retrying,
    }));
  }

  /** Retries all parked streams, or one from the version `start`. Returns their number. */
  async retry(stream?: string, options: { start?: number } = {}): Promise<number> {
    checkOptions(options, ["start"]);
    const skip = options.start === undefined ? [] : ["FROM", options.start];
    if (stream === undefined) {
      check(!skip.length, "start is a version of one stream: name that stream too");
      return this.#send("RETRY");
    }
    checkName("a stream's name", stream);
    const partitions = (await this.parked()).filter((each) => each.stream === stream).map((each) => each.partition);
    check(!skip.length || partitions.length < 2, `'${stream}' is parked in partitions ${partitions}: use EGROUP RETRY`);
    let count = 0;
    for (const partition of partitions) {
      const words = ["EGROUP", "RETRY", this.name, partition, stream, ...skip];
      count += await this.#client.request<number>(words, { target: partition });
    }
    return count;
  }

  async #waitFor(stream: string, partition: number, sequence: number, deadline: number): Promise<void> {
    for (;;) {
      const timeout = Math.max(0, Math.ceil(deadline - performance.now()));
      const block = Math.min(timeout, limits.BLOCK_MS);
      const words = ["EGROUP", "WAIT", this.name, partition, sequence, block];
      if (await this.#client.request(words, { target: partition, block, timeout })) return;
      const parked = (await this.parked()).find((each) => each.partition === partition && each.stream === stream);
      if (parked && parked.sequence <= sequence && !parked.retrying) {
        const problem = `group '${this.name}' has parked stream '${stream}' (${parked.reason})`;
        throw new Parked(`${problem}: fix the cause, and then call retry unless the group has revisit`, { stream });
      }
      if (performance.now() >= deadline) {
        const problem = `group '${this.name}' has not handled the write to stream '${stream}' in time`;
        throw new WaitTimeout(`${problem}: check that its workers run, and see info() for their last error`, { stream });
      }
      await this.#client.pause(limits.TICK_MS);
    }
  }

  #send<T>(subcommand: string, ...words: Word[]): Promise<T> {
    return this.#client.request(["EGROUP", subcommand, this.name, ...words]);
  }
}

function startWords(start: Start | "current"): Word[] {
  if (start === "earliest") return ["FROM", 0];
  if (start === "latest" || start === "current") return ["FROM", start.toUpperCase()];
  if (start instanceof Date && !Number.isNaN(start.getTime())) return ["FROM", "TIME", Math.max(0, start.getTime())];
  if (typeof start === "string" && /^[\da-f]{36}$/.test(start)) return ["FROM", "AFTER", start];
  const starts = "'earliest', 'latest', a valid Date, the position of an event or an object that maps partitions to sequences";
  check(isPlain(start), `the start is invalid: use ${starts}`);
  return ["FROM", "MAP", ...Object.entries(start).map(([partition, next]) => `${partition}=${next}`)];
}

function settingWords(options: GroupOptions): Word[] {
  return ([...SETTINGS, "lanes"] as const).flatMap((name) => {
    const value = options[name];
    if (value === undefined) return [];
    if (value === null && (name === "tries" || name === "revisit")) return [name.toUpperCase(), "NONE"];
    if (name !== "tries" && name !== "lanes") return [name.toUpperCase(), checkMilliseconds(name, value)];
    check(isCount(value), `${name} must be a whole number`);
    return [name.toUpperCase(), value];
  });
}
