// The values that applications pass to a store and get from it. All times are in milliseconds.

export type OneOrMany<T> = T | readonly T[];
export type Word = string | number | bigint | Uint8Array;
export type Version = number | "empty";
export type Expect = Version | "exists";

/** An application describes its events as a union of such types. */
export interface AnyEvent {
  type: string;
  data: unknown;
}

/** The members of a union of events that have one of the types `T`. */
export type OfType<E extends AnyEvent, T> = E extends unknown ? (E["type"] & T extends never ? never : E) : never;

export type NewEvent<E extends AnyEvent = AnyEvent> = E & {
  tags?: OneOrMany<string>;
  metadata?: Record<string, unknown>;
};

/**
 * A stored event. **`data` is undefined if the event is erased or its type is unknown.** The compiler
 * does not enforce a check, so test `isErased` wherever events can be erased.
 */
export type Event<E extends AnyEvent = AnyEvent> = EventFields &
  ((E & { isErased: false }) | { type: E["type"]; data: never; isErased: true });

export interface EventFields {
  tags: string[];
  metadata: Record<string, unknown>;
  id: string;
  stream: string;
  version: number;
  partition: number;
  sequence: number;
  time: Date;
  /** The ids of the erased events if this is an erasure notice, and otherwise empty. */
  erasedIds: string[];
}

/** An event of `readAll`, with its place in the order of all events. */
export type OrderedEvent<E extends AnyEvent = AnyEvent> = Event<E> & { position: string };

/** An event in a handler, with the fencing token of its group. */
export type DeliveredEvent<E extends AnyEvent = AnyEvent> = Event<E> & { delivery: number };

/** Matches events with one of the types, one of the stream prefixes and all of the tags. */
export interface Match<T extends string = string> {
  type?: OneOrMany<T>;
  prefix?: OneOrMany<string>;
  tags?: OneOrMany<string>;
}

export interface Filter<E extends AnyEvent = AnyEvent, T extends E["type"] = E["type"]> extends Match<T> {
  /** Several alternatives, instead of the other fields. */
  anyOf?: readonly Match<E["type"]>[];
}

/** Describes a write. Its maps have the last event of each stream, and are empty if nothing was appended. */
export interface Receipt {
  id: string;
  versions: Record<string, number>;
  sequences: Record<string, number>;
  partition?: number;
  position?: string;
  /** Whether an earlier call or attempt had stored the write. */
  repeated: boolean;
}

/** Computes a state from the `type` and `data` of a stream's events. */
export interface Model<S, E extends AnyEvent = AnyEvent> {
  initial: () => S;
  evolve: (state: S, event: E) => S;
  /** Turns snapshots on and names their schema. Change it whenever the state's format or `evolve` changes. */
  snapshot?: string;
}

export interface Loaded<S> {
  state: S;
  /** What the next append should expect. */
  version: Version;
}

/** The argument of `decide`. Everything that it reads becomes a condition of its write, and must be awaited. */
export interface Transaction<E extends AnyEvent = AnyEvent> {
  /** Returns the state of a stream, including what this transaction has appended to it. */
  load<S, M extends E = E>(model: Model<S, M>, stream: string): Promise<S>;
  /** Returns the matching stored events of the store's key. */
  query<T extends E["type"] = E["type"]>(filter?: Filter<E, T>): Promise<Event<OfType<E, T>>[]>;
  /** Makes the write fail with `Conflict` if a stored event of the store's key matches. */
  requireNone(filter: Filter<E>): void;
  /** Adds events to the write. */
  append(stream: string, events: OneOrMany<NewEvent<E>>): void;
}

/** Changes the format of payloads, or upgrades old events. An omitted method uses JSON. */
export interface Codec {
  encode?(type: string, data: unknown): string | Uint8Array;
  /** Returns undefined for an unknown type. */
  decode?(type: string, payload: Uint8Array): unknown;
  /** `schema` is the model's `snapshot`. */
  encodeState?(schema: string, state: unknown): string | Uint8Array;
  decodeState?(schema: string, payload: Uint8Array): unknown;
}

export interface Logger {
  warn(message: string, cause: unknown): void;
  error(message: string, cause: unknown): void;
}

export interface ConnectOptions<E extends AnyEvent = AnyEvent> {
  /** The known event types. Without this list, every type counts as known. */
  events?: readonly E["type"][];
  codec?: Codec;
  username?: string;
  password?: string;
  /** A CA to trust besides those of Node.js. With any of the three files, `host:port` uses TLS. */
  caFile?: string;
  certificateFile?: string;
  keyFile?: string;
  /** The `store.databaseId` that the application saved with its positions. */
  databaseId?: string;
  /** For how many milliseconds each request is retried, 30,000 by default. */
  timeout?: number;
  /** Whether requests go to the node that leads their bucket. It is the default under the key rule `single`. */
  route?: boolean;
  /** Gets the failures of handlers, workers and snapshots. The default is `console`. */
  logger?: Logger;
}

export interface AppendOptions {
  /** The version of the stream's last event. Without it, nothing is checked. */
  expect?: Expect;
  /** The write id, which is random by default. */
  id?: string;
}

export interface ReadOptions {
  backward?: boolean;
  /** Waits for new events at the end. */
  follow?: boolean;
  /** Ends the read, which then throws the signal's reason. */
  signal?: AbortSignal;
}

/** Where a group starts. Another string is the position to start after, and an object maps partitions to sequences. */
export type Start = "earliest" | "latest" | Date | (string & {}) | Readonly<Record<number, number>>;

export interface GroupSettings {
  /** After this many milliseconds without a renewal, another worker gets a batch. */
  lease?: number;
  /** After this many failures, a stream is parked. Null means never. */
  tries?: number | null;
  /** The least number of milliseconds from an append to its delivery. */
  delay?: number;
  /** After this many milliseconds, a parked stream is retried. Null means never. */
  revisit?: number | null;
}

export interface GroupOptions extends GroupSettings {
  start?: Start;
  /** How many consumers can share a partition. */
  lanes?: number;
}

export interface WorkerOptions {
  /** The number of consumers, by default one. */
  concurrency?: number;
  /** For how many milliseconds the lease of a running handler is renewed, by default for five minutes. */
  handlerTimeout?: number;
}

export interface GroupInfo extends Required<GroupSettings> {
  lag: number;
  parked: number;
  paused: boolean;
  lanes: number;
  partitions: PartitionInfo[];
}

export interface PartitionInfo {
  partition: number;
  next: number;
  lag: number;
  consumer?: string;
  tries: number;
  parked: number;
  resumesIn: number;
  lastError?: string;
}

/** A stream that a group holds back, and its first waiting event. */
export interface ParkedStream {
  stream: string;
  version: number;
  partition: number;
  sequence: number;
  reason: string;
  retrying: boolean;
}
