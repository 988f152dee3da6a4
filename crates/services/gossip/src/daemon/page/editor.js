// The editor of one key.
//
// An edit is dropped only when it is stored or the user discards it. It outlives a visit to another key, and
// the browser asks before it leaves the page. The status line is derived from the editor's state, so it says
// "Saved." only while the field holds what was stored.
//
// A change whose outcome is unknown is a *doubt*. Like every change, it applies only at the editor's index. So
// the doubts end when the key gets another index, and its value then tells whether one of them has caused that.

const DOUBTS_PERIOD_MS = 1000;

/**
 * The editors that are open or have unsaved work, by the address of their key. Each has the stored key as
 * {name, index, flags, session, holder, isBinary, text}, and the user's work as {draftName, draft, isSaving,
 * wasSaved, error, doubts, theirs}. A new key has no name, and index 0 means no such key. `doubts` has the base64
 * of each value, or null for a deletion. `theirs` is the stored value after a conflict.
 */
const editors = new Map();
/** The address in the URL, and its editor, which is null until the key has been loaded. */
let editorAddress = null;
let edited = null;

function hasUnsavedWork(editor) {
  return Boolean(editor && (editor.isSaving || editor.doubts.length || editor.draft !== editor.text));
}

/** Opens the editor for `#key/NAME` or `#new-key/PREFIX`, and closes it for any other address. */
function openEditor(kind, path) {
  editorAddress = linkTo(kind, path);
  for (const [address, editor] of editors) if (address !== editorAddress && !hasUnsavedWork(editor)) editors.delete(address);
  const isNew = kind === "new-key" && !editors.has(editorAddress);
  if (isNew) editors.set(editorAddress, editorOf({ Key: null, Value: null, Flags: "0", ModifyIndex: 0 }, path));
  edited = editors.get(editorAddress) ?? null;
  byId("editor").hidden = kind !== "key" && kind !== "new-key";
  byId("key-name").value = edited?.draftName ?? path;
  byId("key-confirm").hidden = true;
  showEditor();
  if (isNew) byId("key-name").focus();
}

function editorOf({ Key, Value, Flags, Session, ModifyIndex }, draftName, holder) {
  const decoded = textOfValue(Value ?? "");
  const text = decoded ?? Value;
  const stored = { name: Key, index: ModifyIndex, flags: Flags, session: Session, holder, isBinary: decoded === null, text };
  return { ...stored, draftName, draft: text, isSaving: false, wasSaved: false, error: null, doubts: [], theirs: null };
}

/** A key that does not exist has the index 0. */
async function readKey(name, signal) {
  const [result] = (await transact({ Verb: "get-or-empty", Key: name }, signal)).Results;
  if (!result) throw Object.assign(new Error(`Permission denied: reading ${name} needs key:read`), { status: 403 });
  return result.KV;
}

/** Shows the key's current state, unless that would discard the user's edit or change what they confirm. */
async function loadKey(name, signal) {
  const entry = await readKey(name, signal);
  const sessions = entry.Session && (await askDaemon(`v1/session/info/${encodeURIComponent(entry.Session)}`, { signal }));
  if (hasUnsavedWork(edited) || !byId("key-confirm").hidden || entry.ModifyIndex === edited?.index) return;
  edited = editorOf(entry, name, sessions ? JSON.parse(sessions.text)[0] : null);
  editors.set(editorAddress, edited);
  showEditor();
}

function showEditor() {
  byId("key-fields").hidden = !edited;
  byId("key-name").readOnly = edited?.name !== null || edited.isSaving || edited.doubts.length > 0;
  showOutcome();
  if (!edited) return;
  const { name, index, flags, session, holder, isBinary, draft } = edited;
  // Assigning even the same text would end a composition and clear the undo history.
  if (byId("key-value").value !== draft) byId("key-value").value = draft;
  setText(byId("key-label"), isBinary ? "Value in base64, because it is not plain text" : "Value");
  const facts = [
    ["index", index], ["flags", flags !== "0" && flags], ["locked by session", session],
    ["session name", holder?.Name], ["on", holder?.Node], ["TTL", holder?.TTL],
    ["state", name !== null && !index && "This key does not exist. Saving creates it."],
  ];
  const rows = facts.filter(([, value]) => value).flatMap(([fact, value]) => [make("dt", {}, fact), make("dd", {}, String(value))]);
  byId("key-facts").replaceChildren(...rows);
  byId("key-delete").hidden = !index;
}

