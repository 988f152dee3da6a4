// Shows a request as a tree of its calls and of the lines that its servers printed meanwhile.

/** A longer list of calls or of output loses its middle, except for the calls that have failed. */
const STEPS_MAX = 12;
const DEPTH_MAX = 8;
const OUTPUT_LINES_MAX = 4;

function lookOf(call) {
  if (hasFailed(call)) return "bad";
  return call.outcome === "success" ? "good" : "warn";
}

/** The row of one call. Its bar shows its share of the time of `root`. */
function callRow(call, root, tag = "div") {
  const bar = make("i", { className: lookOf(call) });
  const share = (ns) => `${Math.min((100 * ns) / Math.max(root.ended - root.sent, 1), 100)}%`;
  Object.assign(bar.style, { left: share(call.sent - root.sent), width: share(call.ended - call.sent) });
  const way = call.server < 0 ? serverName(call.client) : `${serverName(call.client)} → ${serverName(call.server)}`;
  const time = make("button", { type: "button", className: "link", title: "Show it in the diagram" }, timeText(call.sent));
  time.addEventListener("click", () => showInDiagram(eventOf(call)));
  const took = call.ended > call.sent ? durationText(call.ended - call.sent) : "";
  return make(tag, { className: "call" },
    make("span", { className: "asked" }, make("span", { className: "soft" }, way), " ", make("code", { title: call.request }, shorten(call.request, 160))),
    make("span", { className: `result ${lookOf(call)}`, title: call.result }, shorten(resultOf(call), 160)),
    make("span", { className: "bar", ariaHidden: "true" }, bar),
    make("span", { className: "took" }, took),
    time);
}

/** The send of a request. If the trace has left it out, an event of its sender at about that time. */
function eventOf(call) {
  const line = model.lines[call.client] ?? [];
  const place = countBefore(line, (event) => model.at[event] < call.sent);
  const isSend = (event) => model.at[event] === call.sent && model.type[event] === "send" && model.peer[event] === call.server;
  return line.slice(place, place + 50).find(isSend) ?? line[place] ?? line.at(-1) ?? -1;
}

function outputRow({ event, isShared }) {
  const lines = model.text[event].split("\n");
  // The end of a stack trace names the error in Python, and its beginning does in most other languages.
  const kept = lines.length > OUTPUT_LINES_MAX ? [lines[0], `… ${lines.length - 2} more lines`, lines.at(-1)] : lines;
  const text = make("pre", {}, kept.map((line) => line.slice(0, 300)).join("\n"));
  const row = make("div", { className: "output" }, make("span", { className: "soft" }, `${serverName(model.server[event])} prints`), text);
  if (isShared) row.append(make("span", { className: "guess" }, "may belong to another request"));
  if (text.textContent !== model.text[event]) {
    const more = make("button", { type: "button", className: "link" }, "all");
    more.addEventListener("click", () => {
      text.textContent = model.text[event];
      more.remove();
    });
    row.append(more);
  }
  return row;
}

/** All that is shown below the row of a call. */
function branches(call, root, depth = 0) {
  const list = make("ul", { className: "tree" });
  const add = (...parts) => list.append(make("li", {}, ...parts));
  if (call.rivals) {
    const others = plural(call.rivals, "other request");
    add(make("span", { className: "guess" }, `a guess: ${serverName(call.client)} was also serving ${others}`));
  }
  if (causeOf(call)) add(make("span", { className: "cause" }, `↯ ${causeOf(call).text}`));
  const steps = [
    ...call.children.map((child) => ({ at: child.sent, child })),
    ...[...call.output, ...outputOfStore(call)].map((line) => ({ at: model.at[line.event], line })),
  ].sort((one, other) => one.at - other.at);
  let [omitted, failures] = [0, 0];
  steps.forEach(({ child, line }, place) => {
    const isAtEnd = place < STEPS_MAX / 2 || place >= steps.length - STEPS_MAX / 2;
    if (!isAtEnd && !(child && hasFailed(child) && (failures += 1) <= STEPS_MAX)) {
      omitted += 1;
      return;
    }
    if (omitted) add(make("span", { className: "soft" }, `… ${omitted} more`));
    omitted = 0;
    if (line) add(outputRow(line));
    else add(callRow(child, root), depth < DEPTH_MAX ? branches(child, root, depth + 1) : "…");
  });
  return list;
}

/** What a database printed during a call that failed. It serves many clients, so the lines may be others'. */
function outputOfStore(call) {
  if (call.canCall || call.server < 0 || call.received === null || !hasFailed(call)) return [];
  const events = outputOf[call.server];
  const before = (at) => countBefore(events, (event) => model.at[event] < at);
  return events.slice(before(call.received), before(call.left + 1)).map((event) => ({ event, isShared: true }));
}

/** A request with its explanation and its open tree. */
function requestCard(root, ...remarks) {
  const sentence = make("p", { className: "sentence" }, explain(root));
  return make("article", { className: lookOf(root) }, sentence, callRow(root, root), branches(root, root), ...remarks);
}

/** A request as one row. Its tree is built when it is opened. */
function foldedRequest(root) {
  const row = callRow(root, root, "summary");
  const count = treeOf(root).length - 1;
  if (count) row.firstChild.append(make("span", { className: root.isTroubled ? "bad" : "soft" }, ` ${plural(count, "call")}`));
  const details = make("details", {}, row);
  details.addEventListener("toggle", () => details.append(branches(root, root)), { once: true });
  return details;
}
