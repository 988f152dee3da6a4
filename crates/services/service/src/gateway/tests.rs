use ovid_agent::{Attrs, HttpResponse, NetworkRequest, Output, PortId};
use serde_json::{Value, json};

use super::*;
use crate::client::PENDING_MAX;
use crate::counter::Counter;

struct Harness {
    gateway: Gateway<Counter>,
    now: Time,
    requests: u64,
    sent: Vec<Message>,
    responses: Vec<HttpResponse>,
}

fn configure(attrs: Value) -> Result<Gateway<Counter>, Mistake> {
    let attrs: Attrs = serde_json::from_value(attrs).unwrap();
    Gateway::configure(&mut Setup::new("front", &attrs, &[], 1))
}

impl Harness {
    fn new() -> Self {
        let gateway = configure(json!({})).unwrap();
        Self { gateway, now: Time::ZERO, requests: 0, sent: Vec::new(), responses: Vec::new() }
    }

    fn input(&mut self, input: Input<'_, Message>) {
        let mut out = Outbox::default();
        self.gateway.handle(self.now, input, &mut out);
        for output in out.drain() {
            match output {
                Output::Send { message, .. } => self.sent.push(message),
                Output::Outside(NetworkRequest::Respond { response, .. }) => self.responses.push(response),
                other => panic!("{other:?}"),
            }
        }
    }

    fn request(&mut self, request: &HttpRequest) {
        self.requests += 1;
        let exchange = Exchange(self.requests);
        self.input(Input::Outside(NetworkEvent::HttpRequest { port: PortId(1), exchange, request }));
    }

    fn run_for(&mut self, ms: u64) {
        let until = self.now + Duration::from_millis(ms);
        while let Some(at) = self.gateway.deadline().filter(|at| *at <= until) {
            self.now = at;
            self.input(Input::Timeout);
        }
        self.now = until;
    }

    /// Answers the last query, and returns how long the replica was allowed to hold it.
    fn answer(&mut self, count: u64) -> u64 {
        let Some(Message::Query(query)) = self.sent.pop() else { panic!("no query") };
        let message =
            Message::Answer { call: query.call, key: query.key, response: Response::of(&count, 99) };
        self.input(Input::Message { from: ovid_agent::Peer(0), port: ovid_agent::Port::ANSWERS, message });
        query.wait_ms
    }
}

fn command(name: &str) -> HttpRequest {
    HttpRequest::new("POST", "/command").with_json(&json!({"name": name, "text": ""}))
}

#[test]
fn invalid_requests_are_refused_with_a_reason_and_reach_no_shard() {
    let mut harness = Harness::new();
    let get = |target| HttpRequest::new("GET", target);
    for (request, status, text) in [
        (command("a").with_body("{\"name\": 1}"), 400, "the command is invalid: invalid type"),
        (command("a").with_body(&b"\xff"[..]), 400, "not UTF-8"),
        (command(&"a".repeat(1025)), 400, "the key is longer"),
        (command("a").with_header("Idempotency-Key", ""), 400, "1 to 255 bytes"),
        (HttpRequest::new("POST", "/command?key=a"), 400, "takes no parameters"),
        (get("/command"), 405, "POST /command"),
        (get("/"), 404, "/openapi.json"),
        (get("/query"), 400, "add ?key=KEY"),
        (get("/query?key=a&stael"), 400, "unknown parameter"),
        (get("/query?key=a&stale=no"), 400, "true or false"),
        (get("/query?key=a&wait=301"), 400, "up to 300"),
        (get("/query?key=a&wait=-1"), 400, "up to 300"),
        (get("/query?key=a&etag=x"), 400, "ETag"),
        (HttpRequest::new("POST", "/query?key=a").with_body("3"), 400, "the query is invalid"),
    ] {
        harness.request(&request);
        let response = harness.responses.pop().unwrap();
        assert!(
            response.status == status && String::from_utf8_lossy(&response.body).contains(text),
            "{response:?}"
        );
    }
    harness.run_for(100);
    assert_eq!(harness.sent, []);
}

#[test]
fn the_batches_behind_a_lost_one_are_resent_with_it() {
    let mut harness = Harness::new();
    harness.request(&command("a"));
    harness.run_for(300);
    harness.request(&command("a"));
    harness.request(&command("b"));
    harness.run_for(10);
    let first: Vec<_> = std::mem::take(&mut harness.sent);
    harness.run_for(150);
    assert_eq!(harness.sent, first[..2]);
}

