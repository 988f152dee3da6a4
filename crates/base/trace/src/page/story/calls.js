// The requests of an application as trees. Nothing on the wire says which request caused a call, so a call
// belongs to a request that its sender was serving at the time. Where there are several, `rivals` counts the
// others, and the page says that the choice is a guess.

/** In the order of `Outcome` in capture/story.rs. */
const OUTCOMES = ["success", "rejected", "error", "closed", "reset", "cancelled", "unanswered", "unrecorded"];
/** The engine does not record failed attempts to connect, but programs print them. */
const NO_CONNECTION = new RegExp(
  "connection refused|ECONNREFUSED|ENOTFOUND|EAI_AGAIN|EHOSTUNREACH|no route to host|no such host|UnknownHost|" +
    "name or service not known|failure in name resolution|(could not|couldn't|failed to|unable to) (connect|resolve)|" +
    "connect(ion)? ?time(d )?out",
  "i",
);
/** Only so many open requests are compared for each call. */
const CANDIDATES_MAX = 64;
/** A server often logs a request just after its reply. */
const LOG_SLACK_NS = 2e6;
/** A request that is younger than this when the run ends has not failed. */
const YOUNG_NS = 1e9;
/** A call that is still open this long after its request has failed counts as abandoned. */
const LINGER_NS = 1e8;

/** The number of items at the start of a sorted array for which `isBefore` holds. */
function countBefore(items, isBefore) {
  let [low, high] = [0, items.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (isBefore(items[middle])) low = middle + 1;
    else high = middle;
  }
  return low;
}

const isTestRow = (host) => clientRows.includes(model.servers[host]);
/** The events in which each host prints. */
const outputOf = model.lines.map((line) => line.filter((event) => topicOf.get(event) === "stderr"));
const calls = readCalls(model.story);
/** The requests that each host has received, and that may have caused calls, in order of arrival. */
const servedBy = model.servers.map(() => []);
for (const call of calls) if (call.canCall && call.received !== null) servedBy[call.server]?.push(call);
for (const served of servedBy) served.sort((one, other) => one.received - other.received);
attributeCalls();
/** The calls that no request has caused, in order of time. */
const roots = [...calls.filter((call) => !call.parent), ...attributeOutput()].sort((one, other) => one.sent - other.sent);

function readCalls({ words, exchanges }) {
  const hosts = new Map(model.servers.map((name, host) => [name, host]));
  const crashes = model.lines.map((line) => line.filter((event) => model.type[event] === "crash").map((event) => model.at[event]));
  let sent = 0;
  return exchanges.map(([from, to, route, request, result, outcome, canCall, gap, received, replied, ended]) => {
    sent += gap * 1000;
    const at = (micros) => (micros === null ? null : sent + micros * 1000);
    const [client, server] = [from, to].map((word) => hosts.get(words[word]) ?? -1);
    const call = { client, server, canCall, sent, received: at(received), replied: at(replied), ended: at(ended) };
    const crash = crashes[server]?.find((time) => time >= sent) ?? Infinity;
    return Object.assign(call, {
      route: words[route],
      request: words[request],
      result: words[result],
      outcome: OUTCOMES[outcome],
      /** When the server stopped working on it, as far as the trace shows. */
      left: call.replied ?? Math.min(call.ended, crash),
      parent: null,
      rivals: 0,
      children: [],
      /** Events of output, as {event, isShared}. */
      output: [],
    });
  });
}

function hasFailed(call) {
  if (call.outcome === "unanswered") {
    // A database may be in a blocking command, and any server may be about to reply.
    const isOverdue = call.canCall && call.ended - call.sent >= YOUNG_NS;
    return isOverdue || call.parent?.outcome === "error" || outagesOf(call).length > 0;
  }
  return !["success", "rejected", "unrecorded"].includes(call.outcome);
}

/** Returns a function that lists the requests that a host is serving at a time. Times must not decrease. */
function openRequests(host, slack = 0) {
  const served = servedBy[host] ?? [];
  let [next, open] = [0, []];
  return (at) => {
    while (next < served.length && served[next].received <= at) open.push(served[next++]);
    open = open.filter((request) => request.left + slack >= at);
    return open;
  };
}

function attributeCalls() {
  const openAt = model.servers.map((_, host) => openRequests(host));
  const idsOf = (call) => (call.ids ??= call.request.replace(/\$\d+/g, "").match(/[0-9a-f-]*\d[0-9a-f-]*/gi) ?? []);
  for (const call of calls) {
    const open = openAt[call.client]?.(call.sent).filter((request) => request.sent < call.sent) ?? [];
    if (!open.length) continue;
    // A handler usually passes its ids on, waits for its call, and makes one call at a time. Among equals,
    // the request that is answered first has been served first.
    const score = (request) =>
      4 * idsOf(request).some((id) => idsOf(call).includes(id)) +
      2 * (request.left >= call.ended) +
      ((request.children.at(-1)?.ended ?? 0) <= call.sent);
    const scored = open.slice(-CANDIDATES_MAX).map((request) => [open.length > 1 ? score(request) : 0, request]);
    [, call.parent] = scored.reduce((best, next) => ((next[0] - best[0] || best[1].left - next[1].left) > 0 ? next : best));
    call.rivals = open.length - 1;
    call.parent.children.push(call);
    // The trace shows the end of a connection only once both ends have closed it, which can be much later.
    const isPending = ["closed", "reset", "unanswered"].includes(call.outcome) && call.ended > call.parent.left + LINGER_NS;
    if (isPending && call.parent.outcome === "error") Object.assign(call, { outcome: "abandoned", ended: call.parent.left });
  }
}

/** Gives each request the output of its server. Returns the failed connections that belong to no request. */
function attributeOutput() {
  const attempts = [];
  outputOf.forEach((events, host) => {
    const openAt = openRequests(host, LOG_SLACK_NS);
    for (const event of events) {
      const at = model.at[event];
      const recent = openAt(at);
      const open = recent.filter((request) => request.left >= at);
      const owners = open.length ? open : recent;
      for (const request of owners.slice(-CANDIDATES_MAX)) request.output.push({ event, isShared: owners.length > 1 });
      if (open.length || !NO_CONNECTION.test(model.text[event])) continue;
      // One stack trace often names the error several times.
      const last = attempts.at(-1);
      if (last?.client === host && at - last.sent < LOG_SLACK_NS) continue;
      const output = [{ event, isShared: false }];
      const texts = { route: "no connection", request: "an attempt to connect", result: "", outcome: "unconnected" };
      attempts.push({ ...texts, client: host, server: -1, sent: at, left: at, ended: at, replied: null, children: [], output });
    }
  });
  return attempts;
}

/** A call and all that it has caused. */
function treeOf(call) {
  const all = [call];
  for (const member of all) for (const child of member.children) all.push(child);
  return all;
}

/** The command of the test that a host had last begun at a time, as {event, answer}, if there is one. */
function commandAt(host, at) {
  if (!isTestRow(host) || model.servers[host].endsWith("-client")) return undefined;
  const line = model.lines[host];
  const place = line.findLastIndex((event) => model.type[event] === "command" && model.at[event] <= at);
  return place < 0 ? undefined : { event: line[place], answer: line.slice(place).find((event) => model.type[event] === "answer") };
}
