// The chat page: renders its panes, and handles the user's actions and the server's events.

const UNREACHABLE = "The chat is unreachable. Until it is back, you cannot send or receive messages.";
const isWide = matchMedia("(min-width: 1001px)");

// The banner

/** Runs `act` and shows its error, if any. Returns whether it succeeded. */
async function attempt(act) {
  try {
    await act();
    return true;
  } catch (error) {
    remark(explain(error));
    return false;
  }
}

const isRemarked = (text) => byId("remark").textContent.includes(text);

/** Removes the banner if it has this text, which is no longer true. */
function endRemark(text) {
  if (isRemarked(text)) remark("");
}

/** Shows a banner above the messages, optionally with an action button. */
function remark(text, label = "", act = null) {
  const close = make("button", { type: "button", ariaLabel: "Close" }, "✕");
  const buttons = [close];
  close.addEventListener("click", () => byId("remark").replaceChildren());
  if (act) {
    buttons.unshift(make("button", { type: "button" }, label));
    buttons[0].addEventListener("click", () => {
      byId("remark").replaceChildren();
      act();
    });
  }
  byId("remark").replaceChildren(...(text ? [make("span", {}, text), ...buttons] : []));
}

/** Asks before an action that is hard to undo. The focus goes to the button that cancels it. */
function askFirst(question, label, act) {
  remark(question, label, act);
  byId("remark").lastChild.focus();
}

// Rendering

function show() {
  const { open, search } = chat;
  document.body.dataset.open = open?.name ?? "";
  setText(byId("name"), search ? `Search: ${search.words}` : open?.name ?? "");
  const about = search?.complete === false ? "There may be more matches." : open?.channel?.topic;
  setText(byId("topic"), about ?? "");
  byId("topic").title = byId("topic").textContent;
  byId("write").hidden = !open;
  byId("who").hidden = !open?.channel;
  setText(byId("who"), chat.members.length ? plural(chat.members.length, "member") : "members");
  byId("text").placeholder = open ? `Message to ${open.name}` : "";
  showAccess();
  showOverview();
  showMessages();
  // After the messages, which may have been marked as read.
  showConversations();
  showPeople();
}

/** Says who can read the open channel, next to where the user writes. */
function showAccess() {
  const { open } = chat;
  const channel = open?.channel;
  const isShut = open && isOutside(open) && hasUnsent(open);
  byId("access").hidden = !channel && !isShut;
  byId("access").className = channel?.by_invitation ? "private" : "public";
  const access = channel?.by_invitation ? "Private: only invited members can read this." : "Public: anyone can join and read this.";
  setText(byId("access"), isShut ? "You are not a member. This channel is listed only because you have unsent text in it." : access);
}

function showConversations() {
  const listed = [...chat.conversations.values()].filter((one) => !isOutside(one) || hasUnsent(one));
  const unread = listed.filter((one) => one.unread).length;
  document.title = `${unread ? `(${unread}) ` : ""}${chat.open?.name ?? chat.service.name}`;
  const all = listed.sort((one, other) => (other.last_ms ?? 0) - (one.last_ms ?? 0) || byName(({ name }) => name)(one, other));
  const create = ({ name }) => make("li", {}, make("a", { href: addressOf(name) }, faceOf(name), make("span", { className: "name" }, name), make("small"), make("span", { className: "count" })));
  fill(byId("conversations"), all, ({ name }) => name, create, (row, conversation) => {
    const [link] = row.children;
    const [face, , access, count] = link.children;
    setText(access, isOutside(conversation) ? "not a member" : !conversation.channel ? "" : conversation.channel.by_invitation ? "private" : "public");
    link.ariaCurrent = conversation === chat.open ? "page" : null;
    row.classList.toggle("unread", conversation.unread > 0);
    face.classList.toggle("online", conversation.online === true);
    link.title = conversation.online === null ? conversation.channel?.topic ?? "" : conversation.online ? "online" : "offline";
    setText(count, conversation.unread ? String(Math.min(conversation.unread, 999)) : "");
    count.ariaLabel = `${conversation.unread} unread`;
  });
  byId("others-title").hidden = !chat.others.length;
  const makeOther = ({ name }) => {
    const row = make("li", {}, make("a", { href: addressOf(name) }, faceOf(name), make("span", { className: "name" }, name), make("small", { className: "soft" })));
    row.firstChild.addEventListener("click", (event) => {
      event.preventDefault();
      openName(name);
    });
    return row;
  };
  fill(byId("others"), chat.others, ({ name }) => name, makeOther, (row, { size }) => setText(row.querySelector("small"), String(size)));
}

