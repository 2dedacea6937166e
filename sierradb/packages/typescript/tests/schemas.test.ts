// Schemas and upgrades.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { deserialize, serialize } from "node:v8";
import { Conflict, connect, DuplicateId, Invalid, Park, type Codec, type ConnectOptions, type StandardSchema } from "sierradb";
import { startServer } from "sierradb/testing";
import * as v from "valibot";
import { z } from "zod";
import { eventually, Log } from "./support.js";

const server = await startServer({ keyRule: "single" });
const logger = new Log();
const plain = await connect(server.address, { logger });
after(() => plain.close().finally(server.close));

/** Returns the stored payload, after checking that later reads give what the write has validated. */
async function roundTrip(schema: StandardSchema, data: unknown, options: Pick<ConnectOptions, "codec"> = {}): Promise<unknown> {
  const results: unknown[] = [];
  const validate = (value: unknown) => {
    const result = schema["~standard"].validate(value);
    results.push(result);
    return result;
  };
  const Tried = { schema, "~standard": { validate } }; // Errors name only the fields that they find in it.
  await using store = await connect(server.address, { ...options, events: { Tried } });
  const stream = randomUUID();
  await store.append(stream, { type: "Tried", data });
  await sleep(3);
  assert.deepEqual((await store.read(stream).next()).value?.data, (results[0] as { value: unknown }).value);
  return options.codec ? undefined : (await plain.read(stream).next()).value?.data;
}

test("what is stored reads back as the validated value", async () => {
  const [id, at] = [z.string().default(() => randomUUID()), z.coerce.date().default(() => new Date())];
  const cents = z.number().transform((euros) => euros * 100);
  const epoch = new Date(0).toISOString();
  assert.deepEqual(await roundTrip(z.object({ at, n: z.coerce.bigint() }), { at: new Date(0), n: 5n }), { at: epoch, n: "5" });
  assert.deepEqual(await roundTrip(z.object({ mail: z.string().toLowerCase() }), { mail: "Ada" }), { mail: "ada" });
  assert.deepEqual(await roundTrip(z.strictObject({ cents }), { cents: 2 }), { cents: 2 });
  await roundTrip(z.object({ id, at, items: z.array(z.object({ id, cents })) }), { items: [{ cents: 1 }, { cents: 2 }] });
  await roundTrip(z.object({ a: z.int().default(1), id }).transform(({ a, id }) => ({ b: a, id })), { a: 1 });
  await roundTrip(z.object({ tags: z.array(z.string()).transform((tags) => new Set(tags)) }), { tags: ["a"] });
  await roundTrip(z.looseObject({}), { more: 1, none: 0 });
  const time = v.optional(v.pipe(v.string(), v.transform((text) => new Date(text))), () => new Date().toISOString());
  await roundTrip(v.object({ time, double: v.pipe(v.number(), v.transform((it) => it * 2)) }), { double: 1 });
  const codec: Codec = { encode: (_, data) => serialize(data), decode: (_, payload) => deserialize(payload) };
  await roundTrip(z.object({ id, at: z.date(), cents }), { at: new Date(), cents: 1 }, { codec });
});

test("data that a schema would refuse, strip or change is refused by its path, without its values", async () => {
  const cases: [StandardSchema, unknown, RegExp][] = [
    [z.object({ rooms: z.array(z.int()) }), { rooms: [1, "secret"] }, /refuses data\.rooms\[1\]/],
    [v.object({ rooms: v.array(v.number()) }), { rooms: ["secret"] }, /refuses data\.rooms\[0\]/],
    [z.object({ owed: z.record(z.string(), z.object({ sum: z.int() })) }), { owed: { secret: {} } }, /refuses data\.owed\[…\]\.sum/],
    [v.record(v.string(), v.object({ sum: v.number() })), { secret: { sum: "" } }, /refuses data\[…\]\.sum/],
    [z.record(z.string(), z.object({})), { "secret@example.org": { name: "" } }, /strip data\[…\]\.name/],
    [z.any(), { "secret@example.org": { 5550100: NaN } }, /not finite in data\[…\]\[…\]/],
    [z.object({ guests: z.array(z.object({})) }), { guests: [{ name: "secret" }] }, /strip data\.guests\[0\]\.name/],
    [v.object({ id: v.optional(v.string(), () => randomUUID()) }), { name: "secret" }, /strip data\.name/],
    [z.object({ a: z.int() }).transform(({ a }) => `${a}`), { a: 1, name: "secret" }, /strip data\.name/],
    [
      z.array(z.union([z.object({ k: z.literal("a") }), z.object({ note: z.string() }).transform(({ note }) => note)])),
      [{ k: "a", note: "secret" }, { note: "kept" }], /strip data\[0\]\.note/,
    ],
    [z.object({ at: z.date() }), { at: new Date() }, /no payload reads back.*data\.at/],
    [z.object({ at: z.any() }), { at: new Date() }, /no payload reads back.*data\.at/],
    [z.string().refine(async () => true), "secret", /asynchronous/],
    [v.objectAsync({}), {}, /asynchronous/],
    [v.pipe(v.string(), v.transform((text) => JSON.parse(text))), "secret", /has thrown SyntaxError/],
  ];
  for (const [schema, data, pattern] of cases) {
    await assert.rejects(roundTrip(schema, data), (error) => {
      assert.ok(error instanceof Invalid);
      assert.match(error.message, pattern);
      return !inspect(error).includes("secret");
    });
  }
});

