use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ovid_agent::{HttpRequest, HttpResponse};
use serde_json::Value;

use super::*;
use crate::daemon::gossiperl::rest::{Access, Output, Overlays, is_route};

const VALID: &str = r#"{"ip": "0.0.0.0", "port": 6666, "rack_name": "dev_rack1",
    "racks": {"dev_rack1": ["127.0.0.1"]}, "symmetric_key": "v3JElaRswYgxOt4b"}"#;

struct Api(Overlays);

impl Api {
    fn new() -> Self {
        let user = |name: &str| Some((name.to_owned(), "pass:word".to_owned()));
        let access = Access { rest_user: user("rest"), superuser: user("super"), has_file: true };
        Self(Overlays::new(access, host(1)))
    }

    fn ask(&mut self, method: &str, path: &str, credentials: &str, body: &str) -> (u16, Value) {
        let answer = self.answer(method, path, credentials, body);
        (answer.status, answer.read().unwrap_or_default())
    }

    /// `credentials` is either a token or `name:password`.
    fn answer(&mut self, method: &str, path: &str, credentials: &str, body: &str) -> HttpResponse {
        let request = HttpRequest::new(method, path).with_body(body.to_owned());
        assert!(is_route(&request));
        let request = match credentials {
            "" => request,
            pair if pair.contains(':') => {
                request.with_header("authorization", format!("Basic {}", STANDARD.encode(pair)))
            }
            token => request.with_header("x-session-token", token),
        };
        self.0.rest(after(5), &request)
    }

    fn add(&mut self) -> String {
        let (status, answer) = self.ask("POST", "/overlays/test", "rest:pass:word", VALID);
        assert_eq!((status, &answer["overlays"]), (201, &json!(["test"])));
        answer["token"].as_str().unwrap().to_owned()
    }

    fn outputs(&mut self) -> Vec<Output> {
        std::iter::from_fn(|| self.0.next_output()).collect()
    }
}

#[test]
fn overlays_are_added_listed_and_removed_by_authorised_users() {
    let mut api = Api::new();
    let refused = api.answer("POST", "/overlays/test", "", VALID);
    assert_eq!(refused.status, 401);
    assert!(refused.header("www-authenticate").is_some_and(|challenge| challenge.starts_with("Basic ")));
    assert_eq!(api.ask("POST", "/overlays/test", "super:pass:word", VALID).0, 401);

    let added = api.answer("POST", "/overlays/test", "rest:pass:word", VALID);
    let answer: Value = added.read().unwrap();
    let token = added.header("x-session-token").unwrap().to_owned();
    assert_eq!(
        (added.status, &answer["operation"], &answer["token"]),
        (201, &json!("add_overlay"), &json!(token))
    );
    assert_eq!(answer["timestamp"], 1_700_000_005);
    assert!(matches!(&*api.outputs(), [Output::Open { overlay, .. }, Output::Save] if overlay == "test"));

    assert_eq!(api.ask("POST", "/overlays/test", "rest:pass:word", VALID).0, 409);
    assert_eq!(api.ask("GET", "/overlays", "rest:pass:word", "").1["overlays"], json!(["test"]));
    assert_eq!(api.ask("GET", "/tokens", "super:pass:word", "").1["tokens"], json!([{"test": token}]));
    assert_eq!(api.ask("GET", "/tokens", "rest:pass:word", "").0, 401);
    assert_eq!(api.ask("DELETE", "/overlays/test", "wrong", "").0, 401);
    assert_eq!(api.ask("DELETE", "/overlays/test", &format!("test:{token}"), "").0, 202);
    assert!(api.outputs().contains(&Output::Close { overlay: "test".to_owned() }));
    assert_eq!(api.ask("GET", "/configuration/test", &token, "").0, 404);
}

