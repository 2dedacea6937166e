// Knows the application's event types, and converts their data to payloads and back.
//
// An old type, the type that it is upgraded to, and all other old types of that one form a family.

import { check, checkCallback, isPlain, many } from "./checks.js";
import { copyPayload } from "./codec.js";
import { errorType, Invalid } from "./errors.js";
import { fromJson, toJson, type Doubt } from "./json.js";
import type { Text } from "./link.js";
import { isServerEvent } from "./names.js";
import { Schema } from "./schema.js";
import type { Codec, ConnectOptions, Schemas } from "./types.js";
import type { Warnings } from "./warnings.js";

interface Upgrade {
  target: string;
  convert?: (old: unknown) => unknown;
}

export class EventTypes {
  readonly #codec: Codec;
  /** Without it, every type counts as known. */
  readonly #known?: Map<string, Schema | undefined>;
  readonly #upgrades = new Map<string, Upgrade>();
  /** The names of each type's family, with the newest first. */
  readonly #families = new Map<string, string[]>();

  constructor({ codec = {}, events, upgrades = {} }: ConnectOptions, readonly warnings: Warnings) {
    this.#codec = codec;
    if (isPlain(events)) {
      const schemas = Object.entries(events as unknown as Schemas);
      this.#known = new Map(schemas.map(([type, schema]) => [type, new Schema(type, schema)]));
    } else if (events) {
      this.#known = new Map(many(events).map((type) => [type, undefined]));
    }
    check(isPlain(upgrades), "upgrades must be an object whose keys are the old types");
    for (const [old, given] of Object.entries(upgrades)) {
      const [target, convert] = typeof given === "string" ? [given] : Array.isArray(given) ? given : [];
      check(typeof target === "string" && target, `upgrades.${old} is invalid: pass the new type, or [new type, function]`);
      if (typeof given !== "string") checkCallback(`the second item of upgrades.${old}`, convert);
      this.#upgrades.set(old, { target, convert });
    }
    for (const old of this.#upgrades.keys()) {
      let newest = old;
      for (let steps = 0; this.#upgrades.has(newest); steps++) {
        check(steps < this.#upgrades.size, `the upgrades of ${old} form a cycle: give each new version a new type`);
        newest = this.#upgrades.get(newest)!.target;
      }
      check(this.#isKnown(newest), `${old} is upgraded to the unknown type ${newest}: add that to \`events\` of connect`);
      const family = this.#families.get(newest) ?? [newest];
      family.push(old);
      this.#families.set(newest, family).set(old, family);
    }
  }

  /** Whether an event of a type that the application has never heard of is noticed. */
  get detectsUnknown(): boolean {
    return this.#known !== undefined || this.#codec.decode !== undefined;
  }

  family(type: string): readonly string[] {
    return this.#families.get(type) ?? [type];
  }

  /** Returns the type as which a stored type is read. */
  newest(type: string): string {
    return this.#families.get(type)?.[0] ?? type;
  }

  encode(type: string, data: unknown): Text {
    check(this.#isKnown(type), "the type is unknown: add it to `events` of connect");
    const schema = this.#known?.get(type);
    if (!schema) return this.#encode(type, data);
    const decode = (payload: Buffer): unknown => this.#decode(type, payload);
    return schema.encode(data, { isJson: !this.#codec.encode, encode: (form) => this.#encode(type, form), decode });
  }

  /** Returns the data of the newest type, or undefined for an unknown type. */
  decode(stream: string, stored: string, payload: Buffer): unknown {
    if (isServerEvent(stream, stored)) {
      const hasData = this.#known ? this.#known.has(stored) : !this.#codec.decode;
      return hasData ? parse(payload) : undefined;
    }
    let upgrade = this.#upgrades.get(stored);
    if (!upgrade && !this.#isKnown(stored)) return undefined;
    let data = this.#decode(stored, payload, this.doubtOnRead(stored));
    if (data === undefined) {
      check(!upgrade, `the codec does not know the old type ${stored}`);
      return undefined;
    }
    let type = stored;
    for (; upgrade; upgrade = this.#upgrades.get((type = upgrade.target))) {
      if (type !== stored) this.#known?.get(type)?.validate(data);
      try {
        if (upgrade.convert) data = upgrade.convert(data);
      } catch (error) {
        // The error is not passed on, because it can quote the data.
        throw new Invalid(`the upgrade of ${type} has thrown ${errorType(error)}`);
      }
      if (data instanceof Promise) data.catch(() => {}); // A rejection would end the process.
      check(data !== undefined && !(data instanceof Promise), `the upgrade of ${type} must return the data, not a promise`);
    }
    const schema = this.#known?.get(type);
    return schema ? schema.validate(data) : data;
  }

  doubtOnWrite(type: string): Doubt {
    const remedy = "store such numbers as strings";
    return (problem) => this.warnings.once("write", type, `in a new event of type ${type}, ${problem}`, remedy);
  }

  doubtOnRead(type: string): Doubt {
    const remedy = "it is rounded, so store such numbers as strings";
    return (problem) => this.warnings.once("read", type, `in a stored event of type ${type}, ${problem}`, remedy);
  }

  #isKnown(type: string): boolean {
    return this.#known?.has(type) ?? true;
  }

  #encode(type: string, data: unknown): Text {
    return this.#codec.encode ? copyPayload(this.#codec.encode(type, data)) : toJson("data", data, this.doubtOnWrite(type));
  }

  #decode(type: string, payload: Buffer, doubt?: Doubt): unknown {
    return this.#codec.decode ? this.#codec.decode(type, payload) : parse(payload, doubt);
  }
}

function parse(payload: Buffer, doubt?: Doubt): unknown {
  return payload.length ? fromJson("data", payload, doubt) : {};
}
