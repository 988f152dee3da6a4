// The page's copy of the cluster state. The daemon sends the full state once (ui/state), and then each
// changed member (ui/events).

/** The log keeps this many user events and this many other changes, so changes cannot evict events. */
const LOG_MAX = 100;
/** The delay before retrying a failed state load. */
const RELOAD_MS = 2000;
const ACCESS_PERIOD_MS = 1000;
const LOAD_MS_MAX = 30_000;

/** The title of each kind of problem that the daemon reports about itself. */
const DAEMON_PROBLEMS = {
  join: "cannot join",
  incomplete_table: "incomplete table",
  connect: "cannot connect",
  quorum: "voters",
  service: "this daemon",
};

/** The colour and label for each member state and check status. */
const MEMBER_STATES = { alive: ["good", "alive"], suspected: ["warn", "suspected"], failed: ["bad", "failed"], left: ["gone", "left"] };
const CHECK_STATES = { passing: ["good", "passing"], warning: ["warn", "warning"], critical: ["bad", "critical"] };

/** The cluster named in the URL, or null for the daemon's first cluster. */
const CHOSEN = new URLSearchParams(location.search).get("overlay");

/** The members by name, the log (newest first), and the number of the last applied change. */
const overlay = { run: null, number: 0, members: new Map(), log: [], problems: [] };
/** The members in display order: by rack, then by name. */
let sorted = [];
/** Identifies the daemon's current run. It is needed because change numbers restart from 0 in each run. */
let runOfDaemon = null;
/** The event stream that has greeted this page last. */
let stream = null;
/** Buffers the changes that arrive while the state is loading. Null at other times. */
let waiting = null;
/** The daemon's clock minus the page's clock. */
let clockOffset = -Infinity;

/** Loads the state and follows its changes. Calls `onChange` with the new log entries after each update. */
function followOverlay(onChange) {
  // An event stream can send no header, and does not reveal why it was refused.
  setInterval(() => stream?.readyState !== EventSource.OPEN && checkAccess(), ACCESS_PERIOD_MS);
  follow(() => addressOf("ui/events", token ? { token } : {}), "this daemon", {
    hello(hello, { target }) {
      setClock(hello.now_ms);
      [runOfDaemon, stream] = [hello.run, target];
      showRefusals({ cluster: null });
      // With the same number, the state can still differ if the token's rights have changed.
      load(onChange);
    },
    changes(changes) {
      setClock(changes.now_ms);
      if (waiting) waiting.push(changes);
      else if (changes.after > overlay.number) load(onChange);
      else onChange(apply(changes));
    },
    beat: (beat) => setClock(beat.now_ms),
  });
}

async function checkAccess() {
  const error = await askDaemon("ui/state", { signal: AbortSignal.timeout(LOAD_MS_MAX) }).then(() => null, (it) => it);
  if (stream?.readyState !== EventSource.OPEN) showRefusals({ cluster: error?.status === 403 ? error : null });
}

/** Switches to a new token. `follow` notices the silence of the closed stream, and opens another. */
function restartOverlay(onChange) {
  if (!stream) return;
  stream.close();
  load(onChange);
}

/** The URL of a daemon endpoint for the selected cluster. */
function addressOf(path, parameters = {}) {
  const query = new URLSearchParams(CHOSEN === null ? parameters : { ...parameters, overlay: CHOSEN }).toString();
  return query ? `${path}?${query}` : path;
}

async function load(onChange) {
  if (waiting) return;
  waiting = [];
  try {
    const answer = await askDaemon("ui/state", { signal: AbortSignal.timeout(LOAD_MS_MAX) });
    const { members, log, now_ms, ...rest } = JSON.parse(answer.text);
    setClock(now_ms);
    Object.assign(overlay, rest, { members: new Map(), log: log.reverse() });
    members.forEach(remember);
    waiting.forEach(apply);
    waiting = null;
    sort();
    showRefusals();
    onChange([]);
    if (stream.readyState === EventSource.OPEN && overlay.run !== runOfDaemon) load(onChange);
  } catch (error) {
    console.warn(`Cannot load the cluster state: ${error}`);
    waiting = null;
    if (error.status !== 403) setTimeout(load, RELOAD_MS, onChange);
  }
}

/** Applies a `changes` event and returns its new log entries. */
function apply(changes) {
  if (changes.number <= overlay.number) return [];
  const racks = () => changes.members.map(({ name }) => overlay.members.get(name)?.rack).join("\n");
  const before = racks();
  changes.members.forEach(remember);
  changes.gone.forEach((name) => overlay.members.delete(name));
  if (changes.gone.length || racks() !== before) sort();
  else sorted = sorted.map((member) => overlay.members.get(member.name));
  const entries = changes.log.filter((entry) => entry.number > overlay.number).reverse();
  let [events, others] = [0, 0];
  overlay.log = [...entries, ...overlay.log].filter((entry) => (entry.what === "event" ? events++ : others++) < LOG_MAX);
  overlay.number = changes.number;
  overlay.problems = changes.problems;
  return entries;
}

function sort() {
  const { compare } = NAMES;
  sorted = [...overlay.members.values()].sort((one, other) => compare(one.rack, other.rack) || compare(one.name, other.name));
}

