// Relates failed calls to faults, and puts the result into words.

/** A fault and its effect are recorded within this time, unless the server gets time to shut down. */
const EFFECT_NS = 2e6;
const SHUTDOWN_NS = 60e9;

/** All that the cluster has noted, except the `pause` and `resume` that accompany a fault. */
const faults = [...topicOf.keys()]
  .filter((event) => topicOf.get(event) === "fault" && !/^(pause|resume) \S+$/.test(model.text[event]))
  .map((event) => {
    const text = model.text[event].replace(/^(.*) \(fault (\d+)\)$/s, "fault $2: $1");
    const isAction = /^(\S+: ovid-control|docker) (?!start|run|create|resume|unpause|connect|heal)/.test(text);
    return { event, at: model.at[event], text, isAction: isPlannedFault(event) || isAction, hits: new Set() };
  });
/** The periods in which a host was out of service or links were cut. */
const outages = [...model.spans.filter((span) => !isTestRow(span.server) || span.what === "paused"), ...model.partitions].map(readOutage);
outages.sort((one, other) => one.from - other.from);
/** The hosts that each host calls at some time, in any protocol. The caller is the end that writes first. */
const peersOf = model.servers.map(() => new Set());
for (const call of calls) peersOf[call.client]?.add(call.server);
const usedLinks = new Set();
model.type.forEach((type, event) => {
  if (type !== "send" || usedLinks.has(model.link[event])) return;
  usedLinks.add(model.link[event]);
  const [host, peer] = [model.server[event], model.peer[event]];
  if (!isTestRow(peer) && !peersOf[peer].has(host)) peersOf[host].add(peer);
});

function mentions(fault, host) {
  return fault.text.split(/[\s,:()+]+/).includes(model.servers[host]);
}

function readOutage(period) {
  const isCut = period.what === undefined;
  const [begin, end] = isCut ? [period.event, period.heal] : [period.from, period.to];
  const from = begin < 0 ? 0 : model.at[begin];
  const isCause = (fault) => {
    const isShutdown = period.what === "crashed" && /\b(stop|terminate|restart)\b/.test(fault.text) && mentions(fault, period.server);
    return begin >= 0 && fault.isAction && fault.at - from <= EFFECT_NS && from - fault.at <= (isShutdown ? SHUTDOWN_NS : EFFECT_NS);
  };
  const distance = (fault) => Math.abs(fault.at - from) + (isCut || mentions(fault, period.server) ? 0 : SHUTDOWN_NS);
  const [fault] = faults.filter(isCause).sort((one, other) => distance(one) - distance(other));
  const separates = (one, other) => period.from.includes(one) && period.to.includes(other);
  const concerns = (client, server) =>
    isCut ? separates(client, server) || separates(server, client) : period.server === client || period.server === server;
  return { what: period.what ?? "cut", host: period.server, event: begin, from, to: end < 0 ? Infinity : model.at[end], fault, concerns };
}

/** The outages that a call has met, as {outage, client, server}. */
function outagesOf({ client, server, sent, ended }) {
  const isMet = (outage) => outage.from <= ended && sent < outage.to && outage.concerns(client, server);
  return outages.filter(isMet).map((outage) => ({ outage, client, server }));
}

/** The outages that may have kept a host from reaching others. One that has never called may need any. */
function obstacles(host, sent, ended) {
  const servers = peersOf[host].size ? peersOf[host] : [...model.servers.keys()].filter((server) => !isTestRow(server));
  const met = [...servers].flatMap((server) => outagesOf({ client: host, server, sent, ended }));
  return met.filter(({ outage }) => outage.host !== host).sort((one, other) => one.outage.from - other.outage.from);
}

function describeOutage({ outage, client, server }, since) {
  const name = serverName(outage.host);
  const what = {
    cut: `the network between ${serverName(client)} and ${serverName(server)} was cut`,
    paused: `${name} was paused`,
    absent: `${name} had not started`,
  }[outage.what];
  const down = outage.from < since ? `${name} was down` : `${name} ${outage.fault ? "went down" : "exited"}`;
  return (what ?? down) + (outage.fault ? ` (${outage.fault.text})` : "");
}

