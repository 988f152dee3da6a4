// The gossip daemon's page: the member, service and event lists, search, and keyboard navigation.

const PROBLEMS_MAX = 200;
/** With at least this many members, an overview of all racks appears above the member list. */
const PICTURE_MEMBERS_MIN = 25;
/** The number of members per line in a rack's overview. */
const RACK_WIDTH = 22;
/** The maximum number of rows in the member list. Further members can be found by searching. */
const ROWS_MAX = 2000;
const GROUP_ROWS_MAX = 60;
/** A placeholder for the member table's header row, so that list updates do not remove it. */
const HEAD = { key: "head" };
/** A hovered or focused list is frozen for this long after the last input, so that rows stay in place. */
const IN_USE_MS = 4000;
/** The minimum interval between log updates, which keeps the log readable. */
const LOG_PERIOD_MS = 900;

/** The search terms and the selected states or kinds. An empty set matches everything. */
const filters = { words: [], members: new Set(), services: new Set(), events: new Set() };
let usedAt = -Infinity;
let logShownAt = -Infinity;

function draw() {
  const services = findServices();
  showOverlay(services);
  showMembers();
  showServices(services);
  showLog();
  showDetail(services);
}

// Problems

/** The problems last announced to screen readers. */
let spoken = null;
/** Whether an update of the problem list was skipped because the list is in use. */
let isBehind = false;

function showOverlay(services) {
  const problems = findProblems(services);
  setText(byId("title"), overlay.overlay);
  byId("title").title = `ovid ${overlay.version}`;
  const protocol = overlay.protocol ? `${overlay.protocol}, ` : "";
  setText(byId("summary"), `${protocol}as ${overlay.member} sees it`);
  const title = problems.length ? plural(problems.length, "problem") : "No failures";
  const level = problems[0]?.level ?? "good";
  document.title = problems.length ? `(${problems.length}) ${overlay.overlay}` : overlay.overlay;
  setIcon(level);
  setText(byId("verdict-title"), title);
  byId("verdict").className = level;
  isBehind = isInUse(byId("problems"));
  if (!isBehind) {
    fill(byId("problems"), problems.slice(0, PROBLEMS_MAX), (problem) => problem.key, makeProblem, showProblem);
    keepReachable(byId("problems"));
  }
  const keys = problems.slice(0, 5).map((problem) => problem.what).join(". ");
  if (keys !== spoken) setText(byId("spoken"), `${title}. ${keys}`);
  spoken = keys;
}

function makeProblem({ to }) {
  const link = make("a", { className: "row", href: to, tabIndex: -1 });
  return make("li", {}, link, make("span", { className: "soft" }), make("time"));
}

function showProblem(element, { what, why, level, since_ms }) {
  const [link, reason, time] = element.children;
  element.className = level;
  setText(link, what);
  setText(reason, why);
  element.title = why;
  setSince(time, since_ms);
}

// Members

function showMembers() {
  // gossiperl's protocol has subscriptions instead of services.
  setText(byId("member-rows").tHead.rows[0].cells[5], overlay.protocol ? "subscriptions" : "services");
  const counts = countBy(sorted, (member) => member.state);
  fillChips("member-states", MEMBER_STATES, counts, filters.members);
  const found = sorted.filter(isWanted);
  showCount("member", found.length, sorted.length);
  showPicture(new Set(found));
  const table = byId("member-rows");
  fill(table, [HEAD, ...groupRows(found.slice(0, ROWS_MAX))], (group) => group.key, () => make("tbody", { role: "rowgroup" }), (body, { rows }) => {
    // Skip unchanged groups, which are the majority.
    if (!rows || isShownAs(body, rows)) return;
    body.style.setProperty("--rows", rows.length);
    fill(body, rows, (row) => row.name ?? 0, makeMember, showRow);
  });
  keepReachable(table);
  const missing = found.length - ROWS_MAX;
  if (missing > 0) showNone("members", `${missing.toLocaleString("en")} more are not listed. Use the search to find them.`);
  else if (overlay.incomplete) showNone("members", "There is more than this page can show.");
  else if (sorted.length === 1) showNone("members", "This daemon is alone so far. It printed the join command for other hosts when it started.");
  else showNone("members", found.length ? "" : "No matching members.");
}