function remember(member) {
  const ofHost = member.checks.filter((check) => !check.service);
  member.instances = member.state === "left" ? [] : member.services.map((service) => {
    const checks = member.checks.filter((check) => check.service === service.id);
    return { member, service, checks, ...statusOf(member, [...checks, ...ofHost]) };
  });
  const tags = Object.entries(member.tags).map(([name, value]) => `${name}=${value}`);
  const services = member.services.flatMap((service) => [service.name, service.id]);
  // Search text. `about` omits service names, so that searching for one service does not match the member's
  // other services.
  member.about = [member.name, member.address, member.rack, ...tags].join("\n").toLowerCase();
  member.words = [member.about, member.state, ...services].join("\n").toLowerCase();
  overlay.members.set(member.name, member);
}

/** An instance's status, when the status began, and the check that causes it. */
function statusOf(member, checks) {
  if (member.state === "failed") return { status: "critical", since_ms: member.since_ms, reason: null };
  const found = (status) => checks.filter((check) => check.status === status).sort((one, other) => one.since_ms - other.since_ms)[0];
  const reason = found("critical") ?? found("warning") ?? null;
  return { status: reason?.status ?? "passing", since_ms: reason?.since_ms ?? member.since_ms, reason };
}

/** Groups instances by service name into {name, instances, tags, passing, status}. */
function findServices() {
  const services = new Map();
  for (const instance of sorted.flatMap((member) => member.instances)) {
    const { name, tags } = instance.service;
    const service = services.get(name) ?? { name, instances: [], tags: new Set(), passing: 0 };
    services.set(name, service);
    service.instances.push(instance);
    tags.forEach((tag) => service.tags.add(tag));
    if (instance.status === "passing") service.passing += 1;
  }
  for (const service of services.values()) {
    const isDown = service.instances.every((instance) => instance.status === "critical");
    service.status = isDown ? "critical" : service.passing < service.instances.length ? "warning" : "passing";
  }
  return [...services.values()].sort(byName((service) => service.name));
}

/** Lists the problems by severity, then newest first, as {key, level, what, why, since_ms, to}. */
function findProblems(services) {
  // The daemon's own problems come first, because they put everything else on the page in doubt.
  const found = overlay.problems.map(({ kind, text, since_ms }) => ({
    rank: -1, what: DAEMON_PROBLEMS[kind], why: text, since_ms,
    to: linkTo("member", overlay.member), check: text,
  }));
  const down = services.filter((service) => service.status === "critical");
  for (const { name, instances } of down) {
    const last = instances.reduce((one, other) => (other.since_ms > one.since_ms ? other : one));
    found.push({ rank: 0, what: `${name} is down`, why: reasonText(last), since_ms: last.since_ms, to: linkTo("service", name) });
  }
  const isKnown = new Set(down.map((service) => service.name));
  for (const member of sorted) {
    const { name, since_ms } = member;
    const to = linkTo("member", name);
    if (member.state === "failed") found.push({ rank: 1, what: `${name} failed`, why: "", since_ms, to });
    if (member.state === "failed" || member.state === "left") continue;
    for (const check of member.checks.filter((check) => check.status !== "passing")) {
      const service = member.services.find((service) => service.id === check.service)?.name;
      if (isKnown.has(service)) continue;
      const what = `${service ?? check.name} on ${name}`;
      found.push({ rank: check.status === "critical" ? 2 : 3, what, why: firstLine(check.output), since_ms: check.since_ms, to, check: check.id });
    }
  }
  found.sort((one, other) => one.rank - other.rank || other.since_ms - one.since_ms);
  return found.map((problem) => ({ ...problem, key: `${problem.to} ${problem.check ?? ""}`, level: problem.rank < 3 ? "bad" : "warn" }));
}

function reasonText({ member, reason }) {
  if (!reason) return `${member.name} failed`;
  return `${reason.name}: ${firstLine(reason.output) || reason.status}`;
}

function firstLine(text) {
  return text.trimStart().split("\n", 1)[0];
}

/** The URL fragment that opens the details of a member or service. */
function linkTo(kind, name) {
  return `#${kind}/${encodeURIComponent(name)}`;
}

// Time. Timestamps come from the daemon's clock, which may differ from the page's clock.

function setClock(nowMs) {
  const offset = nowMs - performance.now();
  // Delayed messages underestimate the offset, so keep the maximum. A large jump means that a clock was
  // paused.
  clockOffset = Math.abs(offset - clockOffset) < 2000 ? Math.max(offset, clockOffset) : offset;
}

/** Formats the age of a daemon timestamp in a single unit, so that the text rarely changes. */
function age(atMs) {
  const s = Math.max(Math.floor((performance.now() + clockOffset - atMs) / 1000), 0);
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min`;
  return s < 172_800 ? `${Math.floor(s / 3600)} h` : `${Math.floor(s / 86_400)} d`;
}

/** Makes an element show the continuously updated age of a timestamp. */
function setSince(element, atMs) {
  if (element.atMs === atMs) return;
  element.atMs = atMs;
  setText(element, age(atMs));
}

/** Updates all ages every second, and shows the absolute time on hover. */
function keepTime() {
  setInterval(() => {
    for (const time of document.querySelectorAll("time, #facts span")) if (time.atMs !== undefined) setText(time, age(time.atMs));
  }, 1000);
  document.addEventListener("pointerover", ({ target }) => {
    if (target.atMs === undefined) return;
    target.title = `since ${new Date(Date.now() - (performance.now() + clockOffset - target.atMs)).toLocaleString()}`;
  });
}
