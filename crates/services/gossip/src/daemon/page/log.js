// Renders the cluster's log entries as sentences that start with the member's name.

/** The entry kinds that the user can filter by. */
const KINDS = { event: "events", member: "members", service: "services" };

/** Converts a log entry to {kind, level, says, note} for display. */
function describe(entry) {
  const tell = (kind, level, says, note = "") => ({ kind, level, says, note });
  switch (entry.what) {
    case "joined": return tell("member", "good", "joined");
    case "state": return tell("member", MEMBER_STATES[entry.state][0], stateText(entry));
    case "restarted": return tell("member", "good", "restarted");
    case "moved": return tell("member", "good", `moved to ${entry.address}`);
    case "forgotten": return tell("member", "gone", "was forgotten");
    case "registered": return tell("service", "good", `offers ${entry.service}`);
    case "deregistered": return tell("service", "gone", `no longer offers ${entry.service}`);
    case "check": {
      const subject = [entry.service, entry.check].filter(Boolean).join(", ");
      return tell("service", CHECK_STATES[entry.status][0], `${subject}: ${entry.status}`, entry.status === "passing" ? "" : entry.output);
    }
    case "event": {
      const size = plural(entry.bytes, "byte");
      return tell("event", "news", `sent ${entry.name}`, entry.payload ?? (entry.bytes ? `${size} of binary data` : ""));
    }
    // A newer daemon may send unknown entry types.
    default: return tell("member", "gone", entry.what);
  }
}

function stateText({ state, was, was_ms }) {
  if (state === "suspected") return "does not answer";
  if (state !== "alive") return state;
  return was === "suspected" ? "answers again" : `is back after ${duration(was_ms)}`;
}

function makeEntry(entry) {
  const { kind, level, says, note } = describe(entry);
  const time = make("time");
  const who = make("a", { className: "row", href: linkTo("member", entry.member), tabIndex: -1 }, entry.member);
  const text = make("span", { className: "text" }, who, " ", says);
  if (note) text.append(make("pre", {}, note));
  setSince(time, entry.at_ms);
  return make("li", { className: kind }, make("span", { className: `mark ${level}` }), text, time);
}

/** Renders entries into a list. Entries are immutable, so existing rows are never updated. */
function fillLog(list, entries) {
  fill(list, entries, (entry) => entry.number, makeEntry, () => {});
}

function wordsOf(entry) {
  entry.words ??= [entry.member, entry.service, entry.check, entry.what, entry.name, entry.payload, entry.output].join("\n").toLowerCase();
  return entry.words;
}
