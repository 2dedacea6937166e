// ioredis

import { randomUUID } from "node:crypto";
import { Redis } from "ioredis";
import { attempt, calm, check, collect, connections, field, haveServer, hear } from "./steps.mjs";
import { boardUrl, ca, damagedPort, lockedPort, onlyOrders, password, port, stream } from "./steps.mjs";

const client = new Redis(port, { connectionName: "table" });
client.on("error", () => {}); // a lost connection is made again

async function connect() {
  check((await client.ping()) === "PONG", "no PONG");
}

async function login() {
  const locked = new Redis(lockedPort, { password });
  check((await locked.ping()) === "PONG", "no PONG");
  locked.disconnect();
}

async function rights() {
  const board = new Redis(boardUrl, { tls: { ca } });
  await onlyOrders((words) => board.call(...words));
  board.disconnect();
}

async function append() {
  const stored = await client.call("EAPPEND", stream, "Created", "PAYLOAD", "{}");
  check(field(stored, "stream_version") === 0, stored);
  const page = await client.call("ESCAN", stream, "-", "+");
  check(field(field(page, "events")[0], "payload") === "{}", page);
}

async function conflict() {
  const refused = await client
    .call("EAPPEND", stream, "Again", "EXPECTED_VERSION", "empty")
    .catch((error) => error.message);
  check(String(refused).startsWith("WRONGVER "), refused);
}

async function pipeline() {
  const pipe = client.pipeline();
  for (let n = 0; n < 1_000; n++) pipe.call("EAPPEND", `${stream}-${n % 10}`, "Counted", "PAYLOAD", `${n}`);
  const replies = await pipe.exec();
  check(replies.every(([, reply], n) => field(reply, "stream_version") === Math.floor(n / 10)), "order");
}

async function subscribe() {
  const subscriber = client.duplicate();
  const { take, all } = collect(2);
  subscriber.on("message", (_channel, message) => take(message));
  await subscriber.subscribe(`es:stream:${stream}?from=0`);
  await client.call("EAPPEND", stream, "Changed");
  check((await all).join() === "Created,Changed", await all);
  subscriber.disconnect();
}

async function resume() {
  const first = await client.call("EREAD", "STREAMS", stream);
  const position = field(field(first, "next"), stream);
  const other = new Redis(port);
  await other.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
  other.disconnect();
  await new Promise((resolve) => client.once("ready", resolve));
  await client.call("EAPPEND", stream, "Later");
  const page = await client.call("EREAD", "STREAMS", stream, "FROM", position, "BLOCK", 5_000);
  const names = field(page, "events").map((event) => field(event, "event_name"));
  check(names.join() === "Later", names);
}

const send = (...words) => client.call(...words);

/** Goes on from its position behind a new start of the server, and hears events there without asking again. */
async function outlast(fault) {
  const position = field(field(await send("EREAD", "STREAMS", stream), "next"), stream);
  const heard = [];
  const subscriber = client.duplicate();
  subscriber.on("error", () => {});
  subscriber.on("message", (_channel, message) => heard.push(message));
  await subscriber.subscribe(`es:stream:${stream}`);
  await haveServer(fault);
  // What was under way is lost with the connection, so it is sent until there is an answer, with one id.
  const words = ["EAPPEND", stream, fault, "EVENT_ID", randomUUID()];
  for (let answer = null; answer === null; ) answer = await send(...words).catch(() => null);
  const page = await send("EREAD", "STREAMS", stream, "FROM", `${position}`);
  const names = field(page, "events").map((event) => field(event, "event_name"));
  check(names.join() === fault, names);
  await hear(heard, () => send("EAPPEND", stream, "Live", "EVENT_ID", randomUUID()));
  subscriber.disconnect();
  calm(connections(await send("INFO", "stats")));
}

const stop = () => outlast("stop");
const kill = () => outlast("kill");

/** A channel that cannot go on says so, and is not asked for again and again. */
async function damage() {
  const other = new Redis(damagedPort).on("error", () => {});
  const subscriber = other.duplicate().on("error", () => {});
  const before = connections(await other.call("INFO", "stats"));
  const heard = [];
  subscriber.on("message", (_channel, message) => heard.push(message));
  await subscriber.subscribe("es:stream:damaged?from=0");
  await new Promise((resolve) => setTimeout(resolve, 2_000));
  check(heard.some((message) => message.includes("READERR")), heard);
  subscriber.disconnect();
  calm(connections(await other.call("INFO", "stats")) - before);
  other.disconnect();
}

await attempt([connect, login, rights, append, conflict, pipeline, subscribe, resume, stop, kill, damage]);