/** Groups rows by rack. Groups are kept short, because the browser skips only wholly off-screen groups. */
function groupRows(members) {
  const hasRacks = sorted.length > 0 && sorted[0].rack !== sorted.at(-1).rack;
  const groups = [];
  for (const member of members) {
    const last = groups.at(-1);
    if (last?.rack === member.rack && last.rows.length < GROUP_ROWS_MAX) last.rows.push(member);
    else groups.push({ rack: member.rack, key: `${groups.length} ${member.rack}`, rows: hasRacks ? [member.rack, member] : [member] });
  }
  return groups;
}

function isWanted(member) {
  return (!filters.members.size || filters.members.has(member.state)) && hasWords(member.words);
}

/** Creates a member's row, or the heading row of a rack. */
function makeMember(member) {
  const { name } = member;
  if (!name) return make("tr", { role: "row", className: "rack" }, make("th", { role: "rowheader" }, member));
  const link = make("a", { className: "row", href: linkTo("member", name), tabIndex: -1 }, name);
  const cells = [make("span"), make("time"), "", "", ""].map((content) => make("td", { role: "cell" }, content));
  return make("tr", { role: "row" }, make("th", { role: "rowheader" }, link), ...cells);
}

function showRow(row, member) {
  if (!member.name || row.shown === member) return;
  row.shown = member;
  const [, state, since, address, distance, services] = row.children;
  setState(state.firstChild, ...MEMBER_STATES[member.state]);
  setSince(since.firstChild, member.since_ms);
  setText(address, member.address);
  setText(distance, member.name === overlay.member ? "here" : distanceText(member.distance_us));
  const bad = member.instances.filter((instance) => instance.status !== "passing");
  const marks = bad.map(({ status, service }) => make("span", { className: `state ${CHECK_STATES[status][0]}` }, service.name));
  const good = member.instances.filter((instance) => instance.status === "passing").map(({ service }) => service.name);
  services.replaceChildren(...marks, overlay.protocol ? member.tags.subscriptions ?? "" : good.join(", "));
  services.title = member.instances.map(({ service, status }) => `${service.name}: ${status}`).join("\n");
}

/**
 * Draws one mark per member, grouped by rack. Screen reader and keyboard users use the member list instead.
 */
function showPicture(found) {
  const picture = byId("racks");
  // Once shown, the overview stays visible.
  picture.hidden &&= sorted.length < PICTURE_MEMBERS_MIN;
  if (picture.hidden) return;
  const racks = Map.groupBy(sorted, (member) => member.rack);
  fill(picture, [...racks], ([rack]) => rack, makeRack, (element, [, members]) => {
    // Small racks sit side by side, and large racks stretch to fill the width.
    element.style.flex = `${members.length > RACK_WIDTH ? 1 : 0} 1 calc(${Math.min(members.length, RACK_WIDTH)} * var(--mark))`;
    if (isShownAs(element, members.flatMap((member) => [member, found.has(member)]))) return;
    const [name, marks] = element.children;
    setText(name.lastChild, members.length.toLocaleString("en"));
    fill(marks, members, (member) => member.name, () => make("i"), (mark, member) => {
      const className = `${MEMBER_STATES[member.state][0]}${found.has(member) ? "" : " other"}`;
      if (mark.className === className) return;
      mark.className = className;
      mark.title = `${member.name}: ${member.state}`;
    });
  });
}

function makeRack([rack]) {
  return make("div", {}, make("span", { className: "rack-name", title: rack }, make("b", {}, rack), make("small")), make("div", { className: "marks" }));
}

// Services and events

