// The figures and names on the console's pages agree with the state of the server.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readdirSync, statSync } from "node:fs";
import { connect, createServer } from "node:net";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { follow, launch, open, see } from "./browser.js";
import { appendMany, startCluster, startConsole, startServer } from "./processes.js";

const browser = await launch();
after(() => browser.close());

test("a zone that is down is named, and its replicas do not count", async (t) => {
  const nodes = await startCluster(t, ["a", "b", "c"]);
  const page = await open(t, browser, nodes[0].url);
  await nodes[2].kill();
  await see(page, "Zone c is down");
  await follow(page, "Cluster");
  await see(page, "Zone c is down");
  assert.equal(await page.textContent("dt:text('Fewest working replicas') + dd"), "2");
});

test("the size of a compressed log is that of its files", { timeout: 120_000 }, async (t) => {
  const settings = { SIERRA_BUCKET_COUNT: "1", SIERRA_SEGMENT_SIZE_BYTES: "131072", SIERRA_SEGMENT_COMPRESS_AFTER_MS: "0" };
  const server = await startServer(t, { settings });
  // Four events fill a segment, so the last event is alone in the fourth.
  for (let count = 0; count < 13; count++) await server.send("EAPPEND s E PAYLOAD", "x".repeat(28_000));
  while (!String(await server.send("INFO persistence")).includes("compacted_segments:3")) await sleep(50);
  const bucket = join(server.dir, "buckets/00000");
  const sealed = readdirSync(bucket).filter((it) => it.endsWith(".seg")).sort().slice(0, 3);
  const expected = sealed.reduce((sum, it) => sum + statSync(join(bucket, it)).size, 28_000);
  const page = await open(t, browser, server.url);
  const shown = await page.textContent("dt:text('Log on disk') + dd");
  assert.ok(Math.abs(parseFloat(shown) * 1024 - expected) < 8192, `${shown} for ${expected} bytes`);
});

test("long event names and stream ids keep their ends visible", async (t) => {
  const server = await startServer(t);
  const prefix = "com.example.shop.ordering.domain.model.events.".repeat(3);
  await server.send(`EAPPEND ${prefix}order-17 ${prefix}OrderPlaced`);
  const page = await open(t, browser, server.url);
  /** @param {Element} link */
  const showsEnd = (link) => link.getBoundingClientRect().right <= link.parentElement.getBoundingClientRect().right + 1;
  for (const width of [1280, 400]) {
    await page.setViewportSize({ width, height: 720 });
    for (const path of ["events", "streams"]) {
      await page.goto(server.url + path);
      for (const end of ["order-17", "OrderPlaced"]) {
        assert.ok(await page.getByRole("link", { name: prefix + end }).evaluate(showsEnd), `${end} in ${path} at ${width}`);
      }
    }
  }
});

test("the overview shows the age of the last backup, and warns when backups have stopped", async (t) => {
  const server = await startServer(t);
  const id = String(await server.send("INFO server")).match(/database_id:([0-9a-f-]+)/)[1];
  const done = (minutesAgo, follow = "") => server.send(`EBACKUP DONE ${id} ${Date.now() - minutesAgo * 60_000} ${follow}`.trim());
  const page = await open(t, browser, server.url);
  await see(page, "none reported");
  await done(27 * 60);
  await see(page, "Backups have stopped: the last one is 1.1 d old.");
  await done(3, "FOLLOW");
  await done(1);
  await see(page, /The continuous backup has stopped or is behind: it is 3(\.\d)? min old/);
  await see(page, /^1(\.\d)? min ago$/);
  assert.equal(await page.getByText("Backups have stopped").count(), 0);
  await server.send("EBACKUP FORGET");
  await see(page, "none reported");
  assert.equal(await page.getByText("The continuous backup").count(), 0);
});

test("the cluster page counts entries only where this node has a replica", async (t) => {
  const alone = await open(t, browser, (await startServer(t)).url + "cluster");
  assert.doesNotMatch(await alone.innerText(".replicas"), /Term|Entries/);

  const nodes = await startCluster(t, [], { SIERRA_REPLICATION_FACTOR: "1" });
  await Promise.all(Array.from({ length: 40 }, (_, it) => nodes[0].send(`EAPPEND s-${it} E`)));
  const page = await open(t, browser, nodes[2].url + "cluster");
  await see(page, "Entries applied on node 2");
  const rows = await page.locator(".replicas tbody tr").evaluateAll((all) => all.map((it) => [it.cells[3].innerText, it.cells[5].innerText]));
  assert.deepEqual(new Set(rows.map((it) => it.join(" ").replace(/ +[1-9]\d*$/, " some"))), new Set(["– no replica", "leader some"]));
  await follow(page, "Overview");
  await see(page, "Events appended here");
});

test("the overview warns of a lagging group and a lagging subscription", async (t) => {
  const server = await startServer(t);
  await server.send("EGROUP CREATE mailer FROM 0");
  const page = await open(t, browser, server.url);
  await see(page, "Nothing needs attention.");
  await see(page, "There are no events yet");
  await see(page, /^Events appended$/);
  for (let count = 0; count < 21; count++) await appendMany(server, 5000, () => ["feed", "Item"]);
  await server.send("ESUB feed FROM 0 WINDOW 1 PUSH event");
  await see(page, "The group mailer is 105,000 events behind.");
  await see(page, "The lag of 1 subscription is above 100,000 events.");
});

test("each warning of the server's figures appears, and leads to its section of the help", async (t) => {
  const server = await startServer(t);
  const faults = { quarantined: 2, damaged_0: "bucket=1,segment=3", unavailable_buckets: 1, disk_free_bytes: 1 << 30, order_clock_ahead_ms: 90_000, tls_certificate_expiry: 1 };
  const lines = Object.entries(faults).map(([name, value]) => `${name}:${value}\r\n`).join("");
  // This stand-in for a failing server adds the figures to the end of INFO, where they replace the real ones.
  const proxy = createServer((near) => {
    const far = connect(server.port, "127.0.0.1");
    near.on("error", () => far.destroy()).pipe(far).on("error", () => near.destroy());
    far.on("data", (bytes) => {
      const info = /^([$=])(\d+)(\r\n.*# Server.*)\r\n$/s;
      near.write(bytes.toString("latin1").replace(info, (_, kind, length, text) => `${kind}${Number(length) + lines.length}${text}${lines}\r\n`), "latin1");
    });
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  t.after(() => proxy.close());
  const page = await open(t, browser, (await startConsole(t, { address: `127.0.0.1:${proxy.address().port}` })).url);
  assert.deepEqual(await page.locator("#attention li > span").allTextContents(), [
    "This node has 2 corrupt ranges: bucket=1, segment=3.",
    "Appends are refused in 1 bucket: a problem of this node's disk.",
    "The disk has only 1 GiB free.",
    "New timestamps are 1.5 min ahead of this node's clock.",
    "The server's TLS certificate has expired.",
  ]);
  const sections = [];
  for (const url of await page.locator("#attention a").evaluateAll((all) => all.map((it) => it.href))) {
    await page.goto(url);
    sections.push(await page.textContent(":target"));
  }
  assert.deepEqual(sections, ["Corruption", "Refused appends", "Disk space", "Clocks", "Certificates"]);
});
