// The page for stepping through a simulated run. The selected event marks the current step. Later events are
// faded, and the table below the diagram shows each server's state at that step. steps/fates.js handles the
// messages in flight.
//
// Dropping or delaying a message loads the page of the modified run (`rerun`). Its URL contains all
// parameters and edits, so it can be shared.

const stepping = model.steps;

/**
 * The steps as {event, end}, the first and last event. A step is one input to a server and everything
 * that the input immediately causes on that server.
 */
const steps = findSteps();

function findSteps() {
  const { inputs } = model;
  const isOfNetwork = ["crash", "stop", "pause", "resume", "partition", "heal"];
  const begins = (event) => {
    if (inputs.has(event) || isOfNetwork.includes(model.type[event])) return true;
    // If whole servers are simulated, inputs are unknown, so a step is one server's events at one timestamp.
    return !inputs.size && (!event || model.at[event] !== model.at[event - 1] || model.server[event] !== model.server[event - 1]);
  };
  const found = [];
  for (let event = 0; event < model.count; event += 1) {
    const isLate = model.type[event] === "drop" && model.at[event] !== model.at[found.at(-1)?.event];
    if (!found.length || isLate || begins(event)) found.push({ event, end: event });
    found.at(-1).end = event;
  }
  return found;
}

/** The number of the step to which an event belongs; -1 before the first one. */
function stepOf(event) {
  return event < 0 ? -1 : firstWhere(steps, (step) => step.event > event) - 1;
}

/** The last event of the current step. */
function present() {
  return steps[stepOf(state.selected)]?.end ?? -1;
}

/** The next step in this direction that passes the filters, or -1. */
function nextStep(direction) {
  let number = stepOf(state.selected) + direction;
  while (steps[number] && !shown.event[steps[number].event]) number += direction;
  return steps[number] ? number : -1;
}

function go(direction) {
  const number = nextStep(direction);
  if (number >= 0) choose(steps[number].event);
}

const goToFirst = () => choose(steps.find((step) => shown.event[step.event])?.event ?? -1);
const goToLast = () => choose(steps.findLast((step) => shown.event[step.event])?.event ?? -1);

// Controls

function buildStepper() {
  const button = (id, word, title, onclick) => make("button", { type: "button", id, title, onclick }, word);
  const bar = make("div", { id: "stepper", role: "toolbar", ariaLabel: "Steps" },
    make("span", { className: "group" },
      button("step-first", "«", "To the first step (Home)", goToFirst),
      button("step-back", "‹ back", "One step back (←)", () => go(-1)),
      button("step-next", "forward ›", "One step forward (→)", () => go(1)),
      button("step-last", "»", "To the last step (End)", goToLast)),
    make("span", { id: "step-where", className: "where" }),
    make("label", { title: "Colour what may have caused the selected event, and what it may have caused (c)" },
      make("input", { type: "checkbox", id: "causes", onchange: toggleCauses }), "causes"));
  byId("stage").prepend(make("div", { id: "verdict" }, ...verdictParts()), bar);
  byId("overview").after(make("section", { id: "states", tabIndex: 0, ariaLabel: "States of the servers" }));
  const help = byId("help").querySelector("tbody");
  const keys = [["→ ←", "one step forward or back"], ["x", "drop the message that arrives next"], ["d", "delay it"],
    ["u", "undo the last change"], ["c", "colour causes and effects"]];
  help.prepend(...keys.map(([key, what]) => make("tr", {}, make("th", { scope: "row" }, make("kbd", {}, key)), make("td", {}, what))));
}

function verdictParts() {
  const { look, text } = stepping.verdict;
  const jump = make("button", { type: "button", onclick: goToLast }, "show where");
  return [make("span", { className: `state ${look}` }, text), ...(look === "good" ? [] : [jump])];
}

function toggleCauses() {
  state.showsRelations = !state.showsRelations;
  byId("causes").checked = state.showsRelations;
  choose(state.selected);
}

function showWhere() {
  const number = stepOf(state.selected);
  const words = number < 0 ? "before the first step" : `${timeText(model.at[steps[number].event])}: ${sentence(steps[number].event)}`;
  byId("step-where").textContent = `${(number + 1).toLocaleString("en")} of ${steps.length.toLocaleString("en")} · ${shorten(words, 160)}`;
  byId("step-back").disabled = byId("step-first").disabled = nextStep(-1) < 0;
  byId("step-next").disabled = byId("step-last").disabled = nextStep(1) < 0;
}

/** Draws a line after the current step, and fades everything after it. */
function drawPresent(pen) {
  const event = present();
  if (event < 0) return;
  const last = shown.sorted.findLast((other) => other <= event);
  if (last === undefined) return;
  const x = xOf(shown.position[last] + (state.scale === "order" ? 0.5 : 0)) + (state.scale === "order" ? 0 : 5);
  pen.globalAlpha = 0.55;
  pen.fillStyle = colours.panel;
  pen.fillRect(x, AXIS_PX, state.width - x, state.height);
  pen.globalAlpha = 1;
  pen.fillStyle = colours.accent;
  pen.fillRect(x - 1, AXIS_PX, 2, state.height);
}

