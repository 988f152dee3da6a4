// Support for traces written by a lab's test driver, the master. Such traces have a row for the master,
// and notes whose first word is a topic (docs/build/trace-format.md).

const TOPICS = {
  stderr: { headline: "prints" },
  state: { headline: "changes its state" },
  evidence: { headline: "shows the violation", mark: "✗", look: "failed", label: "Evidence at " },
  fault: { headline: "injects a fault", mark: "↯", look: "cut", label: "Fault: " },
  problem: { headline: "reports a problem", mark: "!", look: "odd", label: "" },
  omitted: { headline: "omits part of the run", mark: "…", look: "calm", label: "" },
  retried: { headline: "fails a try, and passes later", mark: "!", look: "odd", label: "A try fails at " },
  interrupted: { headline: "The run was interrupted here", mark: "■", look: "calm", label: "The run was interrupted at " },
  undecided: { headline: "The run has no verdict", mark: "?", look: "odd", label: "The run has no verdict, after " },
  cause: { headline: "shows the cause", mark: "◆", look: "failed", label: "Cause: " },
  failed: { headline: "The test fails here", mark: "✗", look: "failed", label: "The test fails at " },
};
/** Matches stack traces on standard error, which are listed under "What went wrong". */
const STACK_TRACE = /^(Traceback |Exception in thread |panic: |fatal error: |thread .* panicked )/m;
/** If there are more link events than this, link events are initially hidden. */
const LINK_EVENTS_SHOWN_MAX = 200;

/** What a server does this soon after a message counts as the effect of that message. */
const REACTION_NS = 5e6;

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
/** In a trace of `ovid test`, the rows of the clients and of the test's commands. */
const clientRows = master < 0 ? [] : model.servers.filter((name) => /^(n\d+-client|control(-\d+)?|check|test-\d+)$/.test(name));
/** Such a trace has one note for each fault, so its partitions, crashes and pauses need no entries of their own. */
const isSystem = clientRows.length > 0;
const isPlannedFault = (event) => topicOf.get(event) === "fault" && / \(fault \d+\)$/.test(model.text[event]);
/** The topics of the notes that say how a run has ended. */
const ENDINGS = ["failed", "retried", "interrupted", "undecided"];
/** The event that is selected when the page opens, or -1 if the run has simply passed. */
const failure = [...topicOf].find(([, topic]) => ENDINGS.includes(topic))?.[0] ?? -1;
/** The words that its explanation quotes. */
const quotedWords = [...(model.text[failure] ?? "").replace(/.*/, "").matchAll(/`([^`]+)`/g)].map((match) => match[1]);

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
    } else if (topic === "state") {
      continue;
    } else if (isSystem && topic === "fault") {
      if (isPlannedFault(event)) add(event, mark, look, text.replace(/(.*) \(fault (\d+)\)$/, "Fault $2: $1"));
      else if (/^\S+: ovid-control (?!start|resume|connect|heal)/.test(text)) add(event, mark, look, shorten(text, 200));
      else if (!/^(pause|resume) /.test(text)) add(event, "▸", "calm", shorten(text.split("\n")[0], 200));
    } else if (topic !== "fault" || !/^(partition|pause|resume)\b/.test(text)) {
      // Partitions and pauses already have their own entries.
      add(event, mark, look, label + shorten(text.split("\n")[0], 200));
    }
  }
}

/** The events that show the violation: each precedes an `evidence:` note. */
const evidence = [...topicOf].filter(([, topic]) => topic === "evidence").map(([note]) => markedBy(note));

/** The event that a checker's note is about. Any other event stands for itself. */
function markedBy(note) {
  const isMark = (event) => ["evidence", "cause", ...ENDINGS].includes(topicOf.get(event));
  let event = note;
  while (isMark(event)) event = model.lines[model.server[event]][model.place[event] - 2];
  return model.at[event] === model.at[note] ? event : note;
}

/** Whether an event belongs to a folded message, and how many messages each remaining send stands for. */
const isRepeat = new Uint8Array(model.count);
const copies = new Map();
if (master >= 0) foldRepeats();

/** Folds a message if the previous one of its kind on its way had the same contents and fate, and it had no effect. */
function foldRepeats() {
  const latest = new Map();
  const inputs = new Map();
  const first = new Map();
  // A request that is sent again is a further request, which may be the bug.
  const requestKinds = new Set(model.story?.kinds);
  for (let event = 0; event < model.count; event += 1) {
    const [type, server] = [model.type[event], model.server[event]];
    if (type === "start") latest.clear();
    if ((type === "send" || type === "receive") && !requestKinds.has(kindName(event))) {
      const way = `${type} ${server} ${model.peer[event]} ${model.kind[event]}`;
      const before = latest.get(way);
      if (model.text[before] === model.text[event] && isLost(before) === isLost(event)) first.set(event, before);
      else latest.set(way, event);
    }
    if (type === "receive" || type === "command") inputs.set(server, event);
    const isNews = type === "answer" || topicOf.get(event) === "state" || (type === "send" && !first.has(event));
    if (isNews && model.at[event] - model.at[inputs.get(server)] < REACTION_NS) first.delete(inputs.get(server));
  }
  for (const [send, original] of first) {
    const receives = model.receives.get(send) ?? [];
    if (model.type[send] !== "send" || !receives.every((receive) => first.has(receive))) continue;
    for (const event of [send, ...receives]) isRepeat[event] = 1;
    copies.set(original, (copies.get(original) ?? 1) + 1);
  }
}
