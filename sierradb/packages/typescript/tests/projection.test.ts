import assert from "node:assert/strict";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, DatabaseChanged, Invalid, WaitTimeout, type Commit, type Mark } from "sierradb";
import { startServer } from "sierradb/testing";
import { eventually, Log } from "./support.js";

const server = await startServer({ keyRule: "single" });
const logger = new Log();
const store = await connect(server.address, { logger });
after(() => store.close().finally(server.close));

const event = { type: "Counted", data: {} };

/** A read model whose commit throws if it has lost a race. */
class Table {
  mark: Mark = null;
  versions: number[] = [];
  readonly position = async (): Promise<Mark> => this.mark;
  readonly commit: Commit = async (events, old, next) => {
    await sleep(1);
    assert.equal(old, this.mark);
    this.versions.push(...events.map(({ version }) => version));
    this.mark = next;
  };
}

test("two workers apply each event once without logging lost races, and follow a rebuild", async () => {
  const table = new Table();
  const view = store.projection({ prefix: "race", position: table.position });
  await using first = view.start(table.commit);
  await using second = view.start(table.commit);
  for (let count = 0; count < 20; count++) await view.wait(await store.append("race", event));
  const receipt = await store.append("elsewhere", event);
  await view.wait(receipt, { timeout: 0 });
  assert.deepEqual(table.versions, [...Array(20).keys()]);
  assert.deepEqual(logger.errors, []);

  await first.stop();
  Object.assign(table, { mark: "", versions: [] });
  await view.wait({ ...receipt, position: undefined });
  assert.deepEqual(table.versions, [...Array(20).keys()]);
  assert.ok(second.isHealthy);
});

test("failures of position and commit are logged and retried, and make the worker unhealthy", async () => {
  const table = new Table();
  let broken = "position";
  const position = () => (broken === "position" ? Promise.reject(new RangeError()) : table.mark);
  const view = store.projection({ prefix: "retried", position });
  const receipt = await store.append("retried", event);
  await using worker = view.start((...given) => {
    if (broken === "commit") throw new TypeError();
    return broken === "hang" ? sleep(60_000, 0, given[3]) : table.commit(...given);
  }, { handlerTimeout: 500 });
  const hasCause = (error: unknown): boolean => error instanceof WaitTimeout && error.cause instanceof RangeError;
  await assert.rejects(view.wait(receipt.position!, { timeout: 10 }), hasCause);
  for (const [pattern, next] of [[/RangeError/, "commit"], [/TypeError/, "hang"], [/HandlerTimeout/, ""]] as const) {
    await eventually(() => pattern.test(logger.errors.splice(0).join()));
    assert.equal(worker.isHealthy, false);
    broken = next;
  }
  await view.wait(receipt);
  await eventually(() => worker.isHealthy);
  assert.deepEqual(table.versions, [0]);
});

test("a foreign, malformed or unsaved mark stops the worker", async () => {
  const receipt = await store.append("marks", event);
  const foreign = `00000000-0000-4000-8000-000000000000:${receipt.position}`;
  for (const [mark, kind] of [[foreign, DatabaseChanged], [receipt.position, Invalid]] as const) {
    const view = store.projection({ prefix: "marks", position: () => mark });
    await assert.rejects(view.start(() => {}).join(), kind);
    await assert.rejects(view.wait(receipt), kind);
  }
  let commits = 0;
  await assert.rejects(store.projection({ prefix: "marks", position: () => null }).start(() => commits++).join(), /did not save/);
  assert.equal(commits, 2);
});

test("trimmed events warn once for each rebuild, and snapshots are neither applied nor waited for", async () => {
  await store.append("trimmed", [event, event]);
  await store.call("ETRIM", "trimmed", "BEFORE", 1);
  const receipt = await store.append("snapshot-trimmed", Array(20).fill({ type: "Snapshot", data: 1 }));
  const table = new Table();
  const view = store.projection({ prefix: ["trimmed", "snapshot-"], position: table.position });
  await assert.rejects(view.wait(receipt, { timeout: 0 }), { name: "WaitTimeout", stream: "trimmed" });
  await assert.rejects(view.wait("latest", { timeout: 0 }), WaitTimeout);
  await using worker = view.start(table.commit);
  await view.wait("latest");
  assert.deepEqual([table.versions, worker.isHealthy], [[1], true]);
  logger.expect(/trimmed events/);
  await view.wait(await store.append("trimmed", event));
  table.mark = null;
  await view.wait("latest");
  logger.expect(/trimmed events.*other streams/);
});

test("a mark whose event the database lacks means that the database has changed", async () => {
  await store.append("lost", event);
  await using lost = await startServer({ keyRule: "single" });
  await using other = await connect(lost.address);
  const { position } = await other.append("lost", event);
  for (const prefix of ["lost", "nothing"]) {
    const view = store.projection({ prefix, position: () => `${store.databaseId}:${position}` });
    await assert.rejects(view.wait("latest"), DatabaseChanged);
  }
});

test("a filter that excludes the notices that it names warns", async () => {
  const options = { prefix: ["a", "sierradb.erased."], position: () => null };
  store.projection({ ...options, type: ["Counted", "sierradb.erased"] });
  logger.expect();
  for (const match of [{ type: "Counted" }, { tags: "a" }]) {
    await using fresh = await connect(server.address, { logger });
    fresh.projection({ ...options, ...match });
    logger.expect(/exclude erasure notices/);
  }
});
