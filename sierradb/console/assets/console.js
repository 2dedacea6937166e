// Live updates, the copy buttons and the key for the search box. Every page can be read without this script.

const RECONNECT_MS = 2000;

const liveButton = /** @type {HTMLButtonElement} */ (document.getElementById("live"));
const staleNotice = /** @type {HTMLElement} */ (document.getElementById("stale"));
const page = document.getElementById("page");

/** @type {EventSource | undefined} */
let updates;
let isPaused = page?.dataset.paused !== undefined;
let isPointerDown = false;

/**
 * Makes `node` look like `wanted`. It keeps the elements that it can, and with them the focus, the scroll positions and any
 * typed text. An element with an id is never reused for another one, so a button does not change its meaning.
 * @param {Node} node
 * @param {Node} wanted
 * @returns {void}
 */
function patch(node, wanted) {
  if (node.isEqualNode(wanted)) return;
  if (!(node instanceof Element && wanted instanceof Element)) {
    node.nodeValue = wanted.nodeValue;
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  const children = [...wanted.childNodes];
  const keys = new Set(children.map(keyOf));
  for (const child of [...node.childNodes]) {
    if (!keys.has(keyOf(child))) child.remove();
  }
  const keepsSome = node.hasChildNodes();
  children.forEach((child, index) => {
    const current = node.childNodes[index];
    if (current && keyOf(current) === keyOf(child)) {
      patch(current, child);
    } else {
      node.insertBefore(child, current ?? null);
      if (keepsSome && child instanceof HTMLTableRowElement && child.id) {
        child.animate({ backgroundColor: ["var(--tint)", "transparent"] }, 1500);
      }
    }
  });
  while (node.childNodes.length > children.length) node.lastChild?.remove();
}

/**
 * @param {Node} node
 * @returns {string}
 */
function keyOf(node) {
  return node instanceof Element ? `${node.nodeName}#${node.getAttribute("id")}` : node.nodeName;
}

/**
 * @param {string} reason An empty reason means that the page is up to date.
 * @returns {void}
 */
function setStale(reason) {
  const text = reason && !page?.textContent?.includes(reason) ? `This page is out of date. ${reason}` : "";
  if (staleNotice.textContent !== text) staleNotice.textContent = text;
}

/**
 * Opens or closes the connection. A hidden tab closes it, because a browser allows only six connections to one host.
 * @returns {void}
 */
function connect() {
  updates?.close();
  const url = page?.dataset.live;
  liveButton.disabled = !url;
  liveButton.textContent = isPaused ? "Resume" : "Pause";
  liveButton.classList.toggle("paused", isPaused);
  const redirect = document.getElementById("redirect");
  if (redirect instanceof HTMLAnchorElement) location.replace(redirect.href);
  if (!page || !url || isPaused || document.hidden) return;

  const source = (updates = new EventSource(url));
  source.addEventListener("page", ({ data }) => {
    pending = JSON.parse(data);
    // A click must reach the row on which it began.
    if (!isPointerDown) showPending();
  });
  source.addEventListener("problem", ({ data }) => setStale(JSON.parse(data)));
  source.addEventListener("reload", () => location.reload());
  source.addEventListener("error", () => {
    // The browser's own retry would use the URL of the first update.
    source.close();
    if (!staleNotice.textContent) setStale("The browser cannot reach the console.");
    setTimeout(() => source === updates && connect(), RECONNECT_MS);
  });
}

/** The newest update that is not shown yet. The console has escaped all data in it. */
let pending = "";

/** @returns {void} */
function showPending() {
  const template = document.createElement("template");
  template.innerHTML = pending;
  pending = "";
  if (!page || !template.content.firstChild || isPaused) return;
  patch(page, template.content.firstChild);
  setStale("");
  if (!page.dataset.live) connect();
}

liveButton.addEventListener("click", () => {
  isPaused = !isPaused;
  // The URL of the updates describes the rows that are shown, so the history and a reload can bring them back.
  const address = new URL((isPaused ? page?.dataset.live : page?.dataset.address) ?? "", location.href);
  if (isPaused) address.searchParams.set("paused", "1");
  history.replaceState(null, "", address);
  connect();
});
document.addEventListener("visibilitychange", connect);
document.addEventListener("pointerdown", ({ button }) => (isPointerDown = button === 0));
for (const name of ["pointerup", "pointercancel", "contextmenu"]) {
  document.addEventListener(name, () => {
    isPointerDown = false;
    setTimeout(showPending);
  });
}

document.addEventListener("click", async ({ target }) => {
  if (!(target instanceof HTMLButtonElement && "copy" in target.dataset)) return;
  await navigator.clipboard.writeText(target.previousElementSibling?.textContent ?? "");
  target.textContent = "Copied";
  setTimeout(() => (target.textContent = "Copy"), 1500);
});

document.addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof HTMLInputElement || event.target instanceof HTMLTextAreaElement;
  if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  const search = /** @type {HTMLInputElement} */ (document.getElementById("search"));
  search.focus();
  search.select();
});

connect();
