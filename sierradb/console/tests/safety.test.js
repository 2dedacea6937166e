// Data stays text, users see only their streams, and other web sites cannot use the console.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, readdirSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { connect } from "node:net";
import { after, test } from "node:test";
import { click, column, download, follow, launch, logIn, open, search, see, submit } from "./browser.js";
import { certificate, freePort, park, start, startConsole, startServer } from "./processes.js";

const browser = await launch();
after(() => browser.close());

const CLOSED = { settings: { SIERRA_AUTH_PASSWORD: "secret" } };

async function listen(t, server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return server.address().port;
}

function post(url, fields, headers = { origin: new URL(url).origin }) {
  return fetch(url, { method: "POST", body: new URLSearchParams(fields), headers, redirect: "manual" });
}

test("markup in data is shown as typed", async (t) => {
  const server = await startServer(t);
  const markup = `'"></title><script>alert(1)</script><img/src=x>&amp;`;
  const page = await open(t, browser, server.url + "events");
  const check = async (times) => {
    await see(page, markup);
    assert.ok((await page.textContent("main")).split(markup).length > times, page.url());
    assert.equal(await page.locator("script, img").count(), 2, "only the console's own");
  };
  await server.send("CLIENT SETNAME", markup);
  await server.send("EWRITE * EVENT", markup, markup, "TAG", markup, "PAYLOAD", markup, "METADATA", JSON.stringify({ [markup]: markup }));
  await park(server, "mailer", markup, "TAG", markup);
  await check(4); // as a live update
  for (const [name, times] of [["Streams", 2], ["Clients", 1], ["Overview", 1], ["Groups", 1], ["mailer", 3], [markup, 4]]) {
    await follow(page, name);
    await check(times);
  }
  assert.ok((await page.title()).startsWith(markup));
  const { headers } = await fetch(await page.getByRole("link", { name: "Download" }).first().evaluate((it) => it.href));
  assert.match(headers.get("content-disposition"), /^attachment; filename="[\w.-]+"$/);
  assert.deepEqual([headers.get("content-type"), headers.get("x-content-type-options")], ["application/octet-stream", "nosniff"]);
  await click(page, page.locator(".tag"));
  await check(4);
  assert.equal(await page.getByLabel("Tag").inputValue(), markup);
});

test("a page runs no inline script and loads nothing from another origin", async (t) => {
  const server = await startServer(t);
  const other = `http://other.test:${await listen(t, http.createServer((_, response) => response.end()))}/`;
  const page = await open(t, browser, server.url);
  await page.evaluate((src) => {
    window.blocked = [];
    document.addEventListener("securitypolicyviolation", (it) => window.blocked.push(it.blockedURI));
    for (const [tag, properties] of [["script", { text: "window.ran = true" }], ["script", { src }], ["img", { src }]]) {
      document.body.append(Object.assign(document.createElement(tag), properties));
    }
  }, other);
  await page.waitForFunction(() => window.blocked.length === 3);
  assert.deepEqual(await page.evaluate(() => [window.ran, ...window.blocked.sort()]), [undefined, other, other, "inline"]);
});

