// The tasks for which people open the console.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { after, test } from "node:test";
import { column, download, follow, launch, logIn, open, search, see, submit } from "./browser.js";
import { appendMany, park, startCluster, startConsole, startServer } from "./processes.js";

const browser = await launch();
after(() => browser.close());

test("find an order and read its story", async (t) => {
  const server = await startServer(t, { settings: { SIERRA_PARTITION_KEY_RULE: "braces" } });
  const placed = await server.send("EWRITE * EVENT order-{7} Placed TAG customer:9 EVENT stock-{7} Reserved");
  const cause = placed.events[0].event_id;
  await server.send("EAPPEND order-{8} Placed");
  await server.send("EAPPEND payment-{7} Paid METADATA", JSON.stringify({ cause }));
  await server.send("EAPPEND order-{7} Shipped");
  const page = await open(t, browser, server.url);

  await search(page, " order-{7} ");
  assert.match(await page.title(), /^order-\{7\} · Stream/);
  assert.deepEqual(await column(page, "event"), ["Shipped", "Placed"]);
  await follow(page, "Story of its key");
  assert.deepEqual(await column(page, "event"), ["Placed", "Reserved", "Paid", "Shipped"]);
  await follow(page, "Paid");
  await follow(page, cause);
  assert.equal(await page.textContent("h1"), "Placed");
  assert.deepEqual(await column(page, "stream"), ["order-{7}", "stock-{7}"], "its transaction");
  await follow(page, "customer:9");
  assert.deepEqual(await column(page, "stream"), ["order-{7}"]);

  for (const [text, streams] of [["customer:9", ["order-{7}"]], ["Paid", ["payment-{7}"]]]) {
    await search(page, text);
    assert.deepEqual(await column(page, "stream"), streams);
  }
  await search(page, "ord");
  assert.deepEqual(await page.locator("td:first-child").allTextContents(), ["order-{7}", "order-{8}"]);
  assert.deepEqual(await page.locator(".categories a").allTextContents(), ["order-", "payment-", "stock-"]);
});

test("find an event by its position", async (t) => {
  const server = await startServer(t);
  /** @type {{ position: string }} */
  const { position } = await server.send("EWRITE * WITHPOSITION KEY shop EVENT order-7 Placed EVENT order-7 Paid TIMESTAMP 5");
  const page = await open(t, browser, server.url + "help");
  for (const text of [position, ` ${position.toUpperCase()} `]) {
    await search(page, text);
    assert.deepEqual(await page.locator("h1, #position").allTextContents(), ["Paid", position]);
  }
  const [time, partition, sequence] = [position.slice(0, 16), position.slice(16, 20), position.slice(20)];
  for (const text of ["0".repeat(16) + partition + sequence, time + "ffff" + sequence, time + partition + "f".repeat(16)]) {
    await search(page, text);
    assert.match(await page.innerText("#page"), /No event has this position/);
  }
  for (const text of [position.slice(1), position.slice(0, 32), position + "0", position.slice(0, -1) + "g"]) {
    await search(page, text);
    assert.match(await page.innerText("#page"), /not a valid position/);
  }

  await server.send("EAPPEND", position, "Named");
  await search(page, position);
  assert.deepEqual(await column(page, "event"), ["Named"], "a stream with this id comes first");
  for (const prefix of [time, position.slice(0, -1) + "*"]) {
    await search(page, prefix);
    assert.deepEqual(await page.locator("td:first-child").allTextContents(), [position]);
  }
});

test("an event does not get the position of another with the same id", async (t) => {
  const [server, id] = [await startServer(t), crypto.randomUUID()];
  for (const stream of ["a", "order-7"]) await server.send(`EAPPEND ${stream} Placed EVENT_ID ${id}`);
  /** @type {{ position: string, stream_id: string }} */
  const { position, stream_id } = await server.send(`EGET ${id} WITHPOSITION`);
  for (const stream of ["a", "order-7"]) {
    const page = await open(t, browser, `${server.url}event?stream=${stream}&version=0`);
    assert.deepEqual(await page.locator("h1, #position").allTextContents(), stream === stream_id ? ["Placed", position] : ["Placed"]);
  }
});

