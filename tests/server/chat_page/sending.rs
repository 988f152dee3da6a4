//! Tests that the page stores and shows each message once and in order, and tells the truth about its state.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{ATTRS, lose_responses, one_server, press, register, reload, see, see_sent, shown, submit};
use crate::server::boxes::Boxes;
use crate::server::replicated::{MEMBERS, configuration_with, start};
use crate::support::browser::browser;

#[test]
fn messages_that_wait_for_frozen_servers_show_once_and_are_never_called_not_sent() {
    let Some(mut page) = browser() else { return };
    let mut boxes = Boxes::new(3, &configuration_with("messenger", ATTRS, ""));
    start(&mut boxes, &MEMBERS);
    register(&boxes, 0, &mut page, "ann");
    submit(&mut page, "#open-name", "ann");
    see(&mut page, "#empty", "Nobody has written");
    submit(&mut page, "#text", "ok");
    see_sent(&mut page, &["ok"]);

    let signal = |signal| [1, 2].into_iter().for_each(|id| boxes.process(id).signal(signal));
    signal(Signal::STOP);
    // Equal texts must not be taken for copies of each other.
    let all = ["ok", "ok", "two", "ok"];
    for text in &all[1..] {
        submit(&mut page, "#text", text);
    }
    reload(&mut page);
    // The page shows its outbox before it has loaded the history.
    see(&mut page, "#messages li:not(.pending) .text", "ok");
    see(&mut page, ".unconfirmed", "Not confirmed yet");
    see(&mut page, ".queued", "Waiting for your earlier message");
    assert_eq!((shown(&mut page), page.text(".failed")), (Value::from(all), String::new()));

    signal(Signal::CONT);
    see_sent(&mut page, &all);
    reload(&mut page);
    see_sent(&mut page, &all);
}

#[test]
fn failed_messages_arrive_once_and_in_order_or_the_page_says_so() {
    let Some(mut page) = browser() else { return };
    let mut boxes = one_server();
    boxes.start(0, &[]);
    register(&boxes, 0, &mut page, "ann");
    submit(&mut page, "#open-name", "bob");
    see(&mut page, "#empty", "Nobody has written");

    // A refusal is final, so it does not hold up later messages.
    submit(&mut page, "#text", "one");
    see(&mut page, ".failed", "Not sent");
    let bob = json!({ "nick": "bob", "password": "open sesame", "register": true });
    page.evaluate(&format!(
        "fetch('v1/session', {{ method: 'POST', credentials: 'omit',
            headers: {{ 'content-type': 'application/json' }}, body: JSON.stringify({bob}) }})"
    ));
    submit(&mut page, "#text", "two");
    see(&mut page, ".failed", "it arrives after your later messages");
    press(&mut page, ".failed button");
    see_sent(&mut page, &["two", "one"]);

    // The network fails for one message, but would carry the next.
    page.evaluate(
        "window.direct = fetch;
        fetch = (path, options) => options.body?.includes('three') ? Promise.reject() : direct(path, options)",
    );
    submit(&mut page, "#text", "three");
    see(&mut page, ".unconfirmed", "no connection");
    submit(&mut page, "#text", "four");
    page.evaluate("fetch = direct");
    see_sent(&mut page, &["two", "one", "three", "four"]);

    lose_responses(&mut page);
    submit(&mut page, "#text", "five");
    see(&mut page, ".unconfirmed", "no connection");
    boxes.kill(0);
    see(&mut page, "#remark", "The chat is unreachable");
    page.evaluate("fetch = direct");
    page.load_after(|_| boxes.start(0, &[]));
    see_sent(&mut page, &["two", "one", "three", "four", "five"]);
}
