//! Tests that the page shows, finds and exports all messages, and stores each only once.

use std::fs;

use serde_json::Value;

use super::{ATTRS, one_server, press, register, see, submit};
use crate::server::boxes::Boxes;
use crate::server::chat::client::{Client, texts};
use crate::server::replicated::{MEMBERS, configuration_with, start};
use crate::support::browser::{Browser, browser};
use crate::support::wait_until;

fn shown(page: &mut Browser) -> Value {
    page.evaluate("[...document.querySelectorAll('#messages .text')].map((row) => row.textContent)")
}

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
    Client::log_in(at.strip_prefix("ok ").expect("an address"), "ann", &[]).post_many("bob", 1..=150);
    see(&mut page, "#conversations", "150");
    wait_until("the pages are on disk", || {
        let status = boxes.control_session(0).status();
        status["agents"]
            .as_array()
            .expect("a list")
            .iter()
            .any(|it| it["counters"]["pages_unwritten_bytes"] == 0)
    });
    page.load_after(|page| drop(page.evaluate("location.reload()")));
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
}

#[test]
fn a_message_whose_response_is_lost_in_a_crash_appears_once_after_it_is_sent_again() {
    let Some(mut page) = browser() else { return };
    let mut boxes = one_server();
    boxes.start(0, &[]);
    register(&boxes, 0, &mut page, "ann");
    submit(&mut page, "#open-name", "ann");
    see(&mut page, "#name", "ann");
    // The server stores the message, but neither its response nor its event reaches the page.
    let lose = "const real = fetch; fetch = (...all) => real(...all).then(() => Promise.reject(new Error()))";
    page.evaluate(&format!("{lose}; MessageEvent.prototype.__defineGetter__('data', () => 'null')"));
    submit(&mut page, "#text", "only once");
    see(&mut page, "#messages", "Send again");
    page.evaluate("fetch = real");
    boxes.kill(0);
    see(&mut page, "#remark", "The chat is unreachable");
    page.load_after(|_| boxes.start(0, &[]));
    wait_until("the stored and the unsent copy are shown", || shown(&mut page)[1].is_string());
    press(&mut page, ".failed button");
    wait_until("it is sent", || page.evaluate("document.querySelector('.pending') === null") == true);
    assert_eq!(shown(&mut page), Value::from(["only once"]));
}
