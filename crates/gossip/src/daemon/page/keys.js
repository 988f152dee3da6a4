// The Keys section: a key browser, an editor and the voters. It uses the same API as any other client, and
// only while it is open. The URL fragment is `#keys/PREFIX`, `#key/NAME` or `#new-key/PREFIX`.

const KEY_ROWS_MAX = 500;
/** The pause between two updates of the key list or the voters. */
const KEYS_PERIOD_MS = 1000;

/** Aborts the section's requests. Null while the section is closed. */
let keysVisit = null;
/** The token that the user has entered. It is never stored. */
let keysToken = "";
/** The key in the editor as {name, index, flags, session, isBinary, text}, or null. Index 0 means no such key. */
let edited = null;

function followKeysAddress() {
  const [, kind, name] = location.hash.match(/^#(keys|key|new-key)\/(.*)$/) ?? [];
  keysVisit?.abort();
  keysVisit = kind ? new AbortController() : null;
  byId("keys").hidden = !kind;
  document.body.classList.toggle("keyed", Boolean(kind));
  for (const link of byId("sections").children) link.ariaCurrent = String(Boolean(link.hash) === Boolean(kind));
  if (!kind) return;
  const path = decoded(name);
  const prefix = kind === "key" ? folderOf(path) : path;
  if (byId("prefix").value !== prefix) byId("prefix").value = prefix;
  byId("key-up").href = linkTo("keys", folderOf(prefix.slice(0, -1)));
  byId("key-new").href = linkTo("new-key", prefix);
  byId("key-close").href = linkTo("keys", prefix);
  openEditor(kind, path);
  followPrefix(prefix, kind === "key" ? path : null, keysVisit.signal);
  repeat(keysVisit.signal, showVoters, () => showVoterList([]));
}

function folderOf(name) {
  return name.slice(0, name.lastIndexOf("/") + 1);
}

/** Sends a request. Unless the status is 200 or `expected`, throws the daemon's explanation and the status. */
async function askDaemon(path, { parameters, expected, ...options }) {
  const headers = keysToken ? { "x-consul-token": keysToken } : {};
  const response = await fetch(addressOf(path, parameters), { ...options, headers, cache: "no-store" });
  const text = await response.text();
  options.signal?.throwIfAborted();
  if (response.ok || response.status === expected) return { text, response };
  throw Object.assign(new Error(text || `status ${response.status}`), { status: response.status });
}

/** Runs one operation as a transaction, because a URL cannot name the key `..`. Returns the response's JSON. */
async function transact(operation, signal) {
  // Flags have 64 bits, which a JavaScript number would round.
  const body = JSON.stringify([{ KV: operation }]).replace(/"Flags":"(\d+)"/, '"Flags":$1');
  const { text } = await askDaemon("v1/txn", { method: "PUT", body, expected: 409, signal });
  return JSON.parse(text.replace(/"Flags":(\d+)/, '"Flags":"$1"'));
}

async function repeat(signal, act, onError) {
  while (!signal.aborted) {
    await act(signal).catch((error) => signal.aborted || onError(error));
    await new Promise((resolve) => setTimeout(resolve, KEYS_PERIOD_MS));
  }
}

// The lists

/** Keeps the list up to date with a blocking query, and with it the open key, which has the same prefix. */
function followPrefix(prefix, openName, signal) {
  let index = 0;
  const update = async () => {
    const parameters = { keys: "", separator: "/", index, wait: "60s" };
    const { text, response } = await askDaemon(`v1/kv/${encodeURIComponent(prefix)}`, { parameters, expected: 404, signal });
    index = response.headers.get("x-consul-index") ?? 0;
    showRefusal(null);
    showKeyList(prefix, response.ok ? JSON.parse(text) : [], openName);
    if (openName !== null) await loadKey(openName, signal);
  };
  repeat(signal, update, (error) => {
    index = 0;
    showRefusal(error);
    byId("key-rows").replaceChildren();
    showNone("key-list", "");
  });
}

function showRefusal(error) {
  const needsToken = error?.status === 403;
  byId("refusal").hidden = !error;
  byId("token-form").hidden = !needsToken;
  if (needsToken) setText(byId("refusal-text"), keysToken ? "The daemon does not accept this token." : "On this address, keys need the token that the daemon was started with (--token).");
  else if (error) setText(byId("refusal-text"), error.status ? error.message : `The daemon does not respond: ${error.message}`);
}

function showKeyList(prefix, names, openName) {
  const folder = folderOf(prefix);
  const create = () => make("li", {}, make("a", { className: "row", tabIndex: -1 }));
  fill(byId("key-rows"), names.slice(0, KEY_ROWS_MAX), (name) => name, create, ({ firstChild: link }, name) => {
    // A key can itself end with a slash.
    const isFolder = name.endsWith("/") && name !== prefix;
    link.href = linkTo(isFolder ? "keys" : "key", name);
    link.classList.toggle("folder", isFolder);
    link.ariaCurrent = String(name === openName);
    setText(link, name.slice(folder.length) || name);
  });
  keepReachable(byId("key-rows"));
  const missing = names.length - KEY_ROWS_MAX;
  if (missing > 0) showNone("key-list", `${missing.toLocaleString("en")} more are not listed. Type a longer prefix to find them.`);
  else showNone("key-list", names.length ? "" : prefix ? "No key has this prefix." : "There are no keys yet.");
}

async function showVoters(signal) {
  showVoterList(JSON.parse((await askDaemon("api/voters", { signal })).text).voters);
}

function showVoterList(voters) {
  byId("voters").hidden = voters.length === 0;
  const create = ({ name }) => make("li", {}, make("a", { href: linkTo("member", name) }, name), make("span"), make("span"));
  fill(byId("voter-rows"), voters, ({ name }) => name, create, ({ children: [, role, state] }, voter) => {
    setText(role, voter.role);
    role.className = voter.role === "leader" ? "leader" : "soft";
    setState(state, { up: "good", behind: "warn" }[voter.state] ?? "bad", voter.state);
  });
}

// The editor

function openEditor(kind, path) {
  edited = null;
  byId("editor").hidden = kind === "keys";
  byId("key-name").value = path;
  byId("key-name").readOnly = kind === "key";
  byId("key-fields").hidden = true;
  showOutcome("");
  if (kind !== "new-key") return;
  showKey({ Key: null, Value: null, Flags: "0", ModifyIndex: 0 }, null);
  byId("key-name").focus();
}

/** Shows the key's current state, unless that would discard the user's edit or change what they confirm. */
async function loadKey(name, signal) {
  const entry = (await transact({ Verb: "get-or-empty", Key: name }, signal)).Results[0].KV;
  const sessions = entry.Session && (await askDaemon(`v1/session/info/${encodeURIComponent(entry.Session)}`, { signal }));
  const isBusy = edited && (byId("key-value").value !== edited.text || !byId("key-confirm").hidden);
  if (!isBusy && entry.ModifyIndex !== edited?.index) showKey(entry, sessions ? JSON.parse(sessions.text)[0] : null);
}

function showKey({ Key, Value, Flags, Session, ModifyIndex }, session) {
  const text = textOfValue(Value ?? "");
  edited = { name: Key, index: ModifyIndex, flags: Flags, session: Session, isBinary: text === null, text: text ?? Value };
  byId("key-value").value = edited.text;
  setText(byId("key-label"), edited.isBinary ? "Value in base64, because it is not plain text" : "Value");
  const facts = [
    ["index", ModifyIndex], ["flags", Flags !== "0" && Flags], ["locked by session", Session],
    ["session name", session?.Name], ["on", session?.Node], ["TTL", session?.TTL],
    ["state", Key !== null && !ModifyIndex && "This key does not exist. Saving creates it."],
  ];
  const rows = facts.filter(([, value]) => value).flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, String(value))]);
  byId("key-facts").replaceChildren(...rows);
  byId("key-fields").hidden = false;
  byId("key-delete").hidden = !ModifyIndex;
  byId("key-confirm").hidden = true;
}

