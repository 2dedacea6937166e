// The console shows data as it is stored, and its pages stay put.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { click, column, download, follow, launch, logIn, open, search, see, submit } from "./browser.js";
import { appendMany, freePort, startServer } from "./processes.js";

const browser = await launch();
after(() => browser.close());

test("JSON keeps its digits, its escapes, the order of its keys and duplicate keys", async (t) => {
  const server = await startServer(t);
  await server.send("EAPPEND s E PAYLOAD", '{"z":12345678901234567890123,"2":[1.10,1e999],"1":{},"z":"a,  \\"\\u00e4:"}');
  const page = await open(t, browser, server.url + "event?stream=s&version=0");
  const lines = ["{", '  "z": 12345678901234567890123,', '  "2": [', "    1.10,", "    1e999", "  ],", '  "1": {},', '  "z": "a,  \\"\\u00e4:"', "}"];
  assert.equal(await page.textContent("#payload pre"), lines.join("\n"));
});

test("the page names its guess, and always has the stored bytes", async (t) => {
  const server = await startServer(t);
  const page = await open(t, browser, server.url);
  const cases = [
    ["CBOR", "a1616e1bffffffffffffffff", '"n": 18446744073709551615'],
    ["MessagePack", "81a16ec40200ff", "\"n\": h'00ff'"],
    ["binary", "08011202686900", "08 01 12 02 68 69 00"],
    ["Text", "6772c3b6c39f65", "größe"],
    ["JSON", "efbbbf5b0d0a315d", "[\n  1\n]"],
  ];
  for (const [guess, hex, shown] of cases) {
    await search(page, (await server.send("EAPPEND s E PAYLOAD", Buffer.from(hex, "hex"))).event_id);
    await see(page, `guessed: ${guess}`);
    assert.ok((await page.textContent("#payload pre")).includes(shown), guess);
    assert.equal(readFileSync(await download(page), "hex"), hex);
    await follow(page, "Hex");
    await see(page, hex.match(/../g).join(" "));
  }
  await follow(page, "CBOR");
  await see(page, "cannot be decoded as CBOR");
});

test("a large payload is cut on its page and whole in its download", async (t) => {
  const server = await startServer(t);
  const payload = JSON.stringify(["x".repeat(3 << 20)]);
  await server.send("EAPPEND s Large PAYLOAD", payload);
  const page = await open(t, browser, server.url + "events");
  assert.ok((await page.content()).length < 10_000);
  await follow(page, "Large");
  await see(page, "Only the first 64 KiB are shown.");
  assert.ok((await page.content()).length < 80_000);
  assert.ok(readFileSync(await download(page), "utf8") === payload);
});

test("every stream id works in links and forms", async (t) => {
  const server = await startServer(t);
  const page = await open(t, browser, server.url + "events");
  for (const id of ["..", "a/../b#c?d=e&key=f", "100% + %2F", " two  spaces ", "заказ-注文-طلب-🛒", "line\nbreak\r", "FROM", "é".repeat(127)]) {
    const { event_id } = await server.send("EAPPEND", id, "Created");
    await follow(page, "Events");
    await click(page, page.locator("td.stream a"));
    assert.equal(await page.textContent("h1"), id.replace("\n", "␊").replace("\r", "␍"));
    await page.getByLabel("Version or time").fill("0");
    await submit(page, "Jump");
    await follow(page, "Created");
    await see(page, event_id);
  }
});

test("Older and Newer stay in place, and pages keep their rows while clients append", async (t) => {
  const server = await startServer(t);
  await appendMany(server, 110, (it) => ["long", `L${it}`]);
  await Promise.all(Array.from({ length: 110 }, (_, it) => server.send(`EAPPEND wide-${it} W${it}`)));
  for (const [path, stream] of [["stream?stream=long", "long"], ["events?prefix=wide-", "wide-0"]]) {
    const page = await open(t, browser, `${server.url}${path}&after=start`);
    const places = () => Promise.all(["Older", "Newer"].map((name) => page.getByRole("link", { name }).boundingBox()));
    const [expected, pages] = [await places(), [await column(page, "event")]];
    for (const name of ["Newer", "Newer", "Older"]) {
      await follow(page, name);
      assert.deepEqual(await places(), expected);
      pages.push(await column(page, "event"));
    }
    assert.deepEqual(pages.map((it) => it.length), [50, 50, 10, 50]);
    assert.equal(new Set(pages.flat()).size, 110);
    await appendMany(server, 60, () => [stream, "Late"]);
    await page.reload();
    assert.deepEqual(await column(page, "event"), pages[1]);
    await follow(page, "Newest");
    assert.deepEqual(new Set(await column(page, "event")), new Set(["Late"]));
    await follow(page, "Oldest first");
    assert.deepEqual(await column(page, "event"), pages[0].toReversed());
    assert.deepEqual(await places(), expected);
  }
});