test("a user without EGET reads events without their positions", async (t) => {
  const server = await startServer(t, { settings: { SIERRA_AUTH_PASSWORD: "secret" } });
  /** @type {{ position: string }} */
  const { position } = await server.send("EWRITE * WITHPOSITION EVENT order-7 Placed");
  await server.send("ACL SETUSER support on >change-me ~* +@read -eget");
  const page = await open(t, browser, server.url);
  await logIn(page, "support", "change-me");
  await search(page, position);
  assert.equal(await page.textContent("h1"), "Unconfirmed position");
  await follow(page, "version 0 of order-7");
  assert.deepEqual(await page.locator("h1, #position").allTextContents(), ["Placed"]);
});

test("watch appends arrive, pause, and skip ahead", async (t) => {
  const server = await startServer(t);
  const page = await open(t, browser, server.url + "events");
  await page.getByLabel("Tag").fill("half typed");
  execSync(await page.textContent(".empty code"));
  await page.getByRole("link", { name: "UserRegistered" }).waitFor();
  assert.equal(await page.inputValue(":focus"), "half typed");

  await page.getByRole("button", { name: "Pause" }).click();
  await appendMany(server, 130, () => ["burst", "Tick"]);
  await page.waitForTimeout(1500);
  assert.deepEqual(await column(page, "event"), ["UserRegistered"]);
  await page.getByRole("button", { name: "Resume" }).click();
  await see(page, "skipped 80 events");
  await server.send("EAPPEND other Last");
  await see(page, "Last");
  const versions = await column(page, "version");
  assert.deepEqual([versions.length, versions.at(-1)], [50, "81"]);
  await follow(page, "Older");
  assert.equal((await column(page, "version"))[0], "80");
});

test("filter, jump, and download rows that import reads", async (t) => {
  const [server, target] = [await startServer(t), await startServer(t)];
  const day = (number) => String(Date.UTC(2024, 0, 1 + number));
  await appendMany(server, 120, (it) => ["meter", it % 40 ? "Read" : "Reset", "TIMESTAMP", day(it), "TAG", "t", "PAYLOAD", Buffer.of(255, it)]);
  const page = await open(t, browser, server.url + "stream?stream=meter");
  for (const [to, version] of [["77", "77"], [day(5), "5"], ["2024-02-01 00:00", "31"]]) {
    await page.getByLabel("Version or time").fill(to);
    await submit(page, "Jump");
    assert.equal((await column(page, "version"))[0], version);
  }
  await follow(page, "Events");
  await page.getByLabel("Event name").fill("Reset");
  await page.getByLabel("Since").fill("2024-02-30");
  await submit(page, "Filter");
  await see(page, "2024-02-30 is not a valid date");
  await page.getByLabel("Since").fill("2024-01-02");
  await submit(page, "Filter");
  assert.deepEqual(await column(page, "version"), ["40", "80"]);

  target.tool("import", "--renumber", await download(page));
  const content = (dump) => dump.replace(/"(partition_sequence|stream_version|transaction_id)":[^,]+/g, "");
  assert.equal(content(target.tool("dump")), content(server.tool("dump", "--name=Reset", "--since=2024-01-02")));
});

test("append with an expected version, and copy the event as a command", async (t) => {
  const server = await startServer(t);
  const page = await open(t, browser, server.url + "stream?stream=cart", { permissions: ["clipboard-read", "clipboard-write"] });
  const payload = "\nit's $(two) `lines` </textarea>";
  await follow(page, "append its first event");
  await page.getByLabel("Event name").fill("Noted");
  await page.getByLabel("Payload").fill(payload);
  await server.send("EAPPEND cart Faster");
  await submit(page, "Append");
  await see(page, "current stream version is 0 but expected empty");
  await page.getByLabel("Expected version").fill("0");
  const [sent] = await Promise.all([page.waitForRequest(/append/), submit(page, "Append")]);
  const again = await page.request.post(sent.url(), { data: sent.postData(), headers: { origin: new URL(server.url).origin } });
  assert.equal(again.url(), page.url(), "the same form stores no second event");

  await page.getByRole("button", { name: "Copy" }).last().click();
  await see(page, "Copied");
  execSync(await page.evaluate(() => navigator.clipboard.readText()), { shell: "bash" });
  assert.deepEqual((await server.send("ESCAN cart")).events.map((it) => it.payload), ["", payload, payload]);
});