function showServices(services) {
  fillChips("service-states", CHECK_STATES, countBy(services, (service) => service.status), filters.services);
  const wordsOfInstance = ({ member, service }) => `${[service.name, service.id, ...service.tags].join("\n").toLowerCase()}\n${member.about}`;
  const isFound = ({ instances }) => !filters.words.length || instances.some((instance) => hasWords(wordsOfInstance(instance)));
  const found = services.filter((service) => (!filters.services.size || filters.services.has(service.status)) && isFound(service));
  showCount("service", found.length, services.length);
  const body = byId("service-rows").tBodies[0];
  fill(body, found, (service) => service.name, makeService, (row, { instances, passing, status, tags }) => {
    const [, state, others] = row.children;
    setState(state.firstChild, CHECK_STATES[status][0], `${passing} of ${instances.length}`);
    setText(others, [...tags].join(", "));
  });
  keepReachable(byId("service-rows"));
  const reason = overlay.protocol ? `The ${overlay.protocol} protocol has no services.` : "No member offers a service yet.";
  showNone("services", found.length ? "" : services.length ? "No matching services." : reason);
}

function makeService({ name }) {
  const link = make("a", { className: "row", href: linkTo("service", name), tabIndex: -1 }, name);
  const cells = [make("span"), ""].map((content) => make("td", { role: "cell" }, content));
  return make("tr", { role: "row" }, make("th", { role: "rowheader" }, link), ...cells);
}

function showLog() {
  const kinds = Object.fromEntries(Object.entries(KINDS).map(([kind, word]) => [kind, ["", word]]));
  fillChips("event-kinds", kinds, null, filters.events);
  if (overlay.run === null || performance.now() - logShownAt < LOG_PERIOD_MS) return;
  const isFound = (entry) => (!filters.events.size || filters.events.has(describe(entry).kind)) && hasWords(`${wordsOf(entry)}\n${overlay.members.get(entry.member)?.about}`);
  const found = overlay.log.filter(isFound);
  const list = byId("log");
  const newest = Number(list.firstElementChild?.entryKey ?? Infinity);
  const held = isInUse(list) ? found.filter((entry) => entry.number > newest).length : 0;
  byId("held").hidden = held === 0;
  setText(byId("held"), `${held} new`);
  if (held) return;
  logShownAt = performance.now();
  fillLog(list, found);
  keepReachable(list);
  showNone("events", found.length ? "" : overlay.log.length ? "No matching entries." : "Nothing has happened yet.");
}

// Helpers shared by all lists

function countBy(entries, keyOf) {
  const counts = {};
  for (const entry of entries) counts[keyOf(entry)] = (counts[keyOf(entry)] ?? 0) + 1;
  return counts;
}

/** Renders the filter buttons. `states` maps each state or kind to its colour and label. */
function fillChips(id, states, counts, chosen) {
  // Reserve space for the counts, so that the buttons do not move.
  const total = Object.values(counts ?? {}).reduce((sum, count) => sum + count, 0);
  byId(id).style.setProperty("--digits", Math.min(String(total).length, 3));
  const create = ([key]) => {
    const chip = make("button", { type: "button", className: "chip" }, make("b"), make("span"));
    chip.addEventListener("click", () => {
      if (!chosen.delete(key)) chosen.add(key);
      release();
    });
    return chip;
  };
  fill(byId(id), Object.entries(states), ([key]) => key, create, (chip, [key, [level, word]]) => {
    const count = counts?.[key] ?? 0;
    chip.ariaPressed = String(chosen.has(key));
    chip.firstChild.className = `state ${level}${count ? "" : " zero"}`;
    chip.firstChild.hidden = !counts;
    setText(chip.firstChild, count.toLocaleString("en"));
    setText(chip.lastChild, word);
  });
}

/** While a filter hides rows, the first column's heading shows how many match. */
function showCount(name, found, all) {
  setText(byId(`${name}-rows`).tHead.rows[0].cells[0], found === all ? name : `${found.toLocaleString("en")} of ${plural(all, name)}`);
}

function showNone(id, text) {
  const none = byId(id).querySelector(".none");
  none.hidden = !text;
  setText(none, text);
}

function hasWords(text) {
  return filters.words.every((word) => text.includes(word));
}

function isInUse(element) {
  return performance.now() - usedAt < IN_USE_MS && element.matches(":hover, :focus-within");
}

/** Redraws immediately, including lists that are frozen because they are in use. */
function release() {
  usedAt = logShownAt = -Infinity;
  draw();
}

// Keyboard navigation. Tab reaches one row per list, and the arrow keys move between rows.