#[test]
fn commands_are_batched_by_key_and_resent_until_the_outcome_is_unknown() {
    let mut harness = Harness::new();
    for name in ["a", "b", "a"] {
        harness.request(&command(name));
    }
    harness.run_for(1);
    harness.request(&command("a"));
    harness.run_for(1);
    let shape = |message: &Message| match message {
        Message::Batch(batch) => (batch.key.to_string(), batch.commands.len(), batch.after),
        other => panic!("{other:?}"),
    };
    let first: Vec<_> = std::mem::take(&mut harness.sent);
    let expected = [("a".into(), 2, None), ("b".into(), 1, None), ("a".into(), 1, Some(1))];
    assert_eq!(first.iter().map(shape).collect::<Vec<_>>(), expected);
    harness.run_for(500);
    assert_eq!(harness.sent, first);
    harness.run_for(10_000);
    assert_eq!(harness.responses.iter().map(|response| response.status).collect::<Vec<_>>(), [504; 4]);
    assert_eq!((harness.gateway.deadline(), harness.gateway.client.bytes()), (None, 0));
}

#[test]
fn requests_beyond_the_limit_are_refused() {
    let mut harness = Harness::new();
    for number in 0..=PENDING_MAX {
        harness.request(&command(&number.to_string()));
    }
    assert_eq!(harness.responses.iter().map(|response| response.status).collect::<Vec<_>>(), [429]);
}

#[test]
fn a_long_poll_ends_at_a_change_at_its_time_limit_or_when_the_client_leaves() {
    let mut harness = Harness::new();
    harness.request(&HttpRequest::new("GET", "/query?key=a&wait=60"));
    assert_eq!([harness.answer(1), harness.answer(1), harness.answer(2)], [0, 1000, 1000]);
    let changed = harness.responses.pop().unwrap();
    assert_eq!((&changed.body[..], harness.responses.len()), (&b"2"[..], 0));
    let target = format!("/query?key=a&wait=0.2&etag={}", changed.header("etag").unwrap());
    harness.request(&HttpRequest::new("GET", &target));
    harness.run_for(200);
    assert_eq!((harness.answer(2), harness.responses.pop()), (200, Some(changed)));
    harness.request(&HttpRequest::new("GET", "/query?key=a&wait=60"));
    harness.input(Input::Outside(NetworkEvent::HttpClosed { exchange: Exchange(harness.requests) }));
    harness.answer(2);
    assert!(harness.sent.is_empty() && harness.responses.is_empty());
}

#[test]
fn a_port_for_other_machines_needs_a_decision_about_tokens() {
    let error = |attrs| configure(attrs).err().map_or_default(|mistake| mistake.to_string());
    assert!(error(json!({"http": "0.0.0.0:80"})).contains("set \"tokens\""));
    assert!(error(json!({"http": "0.0.0.0:80", "tokens": []})).contains("\"admit_all\": true"));
    assert_eq!(error(json!({"http": "0.0.0.0:80", "admit_all": true})), "");
    assert!(error(json!({"tokens": ["t"], "admit_all": true})).contains("remove one"));
    for tokens in [json!("hush"), json!(["hush hush"]), json!([""])] {
        assert_eq!(
            error(json!({"tokens": tokens})),
            "attrs.tokens: expected a list of tokens without spaces"
        );
    }
}

#[test]
fn a_box_with_a_fixed_seed_still_starts_a_new_session() {
    let attrs = Attrs::default();
    let id = |seed, secret| {
        ovid_agent::Gateway::unique_ids(&Setup::new("a", &attrs, &[], seed).with_secret(Some([secret; 32])))
            .number()
    };
    assert!(id(1, 1) != id(1, 2) && id(1, 1) != id(2, 1));
}

#[test]
fn a_port_that_cannot_be_opened_is_reported_and_tried_again() {
    let (port, at) = (PortId(1), "127.0.0.1:80".parse().unwrap());
    let (mut gateway, mut out) = (configure(json!({"http": "127.0.0.1:80"})).unwrap(), Outbox::default());
    gateway.handle(Time::ZERO, Input::Outside(NetworkEvent::NotListening { port, why: "in use" }), &mut out);
    let now = gateway.deadline().expect("another attempt");
    gateway.handle(now, Input::Timeout, &mut out);
    assert!(matches!(out.drain().next(), Some(Output::Outside(NetworkRequest::Serve { .. }))));
    assert!(gateway.counters().contains(&("port_failing", 1)));
    gateway.handle(now, Input::Outside(NetworkEvent::Listening { port, at }), &mut out);
    assert!(gateway.counters().contains(&("port_failing", 0)) && gateway.deadline().is_none());
}
