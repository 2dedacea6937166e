import assert from "node:assert/strict";
import { after, test } from "node:test";
import { CommandHandler, ExpectedVersionConflictError, STREAM_EXISTS, type Event } from "@event-driven-io/emmett";
import { connect } from "sierradb";
import { startServer } from "sierradb/testing";
import { emmettStore } from "./emmett-store.js";

type Booked = Event<"Booked", { seat: number }>;

const server = await startServer();
const store = await connect(server.address);
after(() => store.close().finally(server.close));
const events = emmettStore(store);
const handle = CommandHandler<number[], Booked>({ initialState: () => [], evolve: (seats, { data }) => [...seats, data.seat] });
const book = (seats: number[]): Booked => ({ type: "Booked", data: { seat: seats.length + 1 } });

/** Returns a command whose first run is overtaken by another booking. */
function overtaken(stream: string): (seats: number[]) => Promise<Booked> {
  let rival;
  return async (seats) => {
    await (rival ??= handle(events, stream, book));
    return book(seats);
  };
}

test("commands create and continue a stream", async () => {
  const first = await handle(events, "opera", [book, book]);
  assert.deepEqual([first.createdNewStream, first.nextExpectedStreamVersion], [true, 2n]);
  const second = await handle(events, "opera", book, { expectedStreamVersion: 2n });
  assert.deepEqual([second.createdNewStream, second.newState], [false, [1, 2, 3]]);
  assert.deepEqual((await events.readStream("opera", { from: 1n, to: 2n })).events.map(({ data }) => data), [{ seat: 2 }]);
});

test("a command without events or with a wrong expectation stores nothing", async () => {
  await handle(events, "ballet", () => []);
  for (const expectedStreamVersion of [1n, STREAM_EXISTS]) {
    await assert.rejects(handle(events, "ballet", book, { expectedStreamVersion }), ExpectedVersionConflictError);
  }
  assert.equal(await events.streamExists("ballet"), false);
});

test("a concurrent write is a conflict, which Emmett can retry with the new state", async () => {
  await assert.rejects(handle(events, "circus", overtaken("circus")), ExpectedVersionConflictError);
  const result = await handle(events, "circus", overtaken("circus"), { retry: { onVersionConflict: true } });
  assert.deepEqual([result.newState, result.nextExpectedStreamVersion], [[1, 2, 3], 3n]);
});
