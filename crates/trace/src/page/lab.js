// Support for traces written by a lab's test driver, the master. Such traces have a row for the master,
// and notes whose first word is a topic (docs/build/traces.md).

const TOPICS = {
  stderr: { headline: "writes to standard error" },
  fault: { headline: "injects a fault", mark: "↯", look: "cut", label: "Fault: " },
  problem: { headline: "reports a problem", mark: "!", look: "odd", label: "" },
  omitted: { headline: "omits part of the run", mark: "…", look: "calm", label: "" },
  failed: { headline: "The test fails here", mark: "✗", look: "failed", label: "The test fails at " },
};
/** Matches stack traces on standard error, which are listed under "What went wrong". */
const STACK_TRACE = /^(Traceback |Exception in thread |panic: |fatal error: |thread .* panicked )/m;
/** If there are more link events than this, link events are initially hidden. */
const LINK_EVENTS_SHOWN_MAX = 200;

/** The master's row; -1 in other traces. */
const master = model.servers.indexOf("master");
/** The topic of each note that has one. The topic is removed from the note's text. */
const topicOf = new Map();
if (master >= 0) {
  model.text.forEach((text, event) => {
    const topic = model.type[event] === "note" && Object.keys(TOPICS).find((name) => text.startsWith(`${name}: `));
    if (!topic) return;
    topicOf.set(event, topic);
    model.text[event] = text.slice(topic.length + 2);
  });
}
/** The event that is selected when the page opens, or -1 if no test failed. */
const failure = [...topicOf].find(([, topic]) => topic === "failed")?.[0] ?? -1;

/** The headline of an event with a topic or in the master's row; undefined for all others. */
function labHeadline(event) {
  if (topicOf.has(event)) return TOPICS[topicOf.get(event)].headline;
  if (master < 0 || model.server[event] !== master) return undefined;
  return { command: "runs a line of the script", answer: "prints" }[model.type[event]];
}

/** Adds faults, problems and stack traces to the "What went wrong" list. */
function addLabEntries(add) {
  for (const [event, topic] of topicOf) {
    const text = model.text[event];
    const { mark, look, label } = TOPICS[topic];
    if (topic === "stderr") {
      if (STACK_TRACE.test(text)) add(event, "!", "odd", `${serverWord(model.server[event])} prints a stack trace`);
    } else if (topic !== "fault" || !/^(partition|pause|resume)\b/.test(text)) {
      // Partitions and pauses already have their own entries.
      add(event, mark, look, label + shorten(text, 200));
    }
  }
}

/**
 * Detects heartbeats that have unusual names: message kinds that are sent throughout the run, mostly with the
 * same contents.
 */
function periodicKinds() {
  if (master < 0) return [];
  const slices = 20;
  const kinds = model.kinds.map((name) => ({ name, count: 0, texts: new Set(), slices: new Set() }));
  model.type.forEach((type, event) => {
    if (type !== "send") return;
    const kind = kinds[model.kind[event]];
    kind.count += 1;
    kind.texts.add(model.text[event]);
    kind.slices.add(Math.floor((slices * (model.at[event] - model.first)) / (model.last - model.first + 1)));
  });
  const isPeriodic = (kind) => kind.count >= 50 && kind.texts.size <= kind.count / 4 && kind.slices.size >= 0.6 * slices;
  return kinds.filter(isPeriodic).map((kind) => kind.name);
}
