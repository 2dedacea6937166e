// axe-core checks every page, and no page is wider than its window.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import axe from "axe-core";
import { launch, open } from "./browser.js";
import { appendMany, park, startConsole, startServer } from "./processes.js";

const browser = await launch();
after(() => browser.close());

async function check(page, url) {
  await page.goto(url);
  await page.evaluate(axe.source);
  for (const [colorScheme, width] of [["light", 1280], ["dark", 375]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    const found = await page.evaluate(async () => {
      const { violations } = await window.axe.run({ resultTypes: ["violations"] });
      const overflow = document.documentElement.scrollWidth > window.innerWidth ? ["the page is too wide"] : [];
      return [...overflow, ...violations.map((it) => `${it.id}: ${it.nodes[0].html}`)];
    });
    assert.deepEqual({ url, colorScheme, found }, { url, colorScheme, found: [] });
  }
}

test("pages are accessible when the database is empty, in use, and down", async (t) => {
  const server = await startServer(t);
  const { url } = await startConsole(t, server);
  const page = await open(t, browser, url + "help");
  for (const path of ["events", "login", "append", "help", "retention"]) await check(page, url + path);

  const stream = "order-" + "7".repeat(200);
  await appendMany(server, 2, () => [stream, "Placed", "TAG", stream, "PAYLOAD", `{"a":"${crypto.randomUUID()}","b":1}`, "METADATA", Buffer.alloc(40)]);
  await park(server, "mailer", stream);
  await server.send("EAPPEND other Placed");
  /** @type {{ partition: number, delivery: string }} */
  const { partition, delivery } = await server.send("EGROUP READ mailer worker-1 BLOCK 20000");
  await server.send(`EGROUP FAIL mailer ${partition} ${delivery} * 3600000`, stream);
  await server.send("EGROUP UPDATE mailer PAUSED yes");
  const paths = ["", "events", "streams", `stream?stream=${stream}`, `event?stream=${stream}&version=0`, "groups", "group?group=mailer", "cluster", "clients"];
  for (const path of paths) await check(page, url + path);

  await server.send("ERETAIN SET order- COUNT 1");
  await appendMany(server, 2, () => ["user", "Seen", "PAYLOAD", "secret"]);
  await server.send("EERASE STREAM user");
  await server.send("ETRIM user BEFORE 1 FORCE");
  for (const path of ["retention", "stream?stream=user", "event?stream=user&version=0", "event?stream=user&version=1"]) await check(page, url + path);

  await server.kill();
  await check(page, url);
});
