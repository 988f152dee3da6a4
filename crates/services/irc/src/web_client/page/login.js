// Logging in and out, and changing the password.

const RESUME_RETRY_MS = 1000;

/** Starts a session, and asks the user only if necessary. */
async function logIn() {
  const { resumable, nick, password } = chat.service;
  if (resumable) await resume();
  else if (nick && !password) await enter({});
  else offerToEnter();
}

/** Resumes the login in the cookie. A server that has just restarted may need a while to verify it. */
async function resume() {
  for (;;) {
    const error = await ask("POST", "session", { resume: true }).then(() => null, (error) => error);
    if (!error) {
      remark("");
      return start();
    }
    if (error.status === 401) {
      remark("");
      if (!sessionStorage.getItem("farewell")) setText(byId("enter-error"), error.message);
      return offerToEnter();
    }
    remark(`Trying to log you in again: ${error.message}`);
    await pause(RESUME_RETRY_MS);
  }
}

function offerToEnter() {
  const { name, accounts, registration, password, nick } = chat.service;
  setText(byId("enter-title"), name);
  setText(byId("greeting"), registration === "closed" ? "Registration is closed. Ask the admin if you need an account." : "");
  setText(byId("farewell"), sessionStorage.getItem("farewell") ?? "");
  sessionStorage.removeItem("farewell");
  document.title = name;
  byId("nick").readOnly = Boolean(nick);
  byId("nick").value ||= nick ?? "";
  byId("password-field").hidden = accounts === "none";
  byId("register-field").hidden = accounts === "none" || registration === "closed";
  byId("password-field").firstChild.data = accounts === "optional" ? "Password, if you have an account " : "Password ";
  byId("password").required = accounts === "required";
  byId("server-field").hidden = !password;
  byId("reveal-field").hidden = accounts === "none";
  showCodeField();
  byId("enter").hidden = false;
  byId(nick ? "server-password" : "nick").focus();
}

function showCodeField() {
  const isNeeded = byId("register").checked && chat.service.registration === "invitation";
  byId("code-field").hidden = !isNeeded;
  byId("code").required = isNeeded;
}

async function enter(form) {
  try {
    const { own } = await ask("POST", "session", form);
    // The name may have had another owner.
    if (form.register) localStorage.removeItem(membershipsKey(own));
    byId("enter").hidden = true;
    await start();
  } catch (error) {
    // The admin may have changed who can register.
    chat.service = await ask("GET", "service").catch(() => chat.service);
    // Only now, because the form ignores another attempt until this function has returned.
    setText(byId("enter-error"), form.register ? explain(error) : error.message);
    offerToEnter();
  }
}

/** Sends a request that ends the session. The page reloads once `act` has returned what to tell the user. */
async function endSession(act) {
  chat.awaitsEnd = true;
  try {
    sessionStorage.setItem("farewell", await act());
    location.reload();
  } catch (error) {
    chat.awaitsEnd = false;
    remark(explain(error));
  }
}

const logOut = () => endSession(async () => {
  const error = await ask("DELETE", "session").catch((error) => error);
  // With these statuses too, the server has ended the session and deleted the cookie.
  if (error && ![401, 503].includes(error.status)) throw new Error(`You ${error.isUnknown ? "may still be" : "are still"} logged in: ${error.message}`);
  // Do not save unsent messages, so that the next user does not see them.
  chat.isLeaving = true;
  return error?.status === 503 ? `${error.message}.` : "You are logged out.";
});

function togglePasswordForm() {
  const form = byId("change-password");
  form.hidden = !form.hidden;
  byId("to-password").ariaExpanded = String(!form.hidden);
  // Password managers need to know the account.
  byId("account").value = chat.own;
  byId("old-password").focus();
}

const changePassword = () => endSession(async () => {
  if (byId("new-password").value !== byId("repeated-password").value) throw new Error("The two new passwords differ. Type them again.");
  await ask("PATCH", "session", { old_password: byId("old-password").value, password: byId("new-password").value });
  return "Your password is changed. Log in with the new one.";
});

/** Makes a checkbox reveal the passwords in its form, so that the user can check them for typos. */
function offerToReveal(checkbox) {
  const fields = checkbox.form.querySelectorAll("[type=password]");
  checkbox.addEventListener("change", () => {
    for (const field of fields) Object.assign(field, { type: checkbox.checked ? "text" : "password", spellcheck: false, autocapitalize: "none" });
  });
}

function listenToLogin() {
  document.querySelectorAll(".reveal").forEach(offerToReveal);
  byId("to-password").addEventListener("click", togglePasswordForm);
  onSubmit("change-password", changePassword);
  onSubmit("enter", () => {
    const valueOf = (id) => byId(id).value || null;
    const [nick, invitation] = [byId("nick").value.trim(), byId("code").value.trim()];
    return enter({ nick, password: valueOf("password"), register: byId("register").checked, invitation, server_password: valueOf("server-password") });
  });
  byId("register").addEventListener("change", showCodeField);
  byId("exit").addEventListener("click", oneAtATime(logOut));
}
