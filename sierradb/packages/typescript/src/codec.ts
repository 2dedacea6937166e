// Applies a codec, or else JSON, to the states in snapshots.

import { types } from "node:util";
import { check } from "./checks.js";
import { difference } from "./compare.js";
import { Invalid } from "./errors.js";
import { fromJson, toJson } from "./json.js";
import type { Text } from "./link.js";
import type { Codec } from "./types.js";

/** Refuses a state that would not be read back exactly. */
export function encodeState(codec: Codec, schema: string, state: unknown): Text {
  const payload = codec.encodeState ? copyPayload(codec.encodeState(schema, state)) : toJson("state", state);
  const found = difference("state", state, decodeState(codec, schema, Buffer.from(payload)), "state");
  const remedy = "keep only plain data in the state and each object in one place, or pass a codec that restores it";
  check(!found, `when it is read back, ${found?.path} ${found?.problem}: ${remedy}`);
  return payload;
}

export function decodeState(codec: Codec, schema: string, payload: Buffer): unknown {
  if (codec.decodeState) return codec.decodeState(schema, payload);
  return fromJson("state", payload, (problem) => {
    throw new Invalid(`${problem}: keep such numbers as strings`);
  });
}

/** An encoder may reuse its buffer for the next payload. */
export function copyPayload(payload: string | Uint8Array): Text {
  if (typeof payload === "string") return payload;
  check(types.isUint8Array(payload), "the codec must return a string or a Uint8Array");
  return Buffer.from(payload);
}