test("retry a parked stream", async (t) => {
  const server = await startServer(t);
  await server.send("EWRITE * KEY shop EVENT order-7 Placed");
  await park(server, "mailer", "the mailbox is full");
  const page = await open(t, browser, server.url);
  await see(page, "The group mailer has 1 parked stream.");
  await follow(page, "What to do");
  assert.equal(await page.textContent(":target"), "Parked streams");
  await follow(page, "Groups");
  await follow(page, "mailer");
  await see(page, "the mailbox is full");
  await follow(page, "order-7");
  assert.equal(await page.textContent("h1"), "Placed");
  await page.goBack();
  await submit(page, "Retry order-7");
  await see(page, "retrying");
  const { partition, delivery, next, events } = await server.send("EGROUP READ mailer worker-2 BLOCK 20000");
  assert.equal(events[0].stream_id, "order-7");
  await see(page, "worker-2");
  await server.send(`EGROUP ACK mailer ${partition} ${delivery} ${next}`);
  assert.equal(await server.send("EGROUP READ mailer worker-2"), null);
  await see(page, "No stream is parked.");
});

test("read the settings of a group, and end its pause", async (t) => {
  const server = await startServer(t);
  await server.send("EGROUP CREATE plain FROM 0");
  await server.send("EGROUP CREATE mailer FROM 0 LEASE 1500 TRIES 3 REVISIT 900000 DELAY 2592000000 LANES 4");
  await server.send("EGROUP UPDATE mailer PAUSED yes");
  const page = await open(t, browser, server.url + "group?group=plain");
  assert.doesNotMatch(await page.innerText("#page"), /Revisit|Delay|Lanes|paused|Waiting/);
  await follow(page, "Groups");
  assert.deepEqual(await page.locator("td:first-child").allTextContents(), ["mailer paused", "plain"]);
  await follow(page, "mailer");
  assert.match((await page.locator(".facts :is(dt, dd)").allTextContents()).join(" "), /Lease 1\.5 s Tries 3 Revisit 15 min Delay 30 d Lanes 4 /);
  await see(page, "The group delivers nothing.");
  execSync(await page.innerText(".command code"));
  assert.equal((await server.send("EGROUP INFO mailer")).paused, false);
  await page.getByText("The group delivers nothing.").waitFor({ state: "detached" });
});

test("see why a partition of a group waits, as plain text", async (t) => {
  const [server, reason] = [await startServer(t), "<b>mail</b> &amp; <img src=x> are down"];
  await server.send("EAPPEND order-7 Placed");
  await server.send("EGROUP CREATE mailer FROM 0 LANES 2");
  /** @type {() => Promise<{ partition: number, delivery: string, next: number }>} */
  const read = () => server.send("EGROUP READ mailer worker-1 BLOCK 20000");
  const { partition, delivery } = await read();
  await server.send(`EGROUP FAIL mailer ${partition} ${delivery} 0 1800000`, reason);
  const page = await open(t, browser, server.url + "group?group=mailer");
  const waiting = page.getByLabel("Waiting partitions");
  const [number, wait, ...rest] = await waiting.locator("td").allTextContents();
  assert.deepEqual([number, ...rest], [String(partition), reason, "Version 0 of order-7 failed 1 time"]);
  assert.match(wait, /^(2\d|30)(\.\d)? min$/);

  await server.send("EGROUP RESUME mailer");
  const retry = await read();
  await see(page, "Each lane can have its own consumer.");
  assert.deepEqual(await waiting.locator("td").allTextContents(), [number, "now", ...rest]);
  await server.send(`EGROUP ACK mailer ${partition} ${retry.delivery} ${retry.next}`);
  await waiting.waitFor({ state: "detached" });
});

