// The status page of a box (server process). The box sends its status every second (/events), with its
// problems. This script adds warnings about recent traffic.

/** The window over which rates are averaged. */
const RATE_MS = 10_000;
/** Drops and refusals count as a problem for this long. */
const RECENT_MS = 60_000;
/** Send queues larger than this are reported. */
const QUEUED_BYTES_MAX = 16 * 1024 * 1024;
/** The grace period after startup, while a box is still connecting to the others. */
const START_MS = 5000;
/** If no status arrives for this long, the box itself may be one of the failures that its logs survive. */
const FRESH_MS = 1500;

/** The configured boxes, by address. */
let boxes = new Map();
/** The statuses of the last minute, oldest first. */
let past = [];
/** Whether the last status is recent, and the timer that ends this. */
let isFresh = false;
let freshTimer = 0;

function remember(status) {
  // Counters start at 0 again after a restart.
  if (past.length && status.uptime_ms < past.at(-1).uptime_ms) past = [];
  past.push(status);
  while (past[0].uptime_ms < status.uptime_ms - RECENT_MS) past.shift();
}

// Rates

/** The increase of a counter in the last `ms`, or 0 if it decreased. `find` extracts it from a status. */
function growth(find, ms) {
  const now = past.at(-1);
  const before = past.find((status) => status.uptime_ms >= now.uptime_ms - ms) ?? now;
  const grown = (find(now) ?? 0) - (find(before) ?? find(now) ?? 0);
  return { grown: Math.max(grown, 0), seconds: (now.uptime_ms - before.uptime_ms) / 1000 };
}

/** The increase per second as text. Empty if there was no increase. */
function rateText(find, asText = (number) => number.toLocaleString("en", { maximumSignificantDigits: 3 })) {
  const { grown, seconds } = growth(find, RATE_MS);
  return grown > 0 && seconds > 0 ? ` +${asText(grown / seconds)}/s` : "";
}

function bytes(count) {
  const units = ["bytes", "kB", "MB", "GB"];
  const power = Math.min(Math.floor(Math.log10(Math.max(count, 1)) / 3), units.length - 1);
  return `${(count / 1000 ** power).toLocaleString("en", { maximumSignificantDigits: 3 })} ${units[power]}`;
}

// Problems

/**
 * All problems, worst first, as {level, what, why, key}. A problem keeps the same key while it lasts.
 */
function findProblems(status) {
  const found = [];
  const add = (level, what, why, key = what) => found.push({ level, what, why, key });
  // List symptoms before their causes.
  const level = status.uptime_ms < START_MS ? "warn" : "bad";
  // `checkBox` says more about links than the report does.
  for (const { text } of status.problems.filter((problem) => problem.kind !== "link")) {
    const [what, ...why] = text.split(": ");
    add(level, what, why.join(": "), text);
  }
  for (const { text } of status.warnings) {
    const [what, ...why] = text.split(": ");
    add("warn", what, why.join(": "), text);
  }
  status.boxes.forEach((box) => checkBox(box, status, add));
  checkTraffic(status, add);
  return found.sort((one, other) => (other.level === "bad") - (one.level === "bad"));
}

function checkBox(box, status, add) {
  const agents = boxes.get(box.address)?.agents ?? [];
  const there = agents.length ? ` Agents: ${agents.join(", ")}.` : "";
  const since = `for ${duration(box.state === "suspected" ? box.silent_ms : box.since_ms)}`;
  if (box.state === "suspected") {
    const why = `It is frozen or overloaded, or the network is partitioned. Messages to it are queued.${there}`;
    add("bad", `${box.address} has been silent ${since}`, why, `${box.address} is silent`);
  }
  if (box.state === "absent") {
    const isEarly = status.uptime_ms < START_MS;
    const why = `It is down or unreachable. Messages to it are lost.${there}`;
    add(isEarly ? "warn" : "bad", `${box.address} has been absent ${since}`, why, `${box.address} is absent`);
  }
}

function checkTraffic(status, add) {
  const minute = (name) => growth((from) => from[name], RECENT_MS).grown;
  if (status.bytes_queued > QUEUED_BYTES_MAX) {
    add("warn", `${bytes(status.bytes_queued)} are queued for other boxes`, "A box or the network is too slow.", "large send queue");
  }
  const dropped = minute("frames_dropped");
  if (dropped && status.uptime_ms > RECENT_MS) {
    add("warn", `${plural(dropped, "message")} dropped in the last minute`, "The link was down, the agent was missing, or a queue was full.", "messages dropped");
  }
  const refused = REFUSALS.reduce((sum, [name]) => sum + minute(name), 0);
  if (refused) add("warn", `${plural(refused, "connection")} refused in the last minute`, "See Traffic below for the reasons.", "connections refused");
  if (minute("frames_lost_on_purpose")) {
    add("warn", "Messages are being dropped by fault injection", "See `loss` in the configuration or on the command line.");
  }
}

