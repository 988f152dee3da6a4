// The state of a node, the guide for newcomers, invitations and blocking.

let overviewLoads = 0;

async function loadOverview() {
  const number = ++overviewLoads;
  const overview = await ask("GET", "overview");
  // Responses can overtake each other.
  if (number === overviewLoads) chat.overview = overview;
}

function showOverview() {
  const { open, search, overview: { connection, guide, invitations, blocked, founds, writes_invitations, changes_password, exports } } = chat;
  byId("node").hidden = !connection;
  if (connection) setState(byId("node"), connection.connected ? "good" : "warn", connection.text);
  // A phone has no room for the second pane, so it shows the guide in the list.
  showGuide(byId("guide"), open || search ? [] : guide);
  showGuide(byId("side-guide"), guide);
  byId("new-group").hidden = !founds;
  byId("to-password").hidden = !changes_password;
  byId("export").hidden = !exports;
  if (writes_invitations) byId("open-name").placeholder = "#group or invitation";
  byId("to-invite").hidden = !open?.channel;
  byId("new-invitation").hidden = !writes_invitations || !open?.channel?.by_invitation;
  byId("block").hidden = !blocked || !open || isChannel(open.name) || isOwn(open.name);
  setText(byId("block"), blocked?.includes(open?.name) ? "Unblock" : "Block");
  fill(byId("invitations"), invitations, ({ channel, by }) => `${channel} ${by}`, makeInvitation, () => {});
  byId("blocked-title").hidden = !blocked?.length;
  const makeBlocked = (nick) => make("li", {}, make("span", { className: "name" }, nick), button("Unblock", () => block(nick, false)));
  fill(byId("blocked"), blocked ?? [], (nick) => nick, makeBlocked, () => {});
}

function showGuide(section, steps) {
  section.hidden = !steps.length;
  if (isShownAs(section, steps)) return;
  const partsOfStep = (step) => step.split("`").map((part, number) => (number % 2 ? make("code", {}, part) : part));
  section.replaceChildren(make("h2", {}, "How to reach a friend"), make("ol", {}, ...steps.map((step) => make("li", {}, ...partsOfStep(step)))));
}

function makeInvitation({ channel, by }) {
  const accept = button("Accept", () => openName(channel));
  accept.className = "main";
  const row = make("li", {}, make("span", {}, `${by} invites you to ${channel}.`), accept, button("Decline", () => change("DELETE", pathOf(channel))));
  if (chat.overview.blocked) row.append(button("Block", () => block(by, true)));
  return row;
}

function button(label, act) {
  const element = make("button", { type: "button" }, label);
  element.addEventListener("click", act);
  return element;
}

const block = (nick, yes) => change(yes ? "PUT" : "DELETE", `${pathOf(nick)}/block`);

/** Sends a request that changes the overview. */
async function change(method, path) {
  remark("");
  await attempt(() => ask(method, path));
  await listeners.overview();
}

function toggleFounding(isShown) {
  byId("new-group").ariaExpanded = String(isShown);
  byId("found").hidden = !isShown;
  if (isShown) byId("found-name").focus();
}

async function found() {
  const channel = await ask("POST", "channels", { name: byId("found-name").value.trim() });
  await loadConversations();
  byId("found-name").value = "";
  toggleFounding(false);
  remark("");
  location.hash = addressOf(channel.name);
}

async function createInvitation() {
  const { open } = chat;
  const { invitation } = await ask("POST", `${pathOf(open.name)}/invitations`, {});
  if (open !== chat.open) return;
  byId("invitation").hidden = false;
  byId("invitation-text").value = invitation;
  byId("invitation-text").select();
  setText(byId("copy"), "Copy");
}

async function copyInvitation() {
  byId("invitation-text").select();
  // Browsers offer the clipboard only to pages on loopback or HTTPS.
  if (!navigator.clipboard) throw new Error("This page cannot use the clipboard. Copy the selected text yourself.");
  await navigator.clipboard.writeText(byId("invitation-text").value);
  setText(byId("copy"), "Copied");
}

function listenToOverview() {
  const onClick = (id, act) => byId(id).addEventListener("click", act);
  onClick("new-group", () => toggleFounding(byId("found").hidden));
  onSubmit("found", () => attempt(found));
  onClick("to-invite", () => {
    togglePeople(true);
    byId("invite-name").focus();
  });
  onClick("new-invitation", oneAtATime(() => attempt(createInvitation)));
  onClick("copy", () => attempt(copyInvitation));
  onClick("block", () => block(chat.open.name, !chat.overview.blocked.includes(chat.open.name)));
}
