// Messages as rows. What people have written is only ever set as text, apart from addresses, which become links.

const DAY = new Intl.DateTimeFormat(undefined, { weekday: "long", day: "numeric", month: "long" });
const TIME = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit" });
const WHOLE_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "full", timeStyle: "medium" });
/** Messages of one sender within this time stand together. */
const TOGETHER_MS = 5 * 60_000;

const dayOf = (message) => new Date(message.time_ms).toDateString();

/** The rows for some messages: with days between them, and the first of several by one sender marked. */
function rowsOf(messages) {
  const rows = [];
  let before = null;
  for (const message of messages) {
    if (!before || dayOf(before) !== dayOf(message)) {
      rows.push({ day: message.time_ms, key: `day ${dayOf(message)}` });
      before = null;
    }
    const isTogether = before && before.from === message.from && before.to === message.to && message.time_ms - before.time_ms < TOGETHER_MS;
    // Without an id, the place has to do.
    rows.push({ message, isFirst: !isTogether, key: message.id ?? message.key ?? `${message.time_ms} ${message.from} ${message.text}` });
    before = message;
  }
  return rows;
}

function makeRow({ day, message }) {
  if (day) return make("li", { className: "day" }, DAY.format(day));
  const from = make("span", { className: "from" }, message.from);
  const time = make("time", { dateTime: new Date(message.time_ms).toISOString(), title: WHOLE_TIME.format(message.time_ms) }, TIME.format(message.time_ms));
  const row = make("li", {}, make("div", { className: "head" }, from, time), make("div", { className: "text" }, ...partsOf(message)));
  from.style.setProperty("--hue", hueOf(message.from));
  return row;
}

/** Shows what can change about a row. `again` sends a message once more that has failed, `remove` gives it up. */
function showRow(row, { message, isFirst }, { again, remove, place }) {
  if (!message) return;
  const isWaiting = Boolean(message.key);
  row.className = `${message.kind}${isFirst ? " first" : ""}${isWaiting ? " pending" : ""}`;
  const head = row.querySelector(".head");
  // Screen readers get the sender of each message.
  head.classList.toggle("unseen", !isFirst);
  const face = row.querySelector(".face");
  if (isFirst && !face) row.prepend(faceOf(message.from));
  else if (!isFirst) face?.remove();
  const failed = row.querySelector(".failed");
  if (Boolean(message.error) !== Boolean(failed)) {
    failed?.remove();
    if (message.error) row.append(failure(message, again, remove));
  }
  if (place && !row.querySelector(".place")) row.querySelector(".head").append(place(message));
}

function failure(message, again, remove) {
  const [retry, giveUp] = [make("button", { type: "button" }, "Send again"), make("button", { type: "button" }, "Remove")];
  retry.addEventListener("click", () => again(message));
  giveUp.addEventListener("click", () => remove(message));
  return make("div", { className: "failed", role: "alert" }, make("span", {}, `Not sent: ${message.error}`), retry, giveUp);
}

/** A text with its links. Colours and other signs of clients of IRC are left out. */
function partsOf({ kind, from, text }) {
  const plain = text.replace(/\x03(\d{1,2}(,\d{1,2})?)?|[\x00-\x08\x0b-\x1f\x7f]/g, "");
  const parts = kind === "action" ? [`${from} `] : [];
  let end = 0;
  for (const match of plain.matchAll(/\bhttps?:\/\/[^\s<>"]+/gi)) {
    const address = trimAddress(match[0]);
    if (!URL.canParse(address)) continue;
    parts.push(plain.slice(end, match.index), make("a", { href: address, target: "_blank", rel: "noopener noreferrer" }, address));
    end = match.index + address.length;
  }
  return [...parts, plain.slice(end)];
}

/** Leaves out the signs behind an address that belong to the sentence. */
function trimAddress(address) {
  const short = address.replace(/[.,;:!?'*]+$/, "");
  const isOpen = short.endsWith(")") && !short.includes("(");
  return isOpen ? trimAddress(short.slice(0, -1)) : short;
}

function hueOf(name) {
  let sum = 0;
  for (const letter of name) sum = (sum * 31 + letter.codePointAt(0)) % 360;
  return sum;
}

/** The first letter of a name, in the colour of the name. */
function faceOf(name) {
  const letter = isChannel(name) ? "#" : [...name.replace(/[^\p{L}\p{N}]/gu, "")][0] ?? "?";
  const face = make("i", { className: "face", ariaHidden: "true" }, letter);
  face.style.setProperty("--hue", hueOf(name));
  return face;
}
