// The entry point of the API.

import { call } from "./call.js";
import { checkName, checkOptions } from "./checks.js";
import { Client, type Scope } from "./client.js";
import { erase } from "./erase.js";
import { Group } from "./group.js";
import { load } from "./load.js";
import { read, readAll, type Reader } from "./read.js";
import { transact } from "./transact.js";
import type {
  AnyEvent, AppendOptions, ConnectOptions, Event, Filter, GroupOptions, Loaded, Model, NewEvent, OfType, OneOrMany,
  OrderedEvent, ReadOptions, Receipt, Transaction, Word,
} from "./types.js";
import { append, written } from "./write.js";

/** Connects to the first node that answers. An address is `host:port` or a `redis[s]://` URL. */
export async function connect<E extends AnyEvent = AnyEvent>(
  addresses: OneOrMany<string>, options: ConnectOptions<E> = {},
): Promise<Store<E>> {
  const client = new Client(addresses, options);
  try {
    await client.open();
  } catch (error) {
    await client.close();
    throw error;
  }
  return new Store({ client });
}

/** A database with the events `E`. The whole application can share it. */
export class Store<E extends AnyEvent = AnyEvent> implements AsyncDisposable {
  readonly #scope: Scope;

  /** @internal */
  constructor(scope: Scope) {
    this.#scope = scope;
  }

  /** Save this id with positions, and pass it to `connect` to detect a restore. */
  get databaseId(): string {
    return this.#scope.client.pool.databaseId;
  }

  /** Returns a store whose streams all have this key. It shares the connections. */
  keyed(key: string): Store<E> {
    return new Store({ client: this.#scope.client, key: checkName("a key", key) });
  }

  /** Stores an event or an array of events atomically, and at most once for each `id`. */
  append(stream: string, events: OneOrMany<NewEvent<E>>, options: AppendOptions = {}): Promise<Receipt> {
    return append(this.#scope, stream, events, options);
  }

  /**
   * Stores what `decide` appends, and runs it again if anything that it read has changed. It must have no
   * side effects. If `id` is already stored, that write's receipt is returned, whatever `decide` concludes now.
   */
  transact(decide: (tx: Transaction<E>) => unknown, options: { id?: string } = {}): Promise<Receipt> {
    return transact(this.#scope, decide, options);
  }

  /** Returns the state and version of a stream. The model can cover a part of the store's event types. */
  load<S, M extends E = E>(model: Model<S, M>, stream: string): Promise<Loaded<S>> {
    return load(this.#scope, model, stream);
  }

  /** Iterates over a stream from the version `start`. */
  read(stream: string, options: ReadOptions & { start?: number } = {}): Reader<Event<E>> {
    return read(this.#scope, stream, options) as Reader<Event<E>>;
  }

  /** Iterates over the events of all keys in one order, after a position or "latest". */
  readAll<T extends E["type"] = E["type"]>(
    options: Filter<E, T> & ReadOptions & { after?: string } = {},
  ): Reader<OrderedEvent<OfType<E, T>>> {
    return readAll(this.#scope.client, options) as Reader<OrderedEvent<OfType<E, T>>>;
  }

  /** Finds a write. Name one of its streams, unless the store has only one key. */
  async written(id: string, options: { stream?: string } = {}): Promise<Receipt | undefined> {
    checkOptions(options, ["stream"]);
    return written(this.#scope.client, this.#scope.key ?? options.stream, id);
  }

  /** Creates a consumer group, or opens it if it has these options. Without options, it opens any group. */
  group<T extends E["type"] = E["type"]>(
    name: string, options: Filter<E, T> & GroupOptions = {},
  ): Promise<Group<OfType<E, T>>> {
    return Group.open(this.#scope.client, name, options);
  }

  /** Permanently erases the content of a stream and of its snapshots on all nodes. */
  erase(stream: string, options: { reason?: string } = {}): Promise<void> {
    return erase(this.#scope, stream, options);
  }

  /** Sends any other command once. In the reply, maps are objects, and strings that are not UTF-8 are buffers. */
  call<T = unknown>(...words: Word[]): Promise<T> {
    return call(this.#scope.client, words) as Promise<T>;
  }

  /** Stops workers, ends waiting reads and closes the connections, also of keyed stores. */
  close(): Promise<void> {
    return this.#scope.client.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
