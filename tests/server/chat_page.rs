//! Tests the chat's web page: conversations, invitations, blocking, restarts and accounts.

mod history;
mod sending;
mod sessions;

use serde_json::Value;

use crate::server::boxes::Boxes;
use crate::server::replicated::{MEMBERS, configuration_with, start};
use crate::support::browser::{Browser, browser};
use crate::support::{Run, free_ports, localhost, ovid, wait_for, wait_until};

const ATTRS: &str = r#", "clients": "127.0.0.1:0", "http": "127.0.0.1:0", "group_tag": "east", "password": {"memory_kib": 64, "passes": 1},
    "accounts": {"registration": "open", "group_invitations": false}"#;

/// Types into a field, and sends its form.
pub(super) fn submit(browser: &mut Browser, field: &str, text: &str) {
    browser.evaluate(&format!("document.querySelector({field:?}).focus()"));
    browser.write(text);
    browser.evaluate(&format!("document.querySelector({field:?}).form.requestSubmit()"));
}

/// Clicks an element once it is visible and nothing covers it.
pub(super) fn press(browser: &mut Browser, selector: &str) {
    let click = "(element) => {
        const { x, y, width, height } = element?.getBoundingClientRect() ?? {};
        const isHit = width > 0 && element.contains(document.elementFromPoint(x + width / 2, y + height / 2));
        if (isHit) element.click();
        return isHit;
    }";
    let click = format!("({click})(document.querySelector({selector:?}))");
    wait_until(selector, || browser.evaluate(&click) == true);
}

/// Waits until an element shows a text.
pub(super) fn see(browser: &mut Browser, selector: &str, text: &str) {
    wait_until(&format!("{selector} shows {text:?}"), || browser.text(selector).contains(text));
}

pub(super) fn reload(page: &mut Browser) {
    page.load_after(|page| drop(page.evaluate("location.reload()")));
}

/// The texts of the messages on the page.
fn shown(page: &mut Browser) -> Value {
    page.evaluate("[...document.querySelectorAll('#messages .text')].map((row) => row.textContent)")
}

/// Waits until no message is pending, and checks that the page then shows exactly these.
pub(super) fn see_sent(page: &mut Browser, texts: &[&str]) {
    let is_settled = "document.querySelector('#messages .text') && !document.querySelector('.pending')";
    wait_until("all messages are sent", || page.evaluate(is_settled) == true);
    assert_eq!(shown(page), Value::from(texts));
}

/// From now on the server gets the page's requests, but neither responses nor events reach the page, until it
/// is reloaded. `fetch = direct` brings the responses back.
pub(super) fn lose_responses(page: &mut Browser) {
    page.evaluate(
        "window.direct = fetch; fetch = (...all) => direct(...all).then(() => Promise.reject(new Error()));
        MessageEvent.prototype.__defineGetter__('data', () => 'null')",
    );
}

