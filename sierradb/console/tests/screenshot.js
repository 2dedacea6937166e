// Takes the README's screenshot while the example shop runs. The shop needs a Python with the package `sierradb`.

import { spawn } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { click, launch, open, see } from "./browser.js";
import { folder, startServer } from "./processes.js";

test("take the screenshot", async (t) => {
  const [server, browser] = [await startServer(t), await launch()];
  const page = await open(t, browser, server.url, { viewport: { width: 1280, height: 690 }, deviceScaleFactor: 1.5 });
  t.after(() => browser.close());
  const cwd = join(import.meta.dirname, "../../examples/python");
  const args = ["-m", "shop", server.address, "--events=80000", "--dir", folder()];
  const shop = spawn(process.env.SIERRADB_TEST_PYTHON ?? "python3", args, { cwd, stdio: "inherit", detached: true });
  try {
    // A second visitor follows the stock of a product, so that there are reads too.
    const visitor = await open(t, browser, server.url + "events?prefix=stock-");
    await click(visitor, visitor.locator("td.stream a"));
    await Promise.all([see(page, "revenue-v2"), page.waitForTimeout(21_000)]);
    await page.screenshot({ path: join(import.meta.dirname, "../../docs/operate/console.png") });
  } finally {
    process.kill(-shop.pid, "SIGKILL");
  }
});
