// The guide's programs, other than the bank. They run against a throw-away server.

import { Conflict, connect } from "sierradb";
import { startServer } from "sierradb/testing";

await using server = await startServer();
const addresses = [server.address];

{
  type Order =
    | { type: "OrderPlaced"; data: { total: number } }
    | { type: "OrderShipped"; data: { carrier: string } };

  await using store = await connect<Order>(addresses, { events: ["OrderPlaced", "OrderShipped"] });
  await store.append("order-7", { type: "OrderPlaced", data: { total: 99 } }, { expect: "empty", id: "place/7" });
  await store.append("order-7", { type: "OrderShipped", data: { carrier: "post" } }, { expect: 0, id: "ship/7" });
  for await (const event of store.read("order-7")) console.log(event.version, event.type);

  const saved: { position?: string } = {};
  for await (const page of store.readAll({ after: saved.position }).pages()) {
    console.log(page.length, "events");
    saved.position = page.at(-1)?.position;
  }

  const receipt = await store.append("order-8", { type: "OrderPlaced", data: { total: 20 }, tags: "customer:3" });
  const found = store.readAll({ anyOf: [{ prefix: "order-", type: "OrderShipped" }, { tags: "customer:3" }] });
  for await (const event of found) console.log(event.stream, event.type);

  const mailer = await store.group("mailer", { prefix: "order-", type: "OrderPlaced", tries: 5, revisit: 30_000 });
  const worker = mailer.start((event) => console.log("confirming", event.stream));
  await mailer.wait(receipt);
  await worker.stop();

  await store.erase("order-8", { reason: "request-2291" });
  for await (const notice of store.readAll({ prefix: "sierradb.erased." })) {
    console.log(notice.erasedIds.length, "erased");
  }
}

type School =
  | { type: "Enrolled"; data: { student: number } }
  | { type: "Registered"; data: { name: string } }
  | { type: "Issued"; data: { number: number } };

await using store = await connect<School>(addresses, { events: ["Enrolled", "Registered", "Issued"] });

async function enrol(course: number, student: number) {
  const tags = `course:${course}`;
  await store.tenant("school").transact(async (tx) => {
    const seats = await tx.query({ type: "Enrolled", tags });
    if (seats.some((seat) => seat.data.student === student)) return;
    if (seats.length >= 10) throw new Error("the course is full");
    tx.append(`student-${student}`, { type: "Enrolled", data: { student }, tags });
  });
}

async function register(request: string, user: number, name: string) {
  const tags = `name:${name.toLowerCase()}`;
  try {
    await store.tenant("users").transact((tx) => {
      tx.requireNone({ tags });
      tx.append(`user-${user}`, { type: "Registered", data: { name }, tags });
    }, { id: `register/${request}` });
    return true;
  } catch (error) {
    if (error instanceof Conflict && error.alreadyExists) return false;
    throw error;
  }
}

async function invoice(order: number) {
  const count = { initial: () => 0, evolve: (count: number) => count + 1, snapshot: "count-1" };
  const receipt = await store.transact(async (tx) => {
    tx.append("invoices", { type: "Issued", data: { number: (await tx.load(count, "invoices")) + 1 } });
  }, { id: `invoice/${order}` });
  return receipt.versions.invoices! + 1;
}

for (const student of [0, ...Array(11).keys(), 0]) {
  await enrol(7, student).catch((error: Error) => console.log(student, error.message));
}
for (const [user, name] of [[17, "Alice"], [18, "alice"], [17, "Alice"]] as const) {
  console.log(user, (await register(`request-${user}`, user, name)) ? "registered" : "refused");
}
for (const order of [7, 8, 7]) console.log("invoice", await invoice(order));
