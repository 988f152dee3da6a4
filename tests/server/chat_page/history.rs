//! Tests that the page shows, finds and exports all messages.

use std::fs;

use serde_json::Value;

use super::{ATTRS, press, register, reload, see, shown};
use crate::server::boxes::Boxes;
use crate::server::chat::client::{Client, texts};
use crate::server::replicated::{MEMBERS, configuration_with, start};
use crate::support::browser::{Browser, browser};
use crate::support::wait_until;

/// Presses a button that loads more messages, until the page hides it.
fn load_all(page: &mut Browser, button: &str) -> Value {
    wait_until("all messages are loaded", || {
        let click =
            format!("((button) => (button.hidden || button.click()))(document.querySelector({button:?}))");
        shown(page)[0].is_string() && page.evaluate(&click) == true
    });
    shown(page)
}

#[test]
fn all_messages_can_be_scrolled_to_found_and_exported_after_a_snapshot() {
    let Some(mut page) = browser() else { return };
    let mut boxes = Boxes::new(3, &configuration_with("messenger", ATTRS, ""));
    start(&mut boxes, &MEMBERS);
    register(&boxes, 0, &mut page, "bob");
    let at = boxes.attach(0, "s0").ask("clients");
    let mut ann = Client::log_in(at.strip_prefix("ok ").expect("an address"), "ann", &[]);
    ann.post_many("bob", 1..=150);
    see(&mut page, "#conversations", "150");
    wait_until("the pages are on disk", || {
        let status = boxes.control_session(0).status();
        status["agents"]
            .as_array()
            .expect("a list")
            .iter()
            .any(|it| it["counters"]["pages_unwritten_bytes"] == 0)
    });
    reload(&mut page);
    press(&mut page, "#conversations a");
    assert_eq!(load_all(&mut page, "#earlier"), Value::from(texts(1..=150)));

    page.evaluate("location.hash = '?message'");
    see(&mut page, "#topic", "There may be more matches");
    assert_eq!(load_all(&mut page, "#more"), Value::from(texts((1..=150).rev())));

    see(&mut page, "#export", "Export");
    let export = page.evaluate("fetch(document.querySelector('#export').href).then((it) => it.text())");
    fs::write(boxes.folder().join("bob.jsonl"), export.as_str().expect("text")).expect("written");
    let import = "chat import bob.jsonl --nodes grid.json --dry-run --rename bob=rob";
    boxes.ovid(import).fails(2, &["pass --user NAME"]);
    assert!(boxes.ovid(&format!("{import} --user bob")).ok().contains("conversations: 1, messages: 150"));

    read_on_from_search_results(&mut page, &mut ann);
    repeat_and_mistype_searches(&mut page, &mut ann);
}

fn search(page: &mut Browser, words: &str) {
    page.evaluate("document.querySelector('#search').select()");
    page.write(words);
    page.press("Enter");
}

fn open_result(page: &mut Browser, text: &str) {
    search(page, text);
    see(page, "#name", text);
    press(page, "#messages li:last-child .place");
    see(page, ".found", text);
}

fn read_on_from_search_results(page: &mut Browser, ann: &mut Client) {
    // All messages after this result are loaded, but the end is out of view.
    open_result(page, "message 128");
    assert_eq!(page.text("#later"), "");
    page.evaluate("document.querySelector('#scroll').scrollTop = 0");
    ann.post_all("bob", [151]);
    see(page, "#messages", "message 151");
    see(page, "#conversations .count", "1");
    page.evaluate("document.querySelector('#scroll').scrollTop = 1e6");
    wait_until("the message is read", || page.text("#conversations .count").is_empty());

    open_result(page, "message 20");
    assert_eq!(page.text("#earlier"), "");
    ann.post_all("bob", [152]);
    see(page, "#newest", "1 unread");
    see(page, "#conversations .count", "1");
    assert_eq!(load_all(page, "#later"), Value::from(texts(1..=152)));
    press(page, "#newest");
    ann.post_all("bob", [153]);
    see(page, "#messages", "message 153");
    assert_eq!(page.text("#newest") + &page.text("#conversations .count"), "");
}

fn repeat_and_mistype_searches(page: &mut Browser, ann: &mut Client) {
    search(page, "154");
    see(page, "#empty", "No message has all these words");
    ann.post_all("bob", [154]);
    page.press("Enter");
    see(page, "#messages", "message 154");

    search(page, "a b c d e f g h i j k");
    see(page, "#empty", "a search must have 1 to 10 words, but this one has 11");

    page.evaluate("location.hash = '100%'");
    reload(page);
    see(page, "#name", "100%");
    see(page, "#conversations", "ann");
    assert_eq!(page.text("#remark"), "");
}
