// What the page knows of the chat, and its requests.

const chat = {
  /** The answer to v1/service. */
  service: null,
  /** The own nickname. */
  own: "",
  conversations: new Map(),
  /** Channels that can be joined. */
  others: [],
  /** What is shown: a conversation, or a search. */
  open: null,
  search: null,
  members: [],
  /** The id of the last event. */
  last: "",
};

/** As many messages are loaded at a time. */
const MESSAGES_LOADED = 50;
const MESSAGES_KEPT = 1500;

/** Sends a request and returns the answer. An error has the server's reason as its text. */
async function ask(method, path, body) {
  const options = { method, headers: { "content-type": "application/json" }, body: body && JSON.stringify(body) };
  const response = await fetch(`v1/${path}`, options).catch(() => null);
  if (!response) throw new Error("There is no connection to the server.");
  const answer = response.status === 204 ? null : await response.json().catch(() => null);
  if (response.ok) return answer;
  throw Object.assign(new Error(answer?.error ?? `The server answers with error ${response.status}.`), { status: response.status });
}

const isChannel = (name) => name.startsWith("#");
/** Whether this is a line that lets somebody into a private group. */
const isInvitation = (name) => name.startsWith("herd-invite-");
const isOwn = (nick) => nick === chat.own;
const pathOf = (name) => `${isChannel(name) ? "channels" : "people"}/${encodeURIComponent(name)}`;

/** The conversation with this name, which may be new. */
function conversationOf(name) {
  let conversation = chat.conversations.get(name);
  if (!conversation) {
    conversation = { name, last_ms: null, unread: 0, online: null, channel: null, messages: null, outbox: [], sending: Promise.resolve(), draft: "" };
    chat.conversations.set(name, conversation);
  }
  return conversation;
}

/** Somebody has another nickname. What was written for the old one is for the new one. */
function renameConversation(from, to) {
  const conversation = chat.conversations.get(from);
  if (!conversation || from === to) return;
  const former = chat.conversations.get(to);
  if (former) conversation.outbox.unshift(...former.outbox);
  conversation.draft ||= former?.draft ?? "";
  conversation.name = to;
  chat.conversations.delete(from);
  chat.conversations.set(to, conversation);
}

/** Keeps what was written and not sent, for when the page is loaded anew. */
function keepUnsent() {
  const unsent = [...chat.conversations.values()].filter(hasUnsent).map(({ name, draft, outbox }) => ({ name, draft, outbox }));
  sessionStorage.setItem("unsent", JSON.stringify(unsent));
}

/** Brings back what was kept. The server may have got a message whose answer is missing, so people decide whether it is sent again. */
function restoreUnsent() {
  for (const { name, draft, outbox } of JSON.parse(sessionStorage.getItem("unsent") ?? "[]")) {
    for (const message of outbox) message.error ||= "The server has not answered.";
    Object.assign(conversationOf(name), { draft, outbox });
  }
  sessionStorage.removeItem("unsent");
}

const hasUnsent = ({ draft, outbox }) => Boolean(draft || outbox.length);

/** The name of the conversation to which a message belongs. */
function placeOf({ from, to }) {
  const channel = to.replace(/^[@+]+(?=#)/, "");
  return isChannel(channel) || isOwn(from) ? channel : from;
}

async function loadConversations() {
  const own = await ask("GET", "conversations");
  for (const known of own) Object.assign(conversationOf(known.name), known);
  const names = new Set(own.map(({ name }) => name));
  keepDraft();
  for (const [name, conversation] of chat.conversations) {
    if (!names.has(name) && isChannel(name) && !hasUnsent(conversation)) chat.conversations.delete(name);
  }
  chat.others = chat.others.filter(({ name }) => !names.has(name));
}

/** Loads which channels can be joined. The server may have to look for them, and the next requests wait meanwhile. */
async function loadOthers() {
  const channels = await ask("GET", "channels");
  chat.others = channels.filter(({ joined }) => !joined);
}

/** Loads the newest messages of a conversation, or those around one. */
async function loadMessages(conversation, around = "") {
  // What arrives meanwhile may be missing in the answer.
  conversation.early = [];
  const query = around ? `&around=${encodeURIComponent(around)}` : "";
  const { messages } = await ask("GET", `${pathOf(conversation.name)}/messages?limit=${MESSAGES_LOADED}${query}`);
  conversation.messages = messages;
  conversation.hasEarlier = messages.length >= (around ? 1 : MESSAGES_LOADED);
  conversation.hasNewer = Boolean(around);
  for (const message of conversation.early ?? []) addMessage(conversation, message);
  conversation.early = null;
}

async function loadEarlier(conversation) {
  const first = conversation.messages.find(({ id }) => id);
  if (!first) return;
  const query = `limit=${MESSAGES_LOADED}&before=${encodeURIComponent(first.id)}`;
  const { messages } = await ask("GET", `${pathOf(conversation.name)}/messages?${query}`);
  conversation.messages = [...messages, ...conversation.messages];
  conversation.hasEarlier = messages.length >= MESSAGES_LOADED;
}

/** Adds a message in its place, unless it is there. */
function addMessage(conversation, message) {
  conversation.last_ms = Math.max(conversation.last_ms ?? 0, message.time_ms);
  const { messages, early } = conversation;
  if (!messages) early?.push(message);
  if (!messages || conversation.hasNewer || (message.id && messages.some(({ id }) => id === message.id))) return;
  const later = messages.findLastIndex(({ time_ms }) => time_ms <= message.time_ms) + 1;
  messages.splice(later, 0, message);
  if (messages.length > MESSAGES_KEPT) {
    messages.splice(0, MESSAGES_KEPT / 2);
    conversation.hasEarlier = true;
  }
}

const ACTION = /^\s*\/me\s+(\S.*)/s;

/** The command with which a text begins, if it is none that this page knows. */
const unknownCommand = (text) => (ACTION.test(text) ? null : /^\s*(\/[^\s/]+)(?!\S)/.exec(text)?.[1]);

/** Sends a message behind the earlier ones. It has an id, so it can be sent again without appearing twice. */
function send(conversation, text, show) {
  const [, action] = ACTION.exec(text) ?? [];
  const message = { key: `${Date.now()}-${Math.random()}`, from: chat.own, to: conversation.name, time_ms: Date.now(), kind: action ? "action" : "message", text: action ?? text.replace(/^\/\//, "/") };
  conversation.outbox.push(message);
  deliver(conversation, message, show);
}

function deliver(conversation, message, show) {
  message.error = "";
  conversation.sending = conversation.sending.then(async () => {
    const { key, kind, text } = message;
    try {
      const posted = await ask("POST", `${pathOf(conversation.name)}/messages`, { id: key, kind, text });
      drop(conversation, message);
      // A service answers by messages of its own, and keeps none.
      addMessage(conversation, posted ?? { ...message, id: null, key: null });
    } catch (error) {
      message.error = error.message;
    }
    show();
  });
  show();
}

function drop(conversation, message) {
  conversation.outbox = conversation.outbox.filter((other) => other !== message);
}

/** Says that a conversation was read, if somebody can see it. */
function markRead(conversation) {
  const last = conversation.messages?.findLast(({ from }) => !isOwn(from));
  // An older message may have come late.
  const isRead = conversation.readUpto === last?.time_ms && !conversation.unread;
  if (document.hidden || !last || conversation.hasNewer || isRead) return;
  [conversation.unread, conversation.readUpto] = [0, last.time_ms];
  ask("PUT", `${pathOf(conversation.name)}/read`, { id: last.id, time_ms: last.time_ms }).catch(() => {
    conversation.readUpto = null;
  });
}
