//! Tests the Keys section of the gossip daemon's page in a real browser, against real daemons.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::gossip::Daemon;
use crate::support::browser::{Browser, browser};
use crate::support::{loopback_network, temp_dir, wait_until};

/// A name that is also HTML, and that breaks a URL unless it is encoded.
const NAME: &str = "<img src=x> 100%?#é";

#[test]
fn keys_are_browsed_edited_and_deleted() {
    let Some(mut browser) = browser() else { return };
    let folder = temp_dir();
    let (daemon, _) = Daemon::start(loopback_network(), 1, folder.path(), &["--voters", "1"]);
    let page = &mut browser;
    page.open_address(&format!("http://{}:8080/", daemon.ip));
    click(page, "#sections a:last-child");
    expect(page, "#key-list", "There are no keys yet.");
    expect(page, "#voter-rows", "host1\nleader");

    create_and_edit(page);
    type_while_saving(page);
    leave_an_edit(page);
    edit_binary_values(page);
    refuse_unreadable_names(page);
    lose_responses(page);
    page.resize(360, 740);
    delete_a_lock(page);
    // The browser also logs each response with status 404 or 409.
    let mut problems = page.problems();
    problems.retain(|problem| problem["params"]["entry"]["source"] != "network");
    assert_eq!(problems, Vec::<Value>::new());
}

fn create_and_edit(page: &mut Browser) {
    let path = "kv/app/%3Cimg%20src=x%3E%20100%25%3F%23%C3%A9";
    let create = |page: &mut Browser, value| {
        click(page, "#key-new");
        wait_until("the name can be typed", || page.evaluate("document.activeElement.id") == "key-name");
        type_into(page, "#key-name", &format!("app/{NAME}"));
        type_into(page, "#key-value", value);
        click(page, "#key-save");
    };
    create(page, "<img src=x>\n€");
    expect(page, "#key-outcome", "Saved.");
    expect(page, "#key-rows", NAME);
    assert_eq!(call(page, "GET", &format!("{path}?raw"), "null"), "<img src=x>\n€");
    assert_eq!(page.evaluate("document.querySelector('img')"), Value::Null);
    create(page, "again");
    expect(page, "#key-outcome", "already exists");

    click(page, "#key-up");
    click(page, "#key-rows .folder");
    click(page, "#key-rows a:not(.folder)");
    expect_value(page, "<img src=x>\n€");
    call(page, "PUT", path, "'theirs'");
    expect_value(page, "theirs");
    // `/` and `1` are keyboard shortcuts in the cluster section, but must not act as shortcuts here.
    type_into(page, "#key-value", "mine");
    page.press("/");
    page.press("1");
    call(page, "PUT", path, "'theirs again'");
    click(page, "#key-save");
    expect(page, "#key-outcome", "Nothing was changed: this key has changed");
    expect(page, "#key-theirs", "theirs again");
    expect_value(page, "mine/1");
    click(page, "#key-reload");
    expect_value(page, "theirs again");
}

/// The response to a save is held back while the user goes on typing.
fn type_while_saving(page: &mut Browser) {
    page.evaluate(
        "const real = fetch; window.fetch = async (url, options) => { const response = await real(url, options); \
         if (options.body?.includes?.('\"cas\"')) await window.held; return response; }",
    );
    let hold = "window.held = new Promise((resolve) => (window.release = resolve)); null";
    page.evaluate("location.hash = '#new-key/draft'");
    expect_value(page, "");
    for (saved, typed) in [("one", "one more"), ("two", "two more")] {
        page.evaluate(hold);
        type_into(page, "#key-value", saved);
        page.evaluate("document.querySelector('#editor').requestSubmit()");
        wait_until("the value is stored", || call(page, "GET", "kv/draft?raw", "null") == saved);
        page.write(" more");
        page.evaluate("release()");
        expect(page, "#key-outcome", "not stored yet");
        expect_value(page, typed);
        assert_eq!(page.evaluate("document.activeElement.id"), "key-value");
    }
    click(page, "#key-save");
    expect(page, "#key-outcome", "Saved.");
    assert_eq!(call(page, "GET", "kv/draft?raw", "null"), "two more");
    call(page, "PUT", "kv/draft", "'theirs'");
    expect_value(page, "theirs");
    assert_eq!(page.text("#key-outcome"), "");
}

