// Handlers that hang, are aborted or block the event loop.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "sierradb";
import { startServer } from "sierradb/testing";
import { block, eventually, Log } from "./support.js";

const server = await startServer({ keyRule: "single" });
after(server.close);

const event = { type: "Counted", data: {} };

test("a handler that hangs is told and abandoned, and the other streams go on", async () => {
  const logger = new Log();
  await using own = await connect(server.address, { logger });
  await own.append("hang-1", event);
  const group = await own.group("hang", { prefix: "hang-", tries: 1 });
  let signal: AbortSignal | undefined;
  let finish = (): void => {};
  const worker = group.start(async (given) => {
    if (given.stream === "hang-1") await new Promise((_, reject) => ((signal = given.signal), (finish = reject)));
  }, { handlerTimeout: 100 });
  await group.wait(await own.append("hang-2", event));
  assert.deepEqual((await group.parked()).map(({ stream, reason }) => [stream, reason]), [["hang-1", "HandlerTimeout"]]);
  assert.deepEqual([signal?.reason.name, worker.isHealthy], ["HandlerTimeout", false]);
  finish();
  await eventually(() => worker.isHealthy);
  assert.equal(logger.errors.length, 1);
});

test("a worker takes no events while 100 abandoned handlers run, and stops without them", async () => {
  await using own = await connect(server.address, { logger: new Log() });
  await own.transact((tx) => Array.from({ length: 110 }, (_, index) => tx.append(`many-${index}`, event)));
  const finishes: (() => void)[] = [];
  const group = await own.group("many", { prefix: "many-", tries: 1 });
  const worker = group.start(() => new Promise<void>((resolve) => finishes.push(resolve)), { handlerTimeout: 1 });
  await eventually(() => finishes.length >= 100);
  await sleep(500);
  assert.equal(finishes.length, 100);
  finishes[0]!();
  await eventually(() => finishes.length === 101);
  await worker.stop();
});

test("a handler that is aborted by someone else has failed a try", async () => {
  await using own = await connect(server.address, { logger: new Log() });
  await own.append("aborted", event);
  const group = await own.group("aborted", { prefix: "aborted", tries: 1 });
  const worker = group.start(() => sleep(1, 0, { signal: AbortSignal.abort() }));
  await eventually(async () => (await group.parked())[0]?.reason === "AbortError");
  assert.ok(worker.isHealthy);
});

test("a lease that a blocked event loop has lost is explained", async () => {
  const logger = new Log();
  await using own = await connect(server.address, { logger });
  const receipt = await own.append("blocked", event);
  const group = await own.group("blocked", { prefix: "blocked", lease: 300 });
  let calls = 0;
  group.start(() => calls++ || block(1000));
  await group.wait(receipt);
  assert.match(logger.warnings[0]!, /event loop was blocked.*worker thread/);
});

test("a handler keeps the defaults of its other parameters, also with a timeout of zero", async () => {
  await using own = await connect(server.address);
  const group = await own.group("defaults", { prefix: "defaults" });
  const seen: boolean[] = [];
  group.start(async (_, isDryRun = false) => seen.push(await sleep(20, isDryRun)), { handlerTimeout: 0 });
  await group.wait(await own.append("defaults", event));
  assert.deepEqual(seen, [false]);
});

test("a handler that returns a generator has failed", async () => {
  await using own = await connect(server.address, { logger: new Log() });
  const group = await own.group("generator", { prefix: "generator", tries: 1 });
  group.start(() => (async function* () {})());
  await assert.rejects(group.wait(await own.append("generator", event)), { name: "Parked" });
});
