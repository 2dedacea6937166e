// The compiler checks this file, which never runs.

import type { Model, Store } from "sierradb";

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