test("a user with ~order-* sees nothing else", async (t) => {
  const server = await startServer(t, CLOSED);
  const password = "p@ss:/ %41 wörd";
  await server.send("ACL SETUSER support on ~order-* +@read", `>${password}`);
  const { events } = await server.send("EWRITE * KEY order-1 EVENT order-1 Placed TAG both EVENT salary-1 Hidden TAG both PAYLOAD Hidden");
  await park(server, "Hidden", "Hidden");
  const page = await open(t, browser, server.url + "events");
  await logIn(page, "support", "wrong");
  await see(page, "the password is wrong");
  await logIn(page, "support", password);
  await server.send("EAPPEND salary-2 Hidden");
  await server.send("EAPPEND order-2 Placed");
  await see(page, "order-2");
  assert.deepEqual(await column(page, "stream"), ["order-2", "order-1"]);
  const [cookie] = await page.context().cookies();
  assert.deepEqual([cookie.httpOnly, cookie.sameSite, cookie.expires], [true, "Strict", -1]);

  const visit = async (path) => (await page.request.get(server.url + path)).text();
  for (const path of ["streams", "events?tag=both", "stream?stream=order-1&view=story", "event?stream=order-1&version=0", "groups"]) {
    assert.doesNotMatch(await visit(path), /Hidden|salary|more permissions/, path);
    assert.match(await visit(path), /order-1|no groups/, path);
  }
  const salary = "?stream=salary-2&version=0&rows=0-0";
  for (const path of ["cluster", "clients", "events?prefix=s", "streams?prefix=s", ...["stream", "event", "bytes", "events.jsonl", "stream.jsonl"].map((it) => it + salary)]) {
    assert.match(await visit(path), /This needs more permissions/, path);
    assert.doesNotMatch(await visit(path), /Hidden/, path);
  }
  await search(page, events[1].event_id);
  await see(page, "Nothing that your user may read");
  await search(page, "ord");
  await see(page, "order-2");
  assert.deepEqual(readdirSync(server.cwd), [".local"], "only the server's state folder");
  assert.ok(!server.output().includes(password));

  await follow(page, "Events");
  await server.send("ACL DELUSER support");
  await page.getByLabel("Password").waitFor();
});

test("positions lead a limited user only to readable events", async (t) => {
  const server = await startServer(t, CLOSED);
  await server.send("ACL SETUSER support on >secret %R~order-* +@read");
  /** @type {(stream: string) => Promise<string>} */
  const write = async (stream) => (await server.send(`EWRITE * WITHPOSITION KEY shop EVENT ${stream} Noted`)).position;
  const [hidden, trimmed, own] = [await write("salary-1"), await write("salary-2"), await write("order-1")];
  await server.send("ETRIM salary-2 BEFORE 1 KEY shop");
  const page = await open(t, browser, server.url + "events");
  await logIn(page, "support", "secret");
  for (const position of [hidden, trimmed, own.slice(0, -1) + "f"]) {
    await search(page, position);
    assert.match(await page.innerText("#page"), /No event that your user may list has this position/);
    assert.doesNotMatch(await page.content(), /salary/);
  }
  await search(page, own);
  assert.equal(await page.textContent("#position"), own);
  await server.send("ACL SETUSER support -eget");
  await page.reload();
  assert.deepEqual(await page.locator("h1, #position").allTextContents(), ["Noted"]);
});

test("access ends when the server is closed, a password changes, or the visitor logs out", async (t) => {
  const server = await startServer(t);
  await server.send("ACL SETUSER ann on >one ~* +@all");
  await server.send("AUTH ann one");
  const page = await open(t, browser, server.url + "append");
  await server.send("ACL SETUSER default off");
  await page.reload();
  await logIn(page, "ann", "one");
  await see(page, "Append an event");
  await server.send("ACL SETUSER ann resetpass >two");
  await page.reload();
  await logIn(page, "ann", "two");
  const second = await page.context().newPage();
  await second.goto(server.url + "events");
  await see(second, "There are no events yet");
  await submit(page, "Log out");
  await second.getByLabel("Password").waitFor();

  const reply = await post(server.url + "login", { user: "ann", password: "two", next: "//other.test/" });
  assert.equal(reply.headers.get("location"), "./");
  const { url } = await startConsole(t, server, "--user=ann", "--password=two");
  assert.match(await (await fetch(url)).text(), /type="password"/);
});