/// The configuration of a chat with one server, whose page keeps its address over a restart.
fn one_server() -> Boxes {
    let attrs =
        ATTRS.replace(r#""http": "127.0.0.1:0""#, &format!(r#""http": "{}""#, localhost(free_ports(1).0)));
    Boxes::new(
        1,
        &format!(r#""s0": {{"type": "messenger", "box": "{{0}}", "attrs": {{"log": "local"{attrs}}}}}"#),
    )
}

/// Calls the API from a page, and returns the status.
fn call(browser: &mut Browser, method: &str, path: &str, body: &Value) -> Value {
    let options = format!(
        "{{ method: {method:?}, headers: {{ 'content-type': 'application/json' }}, body: {:?} }}",
        body.to_string()
    );
    browser.evaluate(&format!("fetch('v1/{path}', {options}).then(({{ status }}) => status)"))
}

/// Registers a user on a server's page.
fn register(boxes: &Boxes, server: u16, browser: &mut Browser, name: &str) {
    let mut session = boxes.attach(server, &format!("s{server}"));
    let at = wait_for("the server has a page", || session.ask("page").strip_prefix("ok ").map(str::to_owned));
    browser.open_address(&format!("{at}/"));
    wait_until("a user can log in", || !browser.text("#enter").is_empty());
    browser.evaluate(&format!(
        "document.querySelector('#nick').value = {name:?}; document.querySelector('#register').checked = true"
    ));
    submit(browser, "#password", "open sesame");
    wait_until("the page is live", || browser.text("#own") == name && browser.text("#connection") == "live");
}

#[test]
fn two_users_talk_in_two_browsers_through_two_servers() {
    let (Some(mut ann), Some(mut bob)) = (browser(), browser()) else { return };
    let mut boxes = Boxes::new(3, &configuration_with("messenger", ATTRS, ""));
    start(&mut boxes, &MEMBERS);
    register(&boxes, 0, &mut ann, "Ann.Lee");
    register(&boxes, 1, &mut bob, "bob");

    submit(&mut ann, "#open-name", "bob");
    wait_until("the conversation is open", || ann.text("#name") == "bob");
    let attack = "<img src=x onerror='window.broken = 1'> https://example.org/a?b=c, ok";
    submit(&mut ann, "#text", attack);
    wait_until("bob sees that there is a message", || bob.text("#conversations").contains("Ann.Lee"));
    assert!(bob.text("#conversations").contains('1'), "it is unread");
    bob.evaluate("document.querySelector('#conversations a').click()");
    wait_until("bob reads it as it was written", || bob.text("#messages").contains(attack));
    let link = "(({ href, rel }) => `${href} ${rel}`)(document.querySelector('#messages a'))";
    assert_eq!(bob.evaluate(link), "https://example.org/a?b=c noopener noreferrer");
    submit(&mut bob, "#text", "first line\nsecond line");
    wait_until("ann reads the answer", || ann.text("#messages").contains("first line\nsecond line"));

    submit(&mut ann, "#open-name", "#tea");
    wait_until("there is a group", || ann.text("#name") == "#tea");
    submit(&mut ann, "#invite-name", "bob");
    wait_until("bob is in it", || bob.text("#conversations").contains("#tea"));
    submit(&mut bob, "#open-name", "#tea");
    wait_until("bob sees who is there", || bob.text("#members").contains("Ann.Lee"));
    submit(&mut bob, "#text", "is there any left?");
    wait_until("ann reads it", || ann.text("#messages").contains("is there any left?"));

    bob.evaluate("document.querySelector('#search').focus()");
    bob.write("SECOND first");
    bob.press("Enter");
    wait_until("the search finds it", || bob.text("#messages").contains("second line"));
    assert_eq!(bob.evaluate("document.querySelectorAll('#messages .text').length"), 1);
    assert_eq!(bob.evaluate("'broken' in window"), false);
    press(&mut ann, "#members button:not([hidden])");
    see(&mut ann, "#remark", "Remove bob from #tea?");
    press(&mut ann, "#remark [aria-label=Close]");
    submit(&mut ann, "#text", "that was a slip");
    press(&mut bob, "#conversations a[href$=tea]");
    see(&mut bob, "#messages", "that was a slip");
    remove_bob(&mut ann);
    see(&mut bob, "#remark", "You are no longer a member of #tea");
    for browser in [&mut ann, &mut bob] {
        assert_eq!(browser.problems(), Vec::<Value>::new());
    }
    remove_bob_while_he_is_offline(&mut ann, &mut bob);
}

fn remove_bob(ann: &mut Browser) {
    press(ann, "#members button[title='Remove bob']");
    press(ann, "#remark button");
    see(ann, "#people-title", "1 member");
}

fn remove_bob_while_he_is_offline(ann: &mut Browser, bob: &mut Browser) {
    let home = bob.evaluate("location.origin");
    let home = home.as_str().expect("text");
    for fragment in ["#%23tea", ""] {
        wait_until("bob's page drops the group", || !bob.text("#conversations").contains("#tea"));
        submit(ann, "#invite-name", "bob");
        see(bob, "#conversations", "#tea");
        bob.open_address("about:blank");
        remove_bob(ann);
        bob.open_address(&format!("{home}/{fragment}"));
        see(bob, "#remark", "You are no longer a member of #tea");
        see(bob, "#empty", "Choose a conversation");
        assert!(!bob.text("#conversations").contains("#tea"));
    }
    reload(bob);
    see(bob, "#conversations", "Ann.Lee");
    assert_eq!(bob.text("#remark"), "", "the notice is shown once");
    bob.evaluate("location.hash = '%23tea'");
    see(bob, "#remark", "You are not a member of #tea");
}

#[test]
fn a_user_on_a_phone_accepts_an_invitation_blocks_and_stays_logged_in_over_a_restart() {
    let Some(mut phone) = browser() else { return };
    phone.resize(360, 640);
    let at = localhost(free_ports(1).0);
    let attrs = ATTRS.replace(r#""http": "127.0.0.1:0""#, &format!(r#""http": "{at}""#));
    let attrs = format!(r#"{{"log": "local"{}}}"#, attrs.replace(r#", "group_invitations": false"#, ""));
    let mut boxes =
        Boxes::new(1, &format!(r#""s0": {{"type": "messenger", "box": "{{0}}", "attrs": {attrs}}}"#));
    boxes.start(0, &[]);
    register(&boxes, 0, &mut phone, "bob");
    phone.load_after(|phone| press(phone, "#exit"));
    see(&mut phone, "#enter", "Password");
    register(&boxes, 0, &mut phone, "ann");
    submit(&mut phone, "#open-name", "#no way");
    see(&mut phone, "#remark", "invalid channel name");
    press(&mut phone, "#new-group");
    submit(&mut phone, "#found-name", "tea");
    see(&mut phone, "#access", "Private");
    press(&mut phone, "#to-invite");
    submit(&mut phone, "#invite-name", "bob");
    see(&mut phone, "#remark", "You have invited bob");
    press(&mut phone, "#close-people");
    press(&mut phone, "#back");
    phone.load_after(|phone| press(phone, "#exit"));
    see(&mut phone, "#enter", "Password");
    phone.evaluate("document.querySelector('#nick').value = 'bob'");
    submit(&mut phone, "#password", "open sesame");
    see(&mut phone, "#invitations", "ann invites you to #tea");

    boxes.kill(0);
    see(&mut phone, "#lost", "No connection");
    phone.load_after(|_| boxes.start(0, &[]));
    press(&mut phone, "#invitations .main");
    see(&mut phone, "#name", "#tea");
    press(&mut phone, "#back");
    wait_until("the invitation is used up", || {
        !phone.text("#own").is_empty() && phone.text("#invitations").is_empty()
    });
    submit(&mut phone, "#open-name", "ann");
    press(&mut phone, "#block");
    see(&mut phone, "#block", "Unblock");
    press(&mut phone, "#back");
    see(&mut phone, "#blocked", "ann");
}

#[test]
fn a_draft_outlasts_a_session_only_for_the_same_user() {
    let Some(mut page) = browser() else { return };
    let agent =
        format!(r#""s0": {{"type": "messenger", "box": "{{0}}", "attrs": {{"log": "local"{ATTRS}}}}}"#);
    let mut boxes = Boxes::new(1, &agent);
    boxes.start(0, &[]);
    register(&boxes, 0, &mut page, "ann");
    submit(&mut page, "#open-name", "bob");
    see(&mut page, "#name", "bob");
    page.evaluate("document.querySelector('#text').value = 'secret'");
    for (nick, is_new, draft) in [("ann", false, "secret"), ("eve", true, "")] {
        // End the session without using the page's logout button, as a ban would.
        page.load_after(|page| {
            drop(page.evaluate("void fetch('v1/session', { method: 'DELETE', keepalive: true })"));
        });
        see(&mut page, "#enter", "Password");
        page.evaluate(&format!("document.querySelector('#nick').value = {nick:?}"));
        page.evaluate(&format!("document.querySelector('#register').checked = {is_new}"));
        submit(&mut page, "#password", "open sesame");
        see(&mut page, "#name", "bob");
        assert_eq!(page.evaluate("document.querySelector('#text').value"), draft);
    }
}

#[test]
fn a_user_changes_a_reset_password_and_keeps_the_conversation_with_a_deleted_user() {
    let (Some(mut ann), Some(mut bob)) = (browser(), browser()) else { return };
    let agent =
        format!(r#""s0": {{"type": "messenger", "box": "{{0}}", "attrs": {{"log": "local"{ATTRS}}}}}"#);
    let mut boxes = Boxes::new(1, &agent);
    boxes.start(0, &[]);
    let admin = |words: [&str; 2]| {
        ovid(&["chat", "admin", "--nodes", "grid.json"]).args(words).current_dir(boxes.folder()).run().ok()
    };
    let log_in = |page: &mut Browser, password: &str| {
        see(page, "#enter", "Password");
        page.evaluate("document.querySelector('#nick').value = 'ann'");
        submit(page, "#password", password);
        see(page, "#own", "ann");
    };
    register(&boxes, 0, &mut ann, "ann");
    let mut reset = String::new();
    ann.load_after(|_| reset = admin(["reset-password", "ann"]));
    log_in(&mut ann, reset.trim());
    press(&mut ann, "#to-password");
    ann.evaluate(&format!("document.querySelector('#old-password').value = {:?}", reset.trim()));
    ann.evaluate("document.querySelector('#new-password').value = 'only mien'");
    submit(&mut ann, "#repeated-password", "only mine");
    see(&mut ann, "#remark", "The two new passwords differ");
    press(&mut ann, "#change-password .reveal");
    assert_eq!(ann.evaluate("document.querySelector('#new-password').type"), "text");
    ann.evaluate("document.querySelector('#new-password').value = ''");
    ann.load_after(|ann| submit(ann, "#new-password", "only mine"));
    see(&mut ann, "#enter", "Your password is changed");
    log_in(&mut ann, "only mine");

    let write_as_bob = |bob: &mut Browser, text| {
        register(&boxes, 0, bob, "bob");
        submit(bob, "#open-name", "ann");
        see(bob, "#name", "ann");
        submit(bob, "#text", text);
    };
    write_as_bob(&mut bob, "from the first bob");
    press(&mut ann, "#conversations a[href$=bob]");
    see(&mut ann, "#messages", "from the first bob");
    bob.load_after(|_| drop(admin(["delete", "bob"])));
    write_as_bob(&mut bob, "from the second bob");
    see(&mut ann, "#remark", "bob is a new user");
    // The page loads the conversation again after it has shown the notice.
    wait_until("the first bob's message is gone", || !ann.text("#messages").contains("first"));
    see(&mut ann, "#messages", "from the second bob");
    press(&mut ann, "#conversations a[href*='bob~']");
    see(&mut ann, "#messages", "from the first bob");
    assert!(!ann.text("#messages").contains("second"));
}
