// What the pages of running servers share.

const byName = (find) => (one, other) => NAMES.compare(find(one), find(other));
const NAMES = new Intl.Collator("en", { numeric: true });

/** A time span with its two greatest units. */
function duration(ms) {
  const s = Math.floor(ms / 1000);
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min ${s % 60} s`;
  if (s < 86_400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86_400)} d ${Math.floor((s % 86_400) / 3600)} h`;
}

// Changing as little as possible, so that a selection, the focus and the place on the page stay

/** Makes the children of `parent` those of `entries`, each known by its key. */
function fill(parent, entries, keyOf, create, update) {
  const keys = entries.map((entry) => String(keyOf(entry)));
  const wanted = new Set(keys);
  const old = new Map();
  // What has gone leaves first, so that what stays need not move.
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

/** Whether an element was last shown with the same entries; from now on, it counts as shown with these. */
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

/** A disc in the colour of the worst problem, for tabs that are not in front. */
function setIcon(level) {
  const picture = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><circle cx="8" cy="8" r="7" fill="${COLOURS[level]}"/></svg>`;
  const address = `data:image/svg+xml,${encodeURIComponent(picture)}`;
  if (byId("icon").getAttribute("href") !== address) byId("icon").href = address;
}

// Live pages

/** Without news for this long, the connection counts as lost. */
const SILENCE_MS_MAX = 3500;
/** A connection without news is replaced after this long. A browser does not notice that a machine has vanished. */
const RETRY_MS = 5000;
/** The page says for this long that the connection is back. */
const BACK_MS = 5000;

/**
 * Receives server-sent events for as long as the page is open, and shows whether they still come. `sender` is what the page calls its
 * server. `listeners` are functions by the type of the event, which get its data and the event. If events come seldom, `silence` is how long there may
 * be none, and `onBreak` is called whenever a connection breaks off. The address may be a function.
 */
function follow(address, sender, listeners, { silence = SILENCE_MS_MAX, onBreak = null } = {}) {
  let source = null;
  /** Whether the connection has broken off, and nothing has come since. */
  let isBroken = false;
  let connectingSince = 0;
  let receivedAt = -Infinity;
  /** The time of day when the connection was lost, while it is. */
  let lostSince = null;
  let backAt = -Infinity;
  /** The icon of the page before that. */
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
    // The text stays the same, so that screen readers say it once.
    const since = lostSince ? ` since ${lostSince}. What you see is as old as that` : "";
    setText(byId("lost"), `No connection to ${sender}${since}. It has ended or is frozen, or the network is cut. This page goes on trying.`);
    if (lostSince) setIcon("bad");
  }

  connect();
  setInterval(show, 500);
}
