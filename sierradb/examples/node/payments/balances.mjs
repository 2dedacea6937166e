// Maintains the balance of every account in a file.

import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "redis";

const client = createClient({ url: "redis://127.0.0.1:9090", RESP: 3 });
client.on("error", (error) => console.error(error.message));
await client.connect();

const file = "balances.json";
const state = existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : { balances: {}, next: {} };

for (;;) {
  const positions = Object.entries(state.next).map(([partition, next]) => `${partition}=${next}`);
  const start = positions.length ? ["MAP", ...positions] : ["0"];
  let news;
  try {
    state.databaseId ??= (await client.sendCommand(["HELLO"])).database_id;
    news = await client.sendCommand(["EREAD", "PARTITIONS", "*", "FROM", ...start, "BLOCK", "4000"]);
    await client.sendCommand(["HELLO", "3", "DATABASE_ID", state.databaseId]); // the read may have reconnected
  } catch (error) {
    if (error.message.startsWith("INVALIDARG")) throw error; // the database was restored or replaced
    console.error("retrying:", error.message);
    await sleep(1000);
    continue;
  }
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
