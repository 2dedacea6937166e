// A download is an exact copy of its stream or of the transactions of its page, or it fails.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { after, test } from "node:test";
import { download, launch, open } from "./browser.js";
import { appendMany, startConsole, startServer, startTunnel } from "./processes.js";

const browser = await launch();
after(() => browser.close());

/** @type {(dump: string) => object[]} */
const parse = (dump) => dump.split("\n").filter(Boolean).map((it) => JSON.parse(it));

test("the download of a stream is its dump, from any of its pages, and imports only if it is whole", async (t) => {
  const server = await startServer(t);
  for (let count = 0; count < 6; count++) await appendMany(server, 50, (it) => ["order-7", `E${it}`]);
  const page = await open(t, browser, server.url + "stream?stream=order-7&before=100");
  for (const trimmed of [0, 10, 300]) {
    if (trimmed) await server.send(`ETRIM order-7 BEFORE ${trimmed}`);
    const [file, target] = [await download(page), await startServer(t)];
    const text = readFileSync(file, "utf8");
    assert.deepEqual(parse(text), parse(server.tool("dump", "--stream=order-7", "--trimmed")));
    if (trimmed < 300) {
      writeFileSync(file + ".cut", text.split("\n").slice(0, 200).join("\n") + "\n");
      assert.throws(() => target.tool("import", file + ".cut"));
      assert.equal(await target.send("ESVER order-7"), null);
    }
    target.tool("import", file);
    assert.deepEqual([await target.send("ESVER order-7"), (await target.send("ESCAN order-7 - + COUNT 500")).events.length], [299, 300 - trimmed]);
  }
  await page.goto(server.url + "events");
  assert.equal(await page.getByRole("link", { name: "Download" }).textContent(), "Download this page");
});

test("the download of a stream fails if events are trimmed or erased after its length was sent", async (t) => {
  const server = await startServer(t);
  for (const [stream, removal] of [["a", "ETRIM a BEFORE 290"], ["b", "EERASE STREAM b"]]) {
    await appendMany(server, 300, (it) => [stream, `Number${it}.`, "PAYLOAD", "x"]);
    // The console reads the stream twice. The tunnel holds the second read back after its first events.
    let seen = 0;
    const port = await startTunnel(t, "127.0.0.1", server.port, (bytes, socket) => {
      if (bytes.includes("Number0.") && ++seen === 2) (socket.pause(), server.send(removal).then(() => socket.resume()));
    });
    const { url } = await startConsole(t, { address: `127.0.0.1:${port}` });
    await assert.rejects(fetch(`${url}stream.jsonl?stream=${stream}`).then((it) => it.text()), removal);
  }
});

test("a download completes the transactions that its page cuts", async (t) => {
  const server = await startServer(t, { flags: ["--key-rule", "single"] });
  for (const name of ["A", "B", "C", "D"]) await appendMany(server, 3, () => ["s", name]);
  for (const list of ["", "stream=s&", "prefix=s&"]) {
    const response = await fetch(`${server.url}events.jsonl?${list}rows=0-6.0-5`);
    assert.equal(await response.text(), server.tool("dump", "--name=B", "--name=C"), list);
  }
});

test("a download fails if a row was trimmed after its page was shown", async (t) => {
  const server = await startServer(t);
  await appendMany(server, 2, () => ["s", "E"]);
  await server.send("ETRIM s BEFORE 1");
  const response = await fetch(`${server.url}events.jsonl?stream=s&rows=0-1.0-0`);
  assert.equal(response.status, 404);
  assert.match(await response.text(), /Load the list again/);
});