function showOutcome() {
  const [text, level] = outcomeOf(edited);
  setText(byId("key-outcome"), text);
  byId("key-outcome").className = level;
  byId("key-theirs").hidden = (edited?.theirs ?? null) === null;
  setText(byId("key-their-value"), edited?.theirs ?? "");
  byId("key-reload").hidden = !edited || edited.isSaving || !(edited.error || hasUnsavedWork(edited));
}

function outcomeOf(editor) {
  if (editor?.isSaving) return ["Waiting for the daemon …", "soft"];
  if (editor?.doubts.length) {
    const change = editor.doubts.some((value) => value === null || value === valueOf(editor)) ? "Your change" : "An earlier change";
    return [`${change} may still take effect, and this page keeps checking. ${editor.error ?? ""}`, "warn"];
  }
  if (editor?.error) return [editor.error, "bad"];
  if (hasUnsavedWork(editor)) return ["Your edit is not stored yet.", "soft"];
  return editor?.wasSaved ? ["Saved.", "good"] : ["", ""];
}

/** Decodes a value. Returns null if a text field would not preserve it, as with a carriage return. */
function textOfValue(base64) {
  try {
    const bytes = Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    // oxlint-disable-next-line no-control-regex
    return /[\0-\x08\x0b-\x1f\x7f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

function base64OfText(text) {
  return btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));
}

function valueOf({ isBinary, draft }) {
  return isBinary ? draft.replace(/\s/g, "") : base64OfText(draft);
}

/**
 * Writes a value, or deletes the key for null, if the key still has the editor's index. Returns the results, or
 * null unless the change is known to be made.
 */
async function changeKey(editor, value) {
  Object.assign(editor, { isSaving: true, wasSaved: false, error: null, theirs: null });
  showEditor();
  const results = await tryChange(editor, value);
  editor.isSaving = false;
  if (results) editor.doubts = [];
  else showEditor();
  return results;
}

async function tryChange(editor, value) {
  const operation = value === null ? { Verb: "delete-cas" } : { Verb: "cas", Value: value, Flags: editor.flags };
  let outcome;
  try {
    outcome = await transact({ ...operation, Key: editor.draftName, Index: editor.index });
  } catch (error) {
    if (!isRefusal(error) && editor.doubts.push(value) === 1) watchDoubts(editor);
    // The daemon's "nothing was changed" is about this attempt alone.
    const message = editor.doubts.length ? error.message.replace("; nothing was changed", "") : error.message;
    editor.error = error.status ? message : "The daemon did not respond.";
    return null;
  }
  if (outcome.Results) return outcome.Results;
  if (outcome.Errors[0].What === "Permission denied") {
    editor.error = "This needs a token with key:write.";
    return null;
  }
  const entry = await readKey(editor.draftName).catch(() => null);
  if (entry) return settle(editor, entry, value) ? tryChange(editor, value) : null;
  if (!editor.doubts.length) editor.error = "Nothing was changed: this key has changed since it was loaded.";
  return null;
}

/** Whether an error says that the change was not made, and never will be. */
function isRefusal({ status, message }) {
  return status < 500 || status === 501 || /nothing was changed|would exceed the limit/.test(message);
}

/**
 * Handles the news that the key no longer has the editor's index. Returns whether the user's own change explains
 * that: a doubt, or the value that was just `sent`, since a browser or a proxy may repeat a request.
 */
function settle(editor, entry, sent) {
  const { doubts, name } = editor;
  const value = entry.ModifyIndex ? (entry.Value ?? "") : null;
  const text = (editor.isBinary ? null : textOfValue(value ?? "")) ?? value ?? "";
  editor.doubts = [];
  if ((value === sent || doubts.includes(value)) && (value === null || entry.Flags === editor.flags)) {
    if (value === null && editor.draft === editor.text) editor.draft = "";
    if (entry.Session !== editor.session) Object.assign(editor, { session: entry.Session, holder: null });
    markStored(editor, { text, index: entry.ModifyIndex, wasSaved: value !== null });
    return true;
  }
  let conflict = `this key has ${value === null ? "been deleted" : "changed"} since it was loaded`;
  if (name === null) conflict = "this key already exists";
  // A doubt may have been applied and then overwritten.
  editor.error = `${doubts.length ? "Your change is not what is stored now" : "Nothing was changed"}: ${conflict}.`;
  editor.theirs = value === null ? null : text;
  return false;
}

/** Reads the key until the editor's doubts have ended, or the editor is discarded. */
async function watchDoubts(editor) {
  const { doubts } = editor;
  const isCurrent = () => editor.doubts === doubts && [...editors.values()].includes(editor);
  while (isCurrent()) {
    await new Promise((resolve) => setTimeout(resolve, DOUBTS_PERIOD_MS));
    const entry = await readKey(editor.draftName).catch(() => null);
    if (!entry || !isCurrent() || editor.isSaving || entry.ModifyIndex === editor.index) continue;
    settle(editor, entry);
    showEditor();
  }
}

/** Records what the key now holds. A new key gets its own address. */
function markStored(editor, stored) {
  Object.assign(editor, stored, { name: editor.draftName, error: null });
  for (const [address, known] of editors) if (known === editor) editors.delete(address);
  editors.set(linkTo("key", editor.name), editor);
  if (edited === editor) replaceKeysAddress("key", editor.name);
  showDrafts();
}

/** The user can go on typing meanwhile, or open another key. */
async function saveKey() {
  const editor = edited;
  if (!editor || editor.isSaving) return;
  // A transaction would store such a name as it is, but `/v1/kv` resolves it to another key.
  if (!editor.index && /(^|\/)(\/|\.\.?(\/|$))/.test(editor.draftName)) {
    editor.error = "Nothing was changed: other clients cannot read a key with a leading or repeated slash, or with . or .. as a part. Choose another name.";
    showOutcome();
    return;
  }
  const text = editor.draft;
  const results = await changeKey(editor, valueOf(editor));
  if (results) markStored(editor, { text, index: results[0].KV.ModifyIndex, wasSaved: true });
}

async function deleteKey() {
  const [editor, address] = [edited, editorAddress];
  if (editor.isSaving || !(await changeKey(editor, null))) return;
  editors.delete(address);
  if (edited === editor) replaceKeysAddress("keys", folderOf(editor.name));
  showDrafts();
}

function askToDelete() {
  setText(byId("key-question"), `Delete ${edited.name}?${edited.session ? " Its holder will lose the lock." : ""}`);
  byId("key-confirm").hidden = false;
  byId("key-keep").focus();
}

function offerEditor() {
  byId("editor").addEventListener("submit", (event) => {
    event.preventDefault();
    saveKey();
  });
  byId("editor").addEventListener("input", () => {
    Object.assign(edited, { draftName: edited.name ?? byId("key-name").value, draft: byId("key-value").value, error: null });
    showOutcome();
  });
  byId("key-delete").addEventListener("click", askToDelete);
  byId("key-keep").addEventListener("click", () => (byId("key-confirm").hidden = true));
  byId("key-really").addEventListener("click", deleteKey);
  byId("key-reload").addEventListener("click", () => {
    editors.delete(editorAddress);
    followKeysAddress();
  });
  window.addEventListener("beforeunload", (event) => [...editors.values()].some(hasUnsavedWork) && event.preventDefault());
}
