// Fills a read model exactly once from the ordered events, and waits until it has a write.
//
// The application's mark is the only state. `commit` compares and sets it, and the worker learns the outcome by
// reading it again. So several processes can run one projection, and none needs a lease.

import { check, checkCallback, checkOptions, isPlain, isPosition } from "./checks.js";
import { backoff, type Client } from "./client.js";
import { DatabaseChanged, WaitTimeout } from "./errors.js";
import { decodeMaps, isSnapshot, toRow, type EventMap, type Page } from "./events.js";
import { FILTER, filterWords } from "./filter.js";
import * as limits from "./limits.js";
import type { Text } from "./link.js";
import { withTenant } from "./names.js";
import { checkSpansStreams, type Scope } from "./scope.js";
import { until } from "./signals.js";
import { HandlerTimeout, Supervisor } from "./supervisor.js";
import type { AnyEvent, Commit, Filter, Mark, OrderedEvent, ProjectionOptions, Receipt, Word } from "./types.js";
import { Wait } from "./wait.js";
import { Worker } from "./worker.js";

const MARK = /^([\da-f-]{36}):([\da-f]{36})$/;

type OrderedPage = Page<EventMap> & { cursor: Text };

interface Source {
  client: Client;
  filter: string[];
  position(): Mark | PromiseLike<Mark>;
}

/** A read model that the application stores together with a mark, which says how far it has got. */
export class Projection<E extends AnyEvent = AnyEvent, M extends Mark = Mark> {
  readonly #source: Source;

  /** @internal */
  constructor(scope: Scope, options: Filter & ProjectionOptions<M>) {
    checkOptions(options, [...FILTER, "position"]);
    checkCallback("position", options.position);
    checkSpansStreams(scope);
    this.#source = { client: scope.client, filter: filterWords(scope, options), position: options.position };
  }

