// Stores events under a write id, and finds the writes of earlier calls.

import { randomBytes } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { check, checkName, checkOptions, isCount } from "./checks.js";
import { keyWords } from "./client.js";
import { Denied, DuplicateId, Invalid } from "./errors.js";
import type { EventTypes } from "./event-types.js";
import { decodeMetadata, encode, FIELDS, type Encoded, type Page, type Row } from "./events.js";
import { WRITE_ID_BYTES_MAX } from "./limits.js";
import type { Text } from "./link.js";
import { localName } from "./names.js";
import { idOf, keyName, USE_TENANT, writeKey, type Scope } from "./scope.js";
import { currentTrace } from "./tracing.js";
import type { AppendOptions, Expect, NewEvent, OneOrMany, Receipt, Word } from "./types.js";

// A random prefix and a counter are as unique as a UUID for each write, and cheaper.
const ID_PREFIX = randomBytes(16).toString("hex");
let idCount = 0;

interface Write {
  id: string;
  expected?: ReadonlyMap<string, Expect>;
  /** The conditions with filters. */
  checks?: readonly Word[];
  events: readonly Encoded[];
  timeout?: number;
}

interface WriteReply {
  partition_id: number;
  first_partition_sequence: number;
  events: { stream_id: Text; stream_version: number }[];
  position: Text | null;
  repeated: boolean;
}

export function writeId(given?: string): string {
  if (given === undefined) return ID_PREFIX + (idCount++).toString(36);
  // The server takes `*` for a write without an id, which a retry would store twice.
  check(given !== "*", "a write id cannot be '*': choose another, or omit it");
  check(Buffer.byteLength(checkName("a write id", given)) <= WRITE_ID_BYTES_MAX, "a write id can have at most 255 bytes");
  return given;
}

export function write(scope: Scope, request: Write): Promise<Receipt> {
  const { client, key } = scope;
  const { id, expected, checks = [], events, timeout } = request;
  const words: Word[] = ["EWRITE", id, "STRICT", "WITHPOSITION"];
  if (client.position) words.push("AFTER", client.position);
  words.push(...writeKey(scope));
  expected?.forEach((version, stream) => words.push("CHECK", "STREAM", stream, version));
  words.push(...checks);
  for (const { stream, type, payload, metadata, tags } of events) {
    words.push("EVENT", stream, type, "PAYLOAD", payload);
    if (metadata) words.push("METADATA", metadata);
    for (const tag of tags) words.push("TAG", tag);
  }
  // With a key, the server first looks up the streams that may be new. Such writes do not overlap on one
  // connection, so in a pipeline each would wait for the fsync of the one before it.
  const isAlone = key !== undefined &&
    (events.some(({ stream }) => !expected?.has(stream)) || [...(expected?.values() ?? [])].includes("empty"));
  const options = { target: key ?? events[0]!.stream, writeId: id, timeout, use: isAlone ? ("alone" as const) : undefined };
  return client.request<WriteReply>(words, options).then((reply) => toReceipt(scope, id, reply));
}

export async function append(
  scope: Scope, name: string, given: OneOrMany<NewEvent>, options: AppendOptions,
): Promise<Receipt> {
  checkOptions(options, ["expect", "id"]);
  const stream = idOf(scope, name);
  const { expect } = options;
  const isValid = expect === undefined || expect === "empty" || expect === "exists" || isCount(expect);
  check(isValid, "expect must be a version, 'empty' or 'exists'");
  const id = writeId(options.id);
  const events = encode(scope.client.types, stream, given, currentTrace());
  check(events.length, "the array of events is empty: append at least one");
  try {
    return await write(scope, { id, expected: expect === undefined ? undefined : new Map([[stream, expect]]), events });
  } catch (error) {
    if (!(error instanceof DuplicateId)) throw error;
    // A repeated call usually has another trace context, which the server takes for content.
    try {
      const reply = await find(scope, id, stream);
      if (reply && (await hasEvents(scope, stream, reply, events))) return toReceipt(scope, id, reply);
    } catch (cause) {
      if (!(cause instanceof Denied)) throw cause;
      const hint = "To ignore trace contexts, the user must be able to read the stream";
      throw new DuplicateId(`${error.message}. ${hint}`, { code: error.code, cause });
    }
    throw error;
  }
}

export async function written(scope: Scope, id: string, stream?: string): Promise<Receipt | undefined> {
  const reply = await find(scope, writeId(checkName("a write id", id)), stream);
  return reply ? toReceipt(scope, id, reply) : undefined;
}

async function find(scope: Scope, id: string, stream?: string): Promise<WriteReply | null> {
  const key = keyName(scope) ?? stream;
  try {
    const words = ["EWRITTEN", id, ...(scope.tenant ? writeKey(scope) : keyWords(key)), "WITHPOSITION"];
    return await scope.client.request(words, { target: key });
  } catch (error) {
    if (key !== undefined || !(error instanceof Invalid)) throw error;
    const hint = `Pass \`stream\`, or use the write's tenant. ${USE_TENANT}`;
    throw new Invalid(`${error.message}. ${hint}`, { code: error.code });
  }
}

async function hasEvents({ client, key }: Scope, stream: string, reply: WriteReply, events: Encoded[]): Promise<boolean> {
  const stored = reply.events;
  if (stored.length !== events.length || stored.some((each) => `${each.stream_id}` !== stream)) return false;
  const first = stored[0]!.stream_version;
  for (let count = 0; count < events.length; ) {
    const span = [first + count, first + events.length - 1];
    const words = ["ESCAN", stream, ...span, ...keyWords(key), ...FIELDS];
    const page = await client.request<Page<Row>>(words, { target: key ?? stream });
    if (page.trimmed || !(page.events.length || page.has_more)) return false;
    for (const row of page.events) if (!isSame(client.types, row, events[count++]!)) return false;
  }
  return true;
}

function isSame(types: EventTypes, [, type, , , , , , metadata, payload, tags]: Row, event: Encoded): boolean {
  if (types.newest(`${type}`) !== types.newest(event.type)) return false;
  if (!payload) return false; // Erased content cannot be compared.
  if (!isDeepStrictEqual(new Set(tags?.map(String)), new Set(event.tags))) return false;
  const untraced = (bytes: Buffer | null): object => ({ ...decodeMetadata(bytes), traceparent: "", tracestate: "" });
  if (!isDeepStrictEqual(untraced(metadata), untraced(Buffer.from(event.metadata)))) return false;
  const own = Buffer.from(event.payload);
  if (`${type}` === event.type && payload.equals(own)) return true;
  // Equal data can have other bytes, such as another order of keys or an old type.
  try {
    const data = types.decode(event.stream, `${type}`, payload);
    return data !== undefined && isDeepStrictEqual(data, types.decode(event.stream, event.type, own));
  } catch {
    return false;
  }
}

function toReceipt({ client, tenant }: Scope, id: string, reply: WriteReply): Receipt {
  // The maps have no prototype, because a stream can be named `__proto__`. This also keeps
  // V8 from creating a hidden class for each stream.
  const versions: Record<string, number> = Object.create(null);
  const sequences: Record<string, number> = Object.create(null);
  let sequence = reply.first_partition_sequence;
  for (const event of reply.events) {
    const stream = tenant ? localName(event.stream_id.toString()) : event.stream_id.toString();
    versions[stream] = event.stream_version;
    sequences[stream] = sequence++;
  }
  const position = reply.position?.toString();
  client.observe(position);
  const receipt: Receipt = { id, versions, sequences, partition: reply.partition_id, position, repeated: reply.repeated };
  if (tenant) receipt.tenant = tenant;
  return receipt;
}
