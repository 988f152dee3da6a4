// The first view of an application's page: the verdict, the requests that went wrong, the faults, and all
// requests. story/ has the trees and their causes. The texts of the run are only ever inserted as text.

const GROUPS_MAX = 5;
const REQUESTS_PER_PAGE = 50;
const FAULTS_MAX = 200;
const ROUTES_MAX = 40;

function showStory(isShown) {
  document.body.classList.toggle("story", isShown);
  byId("show-story").ariaChecked = String(isShown);
  byId("show-diagram").ariaChecked = String(!isShown);
  redraw();
}

function showInDiagram(event) {
  showStory(false);
  choose(event, true);
}

function section(id, heading, ...parts) {
  return make("section", { id }, make("h2", {}, heading), ...parts);
}

function linkButton(text, onclick) {
  return make("button", { type: "button", className: "link", onclick }, text);
}

function verdictSection() {
  const [headline, ...rest] = model.story.verdict.split("\n");
  const look = { valid: "good", INVALID: "bad" }[headline.match(/^\w+/)?.[0]] ?? "warn";
  const findings = rest.join("\n").trim();
  // A long quotation of output would push the request out of sight.
  const brief = findings.replace(/^( +\| ).*\n(?:\1.*\n)+(?=\1.*\n\1)/gm, "$1…\n");
  const text = make("pre", { tabIndex: 0 }, brief);
  const more = linkButton("all lines", () => {
    text.textContent = findings;
    more.remove();
  });
  return make("section", { id: "verdict", className: look }, make("h2", {}, headline), findings && text, brief === findings ? "" : more);
}

/** The requests that are nearest to the first evidence of the failure. They come from its host if it has any. */
function suspects() {
  const [host, at] = [model.server[failure], model.at[failure]];
  const command = commandAt(host, at);
  const since = command ? model.at[command.event] : 0;
  const earlier = roots.filter((root) => root.sent <= at);
  const own = earlier.filter((root) => root.sent >= since && (root.client === host || root.server === host));
  const last = own.findLast((root) => root.ended === at) ?? own.at(-1);
  const isWrong = (root) => root && (root.isTroubled || root.outcome !== "success");
  const wrong = isWrong(last) ? last : (own.length ? own : earlier.filter(isOfTest)).findLast((root) => root.isTroubled);
  // A command that fails without a failed request may have failed to connect.
  const blocked = command && !isWrong(last) ? obstacles(host, last?.ended ?? since, at) : [];
  return { host, at, wrong, last: last === wrong ? undefined : last, blocked };
}

/** Whether a request comes from the test, and is not a check of readiness or a server's own work. */
function isOfTest(root) {
  return isTestRow(root.client) && model.servers[root.client] !== "control";
}

function failureSection({ host, at, wrong, last, blocked }) {
  const remark = (text) => make("p", { className: "soft" }, text);
  const parts = [];
  if (blocked.length) {
    const why = [...new Set(blocked.map((met) => describeOutage(met, at)))].join(", and ");
    parts.push(make("article", { className: "bad" }, make("p", { className: "sentence" }, `${serverName(host)} may have failed to reach a server: ${why}.`)));
  }
  if (wrong && last) parts.push(remark("The last request that went wrong, which may be unrelated:"));
  if (wrong) parts.push(requestCard(wrong));
  if (last) parts.push(remark(`The last request ${last.client === host ? "of" : "to"} ${serverName(host)} before the failure succeeded:`), requestCard(last));
  if (!parts.length) parts.push(remark("No request failed before this."));
  const heading = topicOf.get(failure) === "retried" ? "A try fails, and a later one passes, at " : TOPICS[topicOf.get(failure)].label;
  const place = linkButton(`${timeText(at)}: ${shorten(model.text[failure], 90)}`, () => showInDiagram(failure));
  return make("section", { id: "failure" }, make("h2", {}, heading, place), ...parts);
}

/** One example of each way in which requests went wrong. Those of the test come first. */
function troubleSection(shownAbove) {
  const groups = new Map();
  for (const root of roots.filter((one) => one.isTroubled)) {
    const path = failurePath(root);
    const steps = path.map((call) => `${call.server} ${call.route} ${call.outcome} ${call.result.match(/^HTTP \d+/)}`);
    const key = `${isOfTest(root) || root.client} ${steps} ${causeOf(path.at(-1))?.text}`;
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(root);
  }
  const rank = ([root]) => 2 * isOfTest(root) + hasFailed(root);
  const sorted = [...groups.values()].filter((group) => group.some((root) => root !== shownAbove)).sort((one, other) => rank(other) - rank(one));
  if (!sorted.length) return "";
  const cards = sorted.slice(0, GROUPS_MAX).map((group) => {
    const alike = linkButton(`${plural(group.length, "request")} went like this`, () => listRequests("Requests that went alike", group));
    return requestCard(group.find((root) => root !== shownAbove), group.length > 1 ? alike : "");
  });
  const all = roots.filter((root) => root.isTroubled);
  const more = linkButton(`List all ${plural(all.length, "request")} with a failure`, () => listRequests("Requests with a failure", all));
  return section("trouble", shownAbove ? "Other requests with a failure" : "Requests with a failure", ...cards, more);
}

