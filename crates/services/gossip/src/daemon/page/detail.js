// The detail panel for one member or service. The URL fragment names it, so links can be shared and the back
// button closes the panel.

/** The maximum number of history entries shown for a member. */
const HISTORY_MAX = 50;

/** The {kind, name} of the open member or service, or null if the panel is closed. */
let opened = null;
/** The open member's history, newest first. */
let history = [];
/** The element that had the focus before the panel opened. */
let openedFrom = null;

/** Opens the member or service named in the URL fragment. */
function followAddress() {
  const [, kind, name] = location.hash.match(/^#(member|service)\/(.+)$/) ?? [];
  const before = opened;
  const isFocusInside = byId("detail").contains(document.activeElement);
  opened = kind ? { kind, name: decoded(name) } : null;
  history = [];
  byId("detail").hidden = !opened;
  document.body.classList.toggle("detailed", opened !== null);
  if (!opened) {
    if (before && isFocusInside) openedFrom?.focus({ preventScroll: true });
    return;
  }
  if (!before) openedFrom = document.activeElement;
  byId("detail").dataset.kind = kind;
  if (kind === "member") loadHistory();
  byId("detail").querySelector(".scroll").scrollTop = 0;
  byId("parts").replaceChildren();
  showDetail(findServices());
  // On a phone the panel covers the lists, so move the focus into it.
  if (getComputedStyle(byId("detail")).position === "fixed") byId("detail-title").focus();
}

function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function closeDetail() {
  window.history.pushState(null, "", location.pathname + location.search);
  followAddress();
}

async function loadHistory() {
  const asked = opened;
  const answer = await askDaemon("ui/member", { parameters: { name: asked.name } }).catch(() => null);
  if (!answer || opened !== asked) return;
  const loaded = JSON.parse(answer.text).history.reverse();
  const newer = history.filter((entry) => entry.number > (loaded[0]?.number ?? 0));
  history = [...newer, ...loaded];
  fillLog(byId("history"), history);
}

/** Adds new log entries to the open member's history. */
function addToHistory(entries) {
  if (opened?.kind !== "member") return;
  const known = history[0]?.number ?? 0;
  const own = entries.filter((entry) => entry.member === opened.name && entry.number > known);
  if (own.length) history = [...own, ...history].slice(0, HISTORY_MAX);
}

function showDetail(services) {
  if (!opened) return;
  setText(byId("detail-title"), opened.name);
  // The state is still being loaded.
  if (overlay.run === null) return;
  if (opened.kind === "member") showMember(overlay.members.get(opened.name));
  else showService(services.find((service) => service.name === opened.name));
}

function showMember(member) {
  if (member) setState(byId("detail-state"), ...MEMBER_STATES[member.state]);
  else setState(byId("detail-state"), "gone", "not a member");
  const facts = member
    ? [["rack", member.rack], ["address", member.address], ["RTT", distanceText(member.distance_us)], ["state since", member.since_ms], ...Object.entries(member.tags)]
    : [];
  showFacts(facts);
  const parts = (member?.instances ?? []).map((instance) => partOf(instance, instance.service.name, linkTo("service", instance.service.name)));
  const ofHost = (member?.checks ?? []).filter((check) => !check.service);
  if (ofHost.length) parts.push({ key: "host", title: "the host", checks: ofHost, tags: [], ...statusOf({ ...member, state: "alive" }, ofHost) });
  showParts(parts);
  setText(byId("history-title"), history.length || member ? "History" : "");
  fillLog(byId("history"), history);
}

function showService(service) {
  if (service) setState(byId("detail-state"), CHECK_STATES[service.status][0], `${service.passing} of ${service.instances.length} passing`);
  else setState(byId("detail-state"), "gone", "offered by no member");
  showFacts(service?.tags.size ? [["tags", [...service.tags].join(", ")]] : []);
  // Failing instances come first. The checks of passing instances appear only in their members' details.
  const rank = ({ status }) => -Object.keys(CHECK_STATES).indexOf(status);
  const instances = [...(service?.instances ?? [])].sort((one, other) => rank(one) - rank(other));
  showParts(instances.map((instance) => {
    const part = partOf(instance, instance.member.name, linkTo("member", instance.member.name));
    return instance.status === "passing" ? { ...part, checks: [] } : part;
  }));
  const entries = overlay.log.filter((entry) => entry.service === opened.name);
  setText(byId("history-title"), entries.length ? "Recent changes" : "");
  fillLog(byId("history"), entries);
}

function showFacts(facts) {
  const create = () => make("div", {}, make("dt"), make("dd", {}, make("span")));
  fill(byId("facts"), facts, (fact) => facts.indexOf(fact), create, (element, [name, value]) => {
    setText(element.firstChild, name);
    const shown = element.lastChild.firstChild;
    if (typeof value === "number") setSince(shown, value);
    else setText(shown, value);
  });
}

function partOf(instance, title, to) {
  const { service, member, checks, status, since_ms, reason } = instance;
  const host = service.address || member.address.replace(/:\d+$/, "");
  const at = service.port ? `${host.includes(":") && !host.startsWith("[") ? `[${host}]` : host}:${service.port}` : host;
  const isOfHost = status !== "passing" && !checks.includes(reason);
  const why = isOfHost ? reasonText(instance) : "";
  return { key: `${member.name}\n${service.id}`, title, to, at, tags: service.tags, checks, status, since_ms, why };
}

/** Shows services or members with their checks. */
function showParts(parts) {
  fill(byId("parts"), parts, (part) => part.key, makePart, (element, part) => {
    const [head, about, checks] = element.children;
    setState(head.lastChild, ...CHECK_STATES[part.status]);
    setText(about, [part.at, ...part.tags, part.why].filter(Boolean).join(" · "));
    fill(checks, part.checks, (check) => check.id, makeCheck, showCheck);
  });
}

function makePart({ title, to }) {
  const name = to ? make("a", { href: to }, title) : title;
  return make("section", {}, make("h3", {}, name, " ", make("span")), make("p", { className: "soft" }), make("ul", { className: "checks" }));
}

function makeCheck() {
  return make("li", {}, make("span"), " ", make("span", { className: "soft" }), make("time"), make("pre"));
}

function showCheck(element, check) {
  if (element.shown === check) return;
  element.shown = check;
  const [state, kind, time, output] = element.children;
  setState(state, CHECK_STATES[check.status][0], check.name);
  state.title = check.status;
  setText(kind, [check.kind, check.notes].filter(Boolean).join(" · "));
  setSince(time, check.since_ms);
  setText(output, check.output.trim());
  output.hidden = !check.output.trim();
}

function distanceText(us) {
  if (us === null) return "";
  return us < 10_000 ? `${(us / 1000).toFixed(1)} ms` : `${Math.round(us / 1000)} ms`;
}
