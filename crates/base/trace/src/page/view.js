// The view state: filters, scale, visible window and selection, and the resulting position of each event.

/** Event types that are filtered together. Each message kind is its own group, such as `kind:msg`. */
const GROUPS = [
  { name: "driver", label: "commands", types: ["command", "answer"] },
  { name: "note", label: "notes", types: ["note"] },
  { name: "stderr", label: "output", types: [] },
  { name: "state", label: "state changes", types: [] },
  { name: "repeat", label: "repeats", types: [] },
  { name: "aside", label: "outside the causal past", types: [] },
  { name: "link", label: "links", types: ["up", "down"] },
  { name: "life", label: "lifecycle", types: ["start", "crash", "stop", "pause", "resume"] },
  { name: "network", label: "network", types: ["drop", "partition", "heal"] },
];
/** Heartbeats: frequent messages that only show that the sender is alive. */
const QUIET_KINDS = model.kinds.filter((kind) => master < 0 && /^(ping|pong|hb|heart[-_]?beat|keep[-_]?alive)$/i.test(kind));
const GUTTER_PX_MAX = 150;
const AXIS_PX = 46;
const ROW_PX_MIN = 26;
const ROW_PX_MAX = 170;

const state = {
  scale: "order",
  /** The visible part of the scale: from, to. */
  from: 0,
  to: 1,
  /** The full extent of the scale, including a margin at both ends. */
  start: 0,
  end: 1,
  scroll: 0,
  width: 0,
  height: 0,
  gutter: 60,
  rowHeight: ROW_PX_MIN,
  hiddenGroups: new Set(),
  hiddenServers: new Set(),
  query: "",
  matches: [],
  isMatch: null,
  selected: -1,
  hovered: -1,
  /** Whether the causal past and future of the selected event are highlighted. */
  showsRelations: true,
  relations: null,
};

/** Derived from filters and scale. */
const shown = {
  /** Whether an event is shown. */
  event: new Uint8Array(model.count),
  /** The servers that are shown, and the row of each server (-1: none). */
  rows: [],
  rowOf: new Int32Array(model.servers.length),
  /** The position of each event on the scale, shown or not. */
  position: new Float64Array(model.count),
  /** The shown events from left to right: `sorted` has all of them, and `byRow` has them per row. */
  sorted: [],
  byRow: [],
  /**
   * Messages as {send, receive, left, right}, sorted by `left`. `receive` is -1 if lost. `reach` is the
   * running maximum of `right`.
   */
  arrows: [],
  reach: new Float64Array(0),
};

/** For each event of the evidence, how all events are related to it. */
const evidenceRelations = evidence.map(relationsTo);

/** The wrong answer, or -1. A missing answer has no causal past, so only a wrong one narrows the view. */
const wrongAnswer = model.type[evidence.at(-1)] === "answer" ? evidence.at(-1) : -1;

/**
 * Whether the wrong answer may have needed a message that is not in its causal past: one that was sent before
 * it, and either was for its server or has a word that the explanation quotes.
 */
function isMissed(send) {
  if (wrongAnswer < 0 || model.type[send] !== "send" || model.at[send] > model.at[wrongAnswer]) return false;
  if (model.receives.get(send)?.some((receive) => evidenceRelations.at(-1)[receive] === PAST)) return false;
  return model.peer[send] === model.server[wrongAnswer] || quotedWords.some((word) => model.text[send].includes(word));
}

const groupOf = model.type.map((type, event) => {
  if (isRepeat[event]) return "repeat";
  if (topicOf.get(event) === "state") return "state";
  const isAside = evidenceRelations.every((relations) => relations[event] !== PAST);
  if (model.kind[event] >= 0 && wrongAnswer >= 0 && isAside && !isMissed(model.cause[event] < 0 ? event : model.cause[event])) return "aside";
  if (model.kind[event] >= 0) return `kind:${kindName(event)}`;
  if (topicOf.get(event) === "stderr") return "stderr";
  return GROUPS.find((group) => group.types.includes(type)).name;
});

/** Recomputes `shown` after the filters or the scale have changed. */
function refresh() {
  shown.rows = model.servers.map((_, server) => server).filter((server) => !state.hiddenServers.has(server));
  shown.rowOf.fill(-1);
  shown.rows.forEach((server, row) => { shown.rowOf[server] = row; });
  for (let event = 0; event < model.count; event += 1) {
    const server = model.server[event];
    const isHere = server < 0 || shown.rowOf[server] >= 0;
    const isWanted = isHere && !state.hiddenGroups.has(groupOf[event]) && !model.isShownBySend[event];
    shown.event[event] = isWanted ? 1 : 0;
  }
  placeEvents();
  const byPosition = (one, other) => shown.position[one] - shown.position[other];
  shown.sorted = [...model.order].filter((event) => shown.event[event]).sort(byPosition);
  shown.byRow = shown.rows.map(() => []);
  for (const event of shown.sorted) {
    if (model.server[event] >= 0) shown.byRow[shown.rowOf[model.server[event]]].push(event);
  }
  findArrows();
}