fn leave_an_edit(page: &mut Browser) {
    let asks_before_leaving = "!dispatchEvent(new Event('beforeunload', { cancelable: true }))";
    type_into(page, "#key-value", "kept");
    click(page, "#sections a:first-child");
    wait_until("the editor is closed", || page.evaluate("document.querySelector('#keys').hidden") == true);
    assert_eq!(page.evaluate(asks_before_leaving), true);
    click(page, "#sections a:last-child");
    click(page, "#key-drafts a[href='#key/draft']");
    expect_value(page, "kept");
    click(page, "#key-save");
    expect(page, "#key-outcome", "Saved.");
    // This is the key that could not be created.
    click(page, "#key-drafts a");
    expect_value(page, "again");
    click(page, "#key-reload");
    expect_value(page, "");
    assert_eq!(page.evaluate(asks_before_leaving), false);
}

fn edit_binary_values(page: &mut Browser) {
    // Invalid UTF-8, a carriage return, and a byte order mark.
    for (key, bytes, shown, stored) in [
        ("a", "255, 97", "/2E=", "/2E="),
        ("b", "13, 10", "DQo=", "DQo="),
        ("c", "239, 187, 191", "\u{feff}", "77u/"),
    ] {
        call(page, "PUT", &format!("kv/{key}?flags={}", u64::MAX), &format!("new Uint8Array([{bytes}])"));
        page.evaluate(&format!("location.hash = '#key/{key}'"));
        expect_value(page, shown);
        click(page, "#key-save");
        expect(page, "#key-outcome", "Saved.");
        let entry = &call(page, "GET", &format!("kv/{key}"), "null");
        let entry: Value = serde_json::from_str(entry).expect("JSON");
        assert_eq!((&entry[0]["Value"], &entry[0]["Flags"]), (&json!(stored), &json!(u64::MAX)));
    }
    page.evaluate("location.hash = '#key/a'");
    expect_value(page, "/2E=");
    type_into(page, "#key-value", "no base64!");
    click(page, "#key-save");
    expect(page, "#key-outcome", "is not base64");
}

fn refuse_unreadable_names(page: &mut Browser) {
    page.evaluate("location.hash = '#new-key/'");
    expect_value(page, "");
    let keys = call(page, "GET", "kv/?keys", "null");
    for name in ["/lead", "a//b", "a/../b", "."] {
        type_into(page, "#key-name", name);
        click(page, "#key-save");
        expect(page, "#key-outcome", "Choose another name");
    }
    assert_eq!(call(page, "GET", "kv/?keys", "null"), keys);
    type_into(page, "#key-name", "..hidden");
    click(page, "#key-save");
    expect(page, "#key-outcome", "Saved.");
    type_into(page, "#prefix", "..");
    wait_until("only that key is listed", || page.text("#key-rows").trim() == "..hidden");
}

