// Converts values to JSON and back, and reports everything that would not survive the trip.

import { isUtf8 } from "node:buffer";
import { check, isPlain } from "./checks.js";
import { difference, showPath, type Path } from "./compare.js";
import { Invalid } from "./errors.js";

// Most payloads have no number with 16 digits or a large exponent, and need no closer look.
const LARGE_NUMBER = /(?:^|[:,[\s])-?(?:\d{16}|[\d.]+[eE]\+?\d{3})/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** Gets the description of a number that is accepted although it may change. */
export type Doubt = (problem: string) => void;

/** Refuses values that would come back as something else, such as NaN, a Map or a Date. `name` starts the paths. */
export function toJson(name: string, value: unknown, doubt?: Doubt): string {
  checkJson(value, [name], [], doubt);
  return JSON.stringify(value);
}

export function fromJson(name: string, payload: Buffer, doubt?: Doubt): unknown {
  const text = payload.toString();
  check(!text.includes("\uFFFD") || isUtf8(payload), "the payload is not UTF-8");
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch {
    throw new Invalid("the payload is not JSON"); // The parser's message would put the payload into logs.
  }
  if (doubt && LARGE_NUMBER.test(text)) {
    const marked = text.replace(STRING_OR_NUMBER, (token) => (isRounded(token) ? "null" : token));
    const found = marked !== text && difference(name, value, JSON.parse(marked), "data");
    if (found) doubt(`${found.path} is too large for a JavaScript number to hold exactly`);
  }
  return value;
}

function isRounded(token: string): boolean {
  if (token.startsWith('"')) return false;
  const number = Number(token);
  return !Number.isFinite(number) || (/^-?\d{16,}$/.test(token) && (BigInt(token) !== BigInt(number) || `${number}` !== token));
}

function checkJson(value: unknown, path: Path, parents: object[], doubt?: Doubt): void {
  if (typeof value === "string") {
    // The parsers of other languages refuse such JSON.
    if (!value.isWellFormed()) throw new Invalid(`${showPath(path)} has half of a surrogate pair: pass valid Unicode`);
  } else if (typeof value === "number") {
    if (!Number.isFinite(value)) refuse("a number that is not finite", path);
    if (Object.is(value, -0)) doubt?.(`${showPath(path)} is a negative zero, which is stored without its sign`);
    if (Math.abs(value) > Number.MAX_SAFE_INTEGER) doubt?.(`${showPath(path)} is beyond 2^53, where numbers are rounded`);
  } else if (Array.isArray(value) || isPlain(value)) {
    const object = value as Record<string, unknown>;
    if (parents.includes(object)) refuse("a cycle", path);
    if (typeof object.toJSON === "function") refuse("an object with toJSON", path);
    if (Object.getOwnPropertySymbols(object).some((key) => Object.prototype.propertyIsEnumerable.call(object, key))) {
      refuse("a property that is named by a symbol", path);
    }
    parents.push(object);
    if (Array.isArray(value)) {
      if (Object.keys(value).length > value.length) refuse("an array with named properties", path);
      for (let index = 0; index < value.length; index++) {
        path.push(index);
        checkJson(value[index], path, parents, doubt);
        path.pop();
      }
    } else {
      for (const name in object) {
        checkJson(name, path, parents);
        path.push(name);
        if (!Object.hasOwn(object, name)) refuse("an inherited property", path);
        checkJson(object[name] ?? null, path, parents, doubt);
        path.pop();
      }
    }
    parents.pop();
  } else if (value !== null && typeof value !== "boolean") {
    refuse(value === undefined ? "undefined" : `a ${(value as object).constructor?.name ?? "class instance"}`, path);
  }
}

function refuse(what: string, path: Path): never {
  throw new Invalid(`JSON cannot restore ${what} in ${showPath(path)}: convert it to plain data, or pass a codec to connect`);
}