/** Renders the messages. With `follows`, a conversation that is scrolled to its end stays there and counts as read. */
function showMessages({ follows = true } = {}) {
  const { open, search } = chat;
  const staysAtEnd = follows && open && !open.hasNewer && isAtEnd();
  const messages = search ? search.messages ?? [] : [...(open?.messages ?? []), ...(open?.hasNewer ? [] : open?.outbox ?? [])];
  const rows = search ? messages.map((message) => ({ message, isFirst: true, key: `${placeOf(message)} ${message.id}` })) : rowsOf(messages);
  const context = {
    conversation: open,
    lastDelivered: messages.findLast((message) => deliveryOf(message) === "delivered"),
    place: search && ((message) => make("a", { className: "place", href: addressOf(placeOf(message), message.id) }, `in ${placeOf(message)}, ${new Date(message.time_ms).toLocaleDateString()}`)),
  };
  fill(byId("messages"), rows, ({ key }) => key, makeRow, (row, entry) => showRow(row, entry, context));
  byId("earlier").hidden = !open?.hasEarlier || !open.messages?.length;
  byId("later").hidden = !open?.hasNewer || !open.messages?.length;
  byId("more").hidden = !search?.cursor;
  byId("empty").hidden = messages.length > 0 || !byId("guide").hidden;
  setText(byId("empty"), emptyText());
  if (staysAtEnd) markRead(open);
  byId("newest").hidden = !open?.messages || !(open.hasNewer || open.unread);
  setText(byId("newest"), open?.unread ? `${open.unread} unread: jump to the newest` : "Jump to the newest messages");
  if (staysAtEnd) byId("scroll").scrollTop = byId("scroll").scrollHeight;
}

/** Says why the view has no messages. */
function emptyText() {
  const { open, search } = chat;
  const view = search ?? open;
  if (!view) return "Choose a conversation, or open a new one.";
  if (view.messages) return search ? "No message has all these words." : "Nobody has written here yet.";
  if (view.error) return `${search ? "The search has failed" : "The messages cannot be loaded"}: ${asSentence(view.error)}`;
  return open && isOutside(open) ? "" : "…";
}

function showPeople() {
  const { open, members } = chat;
  const isShown = Boolean(open?.channel && byId("who").ariaExpanded === "true");
  byId("people").hidden = !isShown;
  if (!isShown) return;
  setText(byId("people-title"), plural(members.length, "member"));
  const isOperator = members.some(({ nick, operator }) => operator && isOwn(nick));
  const create = ({ nick }) => {
    const remove = make("button", { type: "button", title: `Remove ${nick}`, ariaLabel: `Remove ${nick}` }, "✕");
    remove.addEventListener("click", () => removeMember(chat.open.name, nick));
    return make("li", {}, make("a", { href: addressOf(nick) }, faceOf(nick), make("span", { className: "name" }, nick), make("small")), remove);
  };
  const sorted = [...members].sort((one, other) => other.online - one.online || byName(({ nick }) => nick)(one, other));
  fill(byId("members"), sorted, ({ nick }) => nick, create, (row, { nick, online, operator, founder, away }) => {
    const [link, remove] = row.children;
    row.classList.toggle("gone", !online);
    link.firstChild.classList.toggle("online", online && !away);
    link.title = away ?? (online ? "online" : "offline");
    setText(link.lastChild, isOwn(nick) ? "you" : founder ? "founder" : operator ? "operator" : "");
    remove.hidden = !isOperator || isOwn(nick) || founder;
  });
  byId("set-topic").hidden = !chat.service.topics;
}

