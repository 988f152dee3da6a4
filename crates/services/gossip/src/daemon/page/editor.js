// The editor of one key.
//
// An edit is dropped only when it is stored or the user discards it. It outlives a visit to another key, and
// the browser asks before it leaves the page. The status line is derived from the editor's state, so it says
// "Saved." only while the field holds what was stored.

/**
 * The editors that are open or have unsaved work, by the address of their key. Each has the stored key as
 * {name, index, flags, session, holder, isBinary, text}, and the user's work as {draftName, draft, isSaving,
 * wasSaved, error}. A new key has no name, and index 0 means no such key.
 */
const editors = new Map();
/** The address in the URL, and its editor, which is null until the key has been loaded. */
let editorAddress = null;
let edited = null;

function hasUnsavedWork(editor) {
  return Boolean(editor && (editor.isSaving || editor.draft !== editor.text));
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
  return { ...stored, draftName, draft: text, isSaving: false, wasSaved: false, error: null };
}

/** Shows the key's current state, unless that would discard the user's edit or change what they confirm. */
async function loadKey(name, signal) {
  const [result] = (await transact({ Verb: "get-or-empty", Key: name }, signal)).Results;
  if (!result) throw Object.assign(new Error(`Permission denied: reading ${name} needs key:read`), { status: 403 });
  const entry = result.KV;
  const sessions = entry.Session && (await askDaemon(`v1/session/info/${encodeURIComponent(entry.Session)}`, { signal }));
  if (hasUnsavedWork(edited) || !byId("key-confirm").hidden || entry.ModifyIndex === edited?.index) return;
  edited = editorOf(entry, name, sessions ? JSON.parse(sessions.text)[0] : null);
  editors.set(editorAddress, edited);
  showEditor();
}

function showEditor() {
  byId("key-fields").hidden = !edited;
  byId("key-name").readOnly = edited?.name !== null || edited.isSaving;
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
  byId("key-reload").hidden = !edited || edited.isSaving || !(edited.error || hasUnsavedWork(edited));
}

function outcomeOf(editor) {
  if (editor?.isSaving) return ["Waiting for the daemon …", "soft"];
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

/** Writes or deletes the key if it still has the editor's index. Returns the results, or null if it did not. */
async function changeKey(editor, operation) {
  Object.assign(editor, { isSaving: true, wasSaved: false, error: null });
  showEditor();
  try {
    const { Results, Errors } = await transact({ ...operation, Index: editor.index });
    if (Results) return Results;
    const conflict = editor.name === null ? "this key already exists" : "another client has changed this key since it was loaded";
    editor.error = `Nothing was changed: ${Errors[0].What === "Permission denied" ? "this needs a token with key:write" : conflict}.`;
  } catch (error) {
    editor.error = error.status ? error.message : "The daemon did not respond, so the change may or may not have been made.";
  } finally {
    editor.isSaving = false;
  }
  showEditor();
  return null;
}

/** The user can go on typing meanwhile, or open another key. */
async function saveKey() {
  const [editor, address] = [edited, editorAddress];
  if (!editor || editor.isSaving) return;
  const { draftName: name, draft: text } = editor;
  const value = editor.isBinary ? text.replace(/\s/g, "") : base64OfText(text);
  const results = await changeKey(editor, { Verb: "cas", Key: name, Value: value, Flags: editor.flags });
  if (!results) return;
  Object.assign(editor, { name, text, index: results[0].KV.ModifyIndex, wasSaved: true });
  editors.delete(address);
  editors.set(linkTo("key", name), editor);
  if (edited === editor) replaceKeysAddress("key", name);
  showDrafts();
}

async function deleteKey() {
  const [editor, address] = [edited, editorAddress];
  if (editor.isSaving || !(await changeKey(editor, { Verb: "delete-cas", Key: editor.name }))) return;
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
