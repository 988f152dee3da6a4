// Keeps the keyboard's focus in place. Many controls rebuild, disable or hide their own part of the page, and
// the browser would then move the focus to the beginning.

const CONTROLS = "button, input, select, summary, a[href], [tabindex]";

const isUsable = (element) => element.isConnected && !element.disabled && element.checkVisibility();
/** Equal for a control and the one that is built in its place. */
const signatureOf = (element) => `${element.closest("[data-event]")?.dataset.event} ${element.ariaLabel} ${element.textContent}`;

/** The control that had the focus before the current input, with the elements around it, innermost first. */
let focused = null;

function rememberFocus() {
  const element = document.activeElement;
  const around = [];
  for (let parent = element.parentElement; parent && parent !== document.body; parent = parent.parentElement) around.push(parent);
  focused = element === document.body ? null : { element, around };
}

function restoreFocus() {
  if (!focused || isUsable(focused.element) || ![focused.element, document.body].includes(document.activeElement)) return;
  const home = focused.around.find((element) => element.isConnected && element.checkVisibility());
  const controls = [...(home?.querySelectorAll(CONTROLS) ?? [])].filter(isUsable);
  const twin = controls.find((control) => signatureOf(control) === signatureOf(focused.element));
  (twin ?? controls[0] ?? canvas).focus({ preventScroll: Boolean(twin) });
}

for (const type of ["click", "keydown"]) {
  window.addEventListener(type, rememberFocus, { capture: true });
  window.addEventListener(type, restoreFocus);
}