/// Changes take effect, but their responses are lost. While `window.cut` is set, so are those of reads.
fn lose_responses(page: &mut Browser) {
    page.evaluate(
        "{ const real = fetch; window.fetch = async (url, options) => { const response = await real(url, options); \
         if (window.cut && url === 'v1/txn') throw new TypeError('lost'); return response; } }",
    );
    let in_doubt = |page: &mut Browser, button| {
        page.evaluate("window.cut = true");
        click(page, button);
        expect(page, "#key-outcome", "Your change may still take effect");
    };
    page.evaluate("location.hash = '#new-key/lost'");
    wait_until("the editor is open", || page.evaluate("document.querySelector('#key-name').value") == "lost");
    type_into(page, "#key-value", "one");
    in_doubt(page, "#key-save");
    page.evaluate("window.cut = false");
    expect(page, "#key-outcome", "Saved.");

    // The second save has an index that the first one has made stale.
    type_into(page, "#key-value", "two");
    in_doubt(page, "#key-save");
    type_into(page, "#key-value", "three");
    expect(page, "#key-outcome", "An earlier change may still take effect");
    page.evaluate("window.cut = false; document.querySelector('#editor').requestSubmit()");
    expect(page, "#key-outcome", "Saved.");
    assert_eq!(call(page, "GET", "kv/lost?raw", "null"), "three");

    type_into(page, "#key-value", "four");
    in_doubt(page, "#key-save");
    call(page, "PUT", "kv/lost", "'theirs'");
    page.evaluate("window.cut = false");
    expect(page, "#key-outcome", "Your change is not what is stored now");
    expect(page, "#key-theirs", "theirs");
    click(page, "#key-reload");
    expect_value(page, "theirs");

    // The same value is no conflict, whichever request has stored it.
    type_into(page, "#key-value", "same");
    call(page, "PUT", "kv/lost", "'same'");
    click(page, "#key-save");
    expect(page, "#key-outcome", "Saved.");

    click(page, "#key-delete");
    in_doubt(page, "#key-really");
    page.evaluate("window.cut = false");
    expect(page, "#key-facts", "This key does not exist");
    assert_eq!(page.text("#key-outcome"), "");
}

#[test]
fn a_save_without_a_quorum_succeeds_once_the_quorum_is_back() {
    let Some(mut browser) = browser() else { return };
    let (network, folder, page) = (loopback_network(), temp_dir(), &mut browser);
    let (first, line) = Daemon::start(network, 1, folder.path(), &["--voters", "2"]);
    let join = line.split_whitespace().skip_while(|word| *word != "--join");
    let (second, _) =
        Daemon::start(network, 2, folder.path(), &join.chain(["--voters", "2"]).collect::<Vec<_>>());
    page.open_address(&format!("http://{}:8080/#key/a", first.ip));
    wait_until("there is a quorum", || call(page, "PUT", "kv/a", "'old'") == "true");
    expect_value(page, "old");
    type_into(page, "#key-value", "new");
    second.process.signal(Signal::STOP);
    click(page, "#key-save");
    expect(page, "#key-outcome", "No cluster leader");
    second.process.signal(Signal::CONT);
    wait_until("the quorum is back", || call(page, "PUT", "kv/b", "null") == "true");
    click(page, "#key-save");
    expect(page, "#key-outcome", "Saved.");
    assert_eq!(call(page, "GET", "kv/a?raw", "null"), "new");
}

fn delete_a_lock(page: &mut Browser) {
    let session = call(page, "PUT", "session/create", &format!("JSON.stringify({{ Name: {NAME:?} }})"));
    let session: Value = serde_json::from_str(&session).expect("JSON");
    let id = session["ID"].as_str().expect("an id");
    call(page, "PUT", &format!("kv/jobs/lock?acquire={id}"), "null");
    click(page, "#key-close");
    type_into(page, "#prefix", "jobs/l");
    expect(page, "#key-rows", "lock");
    click(page, "#key-rows a");
    expect(page, "#key-facts", id);
    expect(page, "#key-facts", NAME);
    click(page, "#key-delete");
    expect(page, "#key-question", "Delete jobs/lock? Its holder will lose the lock.");
    assert_eq!(page.evaluate("document.documentElement.scrollWidth <= innerWidth"), true);
    click(page, "#key-keep");
    assert_ne!(call(page, "GET", "kv/jobs/lock", "null"), "");
    click(page, "#key-delete");
    click(page, "#key-really");
    expect(page, "#key-list", "No key has this prefix.");
    assert_eq!(call(page, "GET", "kv/jobs/lock", "null"), "");
}

