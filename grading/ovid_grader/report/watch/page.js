// Shows the state that watch_page.py writes. A script element is the only way to read a file from a file's page.
"use strict";

const POLL_MS = 150;
const MARKS = { correct: ["✓", "good"], wrong: ["✗", "bad"], "not run": ["–", "soft"], "": ["·", "soft"] };
const [lab, statusLine, list, text] = ["lab", "status", "tests", "text"].map((id) => document.getElementById(id));
let diagram = document.getElementById("diagram");
let state = null;
let drawn = "";
// The test that the reader has selected in this round.
let chosen = null;

window.show = (next) => {
  if (JSON.stringify(next) === drawn) return;
  if (next.round !== state?.round) chosen = null;
  state = next;
  drawn = JSON.stringify(next);
  draw();
};

window.addEventListener("popstate", (event) => {
  chosen = event.state;
  if (state) draw();
});

function draw() {
  const ended = state.tests.filter((test) => test.verdict);
  const failure = ended.find((test) => test.verdict === "wrong");
  const isFailure = Boolean(failure) || state.is_failure;
  const mark = isFailure ? "✗" : state.ending ? "✓" : "…";
  document.title = `${mark} ${state.lab}`;
  lab.textContent = state.lab;
  const progress = ended.length ? `${ended.length} of ${state.tests.length} tests have run` : "building";
  statusLine.textContent = state.is_over ? "--watch has ended" : state.ending || progress;
  statusLine.className = state.is_over ? "soft" : isFailure ? "bad" : state.ending ? "good" : "soft";

  const shown = ended.find((test) => test.name === chosen) ?? failure;
  if (state.tests.length || state.ending) drawList(shown);
  // Until the first verdict, the last round's failure stays in view.
  const isStale = !ended.length && !state.ending;
  text.parentElement.classList.toggle("stale", isStale);
  if (isStale) return;
  text.hidden = !shown;
  text.textContent = shown?.text ?? "";
  diagram.hidden = !shown?.page;
  if (shown?.page && diagram.getAttribute("src") !== shown.page) load(shown.page);
}

// A frame that changes its address gets an entry in the history, and Back would then change only the diagram.
function load(page) {
  const frame = diagram.cloneNode();
  frame.src = page;
  diagram.replaceWith(frame);
  diagram = frame;
}

function drawList(shown) {
  const hadFocus = list.contains(document.activeElement) && document.activeElement.value;
  list.replaceChildren(
    ...state.tests.map((test) => {
      const button = document.createElement("button");
      const [mark, style] = MARKS[test.verdict];
      Object.assign(button, { textContent: `${mark} ${test.name}`, className: style, value: test.name });
      button.disabled = !test.verdict;
      button.setAttribute("aria-current", String(test === shown));
      button.addEventListener("click", () => {
        if (test !== shown) window.history.pushState(test.name, "");
        chosen = test.name;
        draw();
      });
      return button;
    }),
  );
  [...list.children].find((button) => button.value === hadFocus)?.focus();
}

function poll() {
  const script = document.createElement("script");
  script.src = `watch.js?${Date.now()}`;
  const again = () => {
    script.remove();
    setTimeout(poll, POLL_MS);
  };
  script.addEventListener("load", again);
  script.addEventListener("error", () => {
    if (state) window.show({ ...state, is_over: true });
    again();
  });
  document.head.append(script);
}

poll();
