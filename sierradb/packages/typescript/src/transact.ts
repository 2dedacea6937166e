// Runs a decision, and stores its events only if everything that it has read is unchanged.

import { createHash } from "node:crypto";
import { check, checkCallback, checkOptions, many } from "./checks.js";
import { backoff, jitter, keyWords } from "./client.js";
import { Closed, Conflict, DatabaseChanged, DuplicateId, Invalid, Unavailable } from "./errors.js";
import { decodeMaps, encode, type Encoded, type EventMap, type Page } from "./events.js";
import { alternatives, FILTER, filterWords, isEverything, matches, wordsOf, type Alternative } from "./filter.js";
import * as limits from "./limits.js";
import { load } from "./load.js";
import { tenantOf } from "./names.js";
import { isHidden } from "./scan.js";
import { idOf, keyName, USE_TENANT, writeKey, type Scope } from "./scope.js";
import { currentTrace, type TraceContext } from "./tracing.js";
import type { AnyEvent, Event, Filter, Model, NewEvent, OneOrMany, Receipt, Transaction, Version } from "./types.js";
import { write, writeId, written } from "./write.js";

const UUID_NAMESPACE = Buffer.from("6f1d0c528a3e4b7d9c215e0a7d4b93f8", "hex");

export async function transact<E extends AnyEvent, N extends AnyEvent>(
  scope: Scope, decide: (tx: Transaction<E, N>) => unknown, options: { id?: string },
): Promise<Receipt> {
  checkOptions(options, ["id"]);
  checkCallback("decide", decide);
  const { client } = scope;
  client.pool.checkOpen();
  const id = writeId(options.id);
  const trace = currentTrace();
  let stream: string | undefined;
  for (let run = 1; ; run++) {
    const decision = new Decision(scope, id, trace);
    const failure = await decision.run(decide);
    // All streams of a write have the same key, so any of them finds its id.
    stream = decision.firstStream ?? stream;
    let conflict;
    if (!failure && decision.events.length) {
      try {
        return await decision.commit();
      } catch (error) {
        const receipt = error instanceof DuplicateId && (await written(scope, id, stream));
        if (receipt) return receipt;
        if (!(error instanceof Conflict)) throw error;
        // With unchanged reads, another run would break requireNone again.
        if (decision.forbidden.size && error.sequence !== undefined && !(await decision.findChange())) {
          // The server's message quotes the filter, whose tags can be personal data.
          throw alreadyExists("an event that requireNone forbids already exists", error.sequence);
        }
        conflict = error;
      }
    } else {
      try {
        const receipt = options.id !== undefined && (await written(scope, id, stream));
        if (receipt) return receipt;
      } catch (error) {
        // Only the rule `single` has ids without a key. Under other rules, a decision that rejects
        // its input before it names a valid stream must still report its own error.
        if (keyName(scope) || !(error instanceof Invalid && error.code === "INVALIDARG")) throw error;
      }
      // Several reads can show a state that never existed, such as half of a transfer.
      conflict = decision.readCount > 1 && (await decision.findChange());
      if (!conflict && failure) throw failure.error;
      if (!conflict) return { id, versions: {}, sequences: {}, repeated: false };
    }
    if (run > limits.CONFLICT_RETRIES_MAX) throw conflict;
    await client.pause(jitter(backoff(run, limits.CONFLICT_PAUSE_MS)));
  }
}

/** No event may match `words` from the sequence `start`. The keys of a map of conditions come from `nameOf`. */
interface Condition {
  words: string[];
  start: number;
}

/** Records what one run of `decide` reads and appends. */
class Decision {
  readonly events: Encoded[] = [];
  readonly forbidden = new Map<string, Condition>();
  firstStream?: string;
  readCount = 0;
  readonly #versions = new Map<string, Version>();
  readonly #queries = new Map<string, Condition>();
  readonly #loads = new Map<string, Promise<unknown>>();
  readonly #reads: Read<unknown>[] = [];
  /** The type of an own event that broke a later `requireNone`, and whether such a filter was required before too. */
  /** The filters that were required more than once. */
  readonly #repeated = new Map<string, Alternative>();
  #broken?: { type: string; isRepeated: boolean };
  #eventsAtLastRequire = 0;
  #uuidCount = 0;
  #isOver = false;

  constructor(private readonly scope: Scope, private readonly id: string, private readonly trace?: TraceContext) {}

