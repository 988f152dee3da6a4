// Keeps the view in the fragment of the page's address, so that it survives a reload and can be sent to
// someone: `#17&hide=note&window=3,60`. The fragment begins with the selected event.

/** The parts of the view, in the order in which they are restored. `read` gives a list of words. */
const viewParts = {
  scale: { read: () => [state.scale], write: ([scale]) => changeScale(scale === "time" ? "time" : "order") },
  hide: { read: () => [...state.hiddenGroups].sort(), write: (groups) => change(() => { state.hiddenGroups = new Set(groups); }) },
  without: {
    read: () => [...state.hiddenServers].map(serverName).sort(),
    write: (names) => change(() => { state.hiddenServers = new Set([...model.servers.keys()].filter((server) => names.includes(serverName(server)))); }),
  },
  search: {
    read: () => [byId("search").value],
    write: ([query = ""]) => {
      byId("search").value = query;
      changeSearch();
    },
  },
  list: { read: () => [String(!byId("list").hidden)], write: ([isOpen]) => toggleList(isOpen === "true") },
};
/** The words of each part when the page has opened. The address has only the parts that differ. */
let openingView = null;
let addressTimer = 0;
/** Browsers limit how often a page may change its address. */
const ADDRESS_DELAY_MS = 150;

function readView() {
  const parts = Object.entries(viewParts).map(([name, { read }]) => [name, read().map(encodeURIComponent).join()]);
  const edges = [state.from, state.to].map((edge) => Number(edge.toFixed(2))).join();
  return new Map([["event", String(state.selected)], ...parts, ["window", edges]]);
}

/** The next run writes its page to the same path, and its events have other numbers. */
function traceName() {
  return model.steps ? "" : `${model.count}-${model.last}`;
}

/** The fragment for the current view, with `event` as the selected one. */
function fragmentOfView(event = state.selected) {
  const view = readView().set("event", String(event));
  const changed = [...view].filter(([name, words]) => words !== openingView.get(name));
  if (!changed.length) return "";
  // Selecting an event moves the window, so the window is always given.
  const parts = [...changed.filter(([name]) => name !== "event" && name !== "window"), ["window", view.get("window")], ["of", traceName()]];
  return `#${event}${parts.filter(([name, words]) => words || name !== "of").map(([name, words]) => `&${name}=${words}`).join("")}`;
}

function keepAddress() {
  clearTimeout(addressTimer);
  addressTimer = setTimeout(() => {
    try {
      window.history.replaceState(null, "", window.location.href.split("#")[0] + fragmentOfView());
    } catch {
      // A page inside a student's feedback has no address.
    }
  }, ADDRESS_DELAY_MS);
}

function openAddress() {
  const [event, ...parts] = window.location.hash.slice(1).split("&");
  const given = new Map(parts.map((part) => part.split("=")));
  if (!/^-?\d+$/.test(event) || (given.get("of") ?? traceName()) !== traceName()) return;
  const wordsOf = (text = "") => text.split(",").filter(Boolean).map((word) => new URLSearchParams(`w=${word}`).get("w"));
  const now = readView();
  for (const [name, { write }] of Object.entries(viewParts)) {
    const wanted = given.has(name) ? given.get(name) : openingView.get(name);
    if (wanted !== now.get(name)) write(wordsOf(wanted));
  }
  choose(Math.min(Math.max(Number(event), -1), model.count - 1));
  const [from, to] = wordsOf(given.get("window")).map(Number);
  if (from < to && Number.isFinite(to - from)) setWindow(from, to);
}

// The optional parts of the page come later in the script, and may change the opening view.
queueMicrotask(() => {
  openingView = readView();
  openAddress();
  window.addEventListener("hashchange", openAddress);
});
