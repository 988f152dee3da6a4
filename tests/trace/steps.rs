//! Tests the page of `ovid sim NAME --serve` in a real browser, by stepping through a run and dropping a
//! message.

use crate::support::browser::browser;
use crate::support::{Console, ovid};

#[test]
fn a_user_can_step_through_a_run_and_drop_a_message() {
    let Some(mut browser) = browser() else { return };
    let (_server, mut console) = Console::start(&mut ovid(&["sim", "paxos", "--serve", "127.0.0.1:0"]));
    browser.open_address(
        console.line().split(' ').find(|word| word.starts_with("http://")).expect("an address"),
    );
    assert!(browser.text("#step-where").starts_with("1 of "));

    // Step forward until a leader has sent its prepare requests, then step back and forward once.
    let asks = "document.querySelector('#under-way').innerText.includes('P1a')";
    for _ in 0..50 {
        if browser.evaluate(asks) == true {
            break;
        }
        browser.press("ArrowRight");
    }
    let here = browser.text("#step-where");
    let states = browser.text("#states");
    assert!(states.contains("phase 1, ballot 1."), "{states}");
    browser.press("ArrowLeft");
    assert_ne!(browser.text("#states"), states);
    browser.press("ArrowRight");
    assert_eq!((browser.text("#step-where"), browser.text("#states")), (here.clone(), states.clone()));

    // The edited run stays at the same step, and the message is dropped.
    browser.press_and_load("x");
    let number = |where_: &str| where_.split(' ').next().map(str::to_owned);
    assert_eq!(number(&browser.text("#step-where")), number(&here));
    assert_eq!(browser.text("#states"), states);
    assert!(browser.text("#under-way").contains("you dropped it"));
    assert!(browser.text("#edits").contains("dropped"));
    browser.evaluate("document.querySelector('#fates details').open = true");
    let script = browser.text("#script-command");
    assert!(
        script.contains("1 dropped\n") && script.contains("\novid sim paxos --serve 127.0.0.1:"),
        "{script}"
    );
    let query = browser.evaluate("location.search");
    assert!(script.contains(query.as_str().expect("text")), "{script}");
    browser.evaluate("Object.assign(document.querySelector('[name=seed]'), { value: '' }).focus()");
    for key in ["1", "0"] {
        browser.press(key);
    }
    assert_eq!(browser.evaluate("document.activeElement.value"), "10");
    browser.evaluate("document.activeElement.blur()");
    browser.press("End");
    assert!(browser.text("#summary").contains("1 message that never arrived"));

    browser.press_and_load("u");
    assert!(!browser.text("#summary").contains("never arrived"));
    assert_eq!(browser.problems(), Vec::<serde_json::Value>::new());
}
