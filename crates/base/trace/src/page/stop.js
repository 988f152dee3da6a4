// The command that repeats a run in virtual time and stops it at an event (docs/build/debugging.md).

/** The events that a program causes in one of its steps. All others happen between steps. */
const OWN_ACTIONS = ["send", "answer", "note", "crash", "stop"];
const SHELL_WORD = /(?:[^\s'"\\]|\\.|'[^']*'|"(?:[^"\\]|\\.)*")+/gs;

/** The value of `--stop-at`. A step takes over a microsecond, so a host and a time name only one. */
function momentOf(selected) {
  const event = markedBy(selected);
  const digits = String(model.at[event]).padStart(10, "0");
  const seconds = `${digits.slice(0, -9)}.${digits.slice(-9).replace(/000$/, "")}`;
  const name = model.servers[model.server[event]];
  // The clients and services of Gossip Glomers are not programs.
  const isHost = model.place[event] > 0 && (master >= 0 ? name !== "master" : /^n\d+$/.test(name));
  if (!isHost) return `before@${seconds}`;
  return `${OWN_ACTIONS.includes(model.type[event]) ? "after" : "before"}:${name}@${seconds}`;
}

function stopCommand(event) {
  // A server can write events of its own, so a name is untrusted. A terminal would obey control characters.
  const moment = momentOf(event).replace(/[\p{C}\\]/gu, "?");
  const quoted = /^[\w.:@-]+$/.test(moment) ? moment : `'${moment.replaceAll("'", "'\\''")}'`;
  const end = [...model.command.matchAll(SHELL_WORD)].find(([word]) => word === "--")?.index;
  if (end === undefined) return `${model.command} --stop-at ${quoted}`;
  return `${model.command.slice(0, end)}--stop-at ${quoted} ${model.command.slice(end)}`;
}

function stopOffer(event) {
  return copyOffer("stop", "Stop the run here", stopCommand(event));
}

/** A command with a button that copies it. */
function copyOffer(id, heading, text) {
  const command = make("div", { id: `${id}-command`, className: "contents command", tabIndex: 0 }, text);
  const button = make("button", { id: `${id}-copy`, type: "button", ariaLive: "polite" }, "copy");
  button.addEventListener("click", async () => {
    getSelection().selectAllChildren(command);
    try {
      await navigator.clipboard.writeText(command.textContent);
      button.textContent = "copied";
    } catch {
      // A page that is served over plain HTTP has no clipboard.
      button.textContent = "press Ctrl-C";
    }
  });
  return make("div", { id, className: "offer" }, make("div", { className: "head steps" }, heading, button), command);
}
