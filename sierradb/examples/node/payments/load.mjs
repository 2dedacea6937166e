// Prints the balance and version of the account that the argument names.

import { createClient, RESP_TYPES } from "redis";

const client = createClient({ url: "redis://127.0.0.1:9090", RESP: 3 });
client.on("error", (error) => console.error(error.message));
await client.connect();

/** Yields the version, name and payload of each event in the stream. */
async function* load(stream) {
  const fields = ["FIELDS", "3", "stream_version", "event_name", "payload"];
  const options = { typeMapping: { [RESP_TYPES.BLOB_STRING]: Buffer } }; // the default decodes payloads as UTF-8
  let start = 0;
  for (;;) {
    const page = await client.sendCommand(["ESCAN", stream, String(start), "+", ...fields], options);
    yield* page.events;
    if (!page.has_more) return;
    start = page.events.at(-1)[0] + 1;
  }
}

let balance = 0;
let expectedVersion = "empty";
for await (const [version, name, payload] of load(process.argv[2])) {
  if (name.toString() === "Paid") balance += Number(payload.toString());
  expectedVersion = version; // the EXPECTED_VERSION of the next append
}
console.log("balance", balance, "version", expectedVersion);
client.destroy();
