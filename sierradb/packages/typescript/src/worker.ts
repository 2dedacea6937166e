// Passes the events of a consumer group to a handler.
//
// Each consumer reads batches, runs the handler and ends deliveries. Meanwhile a timer acknowledges
// progress and renews the lease. It only ever sends the sequence of the first unfinished event, so it
// can neither end a delivery nor acknowledge too much.

import { AsyncLocalStorage } from "node:async_hooks";
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { hostname } from "node:os";
import { check, checkCallback, checkMilliseconds, checkOptions, isCount } from "./checks.js";
import { backoff, type Client } from "./client.js";
import { Closed, NotFound, Park, Unavailable } from "./errors.js";
import { decodeRow, FIELDS, isSnapshot, type Row } from "./events.js";
import * as limits from "./limits.js";
import type { Text } from "./link.js";
import { errorType, inHandlerSpan } from "./tracing.js";
import type { Event, Word, WorkerOptions } from "./types.js";

interface Job {
  client: Client;
  group: string;
  handler: (argument: never) => unknown;
  inBatches: boolean;
}

/** What the consumers of a worker share. */
interface Context extends Job {
  handlerTimeout: number;
  signal: AbortSignal;
  invoke(events: Event[]): Promise<void>;
  abort(error: unknown): void;
}

interface Batch {
  partition: number;
  delivery: number;
  next: number;
  tries: number;
  events: Row[];
  position?: Text | null;
}

const currentHandler = new AsyncLocalStorage<{ worker?: Worker }>();

/** Handles events until `stop` or a permanent error, which `stop` and `join` throw. */
export class Worker implements AsyncDisposable {
  readonly #job: Job;
  readonly #stopping = new AbortController();
  readonly #consumers: Promise<void>[];
  #error: unknown;

  /** @internal */
  constructor(job: Job, options: WorkerOptions) {
    checkOptions(options, ["concurrency", "handlerTimeout"]);
    const { concurrency = 1, handlerTimeout = limits.HANDLER_TIMEOUT_MS } = options;
    const isValid = isCount(concurrency) && concurrency >= 1 && concurrency <= limits.CONCURRENCY_MAX;
    check(isValid, `concurrency must be 1 to ${limits.CONCURRENCY_MAX}`);
    checkCallback("the handler", job.handler);
    if (!job.client.acceptsWorkers) throw new Closed("the store is closed");
    this.#job = job;
    const context: Context = {
      ...job,
      handlerTimeout: checkMilliseconds("handlerTimeout", handlerTimeout),
      signal: this.#stopping.signal,
      invoke: (events) => this.#invoke(events),
      abort: (error) => this.#abort(error),
    };
    setMaxListeners(0, context.signal);
    this.#consumers = Array.from({ length: concurrency }, () => consume(context).catch(context.abort));
    job.client.workers.add(this);
  }

  /** Waits for the running handlers, and gives the other events back. In a handler, it returns at once. */
  async stop(): Promise<void> {
    this.#abort();
    if (currentHandler.getStore()?.worker !== this) await this.join();
  }

