// node-redis

import { randomUUID } from "node:crypto";
import { createClient } from "redis";
import { attempt, calm, check, collect, connections, field, haveServer, hear } from "./steps.mjs";
import { boardUrl, ca, damagedPort, lockedPort, onlyOrders, password, port, stream } from "./steps.mjs";

const url = `redis://127.0.0.1:${port}`;
const client = createClient({ url, RESP: 3, name: "table" });
client.on("error", () => {}); // a lost connection is made again

async function connect() {
  await client.connect();
  check((await client.ping()) === "PONG", "no PONG");
}

async function login() {
  const locked = createClient({ url: `redis://:${password}@127.0.0.1:${lockedPort}`, RESP: 3 });
  await locked.connect();
  check((await locked.ping()) === "PONG", "no PONG");
  locked.destroy();
}

async function rights() {
  const board = await createClient({ url: boardUrl, socket: { tls: true, ca }, RESP: 3 }).connect();
  await onlyOrders((words) => board.sendCommand(words));
  board.destroy();
}

async function append() {
  const stored = await client.sendCommand(["EAPPEND", stream, "Created", "PAYLOAD", "{}"]);
  check(field(stored, "stream_version") === 0, stored);
  const page = await client.sendCommand(["ESCAN", stream, "-", "+"]);
  check(field(field(page, "events")[0], "payload") === "{}", page);
}

async function conflict() {
  const refused = await client
    .sendCommand(["EAPPEND", stream, "Again", "EXPECTED_VERSION", "empty"])
    .catch((error) => error.message);
  check(String(refused).startsWith("WRONGVER "), refused);
}

async function pipeline() {
  const numbers = [...Array(1_000).keys()];
  const append = (n) => client.sendCommand(["EAPPEND", `${stream}-${n % 10}`, "Counted", "PAYLOAD", `${n}`]);
  const replies = await Promise.all(numbers.map(append));
  check(replies.every((reply, n) => field(reply, "stream_version") === Math.floor(n / 10)), "order");
}

async function subscribe() {
  const subscriber = client.duplicate();
  subscriber.on("error", () => {});
  await subscriber.connect();
  const { take, all } = collect(2);
  await subscriber.subscribe(`es:stream:${stream}?from=0`, take);
  await client.sendCommand(["EAPPEND", stream, "Changed"]);
  check((await all).join() === "Created,Changed", await all);
  subscriber.destroy();
}

async function resume() {
  const first = await client.sendCommand(["EREAD", "STREAMS", stream]);
  const position = field(field(first, "next"), stream);
  const other = await createClient({ url }).connect();
  await other.sendCommand(["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
  other.destroy();
  await new Promise((resolve) => client.once("ready", resolve));
  await client.sendCommand(["EAPPEND", stream, "Later"]);
  const page = await client.sendCommand(["EREAD", "STREAMS", stream, "FROM", `${position}`, "BLOCK", "5000"]);
  const names = field(page, "events").map((event) => field(event, "event_name"));
  check(names.join() === "Later", names);
}

const send = (...words) => client.sendCommand(words);

/** Goes on from its position behind a new start of the server, and hears events there without asking again. */
async function outlast(fault) {
  const position = field(field(await send("EREAD", "STREAMS", stream), "next"), stream);
  const heard = [];
  const subscriber = client.duplicate();
  subscriber.on("error", () => {});
  await subscriber.connect();
  await subscriber.subscribe(`es:stream:${stream}`, (message) => heard.push(message));
  await haveServer(fault);
  // What was under way is lost with the connection, so it is sent until there is an answer, with one id.
  const words = ["EAPPEND", stream, fault, "EVENT_ID", randomUUID()];
  for (let answer = null; answer === null; ) answer = await send(...words).catch(() => null);
  const page = await send("EREAD", "STREAMS", stream, "FROM", `${position}`);
  const names = field(page, "events").map((event) => field(event, "event_name"));
  check(names.join() === fault, names);
  await hear(heard, () => send("EAPPEND", stream, "Live", "EVENT_ID", randomUUID()));
  subscriber.destroy();
  calm(connections(await send("INFO", "stats")));
}

const stop = () => outlast("stop");
const kill = () => outlast("kill");

/** A channel that cannot go on says so, and is not asked for again and again. */
async function damage() {
  const other = createClient({ url: `redis://127.0.0.1:${damagedPort}` });
  const subscriber = other.duplicate();
  for (const client of [other, subscriber]) await client.on("error", () => {}).connect();
  const before = connections(await other.sendCommand(["INFO", "stats"]));
  const heard = [];
  await subscriber.subscribe("es:stream:damaged?from=0", (message) => heard.push(message));
  await new Promise((resolve) => setTimeout(resolve, 2_000));
  check(heard.some((message) => message.includes("READERR")), heard);
  subscriber.destroy();
  calm(connections(await other.sendCommand(["INFO", "stats"])) - before);
  other.destroy();
}

await attempt([connect, login, rights, append, conflict, pipeline, subscribe, resume, stop, kill, damage]);
