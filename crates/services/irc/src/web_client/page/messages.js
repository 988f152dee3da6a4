// Renders messages as rows. User content is always inserted as text, except that URLs become links.

const DAY = new Intl.DateTimeFormat(undefined, { weekday: "long", day: "numeric", month: "long" });
const TIME = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit" });
const WHOLE_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "full", timeStyle: "medium" });
/** Consecutive messages from one sender within this time are grouped. */
const TOGETHER_MS = 5 * 60_000;

const DELIVERIES = { waiting: "Waiting on this node", full: "Waiting: your outbox is full of unconfirmed messages", unreachable: "Waiting: a recipient is not known to use your relay", held: "Held by a relay", partial: "Delivered to some members", delivered: "Delivered" };

const deliveryOf = (message) => (chat.deliveries.has(message.id) ? chat.deliveries.get(message.id) : message.delivery);
const dayOf = (message) => new Date(message.time_ms).toDateString();

/** Builds the rows for `messages`, adding date separators and marking the first message of each group. */
function rowsOf(messages) {
  const rows = [];
  let before = null;
  for (const message of messages) {
    if (!before || dayOf(before) !== dayOf(message)) {
      rows.push({ day: message.time_ms, key: `day ${dayOf(message)}` });
      before = null;
    }
    const isTogether = before && before.from === message.from && before.to === message.to && message.time_ms - before.time_ms < TOGETHER_MS;
    // Without an id, fall back to a key made of the time, sender and text.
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
  // Herd sends an invitation as a direct message that ends with the IRC command.
  const [, channel] = /\/join (#[^\s,]+)$/.exec(message.text) ?? [];
  if (channel && !isOwn(message.from)) row.append(button(`Join ${channel.split("@")[0]}`, () => openName(channel)));
  return row;
}

/** Updates the mutable parts of a row. */
function showRow(row, { message, isFirst }, { conversation, place, lastDelivered }) {
  if (!message) return;
  const isWaiting = Boolean(message.key);
  row.className = `${message.kind}${isFirst ? " first" : ""}${isWaiting ? " pending" : ""}${chat.found && message.id === chat.found ? " found" : ""}`;
  const head = row.querySelector(".head");
  // Hide a repeated heading only visually, so that screen readers still get the sender of each message.
  head.classList.toggle("unseen", !isFirst);
  const face = row.querySelector(".face");
  if (isFirst && !face) row.prepend(faceOf(message.from));
  else if (!isFirst) face?.remove();
  const status = isWaiting ? statusOf(conversation, message) : null;
  if (row.querySelector(".status span")?.textContent !== status?.text) {
    row.querySelector(".status")?.remove();
    if (status) row.append(makeStatus(status));
  }
  // Of the delivered messages, only the last one says so.
  const delivery = deliveryOf(message);
  const label = delivery !== "delivered" || message === lastDelivered ? DELIVERIES[delivery] : undefined;
  if (row.querySelector(".delivery")?.textContent !== label) {
    row.querySelector(".delivery")?.remove();
    if (label) row.append(make("div", { className: `delivery ${delivery}` }, label));
  }
  if (place && !row.querySelector(".place")) row.querySelector(".head").append(place(message));
}

function makeStatus({ text, style, buttons }) {
  const controls = Object.entries(buttons).map(([label, act]) => button(label, act));
  return make("div", { className: `status ${style}`, role: style === "failed" ? "alert" : "status" }, make("span", {}, text), ...controls);
}

/** Splits a message into text and links, and strips IRC colour and formatting codes. */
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

/** Strips trailing punctuation that belongs to the sentence rather than the URL. */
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

/** An avatar: the name's initial in the name's colour. */
function faceOf(name) {
  const letter = isChannel(name) ? "#" : [...name.replace(/[^\p{L}\p{N}]/gu, "")][0] ?? "?";
  const face = make("i", { className: "face", ariaHidden: "true" }, letter);
  face.style.setProperty("--hue", hueOf(name));
  return face;
}
