// Sends requests with retries and failover.

import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { debuglog, types } from "node:util";
import { parseAddresses, type Address } from "./address.js";
import { check, checkMilliseconds, checkOptions } from "./checks.js";
import { completeCodec, type FullCodec } from "./codec.js";
import { Conflict, DatabaseChanged, Denied, DuplicateId, Invalid, OutcomeUnknown, SierraError, Unavailable } from "./errors.js";
import * as limits from "./limits.js";
import type { Text } from "./link.js";
import { Pool, Unsupported } from "./pool.js";
import { Layout, type LayoutReply, type Target } from "./router.js";
import type { ConnectOptions, Logger, OneOrMany, Word } from "./types.js";

export const debug = debuglog("sierradb");

// A message is not passed as the format, because a stream's name can contain `%`.
const CONSOLE: Logger = {
  warn: (message, cause) => console.warn("sierradb: %s:", message, cause),
  error: (message, cause) => console.error("sierradb: %s:", message, cause),
};

interface RequestOptions {
  target?: Target;
  writeId?: string;
  /** Retries only until the request has been sent. */
  once?: boolean;
  /** How long the server may wait before it replies. */
  block?: number;
  timeout?: number;
  /** Ends the pauses between attempts, and a blocking request unless it is a worker's. */
  signal?: AbortSignal;
  isWorker?: boolean;
  /** Keeps the request out of pipelines. */
  isAlone?: boolean;
}

/** A client, and the key of a keyed store. */
export interface Scope {
  client: Client;
  key?: string;
}

/** The state that a store shares with its keyed stores, readers, groups and workers. */
export class Client {
  readonly pool: Pool;
  readonly codec: FullCodec;
  readonly logger: Logger;
  /** The workers whose result has not been reported yet. */
  readonly workers = new Set<{ stop(): Promise<void> }>();
  acceptsWorkers = true;
  position = "";
  isSingle = false;
  readonly timeout: number;
  readonly #closing = new AbortController();
  readonly #route?: boolean;

