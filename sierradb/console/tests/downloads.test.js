// The download of a list is an exact copy of its transactions, or it fails.

import assert from "node:assert/strict";
import { test } from "node:test";
import { appendMany, startServer } from "./processes.js";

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
