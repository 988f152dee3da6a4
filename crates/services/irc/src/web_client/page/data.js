// The page's state and its API requests.

const chat = {
  /** The response of v1/service. */
  service: null,
  /** The response of v1/overview. */
  overview: { guide: [], invitations: [] },
  /** The latest delivery state of each of the user's recent messages, by id. */
  deliveries: new Map(),
  /** The user's nickname. */
  own: "",
  /** Whether the user is logging out. */
  isLeaving: false,
  /** Whether a request is pending that ends the session if it succeeds. */
  awaitsEnd: false,
  conversations: new Map(),
  /** Channels that can be joined. */
  others: [],
  /** The current view: either a conversation or a search. */
  open: null,
  search: null,
  members: [],
  /** The id of the last event. */
  last: "",
};

/** The number of messages per request. */
const MESSAGES_LOADED = 50;
const MESSAGES_KEPT = 1500;

/** Sends a request and returns the response body. On failure, throws an error with the server's message. */
async function ask(method, path, body) {
  const options = { method, headers: { "content-type": "application/json" }, body: body && JSON.stringify(body) };
  const response = await fetch(`v1/${path}`, options).catch(() => null);
  if (!response) throw new Error("There is no connection to the server.");
  const answer = response.status === 204 ? null : await response.json().catch(() => null);
  if (response.ok) return answer;
  throw Object.assign(new Error(answer?.error ?? `The server responded with status ${response.status}.`), { status: response.status });
}

const isChannel = (name) => name.startsWith("#");
/** Whether `name` is an invitation to a private Herd group. */
const isInvitation = (name) => name.startsWith("herd-invite-");
const isOwn = (nick) => nick === chat.own;
/** Encodes a name for a path. Browsers would remove the segments `.` and `..`. */
const segmentOf = (name) => (/^\.\.?$/.test(name) ? `@${name}` : encodeURIComponent(name));
const pathOf = (name) => `${isChannel(name) ? "channels" : "people"}/${segmentOf(name)}`;

/** Returns the conversation with this name, creating it if necessary. */
function conversationOf(name) {
  let conversation = chat.conversations.get(name);
  if (!conversation) {
    conversation = { name, last_ms: null, unread: 0, online: null, channel: null, messages: null, outbox: [], sending: Promise.resolve(), draft: "" };
    chat.conversations.set(name, conversation);
  }
  return conversation;
}

/** Moves a direct conversation, including its unsent messages, to the other user's new nickname. */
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

/** Saves drafts and unsent messages so that they survive a reload. */
function keepUnsent() {
  const unsent = [...chat.conversations.values()].filter(hasUnsent).map(({ name, draft, outbox }) => ({ name, draft, outbox }));
  sessionStorage.setItem("unsent", JSON.stringify(unsent));
  sessionStorage.setItem("unsent-by", chat.own);
}

/** Restores the saved unsent messages. The server may already have them, so the user decides whether to resend. */
function restoreUnsent() {
  // After a session has ended, someone else may log in. A Herd node has one user, whose nickname can change.
  if (!chat.service.nick && !isOwn(sessionStorage.getItem("unsent-by") ?? chat.own)) sessionStorage.removeItem("unsent");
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

/** Loads the joinable channels. The server may have to discover them, which delays later requests. */
async function loadOthers() {
  const channels = await ask("GET", "channels");
  chat.others = channels.filter(({ joined }) => !joined);
}

/** Loads the newest messages of a conversation, or those around the message `around`. */
async function loadMessages(conversation, around = "") {
  // Buffer the messages that arrive in the meantime, since the response may lack them.
  conversation.early = [];
  const query = around ? `&around=${encodeURIComponent(around)}` : "";
  const { messages, more } = await ask("GET", `${pathOf(conversation.name)}/messages?limit=${MESSAGES_LOADED}${query}`);
  conversation.messages = messages;
  conversation.hasEarlier = more;
  conversation.hasNewer = more && Boolean(around);
  for (const message of conversation.early ?? []) addMessage(conversation, message);
  conversation.early = null;
}

async function loadEarlier(conversation) {
  const first = conversation.messages.find(({ id }) => id);
  if (!first) return;
  const query = `limit=${MESSAGES_LOADED}&before=${encodeURIComponent(first.id)}`;
  const { messages, more } = await ask("GET", `${pathOf(conversation.name)}/messages?${query}`);
  // Another request may have loaded these messages, or replaced the list, in the meantime.
  if (conversation.messages?.find(({ id }) => id) !== first) return;
  conversation.messages = [...messages, ...conversation.messages];
  conversation.hasEarlier = more;
}

/** Loads the next matches of a search. The server may need several requests to find any. */
async function loadMatches(search) {
  const wanted = (search.messages?.length ?? 0) + MESSAGES_LOADED;
  do {
    const { cursor = "" } = search;
    const found = await ask("GET", `search?q=${encodeURIComponent(search.words)}&cursor=${encodeURIComponent(cursor)}`);
    if (cursor !== (search.cursor ?? "")) return;
    Object.assign(search, found, { messages: [...(search.messages ?? []), ...found.messages] });
  } while (search.cursor && search === chat.search && search.messages.length < wanted);
}

/** Inserts a message in time order, unless it is a duplicate. */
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

/** The slash command at the start of `text`, if the page does not support it. */
const unknownCommand = (text) => (ACTION.test(text) ? null : /^\s*(\/[^\s/]+)(?!\S)/.exec(text)?.[1]);

/** Queues a message for sending. Its id makes retries idempotent. */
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
      // A command to a service bot is not stored, so show the local copy.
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

/** Marks a conversation as read, if the page is visible. */
function markRead(conversation) {
  const last = conversation.messages?.findLast(({ from }) => !isOwn(from));
  // Also check `unread`, because an older message may have arrived late.
  const isRead = conversation.readUpto === last?.time_ms && !conversation.unread;
  if (document.hidden || !last || conversation.hasNewer || isRead) return;
  [conversation.unread, conversation.readUpto] = [0, last.time_ms];
  ask("PUT", `${pathOf(conversation.name)}/read`, { id: last.id, time_ms: last.time_ms }).catch(() => {
    conversation.readUpto = null;
  });
}
