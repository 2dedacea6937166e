// Validates the data of events with a Standard Schema, and finds a payload that reads back as the validated value.
//
// A schema runs again on each read, and has no inverse. Its input is a bad payload if a default is random, and its
// output if a transform cannot be applied twice. So a write tries several forms, and stores the first that reads back.

import { check } from "./checks.js";
import { difference, showPath, type Path } from "./compare.js";
import { errorType, Invalid } from "./errors.js";
import * as limits from "./limits.js";
import type { Text } from "./link.js";
import type { StandardSchema } from "./types.js";

const ASYNCHRONOUS = "the schema is asynchronous, or one of its functions has thrown: use synchronous checks that report issues";
// No schema accepts this value for a key that it knows.
const FOREIGN = Symbol("foreign");

type Fields = Record<string, unknown>;

/** The format of the payloads of one event type. */
export interface Format {
  isJson: boolean;
  encode(data: unknown): Text;
  decode(payload: Buffer): unknown;
}

export class Schema {
  readonly #schema: StandardSchema;
  readonly #standard: StandardSchema["~standard"];
  /** The sets of added keys that are known not to depend on the time of the read. */
  readonly #timeless = new Set<string>();

  constructor(type: string, schema: StandardSchema) {
    const isSchema = typeof schema?.["~standard"]?.validate === "function";
    check(isSchema, `events.${type} is not a Standard Schema: pass one, such as a schema of zod or valibot`);
    check(!("async" in schema && schema.async === true), `events.${type} is asynchronous: use a synchronous schema`);
    this.#schema = schema;
    this.#standard = schema["~standard"];
  }

  validate(data: unknown): unknown {
    const result = this.#run(data);
    if (!result.issues) return result.value;
    const names = namesIn(this.#schema);
    const paths = result.issues.map(({ path = [] }) => showPath(["data", ...path.map(keyOf)], (key) => names.has(key)));
    throw new Invalid(`the schema refuses ${[...new Set(paths)].slice(0, limits.ISSUES_MAX).join(", ")}`);
  }

  #run(data: unknown) {
    let result;
    try {
      result = this.#standard.validate(data);
    } catch (error) {
      // Neither this error nor the messages of issues are passed on, because they can quote the data.
      throw new Invalid(`the schema has thrown ${errorType(error)}: let it report an issue instead`);
    }
    if ("then" in result) {
      result.then(undefined, () => {}); // A rejection would end the process.
      throw new Invalid(ASYNCHRONOUS);
    }
    return result;
  }

  encode(input: unknown, format: Format): Text {
    const value = this.validate(input);
    const changes: Changes = { added: new Set(), missing: new Map() };
    const filled = withDefaults(input, value, ["data"], changes);
    let firstError;
    for (const form of [value, filled, input]) {
      let payload;
      try {
        payload = format.encode(format.isJson ? toPlain(form) : form);
        this.#checkReadBack(value, () => format.decode(Buffer.from(payload!)), changes);
      } catch (error) {
        firstError ??= error;
        continue;
      }
      const base = form === input ? input : filled;
      this.#checkNothingStripped(format.isJson ? toPlain(base) : base, value, changes);
      return payload;
    }
    const problem = `no payload reads back as the validated data (${(firstError as Error)?.message})`;
    throw new Invalid(`${problem}: let the schema accept what is stored, for example by coercing dates`);
  }

  #checkReadBack(value: unknown, decode: () => unknown, { added }: Changes): void {
    // Within the same millisecond, a schema that adds the time on each read would seem to agree.
    const signature = [...added].join();
    const isNew = added.size > 0 && !this.#timeless.has(signature);
    if (isNew) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, limits.CLOCK_STEP_MS);
    const found = difference("data", value, this.validate(decode()), "data");
    check(!found, `${found?.path} ${found?.problem}`);
    if (this.#timeless.size >= limits.SCHEMA_SHAPES_MAX) this.#timeless.clear();
    if (isNew) this.#timeless.add(signature);
  }

  /** A transform can also remove a key. Unlike a stripped key, that one cannot have just any value. */
  #checkNothingStripped(data: unknown, value: unknown, { missing }: Changes): void {
    for (const path of missing.values()) {
      let result;
      try {
        result = this.#run(withForeign(data, path.slice(1)));
      } catch {
        continue;
      }
      const isUsed = result.issues || difference("data", value, result.value, "data");
      check(isUsed, `the schema would strip ${showPath(path)}: add that key to the schema, or leave it out of the data`);
    }
  }
}

/** The keys that only a schema's output has, for which the items of an array count as one, and those that only its input has. */
interface Changes {
  added: Set<string>;
  missing: Map<string, Path>;
}

/** Returns the input, with the keys that the schema has added. */
function withDefaults(input: unknown, output: unknown, path: Path, changes: Changes): unknown {
  if (input === undefined || input === output) return output;
  if (Array.isArray(input)) {
    const items: unknown[] = Array.isArray(output) && output.length === input.length ? output : [];
    return input.map((item, index) => withDefaults(item, items[index], [...path, index], changes));
  }
  if (!hasFields(input)) return input;
  const others = hasFields(output) ? output : {};
  const entries = [...new Set([...Object.keys(input), ...Object.keys(others)])].map((key) => {
    const [own, other] = [input, others].map((fields) => (Object.hasOwn(fields, key) ? fields[key] : undefined));
    const inner = [...path, key];
    if ((own === undefined) !== (other === undefined)) {
      const name = JSON.stringify(inner.filter((it) => typeof it !== "number"));
      // Items can match different members of a union, but a long array must leave room for other keys.
      const place = changes.missing.size < limits.MISSING_KEYS_MAX / 2 ? JSON.stringify(inner) : name;
      if (own === undefined) changes.added.add(name);
      else if (changes.missing.size < limits.MISSING_KEYS_MAX) changes.missing.set(place, inner);
    }
    return [key, withDefaults(own, other, inner, changes)];
  });
  return Object.fromEntries(entries);
}

function withForeign(data: unknown, [key, ...rest]: Path): unknown {
  if (key === undefined) return FOREIGN;
  const inner = withForeign((data as Record<PropertyKey, unknown>)[key], rest);
  return Array.isArray(data) ? data.with(key as number, inner) : { ...(data as Fields), [key]: inner };
}

/** Converts the values that a schema can coerce from their JSON form, such as dates. */
function toPlain(value: unknown): unknown {
  if (typeof value === "bigint") return `${value}`;
  if (Array.isArray(value)) return value.map(toPlain);
  if (hasFields(value)) return Object.fromEntries(Object.entries(value).map(([key, field]) => [key, toPlain(field)]));
  const { toJSON } = Object(value) as Fields;
  return typeof toJSON === "function" ? toJSON.call(value) : value;
}

function hasFields(value: unknown): value is Fields {
  return Object.prototype.toString.call(value) === "[object Object]" && typeof (value as Fields).toJSON !== "function";
}

/** A Standard Schema does not list its fields, but libraries keep them as properties. No getter is run. */
function namesIn(schema: object): Set<string> {
  const [names, nodes] = [new Set<string>(), new Set([schema])];
  for (const node of nodes) {
    for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(node))) {
      names.add(name);
      if (typeof value === "object" && value !== null) nodes.add(value as object);
    }
  }
  return names;
}

function keyOf(segment: PropertyKey | { key: PropertyKey }): PropertyKey {
  return typeof segment === "object" ? segment.key : segment;
}