// The page

const REFUSALS = [
  ["connections_refused", "refused: too many"],
  ["connections_overloaded", "closed: too slow to read"],
  ["connections_unreadable", "closed: not understood"],
  ["handshakes_failed", "closed: no TLS handshake"],
  ["links_dropped", "links dropped: queue full"],
];
/** The first two counters are always shown, the others only if they are not zero. */
const TRAFFIC = [
  ["bytes_queued", "queued for other boxes", bytes],
  ["frames_dropped", "messages dropped"],
  ["frames_lost_on_purpose", "messages dropped by fault injection"],
  ...REFUSALS,
];
const STATES = { alive: ["good", "up"], suspected: ["bad", "silent"], absent: ["bad", "absent"] };

function show(status) {
  byId("main").hidden = false;
  setText(byId("title"), status.box);
  setText(byId("summary"), `up for ${duration(status.uptime_ms)} · ${plural(status.agents.length, "agent")}`);
  showProblems(findProblems(status), status);
  const own = { address: status.box, state: "alive", since_ms: status.uptime_ms, isOwn: true };
  const others = [own, ...status.boxes].sort(byName((box) => box.address));
  fill(byId("boxes"), others, (box) => box.address, makeBox, showBox);
  showLogs(status);
  showTraffic(status);
  byId("agents-section").hidden = !status.agents.length;
  fill(byId("agents"), status.agents, (agent) => agent.id, makeAgent, showAgent);
}

/** The problems last announced to screen readers. */
let spoken = null;

function showProblems(problems, status) {
  const level = problems[0]?.level ?? "good";
  const others = status.boxes.length;
  const well = others ? `All is well: ${others === 1 ? "the other box answers" : `all ${others} other boxes answer`}` : "All is well";
  const title = problems.length ? plural(problems.length, "problem") : well;
  setText(byId("verdict-title"), title);
  byId("verdict").className = level;
  fill(byId("problems"), problems, (problem) => problem.key, () => make("li", {}, make("b"), make("p")), (item, problem) => {
    item.className = problem.level;
    setText(item.firstChild, problem.what);
    setText(item.lastChild, problem.why);
  });
  document.title = problems.length ? `(${problems.length}) ${status.box}` : status.box;
  setIcon(level);
  // Announce only changes in the problems, because the page itself updates every second.
  const keys = problems.map((problem) => problem.key).join(". ");
  if (keys !== spoken) setText(byId("spoken"), keys ? `${title}: ${keys}` : title);
  spoken = keys;
}

function makeBox() {
  return make("tr", {}, make("td"), make("td", {}, make("span"), " ", make("span", { className: "soft" })), make("td"));
}

function showBox(row, box) {
  const [name, state, agents] = row.children;
  const known = boxes.get(box.address);
  setLink(name, box.address, box.isOwn ? null : known?.page, box.isOwn ? " (this one)" : "");
  const [level, word] = STATES[box.state];
  setState(state.firstChild, level, word);
  setText(state.lastChild, duration(box.state === "suspected" ? box.silent_ms : box.since_ms));
  setText(agents, known?.agents.join(", ") ?? "");
}

/** The address of the box that hosts an agent. */
function placeOf(agent) {
  return [...boxes.values()].find((box) => box.agents.includes(agent))?.address;
}

function showLogs(status) {
  const members = status.agents.filter((agent) => agent.log);
  byId("logs-section").hidden = !members.length;
  fill(byId("logs"), members, (agent) => agent.id, makeLog, showLog);
}

function makeLog() {
  const head = ["member", "box", "state", "behind by"].map((name) => make("th", { scope: "col" }, name));
  const table = make("table", { className: "wide" }, make("thead", {}, make("tr", {}, ...head)), make("tbody"));
  return make("div", { className: "log" }, make("p", {}, make("span"), " ", make("span", { className: "soft" })), table);
}