let whoTimer = 0;
/** Loads the open channel's members, or whether the other user is online. Calls are debounced. */
function loadWho() {
  clearTimeout(whoTimer);
  whoTimer = setTimeout(async () => {
    const { open } = chat;
    const found = open && !isOutside(open) && (await ask("GET", pathOf(open.name)).catch(() => null));
    if (!found || open !== chat.open || isOutside(open)) return;
    if (isChannel(open.name)) [open.channel, chat.members] = [found, found.members];
    else open.online = found.online;
    show();
  }, 50);
}

// User actions

/** Opens a conversation by name, joining it first if it is a channel. Returns whether it succeeded. */
async function openName(name) {
  // Clear the banner first, since a Herd node can report a closed invitation at any moment after the join.
  remark("");
  if (isChannel(name) || isInvitation(name)) {
    const isDone = await attempt(async () => {
      // For an invitation, only the response has the channel's name.
      ({ name } = await ask("PUT", `channels/${encodeURIComponent(name)}`));
      await loadConversations();
      await loadOverview();
    });
    if (!isDone) return false;
  } else {
    // Normalise the nickname's case. The lookup may fail, because some services know a user only after the
    // first message.
    const person = await ask("GET", pathOf(name)).catch(() => null);
    if (person) name = person.nick;
  }
  await goTo(addressOf(name));
  return true;
}

function removeMember(channel, nick) {
  askFirst(`Remove ${nick} from ${channel}?`, "Remove", async () => {
    // A removal closes all invitations.
    if (await attempt(() => ask("DELETE", `${pathOf(channel)}/members/${segmentOf(nick)}`))) byId("invitation").hidden = true;
    loadWho();
  });
}

async function leave() {
  const { name, channel } = chat.open;
  const isLeft = () => attempt(async () => {
    await ask("DELETE", pathOf(name));
    await loadConversations();
    location.hash = "";
  });
  if (channel?.by_invitation) askFirst(`${name} is private, so you may need a new invitation to return.`, "Leave", isLeft);
  else await isLeft();
}

function write() {
  const text = byId("text").value;
  if (!text.trim() || !chat.open) return;
  const command = unknownCommand(text);
  if (command) return remark(`Not sent: unknown command ${command}. The only command is "/me". To start a message with a slash, type two.`);
  byId("text").value = "";
  if (chat.open.hasNewer) toNewest();
  send(chat.open, text);
  byId("scroll").scrollTop = byId("scroll").scrollHeight;
}

function onKey(event) {
  if (event.key === "Escape") {
    byId("remark").replaceChildren();
    if (!isWide.matches) togglePeople(false);
    if (chat.search) history.back();
  }
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (!step || !event.altKey) return;
  event.preventDefault();
  const links = [...byId("conversations").querySelectorAll("a")];
  const number = links.findIndex((link) => link.ariaCurrent);
  links[Math.min(Math.max(number + step, 0), links.length - 1)]?.click();
}

function togglePeople(isShown) {
  byId("who").ariaExpanded = String(isShown);
  showPeople();
}

// Server events