const ROWS = "a.row";
const LISTS = { members: "member-rows", services: "service-rows", events: "log" };

/** Ensures that one row of the list is reachable with Tab. */
function keepReachable(list) {
  if (list.querySelector(`${ROWS}[tabindex="0"]`)) return;
  const first = list.querySelector(ROWS);
  if (first) first.tabIndex = 0;
}

function moveFocus(event) {
  const link = event.target.closest(ROWS);
  const list = link?.closest("table, ol, ul");
  const step = { ArrowDown: 1, ArrowUp: -1, PageDown: 15, PageUp: -15, Home: -Infinity, End: Infinity }[event.key];
  if (!list || !step) return;
  event.preventDefault();
  const rows = [...list.querySelectorAll(ROWS)];
  const number = Math.min(Math.max(rows.indexOf(link) + step, 0), rows.length - 1);
  rows[number].focus();
}

function onFocus({ target }) {
  if (!target.matches?.(ROWS)) return;
  for (const other of target.closest("table, ol, ul").querySelectorAll(`${ROWS}[tabindex="0"]`)) other.tabIndex = -1;
  target.tabIndex = 0;
}

function onKey(event) {
  usedAt = performance.now();
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (keysVisit) return moveFocus(event);
  if (event.target === byId("token")) return;
  const search = byId("search");
  if (event.key === "Escape") {
    if (opened && event.target !== search) closeDetail();
    else if (search.value) setSearch("");
    else document.activeElement.blur();
  } else if (event.target === search) {
    if (event.key === "ArrowDown" || event.key === "Enter") byId(LISTS[document.body.dataset.view]).querySelector(ROWS)?.focus();
  } else if (event.key === "/") {
    event.preventDefault();
    search.focus();
    search.select();
  } else if ("123".includes(event.key)) {
    const view = Object.keys(LISTS)[event.key - 1];
    chooseView(view);
    focusList(view);
  } else moveFocus(event);
}

function focusList(view) {
  byId(LISTS[view]).querySelector(`${ROWS}[tabindex="0"]`)?.focus();
}

function setSearch(text) {
  byId("search").value = text;
  filters.words = text.toLowerCase().split(/\s+/).filter(Boolean);
  release();
}

/** Selects the visible list on screens too narrow for all three. */
function chooseView(view) {
  document.body.dataset.view = view;
  for (const button of byId("views").children) button.ariaPressed = String(button.dataset.view === view);
}

/** Clicking a row opens it, unless text is being selected. Clicking a rack name searches for its members. */
function onClick({ target }) {
  const rack = target.closest(".rack-name");
  if (rack) setSearch(rack.title);
  const mark = target.closest("#racks i");
  if (mark) location.hash = linkTo("member", mark.entryKey);
  const row = target.closest("tr, #problems li");
  if (row && !target.closest("a") && getSelection().isCollapsed) row.querySelector(ROWS)?.click();
}

function start() {
  byId("member-rows").tHead.entryKey = HEAD.key;
  offerThemes();
  offerChoice();
  offerKeys();
  byId("json").href = addressOf("ui/state");
  const use = () => (usedAt = performance.now());
  for (const type of ["pointermove", "pointerdown", "wheel"]) document.addEventListener(type, use, { passive: true });
  document.addEventListener("keydown", onKey);
  document.addEventListener("focusin", onFocus);
  byId("main").addEventListener("click", onClick);
  byId("verdict").addEventListener("click", onClick);
  byId("search").addEventListener("input", ({ target }) => setSearch(target.value));
  byId("views").addEventListener("click", ({ target }) => target.dataset.view && chooseView(target.dataset.view));
  byId("close").addEventListener("click", closeDetail);
  byId("held").addEventListener("click", release);
  window.addEventListener("hashchange", followAddress);
  const onChange = (entries) => {
    addToHistory(entries);
    draw();
  };
  followOverlay(onChange);
  offerToken(() => {
    restartOverlay(onChange);
    followKeysAddress();
  });
  followAddress();
  keepTime();
  // Apply the updates that were deferred while a list was in use.
  setInterval(() => (isBehind ? draw() : showLog()), 1000);
}

start();
