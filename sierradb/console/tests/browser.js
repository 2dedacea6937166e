// Drives the Chromium on the PATH. Host names that end with `.test` lead to this machine, and no others are resolved.

import { execSync } from "node:child_process";
import { chromium } from "playwright-core";

export function launch() {
  const executablePath = execSync("command -v chromium-headless-shell || command -v chromium || command -v chromium-browser", { encoding: "utf8" }).trim();
  const hosts = "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";
  return chromium.launch({ executablePath, args: [hosts, "--disable-gpu", "--no-proxy-server"] });
}

/** Opens a page in a new profile. An error in a script fails the test. */
export async function open(t, browser, url, options = {}) {
  const page = await (await browser.newContext({ ignoreHTTPSErrors: true, ...options })).newPage();
  t.after(() => page.context().close());
  page.context().setDefaultTimeout(60_000);
  page.on("pageerror", (error) => {
    throw error;
  });
  await page.goto(url);
  return page;
}

/** Runs an action, and waits for the page that it leads to. A slow search gets there through a script. */
async function navigate(page, action) {
  await Promise.all([page.waitForEvent("framenavigated"), action()]);
  await page.locator("#page:not(:has(#redirect))").waitFor();
  await page.waitForLoadState();
}

export const click = (page, locator) => navigate(page, () => locator.first().click());
export const follow = (page, name) => click(page, page.getByRole("link", { name, exact: true }));
export const submit = (page, name) => click(page, page.getByRole("button", { name, exact: true }));
export const see = (page, text) => page.getByText(text).filter({ visible: true }).first().waitFor();
export const column = (page, name) => page.locator(`td.${name}`).allTextContents();

/** Searches with the keyboard alone. */
export async function search(page, text) {
  await page.keyboard.press("/");
  await page.keyboard.insertText(text);
  await navigate(page, () => page.keyboard.press("Enter"));
}

export async function logIn(page, user, password) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await submit(page, "Log in");
}

/** Follows the first link "Download", and returns the path of the file. */
export async function download(page) {
  const [file] = await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name: "Download" }).first().click()]);
  return file.path();
}

/**
 * Returns the characters of one line of text as they appear from left to right.
 * @param {import("playwright-core").Locator} locator
 * @returns {Promise<string>}
 */
export function visualText(locator) {
  return locator.evaluate((element) => {
    const [walker, letters] = [document.createTreeWalker(element, NodeFilter.SHOW_TEXT), []];
    while (walker.nextNode()) {
      for (const [index, letter] of walker.currentNode.data.split("").entries()) {
        const range = new Range();
        range.setStart(walker.currentNode, index);
        range.setEnd(walker.currentNode, index + 1);
        const { left, width } = range.getBoundingClientRect();
        if (width > 0) letters.push({ letter, left });
      }
    }
    return letters.sort((a, b) => a.left - b.left).map((it) => it.letter).join("");
  });
}
