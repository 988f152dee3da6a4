// The choice of an overlay, for daemons that have several. It is a part of the page's address, so that a reload and a bookmark stay there.

const CHOICES_PERIOD_MS = 5000;
const SIGNS = { passing: "", warning: " ▲", critical: " ✕" };

/** Offers the overlays that the daemon has now, with a sign at those where something is wrong. */
async function showChoices() {
  const answer = await fetch("ui/overlays", { cache: "no-store" }).catch(() => null);
  if (!answer?.ok) return;
  const overlays = await answer.json();
  const choice = byId("choice");
  const create = ({ name }) => make("option", { value: name });
  fill(choice, overlays, ({ name }) => name, create, (option, { name, status }) => setText(option, `${name}${SIGNS[status]}`));
  // The title is still there for screen readers.
  choice.hidden = overlays.length < 2;
  byId("title").classList.toggle("unseen", !choice.hidden);
  if (document.activeElement !== choice) choice.value = overlay.overlay ?? CHOSEN ?? overlays[0]?.name;
}

function offerChoice() {
  byId("choice").addEventListener("change", ({ target }) => location.assign(`?overlay=${encodeURIComponent(target.value)}`));
  showChoices();
  setInterval(showChoices, CHOICES_PERIOD_MS);
}
