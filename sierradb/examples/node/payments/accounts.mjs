// Appends payments from stdin while it maintains the balances in a file.

import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";

/** Sends a command, and retries until the server replies. */
async function ask(client, ...words) {
  for (;;) {
    try {
      return await client.call(...words);
    } catch (error) {
      if (/^(INVALIDARG|DUPEVENT|WRONGVER)/.test(error.message)) throw error; // retrying will not help
      console.error("retrying:", error.message);
      await sleep(1000);
    }
  }
}

function connect() {
  const client = new Redis({ port: 9090, replyMapping: "resp3" });
  return client.on("error", (error) => console.error(error.message));
}

async function takePayments() {
  const client = connect();
  for await (const line of createInterface({ input: process.stdin })) {
    const [payment, account, amount] = line.split(" ");
    await ask(client, "EAPPEND", account, "Paid", "EVENT_ID", payment, "PAYLOAD", amount);
  }
}

async function keepBalances() {
  const client = connect(); // a separate connection, because a blocking read delays later requests
  const file = "balances.json";
  const state = existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : { balances: {}, next: {} };
  state.databaseId ??= (await ask(client, "HELLO")).database_id;
  for (;;) {
    const positions = Object.entries(state.next).map(([partition, next]) => `${partition}=${next}`);
    const start = positions.length ? ["MAP", ...positions] : [0];
    const news = await ask(client, "EREAD", "PARTITIONS", "*", "FROM", ...start, "BLOCK", 4000);
    await ask(client, "HELLO", 3, "DATABASE_ID", state.databaseId); // throws if the id changed
    if (news.ahead) throw new Error("saved position is past the end of the database; was it restored from a copy?");
    for (const event of news.events) {
      if (event.event_name !== "Paid") continue;
      const balance = (state.balances[event.stream_id] ?? 0) + Number(event.payload);
      state.balances[event.stream_id] = balance;
      console.log(event.stream_id, "has", balance);
    }
    state.next = news.next;
    writeFileSync(`${file}.new`, JSON.stringify(state), { flush: true });
    renameSync(`${file}.new`, file); // replace the file atomically
  }
}

await Promise.all([takePayments(), keepBalances()]);