test("the newest appends come first, whatever their timestamps and ids", async (t) => {
  const server = await startServer(t, { settings: { SIERRA_AUTH_PASSWORD: "secret" } });
  await server.send("ACL SETUSER support on >secret %R~s-* +@read");
  const names = [];
  const append = async (count, year, hasOwnId) => {
    for (let left = count; left > 0; left--) {
      const options = [...(year ? ["TIMESTAMP", String(Date.UTC(year, 0, 1))] : []), ...(hasOwnId ? ["EVENT_ID", crypto.randomUUID()] : [])];
      names.unshift(`E${names.length}`);
      await server.send("EAPPEND", `s-${names.length}`, names[0], ...options);
      await sleep(2); // an id holds its time in milliseconds
    }
  };
  const [admin, support] = [await open(t, browser, server.url + "events"), await open(t, browser, server.url + "events")];
  await logIn(admin, "default", "secret");
  await logIn(support, "support", "secret");
  const expectFirst = async (page, count) => {
    await follow(page, "Events");
    assert.deepEqual((await column(page, "event")).slice(0, count), names.slice(0, count));
  };
  await append(60, 2125);
  await append(5);
  await append(5, 1999);
  for (const page of [admin, support]) await expectFirst(page, 50);

  await append(60, 2125, true);
  await append(5, 1999, true);
  await append(5, undefined, true);
  await expectFirst(support, 5);
  await expectFirst(admin, 50);
  await follow(admin, "Older");
  assert.deepEqual(await column(admin, "event"), names.slice(50, 100));
  await follow(admin, "Oldest");
  await follow(admin, "Newer");
  assert.deepEqual(await column(admin, "event"), names.slice(-100, -50));
  assert.deepEqual(await server.send("ACL LOG"), []);
});

test("a list enables no feature flag in a cluster", async (t) => {
  const flags = ["--allow-join", "--mdns=false", "--cluster-address", `/ip4/127.0.0.1/tcp/${await freePort()}`];
  const server = await startServer(t, { flags });
  for (const stream of "abcd") await server.send("EAPPEND", stream, "Listed", "EVENT_ID", crypto.randomUUID());
  const features = async () => /features:.*/.exec(await server.send("INFO server"))[0];
  const before = await features();
  assert.match(await (await fetch(server.url + "events")).text(), /Listed/);
  assert.equal(await features(), before);
});

test("a wildcard in a filter gets a hint", async (t) => {
  const server = await startServer(t);
  await server.send("EAPPEND order-1 Placed");
  await server.send("EAPPEND order-*-eu Placed");
  await server.send("EGROUP CREATE wild FROM 0 NAME PREFIX PREFIX order-*-eu");
  await server.send("EGROUP CREATE plain FROM 0 PREFIX order-");
  const text = async (path) => (await (await fetch(server.url + path)).text()).replace(/<[^>]+>/g, "");
  for (const path of ["events?prefix=order-*-eu", "streams?prefix=order-*-eu", "group?group=wild"]) {
    assert.match(await text(path), /The prefix “order-\*-eu” is matched literally, because \* is not a wildcard. Use “order-”/, path);
  }
  assert.match(await text("events?tag=a%3F"), /The tag “a\?” is matched literally/);
  for (const path of ["events?prefix=other-", "streams?prefix=order-", "group?group=plain"]) {
    assert.doesNotMatch(await text(path), /wildcard/, path);
  }
});

test("the list of streams has each stream once", async (t) => {
  const server = await startServer(t);
  await Promise.all(Array.from({ length: 140 }, (_, it) => server.send(`EAPPEND user-${it % 70} Seen`)));
  const page = await open(t, browser, server.url + "streams");
  const first = await page.locator("td:first-child").allTextContents();
  await follow(page, "More");
  const all = [...first, ...(await page.locator("td:first-child").allTextContents())];
  assert.deepEqual([first.length, all.length, new Set(all).size], [50, 70, 70]);
});

test("a broken URL gets an explanation", async (t) => {
  const server = await startServer(t);
  await server.send("EAPPEND s E");
  const cases = {
    "nothing": "no such page",
    "stream": "“stream” is missing",
    "stream?stream=s&before=9": "“before” in this URL is invalid",
    "stream?stream=s&key=7": "The request is invalid",
    "events?after=1.2": "“after” in this URL is invalid",
    "event?stream=s&version=1": "no such event",
    "event?stream=s&version=-1": "“version” in this URL is invalid",
    "jump?in=stream%3Ds&to=1": "has no version 1",
    "group?group=g": "The server replied",
    "events.jsonl?rows=0-999": "“rows” in this URL is invalid",
    [`events.jsonl?stream=s&rows=${"0-0.".repeat(51)}`]: "“rows” in this URL is invalid",
  };
  for (const [path, text] of Object.entries(cases)) {
    assert.match(await (await fetch(server.url + path)).text(), new RegExp(text), path);
  }
});