const listeners = {
  async hello({ anew, nick }) {
    chat.own = nick;
    setText(byId("own"), nick);
    endRemark(UNREACHABLE);
    if (!anew) return chat.open?.error && followAddress();
    for (const conversation of chat.conversations.values()) conversation.messages = null;
    chat.deliveries.clear();
    await attempt(loadConversations);
    for (const conversation of chat.conversations.values()) deliver(conversation);
    await attempt(loadOverview);
    await followAddress();
    await attempt(loadOthers);
    show();
  },
  message(message) {
    const conversation = conversationOf(placeOf(message));
    const own = isOwn(message.from);
    if (own) endRemark("The servers have no majority");
    addMessage(conversation, message);
    if (!own) {
      conversation.unread = (conversation.unread ?? 0) + 1;
      if (conversation === chat.open) setText(byId("spoken"), `${message.from}: ${message.text}`);
      else setText(byId("spoken"), `New message in ${conversation.name}`);
    }
    show();
  },
  async joined({ nick, channel }) {
    if (isOwn(nick)) {
      endRemark(` a member of ${channel}.`);
      await attempt(() => Promise.all([loadConversations(), loadOverview()]));
      if (chat.open?.name === channel && !chat.open.messages) await followAddress();
    }
    changed(channel);
  },
  async left({ nick, channel, by }) {
    if (by && chat.open?.name === channel) byId("invitation").hidden = true;
    if (channel && isOwn(nick)) {
      remark(`${by ? `${by} has removed you from ${channel}. ` : ""}You are no longer a member of ${channel}.`);
      await attempt(loadConversations);
      await attempt(loadOthers);
    }
    changed(channel);
  },
  renamed({ from, to }) {
    if (isOwn(from)) listeners.hello({ nick: to });
    keepDraft();
    renameConversation(from, to);
    if (chat.open?.name === to) {
      history.replaceState(null, "", addressOf(to));
      // If both names had a conversation, the two have now been merged, so open the merged one.
      if (chat.open !== conversationOf(to)) followAddress();
    }
    changed();
  },
  topic({ channel, text }) {
    const conversation = conversationOf(channel);
    if (conversation.channel) conversation.channel.topic = text;
    show();
  },
  invited({ nick, channel, by }) {
    if (isOwn(nick)) remark(`${by} invites you to ${channel}.`, "Join", () => openName(channel));
    listeners.overview();
  },
  overview: () => attempt(loadOverview).then(show),
  delivery({ id, delivery }) {
    chat.deliveries.set(id, delivery);
    // Keep the state in the message too, since the map is limited.
    const message = [...chat.conversations.values()].flatMap(({ messages }) => messages ?? []).find((one) => one.id === id);
    if (message) message.delivery = delivery;
    if (chat.deliveries.size > MESSAGES_KEPT) chat.deliveries.delete(chat.deliveries.keys().next().value);
    show();
  },
  person({ nick, online }) {
    const conversation = chat.conversations.get(nick);
    if (conversation) conversation.online = online;
    if (conversation) show();
    if (chat.members.some((member) => member.nick === nick)) loadWho();
  },
  removed({ id }) {
    for (const conversation of chat.conversations.values()) {
      conversation.messages = conversation.messages?.filter((message) => message.id !== id) ?? null;
    }
    show();
  },
  read({ conversation }) {
    conversationOf(conversation).unread = 0;
    show();
  },
  async remark({ text }) {
    remark(text);
    // The remark may say that a nickname has a new owner, whose conversation is not the one that is loaded.
    const loaded = [...chat.conversations.values()].filter(({ name, messages }) => messages && !isChannel(name));
    const { open } = chat;
    for (const conversation of loaded) if (conversation !== open) conversation.messages = null;
    await attempt(loadConversations);
    if (loaded.includes(open)) await attempt(() => loadMessages(open));
    show();
  },
  beat() {},
  ended: () => begin(),
};

/** Handles a membership change in `channel`, or in any channel if it is null. */
function changed(channel = null) {
  if (!channel || chat.open?.name === channel) loadWho();
  show();
}

/** Reloads the page after the session has ended. Unsent messages and drafts are preserved. */
function begin() {
  // A reload could abort the response that deletes the cookie or confirms a new password.
  if (!chat.awaitsEnd) location.reload();
}

