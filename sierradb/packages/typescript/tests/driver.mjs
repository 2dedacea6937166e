// The driver for the shared scenarios. docs/internals/packages.md describes its protocol.

import { stdin, stdout } from "node:process";
import { createInterface } from "node:readline";
import { connect, Park, SierraError } from "sierradb";

const DURATIONS = ["timeout", "lease", "delay", "revisit", "handler_timeout", "resumes_in"];
// The keys inside these fields are the application's own.
const VERBATIM = ["metadata", "versions", "sequences"];

class Rejected extends Error {
  name = "Rejected";
}

let store, iterator, group, worker, receipt, handled, release, runs;

const calls = {
  async connect({ addresses, ...options }) {
    await shutDown();
    store = await connect(addresses, { events: ["Deposited", "Withdrawn"], ...options });
    return store.databaseId;
  },
  close: () => store.close(),
  call: ({ words }, store) => store.call(...words),
  append: async ({ stream, events, ...options }, store) => (receipt = await store.append(stream, events, options)),
  async transact({ decide, ...options }, store) {
    runs = [];
    return (receipt = await store.transact((tx) => act(tx, decide), options));
  },
  written: ({ id, ...options }, store) => store.written(id, options),
  erase: ({ stream, ...options }, store) => store.erase(stream, options),
  load: ({ stream, snapshot }, store) => store.load(account(snapshot), stream),
  read: ({ stream, count, pages, ...options }, store) => open(store.read(stream, options), pages, count),
  read_all: ({ count, pages, ...options }, store) => open(store.readAll(options), pages, count),
  async next({ count = Infinity }) {
    const items = [];
    for (let item; items.length < count && !(item = await iterator.next()).done; ) items.push(item.value);
    return items;
  },
  group: async ({ name, ...options }, store) => void (group = await store.group(name, options)),
  info: () => group.info(),
  parked: () => group.parked(),
  update: (settings) => group.update(settings),
  seek: ({ to, ...options }) => group.seek(typeof to === "number" ? new Date(to) : to, options),
  retry: ({ stream, ...options }) => group.retry(stream, options),
  wait: (options) => group.wait(receipt, options),
  start: ({ script, ...options }) => void (worker = group.start(handler(script), options)),
  start_batches: ({ script, ...options }) => void (worker = group.startBatches(handler(script), options)),
  handled: () => handled,
  release: () => release?.(),
  stop: () => worker.stop(),
  join: () => worker.join(),
};

for await (const line of createInterface({ input: stdin })) {
  const { call, key, ...given } = JSON.parse(line);
  let reply;
  runs = undefined;
  try {
    reply = { returns: await calls[call](toOptions(given), key === undefined ? store : store.keyed(key)) };
  } catch (error) {
    if (!(error instanceof SierraError || error instanceof Rejected)) throw error;
    reply = { error: { ...error, kind: error.name, text: error.message } };
  }
  stdout.write(`${JSON.stringify({ ...toReply(reply), runs })}\n`);
}
await shutDown();

async function shutDown() {
  calls.release();
  await Promise.allSettled([store?.close()]);
}

function account(snapshot) {
  const evolve = (balance, { type, data }) => balance + (type === "Deposited" ? data.amount : -data.amount);
  return { initial: () => 0, evolve, snapshot };
}

function open(reader, pages, count) {
  iterator = pages ? reader.pages() : reader;
  return calls.next({ count });
}

async function act(tx, actions) {
  const numbers = [];
  runs.push(numbers);
  for (const { do: action, stream, snapshot, atLeast, events, ...filter } of actions.map(toOptions)) {
    if (action === "load") numbers.push(await tx.load(account(snapshot), stream));
    if (action === "query") numbers.push((await tx.query(filter)).length);
    if (action === "require_none") tx.requireNone(filter);
    if (action === "append") tx.append(stream, events);
    if (action === "reject" || numbers.at(-1) < atLeast) throw new Rejected();
  }
}

function handler(script = []) {
  const own = (handled = []);
  const released = new Promise((resolve) => (release = resolve));
  return async (argument) => {
    const word = script[own.push(argument) - 1];
    if (word === "fail") throw new Error("private");
    if (word === "park") throw new Park("poison");
    if (word === "hold" || word === "stop") await released;
    if (word === "stop") await worker.stop();
  };
}

function toOptions({ filters, events, ...given }) {
  const options = filters?.length ? { anyOf: filters } : {};
  if (events) options.events = events.map(({ amount, ...event }) => ({ ...event, data: { amount } }));
  for (const [name, value] of Object.entries(given)) {
    const camelCase = name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
    options[camelCase] = value && DURATIONS.includes(name) ? Math.round(value * 1000) : value;
  }
  return options;
}

function toReply(value) {
  if (value instanceof Date) return value.getTime();
  if (Array.isArray(value)) return value.map(toReply);
  if (!value || typeof value !== "object") return value ?? null;
  return Object.fromEntries(Object.entries(value).map(([camelCase, field]) => {
    const name = camelCase.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
    if (name === "data") return ["amount", field?.amount];
    if (DURATIONS.includes(name)) return [name, field && field / 1000];
    return [name, VERBATIM.includes(name) ? field : toReply(field)];
  }));
}
