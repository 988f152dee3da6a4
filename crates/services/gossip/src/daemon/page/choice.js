// The cluster selector, shown if the daemon is in several clusters. The selection is in the URL, so it
// survives reloads and can be bookmarked.

const CHOICES_PERIOD_MS = 5000;
const SIGNS = { passing: "", warning: " ▲", critical: " ✕" };

/** Lists the daemon's current clusters, marking any that have problems. */
async function showChoices() {
  const answer = await askDaemon("ui/overlays").catch(() => null);
  if (!answer) return;
  const overlays = JSON.parse(answer.text);
  const choice = byId("choice");
  const create = ({ name }) => make("option", { value: name });
  fill(choice, overlays, ({ name }) => name, create, (option, { name, status }) => setText(option, `${name}${SIGNS[status]}`));
  // The selector replaces the title, which is hidden visually but stays available to screen readers.
  choice.hidden = overlays.length < 2;
  byId("title").classList.toggle("unseen", !choice.hidden);
  if (document.activeElement !== choice) choice.value = overlay.overlay ?? CHOSEN ?? overlays[0]?.name;
}

function offerChoice() {
  byId("choice").addEventListener("change", ({ target }) => location.assign(`?overlay=${encodeURIComponent(target.value)}`));
  showChoices();
  setInterval(showChoices, CHOICES_PERIOD_MS);
}
