// The form appends what was typed, or says what to change.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { follow, launch, open, see, submit } from "./browser.js";
import { startServer } from "./processes.js";

const browser = await launch();
after(() => browser.close());

/**
 * @param {import("playwright-core").Page} page
 * @param {Record<string, string>} fields The values by their labels.
 * @returns {Promise<void>}
 */
async function append(page, fields) {
  for (const [label, value] of Object.entries(fields)) {
    await page.getByLabel(label).evaluate((field, text) => ((field.hidden = text.length > 1000), (field.value = text)), value);
  }
  await submit(page, "Append");
}

test("the lists lead to the form, which starts a second stream", async (t) => {
  const server = await startServer(t);
  await server.send("EAPPEND first E");
  for (const path of ["events", "streams"]) {
    const page = await open(t, browser, server.url + path);
    await follow(page, "Append an event");
    await append(page, { "Stream id": `from-${path}`, "Event name": "Started" });
    assert.equal(await server.send(`ESVER from-${path}`), 0);
  }
});

test("a mistake gets a message in the words of the form, and stores nothing", async (t) => {
  const server = await startServer(t);
  const { event_id } = await server.send("EAPPEND order-1 Placed");
  const page = await open(t, browser, server.url + "append");
  const valid = { "Stream id": "order-1", "Event name": "Paid", "Expected version": "any", "Partition key": "", "Event id": crypto.randomUUID() };
  const cases = [
    [{ "Stream id": "" }, /^Enter the stream id\.$/],
    [{ "Stream id": "order-1 " }, /stream id “order-1 ” begins or ends with a space/],
    [{ "Stream id": "\u00a0order-1", "Expected version": "empty" }, /begins or ends with a space/],
    [{ "Stream id": "order\u200b-1" }, /order‹U\+200B›-1.* has an invisible character/],
    [{ "Stream id": "é".repeat(128) }, /stream id has 256 bytes/],
    [{ "Event name": "" }, /^Enter the event name\.$/],
    [{ "Event name": "Paid " }, /event name “Paid ” begins or ends with a space/],
    [{ "Expected version": "" }, /^Enter the expected version/],
    [{ "Expected version": "7" }, /^Nothing was stored: current stream version is 0 but expected 7/],
    [{ "Partition key": "shop" }, /^The partition key must be a UUID/],
    [{ "Event id": "7" }, /^The event id must be a UUID/],
    [{ "Event id": "" }, /^The event id was empty/],
    [{ "Event id": event_id }, /a different event has this event id/],
  ];
  for (const [mistake, message] of cases) {
    await append(page, { ...valid, ...mistake });
    assert.match(await page.textContent(".notice"), message);
  }
  assert.deepEqual([await server.send("DBSIZE"), await server.send("ESVER order-1")], [1, 0]);
  await submit(page, "Append");
  assert.equal(await server.send("ESVER order-1"), 1, "with the new id");

  await server.send("EAPPEND", "spaced ", "Placed");
  await page.goto(server.url + "append?stream=spaced%20");
  await append(page, { "Event name": "Paid" });
  assert.equal(await server.send("ESVER", "spaced "), 1, "an existing stream keeps its id");
});

test("the limit counts the bytes of the event, and not their encoding", async (t) => {
  const server = await startServer(t);
  const page = await open(t, browser, server.url + "help");
  const json = (bytes) => '{"":""},'.repeat(bytes / 8);
  for (const payload of [json(589_000), json(1 << 20)]) {
    await page.goto(server.url + "append?stream=s");
    await append(page, { "Event name": "Large", Payload: payload });
    assert.ok((await server.send("ESCAN s - +")).events.at(-1).payload === payload);
  }
  for (const payload of ["x".repeat((1 << 20) + 1), json(3 << 20)]) {
    await page.goto(server.url + "append?stream=s");
    await append(page, { "Event name": "Large", Payload: payload });
    await see(page, "the form takes at most 1 MiB of payload and metadata");
  }
  assert.equal(await server.send("ESVER s"), 1);
});