  /** Passes the events after the mark to `commit` in the background, in pages that never split a transaction. */
  start(commit: Commit<E, M>, options: { handlerTimeout?: number } = {}): Worker {
    checkOptions(options, ["handlerTimeout"]);
    checkCallback("commit", commit);
    const supervisor = new Supervisor(this.#source.client, options.handlerTimeout);
    const projector = new Projector(this.#source, supervisor, commit as Commit);
    return new Worker(supervisor, [() => projector.step()], () => projector.isHealthy);
  }

  /** Waits until the read model has a write, a position or the "latest" event, in any process, or throws `WaitTimeout`. */
  async wait(target: Receipt | string, options: { timeout?: number } = {}): Promise<void> {
    const isReceipt = typeof target !== "string";
    check(isReceipt ? isPlain(target?.sequences) : target === "latest" || isPosition(target), "wait needs a receipt, a position or 'latest'");
    const { client, position: readMark } = this.#source;
    const wait = new Wait(client, options);
    let [stream] = isReceipt ? Object.keys(target.sequences).map((name) => withTenant(target.tenant, name)) : [""];
    if (stream === undefined) return;
    let cause: unknown;

    const hasApplied = async (): Promise<boolean> => {
      const given = isReceipt ? target.position : target === "latest" ? undefined : target;
      const end = given ?? (await this.#find(wait, ["LATEST", "REV"]))?.position ?? "";
      // The mark must reach this position before another search can have another result.
      let needed = "";
      for (let polls = 1; ; polls++) {
        client.pool.checkOpen();
        const reading = Promise.allSettled([(async () => readMark())()]);
        const [result] = await until(reading, [wait.signal, client.closing]);
        cause = result.status === "rejected" ? result.reason : undefined;
        const position = result.status === "fulfilled" ? positionOf(client, result.value) : undefined;
        // The server refuses a mark after the latest event if it has lost the mark's event.
        if (!given && position && position > end) await this.#find(wait, [position]);
        if (position !== undefined && position >= end) break;
        if (position !== undefined && position >= needed) {
          const next = await this.#find(wait, [position || 0], end);
          if (!next) break;
          ({ position: needed, stream } = next);
          polls = 1;
        }
        if (!wait.timeLeft) return false;
        await wait.pause(backoff(polls, limits.MARK_POLL_MS));
      }
      return true;
    };
    await wait.run(hasApplied, () => {
      const remedy = cause ? "see the cause, with which position has failed" : "check that its worker runs and is healthy";
      const details = { stream: stream!, ...(cause ? { cause } : {}) };
      return new WaitTimeout(`the projection has not applied the write in time: ${remedy}`, details);
    });
  }

  /** Returns the first matching event of a read, unless it is after the position `end`. */
  async #find(wait: Wait, [start, ...direction]: Word[], end?: string): Promise<{ position: string; stream: string } | void> {
    const rest = ["ORDERED", "WITHPOSITION", ...direction, ...this.#source.filter, "NOPAYLOAD", "COUNT", limits.SEARCH_EVENTS];
    for (let cursor = start!; ; ) {
      const page = await wait.request<OrderedPage>(["EALL", cursor, ...rest]);
      for (const event of page.events) {
        const position = `${event.position}`;
        if (end && position > end) return;
        if (!isSnapshot(toRow(event))) return { position, stream: `${event.stream_id}` };
      }
      if (!page.has_more) return;
      cursor = page.cursor;
    }
  }
}

/** The loop of a projection's worker. */
class Projector {
  /** The position of the last mark, or "" for none. */
  #position = "";
  /** Where the events after that mark begin. It passes the events that do not match. */
  #cursor: Word = 0;
  /** The last commit, until the mark has shown its outcome. */
  #commit?: { position: string; cursor: Text; failure?: { error: unknown } };
  #positionFailures = 0;
  #pageFailures = 0;
  #unsavedCount = 0;
  #hasWarnedOfTrim = false;

  constructor(private readonly source: Source, private readonly supervisor: Supervisor, private readonly commit: Commit) {}

  get isHealthy(): boolean {
    return !this.#positionFailures && !this.#pageFailures;
  }

  async step(): Promise<void> {
    const { client, position: readMark } = this.source;
    let mark;
    try {
      mark = await this.supervisor.call(() => readMark());
    } catch (error) {
      return this.#fail("read the position", error, ++this.#positionFailures);
    }
    this.#positionFailures = 0;
    const position = positionOf(client, mark);
    const last = this.#commit;
    this.#commit = undefined;
    if (position !== this.#position) {
      // Any other mark is from a process that has won, or from a rebuild.
      this.#cursor = position === last?.position ? last.cursor : position || 0;
      if (position < this.#position) this.#hasWarnedOfTrim = false;
      this.#position = position;
      this.#pageFailures = this.#unsavedCount = 0;
    } else if (last?.failure) {
      this.#unsavedCount = 0;
      return this.#fail("commit the events", last.failure.error, ++this.#pageFailures);
    } else if (last) {
      // Once, this can be a rebuild that came between the two calls.
      check(++this.#unsavedCount < 2, "commit did not save the mark: store its third argument where position reads it");
    }
    await this.#advance(mark);
    // Even a stopping worker reports a failed commit.
    if (this.supervisor.isStopping && this.#hasOpenFailure) await this.step();
  }

  get #hasOpenFailure(): boolean {
    return this.#commit?.failure !== undefined;
  }

  /** Commits the next page, unless none arrives before the mark is due to be read again. */
  async #advance(mark: Mark): Promise<void> {
    const { client, filter } = this.source;
    const { supervisor } = this;
    const block = limits.WORKER_BLOCK_MS;
    const rest = ["ORDERED", "WITHPOSITION", "WHOLE", ...filter, "COUNT", limits.PAGE_EVENTS, "BLOCK", block];
    for (const due = performance.now() + limits.MARK_INTERVAL_MS; !supervisor.isStopping && performance.now() < due; ) {
      const page = await supervisor.request<OrderedPage>(["EALL", this.#cursor, ...rest], { block });
      if (supervisor.isStopping) return;
      if (page.trimmed && !this.#hasWarnedOfTrim) {
        this.#hasWarnedOfTrim = true;
        const remedy = "if a trim or retention rule covers its own, its read model may lack them";
        client.logger.warn("a projection has passed trimmed events, which may belong to other streams", remedy);
      }
      let events: OrderedEvent[];
      try {
        events = decodeMaps(client.types, page.events) as OrderedEvent[];
      } catch (error) {
        return this.#fail("decode the events", error, ++this.#pageFailures);
      }
      const position = events.at(-1)?.position;
      if (!position) {
        this.#cursor = page.cursor;
        continue;
      }
      client.observe(position);
      this.#commit = { position, cursor: page.cursor };
      try {
        await supervisor.handle(events, (context) => this.commit(events, mark, `${client.pool.databaseId}:${position}`, context));
      } catch (error) {
        // Other errors can mean a lost race, which only the mark shows.
        if (!(error instanceof HandlerTimeout || supervisor.hasQuit)) this.#commit.failure = { error };
        else {
          this.#commit = undefined;
          await this.#fail("commit the events", error, ++this.#pageFailures);
        }
      }
      return;
    }
  }

  #fail(action: string, error: unknown, failures: number): Promise<void> {
    if (!this.supervisor.hasQuit) this.source.client.logger.error(`failed to ${action} of a projection, retrying`, error);
    return this.supervisor.pause(backoff(failures, limits.FAIL_DELAY_MS));
  }
}

/** Returns "" if there is no mark. */
function positionOf(client: Client, mark: unknown): string {
  if (mark === null || mark === undefined || mark === "") return "";
  const [, database, position] = (typeof mark === "string" && MARK.exec(mark)) || [];
  check(position, "the mark of a projection is malformed: let position return the string that commit has saved, or null");
  if (database === client.pool.databaseId) return position;
  const problem = `the mark of a projection belongs to database ${database}, not ${client.pool.databaseId}`;
  throw new DatabaseChanged(`${problem}: check the address, or after a restore rebuild the read model without a mark`);
}
