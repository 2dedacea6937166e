import { connect, type Model, type Transaction } from "sierradb";
import { startServer } from "sierradb/testing";

type Paid = { type: "Paid"; data: { amount: number } };

const account: Model<number, Paid> = { initial: () => 0, evolve: (balance, { data }) => balance + data.amount };

async function withdraw(tx: Transaction<Paid>) {
  if ((await tx.load(account, "account-ada")) < 30) throw new Error("insufficient funds");
  tx.append("account-ada", { type: "Paid", data: { amount: -30 } });
}

await using server = await startServer();
await using store = await connect<Paid>(server.address, { events: ["Paid"] });
await store.append("account-ada", { type: "Paid", data: { amount: 100 } });
await store.transact(withdraw, { id: "request-1" });
await store.transact(withdraw, { id: "request-1" }); // A repeated request stores nothing.
console.log((await store.load(account, "account-ada")).state);
