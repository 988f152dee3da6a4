//! Tests how logins begin and end on the page, and that the server logs none of their secrets.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use serde_json::json;

use super::{ATTRS, call, one_server, press, register, see, submit};
use crate::server::boxes::Boxes;
use crate::support::browser::{Browser, browser};
use crate::support::{free_ports, localhost, wait_until};

#[test]
fn a_double_click_logs_in_once_and_invalid_names_are_refused() {
    let Some(mut page) = browser() else { return };
    let mut boxes = one_server();
    boxes.start(0, &[]);
    register(&boxes, 0, &mut page, "ann");
    page.load_after(|page| press(page, "#exit"));
    see(&mut page, "#enter", "You are logged out");
    page.evaluate(
        "document.querySelector('#nick').value = '..'; document.querySelector('#register').checked = true",
    );
    // A refusal makes the page ask for the chat's rules again. Once it shows, the next click must count.
    page.evaluate(
        "const direct = fetch, pause = () => new Promise((resolve) => setTimeout(resolve, 500));
        fetch = async (path, options) => (path === 'v1/service' && await pause(), direct(path, options))",
    );
    submit(&mut page, "#password", "open sesame");
    see(&mut page, "#enter-error", "a name cannot be . or ..");
    page.evaluate("document.querySelector('#nick').value = 'carol@example.com'");
    press(&mut page, "#enter .main");
    see(&mut page, "#enter-error", "a name must have 1 to 64 letters");

    page.evaluate("document.querySelector('#nick').value = 'bob'");
    let count = "window.logins = 0; const real = fetch;
        fetch = (path, options) => (logins += path === 'v1/session', real(path, options))";
    page.evaluate(&format!("{count}; [1, 2].forEach(() => document.querySelector('#enter .main').click())"));
    see(&mut page, "#own", "bob");
    assert_eq!(page.evaluate("logins"), 1);
}

#[test]
fn a_user_who_closes_the_browser_goes_offline() {
    let (Some(mut ann), Some(mut bob)) = (browser(), browser()) else { return };
    let mut boxes = one_server();
    boxes.start(0, &[]);
    register(&boxes, 0, &mut ann, "ann");
    register(&boxes, 0, &mut bob, "bob");
    assert_eq!(call(&mut ann, "POST", "people/bob/messages", &json!({ "text": "bye" })), 201);
    let presence = |bob: &mut Browser| bob.evaluate("document.querySelector('#conversations a')?.title");
    wait_until("ann is online", || presence(&mut bob) == "online");
    drop(ann);
    wait_until("ann is offline", || presence(&mut bob) == "offline");
}

#[test]
fn no_password_token_or_secret_is_logged_at_the_highest_level() {
    let Some(mut page) = browser() else { return };
    let irc = localhost(free_ports(1).0);
    let attrs = format!(r#"{{"log": "local", "irc": "{irc}", "secret": "SECRET-1"{ATTRS}}}"#);
    let mut boxes =
        Boxes::new(1, &format!(r#""s0": {{"type": "messenger", "box": "{{0}}", "attrs": {attrs}}}"#));
    boxes.start(0, &["-vvv"]);
    register(&boxes, 0, &mut page, "ann");
    let code = boxes.ovid("chat admin --nodes grid.json invite").ok();
    let mut reset = String::new();
    page.load_after(|_| reset = boxes.ovid("chat admin --nodes grid.json reset-password ann").ok());

    let mut client = TcpStream::connect(irc).expect("it listens");
    let lines = format!(
        "PASS invite:{}:SECRET-2\nNICK bob\nUSER bob 0 * :x\nPASSWORD SECRET-2 :SECRET-3\n",
        code.trim()
    );
    client.write_all(lines.as_bytes()).expect("sent");
    assert!(BufReader::new(client).lines().any(|line| line.expect("a line").contains("password is changed")));

    see(&mut page, "#enter", "Password");
    assert_eq!(call(&mut page, "POST", "session", &json!({ "nick": "bob", "password": "SECRET-4" })), 403);
    let log_in = "fetch('v1/session', { method: 'POST', headers: { 'content-type': 'application/json' },
        body: JSON.stringify({ nick: 'bob', password: 'SECRET-3' }) }).then((it) => it.json())";
    let token = page.evaluate(log_in)["token"].take();
    assert_eq!(call(&mut page, "DELETE", "session", &json!({})), 204);
    let log = boxes.stderr_of(0);
    assert!(log.contains("reactor: read"), "{log}");
    for secret in ["SECRET", "sesame", "argon2", code.trim(), reset.trim(), token.as_str().expect("a token")]
    {
        assert!(!log.contains(secret), "{secret}: {log}");
    }
}
