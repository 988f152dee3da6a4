// The user's token, and the banner that says why the daemon refuses requests or shows only a part.

/** The token that the user has entered. It is never stored. */
let token = "";
/** The last error of the cluster's state and of the key list, or null. */
const refusals = { cluster: null, keys: null };

/** Sends a request. Unless the status is 200 or `expected`, throws the daemon's explanation and the status. */
async function askDaemon(path, { parameters, expected, ...options } = {}) {
  const headers = token ? { "x-consul-token": token } : {};
  const response = await fetch(addressOf(path, parameters), { ...options, headers, cache: "no-store" });
  const text = await response.text();
  options.signal?.throwIfAborted();
  if (response.ok || response.status === expected) return { text, response };
  throw Object.assign(new Error(text || `status ${response.status}`), { status: response.status });
}

function showRefusals(changes = {}) {
  const { cluster, keys } = Object.assign(refusals, changes);
  const error = keysVisit ? keys : cluster;
  const isLimited = Boolean(overlay.is_filtered || cluster);
  let text = `With ACLs, this page shows only what ${token ? "this token" : "a client without a token"} may read.`;
  if (error?.status === 403) text = `${token ? "The daemon does not accept this token here" : "This needs a token"}. ${error.message}`;
  else if (error) text = error.status ? error.message : `The daemon does not respond: ${error.message}`;
  setText(byId("refusal-text"), text);
  byId("refusal").hidden = !error && !isLimited;
  byId("token-form").hidden = error?.status !== 403 && !isLimited;
  document.body.classList.toggle("refused", Boolean(cluster));
}

function offerToken(onChange) {
  byId("token-form").addEventListener("submit", (event) => {
    event.preventDefault();
    token = byId("token").value.trim();
    onChange();
  });
}
