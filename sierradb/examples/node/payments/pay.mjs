// Reads payments from stdin, one per line: <UUID> <account> <amount>.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "redis";

const client = createClient({ url: "redis://127.0.0.1:9090" });
client.on("error", (error) => console.error(error.message)); // without a listener, a lost connection crashes the process
await client.connect();

/** Retries until the server replies. The event id prevents duplicates. */
async function append(stream, name, eventId, payload) {
  for (;;) {
    try {
      return await client.sendCommand(["EAPPEND", stream, name, "EVENT_ID", eventId, "PAYLOAD", payload]);
    } catch (error) {
      if (/^(INVALIDARG|DUPEVENT|WRONGVER)/.test(error.message)) throw error; // retrying will not help
      console.error("retrying:", error.message);
      await sleep(1000);
    }
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const [payment, account, amount] = line.split(" ");
  await append(account, "Paid", payment, amount);
}
client.destroy();