/** Decodes a value. Returns null if a text field would not preserve it, as with a carriage return. */
function textOfValue(base64) {
  try {
    const bytes = Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    return /[\0-\x08\x0b-\x1f\x7f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

function base64OfText(text) {
  return btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));
}

function showOutcome(text, level = "", { offersReload = false } = {}) {
  setText(byId("key-outcome"), text);
  byId("key-outcome").className = level;
  byId("key-reload").hidden = !offersReload;
}

/** Writes or deletes the key if it still has the index that the editor shows. Returns whether it did. */
async function changeKey(operation) {
  const { signal } = keysVisit;
  const isNew = edited.name === null;
  byId("key-fields").disabled = true;
  showOutcome("");
  try {
    const { Results } = await transact({ ...operation, Index: edited.index });
    if (signal.aborted) return false;
    if (!Results && isNew) showOutcome("Nothing was changed: this key already exists.", "bad");
    else if (!Results) showOutcome("Nothing was changed: another client has changed this key since it was loaded.", "bad", { offersReload: true });
    return Results !== null;
  } catch (error) {
    if (!signal.aborted) showOutcome(error.status ? error.message : "The daemon did not respond, so the change may or may not have been made.", "bad");
    return false;
  } finally {
    byId("key-fields").disabled = false;
  }
}

async function saveKey() {
  if (!edited) return;
  const [name, text] = [edited.name ?? byId("key-name").value, byId("key-value").value];
  const value = edited.isBinary ? text.replace(/\s/g, "") : base64OfText(text);
  if (!(await changeKey({ Verb: "cas", Key: name, Value: value, Flags: edited.flags }))) return;
  replaceKeysAddress("key", name);
  showOutcome("Saved.", "good");
}

async function deleteKey() {
  const { name } = edited;
  if (await changeKey({ Verb: "delete-cas", Key: name })) replaceKeysAddress("keys", folderOf(name));
}

function askToDelete() {
  setText(byId("key-question"), `Delete ${edited.name}?${edited.session ? " Its holder will lose the lock." : ""}`);
  byId("key-confirm").hidden = false;
  byId("key-keep").focus();
}

function replaceKeysAddress(kind, name) {
  window.history.replaceState(null, "", linkTo(kind, name));
  followKeysAddress();
}

function offerKeys() {
  const onSubmit = (id, act) => byId(id).addEventListener("submit", (event) => {
    event.preventDefault();
    act();
  });
  onSubmit("editor", saveKey);
  // The next attempt of each list uses the token.
  onSubmit("token-form", () => (keysToken = byId("token").value.trim()));
  byId("prefix").addEventListener("input", ({ target }) => replaceKeysAddress("keys", target.value));
  byId("key-value").addEventListener("input", () => byId("key-reload").hidden && showOutcome(""));
  byId("key-delete").addEventListener("click", askToDelete);
  byId("key-keep").addEventListener("click", () => (byId("key-confirm").hidden = true));
  byId("key-really").addEventListener("click", deleteKey);
  byId("key-reload").addEventListener("click", followKeysAddress);
  window.addEventListener("hashchange", followKeysAddress);
  followKeysAddress();
}