function placeEvents() {
  if (state.scale === "time") {
    for (let event = 0; event < model.count; event += 1) shown.position[event] = model.at[event] - model.first;
    setScale(0, model.last - model.first);
    return;
  }
  let step = 0;
  for (const event of model.order) {
    // Hidden events take no room.
    shown.position[event] = step;
    if (shown.event[event]) step += 1;
  }
  setScale(0, Math.max(step - 1, 0));
}

/** Sets the extent of the scale, with a margin around the first and last event. */
function setScale(first, last) {
  const margin = Math.max((last - first) * 0.03, state.scale === "order" ? 1 : 1000);
  state.start = first - margin;
  state.end = last + margin;
}

function findArrows() {
  const arrows = [];
  for (const send of shown.sorted) {
    if (model.type[send] !== "send" || shown.rowOf[model.peer[send]] < 0) continue;
    const receives = model.receives.get(send);
    if (!receives) arrows.push(arrowOf(send, -1));
    for (const receive of receives ?? []) {
      if (shown.event[receive]) arrows.push(arrowOf(send, receive));
    }
  }
  arrows.sort((one, other) => one.left - other.left);
  shown.arrows = arrows;
  shown.reach = new Float64Array(arrows.length);
  arrows.reduce((reach, arrow, number) => (shown.reach[number] = Math.max(reach, arrow.right)), -Infinity);
}

function arrowOf(send, receive) {
  const drop = model.dropped[send];
  const from = shown.position[send];
  let to = from;
  if (receive >= 0) to = shown.position[receive];
  else if (drop >= 0) to = Math.max(from, shown.position[drop]);
  return { send, receive, from, to, left: Math.min(from, to), right: Math.max(from, to) };
}

/**
 * Binary search: the index of the first entry for which `isFar` holds. It must hold for all later entries
 * too.
 */
function firstWhere(list, isFar) {
  let low = 0;
  let high = list.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (isFar(list[middle])) high = middle;
    else low = middle + 1;
  }
  return low;
}

/** The arrows that overlap the visible window. `margin` is in units of the scale. */
function arrowsInWindow(margin) {
  const left = state.from - margin;
  const found = [];
  for (let number = firstWhere(shown.reach, (reach) => reach >= left); number < shown.arrows.length; number += 1) {
    const arrow = shown.arrows[number];
    if (arrow.left > state.to + margin) break;
    if (arrow.right >= left) found.push(arrow);
  }
  return found;
}

/** The visible part of a list of events that is sorted by position. */
function eventsInWindow(events, margin) {
  const begin = firstWhere(events, (event) => shown.position[event] >= state.from - margin);
  const end = firstWhere(events, (event) => shown.position[event] > state.to + margin);
  return events.slice(begin, end);
}

// Pixels

function unitsPerPixel() {
  return (state.to - state.from) / Math.max(state.width - state.gutter, 1);
}

function xOf(position) {
  return state.gutter + (position - state.from) / unitsPerPixel();
}

function positionAt(x) {
  return state.from + (x - state.gutter) * unitsPerPixel();
}

function yOfRow(row) {
  return AXIS_PX + (row + 0.5) * state.rowHeight - state.scroll;
}

function yOf(event) {
  return yOfRow(shown.rowOf[model.server[event]]);
}

function setSize(width, height) {
  state.width = width;
  state.height = height;
  const room = (height - AXIS_PX) / Math.max(shown.rows.length, 1);
  state.rowHeight = Math.min(Math.max(room, ROW_PX_MIN), ROW_PX_MAX);
  scrollTo(state.scroll);
}

function scrollTo(scroll) {
  const most = shown.rows.length * state.rowHeight - (state.height - AXIS_PX);
  state.scroll = Math.min(Math.max(scroll, 0), Math.max(most, 0));
}

// Moving the window

function setWindow(from, to) {
  const whole = state.end - state.start;
  const least = state.scale === "order" ? Math.min(4, whole) : Math.min(1000, whole);
  const span = Math.min(Math.max(to - from, least), whole);
  const middle = (from + to) / 2;
  state.from = Math.min(Math.max(middle - span / 2, state.start), state.end - span);
  state.to = state.from + span;
}