test("another origin and a wrong Host are refused", async (t) => {
  const server = await startServer(t);
  const fields = { stream: "s", name: "E", expected: "any", id: crypto.randomUUID() };
  const inputs = Object.entries(fields).map(([name, value]) => `<input name=${name} value=${value}>`);
  const html = `<!DOCTYPE html><a href="${server.url}events">Link</a><form method=post action="${server.url}append">${inputs}<button>Send</button></form>`;
  const port = await listen(t, http.createServer((_, response) => response.end(html)));
  const page = await open(t, browser, server.url.replace("127.0.0.1", "other.test"));
  await see(page, "does not serve this host name");
  for (const host of ["other.test", "127.0.0.1"]) {
    await page.goto(`http://${host}:${port}/`);
    await assert.rejects(page.evaluate((url) => fetch(url), server.url));
    await page.getByRole("button").click();
    await see(page, "refuses requests from other web sites");
    await page.goBack();
    await follow(page, "Link");
    await see(page, "There are no events yet");
  }
  for (const headers of [{}, { origin: "null" }, { origin: `http://127.0.0.1:${port}` }]) {
    assert.equal((await post(server.url + "append", fields, headers)).status, 403);
  }
  assert.equal((await fetch(server.url, { headers: { "sec-fetch-site": "cross-site", "sec-fetch-dest": "iframe" } })).status, 403);
  await page.goto(`${server.url}append?${new URLSearchParams(fields)}`);
  assert.equal(await server.send("ESVER s"), null, "a GET changes nothing");
  assert.equal((await post(server.url + "append", fields)).status, 303);
});

test("it is public only with HTTPS and a server that requires a login", async (t) => {
  const { cert, key } = certificate();
  const server = await startServer(t, { settings: { SIERRA_TLS_CERTIFICATE_FILE: cert, SIERRA_TLS_KEY_FILE: key } });
  const port = await freePort();
  const flags = ["--listen", `127.0.0.1:${port}`, "--url", `https://db.test:${port}/`, "--cacert", cert, "--https-cert", cert, "--https-key", key];
  await assert.rejects(start(t, ["--dir=data", "--client-address=127.0.0.1:0", "--console=0.0.0.0:0"]), /only on loopback/);
  await assert.rejects(startConsole(t, server, "--listen", "0.0.0.0:0"), /add --url/);
  await assert.rejects(startConsole(t, server, "--url=https://db.test/"), /--behind-proxy/);
  await assert.rejects(startConsole(t, server, "--url=http://db.test/", "--behind-proxy"), /write it as https/);
  await assert.rejects(startConsole(t, server, "--listen", server.address), /choose another address with --listen/);
  await assert.rejects(startConsole(t, server, ...flags), /accepts clients without a login/);

  await server.send("ACL SETUSER default resetpass >secret");
  const page = await open(t, browser, (await startConsole(t, server, ...flags)).url);
  await logIn(page, "", "secret");
  await see(page, "certificate expires in 4.9 d");
  await server.send("ACL SETUSER default nopass");
  await page.reload();
  assert.equal(await page.textContent("h1"), "Log in", "a login ends with the server's password");
  await logIn(page, "", "anything");
  await see(page, "accepts clients without a login");
});

test("it works under the sub-path of a proxy", async (t) => {
  const [server, port, files, strays] = [await startServer(t, CLOSED), await freePort(), certificate(), []];
  const proxy = https.createServer({ cert: readFileSync(files.cert), key: readFileSync(files.key) }, (request, response) => {
    const { method, headers, url } = request;
    if (!url.startsWith("/tools/db/")) strays.push(url);
    const forwarded = http.request({ host: "127.0.0.1", port, path: url.replace("/tools/db", ""), method, headers });
    forwarded.on("response", (reply) => reply.pipe(response.writeHead(reply.statusCode, reply.headers)));
    request.pipe(forwarded).on("error", () => response.destroy());
  });
  const url = `https://ops.test:${await listen(t, proxy)}/tools/db/`;
  await startConsole(t, server, "--listen", `127.0.0.1:${port}`, "--url", url, "--behind-proxy");
  await server.send("EAPPEND a/b Placed");
  const page = await open(t, browser, url);
  await logIn(page, "default", "secret");
  await search(page, "a/b");
  await server.send("EAPPEND a/b Paid");
  await see(page, "Paid");
  assert.match(readFileSync(await download(page), "utf8"), /Placed.*\n.*Paid/);
  await follow(page, "Append");
  await page.getByLabel("Event name").fill("Shipped");
  await submit(page, "Append");
  assert.equal(page.url(), url + "event?stream=a%2Fb&version=2");
  const [cookie] = await page.context().cookies();
  assert.deepEqual([cookie.path, cookie.secure, strays], ["/tools/db", true, []]);
});

