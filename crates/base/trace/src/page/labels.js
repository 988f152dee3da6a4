// Labels in the diagram, the axis and the column of server names.

const MESSAGE_WORDS_MAX = 200;
/** The side of a cell in the grid on which labels reserve their space. */
const CELL_PX = 4;

/** Writes the text of commands, answers and notes beside their marks, where there is room. */
function writeWords(pen, row, events, taken) {
  pen.textAlign = "left";
  // Label the failure first, so that no other label takes its space.
  for (const event of events.includes(failure) ? [failure, ...events] : events) {
    const type = model.type[event];
    if (!["command", "answer", "note"].includes(type) || state.rowHeight < 40) continue;
    const isBelow = type !== "command";
    const text = (type === "answer" ? "→ " : "") + shorten(bodyOf(model.text[event]) ?? model.text[event], 34);
    pen.font = type === "command" || event === failure ? BOLD : SMALL;
    const width = pen.measureText(text).width;
    const left = xOf(shown.position[event]) - 4;
    // The failure is often the last event, so keep its label inside the diagram.
    const x = event === failure && left < state.width ? Math.min(left, state.width - width - 8) : left;
    const y = yOfRow(row) + (isBelow ? 19 : -11) + (event === failure ? 14 : 0);
    if (!takePlace(taken, x + width / 2, y, width + 8, 0)) continue;
    const isDim = state.relations && state.relations[event] === UNRELATED;
    const colour = event === failure ? colours.lost : type === "command" ? colours.ink : colours.soft;
    writeOver(pen, text, x, y, colour, isDim ? 0.3 : 1);
  }
}

/** The type and the fields of a Maelstrom request or reply, without its envelope; undefined for any other text. */
function bodyOf(text) {
  try {
    const { type, msg_id, in_reply_to, ...fields } = isSystem && text.startsWith("{") && JSON.parse(text).body;
    const words = Object.entries(fields).map(([name, value]) => `${name}=${JSON.stringify(value).replaceAll('"', "")}`);
    return typeof type === "string" ? [type, ...words].join(" ") : undefined;
  } catch {
    return undefined;
  }
}

/** Writes the contents of messages along their arrows. Rare kinds that arrived have the first choice of room. */
function writeMessages(pen, arrows, taken) {
  pen.font = SMALL;
  pen.textAlign = "center";
  const counts = new Map();
  for (const { send } of arrows) counts.set(model.kind[send], (counts.get(model.kind[send]) ?? 0) + 1);
  const rank = ({ send, receive }) => counts.get(model.kind[send]) + (receive < 0 ? arrows.length : 0);
  const related = arrows.filter((arrow) => relationOfArrow(arrow) !== UNRELATED);
  for (const arrow of related.sort((one, other) => rank(one) - rank(other)).slice(0, MESSAGE_WORDS_MAX)) {
    const { x1, y1, x2, y2 } = pointsOf(arrow);
    const [x, y, angle] = [(x1 + x2) / 2, (y1 + y2) / 2, Math.atan2(y2 - y1, x2 - x1) + (x2 < x1 ? Math.PI : 0)];
    const room = Math.floor(Math.hypot(x2 - x1, y2 - y1) / 6);
    const text = [room, room - 6, 11].map((most) => labelOf(arrow.send, Math.max(most, 11)))
      .find((label) => takePlace(taken, x, y, pen.measureText(label).width, angle, 4));
    if (!text) continue;
    pen.save();
    pen.translate(x, y);
    pen.rotate(angle);
    writeOver(pen, text, 0, -4, colours[arrow.receive < 0 ? "lost" : kindColours[model.kind[arrow.send]]], 1);
    pen.restore();
  }
}

/** A message in few characters: its number of copies, its kind, and its contents without JSON's punctuation. */
function labelOf(send, most) {
  const kind = kindName(send);
  const contents = model.text[send].replace(/"\w+": ?"([^"]*)",?/, (field, value) => (value === kind ? "" : field))
    .replace(/"from": ?\d+,/, "").replace(/": ?/g, "=").replace(/["{}]/g, "");
  const count = copies.has(send) ? `×${copies.get(send)} ` : "";
  // A route has `N` where its request has an id.
  const stem = model.story ? kind.replace(/^(\w+ \/).*/, "$1") : kind;
  const hasKind = contents.toLowerCase().startsWith(stem.toLowerCase());
  return shorten(count + (hasKind ? contents : `${kind} ${contents}`.trim()), Math.min(most, 60));
}

/** Reserves space for a label whose baseline is `lift` above a line through (x, y). Returns false if it is occupied. */
function takePlace(taken, x, y, width, angle, lift = 0) {
  const [cos, sin] = [Math.cos(angle), Math.sin(angle)];
  const cells = [];
  for (let along = -width / 2; along <= width / 2; along += CELL_PX) {
    for (const above of [lift + 1, lift + 4, lift + 7]) {
      const [column, row] = [x + along * cos + above * sin, y + along * sin - above * cos];
      const cell = Math.floor(column / CELL_PX) * 4096 + Math.floor(row / CELL_PX);
      if (taken.has(cell)) return false;
      cells.push(cell);
    }
  }
  cells.forEach((cell) => taken.add(cell));
  return true;
}

