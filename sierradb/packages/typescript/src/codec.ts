// Converts the data of events, and the states in snapshots, to payloads and back.

import { isUtf8 } from "node:buffer";
import { types } from "node:util";
import { check, isPlain, many } from "./checks.js";
import { Invalid } from "./errors.js";
import type { Text } from "./link.js";
import type { ConnectOptions } from "./types.js";

export interface FullCodec {
  encode(type: string, data: unknown): Text;
  decode(type: string, payload: Buffer): unknown;
  encodeState(schema: string, state: unknown): Text;
  decodeState(schema: string, payload: Buffer): unknown;
}

export function completeCodec({ codec = {}, events }: ConnectOptions): FullCodec {
  const known = events && new Set(many(events));
  return {
    encode(type, data) {
      check(!known || known.has(type), "the type is unknown: add it to `events` of connect");
      return codec.encode ? copy(codec.encode(type, data)) : toJson(data);
    },
    decode(type, payload) {
      if (known && !known.has(type)) return undefined;
      return codec.decode ? codec.decode(type, payload) : payload.length ? fromJson(payload) : {};
    },
    encodeState: (schema, state) => (codec.encodeState ? copy(codec.encodeState(schema, state)) : toJson(state)),
    decodeState: (schema, payload) => (codec.decodeState ? codec.decodeState(schema, payload) : fromJson(payload)),
  };
}

/** Refuses values that would come back as something else, such as NaN, a Map or a Date. */
export function toJson(value: unknown): string {
  const json = JSON.stringify(value); // It comes first because it detects cycles.
  checkJson(value);
  return json;
}

export function fromJson(payload: Buffer): unknown {
  const text = payload.toString();
  check(!text.includes("\uFFFD") || isUtf8(payload), "the payload is not UTF-8");
  try {
    return JSON.parse(text);
  } catch {
    throw new Invalid("the payload is not JSON"); // The parser's message would put the payload into logs.
  }
}

function checkJson(value: unknown): void {
  if (typeof value === "string") {
    // The parsers of other languages refuse such JSON.
    check(value.isWellFormed(), "a string has half of a surrogate pair: pass valid Unicode");
  } else if (Array.isArray(value)) {
    for (const item of value) checkJson(item);
  } else if (isPlain(value)) {
    for (const name in value as object) {
      checkJson(name);
      checkJson((value as Record<string, unknown>)[name] ?? null);
    }
  } else if (value !== null && typeof value !== "boolean" && !Number.isFinite(value)) {
    const what = value && typeof value !== "number" ? `a ${value.constructor.name}` : value;
    throw new Invalid(`JSON cannot restore ${what}: convert it to plain data, or pass a codec to connect`);
  }
}

/** An encoder may reuse its buffer for the next event. */
function copy(payload: string | Uint8Array): Text {
  if (typeof payload === "string") return payload;
  check(types.isUint8Array(payload), "the codec must return a string or a Uint8Array");
  return Buffer.from(payload);
}