test("wrong logins and live views without a login do not lock users out", async (t) => {
  const server = await startServer(t, CLOSED);
  const wrong = Array.from({ length: 40 }, () => post(server.url + "login", { password: "wrong" }));
  await Promise.race(wrong);
  const reply = await post(server.url + "login", { password: "secret" });
  assert.equal(reply.status, 303);
  assert.deepEqual(new Set((await Promise.all(wrong)).map((it) => it.status)), new Set([403]));

  const watch = async (path, cookie) => {
    const reader = (await fetch(server.url + path, { headers: { cookie, accept: "text/event-stream" } })).body.getReader();
    t.after(() => reader.cancel().catch(() => {}));
    return Buffer.from((await reader.read()).value).toString();
  };
  await Promise.all(Array.from({ length: 80 }, (_, it) => watch(it % 2 ? "login" : "help", "")));
  assert.match(await watch("groups", reply.headers.get("set-cookie").split(";")[0]), /^event: page/);
});

test("idle connections without a login do not lock users out", async (t) => {
  const { cert, key } = certificate();
  const [server, port] = [await startServer(t, CLOSED), await freePort()];
  const flags = ["--listen", `127.0.0.1:${port}`, "--url", `https://db.test:${port}/`, "--https-cert", cert, "--https-key", key];
  for (const { url } of [server, await startConsole(t, server, ...flags)]) {
    const page = await open(t, browser, url + "events");
    await logIn(page, "default", "secret");
    await server.send("EAPPEND s Before");
    await see(page, "Before");
    const idle = Array.from({ length: 200 }, () => connect(new URL(url).port, "127.0.0.1").on("error", () => {}).resume());
    t.after(() => idle.forEach((it) => it.destroy()));
    // Without displacement, none is closed before the 10 seconds of a handshake have passed.
    await Promise.any(idle.map((it) => once(it, "close", { signal: AbortSignal.timeout(8000) })));
    await logIn(await open(t, browser, url + "events"), "default", "secret");
    await server.send("EAPPEND s", `After${new URL(url).port}`);
    await see(page, `After${new URL(url).port}`);
  }
});

test("the pages of a limited user cause no denials", async (t) => {
  const server = await startServer(t, CLOSED);
  await server.send("ACL SETUSER support on >secret %R~order-* +@read");
  await server.send("EAPPEND order-1 Placed");
  const cookie = (await post(server.url + "login", { user: "support", password: "secret" })).headers.get("set-cookie").split(";")[0];
  for (const path of ["events", "streams", "stream?stream=order-1", "event?stream=order-1&version=0"]) {
    assert.match(await (await fetch(server.url + path, { headers: { cookie } })).text(), /Placed/);
  }
  assert.deepEqual(await server.send("ACL LOG"), []);
});

test("logins, live views and forms are bounded", async (t) => {
  const server = await startServer(t, CLOSED);
  const cookies = [];
  while (cookies.length < 257) {
    cookies.push((await post(server.url + "login", { password: "secret" })).headers.get("set-cookie").split(";")[0]);
  }
  const isLoggedIn = async (cookie) => (await (await fetch(server.url, { headers: { cookie } })).text()).includes("Log out");
  assert.deepEqual([await isLoggedIn(cookies[0]), await isLoggedIn(cookies[1])], [false, true]);

  const views = [];
  const watch = async () => {
    const reply = await fetch(server.url + "groups", { headers: { cookie: cookies[1], accept: "text/event-stream" } });
    views.push(reply.body.getReader());
    return Buffer.from((await views.at(-1).read()).value).toString();
  };
  while (views.length < 32) assert.match(await watch(), /^event: page/);
  assert.match(await watch(), /Too many live views/);
  await Promise.all(views.map((it) => it.cancel()));
  while (!(await watch()).startsWith("event: page")) assert.ok(views.length < 5000, "closed views still count");
  await views.at(-1).cancel();
  assert.equal((await post(server.url + "append", { payload: "x".repeat(7 << 20) })).status, 413);
});
