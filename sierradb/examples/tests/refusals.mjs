// Runs a worker with handlers whose code would never run, and prints each error's type.

import { Connection, Worker } from "../node/worker.mjs";

function* generator() {}
async function* asyncGenerator() {}

for (const handler of [generator, asyncGenerator, () => generator(), async () => asyncGenerator()]) {
  const connection = new Connection(process.argv.slice(2));
  try {
    await new Worker(connection, "g", handler).run();
  } catch (error) {
    console.log(error.name);
  }
  connection.close();
}
