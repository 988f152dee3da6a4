//! Tests the chat's web page: two users talk in two browsers, through two servers.

use serde_json::Value;

use crate::server::boxes::Boxes;
use crate::server::replicated::{MEMBERS, configuration_with, start};
use crate::support::browser::{Browser, browser};
use crate::support::{wait_for, wait_until};

const ATTRS: &str = r#", "clients": "127.0.0.1:0", "http": "127.0.0.1:0", "group_tag": "east", "password": {"memory_kib": 64, "passes": 1}"#;

/// Types into a field, and sends its form.
fn submit(browser: &mut Browser, field: &str, text: &str) {
    browser.evaluate(&format!("document.querySelector({field:?}).focus()"));
    browser.write(text);
    browser.evaluate(&format!("document.querySelector({field:?}).form.requestSubmit()"));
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
    for browser in [&mut ann, &mut bob] {
        assert_eq!(browser.problems(), Vec::<Value>::new());
    }
}
