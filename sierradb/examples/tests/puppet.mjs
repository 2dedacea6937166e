// A worker for the tests. It prints each event, and then reads "ok" or an error from stdin.

import { createInterface } from "node:readline";
import { Connection, Worker } from "../node/worker.mjs";

const input = createInterface({ input: process.stdin });
const lines = input[Symbol.asyncIterator]();

async function handle(event) {
  console.log(`${event.streamId} ${event.streamVersion} ${event.payload.toString("hex")}`);
  const outcome = (await lines.next()).value;
  if (outcome !== "ok") throw new Error(outcome);
}

const connection = new Connection(process.argv.slice(2));
const worker = new Worker(connection, "g", handle);
process.on("SIGTERM", () => {
  worker.stop();
  console.log("stopping");
});
await worker.run();
connection.close();
input.close();