function faultSection(query = "") {
  const exits = outages.filter((outage) => outage.what === "crashed" && !outage.fault);
  const restarts = model.spans.filter((span) => span.what === "crashed" && span.to >= 0 && !isTestRow(span.server));
  const all = [
    ...faults,
    ...exits.map(({ event, host }) => ({ event, text: `${serverName(host)} exits`, isAction: true })),
    ...restarts.map(({ to, server }) => ({ event: to, text: `${serverName(server)} starts again` })),
  ];
  const entries = inCausalOrder(all.filter(({ text }) => text.toLowerCase().includes(query)).map((entry) => ({ ...entry, when: entry.event })));
  const rows = entries.slice(0, FAULTS_MAX).map(({ event, text, isAction, hits }) => {
    const words = make("span", { className: isAction ? "action" : "soft" }, shorten(text, 200));
    if (hits?.size) {
      const failed = [...hits].filter(hasFailed).length;
      const count = `hit ${plural(hits.size, "request")}, of which ${failed.toLocaleString("en")} failed`;
      words.append(make("br"), linkButton(count, () => listRequests(`Requests that met ${text}`, [...hits])));
    }
    return make("li", {}, linkButton(timeText(model.at[event]), () => showInDiagram(event)), words);
  });
  if (entries.length > rows.length) rows.push(make("li", {}, "…", make("span", {}, `${entries.length - rows.length} more are in log.txt`)));
  return section("faults", "Faults", rows.length ? make("ol", {}, ...rows) : make("p", { className: "soft" }, all.length ? "None matches the search." : "The run has none."));
}

function routeSection() {
  const routes = new Map();
  for (const root of roots.filter((one) => one.server >= 0)) {
    const name = `${serverName(root.server)}: ${root.route}`;
    if (!routes.has(name)) routes.set(name, []);
    routes.get(name).push(root);
  }
  const rows = [...routes].sort(([, one], [, other]) => other.length - one.length).slice(0, ROUTES_MAX).map(([name, group]) => {
    const times = group.map((root) => root.ended - root.sent).sort((one, other) => one - other);
    const failed = group.filter(hasFailed).length;
    return make("tr", {},
      make("td", {}, linkButton(name, () => listRequests(name, group))),
      make("td", {}, group.length.toLocaleString("en")),
      make("td", { className: failed ? "bad" : "soft" }, failed.toLocaleString("en")),
      make("td", {}, durationText(times[times.length >> 1])));
  });
  const head = make("thead", {}, make("tr", {}, ...["route", "count", "failed", "median"].map((name) => make("th", { scope: "col" }, name))));
  const rest = routes.size > rows.length ? make("p", { className: "soft" }, `… and ${routes.size - rows.length} rarer ones`) : "";
  return section("routes", "Routes", make("table", {}, head, make("tbody", {}, ...rows)), rest);
}

/** Fills the list of requests, and scrolls to it. */
function listRequests(heading, listed) {
  fillRequests(heading, listed, 0);
  byId("requests").scrollIntoView();
}

function fillRequests(heading, listed, first) {
  const end = Math.min(first + REQUESTS_PER_PAGE, listed.length);
  const turn = (text, ariaLabel, to, disabled) =>
    make("button", { type: "button", ariaLabel, disabled, onclick: () => fillRequests(heading, listed, to) }, text);
  const tools = make("span", { className: "group" },
    listed === roots ? "" : linkButton("show all", () => searchStory("")),
    turn("‹", "Previous page", first - REQUESTS_PER_PAGE, first === 0),
    `${Math.min(first + 1, end)}–${end} of ${listed.length.toLocaleString("en")}`,
    turn("›", "Next page", end, end === listed.length));
  const head = make("div", { className: "head" }, make("h2", {}, heading), tools);
  byId("requests").replaceChildren(head, ...listed.slice(first, end).map(foldedRequest));
}

/** Leaves only the requests and the faults that have a text. The calls and the output of a request count. */
function searchStory(text) {
  const query = text.trim().toLowerCase();
  const wordsOf = (call) => [serverName(call.client), serverName(call.server), call.request, resultOf(call), ...call.output.map(({ event }) => model.text[event])];
  const matches = (root) => (root.haystack ??= treeOf(root).flatMap(wordsOf).join("\n").toLowerCase()).includes(query);
  byId("story-search").value = text;
  byId("application").classList.toggle("searched", Boolean(query));
  byId("faults").replaceWith(faultSection(query));
  fillRequests(query ? "Requests that match" : "All requests", query ? roots.filter(matches) : roots, 0);
  keepAddress();
}

function startStory() {
  const tab = (name, isStory) =>
    make("button", { type: "button", role: "radio", id: `show-${name}`, onclick: () => showStory(isStory) }, name);
  const tabs = make("div", { id: "views", className: "switch", role: "radiogroup", ariaLabel: "View" }, tab("story", true), tab("diagram", false));
  const field = make("input", { id: "story-search", type: "search", ariaLabel: "Search the story", placeholder: "Search requests, output, faults  ( / )" });
  field.addEventListener("input", () => searchStory(field.value));
  byId("theme").before(field, tabs);
  viewParts.view = { read: () => [isDiagramHidden() ? "story" : "diagram"], write: ([name]) => showStory(name === "story") };
  viewParts.find = { read: () => [field.value], write: ([text = ""]) => searchStory(text) };
  // The last requests before an interruption are no suspects.
  const found = failure >= 0 && topicOf.get(failure) !== "interrupted" ? suspects() : null;
  const omissions = [...topicOf].filter(([, topic]) => topic === "omitted").map(([event]) => model.text[event]);
  const notes = [
    "A call is shown under a request that its sender was serving at the time, so background work can appear there too.",
    ...omissions.filter((text) => !text.startsWith("Only ")),
  ];
  const left = [causeSection(), verdictSection(), found ? failureSection(found) : "", troubleSection(found?.wrong), make("section", { id: "requests" })];
  const right = [faultSection(), routeSection(), ...notes.map((text) => make("p", { className: "soft" }, text))];
  byId("filters").before(make("div", { id: "application", role: "main" }, make("div", {}, ...left), make("div", {}, ...right)));
  fillRequests("All requests", roots, 0);
  showStory(location.hash !== "#diagram");
}

startStory();
Object.assign(window.ovid, { calls, roots });
