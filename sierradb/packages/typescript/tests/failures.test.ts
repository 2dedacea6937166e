// Every wait ends, and a failing node is left. A proxy that changes `peer_id` makes one server look like several.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Closed, connect, Denied, Unavailable, WaitTimeout } from "sierradb";
import { startServer } from "sierradb/testing";
import { block, createCertificate, eventually, Log, startProxy, within } from "./support.js";

const server = await startServer({ keyRule: "single" });
const store = await connect(server.address);
const folder = mkdtempSync(join(tmpdir(), "sierradb-certificates-"));
after(() => store.close().finally(server.close).finally(() => rmSync(folder, { recursive: true })));

const event = { type: "Counted", data: {} };
const never = new Promise<never>(() => {});
const target = (): string => server.address;
const asOtherNode = (chunk: Buffer): Buffer => Buffer.from(chunk.toString("latin1").replace("12D3", "XXXX"), "latin1");
const caFile = createCertificate(folder, "trusted");
const tls = (file: string) => ({ "tls.certificate_file": file, "tls.key_file": file });

test("a frozen node is left long before the timeout, also behind a load balancer", async () => {
  let frozenBelow = 0;
  using proxy = await startProxy({
    target,
    request: (chunk, count) => (count < frozenBelow ? never : chunk),
    reply: (chunk) => (frozenBelow ? chunk : asOtherNode(chunk)),
  });
  for (const addresses of [[proxy.address, server.address], [proxy.address]]) {
    frozenBelow = 0;
    await using own = await connect(addresses, { route: false, timeout: 90_000 });
    frozenBelow = addresses.length > 1 ? Infinity : proxy.connections;
    await within(10_000, own.append("frozen", event));
  }
  frozenBelow = Infinity;
  await within(10_000, connect([proxy.address, server.address], { timeout: 90_000 }).then((it) => it.close()));
});

test("a slow node gets no duplicates, and a healthy follower sends no probes", async () => {
  let writes = 0;
  const request = async (chunk: Buffer) => (chunk.includes("EWRITE") && (writes++, await sleep(2500)), chunk);
  using slow = await startProxy({ target, request, reply: asOtherNode });
  using quiet = await startProxy({ target });
  await using follower = await connect(quiet.address);
  const following = follower.read("slow", { follow: true }).next();
  await using own = await connect([slow.address, server.address], { route: false });
  assert.equal((await own.append("slow", event)).repeated, false);
  await following;
  assert.equal(writes, 1);
  assert.ok(quiet.connections <= 2);
});

test("a blocked event loop is not taken for a silent server", async () => {
  await using own = await connect(server.address, { timeout: 1500 });
  const reply = own.call("PING");
  setImmediate(block, 1000);
  assert.equal(await reply, "PONG");
});

test("only silence times out, in both directions and with TLS", async () => {
  const sizes = { "network.max_request_bytes": 64 << 20, "append.max_transaction_bytes": 1 << 20 };
  const trickle = async (chunk: Buffer) => (await sleep(5), chunk);
  await Promise.all([{}, tls(caFile)].map(async (settings, isSecure) => {
    await using large = await startServer({ settings: { ...sizes, ...settings, "memory.limit_bytes": 1 << 30 } });
    using proxy = await startProxy({ target: () => large.address, request: trickle, reply: trickle });
    await using own = await connect(proxy.address, { timeout: 6000, ...(isSecure ? { caFile } : {}) });
    // Each direction takes over 2.5 s, and the kernel's buffers hold only a part of it.
    assert.equal((await own.call<string>("ECHO", "x".repeat(32 << 20))).length, 32 << 20);
  }));
});