  constructor(addresses: OneOrMany<string>, options: ConnectOptions) {
    const access = ["username", "password", "caFile", "certificateFile", "keyFile"] as const;
    checkOptions(options, ["events", "codec", ...access, "databaseId", "timeout", "route", "logger"]);
    check(typeof (options.route ?? false) === "boolean", "route must be true or false");
    this.#route = options.route;
    this.timeout = checkMilliseconds("timeout", options.timeout ?? limits.TIMEOUT_MS);
    check(this.timeout > 0, "timeout must be more than 0 milliseconds");
    const attemptTimeout = Math.min(Math.ceil(this.timeout / limits.ATTEMPTS_PER_TIMEOUT), limits.TIMER_MAX_MS);
    this.pool = new Pool(parseAddresses(addresses, options), attemptTimeout, options.databaseId?.toLowerCase() ?? "");
    this.codec = completeCodec(options);
    this.logger = options.logger ?? CONSOLE;
    setMaxListeners(0, this.#closing.signal);
  }

  async open(): Promise<void> {
    const reply = await this.request<LayoutReply>(["HELLO", "3", "LAYOUT"]);
    this.isSingle = `${reply.key_rule}` === "single";
    if (this.pool.addresses.length > 1 && (this.#route ?? this.isSingle)) this.pool.router.layout = new Layout(reply);
  }

  /** Stops the workers before the connections, which their handlers may still need. */
  async close(): Promise<void> {
    this.acceptsWorkers = false;
    const results = await Promise.allSettled([...this.workers].map((worker) => worker.stop()));
    this.pool.close();
    this.#closing.abort();
    for (const result of results) if (result.status === "rejected") throw result.reason;
  }

  /** Makes later writes follow this position. */
  observe(position: string | undefined): void {
    if (position && position > this.position) this.position = position;
  }

  async pause(milliseconds: number, signal?: AbortSignal): Promise<void> {
    this.#checkWanted(signal);
    await new Promise<void>((resolve) => {
      const end = (): void => {
        clearTimeout(timer);
        unwatch();
        resolve();
      };
      const timer = setTimeout(end, milliseconds);
      const unwatch = this.#watch(signal, end);
    });
    this.#checkWanted(signal);
  }

  /** Sends a request until it gets a final reply. */
  async request<T>(given: readonly Word[], options: RequestOptions = {}): Promise<T> {
    const { writeId, once, block = 0, timeout = this.timeout, signal, isWorker, isAlone } = options;
    const words = given.map(toText);
    const { router } = this.pool;
    const bucket = router.layout?.bucket(options.target);
    const startedAt = performance.now();
    const deadline = startedAt + timeout;
    let unsupported: Set<Address | undefined> | undefined;
    let mayBeStored = false;
    try {
      for (let attempt = 1; ; attempt++) {
        this.pool.checkOpen();
        router.refresh(attempt === 1 ? startedAt : performance.now());
        let leader;
        if (attempt === 1 && bucket !== undefined) {
          while (!(leader = router.leader(bucket)) && router.expectsAnswer) await sleep(limits.LAYOUT_WAIT_STEP_MS);
        }
        // A retry goes alone, because another request of its pipeline may have caused the failure.
        const use = isWorker ? "worker" : isAlone || once || block || attempt > 1 ? "alone" : "shared";
        const loan = this.pool.borrow({ deadline, block, use, leader });
        let failure, unwatch;
        try {
          const link = loan.link ?? (await loan.ready!);
          if (block) {
            this.#checkWanted(signal);
            // A batch that is already on its way must arrive, or its lease expires as a failed try.
            unwatch = this.#watch(isWorker ? undefined : signal, () => link.expireIn(0));
          }
          return await link.send<T>(words);
        } catch (error) {
          if (block) this.#checkWanted(signal);
          if (error instanceof Unsupported) {
            if ((unsupported ??= new Set()).add(loan.address).size === this.pool.addresses.length) throw error;
          } else if (error instanceof OutcomeUnknown) {
            mayBeStored = true;
          } else if (error instanceof DatabaseChanged || error instanceof Denied || error instanceof Invalid) {
            if (loan.link || !router.skip(loan.address!)) {
              if (error instanceof DatabaseChanged) router.failOver(loan.address!, leader);
              throw error;
            }
          } else if (!(error instanceof Unavailable)) {
            throw error;
          }
          failure = error;
          if (loan.address) router.failOver(loan.address, leader);
        } finally {
          unwatch?.();
          this.pool.giveBack(loan);
        }
        // If a firewall has dropped the idle connections too, each would cost a third of the timeout.
        if (loan.link && !failure.code) this.pool.closeIdle();
        if (once && loan.link) throw failure;
        const { message, code } = failure;
        const left = deadline - performance.now();
        if (left <= 0) throw new Unavailable(`the request failed for ${timeout} ms: ${message}`, { code });
        debug("retrying a request: %s", message);
        await this.pause(Math.min(left, jitter(backoff(attempt, limits.RETRY_PAUSE_MS))), signal);
      }
    } catch (error) {
      if (writeId === undefined || !mayBeStored || refusesEveryAttempt(error)) throw error;
      const { message, code } = error as SierraError;
      const text = `the write may have been stored (${message}): repeat it with the id '${writeId}'`;
      throw new OutcomeUnknown(text, { id: writeId, code, cause: error });
    }
  }

  #checkWanted(signal: AbortSignal | undefined): void {
    this.pool.checkOpen();
    signal?.throwIfAborted();
  }

  /** Calls `end` when the store closes or the signal aborts, until the returned function is called. */
  #watch(signal: AbortSignal | undefined, end: () => void): () => void {
    const signals = [this.#closing.signal, signal];
    for (const each of signals) each?.addEventListener("abort", end);
    return () => signals.forEach((each) => each?.removeEventListener("abort", end));
  }
}

export function backoff(failures: number, { min, max }: { min: number; max: number }): number {
  return Math.min(max, min * 2 ** (failures - 1));
}

export function jitter(milliseconds: number): number {
  return (milliseconds * (1 + Math.random())) / 2;
}

export function keyWords(key: string | undefined): string[] {
  return key === undefined ? [] : ["KEY", key];
}

function toText(word: Word): Text {
  if (typeof word === "string") {
    // UTF-8 would replace it, so that two names could address one stream.
    check(word.isWellFormed(), "an argument has half of a surrogate pair: pass valid Unicode");
    return word;
  }
  if (typeof word === "number" || typeof word === "bigint") return `${word}`;
  if (types.isUint8Array(word)) return Buffer.from(word);
  throw new Invalid(`an argument of the type ${typeof word} cannot be sent: pass a string, a number or bytes`);
}

/**
 * Whether an error proves that an earlier attempt was not stored, and never will be.
 *
 * The server checks ids before conditions, so a conflict rules out a stored attempt. A delayed
 * attempt can still succeed if the stream has yet to reach the expected version.
 */
function refusesEveryAttempt(error: unknown): boolean {
  if (!(error instanceof Conflict)) return error instanceof DuplicateId;
  const { actual, expected, sequence } = error;
  if (typeof actual !== "number") return sequence !== undefined;
  return expected === "empty" || (typeof expected === "number" && actual > expected);
}
