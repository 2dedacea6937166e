// The compiler checks this file, which never runs.

import { connect, type EventOf, type InputOf, type Model, type Store, type Transaction } from "sierradb";
import * as v from "valibot";
import { z } from "zod";

type Opened = { type: "Opened"; data: { owner: string } };
type Paid = { type: "Paid"; data: { amount: number } };

export async function unionsNarrow(store: Store<Opened | Paid>, total: Model<number, Paid>): Promise<number> {
  let sum = (await store.load(total, "a")).state;
  for await (const event of store.read("a")) {
    if (event.type === "Paid") sum += event.data.amount;
    // @ts-expect-error Only one type has an amount.
    sum += event.data.amount;
    // @ts-expect-error An erased event has no data.
    if (event.type === "Paid" && event.isErased) sum += event.data.amount;
  }
  for await (const { data, position } of store.readAll({ type: "Paid" })) sum += data.amount + position.length;
  // @ts-expect-error The second alternative matches every type.
  for await (const { data } of store.readAll({ anyOf: [{ type: "Paid" }, { tags: "a" }] })) sum += data.amount;
  (await store.group("g", { type: ["Opened"] })).start((event) => event.data.owner + event.delivery);
  await store.transact(async (tx) => (await tx.query({ type: "Paid" })).map((event) => event.data.amount));
  // @ts-expect-error The data belongs to another type.
  await store.append("a", { type: "Opened", data: { amount: 1 } });
  // @ts-expect-error The type is unknown.
  store.readAll({ type: "Payed" });
  return sum;
}

const events = {
  Placed: z.object({ room: z.int(), currency: z.enum(["EUR", "USD"]), at: z.coerce.date().default(() => new Date()) }),
  Left: v.object({ nights: v.pipe(v.string(), v.transform(Number)) }),
};
type Hotel = EventOf<typeof events>;

export async function schemasGiveTheTypes(): Promise<number> {
  const store = await connect("", { events });
  await store.keyed("k").append("a", { type: "Placed", data: { room: 1, currency: "EUR" } });
  // @ts-expect-error An append takes the input of the schema.
  await store.append("a", { type: "Left", data: { nights: 2 } });
  // @ts-expect-error The type is unknown.
  store.projection({ type: "Lefft", position: () => null });
  const nights: Model<number, Hotel> = { initial: () => 0, evolve: (sum, it) => sum + (it.type === "Left" ? it.data.nights : 0) };
  const decide = (tx: Transaction<Hotel, InputOf<typeof events>>) => tx.append(tx.uuid(), { type: "Left", data: { nights: "1" } });
  await store.transact(decide);
  (await store.group("g", { type: "Placed" })).start(({ data, signal }) => signal.aborted || data.at.getTime());
  store.projection({ type: "Left", position: async () => "" }).start(([first], old) => first!.data.nights + old.length);
  // @ts-expect-error The old mark is whatever position returns.
  store.projection({ position: (): string | null => null }).start((_, old) => old.length);
  return (await store.load(nights, "a")).state;
}

export async function upgradesAreChecked(): Promise<Store<Hotel, InputOf<typeof events>>> {
  // @ts-expect-error The target is unknown.
  await connect("", { events, upgrades: { Booked: "Plaiced" } });
  // @ts-expect-error The result lacks the currency.
  await connect("", { events, upgrades: { Booked: ["Placed", (old: { room: number }) => old] } });
  // @ts-expect-error The result belongs to another type.
  await connect("", { events, upgrades: { Booked: ["Placed", () => ({ nights: "1" })] } });
  const rolling = await connect("", { events: { ...events, Gone: z.object({ days: z.int() }) }, upgrades: { Gone: "Left" } });
  await rolling.append("a", { type: "Gone", data: { days: 1 } });
  // @ts-expect-error An old type is never read.
  for await (const { type } of rolling.read("a")) if (type === "Gone") break;

  const listed: Awaited<ReturnType<typeof connect<Paid>>> = await connect<Paid>("", { events: ["Paid"], upgrades: { Sent: "Paid" } });
  await listed.close();
  await connect<Paid, "Sent">("", { upgrades: { Wired: "Sent", Sent: ["Paid", ({ cents }) => ({ amount: cents / 100 })] } });
  // @ts-expect-error The target is unknown.
  await connect<Paid>("", { upgrades: { Sent: "Payed" } });
  // @ts-expect-error The amount is a number.
  await connect<Paid>("", { upgrades: { Sent: ["Paid", () => ({ amount: "1" })] } });
  return connect("", {
    events,
    upgrades: { Reserved: "Booked", Booked: ["Placed", (old: { room: number }) => ({ ...old, currency: "EUR" })] },
  });
}
