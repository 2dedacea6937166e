// The console works behind nginx with its default settings, and through tunnels.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { column, download, follow, launch, logIn, open, see, submit } from "./browser.js";
import { appendMany, freePort, startBehindNginx, startConsole, startServer, startTunnel } from "./processes.js";

const browser = await launch();
after(() => browser.close());

const settings = { SIERRA_AUTH_PASSWORD: "secret" };

async function openAndLogIn(t, url) {
  const page = await open(t, browser, url);
  await logIn(page, "default", "secret");
  return page;
}

test("behind nginx, a download that breaks off fails in the browser", async (t) => {
  const server = await startServer(t, { settings });
  await appendMany(server, 20, () => ["s", "Large", "PAYLOAD", "x".repeat(100_000)]);
  // The tunnel holds back the server's replies after this many bytes.
  let [left, stalled] = [Infinity, null];
  const port = await startTunnel(t, "127.0.0.1", server.port, (bytes, socket) => {
    if ((left -= bytes.length) < 0) stalled = socket.pause();
  });
  const page = await openAndLogIn(t, (await startBehindNginx(t, { address: `127.0.0.1:${port}` })).url + "stream?stream=s&after=0");
  left = 1e9;
  assert.equal(readFileSync(await download(page), "utf8").split("\n").length, 21);

  left = 1e9 - left - 500_000; // five rows before the end
  const [file] = await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name: "Download" }).click()]);
  while (!stalled) await sleep(10);
  await server.kill();
  stalled.destroy(new Error("the server is gone"));
  assert.notEqual(await file.failure(), null);
});

test("behind nginx, URLs stay short with 1,024 partitions", async (t) => {
  const server = await startServer(t, { settings: { ...settings, SIERRA_PARTITION_COUNT: "1024" } });
  await Promise.all(Array.from({ length: 120 }, (_, it) => server.send(`EAPPEND s-${it} E${it}`)));
  const page = await openAndLogIn(t, (await startBehindNginx(t, server)).url + "events");
  const expectShort = async () => {
    const urls = await page.locator("a[href], [data-live]").evaluateAll((all) => all.map((it) => it.href ?? it.dataset.live));
    assert.deepEqual(urls.filter((it) => it.length > 1000), []);
  };
  await server.send("EAPPEND s-0 Live");
  await see(page, "Live");
  const pages = [await column(page, "event")];
  for (const name of ["Older", "Older", "Newer"]) {
    await expectShort();
    await follow(page, name);
    pages.push(await column(page, "event"));
  }
  assert.deepEqual([new Set(pages.flat()).size, pages[3]], [121, pages[1]]);
  await page.goto(page.url().replace("=at-", "=at-0"));
  await see(page, "The position in this URL has expired.");

  await follow(page, "Streams");
  const first = await page.locator("td:first-child").allTextContents();
  await expectShort();
  await follow(page, "More");
  const second = await page.locator("td:first-child").allTextContents();
  assert.ok(second.length > 0 && !second.some((it) => first.includes(it)));
});

test("a proxy may leave the port out of Host, but other names and origins are refused", async (t) => {
  const server = await startServer(t, { settings });
  const { url } = await startBehindNginx(t, server, { host: "ops.test", directives: "proxy_set_header Host $host;" });
  const page = await open(t, browser, url.replace("ops.test", "other.test"));
  await see(page, "does not serve this host name");
  assert.doesNotMatch(await (await page.goto(url)).text(), /does not serve/);
  await logIn(page, "default", "secret");
  await see(page, "Log out");
  const headers = { host: "ops.test", origin: "https://ops.test" };
  const reply = await page.request.post(url.replace("ops.test", "127.0.0.1") + "logout", { headers });
  assert.match(await reply.text(), /refuses requests from other web sites/);
});

test("two consoles on the same port keep their logins through two tunnels", async (t) => {
  const [server, port, urls] = [await startServer(t, { settings }), await freePort(), []];
  for (const host of ["127.0.0.1", "127.0.0.2"]) {
    await startConsole(t, server, "--listen", `${host}:${port}`);
    urls.push(`http://127.0.0.1:${await startTunnel(t, host, port)}/`);
  }
  const page = await openAndLogIn(t, urls[0]);
  await page.goto(urls[1]);
  await logIn(page, "default", "secret");
  for (const url of urls) {
    await page.goto(url);
    assert.equal(await page.getByRole("button", { name: "Log out" }).count(), 1, url);
  }
});

test("a console without a public URL refuses browsers that come through a proxy", async (t) => {
  const server = await startServer(t);
  await server.send("EAPPEND s Private");
  const headers = ["", 'proxy_set_header Connection "";', "proxy_set_header Connection keep-alive; proxy_set_header X-Forwarded-For $remote_addr;"];
  for (const directives of ["proxy_http_version 1.0;", ...headers.map((it) => `proxy_http_version 1.1; ${it}`)]) {
    const { url } = await startBehindNginx(t, server, { host: "ops.test", directives, isPublic: false });
    for (const path of ["events", "clients", "stream.jsonl?stream=s"]) {
      assert.match(await (await open(t, browser, url + path)).innerText("body"), /^This console serves only its own machine/);
    }
  }
});

test("behind nginx, a paused list survives a login, and a form is stored", async (t) => {
  const server = await startServer(t, { settings });
  await server.send("EAPPEND s Before");
  const page = await openAndLogIn(t, (await startBehindNginx(t, server)).url + "events");
  await page.getByRole("button", { name: "Pause" }).click();
  const paused = page.url();
  await follow(page, "Append an event");
  await page.getByLabel("Stream id").fill("t");
  await page.getByLabel("Event name").fill("Later");
  await submit(page, "Append");
  assert.equal(await server.send("ESVER t"), 0);
  assert.deepEqual(await column(await openAndLogIn(t, paused), "event"), ["Before"]);
});