  /** Returns the error with which `decide` has rejected the request, if any. */
  async run<E extends AnyEvent, N extends AnyEvent>(
    decide: (tx: Transaction<E, N>) => unknown,
  ): Promise<{ error: unknown } | undefined> {
    let result;
    try {
      result = await decide({
        load: (model, stream) => this.#track(this.#loadInTurn(model, stream)),
        query: (filter = {}) => this.#track(this.#query(filter)) as Promise<never[]>,
        requireNone: (filter) => this.#requireNone(filter),
        append: (stream, events) => this.#append(stream, events),
        uuid: () => this.#uuid(),
      });
    } catch (error) {
      // These are not the decision's answer, and a lookup would not help.
      if (error instanceof Closed || error instanceof DatabaseChanged || error instanceof Unavailable) throw error;
      return { error };
    } finally {
      this.#isOver = true;
    }
    const hasWaited = this.#reads.every((read) => read.isAwaited && read.isSettled);
    check(hasWaited, "decide has returned without the result of a read: await every tx.load and tx.query");
    const { warnings } = this.scope.client;
    if (!this.events.length && many(result).length && many(result).every(isNewEvent)) {
      const { type } = many(result)[0] as AnyEvent;
      const problem = `decide has returned an event of type ${type}, which is not stored`;
      warnings.once("returned", type, problem, "pass it to tx.append instead");
    }
    for (const alternative of this.#repeated.values()) {
      const [, second] = this.events.filter((event) => matches(alternative, event));
      if (second) this.#broken = { type: second.type, isRepeated: true };
    }
    if (!this.#broken) return undefined;
    const { type, isRepeated } = this.#broken;
    const problem = `the transaction has appended an event of type ${type} that requireNone forbids`;
    if (isRepeated || this.events.length > this.#eventsAtLastRequire) return { error: alreadyExists(problem) };
    // A decision may append its claim first, and mean only the stored events.
    warnings.once("claim", type, problem, "call requireNone before append");
    return undefined;
  }

  async commit(): Promise<Receipt> {
    if (this.forbidden.size) this.#searchScope();
    const conditions = new Map([...this.#queries, ...this.forbidden]);
    const count = this.#versions.size + conditions.size;
    if (count > limits.CONDITIONS_MAX) {
      throw new Invalid(
        `the transaction has ${count} conditions, one for each loaded stream and distinct filter, ` +
          `but the limit is ${limits.CONDITIONS_MAX}: split it, or replace several loads with one query`,
      );
    }
    const checks = [...conditions.values()].flatMap(({ words, start }) => ["CHECK", ...words, "FROM", start]);
    // A query's condition means nothing under another key than that of its search.
    const scope = this.#queries.size && tenantOf(this.events[0]!.stream) ? this.#searchScope() : this.scope;
    return write(scope, { id: this.id, expected: this.#versions, checks, events: this.events });
  }

  /** Reads again. Without a change, all reads were true at the time of the last one. */
  async findChange(): Promise<Conflict | undefined> {
    const { client, key } = this.scope;
    for (const [stream, expected] of this.#versions) {
      const words = ["ESVER", stream, ...keyWords(key)];
      const actual = (await client.request<number | null>(words, { target: key ?? stream })) ?? "empty";
      if (actual !== expected && !(expected === "empty" && (await isHidden(this.scope, stream)))) {
        return new Conflict(`stream '${stream}' has changed during the decision`, { stream, expected, actual });
      }
    }
    for (const condition of this.#queries.values()) {
      // A snapshot counts too, because it fails the query's condition.
      const sequence = (await this.#search(condition)).maps[0]?.partition_sequence as number | undefined;
      if (sequence !== undefined) return new Conflict("the result of a query has changed during the decision", { sequence });
    }
    return undefined;
  }

  #loadInTurn<S, E extends AnyEvent>(model: Model<S, E>, name: string): Promise<S> {
    let stream;
    try {
      stream = this.#touch(name);
    } catch (error) {
      return Promise.reject(error);
    }
    const state = this.#load(model, stream, this.#loads.get(stream));
    this.#loads.set(stream, state);
    return state;
  }

  async #load<S, E extends AnyEvent>(model: Model<S, E>, stream: string, previous?: Promise<unknown>): Promise<S> {
    // Loads of one stream take turns, so that each sees what was appended right after the one before it.
    if (previous) await Promise.allSettled([previous]);
    const { state, version } = await load(this.scope, model, stream);
    this.#checkRunning();
    this.readCount++;
    // If two loads disagree, the older version makes the decision run again.
    const known = this.#versions.get(stream) ?? version;
    this.#versions.set(stream, known === "empty" || version === "empty" ? "empty" : Math.min(known, version));
    const { types } = this.scope.client;
    return this.events
      .filter((event) => event.stream === stream)
      .map(({ type, payload }) => {
        const data = types.decode(stream, type, Buffer.from(payload));
        check(data !== undefined, `'${type}' is an unknown type: decode it in the codec`);
        return { type: types.newest(type), data } as E;
      })
      .reduce((before, event) => model.evolve(before, event), state);
  }

  async #query(filter: Filter): Promise<Event[]> {
    const wanted = this.#alternatives(filter);
    const { types, warnings } = this.scope.client;
    const own = this.events.find((event) => wanted.some((each) => matches(each, event)));
    if (own) {
      const problem = `tx.query leaves out an event of type ${own.type} that the transaction has appended`;
      warnings.once("query", own.type, problem, "query before append, or add the new events to the result yourself");
    }
    const { maps, next } = await this.#search({ words: filterWords(this.scope, filter), start: 0 });
    const events = decodeMaps(types, maps);
    this.#checkRunning();
    this.readCount++;
    for (const alternative of wanted) {
      const name = nameOf(alternative);
      this.#queries.set(name, { words: wordsOf(alternative), start: Math.min(next, this.#queries.get(name)?.start ?? next) });
    }
    return events;
  }

  #requireNone(filter: Filter): void {
    const wanted = this.#alternatives(filter);
    check(!wanted.some((each) => isEverything(this.scope, each)), "requireNone needs a filter, such as { tags: 'name:ada' }");
    for (const alternative of wanted) {
      const own = this.events.find((event) => matches(alternative, event));
      if (own && !this.#broken?.isRepeated) this.#broken = { type: own.type, isRepeated: this.forbidden.has(nameOf(alternative)) };
    }
    for (const each of wanted) if (this.forbidden.has(nameOf(each))) this.#repeated.set(nameOf(each), each);
    for (const each of wanted) this.forbidden.set(nameOf(each), { words: wordsOf(each), start: 0 });
    this.#eventsAtLastRequire = this.events.length;
  }

  /** Returns a UUID of version 5. */
  #uuid(): string {
    this.#checkRunning();
    const name = `${keyName(this.scope) ?? ""}\0${this.id}\0${this.#uuidCount++}`;
    const bytes = createHash("sha1").update(UUID_NAMESPACE).update(name).digest();
    bytes[6] = (bytes[6]! & 0x0f) | 0x50;
    bytes[8] = (bytes[8]! & 0x3f) | 0x80;
    return bytes.toString("hex", 0, 16).replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  }

  #append(name: string, events: OneOrMany<NewEvent>): void {
    const stream = this.#touch(name);
    for (const event of encode(this.scope.client.types, stream, events, this.trace)) this.events.push(event);
  }

  async #search({ words, start }: Condition): Promise<{ maps: EventMap[]; next: number }> {
    const { client } = this.scope;
    const scope = this.#searchScope();
    const pages = [];
    for (let next = start; ; ) {
      const request = ["EREAD", ...writeKey(scope), "FROM", next, ...words, "COUNT", limits.PAGE_EVENTS];
      const page = await client.request<Page<EventMap> & { next: Record<string, number> }>(request, { target: keyName(scope) });
      pages.push(page.events);
      next = Object.values(page.next)[0]!;
      if (!page.has_more) return { maps: pages.flat(), next };
    }
  }

  #searchScope(): Scope {
    const { client } = this.scope;
    if (keyName(this.scope)) return this.scope;
    check(client.isSingle, `query and requireNone search one tenant or key. ${USE_TENANT}`);
    return { client, key: "single" }; // Under that rule, every name gives the same key.
  }