#[test]
fn the_page_says_why_keys_are_unavailable() {
    let Some(mut browser) = browser() else { return };
    let (network, folder, page) = (loopback_network(), temp_dir(), &mut browser);
    let (lonely, _) = Daemon::start(network, 1, folder.path(), &["--voters", "3"]);
    let (plain, _) = Daemon::start(network, 2, folder.path(), &["--token", "right"]);
    page.open_address(&format!("http://{}:8080/#keys/", lonely.ip));
    expect(page, "#refusal", "No cluster leader: the group needs 3 daemons");
    expect(page, "#problems a", "voters");
    page.open_address(&format!("http://{}:8080/#keys/", plain.ip));
    expect(page, "#refusal", "--voters 1");
    assert_eq!(page.text("#token-form"), "");

    // Behind a proxy, the browser does not count as the daemon's owner.
    page.add_header("x-forwarded-for", "192.0.2.1");
    page.open_address(&format!("http://{}:8080/", lonely.ip));
    expect(page, "#refusal", "--admit-all");
    assert!(!page.text("body").contains("host1"));
    page.open_address(&format!("http://{}:8080/#keys/", plain.ip));
    expect(page, "#refusal", "This needs a token");
    for (token, text) in [("wrong", "does not accept this token"), ("right", "--voters 1")] {
        type_into(page, "#token", token);
        click(page, "#token-form button");
        expect(page, "#refusal", text);
    }
}

#[test]
fn with_acls_the_page_shows_what_its_token_may_read() {
    let Some(mut browser) = browser() else { return };
    let (folder, page) = (temp_dir(), &mut browser);
    let files = folder.path().join("consul.d");
    for (name, text) in [
        ("acl.hcl", r#"acl { enabled = true default_policy = "deny" tokens { master = "root" } }"#),
        ("services.hcl", r#"service { name = "web" } service { name = "vault" }"#),
        ("policies/web.hcl", r#"node_prefix "" { policy = "read" } service "web" { policy = "read" }"#),
        ("policies/keys.hcl", r#"key_prefix "web/" { policy = "read" }"#),
        ("tokens/web.hcl", r#"secret_id = "web" policies = ["web", "keys"]"#),
    ] {
        std::fs::create_dir_all(files.join(name).parent().expect("a folder")).expect("created");
        std::fs::write(files.join(name), text).expect("written");
    }
    let flags = ["--voters", "1", "--services", files.to_str().expect("text")];
    let (daemon, _) = Daemon::start(loopback_network(), 1, folder.path(), &flags);
    let use_token = |page: &mut Browser, token| {
        type_into(page, "#token", token);
        click(page, "#token-form button");
    };
    page.open_address(&format!("http://{}:8080/", daemon.ip));
    expect(page, "#refusal", "This needs a token");
    use_token(page, "web");
    expect(page, "#service-rows", "web");
    assert!(!page.text("body").contains("vault"));

    page.evaluate("location.hash = '#key/web/port'");
    type_into(page, "#key-value", "80");
    click(page, "#key-save");
    expect(page, "#key-outcome", "needs a token with key:write");
    use_token(page, "root");
    click(page, "#key-save");
    expect(page, "#key-outcome", "Saved.");
    assert_eq!(call(page, "GET", "kv/web/port?raw&token=web", "null"), "80");
    click(page, "#sections a:first-child");
    expect(page, "#service-rows", "vault");
}

/// Sends a request as another client would. `body` is JavaScript.
fn call(page: &mut Browser, method: &str, path: &str, body: &str) -> String {
    let fetch =
        format!("fetch('/v1/{path}', {{ method: '{method}', body: {body} }}).then((it) => it.text())");
    page.evaluate(&fetch).as_str().expect("text").to_owned()
}

/// Waits until an element is visible, and clicks it.
fn click(page: &mut Browser, selector: &str) {
    let click = format!(
        "(it => it?.checkVisibility() && (it.focus(), it.click(), true))(document.querySelector({selector:?}))"
    );
    wait_until(selector, || page.evaluate(&click) == true);
}

fn type_into(page: &mut Browser, selector: &str, text: &str) {
    click(page, selector);
    page.evaluate("document.activeElement.select()");
    page.write(text);
}

#[track_caller]
fn expect(page: &mut Browser, selector: &str, text: &str) {
    wait_until(&format!("{selector} shows {text:?}"), || page.text(selector).contains(text));
}

#[track_caller]
fn expect_value(page: &mut Browser, value: &str) {
    let shown = "(it => it.checkVisibility() && it.value)(document.querySelector('#key-value'))";
    wait_until(&format!("the editor shows {value:?}"), || page.evaluate(shown) == value);
}
