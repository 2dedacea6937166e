// The figures and names on the console's pages agree with the state of the server.

import assert from "node:assert/strict";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { follow, launch, open, see } from "./browser.js";
import { startCluster, startServer } from "./processes.js";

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
