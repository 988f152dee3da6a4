// The first view of a lab run: the grader's explanation, the events that led to it, and the servers' states.

/** The first view has at most this many events, so that its labels stay readable. */
const OPENING_EVENTS_MAX = 200;
const LEAD_IN_EVENTS = 40;

/** Shows the explanation, and the part of the run in which the words that it quotes were first sent. */
function openAtFailure() {
  const [place, ...lines] = model.text[failure].split("\n");
  const explanation = lines.join("\n");
  model.text[failure] = place;
  if (explanation) byId("stage").prepend(make("pre", { id: "explanation", tabIndex: 0 }, explanation));
  choose(failure, true);
  if (isSystem) {
    // Its explanation quotes commands, which may have run since the start.
    const here = shown.position[failure];
    const first = shown.position[evidence[0] ?? failure];
    setWindow((here - first < OPENING_EVENTS_MAX ? first : here) - LEAD_IN_EVENTS, here + 4);
    return;
  }
  if (!evidence.length) return;
  const mention = shown.sorted.find((event) => quotedWords.some((word) => model.text[event].includes(word))) ?? failure;
  const from = Math.min(shown.position[mention], shown.position[evidence[0]]) - LEAD_IN_EVENTS;
  setWindow(from, Math.min(shown.position[failure] + 4, from + OPENING_EVENTS_MAX));
}

/** The fields of a `state:` note; none for any other event, or if the note is not JSON. */
function fieldsOf(event) {
  try {
    return new Map(topicOf.get(event) === "state" ? Object.entries(JSON.parse(model.text[event])) : []);
  } catch {
    return new Map();
  }
}

/** Shows each server's state once it has handled the selected event, and highlights its latest change. */
function showPublished(selected) {
  const now = selected < 0 ? Infinity : model.at[selected];
  const rows = model.lines.flatMap((line, server) => {
    const isChange = (event) => topicOf.get(event) === "state" || ["start", "crash"].includes(model.type[event]);
    const [current, before] = line.filter((event) => model.at[event] <= now && isChange(event)).reverse();
    const old = fieldsOf(before);
    const cells = [...fieldsOf(current)].map(([name, value]) =>
      make("span", { className: value === old.get(name) ? "" : "changed" }, `${name}=${value}`));
    if (model.type[current] === "crash") cells.push("crashed");
    return server === master ? [] : [make("p", {}, make("b", {}, serverWord(server)), ...cells)];
  });
  byId("published").replaceChildren(...rows);
}

function startLab() {
  if ([...topicOf.values()].includes("state")) {
    byId("overview").after(make("section", { id: "published", tabIndex: 0, ariaLabel: "States of the servers" }));
    followers.push(showPublished);
    showPublished(-1);
  }
  if (failure >= 0) openAtFailure();
  openAtCause();
}
