// The messages in flight at the current step, and the user's edits that drop or delay them.

const UNDER_WAY_MAX = 30;
const editable = new Set(stepping.messages.map(String));
const DELAYS_MS = [10, 50, 200, 1000].filter((delay) => delay <= stepping.delay_ms_max);
const delayText = (ms) => (ms < 1000 ? `${ms} ms` : `${ms / 1000} s`);

/** The messages in flight as {send, arrival}, in order of arrival. `arrival` is -1 if the run ends first. */
function underWay() {
  const now = present();
  const found = [];
  for (let send = 0; send <= now; send += 1) {
    if (model.type[send] !== "send" || model.server[send] === model.peer[send] || !shown.event[send]) continue;
    const ends = [...(model.receives.get(send) ?? []), model.dropped[send]].filter((event) => event >= 0);
    const arrival = ends.length ? ends.find((event) => event > now) : -1;
    if (arrival !== undefined) found.push({ send, arrival });
  }
  const order = ({ arrival }) => (arrival < 0 ? Infinity : arrival);
  return found.sort((one, other) => order(one) - order(other) || one.send - other.send);
}

const editOf = (send) => stepping.edits.find((edit) => String(edit.id) === model.id[send]);
/** Whether a message can still be dropped or delayed. */
const canDrop = (send) => stepping.can_drop && editable.has(model.id[send]) && delayOf(send) < Infinity;
const canDelay = (send) => editable.has(model.id[send]) && delayOf(send) < stepping.delay_ms_max;
/** The delay already added to a message. Infinite if it is dropped. */
function delayOf(send) {
  const edit = editOf(send);
  return edit ? (edit.delay_ms ?? Infinity) : 0;
}

const without = (edit) => stepping.edits.filter((other) => other !== edit);

/**
 * Delays a message, or drops it if `delayMs` is omitted. The message has not arrived yet, so the rerun is
 * identical up to the current step.
 */
function decide(send, delayMs) {
  const before = editOf(send);
  const delay = delayMs && { delay_ms: Math.min(delayMs + (before?.delay_ms ?? 0), stepping.delay_ms_max) };
  rerun([...without(before), { id: Number(model.id[send]), ...delay }], state.selected);
}

const sendOf = (edit) => model.id.findIndex((id, event) => id === String(edit.id) && model.type[event] === "send");

/** Undoes an edit. If it has already had an effect, the current step moves back to the message's send. */
function undo(edit) {
  const send = sendOf(edit);
  const arrival = send >= 0 ? (model.receives.get(send)?.[0] ?? model.dropped[send]) : -1;
  // The earliest time at which the message would arrive without the delay.
  const usual = arrival >= 0 ? model.at[arrival] - (edit.delay_ms ?? 0) * 1e6 : -Infinity;
  const isOver = send >= 0 && send <= present() && model.at[present()] >= usual;
  rerun(without(edit), isOver ? send : state.selected);
}

const delayBy = () => Number(byId("delay-by").value);

function dropNext() {
  const next = underWay().find(({ send }) => canDrop(send));
  if (next) decide(next.send);
}

function delayNext() {
  const next = underWay().find(({ send }) => canDelay(send));
  if (next) decide(next.send, delayBy());
}

function undoLast() {
  if (stepping.edits.length) undo(stepping.edits.at(-1));
}

// The panel

function buildFates() {
  const delays = DELAYS_MS.map((delay) => make("option", { value: delay, selected: delay === 50 }, delayText(delay)));
  const by = make("label", { hidden: !DELAYS_MS.length || !editable.size }, "delay by", make("select", { id: "delay-by" }, ...delays));
  const remarks = stepping.remarks.map((remark) => make("p", {}, remark));
  byId("side").prepend(make("section", { id: "fates", ariaLabel: "Messages in flight" },
    make("h2", {}, "In flight"), make("ul", { id: "under-way" }), make("form", { onsubmit: (event) => event.preventDefault() }, by), ...remarks,
    make("h2", { hidden: !stepping.edits.length }, "Your changes"), make("ul", { id: "edits" }, ...stepping.edits.map(editItem)),
    make("details", {}, make("summary", {}, "The script of this run"), copyOffer("script", "It repeats the run", scriptOfRun())),
    make("h2", {}, "Another run"), planForm()));
}

