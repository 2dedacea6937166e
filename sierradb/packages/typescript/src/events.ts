// Converts events to their form in requests, and from their forms in replies.

import { check, checkName, isPlain, many } from "./checks.js";
import { Invalid } from "./errors.js";
import type { EventTypes } from "./event-types.js";
import { fromJson, toJson, type Doubt } from "./json.js";
import type { Text } from "./link.js";
import { isServerEvent, localName, NOTICE_TYPE, SNAPSHOT_PREFIX, tenantOf } from "./names.js";
import type { TraceContext } from "./tracing.js";
import type { Event, NewEvent, OneOrMany } from "./types.js";

export const SNAPSHOT_TYPE = "Snapshot";

export const NAMES = [
  "stream_id", "event_name", "stream_version", "partition_sequence", "partition_id",
  "event_id", "timestamp", "metadata", "payload", "tags",
] as const;
export const FIELDS = ["FIELDS", NAMES.length, ...NAMES];

/** An event in the reply to a command with `FIELDS`. */
export type Row = [
  stream: Text, type: Text, version: number, sequence: number, partition: number,
  id: Text, time: number, metadata: Buffer | null, payload: Buffer | null, tags?: Text[],
];

export type EventMap = Record<(typeof NAMES)[number], unknown> & { erased?: boolean; position?: Text };

export interface Page<T> {
  events: T[];
  has_more: boolean;
  trimmed?: number;
  ahead?: number;
}

export interface Encoded {
  stream: string;
  type: string;
  payload: Text;
  metadata: string;
  tags: string[];
}

export function encode(types: EventTypes, stream: string, events: OneOrMany<NewEvent>, trace?: TraceContext): Encoded[] {
  return many(events).map((event) => {
    const type = checkName("an event's type", event?.type);
    const tags = many(event.tags ?? []).map((tag) => checkName("a tag", tag));
    try {
      const own = event.metadata;
      check(!own || isPlain(own), "its metadata must be a plain object");
      const entries = trace && own?.traceparent === undefined ? { ...own, ...trace } : own;
      const metadata = entries ? toJson("metadata", entries, types.doubtOnWrite(type)) : "";
      return { stream, type, payload: types.encode(type, event.data), metadata: metadata === "{}" ? "" : metadata, tags };
    } catch (cause) {
      throw new Invalid(`failed to encode an event of type ${type}: ${messageOf(cause)}`, { cause });
    }
  });
}

export function decodeData(types: EventTypes, stream: string, version: number, type: string, payload: Buffer): unknown {
  try {
    return types.decode(stream, type, payload);
  } catch (cause) {
    const problem = `failed to decode version ${version} of stream '${stream}' (${messageOf(cause)})`;
    throw new Invalid(`${problem}: convert it with an upgrade or a codec, or let its schema accept all stored events`, { cause });
  }
}

export function decodeMetadata(bytes: Buffer | null, doubt?: Doubt): Record<string, unknown> {
  try {
    const metadata = bytes?.length && fromJson("metadata", bytes, doubt);
    return isPlain(metadata) ? (metadata as Record<string, unknown>) : {};
  } catch {
    return {}; // Other clients can store any bytes.
  }
}

export function decodeRow(types: EventTypes, row: Row): Event {
  const [streamId, name, version, sequence, partition, id, time, metadata, payload, tags] = row;
  const stream = streamId.toString();
  const type = name.toString();
  const tenant = tenantOf(stream);
  const hasIds = type === NOTICE_TYPE && isServerEvent(stream, type);
  const ids = hasIds && decodeMetadata(payload).event_ids;
  return {
    type: hasIds ? type : types.newest(type),
    data: payload ? decodeData(types, stream, version, type, payload) : undefined,
    tags: tags?.map(String) ?? [],
    metadata: decodeMetadata(metadata, types.doubtOnRead(type)),
    id: id.toString(),
    stream,
    tenant: tenant ?? null,
    localStream: tenant ? localName(stream) : stream,
    version,
    partition,
    sequence,
    time: new Date(time),
    isErased: !payload,
    erasedIds: Array.isArray(ids) ? ids.map(String) : [],
  } as Event;
}

/** Decodes the events of a command that has no `FIELDS`, and leaves out snapshots. */
export function decodeMaps(types: EventTypes, maps: readonly EventMap[]): Event[] {
  return maps.flatMap((map) => {
    const row = toRow(map);
    return isSnapshot(row) ? [] : Object.assign(decodeRow(types, row), map.position && { position: `${map.position}` });
  });
}

export function toRow(map: EventMap): Row {
  return NAMES.map((name) => (name === "payload" && map.erased ? null : map[name])) as Row;
}

export function isSnapshot([stream, type]: Row): boolean {
  return type.toString() === SNAPSHOT_TYPE && localName(stream.toString()).startsWith(SNAPSHOT_PREFIX);
}

function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
