//! Tests the status page of a box in a real browser.

use rustix::process::Signal;
use serde_json::Value;

use crate::server::boxes::Boxes;
use crate::support::browser::browser;
use crate::support::{free_ports, wait_until};

/// A store on three boxes with one log.
const STORE: &str = r#"
    "a": {"type": "kvs", "box": "{0}", "attrs": {"log": {"members": ["a", "b", "c"]}}},
    "b": {"type": "kvs", "box": "{1}", "attrs": {"log": {"members": ["a", "b", "c"]}}},
    "c": {"type": "kvs", "box": "{2}", "attrs": {"log": {"members": ["a", "b", "c"]}}}"#;

#[test]
fn the_page_reports_problems_and_their_recovery() {
    let Some(mut browser) = browser() else { return };
    let (_, port) = free_ports(3);
    let mut boxes = Boxes::with(3, STORE, |id| format!(r#", "http": "127.0.0.1:{}""#, port + id));
    (0..3).for_each(|id| boxes.start(id, &[]));
    let page = format!("http://127.0.0.1:{port}/");
    wait_until("the page is there", || {
        browser.open_address(&page);
        browser.evaluate("document.getElementById('verdict') !== null") == Value::Bool(true)
    });
    wait_until("all is well", || {
        browser.text("#verdict").starts_with("All is well") && browser.text("#logs").contains(" leads")
    });
    let metrics = browser.evaluate("fetch('/metrics').then((answer) => answer.text())");
    assert!(
        metrics.as_str().expect("text").contains("\novid_log_leader_known{agent=\"a\",type=\"kvs\"} 1\n")
    );
    assert_eq!(browser.problems(), Vec::<Value>::new());

    // The observer sees every state of the page, however slowly this test asks.
    browser.evaluate(
        "window.wrong = []; new MutationObserver(() => {
            const [boxes, logs] = ['boxes', 'logs'].map((id) => document.getElementById(id).textContent);
            const isStale = document.documentElement.classList.contains('stale');
            if ((boxes.includes('silent') || isStale) && logs.includes('survives 1')) wrong.push(logs);
        }).observe(document.documentElement, {subtree: true, childList: true, attributes: true}); 0",
    );
    for (frozen, selector, sign) in [([1, 2], "#logs", "no leader"), ([0, 1], "#lost", "No connection")] {
        wait_until("a failure is tolerated", || browser.text("#logs").contains("survives 1 more failure"));
        for id in frozen {
            boxes.process(id).signal(Signal::STOP);
        }
        wait_until(sign, || browser.text(selector).contains(sign));
        assert!(!browser.text("#logs").contains("survives 1"));
        assert_eq!(browser.evaluate("wrong"), serde_json::json!([]));
        for id in frozen {
            boxes.process(id).signal(Signal::CONT);
        }
    }

    boxes.kill(2);
    wait_until("the box is reported as missing", || {
        let verdict = browser.text("#verdict");
        verdict.contains("absent for") && verdict.contains("Agents: c.")
    });
    assert!(browser.text("#verdict").contains("survives fewer failures"));
    boxes.kill(1);
    let lost = "a has lost the majority of its voters, so writes fail";
    wait_until(lost, || browser.text("#verdict").contains(lost));
    assert!(!browser.text("#main").contains("survives"));
    let terminal = boxes.ovid("grid status grid.json").stdout;
    assert!(terminal.contains(lost) && !terminal.contains("survives"), "{terminal}");
    (1..3).for_each(|id| boxes.start(id, &[]));
    wait_until("everything has recovered", || browser.text("#verdict").starts_with("All is well"));

    // On a busy machine, a slow response counts as a lost connection for a moment.
    wait_until("the page reports no lost connection", || browser.text("#lost").is_empty());
    boxes.kill(0);
    wait_until("the page has lost its box", || {
        browser.text("#lost").starts_with("No connection to this box since")
    });
    boxes.start(0, &[]);
    wait_until("the page keeps updating", || {
        browser.text("#lost").is_empty() && browser.text("#connection") == "live"
    });
}