function writeOver(pen, text, x, y, colour, alpha) {
  pen.globalAlpha = alpha;
  pen.lineWidth = 3;
  pen.lineJoin = "round";
  pen.strokeStyle = colours.panel;
  pen.strokeText(text, x, y);
  pen.fillStyle = colour;
  pen.fillText(text, x, y);
  pen.globalAlpha = 1;
}

function shorten(text, most) {
  const line = text.replace(/\s+/g, " ");
  return line.length > most ? `${line.slice(0, most - 1)}…` : line;
}

// Axis and gutter

function drawAxis(pen) {
  pen.fillStyle = colours.panel;
  pen.fillRect(0, 0, state.width, AXIS_PX);
  pen.strokeStyle = colours.edge;
  pen.lineWidth = 1;
  pen.beginPath();
  pen.moveTo(0, AXIS_PX + 0.5);
  pen.lineTo(state.width, AXIS_PX + 0.5);
  pen.stroke();
  pen.font = SMALL;
  pen.textAlign = "center";
  for (const [position, text] of ticks()) {
    const x = xOf(position);
    if (x < state.gutter + 24) continue;
    pen.fillStyle = colours.soft;
    pen.fillText(text, x, AXIS_PX - 10);
    pen.fillRect(x, AXIS_PX - 5, 1, 5);
  }
  writeCaptions(pen);
}

/**
 * The positions and labels of the axis ticks. On the "order" scale, which gives each event one step, a label
 * is the time of the event at that step.
 */
function ticks() {
  const room = (state.width - state.gutter) / 110;
  if (state.scale === "time") {
    const step = roundStep((state.to - state.from) / room);
    const digits = Math.min(Math.max(Math.ceil(-Math.log10(step / 1e9)), 0), 9);
    const first = Math.ceil(Math.max(state.from, 0) / step);
    const last = Math.floor(state.to / step);
    return range(first, last).map((number) => [number * step, timeText(model.first + number * step, digits)]);
  }
  const step = Math.max(Math.round((state.to - state.from) / room), 1);
  const first = Math.max(Math.ceil(state.from / step), 0);
  const last = Math.min(Math.floor(state.to / step), Math.floor((shown.sorted.length - 1) / step));
  return range(first, last).map((number) => [number * step, timeText(model.at[shown.sorted[number * step]])]);
}

function range(first, last) {
  return Array.from({ length: Math.max(last - first + 1, 0) }, (_, number) => first + number);
}

/** Rounds `least` up to 1, 2 or 5 times a power of ten. */
function roundStep(least) {
  const power = 10 ** Math.floor(Math.log10(Math.max(least, 1)));
  return [1, 2, 5, 10].map((times) => times * power).find((step) => step >= least);
}

/** Writes above the axis which servers each partition separates. */
function writeCaptions(pen) {
  if (state.hiddenGroups.has("network")) return;
  pen.save();
  pen.beginPath();
  pen.rect(state.gutter, 0, state.width, AXIS_PX);
  pen.clip();
  pen.font = SMALL;
  pen.textAlign = "left";
  let free = -Infinity;
  for (const cut of model.partitions) {
    const [left, right] = spanOf(cut.event, cut.heal);
    const begin = Math.max(left, state.gutter) + 4;
    if (right < state.gutter + 8 || left > state.width || begin < free) continue;
    const text = captionOf(cut);
    pen.fillStyle = colours.cut;
    pen.fillText(text, begin, 14);
    free = begin + pen.measureText(text).width + 10;
  }
  pen.restore();
}

function captionOf(cut) {
  const names = (servers) => shorten(servers.map(serverName).join(" "), 30);
  return cut.bothWays ? `${names(cut.from)}  ✕  ${names(cut.to)}` : `${names(cut.from)} cannot reach ${names(cut.to)}`;
}

function drawGutter(pen, rows) {
  pen.fillStyle = colours.panel;
  pen.fillRect(0, AXIS_PX + 1, state.gutter, state.height);
  pen.fillStyle = colours.edge;
  pen.fillRect(state.gutter - 1, 0, 1, state.height);
  pen.font = BOLD;
  pen.textAlign = "right";
  pen.save();
  pen.beginPath();
  pen.rect(0, AXIS_PX, state.gutter - 6, state.height);
  pen.clip();
  for (const row of rows) {
    const isOwn = state.selected >= 0 && model.server[state.selected] === shown.rows[row];
    pen.fillStyle = isOwn ? colours.accent : colours.ink;
    pen.fillText(serverName(shown.rows[row]), state.gutter - 12, yOfRow(row) + 4, state.gutter - 20);
  }
  pen.restore();
  drawScrollbar(pen);
  pen.font = SMALL;
  pen.fillStyle = colours.soft;
  pen.fillText("server", state.gutter - 12, AXIS_PX - 10);
}

/** Draws a scrollbar if not all rows fit. */
function drawScrollbar(pen) {
  const room = state.height - AXIS_PX;
  const whole = shown.rows.length * state.rowHeight;
  if (whole <= room + 1) return;
  pen.fillStyle = colours.line;
  pen.fillRect(state.width - 6, AXIS_PX + (state.scroll / whole) * room, 4, (room / whole) * room);
}
