// Mistakes in decisions, and models that share a stream or outlive an erasure.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { connect, Removed, type Model, type Transaction } from "sierradb";
import { startServer } from "sierradb/testing";
import { Log } from "./support.js";

const server = await startServer({ keyRule: "single" });
const logger = new Log();
const events = ["Counted"];
const store = await connect(server.address, { logger, events });
after(() => store.close().finally(server.close));

const event = { type: "Counted", data: {} };
const count: Model<number> = { initial: () => 0, evolve: (before) => before + 1 };
const living: Model<number> = { ...count, erased: (before) => before, snapshot: "living" };
const snapshotsOf = async (stream: string) => ((await store.call<number | null>("ESVER", `snapshot-${stream}`)) ?? -1) + 1;

async function eraseEvent(stream: string, start: number): Promise<void> {
  await store.call("EERASE", (await store.read(stream, { start }).next()).value!.id);
}

test("tx.uuid follows from the tenant, the id and the number of the call", async () => {
  let uuids: string[] = [];
  await store.tenant("acme").transact((tx) => (uuids = [tx.uuid(), tx.uuid()]), { id: "w" });
  assert.equal(uuids[1], "bfd5b749-db78-5515-835e-70584ce6a229");
  assert.notEqual(uuids[0], uuids[1]);
});

test("requireNone sees the transaction's earlier events, but a single late claim only warns", async () => {
  const early = (tx: Transaction, tags: string) => (tx.requireNone({ tags }), tx.append("users", { ...event, tags }));
  const late = (tx: Transaction, tags: string) => (tx.append("users", { ...event, tags }), tx.requireNone({ tags }));
  for (const register of [early, late]) {
    const twice = store.transact((tx) => ["ada", "ada"].forEach((name) => register(tx, name)));
    await assert.rejects(twice, { name: "Conflict", alreadyExists: true, sequence: undefined });
  }
  await store.transact((tx) => ["ada", "bob"].forEach((name) => early(tx, name)));
  logger.expect();
  for (const name of ["cy", "di"]) await store.transact((tx) => late(tx, name));
  logger.expect(/call requireNone before append/);
  assert.equal((await store.load(count, "users")).state, 4);
});

test("a query after a matching append, and a decision that returns its events, warn once", async () => {
  await store.transact((tx) => tx.query({ prefix: "users" }));
  await store.transact(() => []);
  await store.transact((tx) => (tx.append("own", event), tx.query({ prefix: "other" })));
  logger.expect();
  for (const result of [[event], event]) {
    await store.transact((tx) => (tx.append("own", event), tx.query({ prefix: "ow" })));
    await store.transact(() => result);
  }
  logger.expect(/tx.query leaves out/, /decide has returned an event.*tx.append/);
});

test("two models on one stream keep their snapshots", async (t) => {
  const evolve = t.mock.fn(count.evolve);
  await store.append("two", Array(100).fill(event));
  for (const snapshot of ["a", "b", "a", "b"]) assert.equal((await store.load({ ...count, evolve, snapshot }, "two")).state, 100);
  assert.deepEqual([evolve.mock.callCount(), await snapshotsOf("two")], [200, 2]);
  await eraseEvent("snapshot-two", 1);
  await store.load({ ...count, evolve, snapshot: "a" }, "two");
  assert.equal(evolve.mock.callCount(), 300);
});

test("a snapshot of a model with erased follows each erasure, and is then used again", async () => {
  await store.append("erased", Array(100).fill(event));
  await store.load(living, "erased");
  for (const [version, state, snapshots] of [[3, 99, 2], [99, 98, 3]] as const) {
    await eraseEvent("erased", version);
    for (let load = 0; load < 2; load++) assert.equal((await store.load(living, "erased")).state, state);
    assert.equal(await snapshotsOf("erased"), snapshots);
  }
  await assert.rejects(store.load(count, "erased"), (error) => error instanceof Removed && error.message.includes("`erased`"));
});

test("an outdated snapshot is used with a warning if the stream is trimmed", async () => {
  await store.append("trimmed", Array(100).fill(event));
  await store.load(living, "trimmed");
  await eraseEvent("trimmed", 50);
  await store.call("ETRIM", "trimmed", "BEFORE", 10);
  for (let load = 0; load < 2; load++) assert.equal((await store.load(living, "trimmed")).state, 100);
  logger.expect(/may be from before an erasure/);
  await assert.rejects(store.load({ ...living, snapshot: "other" }, "trimmed"), Removed);
  await assert.rejects(store.load({ ...living, snapshot: "other" }, "trimmed"), { isTrimmed: true, message: /snapshot 'other'/ });
  await store.erase("trimmed");
  await assert.rejects(store.load({ ...living, erased: undefined }, "trimmed"), { isTrimmed: false, message: /version 10 / });
});

test("a user without ESINFO loads a model with erased without snapshots", async () => {
  await store.call("ACL", "SETUSER", "limited", "on", ">password", "~*", "+escan", "+ewrite");
  await using own = await connect(server.address, { logger, events, username: "limited", password: "password" });
  await own.append("limited", Array(100).fill(event));
  for (let load = 0; load < 2; load++) assert.equal((await own.load(living, "limited")).state, 100);
  assert.equal(await snapshotsOf("limited"), 0);
  logger.expect(/allow the user ESINFO/);
});
