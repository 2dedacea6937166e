// Text appears in its order, and names that differ look different.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { column, launch, open, visualText } from "./browser.js";
import { startServer } from "./processes.js";

const browser = await launch();
after(() => browser.close());

test("a failing event is described in reading order, whatever its stream id", async (t) => {
  const server = await startServer(t);
  const page = await open(t, browser, server.url + "help", { viewport: { width: 1500, height: 800 } });
  for (const [group, stream, shown] of [["latin", "order-0", "order-0"], ["hebrew", "אבג", "גבא"]]) {
    await server.send("EAPPEND", stream, "Placed");
    await server.send(`EGROUP CREATE ${group} FROM 0 PREFIX ${stream}`);
    for (let tries = 0; tries < 7; tries++) {
      const { partition, delivery } = await server.send(`EGROUP READ ${group} worker-1 BLOCK 20000`);
      await server.send(`EGROUP FAIL ${group} ${partition} ${delivery} 0 0`);
    }
    await page.goto(`${server.url}group?group=${group}`);
    assert.equal(await visualText(page.getByLabel("Waiting partitions").locator("td").last()), `Version 0 of ${shown} failed 7 times`);
  }
});

test("right-to-left names do not reorder lists, JSON or commands", async (t) => {
  const server = await startServer(t);
  await server.send("EAPPEND אב גד PAYLOAD", '["אב","גד",1]');
  await server.send("EGROUP CREATE mailer FROM 0 PREFIX אב-");
  await server.send("ACL SETUSER default resetkeys ~אב* ~גד*");
  const page = await open(t, browser, server.url + "events", { viewport: { width: 1900, height: 800 } });
  assert.equal(await visualText(page.locator("td.preview")), '["בא","דג",1]');
  assert.equal(await visualText(page.locator(".heading .muted")), "only streams that begin with בא, דג");
  await page.goto(server.url + "group?group=mailer");
  assert.equal(await visualText(page.locator(".facts code")), "PREFIX -בא");
  await page.goto(server.url + "event?stream=אב&version=0");
  assert.match(await visualText(page.locator(".command code").last()), /EVENT 'בא' 'דג' /);
  await page.goto(server.url + "events?since=אב");
  assert.match(await visualText(page.locator(".notice")), /^“בא” is not a valid time/);
});

test("hidden characters and outer spaces are shown", async (t) => {
  const server = await startServer(t, { flags: ["--key-rule", "single"] });
  for (const stream of ["a\u2069\u202e-1", "a\u200b-1", "a-1 "]) await server.send("EAPPEND", stream, "E", "PAYLOAD", "x\u202eyz");
  const page = await open(t, browser, server.url + "events?order=oldest");
  assert.deepEqual(await column(page, "stream"), ["a‹U+2069›‹U+202E›-1", "a‹U+200B›-1", "a-1 "]);
  assert.equal(await visualText(page.locator("td.stream").last()), "a-1 ");
  await page.goto(server.url + "event?stream=a-1%20&version=0");
  assert.equal(await visualText(page.locator("#payload code")), "x‹U+202E›yz");
});