#[test]
fn each_error_has_its_status() {
    let mut api = Api::new();
    let token = api.add();
    for (method, path, body, status) in [
        ("PATCH", "/overlays/test", "", 405),
        ("POST", "/membership/test", "", 405),
        ("GET", "/membership/test/more", "", 404),
        ("GET", "/membership/other", "", 404),
        ("GET", "/statistics/test/2h", "", 412),
        ("PUT", "/overlays/test", "{", 400),
        ("PUT", "/overlays/test", "[]", 400),
        ("PUT", "/overlays/test", r#"{"max_quarantined": 1, "max_quarantined": 2}"#, 409),
        ("PUT", "/overlays/test", r#"{"colour": 1}"#, 409),
        ("PUT", "/overlays/test", r#"{"rack_name": "elsewhere"}"#, 412),
        ("PUT", "/overlays/test/port", "7000", 409),
        ("PUT", "/overlays/test/ip", "\"10.0.0.1\"", 409),
        ("PUT", "/overlays/test/gossip_round_every", "\"2\"", 409),
    ] {
        assert_eq!(api.ask(method, path, &token, body).0, status, "{method} {path} {body}");
    }
    let (status, answer) = api.ask("POST", "/overlays/more", "rest:pass:word", VALID);
    assert_eq!((status, &answer["error"]), (409, &json!("the port 6666 is used by the overlay test")));
}

#[test]
fn settings_are_changed_one_by_one_or_all_and_secrets_are_not_shown() {
    let mut api = Api::new();
    let token = api.add();
    api.outputs();
    let racks = r#"{"dev_rack1": ["192.168.0.1"]}"#;
    let (status, answer) = api.ask("PUT", "/overlays/test/racks", &token, racks);
    assert_eq!((status, &answer["property"]), (202, &json!("racks")));
    assert!(api.outputs().contains(&Output::Save));
    let (_, answer) = api.ask("GET", "/configuration/test", &token, "");
    let shown = &answer["configuration"];
    assert_eq!(
        (&shown["racks"], &shown["symmetric_key"]),
        (&json!({"dev_rack1": ["192.168.0.1"]}), &json!("protected"))
    );
    assert_eq!(api.ask("PUT", "/overlays/test", &token, &shown.to_string()).0, 200);
    assert_eq!(api.ask("GET", "/configuration/test", &token, "").1["configuration"], *shown);
}

#[test]
fn members_and_subscriptions_are_listed() {
    let mut api = Api::new();
    let token = api.add();
    let mut program = Program::new(1, "program", 7001);
    program.keys = Keyring::new("v3JElaRswYgxOt4b");
    let subscribe = program.subscribe(&["deployed"]).into();
    let packet = program.seal(&subscribe);
    assert!(api.0.datagram(after(4), "test", program.address, &packet));

    let (_, answer) = api.ask("GET", "/membership/test", &token, "");
    let expected = json!({"name": "program", "state": "reachable", "ip": "127.0.0.1", "port": 7001, "heartbeat": 1_700_000_004});
    assert_eq!((answer["membership"].as_array().unwrap().len(), &answer["membership"][1]), (2, &expected));
    let (_, answer) = api.ask("GET", "/subscriptions/test/", &token, "");
    assert_eq!(answer["subscriptions"][0]["event_type"], "deployed");
}

#[test]
fn ten_the_statistics_count_sent_and_received_messages() {
    let mut api = Api::new();
    let token = api.add();
    let mut program = Program::new(1, "program", 7001);
    program.keys = Keyring::new("v3JElaRswYgxOt4b");
    let digest = program.digest().into();
    let packet = program.seal(&digest);
    api.0.datagram(after(4), "test", program.address, &packet);
    api.0.datagram(after(4), "test", program.address, b"rubbish");
    for path in ["/statistics/test", "/statistics/test/1m"] {
        let (status, answer) = api.ask("GET", path, &token, "");
        let statistics = &answer["statistics"];
        assert_eq!((status, &answer["enabled"]), (200, &json!(true)));
        assert_eq!(statistics["digest-in"], json!({"sum_packets": 1, "total_size": packet.len()}));
        assert_eq!(statistics["digestAck-out"]["sum_packets"], 1);
        assert_eq!(statistics["message-failed-in"]["sum_packets"], 1);
    }
}

#[test]
fn messages_are_published_to_all_or_sent_to_one() {
    let mut api = Api::new();
    let token = api.add();
    api.outputs();
    let body = r#"{"digestForwardableTest": [{ "some_data": "some data to send", "string": 1 }, {"i32": 5, "n": 7}]}"#;
    assert_eq!(api.ask("POST", "/digest/test", &token, body), (202, json!({"status": "ok"})));
    let outputs = api.outputs();
    let [Output::Happened { happened: Happened::Published { message, .. }, .. }] = &*outputs else {
        panic!("{outputs:?}")
    };
    let mut payload = vec![11, 0, 1, 0, 0, 0, 17];
    payload.extend_from_slice(b"some data to send");
    payload.extend_from_slice(&[8, 0, 5, 0, 0, 0, 7, 0]);
    assert_eq!(*message, Published::new("digestForwardableTest", &payload, message.id.clone()));

    let to = r#"{"test": [], "recipient_ip": "192.168.50.100", "recipient_port": 6666}"#;
    assert_eq!(api.ask("POST", "/digest/test", &token, to).0, 202);
    let outputs = api.outputs();
    assert!(
        matches!(&*outputs, [Output::Datagram { datagram, .. }] if datagram.to.to_string() == "192.168.50.100:6666")
    );

    for wrong in [
        "{}",
        r#"{"digestExit": []}"#,
        r#"{"a": [{"x": 1}]}"#,
        r#"{"a": [{"x": "text", "i32": 1}]}"#,
        r#"{"a": [], "b": []}"#,
        r#"{"a": [], "recipient_ip": "10.0.0.1"}"#,
    ] {
        assert_eq!(api.ask("POST", "/digest/test", &token, wrong).0, 409, "{wrong}");
    }
}

#[test]
fn seven_overlays_and_their_tokens_survive_a_restart() {
    let mut api = Api::new();
    let token = api.add();
    api.ask("PUT", "/overlays/test/quarantine_after", &token, "33");
    let saved = serde_json::to_string(&api.0.saved()).unwrap();

    let mut restarted = Api::new();
    restarted.0.restore(Time::ZERO, serde_json::from_str(&saved).unwrap());
    assert!(matches!(&restarted.outputs()[0], Output::Open { overlay, .. } if overlay == "test"));
    let (status, answer) = restarted.ask("GET", "/configuration/test", &token, "");
    assert_eq!((status, &answer["configuration"]["quarantine_after"]), (200, &json!(33)));
    assert_eq!(restarted.0.saved(), api.0.saved());
}

#[test]
fn a_configured_overlay_is_read_only() {
    let mut api = Api::new();
    let token = api.0.insert(Time::ZERO, "own", settings(1), Protocol::Own).unwrap();
    assert_eq!(api.ask("GET", "/membership/own", &token, "").0, 200);
    for (method, path, body) in [
        ("DELETE", "/overlays/own", ""),
        ("PUT", "/overlays/own", "{}"),
        ("PUT", "/overlays/own/secret", "\"s\""),
    ] {
        assert_eq!(api.ask(method, path, "wrong", body).0, 401);
        assert_eq!(api.ask(method, path, &token, body).0, 409);
    }
    // After a restart, the overlay gets its old token back if it is still configured.
    let saved = api.0.saved();
    let mut restarted = Api::new();
    restarted.0.restore(Time::ZERO, saved.clone());
    assert_eq!(restarted.outputs(), []);
    restarted.0.insert(Time::ZERO, "own", settings(1), Protocol::Own).unwrap();
    restarted.0.restore(Time::ZERO, saved);
    assert_eq!(restarted.ask("GET", "/membership/own", &token, "").0, 200);
}

#[test]
fn an_overlay_removed_from_the_configuration_is_not_restored() {
    let mut api = Api::new();
    api.0.insert(Time::ZERO, "old", settings(1), Protocol::Gossiperl).unwrap();
    api.0.set_configured("old");
    let mut restarted = Api::new();
    restarted.0.restore(Time::ZERO, api.0.saved());
    assert!(restarted.0.get("old").is_none());
}

#[test]
fn an_overlay_whose_port_is_in_use_is_not_added() {
    let mut api = Api::new();
    api.add();
    assert_eq!(api.0.failed("test", "the address is in use").status, 500);
    assert_eq!(api.ask("GET", "/overlays", "rest:pass:word", "").1["overlays"], json!([]));
}