/** Returns whether the user still has a session, and reloads the page if not. Throws if the server is unreachable. */
async function checkSession() {
  const { own } = await ask("GET", "service");
  // Someone else may have logged in in another tab, which replaces the cookie.
  const isValid = Boolean(own) && (!chat.service.own.account || own.account === chat.service.own.account);
  if (!isValid) begin();
  return isValid;
}

const onBreak = () => checkSession().catch(() => remark(UNREACHABLE));

// Startup

/** Wraps `act` so that it is ignored while an earlier call is pending, as after a double click. */
function oneAtATime(act) {
  let isPending = false;
  return async () => {
    if (isPending) return;
    isPending = true;
    try {
      await act();
    } finally {
      isPending = false;
    }
  };
}

function onSubmit(id, act) {
  const submit = oneAtATime(act);
  byId(id).addEventListener("submit", (event) => {
    event.preventDefault();
    submit();
  });
}

function listen() {
  offerThemes();
  listenToLogin();
  listenToOverview();
  onSubmit("write", write);
  onSubmit("open", async () => {
    const name = byId("open-name").value.trim();
    byId("open-name").value = "";
    if (!(await openName(name))) byId("open-name").value ||= name;
  });
  onSubmit("invite", async () => {
    const nick = byId("invite-name").value.trim();
    const { name } = chat.open;
    if (!(await attempt(() => ask("PUT", `${pathOf(name)}/members/${segmentOf(nick)}`, {})))) return;
    byId("invite-name").value = "";
    remark(`You have invited ${nick} to ${name}.`);
  });
  onSubmit("set-topic", () => attempt(() => ask("PUT", `${pathOf(chat.open.name)}/topic`, { text: byId("new-topic").value })));
  byId("text").addEventListener("keydown", (event) => {
    // On a phone, Enter starts a new line instead of sending.
    if (event.key !== "Enter" || event.shiftKey || event.isComposing || !matchMedia("(pointer: fine)").matches) return;
    event.preventDefault();
    write();
  });
  byId("search").addEventListener("keydown", ({ key, target }) => {
    if (key === "Enter" && target.value.trim()) goTo(`?${encodeURIComponent(target.value.trim())}`);
  });
  byId("who").addEventListener("click", () => togglePeople(byId("people").hidden));
  byId("close-people").addEventListener("click", () => togglePeople(false));
  byId("members").addEventListener("click", () => isWide.matches || togglePeople(false));
  byId("leave").addEventListener("click", leave);
  byId("earlier").addEventListener("click", toEarlier);
  byId("later").addEventListener("click", toLater);
  byId("scroll").addEventListener("scroll", () => chat.open?.unread && isAtEnd() && show());
  byId("more").addEventListener("click", toMoreMatches);
  byId("newest").addEventListener("click", toNewest);
  window.addEventListener("pagehide", () => {
    keepDraft();
    // Save only when logged in. Before login, saving would overwrite the unsent messages that were stored earlier.
    if (chat.own && !chat.isLeaving) keepUnsent();
  });
  document.addEventListener("keydown", onKey);
  document.addEventListener("visibilitychange", () => chat.open && show());
  window.addEventListener("hashchange", followAddress);
}

async function start() {
  chat.service = await ask("GET", "service");
  const { name, own, nick, password } = chat.service;
  setText(byId("title"), name);
  if (!own) return logIn();
  sessionStorage.removeItem("farewell");
  chat.own = own.nick;
  chat.memberships = new Set(JSON.parse(localStorage.getItem(membershipsKey(own))));
  restoreUnsent();
  byId("exit").hidden = Boolean(nick) && !password;
  byId("chat").hidden = false;
  byId("who").ariaExpanded = String(isWide.matches);
  const address = () => `v1/events?after=${encodeURIComponent(chat.last)}`;
  const withId = ([type, listener]) => [type, (data, event) => {
    chat.last = event.lastEventId || chat.last;
    return listener(data);
  }];
  follow(address, "the server", Object.fromEntries(Object.entries(listeners).map(withId)), { silence: 25_000, onBreak });
}

listen();
attempt(start);