function showLog(element, agent) {
  const log = agent.log;
  const [line, table] = element.children;
  setState(line.firstChild, log.leader ? "good" : "bad", log.leader ? `${log.leader} leads` : "no leader");
  const changing = log.changing ? ", members are being changed" : "";
  const failsWrites = ({ kind, text }) => kind === "writes" && text.startsWith(`${agent.id} `);
  const isKnown = isFresh && log.leader && log.failure_tolerance !== undefined && !past.at(-1).problems.some(failsWrites);
  const spare = isKnown ? `, survives ${plural(log.failure_tolerance, "more failure")}` : "";
  const role = log.role === "leader" ? "" : `, ${agent.id} is ${log.role}`;
  setText(line.lastChild, `term ${log.term}, ${plural(log.committed, "entry", "entries")} committed${role}${changing}${spare}`);
  const make4 = () => make("tr", {}, make("td"), make("td"), make("td", {}, make("span")), make("td", { className: "number" }));
  const members = [...log.members].sort(byName((member) => member.name));
  fill(table.tBodies[0], members, (member) => member.name, make4, (row, member) => showMember(row, member, log));
}

function showMember(row, member, log) {
  const [name, at, state, behind] = row.children;
  const on = placeOf(member.name);
  setText(name, member.name);
  setLink(at, on ?? "", boxes.get(on)?.page);
  const role = member.name === log.leader ? "leader" : member.votes ? "voter" : "no vote";
  setState(state.firstChild, member.reachable ? "good" : "bad", member.reachable ? role : "no answer");
  // Only the leader knows the other members' progress.
  const missing = log.last - member.stored;
  setText(behind, member.stored === undefined ? "" : missing > 0 ? plural(missing, "entry", "entries") : "up to date");
}

function showTraffic(status) {
  const shown = TRAFFIC.filter(([name], number) => number < 2 || status[name]);
  const entry = ([name, label, asText]) => ({ label, find: (from) => from[name], asText });
  showNumbers(byId("traffic"), shown.map(entry), status);
}

/** Fills a list with numbers and their rates: {label, find, asText}. */
function showNumbers(list, entries, status) {
  const create = () => make("div", {}, make("dt"), make("dd", {}, make("span"), make("small")));
  fill(list, entries, (entry) => entry.label, create, (element, { label, find, asText }) => {
    const [name, value] = element.children;
    const count = find(status) ?? 0;
    setText(name, label);
    setText(value.firstChild, asText ? asText(count) : count.toLocaleString("en"));
    setText(value.lastChild, asText ? "" : rateText(find));
  });
}

function makeAgent() {
  const parts = ["says", "soft", "zeros"].map((className) => make("p", { className }));
  const numbers = make("dl", { className: "numbers" });
  return make("article", { className: "agent" }, make("h3"), make("span", { className: "soft" }), " ", make("span"), parts[0], parts[1], numbers, parts[2]);
}

function showAgent(element, agent) {
  const [name, kind, state, says, ports, numbers, zeros] = element.children;
  setText(name, agent.id);
  setText(kind, agent.type);
  const [level, word] = agent.trouble ? ["bad", "failed"] : agent.started ? ["good", "running"] : ["warn", "starting"];
  setState(state, level, word);
  setText(says, agent.about ?? "");
  says.hidden = !agent.about;
  const lines = (agent.ports ?? []).map((port) => `${port.at ?? "a port that is not open yet"}: ${port.carries}, ${plural(port.connections, "connection")}`);
  if (agent.dialled) lines.push(`${plural(agent.dialled, "connection")} to others`);
  setText(ports, lines.join(" · "));
  ports.hidden = !lines.length;
  const names = Object.keys(agent.counters);
  const find = (counter) => (from) => from.agents.find((other) => other.id === agent.id)?.counters[counter];
  const entries = names.filter((counter) => agent.counters[counter]).map((counter) => ({ label: counter.replaceAll("_", " "), find: find(counter) }));
  showNumbers(numbers, entries, past.at(-1));
  const idle = names.filter((counter) => !agent.counters[counter]).map((counter) => counter.replaceAll("_", " "));
  setText(zeros, idle.length ? `0: ${idle.join(", ")}` : "");
  zeros.hidden = !idle.length;
}

/** Shows `text`, as a link if there is an address, followed by `more`. */
function setLink(element, text, address, more = "") {
  const now = `${text} ${address} ${more}`;
  if (element.dataset.shown === now) return;
  element.dataset.shown = now;
  element.replaceChildren(address ? make("a", { href: address }, text) : text, more);
}

offerThemes();
follow("/events", "this box", {
  grid(grid) {
    boxes = new Map(grid.boxes.map((box) => [box.address, box]));
    byId("title").title = `ovid ${grid.version}`;
  },
  status(status) {
    remember(status);
    isFresh = true;
    show(status);
    clearTimeout(freshTimer);
    freshTimer = setTimeout(() => {
      isFresh = false;
      showLogs(status);
    }, FRESH_MS);
  },
});
