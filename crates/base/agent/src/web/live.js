// Helpers shared by the pages that follow a running server.

const byName = (find) => (one, other) => NAMES.compare(find(one), find(other));
const NAMES = new Intl.Collator("en", { numeric: true });

/** Formats a duration using its two largest units. */
function duration(ms) {
  const s = Math.floor(ms / 1000);
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min ${s % 60} s`;
  if (s < 86_400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86_400)} d ${Math.floor((s % 86_400) / 3600)} h`;
}

// Minimal DOM updates, which preserve the selection, the focus and the scroll position

/** Reconciles the children of `parent` with `entries`, matching them by key. */
function fill(parent, entries, keyOf, create, update) {
  const keys = entries.map((entry) => String(keyOf(entry)));
  const wanted = new Set(keys);
  const old = new Map();
  // Remove obsolete children first, so that the remaining ones need not move.
  for (const child of [...parent.children]) {
    if (wanted.delete(child.entryKey)) old.set(child.entryKey, child);
    else child.remove();
  }
  let next = parent.firstElementChild;
  entries.forEach((entry, number) => {
    const child = old.get(keys[number]) ?? create(entry);
    child.entryKey = keys[number];
    if (child === next) next = next.nextElementSibling;
    else parent.insertBefore(child, next);
    update(child, entry);
  });
}

/** Returns whether `element` was last rendered with the same entries, and remembers them for the next call. */
function isShownAs(element, entries) {
  const before = element.shownEntries;
  element.shownEntries = entries;
  return before?.length === entries.length && entries.every((entry, number) => entry === before[number]);
}

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function setState(element, level, word) {
  element.className = `state ${level}`;
  setText(element, word);
}

const COLOURS = { good: "#1a7f37", warn: "#d29922", bad: "#cf222e" };

/** Sets the favicon to a disc in the colour of the worst problem, so that background tabs show it too. */
function setIcon(level) {
  const picture = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><circle cx="8" cy="8" r="7" fill="${COLOURS[level]}"/></svg>`;
  const address = `data:image/svg+xml,${encodeURIComponent(picture)}`;
  if (byId("icon").getAttribute("href") !== address) byId("icon").href = address;
}

// Live pages

/** The connection counts as lost after this long without an event. */
const SILENCE_MS_MAX = 3500;
/** A silent connection is reopened after this long, because browsers do not detect a vanished machine. */
const RETRY_MS = 5000;
/** How long the page shows that it has reconnected. */
const BACK_MS = 5000;

/**
 * Receives server-sent events while the page is open, and shows the connection status. `address` is a URL or a
 * function that returns one. `sender` is the server's display name. `listeners` maps each event type to a function
 * of the data and the event. For infrequent events, set `silence` (the longest expected gap, in milliseconds) and
 * `onBreak` (called whenever the connection breaks).
 */
function follow(address, sender, listeners, { silence = SILENCE_MS_MAX, onBreak = null } = {}) {
  let source = null;
  /** Whether the connection has broken and no event has arrived since. */
  let isBroken = false;
  let connectingSince = 0;
  let receivedAt = -Infinity;
  /** The time of day at which the connection was lost, or null while connected. */
  let lostSince = null;
  let backAt = -Infinity;
  /** The page's icon from before the connection was lost. */
  let icon = "";

  function connect() {
    source?.close();
    source = new EventSource(typeof address === "function" ? address() : address);
    connectingSince = performance.now();
    if (onBreak) source.addEventListener("error", () => {
      isBroken = true;
      onBreak();
    });
    for (const [type, listener] of Object.entries(listeners)) {
      source.addEventListener(type, (event) => {
        receivedAt = performance.now();
        isBroken = false;
        show();
        listener(JSON.parse(event.data), event);
      });
    }
  }

  function show() {
    const now = performance.now();
    const isLost = isBroken || now - receivedAt > silence;
    if (isLost && now - connectingSince > RETRY_MS) connect();
    // The page was just opened.
    if (isLost && now < SILENCE_MS_MAX) return;
    if (isLost && lostSince === null) {
      lostSince = receivedAt > 0 ? new Date(Date.now() - (now - receivedAt)).toLocaleTimeString() : "";
      icon = byId("icon").href;
    } else if (!isLost && lostSince !== null) {
      [lostSince, backAt] = [null, now];
      byId("icon").href = icon;
    }
    const isBack = !isLost && now - backAt < BACK_MS;
    setState(byId("connection"), isLost ? "bad" : "good", isLost ? "no connection" : "live");
    document.documentElement.classList.toggle("stale", isLost && receivedAt > 0);
    byId("lost").hidden = !isLost && !isBack;
    byId("lost").classList.toggle("back", isBack);
    if (isBack) setText(byId("lost"), `Connected to ${sender} again.`);
    if (!isLost) return;
    // The text stays the same, so that screen readers announce it only once.
    const since = lostSince ? ` since ${lostSince}. The data shown is from that time` : "";
    setText(byId("lost"), `No connection to ${sender}${since}. It has stopped or is frozen, or the network is down. This page keeps retrying.`);
    if (lostSince) setIcon("bad");
  }

  connect();
  setInterval(show, 500);
}