// States

/** Each server's state changes in order, as {event, rows}. `rows` is a Map from names to values. */
const stateChanges = model.servers.map(() => []);
for (const { event, server, rows } of stepping.states) {
  const entries = rows.map(([row, value]) => [stepping.words[row], stepping.words[value]]);
  stateChanges[model.servers.indexOf(server)].push({ event, rows: new Map(entries) });
}

function showStates() {
  const now = present();
  const begin = steps[stepOf(state.selected)]?.event ?? -1;
  const tables = new Map();
  model.servers.forEach((_, server) => {
    const changes = stateChanges[server];
    if (!changes.length || shown.rowOf[server] < 0) return;
    // Different kinds of servers have different state fields, so each kind gets its own table.
    const names = [...changes.find((change) => change.rows.size)?.rows.keys() ?? []];
    const next = firstWhere(changes, (change) => change.event > now);
    const [before, current] = [changes[firstWhere(changes, (change) => change.event >= begin) - 1], changes[next - 1]];
    const key = names.join("\n");
    if (!tables.has(key)) tables.set(key, { names, columns: [] });
    tables.get(key).columns.push({ server, current, before, acts: model.server[begin] === server });
  });
  byId("states").hidden = !tables.size;
  byId("states").replaceChildren(...[...tables.values()].filter(({ names }) => names.length).map(stateTable));
}

function stateTable({ names, columns }) {
  const heads = columns.map(({ server, acts }) => make("th", { scope: "col", className: acts ? "acts" : "" }, serverWord(server)));
  const rows = names.map((name) => make("tr", {}, make("th", { scope: "row" }, name), ...columns.map((column) => stateCell(name, column))));
  const table = make("table", {}, make("thead", {}, make("tr", {}, make("th"), ...heads)), make("tbody", {}, ...rows));
  // Below this width the table scrolls.
  table.style.minWidth = `${120 + 130 * columns.length}px`;
  return table;
}

function stateCell(name, { current, before }) {
  const value = current?.rows.get(name);
  if (value === undefined) return make("td", { className: "gone" }, current ? "down" : "");
  const hasChanged = value !== before?.rows.get(name);
  return make("td", { className: hasChanged ? "changed" : "" }, value);
}

// URLs

/** The path and the query of the run with these edits and parameters. */
function addressOf(edits, plan = Object.fromEntries(stepping.plan)) {
  const query = new URLSearchParams(plan);
  if (edits.length) query.set("edits", edits.map((edit) => `${edit.id}:${edit.delay_ms ?? "drop"}`).join(","));
  // Commas and colons need no escape in a query.
  return `/${encodeURIComponent(stepping.scenario)}?${query.toString().replaceAll("%2C", ",").replaceAll("%3A", ":")}`;
}

/** Loads that run, and selects `event`. */
function rerun(edits, event, plan) {
  // A run with other parameters has other events, so only the filters suit it.
  const fragment = plan ? fragmentOfView(0).replace(/&window=[^&]*/, "") : fragmentOfView(event);
  const address = addressOf(edits, plan);
  const isSameRun = address === window.location.pathname + window.location.search;
  window.location.assign(address + fragment);
  if (isSameRun) window.location.reload();
}

/** The number of events that are visible initially. */
const STEPS_AT_FIRST = 60;

function addViewParts() {
  viewParts.causes = { read: () => [String(state.showsRelations)], write: toggleCauses };
  viewParts.theme = { read: () => [byId("theme").textContent === "light" ? "dark" : "light"], write: () => byId("theme").click() };
  viewParts.delay = { read: () => [byId("delay-by").value], write: ([ms]) => { if (DELAYS_MS.includes(Number(ms))) byId("delay-by").value = ms; } };
}

function follow() {
  showWhere();
  showStates();
  showFates();
}

function startSteps() {
  buildStepper();
  buildFates();
  overlays.push(drawPresent);
  followers.push(follow);
  Object.assign(CANVAS_KEYS, { ArrowRight: () => go(1), ArrowLeft: () => go(-1), Home: goToFirst, End: goToLast });
  Object.assign(PAGE_KEYS, { ArrowRight: () => go(1), ArrowLeft: () => go(-1), Home: goToFirst, End: goToLast, c: toggleCauses });
  Object.assign(PAGE_KEYS, { x: () => dropNext(), d: () => delayNext(), u: () => undoLast() });
  addViewParts();
  state.showsRelations = false;
  // Zoom in on a long run, so that it is readable.
  if (shown.sorted.length > 1.5 * STEPS_AT_FIRST) setWindow(state.start, state.start + STEPS_AT_FIRST);
  goToFirst();
}
