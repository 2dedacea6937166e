// What every client's script prints: one line per step, `ok <step>` or `failed <step> <why>`.

import { readFileSync } from "node:fs";

export const port = Number(process.env.SIERRADB_PORT);
export const damagedPort = Number(process.env.SIERRADB_DAMAGED_PORT);
export const lockedPort = Number(process.env.SIERRADB_LOCKED_PORT);
export const password = process.env.SIERRADB_PASSWORD;
export const boardUrl = process.env.SIERRADB_BOARD_URL;
export const ca = readFileSync(process.env.SIERRADB_AUTHORITY);
export const stream = process.env.SIERRADB_STREAM;

export function check(isRight, what) {
  if (!isRight) throw new Error(typeof what === "string" ? what : JSON.stringify(what));
}

/** `send` is of a user who may read only `order-*`. */
export async function onlyOrders(send) {
  const page = await send(["ESCAN", "order-1", "-", "+"]);
  check(field(page, "events").length === 0, page);
  for (const line of ["ESVER salary-1", "EAPPEND order-1 Placed", "EALL 0", "CONFIG GET dir"]) {
    const refused = await send(line.split(" ")).catch((error) => error.message);
    check(String(refused).startsWith("NOPERM User board has no permissions to "), `${line}: ${refused}`);
  }
}

/** The same for maps as Map, as object and as flat array. */
export function field(map, name) {
  if (map instanceof Map) return map.get(name);
  return Array.isArray(map) ? map[map.indexOf(name) + 1] : map[name];
}

/** Resolves once the server has gone through `stop` or `kill`, and is there again. */
export async function haveServer(fault) {
  console.log(`please ${fault}`);
  process.stdin.resume();
  const answer = await new Promise((resolve) => process.stdin.once("data", (data) => resolve(String(data).trim())));
  process.stdin.pause();
  check(answer === "done", answer);
}

/** Connections that a server has taken, as its INFO tells. */
export function connections(info) {
  return Number(/total_connections_received:(\d+)/.exec(info)[1]);
}

/** A client that connects anew in a loop keeps a server busy. */
export function calm(connections) {
  check(connections < 50, `${connections} connections since the server's start`);
}

/** Has `append` make events until one of them is among the messages of a channel. */
export async function hear(messages, append) {
  for (let attempts = 0; !messages.some((message) => JSON.parse(message).event_name === "Live"); attempts++) {
    check(attempts < 50, "the subscription is silent");
    await append();
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
}

export async function attempt(steps) {
  for (const step of steps) {
    try {
      await Promise.race([step(), late()]);
      console.log(`ok ${step.name}`);
    } catch (fault) {
      console.error(fault);
      console.log(`failed ${step.name} ${String(fault).replace(/\s+/g, " ")}`);
    }
  }
  process.exit(0);
}

function late() {
  return new Promise((_, reject) => setTimeout(() => reject(new Error("no end after 20 s")), 20_000));
}

/** Takes events of a channel until there are `count`; resolves to their names. */
export function collect(count) {
  const names = [];
  let done;
  const all = new Promise((resolve) => (done = resolve));
  const take = (message) => {
    names.push(JSON.parse(message).event_name);
    if (names.length === count) done(names);
  };
  return { take, all };
}