function fit() {
  setWindow(state.start, state.end);
}

/** Zooms around `x`. */
function zoom(factor, x = state.gutter + (state.width - state.gutter) / 2) {
  const fixed = positionAt(x);
  setWindow(fixed - (fixed - state.from) * factor, fixed + (state.to - fixed) * factor);
}

function pan(pixels) {
  const by = pixels * unitsPerPixel();
  setWindow(state.from + by, state.to + by);
}

/** Scrolls an event into view; `near` zooms in until its neighbours can be distinguished. */
function reveal(event, near = false) {
  const position = shown.position[event];
  const perEvent = (state.end - state.start) / Math.max(shown.sorted.length, 1);
  const span = near ? Math.min(state.to - state.from, perEvent * 60) : state.to - state.from;
  const margin = span * 0.08;
  if (near && span < state.to - state.from) setWindow(position - span / 2, position + span / 2);
  else if (position < state.from + margin || position > state.to - margin) setWindow(position - span / 2, position + span / 2);
  if (model.server[event] < 0 || shown.rowOf[model.server[event]] < 0) return;
  const y = yOf(event);
  if (y < AXIS_PX + state.rowHeight / 2) scrollTo(state.scroll + y - AXIS_PX - state.rowHeight / 2);
  if (y > state.height - state.rowHeight / 2) scrollTo(state.scroll + y - state.height + state.rowHeight / 2);
}

/** Applies `change` to the filters or scale, keeping the central event in view. */
function rearrange(change) {
  const wasWhole = state.to - state.from >= (state.end - state.start) * 0.999;
  const middle = nearestTo((state.from + state.to) / 2);
  const share = (state.to - state.from) / (state.end - state.start);
  change();
  refresh();
  setSize(state.width, state.height);
  const half = ((state.end - state.start) * share) / 2;
  if (wasWhole || middle < 0) fit();
  else setWindow(shown.position[middle] - half, shown.position[middle] + half);
}

function nearestTo(position, events = shown.sorted) {
  const after = firstWhere(events, (event) => shown.position[event] >= position);
  const candidates = [events[after - 1], events[after]].filter((event) => event !== undefined);
  const distance = (event) => Math.abs(shown.position[event] - position);
  return candidates.sort((one, other) => distance(one) - distance(other))[0] ?? -1;
}

// Selecting and searching

function select(event) {
  state.selected = event;
  const hasRelations = state.showsRelations && event >= 0 && model.place[event] && model.server[event] !== master;
  state.relations = hasRelations ? relationsTo(event) : null;
  if (hasRelations && event === failure) {
    for (const other of evidenceRelations) other.forEach((relation, each) => { if (relation === PAST) state.relations[each] = PAST; });
  }
  // Never fade the row of the master (the test driver): it shows the script, outside the causal order.
  if (hasRelations) for (const own of model.lines[master] ?? []) state.relations[own] = SELF;
}

/** The lower-case text of each event, built on the first search. */
let haystacks = null;

function search(query) {
  state.query = query.trim().toLowerCase();
  haystacks ??= model.at.map((_, event) => sentence(event).toLowerCase());
  const finds = (event) => shown.event[event] && haystacks[event].includes(state.query);
  state.matches = state.query ? [...model.order].filter(finds) : [];
  state.isMatch = state.query ? new Uint8Array(model.count) : null;
  for (const event of state.matches) state.isMatch[event] = 1;
}

/** The next or previous match, relative to the selected event. */
function nextMatch(direction) {
  if (!state.matches.length) return -1;
  const here = state.selected >= 0 ? shown.position[state.selected] : direction > 0 ? -Infinity : Infinity;
  const ahead = (event) => (shown.position[event] - here) * direction > 0;
  const inOrder = direction > 0 ? state.matches : [...state.matches].reverse();
  return inOrder.find(ahead) ?? inOrder[0];
}

/** The event that an arrow key moves the selection to. */
function neighbour(key) {
  if (state.selected < 0) return nearestTo(state.from + (state.to - state.from) / 2);
  const row = shown.rowOf[model.server[state.selected]] ?? 0;
  const position = shown.position[state.selected];
  if (key === "ArrowUp" || key === "ArrowDown") {
    const step = key === "ArrowUp" ? -1 : 1;
    for (let other = row + step; shown.byRow[other]; other += step) {
      if (shown.byRow[other].length) return nearestTo(position, shown.byRow[other]);
    }
    return -1;
  }
  const line = shown.byRow[row] ?? shown.sorted;
  const number = line.indexOf(state.selected);
  return line[number + (key === "ArrowLeft" ? -1 : 1)] ?? -1;
}
