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
  /** The names of the user's channels, as the server has last listed them. */
  memberships: new Set(),
  /** Channels that can be joined. */
  others: [],
  /** The current view: either a conversation or a search. */
  open: null,
  search: null,
  members: [],
  /** The id of the search result at which the conversation was opened. */
  found: "",
  /** The id of the last event. */
  last: "",
};

/** The number of messages per request. */
const MESSAGES_LOADED = 50;
const MESSAGES_KEPT = 1500;

/**
 * Sends a request and returns the response body. On failure, throws an error with the server's message and
 * `status`, if it has answered. The error has `isUnknown` set if the request may nevertheless take effect.
 */
async function ask(method, path, body) {
  const options = { method, headers: { "content-type": "application/json" }, body: body && JSON.stringify(body) };
  const response = await fetch(`v1/${path}`, options).catch(() => null);
  if (response?.status === 204) return null;
  const answer = await response?.json().catch(() => undefined);
  const changes = method !== "GET";
  if (!response || (response.ok && answer === undefined)) throw Object.assign(new Error("There is no connection to the server."), { isUnknown: changes });
  if (response.ok) return answer;
  const { status } = response;
  throw Object.assign(new Error(answer?.error ?? `The server responded with status ${status}.`), { status, isUnknown: changes && status >= 500 && status !== 503 });
}

/** Ends a text with a full stop, which the server's messages lack. */
const asSentence = (text) => text.replace(/(?<![.!?])$/, ".");
/** The text that tells the user of a failed request. */
const explain = (error) => (error.isUnknown ? `Not confirmed: ${asSentence(error.message)} Your request may still take effect.` : error.message);
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const isChannel = (name) => name.startsWith("#");
/** Whether `name` is an invitation to a private Herd group. */
const isInvitation = (name) => name.startsWith("herd-invite-");
const isOwn = (nick) => nick === chat.own;
/** Whether a conversation is a channel of which the user is not a member. */
const isOutside = ({ name, channel }) => isChannel(name) && !channel;
/** Encodes a name for a path. Browsers would remove the segments `.` and `..`. */
const segmentOf = (name) => (/^\.\.?$/.test(name) ? `@${name}` : encodeURIComponent(name));
const pathOf = (name) => `${isChannel(name) ? "channels" : "people"}/${segmentOf(name)}`;

/** Returns the conversation with this name, creating it if necessary. */
function conversationOf(name) {
  let conversation = chat.conversations.get(name);
  if (!conversation) {
    conversation = { name, last_ms: null, unread: 0, online: null, channel: null, messages: null, buffers: new Set(), outbox: [], draft: "" };
    chat.conversations.set(name, conversation);
  }
  return conversation;
}

/** Moves a direct conversation, including its unsent messages, to the other user's new nickname. */
function renameConversation(from, to) {
  const conversation = chat.conversations.get(from);
  if (!conversation || from === to) return;
  const former = chat.conversations.get(to);
  if (former) conversation.outbox.unshift(...former.outbox.splice(0));
  conversation.draft ||= former?.draft ?? "";
  conversation.name = to;
  chat.conversations.delete(from);
  chat.conversations.set(to, conversation);
  deliver(conversation);
}

