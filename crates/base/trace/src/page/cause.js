// The cause of a failure, which `ovid test` has found by experiment. The page opens there.

/** The note at its moment, or -1. */
const causeNote = [...topicOf].find(([, topic]) => topic === "cause")?.[0] ?? -1;
/** How many events the first view has on either side of it. */
const AROUND_CAUSE_EVENTS = 20;

function openAtCause() {
  if (causeNote < 0) return;
  choose(causeNote, true);
  const here = shown.position[causeNote];
  setWindow(here - AROUND_CAUSE_EVENTS, here + AROUND_CAUSE_EVENTS);
}

/** The first section of an application's story. */
function causeSection() {
  if (!model.story.cause) return "";
  const [headline, ...rest] = model.story.cause.split("\n");
  const link = causeNote < 0 ? "" : linkButton("show in the diagram", () => showInDiagram(causeNote));
  return make("section", { id: "cause" }, make("h2", {}, headline), make("pre", { tabIndex: 0 }, rest.join("\n")), link);
}