/** A shell script that serves this run. Its comments tell the commands, the faults and the user's changes. */
function scriptOfRun() {
  const told = model.order.filter((event) => ["command", "crash", "pause", "resume", "partition", "heal"].includes(model.type[event]));
  const changes = stepping.edits.filter((edit) => edit.had_effect).map((edit) => [Math.max(sendOf(edit), 0), `your change: ${editText(edit)}`]);
  const events = [...[...told].map((event) => [event, sentence(event)]), ...changes].sort(([one], [other]) => one - other);
  const comments = [...events.map(([event, text]) => `${timeText(model.at[event])}  ${shorten(text, 100)}`), stepping.verdict.text];
  const address = `127.0.0.1:${window.location.port}`;
  // A terminal would obey control characters.
  const lines = [...comments, `Open http://${address}${addressOf(stepping.edits)}`].map((text) => `# ${text.replace(/\p{C}/gu, " ")}`);
  return [...lines, `ovid sim ${stepping.scenario} --serve ${address}`].join("\n");
}

function showFates() {
  const all = underWay();
  const items = all.slice(0, UNDER_WAY_MAX).map(messageItem);
  if (all.length > UNDER_WAY_MAX) items.push(make("li", {}, `… and ${all.length - UNDER_WAY_MAX} more`));
  if (!items.length) items.push(make("li", { className: "soft" }, "No message."));
  byId("under-way").replaceChildren(...items);
}

function messageItem({ send, arrival }) {
  const edit = editOf(send);
  const name = make("strong", {}, `${kindName(send)} ${serverName(model.server[send])} → ${serverName(model.peer[send])}`);
  const about = make("small", { title: model.text[send] }, shorten(model.text[send], 70));
  const fate = make("small", { className: edit ? "edited" : "" }, fateText(send, arrival, edit));
  const buttons = [];
  const button = (word, title, onclick) => buttons.push(make("button", { type: "button", title, onclick }, word));
  if (canDrop(send)) button("drop", "Drop this message", () => decide(send));
  if (canDelay(send)) button("delay", "Delay this message", () => decide(send, delayBy()));
  if (edit) button("undo", "Undo this change", () => undo(edit));
  return make("li", {}, make("span", {}, name, about, fate), ...buttons);
}

function fateText(send, arrival, edit) {
  const delayed = edit?.delay_ms ? `, delayed by ${delayText(edit.delay_ms)}` : "";
  if (arrival < 0) return `the run ends before it arrives${delayed}`;
  const when = `in ${durationText(model.at[arrival] - model.at[present()])}`;
  return model.type[arrival] === "drop" ? `is lost ${when}: ${model.text[arrival]}` : `arrives ${when}${delayed}`;
}

function editText(edit) {
  const send = sendOf(edit);
  const what = send < 0 ? `message ${edit.id}` : `${kindName(send)} ${serverName(model.server[send])} → ${serverName(model.peer[send])}`;
  return edit.delay_ms ? `${what} delayed by ${delayText(edit.delay_ms)}` : `${what} dropped`;
}

function editItem(edit) {
  const send = sendOf(edit);
  const note = edit.had_effect ? timeText(model.at[Math.max(send, 0)]) : "no effect: the message is not sent in this run, or would not have arrived anyway";
  const show = make("button", { type: "button", title: "Go to where it is sent", hidden: send < 0, onclick: () => choose(send) }, "show");
  const back = make("button", { type: "button", onclick: () => undo(edit) }, "undo");
  return make("li", {}, make("span", {}, editText(edit), make("small", {}, note)), show, back);
}

/**
 * The form for starting a run with other parameters. Edits refer to the messages of one run, so the new run
 * starts without them.
 */
function planForm() {
  const plan = Object.fromEntries(stepping.plan);
  const field = (name) => make("label", {}, name, make("input", { name, type: "number", min: name === "seed" ? 0 : 1, value: plan[name], required: true }));
  const submit = (event) => {
    event.preventDefault();
    rerun([], -1, { ...plan, ...Object.fromEntries(new FormData(event.target)) });
  };
  return make("form", { id: "plan", onsubmit: submit }, field("seed"), field("servers"), field("steps"), make("button", {}, "run"));
}

startSteps();
