// A hotel whose events change: an upgrade, repeatable ids, a read model in SQLite and an erasure.
// It runs against a throw-away server.

import { DatabaseSync } from "node:sqlite";
import { connect, type EventOf, type Model } from "sierradb";
import { startServer } from "sierradb/testing";
import { z } from "zod";

await using server = await startServer({ keyRule: "single" });
const addresses = [server.address];

{
  await using store = await connect(addresses, { events: { RoomBooked: z.object({ room: z.int() }) } });
  await store.append("booking-old", { type: "RoomBooked", data: { room: 7 } });
}

const events = { BookingPlaced: z.object({ room: z.int(), currency: z.string() }) };
await using store = await connect(addresses, {
  events,
  upgrades: { RoomBooked: ["BookingPlaced", (old: { room: number }) => ({ ...old, currency: "EUR" })] },
});
for await (const { type, data } of store.read("booking-old")) console.log(`${type} ${data.room} ${data.currency}`);

const book = (request: string, room: number) =>
  store.transact(async (tx) => {
    const bookings = await tx.query({ type: "BookingPlaced" });
    if (bookings.some((it) => !it.isErased && it.data.room === room)) throw new Error(`room ${room} is taken`);
    tx.append(`booking-${tx.uuid()}`, { type: "BookingPlaced", data: { room, currency: "EUR" } });
  }, { id: `book/${request}` });

await book("a", 7).catch((error: Error) => console.log(error.message));
const first = await book("b", 8);
const receipt = await book("b", 8);
console.log(`${Object.keys({ ...first.versions, ...receipt.versions }).length} booking`);

const db = new DatabaseSync(":memory:");
db.exec(`
  CREATE TABLE bookings (event_id TEXT, stream TEXT, room INTEGER);
  CREATE TABLE mark AS SELECT '' AS value;
`);
const view = store.projection({
  anyOf: [{ type: "BookingPlaced" }, { prefix: "sierradb.erased." }],
  position: () => db.prepare("SELECT value FROM mark").get()!.value as string,
});
const worker = view.start((events, old, next) => {
  db.exec("BEGIN");
  try {
    if (!db.prepare("UPDATE mark SET value = ? WHERE value = ?").run(next, old).changes) return;
    for (const it of events) {
      if (it.type === "BookingPlaced" && !it.isErased) {
        db.prepare("INSERT INTO bookings VALUES (?, ?, ?)").run(it.id, it.stream, it.data.room);
      }
      for (const id of it.erasedIds) db.prepare("DELETE FROM bookings WHERE event_id = ?").run(id);
    }
    db.exec("COMMIT");
  } finally {
    if (db.isTransaction) db.exec("ROLLBACK");
  }
});
await view.wait(receipt);

const bookings = db.prepare("SELECT * FROM bookings ORDER BY room");
for (const { stream, room } of bookings.all()) console.log(`${stream} ${room}`);

await store.erase("booking-old");
await view.wait("latest");
console.log(`${bookings.all().length} left`);
await worker.stop();
db.close();

const erasedCount: Model<number, EventOf<typeof events>> = {
  initial: () => 0,
  evolve: (count) => count,
  erased: (count) => count + 1,
};
console.log(`${(await store.load(erasedCount, "booking-old")).state} erased`);