  /** Waits until the worker has stopped. */
  async join(): Promise<void> {
    check(currentHandler.getStore()?.worker !== this, "a handler cannot wait for its own worker: call stop instead");
    await Promise.all(this.#consumers);
    this.#job.client.workers.delete(this);
    if (this.#error) throw this.#error;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  async #invoke(events: Event[]): Promise<void> {
    const { group, handler, inBatches } = this.#job;
    const call: { worker?: Worker } = { worker: this };
    try {
      await currentHandler.run(call, inHandlerSpan, group, events, () => handler((inBatches ? events : events[0]) as never));
    } finally {
      call.worker = undefined; // A timer that the handler has left behind may wait for the worker.
    }
  }

  #abort(error?: unknown): void {
    this.#stopping.abort(new Closed("the worker is stopping"));
    if (!error || error instanceof Closed || this.#error) return;
    this.#error = error;
    this.#job.client.logger.error(`a worker of group '${this.#job.group}' has stopped`, error);
  }
}

async function consume(context: Context): Promise<void> {
  const name = `${hostname().slice(0, 64)}-${randomBytes(8).toString("hex")}`;
  const words = [name, "BLOCK", limits.WORKER_BLOCK_MS, "WITHPOSITION", ...(context.inBatches ? ["WHOLE"] : []), ...FIELDS];
  let lease: number | undefined;
  while (!context.signal.aborted) {
    try {
      lease ??= (await send<{ lease: number }>(context, "INFO", [])).lease;
      const sentAt = performance.now();
      const batch = await send<Batch | null>(context, "READ", words, { block: limits.WORKER_BLOCK_MS });
      if (!batch) continue;
      context.client.observe(batch.position?.toString());
      const delivery: Delivery = new Delivery(context, batch, lease, sentAt);
      await delivery.run();
      if (delivery.isLost) lease = undefined; // An update may have shortened it.
    } catch (error) {
      if (!(error instanceof Unavailable)) throw error;
      context.client.logger.warn(`failed to read group '${context.group}', retrying`, error);
    }
  }
}

/** A leased batch. */
class Delivery {
  isLost = false;
  #isOver = false;
  /** The sequence of the first unfinished event. */
  #next: number;
  #acknowledged: number;
  #handlerStartedAt = performance.now();
  #tickedAt = performance.now();
  #renewal?: Promise<void>;

  constructor(
    private readonly context: Context,
    private readonly batch: Batch,
    private readonly lease: number,
    /** When the request was sent, because the lease starts no earlier. */
    private renewedAt: number,
  ) {
    const [, , , first = batch.next] = batch.events[0] ?? [];
    this.#next = this.#acknowledged = first;
  }

  async run(): Promise<void> {
    const timer = setInterval(() => this.#tick(), Math.min(limits.TICK_MS, this.lease / 6));
    try {
      await this.#handle();
    } finally {
      clearInterval(timer);
      await this.#renewal;
    }
  }

  async #handle(): Promise<void> {
    const { client, group, inBatches, signal } = this.context;
    const { events, delivery, tries, next } = this.batch;
    const first = this.#next;
    const rows = events.filter((row) => !isSnapshot(row));
    for (const step of inBatches && rows.length ? [rows] : rows.map((row) => [row])) {
      const [stream, , version, sequence] = step[0]!;
      const now = (this.#handlerStartedAt = performance.now());
      if (!inBatches) this.#next = sequence;
      // After a pause or an outage, another worker may already have these events.
      // The timer is late if the handlers never return to the event loop.
      if (now - this.renewedAt > (this.lease * 2) / 3 || now - this.#tickedAt > limits.TICK_MS) {
        await this.#renewal;
        if (!this.#isOver) await this.#renew();
      }
      if (this.#isOver) return;
      if (signal.aborted) return this.#end("RELEASE", this.#next);
      try {
        await this.context.invoke(step.map((row) => Object.assign(decodeRow(client.codec, row), { delivery })));
      } catch (error) {
        client.logger.error(`failed to handle group '${group}' from version ${version} of '${stream}'`, error);
        if (error instanceof Park && !inBatches) return this.#end("PARK", sequence, error.message.toWellFormed() || "Park");
        // The batch counts the tries of its first event only.
        const delay = backoff(this.#next === first ? tries : 1, limits.FAIL_DELAY_MS);
        return this.#end("FAIL", inBatches ? "*" : sequence, delay, errorType(error));
      }
    }
    return this.#end("ACK", next);
  }

  #tick(): void {
    const now = (this.#tickedAt = performance.now());
    if (this.#isOver || this.#renewal) return;
    const isOverdue = now - this.#handlerStartedAt > this.context.handlerTimeout;
    const age = now - this.renewedAt;
    if (this.#next > this.#acknowledged || (!isOverdue && age > this.lease / 3)) void this.#renew();
    else if (age > this.lease) this.#abandon("the handler has exceeded handlerTimeout");
  }

  #renew(): Promise<void> {
    const next = this.#next;
    const sentAt = performance.now();
    return (this.#renewal = this.#send("ACK", [next])
      .then(() => {
        this.#acknowledged = next;
        this.renewedAt = sentAt;
      })
      .catch((error: unknown) => {
        // A stopping worker does not retry requests, but its handler still needs the next renewal.
        if (error instanceof Closed && this.context.signal.aborted) return;
        if (!isLoss(error)) this.context.abort(error);
        if (!this.#isOver) this.#abandon(error);
      })
      .finally(() => (this.#renewal = undefined)));
  }

  async #end(subcommand: string, ...words: Word[]): Promise<void> {
    this.#isOver = true;
    try {
      await this.#send(subcommand, words);
    } catch (error) {
      if (!isLoss(error)) throw error;
      this.#abandon(error);
    }
  }

  #abandon(cause: unknown): void {
    this.#isOver = this.isLost = true;
    this.context.client.logger.warn(`a batch of group '${this.context.group}' will be delivered again`, cause);
  }

  #send(subcommand: string, words: Word[]): Promise<unknown> {
    const { partition, delivery } = this.batch;
    return send(this.context, subcommand, [partition, delivery, ...words], { target: partition });
  }
}

function send<T>(
  { client, group, signal }: Context, subcommand: string, words: Word[], options: { block?: number; target?: number } = {},
): Promise<T> {
  return client.request(["EGROUP", subcommand, group, ...words], { ...options, signal, isWorker: true });
}

/** Whether an error ends only the delivery, and not the worker. */
function isLoss(error: unknown): boolean {
  return error instanceof NotFound || error instanceof Unavailable || error instanceof Closed;
}
