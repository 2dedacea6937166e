// Transfers money between two accounts, and prints their statements. A second run changes nothing.
// The arguments are the addresses of a database.

import { connect, type Model } from "sierradb";

type BankEvent =
  | { type: "Deposited"; data: { amount: number } }
  | { type: "Withdrawn"; data: { amount: number } };

const account: Model<number, BankEvent> = {
  initial: () => 0,
  evolve: (balance, { type, data }) => balance + (type === "Deposited" ? data.amount : -data.amount),
  snapshot: "balance-1",
};
const store = (await connect<BankEvent>(process.argv.slice(2), { events: ["Deposited", "Withdrawn"] })).tenant("bank");

const transfer = (request: string, source: string, target: string, amount: number) =>
  store.transact(async (tx) => {
    if ((await tx.load(account, source)) < amount) throw new Error("insufficient funds");
    tx.append(source, { type: "Withdrawn", data: { amount } });
    tx.append(target, { type: "Deposited", data: { amount } });
  }, { id: `transfer/${request}` });

await store.append("account-ada", { type: "Deposited", data: { amount: 100 } }, { id: "open" });
const statements = await store.group("statements", { prefix: "account-" });
const worker = statements.start((event) => console.log(event.localStream, event.data.amount));
await statements.wait(await transfer("transfer-1", "account-ada", "account-bob", 30));
await worker.stop();
await store.close();