/** Why a call has failed or was held up, apart from its own calls, as {text, faults}; null if nothing says. */
function causeOf(call) {
  if (call.cause === undefined) call.cause = findCause(call);
  return call.cause;
}

function findCause(call) {
  const cause = (opening, met) => ({
    text: opening + [...new Set(met.map((one) => describeOutage(one, call.sent)))].slice(0, 3).join(", and "),
    faults: met.map(({ outage }) => outage.fault).filter(Boolean),
  });
  if (call.outcome === "unconnected") {
    const met = obstacles(call.client, call.sent - EFFECT_NS, call.sent);
    return met.length ? cause("probably because ", met) : null;
  }
  const met = outagesOf(call);
  const isAnswered = ["success", "rejected", "error"].includes(call.outcome);
  if (met.length) return cause(isAnswered ? "meanwhile " : "because ", met);
  if (!hasFailed(call) || call.children.some(hasFailed)) return null;
  if (call.received === null) {
    const outage = outages.findLast((one) => one.what === "crashed" && one.host === call.server && one.from <= call.sent);
    if (outage) return cause("probably because the connection dates from before ", [{ outage: { ...outage, from: call.sent } }]);
  } else if (call.canCall) {
    const isLogged = call.output.some(({ event, isShared }) => !isShared && NO_CONNECTION.test(model.text[event]));
    const blocked = obstacles(call.server, call.received, call.left);
    const name = serverName(call.server);
    if (blocked.length) return cause(isLogged ? `${name} got no connection, probably because ` : `${name} may have failed to reach another server: `, blocked);
    if (isLogged) return cause(`${name} got no connection, as its log says`, []);
  }
  // The trace does not say when a delay or a full disk ends.
  const isInvolved = (fault) => fault.isAction && fault.at <= call.ended && [call.client, call.server].some((host) => mentions(fault, host));
  const latest = faults.findLast(isInvolved);
  if (!latest || outages.some((outage) => outage.fault === latest)) return null;
  return { text: `perhaps because of the latest fault on these hosts (${latest.text})`, faults: [latest] };
}

/** The result of a call in a few words. */
function resultOf(call) {
  const [status, ...body] = call.result.split("\n");
  // An error page in HTML only repeats its status.
  const reply = /^HTTP \d/.test(status) && /^\s*</.test(body[0] ?? "") ? status : call.result;
  const lost = call.replied === null ? "" : ` (${serverName(call.server)} sent ${shorten(status, 40)}, which did not arrive in full)`;
  return {
    closed: `no reply before the connection was closed${lost}`,
    reset: `no reply before the connection was reset${lost}`,
    abandoned: `no reply before ${serverName(call.client)} gave up${lost}`,
    cancelled: "no reply before it was cancelled",
    unanswered: `no reply before the run ended${lost}`,
    unrecorded: "no reply before the recording ended",
    unconnected: "no connection",
  }[call.outcome] ?? (reply || "(empty)");
}

/** The path from a call to the failure that explains it best: each step is the last call that has failed. */
function failurePath(root) {
  const path = [root];
  for (let next; (next = path.at(-1).children.findLast(hasFailed)); ) path.push(next);
  return path;
}

/** What happened to a request, in one sentence. */
function explain(root) {
  const path = failurePath(root);
  const got = (call) => `got ${shorten(resultOf(call).split("\n")[0], 110)}`;
  const name = (call) => shorten(call.request.split("\n")[0], 70);
  const steps = path.slice(1).map((call) => {
    const whose = call.rivals ? "a call that is probably its own" : "its call";
    return `; ${whose}, ${name(call)} to ${serverName(call.server)}, ${got(call)}`;
  });
  const subject = root.server < 0 ? serverName(root.client) : `${name(root)} to ${serverName(root.server)}`;
  const cause = causeOf(path.at(-1));
  const joint = /^(probably |perhaps )?because/.test(cause?.text) ? ", " : "; ";
  return `${subject} ${got(root)}${steps.join("")}${cause ? joint + cause.text : ""}.`;
}

for (const root of roots) {
  const tree = treeOf(root);
  root.isTroubled = tree.some(hasFailed);
  for (const call of tree) for (const fault of causeOf(call)?.faults ?? []) fault.hits.add(root);
}