test("a schema that sets the time on every read is refused, however fast the write is", async () => {
  await using store = await connect(server.address, { events: { Timed: z.object({}).transform(() => ({ at: Date.now() })) } });
  for (let count = 0; count < 50; count++) {
    await assert.rejects(store.append("timed", { type: "Timed", data: {} }), /no payload reads back.*data\.at/);
  }
});

test("stored data and the results of upgrades are validated", async () => {
  await plain.append("wrong", { type: "New", data: { room: "7" } });
  await plain.append("upgraded", { type: "Old", data: { room: "7" } });
  await using store = await connect(server.address, { events: { New: z.object({ room: z.int() }) }, upgrades: { Old: "New" } });
  for (const stream of ["wrong", "upgraded"]) await assert.rejects(store.read(stream).next(), /version 0.*refuses data\.room/);
});

test("invalid upgrades are refused at connect", async () => {
  for (const upgrades of [{ A: "A" }, { A: "B", B: "A" }, { A: "Unknown" }, { A: ["New"] }, { A: () => 1 }, []]) {
    await assert.rejects(connect(server.address, { events: ["New"], upgrades } as ConnectOptions), Invalid);
  }
  await assert.rejects(connect(server.address, { events: { New: {} } } as never), /not a Standard Schema/);
});

test("an upgraded event has the newest type everywhere, and any name of its family finds it", async () => {
  const events = { V1: z.object({ room: z.int() }), V3: z.object({ room: z.int(), currency: z.string() }) };
  await using store = await connect(server.address, {
    events,
    upgrades: { V1: "V2", V2: ["V3", (old: { room: number }) => ({ ...old, currency: "EUR" })] },
  });
  const data = { room: 7, currency: "EUR" };
  await store.append("family", { type: "V1", data: { room: 7 } }, { id: "family" });
  assert.ok((await store.append("family", { type: "V3", data }, { id: "family" })).repeated);
  await assert.rejects(store.append("family", { type: "V3", data: { ...data, room: 8 } }, { id: "family" }), DuplicateId);
  const types = { initial: (): string[] => [], evolve: (all: string[], { type }: { type: string }) => [...all, type] };
  await store.transact(async (tx) => {
    assert.deepEqual((await tx.query({ type: "V3" })).map((it) => [it.type, it.data]), [["V3", data]]);
    tx.append("family", { type: "V1", data: { room: 8 } });
    assert.deepEqual(await tx.load(types, "family"), ["V3", "V3"]);
  });
  const claim = store.transact((tx) => (tx.requireNone({ type: "V3" }), tx.append("other", { type: "V3", data })));
  await assert.rejects(claim, Conflict);
  await store.erase("family");
  assert.deepEqual((await store.readAll({ type: "V2" as never }).toArray()).map((it) => it.type), ["V3", "V3"]);
  const { state } = await store.load({ ...types, erased: (all, type) => [...all, `erased ${type}`] }, "family");
  assert.deepEqual(state, ["erased V3", "erased V3"]);
});

test("a group with parked streams can be widened as its error says", async () => {
  const parked = await plain.append("widen-1", { type: "Before", data: {} });
  const old = await plain.group("widen", { type: "Before" });
  const parking = old.start(() => Promise.reject(new Park()));
  await eventually(async () => (await old.parked()).length);
  await parking.stop();

  await using store = await connect(server.address, { logger, upgrades: { Before: "After" } });
  await assert.rejects(store.group("widen", { type: "After" }), /by its name alone, and call seek\("pending"/);
  const group = await store.group("widen");
  logger.expect();
  const narrow = group.start(() => {}, { concurrency: 2 });
  await group.wait(await store.append("widen-other", { type: "Other", data: {} }));
  await narrow.stop();
  logger.expect(/group 'widen' lacks the type After/);
  await assert.rejects(group.seek("current", { type: "After" }), /seek\("pending"\)/);
  await group.seek("pending", { type: "After" });
  await assert.rejects(store.group("widen", { type: "After", tries: 1 }), /call group.update/);
  const seen: string[] = [];
  (await store.group("widen", { type: "After" })).start(({ type }) => seen.push(type));
  await group.wait(parked);
  assert.deepEqual(seen, ["After"]);
});

test("an erasure notice reaches no codec, schema or upgrade", async () => {
  await plain.append("notice", { type: "Erased", data: {} });
  await plain.erase("notice");
  const [type, codec] = ["sierradb.erased", { decode: () => assert.fail() }];
  const cases: [object, boolean][] = [
    [{}, true], [{ codec }, false], [{ codec, events: [type] }, true], [{ events: { [type]: z.never() } }, true],
    [{ upgrades: { [type]: ["New", () => assert.fail()] } }, true],
  ];
  for (const [options, hasData] of cases) {
    await using store = await connect(server.address, options);
    const notice = (await store.readAll({ prefix: `${type}.`, backward: true }).next()).value!;
    assert.deepEqual([notice.type, notice.erasedIds.length, notice.data !== undefined], [type, 1, hasData]);
  }
});

test("the error of an upgrade does not quote the payload", async () => {
  await plain.append("quoted", { type: "Old", data: "private" });
  await using store = await connect(server.address, { upgrades: { Old: ["New", (old: string) => BigInt(old)] } });
  const isSilent = (error: unknown): boolean => /Old has thrown SyntaxError/.test(`${error}`) && !inspect(error).includes("private");
  await assert.rejects(store.read("quoted").toArray(), isSilent);
});
