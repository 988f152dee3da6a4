// The Keys section: a key browser, the editor and the voters. It uses the same API as any other client, and
// only while it is open. The URL fragment is `#keys/PREFIX`, `#key/NAME` or `#new-key/PREFIX`.

const KEY_ROWS_MAX = 500;
/** The pause between two updates of the key list or the voters. */
const KEYS_PERIOD_MS = 1000;

/** Aborts the section's requests. Null while the section is closed. */
let keysVisit = null;

function followKeysAddress() {
  const [, kind, name] = location.hash.match(/^#(keys|key|new-key)\/(.*)$/) ?? [];
  keysVisit?.abort();
  keysVisit = kind ? new AbortController() : null;
  byId("keys").hidden = !kind;
  document.body.classList.toggle("keyed", Boolean(kind));
  for (const link of byId("sections").children) link.ariaCurrent = String(Boolean(link.hash) === Boolean(kind));
  showRefusals();
  const path = decoded(name ?? "");
  openEditor(kind, path);
  if (!kind) return;
  const prefix = kind === "key" ? folderOf(path) : path;
  if (byId("prefix").value !== prefix) byId("prefix").value = prefix;
  byId("key-up").href = linkTo("keys", folderOf(prefix.slice(0, -1)));
  byId("key-new").href = linkTo("new-key", prefix);
  byId("key-close").href = linkTo("keys", prefix);
  showDrafts();
  followPrefix(prefix, kind === "key" ? path : null, keysVisit.signal);
  repeat(keysVisit.signal, showVoters, () => showVoterList([]));
}

function folderOf(name) {
  return name.slice(0, name.lastIndexOf("/") + 1);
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
    // The browser would resolve these two prefixes as a part of the URL.
    const asked = prefix === "." || prefix === ".." ? "" : prefix;
    const { text, response } = await askDaemon(`v1/kv/${encodeURIComponent(asked)}`, { parameters, expected: 404, signal });
    index = response.headers.get("x-consul-index") ?? 0;
    if (openName !== null) await loadKey(openName, signal);
    showRefusals({ keys: null });
    showKeyList(prefix, response.ok ? JSON.parse(text).filter((name) => name.startsWith(prefix)) : [], openName);
  };
  repeat(signal, update, (error) => {
    index = 0;
    showRefusals({ keys: error });
    byId("key-rows").replaceChildren();
    showNone("key-list", "");
  });
}

/** Links to the other keys that have unsaved edits. */
function showDrafts() {
  const others = [...editors].filter(([, editor]) => editor !== edited && hasUnsavedWork(editor));
  const links = others.map(([href, { draftName }]) => make("a", { href }, draftName || "a new key"));
  byId("key-drafts").replaceChildren("Edits that are not stored yet:", ...links);
  byId("key-drafts").hidden = others.length === 0;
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
  else if (!names.length && !byId("token-form").hidden) showNone("key-list", "No key here is readable.");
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

function replaceKeysAddress(kind, name) {
  window.history.replaceState(null, "", linkTo(kind, name));
  followKeysAddress();
}

function offerKeys() {
  offerEditor();
  byId("prefix").addEventListener("input", ({ target }) => replaceKeysAddress("keys", target.value));
  window.addEventListener("hashchange", followKeysAddress);
  followKeysAddress();
}
