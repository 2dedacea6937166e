// The console shows erased and trimmed events as such, and lists the retention rules.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { column, download, follow, launch, logIn, open, search, see } from "./browser.js";
import { appendMany, park, startServer } from "./processes.js";

const browser = await launch();
after(() => browser.close());

test("erased content leaves an open live view, the page of its event and the download", async (t) => {
  const server = await startServer(t);
  await appendMany(server, 1, () => ["user-1", "Registered", "PAYLOAD", "secret name", "TAG", "secret-tag"]);
  const page = await open(t, browser, server.url + "stream?stream=user-1");
  await see(page, "secret name");
  await server.send("EERASE STREAM user-1");
  await see(page, "erased");
  assert.doesNotMatch(await page.content(), /secret/);
  assert.equal(JSON.parse(readFileSync(await download(page), "utf8")).erased, true);
  await follow(page, "Registered");
  await see(page, "This event is erased");
  assert.doesNotMatch(await page.content(), /secret|Append a copy/);
});

test("a position leads to an erased event, and reports a trimmed one", async (t) => {
  const server = await startServer(t);
  /** @type {{ position: string }} */
  const { position } = await server.send("EWRITE * WITHPOSITION EVENT user-1 Registered PAYLOAD secret");
  await server.send("EAPPEND user-1 Left");
  await server.send("EERASE STREAM user-1");
  const page = await open(t, browser, `${server.url}search?q=${position}`);
  await see(page, "This event is erased");
  assert.equal(await page.textContent("#position"), position);
  await server.send("ETRIM user-1 BEFORE 1");
  await search(page, position);
  assert.match(await page.innerText("#page"), /This event is trimmed/);
});

test("paging passes trimmed events in both directions", async (t) => {
  const server = await startServer(t);
  await server.send("EWRITE * KEY kept", ...Array.from({ length: 400 }, (_, it) => ["EVENT", it % 4 ? "gone" : "kept", `E${it}`]).flat());
  const { partition_key } = await server.send("ESINFO kept");
  await server.send("ETRIM gone BEFORE 300 PARTITION_KEY", partition_key);
  await server.send("ETRIM kept BEFORE 40");
  const expected = Array.from({ length: 60 }, (_, it) => `E${160 + 4 * it}`);
  const page = await open(t, browser, server.url + "streams");
  assert.deepEqual(await page.locator("td.number:nth-child(-n+3)").allTextContents(), ["0", "300", "60", "40"]);
  for (const [path, note] of [["events?", "trimmed events"], ["stream?stream=kept&", "Versions 0 to 39 are trimmed."]]) {
    for (const [order, next, all] of [["oldest", "Newer", expected], ["newest", "Older", expected.toReversed()]]) {
      await page.goto(`${server.url}${path}order=${order}`);
      await see(page, note);
      const first = await column(page, "event");
      await follow(page, next);
      assert.deepEqual([...first, ...(await column(page, "event"))], all);
      assert.ok(await page.getByRole("link", { name: next }).isDisabled());
    }
  }
  await follow(page, "E160");
  await follow(page, "Older");
  await see(page, "This event is trimmed");
});

test("a stream without visible events says so, and shows them again after an undo", async (t) => {
  const server = await startServer(t);
  await appendMany(server, 3, () => ["sensor-1", "Measured"]);
  await server.send("ETRIM sensor-1 BEFORE 3");
  const page = await open(t, browser, server.url + "events");
  await see(page, "All events are trimmed.");
  await page.goto(server.url + "stream?stream=sensor-1");
  await see(page, "The next one gets version 3.");
  await server.send("ETRIM sensor-1 UNDO");
  await see(page, "Measured");
});

test("retention rules name the groups that hold them back, and need a permission", async (t) => {
  const server = await startServer(t, { settings: { SIERRA_TRIM__GRACE_MS: "100" } });
  await appendMany(server, 3, () => ["sensor-1", "Measured"]);
  await park(server, "archiver", "failed");
  const page = await open(t, browser, server.url + "streams");
  await follow(page, "Retention rules");
  await see(page, "There are no retention rules");
  await server.send("ERETAIN SET sensor- AGE 2592000000 COUNT 1");
  await see(page, "archiver");
  assert.deepEqual(await column(page, "number"), ["30 d", "1", "no limit"]);

  await server.send("ACL SETUSER support on >password ~* +@read");
  await follow(page, "Log in");
  await logIn(page, "support", "password");
  await page.goto(server.url + "retention");
  await see(page, "eretain|list");
  await server.send("ACL SETUSER support +eretain|list");
  await page.reload();
  await see(page, "30 d");
  await server.send("ACL SETUSER support resetkeys ~sensor-*");
  await page.reload();
  await see(page, "groups that you may not see");
  assert.doesNotMatch(await page.content(), /archiver/);
});
