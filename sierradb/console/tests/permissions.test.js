// A user is offered what that user may do, and nothing else.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { follow, launch, logIn, open, search, see, submit } from "./browser.js";
import { park, startServer } from "./processes.js";

const browser = await launch();
after(() => browser.close());

/**
 * Logs in at the start page of a server with a parked stream and a paused group.
 * @param {import("node:test").TestContext} t
 * @param {string} rules The rules of the user.
 */
async function visitAs(t, rules) {
  const server = await startServer(t, { settings: { SIERRA_AUTH_PASSWORD: "secret" } });
  await server.send(`ACL SETUSER support on >change-me ${rules}`);
  for (const stream of ["order-1", "user-1"]) await server.send("EAPPEND", stream, "Placed");
  await park(server, "mailer", "the mailbox is full", "PREFIX", "order-");
  await server.send("EGROUP UPDATE mailer PAUSED yes");
  const page = await open(t, browser, server.url);
  await logIn(page, "support", "change-me");
  return { server, page, menu: () => page.locator(".menu a").allTextContents() };
}

test("the manual's user starts on a page that it may see, and no link or button is refused", async (t) => {
  const { server, page, menu } = await visitAs(t, "%R~order-* +@read");
  assert.deepEqual([await page.textContent("h1"), await menu()], ["Events", ["Events", "Streams", "Groups", "Help"]]);
  const [urls, commands] = [new Set([page.url()]), new Set()];
  for (const url of urls) {
    assert.ok((await page.goto(url)).ok(), url);
    if (url.endsWith("help")) continue;
    assert.doesNotMatch(await page.innerText("#page"), /permission|Append|Retry|Retention/, url);
    for (const command of await page.locator(".command code").allTextContents()) commands.add(command.split(" ").slice(6, 10).join(" "));
    const links = await page.locator("a[href^='./']").evaluateAll((all) => all.map((it) => it.href));
    links.filter((it) => !/jsonl|bytes|order=/.test(it)).forEach((it) => urls.add(it));
  }
  assert.ok(urls.has(server.url + "group?group=mailer"));
  assert.deepEqual([...commands], ["--user support --askpass EGET"]);
  assert.deepEqual(await server.send("ACL LOG"), []);

  for (const path of ["cluster", "clients", "retention", "append", "append?stream=order-1"]) {
    await page.goto(server.url + path);
    await see(page, "This needs more permissions");
    assert.equal(await page.locator("#ways-on a").count(), 1, path);
  }
});

test("actions appear with their permissions, for the streams that those cover", async (t) => {
  const { server, page } = await visitAs(t, "%R~user-* ~order-* +@read +eappend +egroup|retry");
  await follow(page, "Append an event");
  await page.getByLabel("Stream id").waitFor();
  for (const [stream, count] of [["order-1", 1], ["user-1", 0], ["order-2", 1], ["user-2", 0]]) {
    await page.goto(`${server.url}stream?stream=${stream}`);
    assert.equal(await page.getByRole("link", { name: /append/i }).count(), count, stream);
  }
  await page.goto(server.url + "group?group=mailer");
  await submit(page, "Retry order-1");
  await see(page, "retrying");
});

test("a user who may list nothing is led to the search box", async (t) => {
  const { server, page } = await visitAs(t, "%R~order-1 +@read");
  await see(page, "Enter the id of a stream");
  await search(page, "order-1");
  assert.equal(await page.getByText("Story of its key").count(), 0);
  await follow(page, "Placed");
  assert.deepEqual(await server.send("ACL LOG"), []);
});

test("a user without @admin sees the parts of the status pages that need none", async (t) => {
  const { server, page, menu } = await visitAs(t, "~* +@all -@admin");
  assert.deepEqual(await menu(), ["Overview", "Events", "Streams", "Groups", "Clients", "Help"]);
  await see(page, "The group mailer has 1 parked stream.");
  await follow(page, "Clients");
  await see(page, "No client has a subscription.");
  assert.deepEqual(await server.send("ACL LOG"), []);
});