test("a certificate or a login is denied only if every address refuses it", async () => {
  await using good = await startServer({ settings: tls(caFile) });
  await using bad = await startServer({ settings: tls(createCertificate(folder, "other")) });
  using balancer = await startProxy({ target: (count) => (count < 4 ? bad : good).address });
  using refusing = await startProxy({ target: () => bad.address });
  using down = await startProxy({ target, request: () => Promise.reject() });
  for (const addresses of [[bad.address, good.address], [balancer.address]]) await (await connect(addresses, { caFile })).close();
  await assert.rejects(connect([bad.address, refusing.address], { caFile }), Denied);
  assert.equal(refusing.connections, 5);
  const isNamed = (error: unknown): boolean => error instanceof Unavailable && /certificate was refused/.test(error.message);
  await assert.rejects(connect([bad.address, down.address], { caFile, timeout: 1500 }), isNamed);

  const wrong = `redis://nobody:wrong@${server.address}`;
  await (await connect([wrong, server.address])).close();
  await assert.rejects(connect([wrong, down.address]), Denied);
  using delayed = await startProxy({ target, reply: async (chunk) => (await sleep(1200), chunk) });
  await assert.rejects(connect(`redis://nobody:wrong@${delayed.address}`), Denied);
});

test("a node that is cut off is left through a load balancer", async () => {
  const refusal = Buffer.from("-CLUSTERDOWN no leader\r\n");
  let refusals = 0;
  const reply = (chunk: Buffer, count: number) => (count < 2 && chunk.includes("has_more") ? (refusals++, refusal) : chunk);
  using proxy = await startProxy({ target, reply });
  await using own = await connect(proxy.address, { timeout: 5000 });
  await Promise.all([own.call("PING"), own.call("PING")]);
  assert.deepEqual(await own.read("cut-off").toArray(), []);
  assert.equal(refusals, 1);
});

test("the caller's limits hold on a frozen server", async () => {
  let isFrozen = false;
  using proxy = await startProxy({ target, request: (chunk) => (isFrozen ? never : chunk) });
  const logger = new Log();
  const own = await connect(proxy.address, { logger, timeout: 90_000 });
  const receipt = await own.append("limits", event);
  const group = await own.group("limits", { prefix: "limits" });
  let signal: AbortSignal | undefined;
  const worker = group.start((given) => ((signal = given.signal), never), { concurrency: 2 });
  await eventually(() => signal);
  assert.ok(worker.isHealthy);
  isFrozen = true;
  const views = [() => null, () => never].map((position) => own.projection({ position }));
  await within(4000, Promise.all([
    ...[0, 500].map((timeout) => assert.rejects(group.wait(receipt, { timeout }), WaitTimeout)),
    ...views.map((view) => assert.rejects(view.wait(receipt, { timeout: 500 }), WaitTimeout)),
    assert.rejects(own.read("limits", { signal: AbortSignal.timeout(100) }).next(), { name: "TimeoutError" }),
    assert.rejects(own.readAll({ signal: AbortSignal.timeout(100) }).next(), { name: "TimeoutError" }),
  ]));
  await eventually(() => !worker.isHealthy);
  await within(4000, own.close({ timeout: 100 }));
  assert.ok(signal?.reason instanceof Closed);
  logger.expect(/did not stop within the timeout/);
});

test("an aborted read does not disturb the requests of its pipeline", async () => {
  const controller = new AbortController();
  const aborted = store.read("pipeline", { signal: controller.signal }).next();
  const receipt = store.append("pipeline", event);
  setImmediate(() => controller.abort());
  await assert.rejects(aborted, { name: "AbortError" });
  assert.equal((await receipt).repeated, false);
});

test("600 followers do not starve wait", async () => {
  let reads = 0;
  // No follower ever gives its connection back.
  using proxy = await startProxy({ target, request: (chunk) => (chunk.includes("EREAD") ? (reads++, never) : chunk) });
  await using own = await connect(proxy.address, { timeout: 300_000 });
  const controller = new AbortController();
  const options = { follow: true, signal: controller.signal };
  const followers: Promise<void>[] = [];
  while (followers.length < 600) {
    followers.push(assert.rejects(own.read("followed", options).next(), { name: "AbortError" }));
    // The proxy shares this event loop, and would be too slow to accept all connections at once.
    if (followers.length % 8 === 0) await eventually(() => reads >= Math.min(followers.length, 256));
  }
  const group = await own.group("starved", { prefix: "starved" });
  group.start(() => {});
  await group.wait(await own.append("starved", event), { timeout: 10_000 });
  controller.abort();
  await Promise.all(followers);
});
