// Sends the user's messages, each once and in the order in which they were written.
//
// A message stays in its conversation's outbox, also over a reload, until the server has stored or refused it. Only
// the first one is under way. While its outcome is unknown, the page repeats it with the same id, and the others wait.
//
// Besides the fields of a stored message, a message in the outbox has these:
// - `key`: the id that it is sent with.
// - `since`: set while the server may have it. A stored copy would be later than this time of the server.
// - `problem`: why the last attempt has failed.
// - `isRefused`: the last attempt was refused, so only the user starts another.
// - `isOvertaken`: a message that was written after it has been stored.

const RESEND_DELAY_MS = 1000;
const ACTION = /^\s*\/me\s+(\S.*)/s;

/** The slash command at the start of `text`, if the page does not support it. */
const unknownCommand = (text) => (ACTION.test(text) ? null : /^\s*(\/[^\s/]+)(?!\S)/.exec(text)?.[1]);
const hasUnsent = ({ draft, outbox }) => Boolean(draft || outbox.length);
const isInDoubt = ({ since }) => typeof since === "number";

function send(conversation, text) {
  const [, action] = ACTION.exec(text) ?? [];
  enqueue(conversation, { key: `${Date.now()}-${Math.random()}`, from: chat.own, to: conversation.name, kind: action ? "action" : "message", text: action ?? text.replace(/^\/\//, "/") });
}

/** Puts a new or refused message at the end of the outbox. */
function enqueue(conversation, message) {
  drop(conversation, message);
  conversation.outbox.push(Object.assign(message, { time_ms: Date.now(), problem: "", isRefused: false, isOvertaken: false }));
  deliver(conversation);
  show();
}

/** Gives up on a message at the user's request. */
function discard(conversation, message) {
  drop(conversation, message);
  if (isInDoubt(message) && !message.isRefused) remark("This page has stopped sending the message, but it may still arrive.");
  show();
}

function drop(conversation, message) {
  conversation.outbox = conversation.outbox.filter((other) => other !== message);
}

/** Sends the messages of an outbox, until only refused ones are left. */
async function deliver(conversation) {
  if (conversation.isSending) return;
  conversation.isSending = true;
  for (;;) {
    const message = conversation.outbox.find(({ isRefused }) => !isRefused);
    if (!message) break;
    await post(conversation, message);
    show();
    if (!message.isRefused && conversation.outbox.includes(message)) await pause(RESEND_DELAY_MS);
  }
  conversation.isSending = false;
}

/** Makes one attempt to send a message. */
async function post(conversation, message) {
  const isRepeated = isInDoubt(message);
  try {
    if (isRepeated) await lookForCopy(conversation, message);
    if (!conversation.outbox.includes(message)) return;
    message.since ??= timeBeforeSending(conversation);
    const { key, kind, text } = message;
    const posted = await ask("POST", `${pathOf(conversation.name)}/messages`, { id: key, kind, text });
    confirmSent(conversation, message);
    // A command to a service bot is not stored, so show the local copy.
    addMessage(conversation, posted ?? { ...message, id: null, key: null });
  } catch ({ message: problem, status, isUnknown }) {
    // A session can end while its request waits. A busy server says nothing about the earlier attempts.
    const isOpen = isUnknown || status === 401 || (isRepeated && (!status || status === 429 || status >= 500));
    Object.assign(message, { problem, isRefused: !isOpen });
    if (!isOpen && !isRepeated) message.since = null;
  }
}

/** Searches the history for a message before it is repeated, because Herd recognises an id only within a session. */
async function lookForCopy(conversation, message) {
  if (!(await checkSession())) throw new Error("Your session has ended.");
  let query = {};
  for (;;) {
    const { messages, more } = await askForMessages(conversation, query);
    const copy = messages.find((stored) => isCopy(stored, message));
    if (copy) return addMessage(conversation, copy);
    if (!more || !(messages[0]?.time_ms > message.since)) return;
    query = { before: messages[0].id };
  }
}

/**
 * A time that none of the user's stored messages exceeds, so that an earlier one with the same text is not taken for a
 * copy. The user's own messages are the better source, because another Herd node's clock may be ahead.
 */
function timeBeforeSending({ messages, hasNewer, last_ms }) {
  const own = hasNewer || !messages ? [] : messages.filter(({ id, from }) => id && isOwn(from));
  return own.length ? Math.max(...own.map(({ time_ms }) => time_ms)) : Math.max(last_ms ?? 0, messages?.at(-1)?.time_ms ?? 0);
}

function isCopy(stored, message) {
  return isInDoubt(message) && stored.time_ms > message.since && isOwn(stored.from) && stored.kind === message.kind && stored.text === message.text.trimEnd();
}

/** Takes a message out of the outbox if `stored` is its copy. An event or the history can bring that before the response. */
function confirmWith(conversation, stored) {
  const message = conversation.outbox.find((message) => isCopy(stored, message));
  if (message) confirmSent(conversation, message);
}

function confirmSent(conversation, message) {
  const { outbox } = conversation;
  for (const earlier of outbox.slice(0, Math.max(outbox.indexOf(message), 0))) earlier.isOvertaken = true;
  drop(conversation, message);
}

/** What to say below a message of the outbox: a text, a style, and the buttons with their actions. */
function statusOf(conversation, message) {
  const { problem, isRefused, isOvertaken } = message;
  const giveUp = () => discard(conversation, message);
  if (isRefused) {
    const outcome = isInDoubt(message) ? "This may have been sent. Repeating it has failed" : "Not sent";
    const order = isOvertaken ? " If you send it again, it arrives after your later messages." : "";
    return { text: `${outcome}: ${asSentence(problem)}${order}`, style: "failed", buttons: { "Send again": () => enqueue(conversation, message), Remove: giveUp } };
  }
  if (problem) return { text: `Not confirmed yet: ${asSentence(problem)} This page keeps trying.`, style: "unconfirmed", buttons: { "Stop trying": giveUp } };
  const isBehind = conversation.outbox.some((other) => other.problem && !other.isRefused);
  return isBehind ? { text: "Waiting for your earlier message.", style: "queued", buttons: { Remove: giveUp } } : null;
}

/** Saves drafts and outboxes so that they survive a reload. */
function keepUnsent() {
  const unsent = [...chat.conversations.values()].filter(hasUnsent).map(({ name, draft, outbox }) => ({ name, draft, outbox }));
  sessionStorage.setItem("unsent", JSON.stringify(unsent));
  sessionStorage.setItem("unsent-by", chat.own);
}

function restoreUnsent() {
  // After a session has ended, someone else may log in. A Herd node has one user, whose nickname can change.
  if (!chat.service.nick && !isOwn(sessionStorage.getItem("unsent-by") ?? chat.own)) sessionStorage.removeItem("unsent");
  for (const { name, draft, outbox } of JSON.parse(sessionStorage.getItem("unsent") ?? "[]")) Object.assign(conversationOf(name), { draft, outbox });
  sessionStorage.removeItem("unsent");
}