  #track<T>(result: Promise<T>): Promise<T> {
    const read = new Read(result);
    this.#reads.push(read);
    return read;
  }

  #alternatives(filter: Filter): Alternative[] {
    this.#checkRunning();
    checkOptions(filter, FILTER);
    return alternatives(this.scope, filter);
  }

  #touch(name: string): string {
    this.#checkRunning();
    const stream = idOf(this.scope, name);
    this.firstStream ??= stream;
    return stream;
  }

  #checkRunning(): void {
    check(!this.#isOver, "the transaction is over: use it only until decide returns");
  }
}

/** Equal alternatives get the same name, whatever the order of their values. */
function nameOf({ type, prefix, tags }: Alternative): string {
  return JSON.stringify([type, prefix, tags].map((values) => [...new Set(values)].sort()));
}

function alreadyExists(message: string, sequence?: number): Conflict {
  return Object.assign(new Conflict(message, { sequence }), { alreadyExists: true });
}

/** A stored event, such as a result of `tx.query`, is not new. */
function isNewEvent(value: unknown): boolean {
  const event = Object(value) as Partial<Event>;
  return typeof event.type === "string" && "data" in event && !("isErased" in event);
}

/**
 * A promise that knows whether it was awaited. Without `await`, a test such as `tx.load(…) < amount`
 * is always false, even if the load finishes in time. A forgotten read causes no unhandled rejection.
 */
class Read<T> extends Promise<T> {
  static override readonly [Symbol.species] = Promise;
  isAwaited = false;
  isSettled = false;

  constructor(result: Promise<T>) {
    super((resolve) => resolve(result));
    const settle = (): boolean => (this.isSettled = true);
    void super.then(settle, settle);
  }

  override then: Promise<T>["then"] = (onValue, onError) => {
    this.isAwaited = true;
    return super.then(onValue, onError);
  };
}
