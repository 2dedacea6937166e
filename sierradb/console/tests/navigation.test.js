// Every view has a URL, and every page leads on.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { click, column, follow, launch, open, search, see, submit } from "./browser.js";
import { appendMany, start, startServer } from "./processes.js";

const browser = await launch();
after(() => browser.close());

test("a paused list keeps its rows in the history, and resumes from them", async (t) => {
  const server = await startServer(t);
  for (const path of ["events", "stream?stream=s"]) {
    await server.send("EAPPEND s Before");
    const page = await open(t, browser, server.url + path);
    await server.send("EAPPEND s", `Seen in ${path}`);
    await see(page, `Seen in ${path}`);
    await page.getByRole("button", { name: "Pause" }).click();
    const rows = await column(page, "event");
    await appendMany(server, 80, () => ["s", "Later"]);
    await click(page, page.locator("td.event a"));
    await page.goBack();
    await page.getByRole("button", { name: "Resume" }).waitFor();
    assert.deepEqual(await column(page, "event"), rows);
    assert.deepEqual(await column(await open(t, browser, page.url()), "event"), rows, "in another browser");
    assert.ok(await page.getByRole("link", { name: "Newer" }).isEnabled());
    await page.bringToFront();
    await page.getByRole("button", { name: "Resume" }).click();
    await see(page, "skipped 30 events");
    assert.equal(page.url(), server.url + path);
  }
  const page = await open(t, browser, server.url + "groups");
  await page.getByRole("button", { name: "Pause" }).click();
  await page.reload();
  await page.getByRole("button", { name: "Resume" }).waitFor();
  assert.match(await (await fetch(server.url + "events?older=at-0&newer=at-0&paused=1")).text(), /has expired/);
});

test("a search without a result names the cause, and leads on", async (t) => {
  const server = await startServer(t);
  const { event_id } = await server.send("EAPPEND order-1 Placed");
  await server.send("ETRIM order-1 BEFORE 1");
  const page = await open(t, browser, server.url + "help");
  for (const [text, cause] of [[event_id, /No event has the id .*: it is trimmed/], ["ordr", /No tag or event name is “ordr”/], ["x".repeat(300), /No tag or event name/]]) {
    await search(page, text);
    assert.match(await page.innerText("#page"), cause);
    assert.equal(await page.getByRole("searchbox").inputValue(), text);
  }
  await follow(page, "Go to Streams");
  await see(page, "order-1");
});

test("a jump that fails stays on its stream, and names the cause", async (t) => {
  const server = await startServer(t);
  await appendMany(server, 20, () => ["meter", "Read"]);
  const page = await open(t, browser, server.url + "stream?stream=meter");
  const cases = [
    ["2024-13-01", /not a valid date/],
    ["1718000000", /looks like seconds since 1970.*1718000000000/],
    ["1,5", /not a valid time/],
    ["20", /no version 20\. Its last one is 19\./],
    ["2200-01-01", /no event at or after “2200-01-01”/],
  ];
  for (const [target, cause] of cases) {
    await page.getByLabel("Version or time").fill(target);
    await submit(page, "Jump");
    assert.match(await page.innerText(".notice"), cause);
    assert.deepEqual([await page.textContent("h1"), await page.getByLabel("Version or time").inputValue()], ["meter", target]);
    assert.equal((await column(page, "event")).length, 20);
  }
});

test("typed times are UTC and say so, whatever the zones of the console and the browser", async (t) => {
  const server = await startServer(t);
  await appendMany(server, 24, (hour) => ["meter", "Read", "TIMESTAMP", String(Date.UTC(2024, 0, 2, hour))]);
  const { url } = await start(t, ["console", "--server", server.address, "--listen", "127.0.0.1:0"], { TZ: "CET-1" });
  const page = await open(t, browser, url + "events", { timezoneId: "Asia/Tokyo" });
  for (const [path, label, button] of [["events", "Since (UTC)", "Filter"], ["stream?stream=meter", "Version or time (UTC)", "Jump"]]) {
    for (const [typed, hour] of [["2024-01-02 12:00", "12"], ["2024-01-02 12:00+02:00", "10"]]) {
      await page.goto(url + path);
      await page.getByLabel(label).fill(typed);
      await submit(page, button);
      assert.equal((await column(page, "version"))[0], hour);
      assert.match(await page.innerText("#since"), new RegExp(`since 2024-01-02 ${hour}:00:00.000 UTC`));
    }
  }
  await page.goto(url + "events?since=1030");
  await see(page, "“1030” is not a valid time");
});

test("an error leads back to its stream, its group or its list", async (t) => {
  const server = await startServer(t);
  await server.send("EAPPEND s E");
  await server.send("EGROUP CREATE mailer FROM 0");
  const page = await open(t, browser, server.url + "help");
  const cases = [
    ["event?stream=s&version=1", "Show the stream", "s"],
    ["stream?stream=s&before=9", "Show the stream", "s"],
    ["group?group=mailer&partition=0&sequence=9", "Show the group", "mailer"],
    ["group?group=gone", "Go to Groups", "Consumer groups"],
    ["events?before=at-0", "Go to Events", "Events"],
    ["nothing", "Go to Streams", "Streams"],
  ];
  for (const [path, link, title] of cases) {
    await page.goto(server.url + path);
    await follow(page, link);
    assert.equal(await page.textContent("h1"), title, path);
  }
});

test("a prefix that ends with * lists the streams that begin with it", async (t) => {
  const server = await startServer(t);
  for (const stream of ["order-1", "user-1"]) await server.send("EAPPEND", stream, "E");
  for (const path of ["events", "streams"]) {
    const page = await open(t, browser, `${server.url}${path}?prefix=order-*`);
    assert.deepEqual(await page.locator("td a[href^='./stream?']").allTextContents(), ["order-1"]);
  }
});

test("the lists can be filtered by tenant", async (t) => {
  const server = await startServer(t);
  for (const stream of ["@acme/order-1", "@acme/user-1", "@beta/order-1", "order-1"]) await server.send("EAPPEND", stream, "E");
  for (const path of ["events", "streams"]) {
    for (const [tenant, streams] of [["acme", ["@acme/order-1"]], ["*", ["@acme/order-1", "@beta/order-1"]]]) {
      const page = await open(t, browser, `${server.url}${path}?tenant=${tenant}&prefix=order-`);
      assert.deepEqual((await page.locator("td a[href^='./stream?']").allTextContents()).sort(), streams);
      assert.equal(await page.getByLabel("Tenant").inputValue(), tenant);
      assert.equal(await page.locator(".wildcard").count(), 0);
    }
  }
});