/** The name of the conversation to which a message belongs. */
function placeOf({ from, to }) {
  const channel = to.replace(/^[@+]+(?=#)/, "");
  return isChannel(channel) || isOwn(from) ? channel : from;
}

let [conversationLoads, conversationsShown] = [0, 0];

/** Loads the user's conversations, and reports the memberships that have ended. */
async function loadConversations() {
  const number = ++conversationLoads;
  const own = await ask("GET", "conversations");
  // Responses can overtake each other.
  if (number < conversationsShown) return;
  conversationsShown = number;
  for (const known of own) Object.assign(conversationOf(known.name), known);
  const names = new Set(own.map(({ name }) => name));
  keepDraft();
  for (const [name, conversation] of chat.conversations) {
    if (names.has(name) || !isChannel(name)) continue;
    Object.assign(conversation, { channel: null, messages: null, unread: 0, hasEarlier: false, hasNewer: false });
    if (!hasUnsent(conversation)) chat.conversations.delete(name);
  }
  chat.others = chat.others.filter(({ name }) => !names.has(name));
  const ended = [...chat.memberships.difference(names)];
  chat.memberships = new Set([...names].filter(isChannel));
  localStorage.setItem(membershipsKey(chat.service.own), JSON.stringify([...chat.memberships]));
  reportEnded(ended);
}

/**
 * Where the browser keeps the names of a user's channels. No event tells of a removal that happened while the user
 * had no session, so the page compares with these names. The browser's history reveals them anyway.
 */
const membershipsKey = ({ account, nick }) => `channels of ${account ?? nick}`;

/** Loads the joinable channels. The server may have to discover them, which delays later requests. */
async function loadOthers() {
  const channels = await ask("GET", "channels");
  chat.others = channels.filter(({ joined }) => !joined);
}

/** Requests a page of a conversation's messages. `query` may have `before`, `after` or `around`. */
function askForMessages({ name }, query = {}) {
  return ask("GET", `${pathOf(name)}/messages?${Object.entries({ limit: MESSAGES_LOADED, ...query }).map(([key, value]) => `${key}=${encodeURIComponent(value)}`).join("&")}`);
}

/** Runs `load`, and then adds the messages that have arrived in the meantime, since its response may lack them. */
async function keepingArrivals(conversation, load) {
  const arrivals = [];
  conversation.buffers.add(arrivals);
  await load().finally(() => conversation.buffers.delete(arrivals));
  for (const message of arrivals) addMessage(conversation, message);
  for (const message of conversation.messages ?? []) confirmWith(conversation, message);
}

/** Loads the newest messages of a conversation, or those around the message `around`. */
const loadMessages = (conversation, around = "") => keepingArrivals(conversation, async () => {
  const { messages, more } = await askForMessages(conversation, around ? { around } : {});
  let [hasEarlier, hasNewer] = [more, false];
  if (around && more) {
    // `more` does not say on which side.
    const hasAny = async (query) => (await askForMessages(conversation, { ...query, limit: 1 })).messages.length > 0;
    [hasEarlier, hasNewer] = await Promise.all([hasAny({ before: messages[0].id }), hasAny({ after: messages.at(-1).id })]);
  }
  Object.assign(conversation, { messages, hasEarlier, hasNewer });
});

async function loadEarlier(conversation) {
  const first = conversation.messages.find(({ id }) => id);
  if (!first) return;
  const { messages, more } = await askForMessages(conversation, { before: first.id });
  // Another request may have loaded these messages, or replaced the list, in the meantime.
  if (conversation.messages?.find(({ id }) => id) !== first) return;
  conversation.messages = [...messages, ...conversation.messages];
  conversation.hasEarlier = more;
}

const loadLater = (conversation) => keepingArrivals(conversation, async () => {
  const last = conversation.messages.at(-1);
  const { messages, more } = await askForMessages(conversation, { after: last.id });
  if (conversation.messages?.at(-1) !== last) return;
  conversation.messages = [...conversation.messages, ...messages];
  conversation.hasNewer = more;
});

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
  confirmWith(conversation, message);
  const { messages, buffers } = conversation;
  for (const arrivals of buffers) arrivals.push(message);
  if (!messages || conversation.hasNewer || (message.id && messages.some(({ id }) => id === message.id))) return;
  const later = messages.findLastIndex(({ time_ms }) => time_ms <= message.time_ms) + 1;
  messages.splice(later, 0, message);
  if (messages.length > MESSAGES_KEPT) {
    messages.splice(0, MESSAGES_KEPT / 2);
    conversation.hasEarlier = true;
  }
}

/** Marks a conversation as read, if the page is visible. */
function markRead(conversation) {
  const last = conversation.messages?.findLast(({ from }) => !isOwn(from));
  // Also check `unread`, because an older message may have arrived late.
  const isRead = conversation.readUpto === last?.time_ms && !conversation.unread;
  if (document.hidden || !conversation.messages || conversation.hasNewer || isRead) return;
  [conversation.unread, conversation.readUpto] = [0, last?.time_ms];
  if (!last) return;
  ask("PUT", `${pathOf(conversation.name)}/read`, { id: last.id, time_ms: last.time_ms }).catch(() => {
    conversation.readUpto = null;
  });
}