test("the overview names an event that keeps failing, and a paused group", async (t) => {
  const server = await startServer(t);
  await server.send("EAPPEND order-7 Placed");
  await server.send("EGROUP CREATE mailer FROM 0");
  for (let tries = 0; tries < 5; tries++) {
    const { partition, delivery } = await server.send("EGROUP READ mailer worker-1 BLOCK 20000");
    await server.send(`EGROUP FAIL mailer ${partition} ${delivery} 0 0`);
  }
  await server.send("EGROUP UPDATE mailer PAUSED yes");
  const page = await open(t, browser, server.url);
  await see(page, "The group mailer is paused.");
  await see(page, "The group mailer is waiting. Version 0 of order-7 failed 5 times.");
  await follow(page, "Version 0 of order-7");
  assert.match(page.url(), /event\?.*version=0/);
});

test("see traffic, a lagging subscription and a slow request", async (t) => {
  const server = await startServer(t);
  const page = await open(t, browser, server.url);
  await see(page, "peak 0");
  await server.send("CONFIG SET slowlog-log-slower-than 0");
  await appendMany(server, 9, () => ["feed", "Item"]);
  await server.send("CONFIG SET slowlog-log-slower-than -1");
  await see(page.locator("figure", { hasText: "Appends per second" }), "peak 1");
  await see(page.locator("figure", { hasText: "Append latency" }), /peak \d.*s/);
  await server.send("CLIENT SETNAME billing");
  await server.send("ESUB feed FROM 0 WINDOW 1 PUSH event");
  await follow(page, "Clients");
  await page.getByLabel("Subscriptions").getByRole("row", { name: /billing 9 / }).waitFor();
  await see(page.getByLabel("Slow log"), "EWRITE");
});

test("see a killed node go down in a cluster of three", async (t) => {
  const nodes = await startCluster(t);
  const page = await open(t, browser, nodes[0].url + "cluster");
  await see(page, "3 of 3");
  await page.waitForFunction(() => document.querySelectorAll(".replicas .leader").length === 4);
  await nodes[2].kill();
  await see(page.locator("#node-2"), "down");
  await page.waitForFunction(() => [".leader", ".bad"].every((it) => document.querySelectorAll(`.replicas ${it}`).length === 4));
  await follow(page, "Overview");
  await see(page, "Node 2 is down.");
  await nodes[1].kill();
  await see(page, "Appends are refused in 4 buckets");
  await follow(page, "Cluster");
  await see(page, "1 of 3");
});

test("pages report a stalled or stopped server, and recover with it", async (t) => {
  const server = await startServer(t);
  await server.send("EAPPEND order-1 Placed");
  const { url } = await startConsole(t, server);
  const live = await open(t, browser, url + "events");
  const page = await live.context().newPage();
  server.child.kill("SIGSTOP");
  await page.goto(url + "search?q=order-1", { waitUntil: "commit" });
  // The report gives way to an error when the connection times out after 5 s, which a busy browser may see first.
  const state = await page.waitForFunction(() => {
    const report = [...document.querySelectorAll(".progress")].at(-1);
    const hasContent = document.querySelector("#page") !== null;
    return document.styleSheets.length > 0 && report && { text: report.textContent, isShown: report.checkVisibility(), hasContent };
  });
  const { text, isShown, hasContent } = await state.jsonValue();
  assert.deepEqual([text, isShown], ["Waiting for the server…", !hasContent]);
  server.child.kill("SIGCONT");
  await see(page, "Story of its key");

  await server.kill();
  await see(live, "This page is out of date.");
  await follow(page, "Streams");
  await see(page, "cannot reach the server");
  await (await startServer(t, server)).send("EAPPEND order-1 Paid");
  await see(page, "order-1");
  await see(live, "Paid");
  assert.equal(await live.textContent("#stale"), "");
});
