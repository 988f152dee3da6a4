// Selects the view and moves within it. In the URL fragment, `#%23tea` is a channel, `#ann` a direct conversation
// and `#?words` a search. A suffix `@id` scrolls to that message.

const addressOf = (name, id = "") => `#${encodeURIComponent(name)}${id && `@${encodeURIComponent(id)}`}`;

/** Decodes a part of the fragment. One that a user has typed, such as `100%`, may not be encoded. */
function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/** Opens a view, or loads it again if it is the current one, for which the browser fires no `hashchange`. */
async function goTo(address) {
  const before = location.href;
  location.hash = address;
  if (location.href === before) await followAddress();
}

async function followAddress() {
  const address = location.hash.slice(1);
  keepDraft();
  [chat.open, chat.search, chat.members, chat.found] = [null, null, [], ""];
  byId("chat").classList.toggle("reading", Boolean(address));
  if (address.startsWith("?")) {
    chat.search = { words: decode(address.slice(1)), messages: null };
    byId("search").value = chat.search.words;
    show();
    return toMoreMatches();
  }
  byId("search").value = "";
  byId("invitation").hidden = true;
  const [name, scrollsTo = ""] = address.split("@").map(decode);
  const open = name ? conversationOf(spellingOf(name)) : null;
  chat.open = open;
  byId("text").value = open?.draft ?? "";
  show();
  if (!open) return;
  await loadInto(open, async () => {
    // The list may not have a channel yet that the user has just joined.
    if (isOutside(open)) await loadConversations();
    if (!isOutside(open) && (scrollsTo || !open.messages || open.hasNewer)) await loadMessages(open, scrollsTo);
  });
  if (open !== chat.open) return;
  loadWho();
  scrollTo(scrollsTo);
  if (matchMedia("(pointer: fine)").matches) byId("text").focus();
  else byId("name").focus();
}

/** The server's spelling of a channel's name, in which case does not matter. */
function spellingOf(name) {
  return chat.memberships.has(name) ? name : [...chat.memberships].find((known) => known.toLowerCase() === name.toLowerCase()) ?? name;
}

/** Loads messages into a conversation or a search. If it has none to show, an error takes their place. */
async function loadInto(view, load) {
  view.error = "";
  await load().catch((error) => {
    if (view.messages) remark(error.message);
    else view.error = error.message;
  });
}

/** Tells the user that these memberships have ended, and closes the open channel if the user is not in it. */
function reportEnded(channels) {
  const notices = channels.map((channel) => `You are no longer a member of ${channel}.`);
  // A notice from the server may already give the reason.
  const isReported = (channel) => isRemarked(` a member of ${channel}.`);
  if (!channels.every(isReported)) remark(notices.join(" "));
  const { open } = chat;
  if (!open || !isOutside(open)) return;
  chat.members = [];
  // The channel stays open while it has text that the user may want to copy.
  if (hasUnsent(open)) return;
  if (!isReported(open.name)) remark(`You are not a member of ${open.name}.`);
  chat.open = null;
  location.replace("#");
}

/** Saves the input field as the draft of the open conversation. */
function keepDraft() {
  if (chat.open) chat.open.draft = byId("text").value;
}

function isAtEnd() {
  const scroll = byId("scroll");
  return scroll.scrollHeight - scroll.scrollTop - scroll.clientHeight < 80;
}

/** Shows the open conversation at the message `id`, or at its end. */
function scrollTo(id) {
  chat.found = id;
  showMessages({ follows: false });
  const scroll = byId("scroll");
  scroll.scrollTop = scroll.scrollHeight;
  scroll.querySelector(".found")?.scrollIntoView({ block: "center" });
  show();
}

async function toNewest() {
  const { open } = chat;
  if (open.hasNewer) await attempt(() => loadMessages(open));
  if (open === chat.open) scrollTo("");
}

async function toEarlier() {
  const scroll = byId("scroll");
  const behind = scroll.scrollHeight - scroll.scrollTop;
  await attempt(() => loadEarlier(chat.open));
  show();
  scroll.scrollTop = scroll.scrollHeight - behind;
}

async function toLater() {
  await attempt(() => loadLater(chat.open));
  showMessages({ follows: false });
  show();
}

async function toMoreMatches() {
  const { search } = chat;
  await loadInto(search, () => loadMatches(search));
  show();
}
