//! Tests of a single daemon. Each test acts as the runtime: it supplies the inputs and executes the outputs.

mod access;
mod configuration;

use std::collections::VecDeque;

use ovid_agent::sorted::SortedMap;
use ovid_agent::{Index, NetworkEvent, Output};

use super::*;
use crate::daemon::gossiperl::cipher::Keyring;
use crate::daemon::gossiperl::message::{self, Digest, DigestSubscribe, DigestUnsubscribe, Message};

struct Host {
    attrs: Value,
    daemon: Gossip,
    now: Time,
    log: Vec<Vec<u8>>,
    proposed: VecDeque<Vec<u8>>,
    exchanges: u64,
    responses: SortedMap<Exchange, HttpResponse>,
    datagrams: Vec<(PortId, Bytes)>,
    tls_ports: Vec<SocketAddr>,
    /// The last line sent over a connection.
    last_line: String,
}

const CLIENT_PORT: u16 = 7001;

impl Host {
    fn start(attrs: Value) -> Self {
        Self::start_with(attrs, Time::ZERO, Vec::new())
    }

    fn start_with(attrs: Value, now: Time, log: Vec<Vec<u8>>) -> Self {
        let daemon = configure(&attrs, now.as_nanos());
        let (proposed, responses, datagrams, tls_ports) = Default::default();
        let mut host = Self {
            attrs,
            daemon,
            now,
            log: Vec::new(),
            proposed,
            exchanges: 0,
            responses,
            datagrams,
            tls_ports,
            last_line: String::new(),
        };
        for record in log {
            host.commit(record);
        }
        host.input(Input::Start);
        host.sync();
        host
    }

    /// Kills the daemon, and starts it again `seconds` later.
    fn restart(&mut self, seconds: u64) {
        *self =
            Self::start_with(self.attrs.clone(), self.now + Duration::from_secs(seconds), self.log.clone());
    }

    fn input(&mut self, input: Input<'_, Local>) {
        let mut out = Outbox::new(false);
        self.daemon.handle(self.now, input, &mut out);
        for output in out.drain() {
            match output {
                Output::Propose { record } => self.proposed.push_back(record),
                Output::Outside(NetworkRequest::Respond { to, response }) => {
                    self.responses.insert(to, HttpResponse::clone(&response));
                }
                Output::Outside(NetworkRequest::Datagram { port, bytes, .. }) => {
                    self.datagrams.push((port, bytes));
                }
                Output::Outside(NetworkRequest::Serve { at, http, .. }) if http.tls => {
                    self.tls_ports.push(at);
                }
                Output::Outside(NetworkRequest::Frames { bytes, .. }) => {
                    String::from_utf8_lossy(&bytes).trim().clone_into(&mut self.last_line);
                }
                _ => {}
            }
        }
    }

    fn commit(&mut self, record: Vec<u8>) {
        self.input(Input::Committed { index: Index(self.log.len() as u64 + 1), record: &record });
        self.log.push(record);
    }

    /// Commits everything that has been proposed.
    fn sync(&mut self) {
        while let Some(record) = self.proposed.pop_front() {
            self.commit(record);
        }
    }

    fn next_timeout(&mut self) {
        self.now = self.now.max(self.daemon.deadline().expect("probes are always due"));
        self.input(Input::Timeout);
    }

    fn wait(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.daemon.deadline().is_some_and(|deadline| deadline <= end) {
            self.next_timeout();
            self.sync();
        }
        self.now = end;
    }

    fn send(&mut self, request: &HttpRequest) -> Exchange {
        self.exchanges += 1;
        let exchange = Exchange(self.exchanges);
        self.input(Input::Outside(NetworkEvent::HttpRequest { port: HTTP, exchange, request }));
        exchange
    }

    fn ask(&mut self, request: &HttpRequest) -> HttpResponse {
        let exchange = self.send(request);
        self.sync();
        self.wait(0);
        let response = self.responses.remove(&exchange).expect("a response");
        assert!(response.status < 300, "{request:?}: {response:?}");
        response
    }

    fn register(&mut self, check: &Value) {
        self.ask(&put("/v1/agent/service/register", &json!({ "Name": "web", "Check": check })));
    }

    fn report(&mut self, word: &str) {
        self.ask(&report(word));
    }

    fn check(&mut self) -> (String, String) {
        let checks: Value = self.ask(&HttpRequest::new("GET", "/v1/agent/checks")).read().expect("JSON");
        let text = |field: &str| checks["service:web"][field].as_str().expect("a text").to_owned();
        (text("Status"), text("Output"))
    }

    fn stored(&self, prefix: &str) -> usize {
        self.daemon.storage.under(prefix).count()
    }

    /// Sends a message as a gossiperl client.
    fn client_sends(&mut self, message: impl Into<Message>) {
        let keys = Keyring::new(&KEY.to_text());
        let bytes = keys.seal(keys.newest(), [0; 16], message::encode(&message.into(), "id"), false);
        let (port, from) = (PortId(overlay::FIRST_PORT), ([127, 0, 0, 1], CLIENT_PORT).into());
        self.input(Input::Outside(NetworkEvent::Datagram { port, from, bytes: &bytes }));
    }

    /// The types of the messages that the gossiperl client has received since the last call.
    fn client_received(&mut self) -> Vec<String> {
        let keys = Keyring::new(&KEY.to_text());
        let open =
            |(_, bytes): (PortId, Bytes)| keys.open(Time::ZERO, &bytes, |plain| message::decode(plain).ok());
        self.datagrams.drain(..).filter_map(open).map(|opened| opened.content.kind().to_owned()).collect()
    }

    fn client_gets_news(&mut self) -> bool {
        self.datagrams.clear();
        self.ask(&HttpRequest::new("POST", "/api/event/news"));
        self.client_received() == ["news"]
    }
}

fn report(word: &str) -> HttpRequest {
    HttpRequest::new("PUT", &format!("/v1/agent/check/{word}/service:web?note={word}"))
}

#[test]
fn the_last_report_of_a_ttl_check_holds_across_restarts_until_its_ttl_ends() {
    for (initial, word, status) in [("passing", "fail", "critical"), ("critical", "pass", "passing")] {
        let mut host = Host::start(attrs(0, &[]));
        host.register(&json!({ "TTL": "60s", "Status": initial }));
        host.wait(30);
        host.report(word);
        for _ in 0..2 {
            host.restart(20);
            assert_eq!(host.check(), (status.to_owned(), word.to_owned()));
        }
        host.wait(19);
        assert_eq!(host.check().0, status);
        host.wait(2);
        assert_eq!(host.check().0, "critical", "a restart does not extend the TTL");
    }
}

#[test]
fn a_restart_does_not_revive_an_expired_check() {
    let mut from_file = attrs(0, &[]);
    let probe = model::Probe::Ttl { ttl: Duration::from_secs(10) };
    let check =
        json!({ "id": "service:web", "name": "", "service": "web", "status": "passing", "probe": probe });
    from_file["services"] = json!([[{ "id": "web", "name": "web" }, [check]]]);
    let mut registered = Host::start(attrs(0, &[]));
    registered.register(&json!({ "TTL": "10s", "Status": "passing" }));
    for mut host in [Host::start(from_file), registered] {
        host.restart(9);
        assert_eq!(host.check().0, "passing");
        host.restart(2);
        assert_eq!(host.check(), ("critical".to_owned(), "no report within 10s".to_owned()));
    }
}

#[test]
fn a_report_is_removed_with_its_check() {
    let mut host = Host::start(attrs(0, &[]));
    host.register(&json!({ "TTL": "60s" }));
    // The report arrives while the deregistration is being written.
    host.send(&HttpRequest::new("PUT", "/v1/agent/service/deregister/web"));
    host.report("pass");
    assert_eq!(host.stored("report/"), 0);
    host.register(&json!({ "TTL": "60s" }));
    host.restart(1);
    assert_eq!(host.check().0, "critical");
}

#[test]
fn a_report_takes_effect_at_once_but_is_acknowledged_only_when_stored() {
    let mut host = Host::start(attrs(0, &[]));
    host.register(&json!({ "TTL": "60s" }));
    let exchange = host.send(&report("pass"));
    let record = host.proposed.pop_front().expect("a write");
    assert_eq!(host.check().0, "passing");
    assert!(!host.responses.contains_key(&exchange));
    host.input(Input::NotCommitted { record: &record, why: &Refusal::Failed("no space".to_owned()) });
    let response = &host.responses[&exchange];
    assert!(response.status == 500 && response.body.ends_with(b"no space"), "{response:?}");
}

#[test]
fn each_turn_computes_one_response_for_all_clients_that_wait_for_it() {
    let mut attrs = attrs(0, &[]);
    attrs["services"] = instances(20);
    let mut host = Host::start(attrs);
    let target = "/v1/health/service/web";
    let known = index(&host.ask(&HttpRequest::new("GET", target)));
    for number in 0..200 {
        let filter = if number < 150 { String::new() } else { format!("&filter=Service.Port!={number}") };
        host.send(&HttpRequest::new("GET", &format!("{target}?index={known}&wait={}s{filter}", 60 + number)));
    }
    host.wait(1);
    host.send(&HttpRequest::new("PUT", "/v1/agent/service/deregister/w0"));
    host.sync();
    let other = host.send(&HttpRequest::new("GET", "/v1/agent/self"));
    assert_eq!(host.responses.len(), 1, "only the change is answered so far");
    host.responses.clear();
    host.next_timeout();
    let buffers: Vec<_> = host.responses.values().map(|response| response.body.as_ptr()).collect();
    assert_eq!(buffers, [buffers[0]; 150]);
    host.next_timeout();
    assert!(host.responses.remove(&other).is_some(), "another path does not wait for the remaining queries");
    for answered in 151..=200 {
        assert!(host.daemon.deadline() > Some(host.now), "the host polls its sockets first");
        host.next_timeout();
        assert_eq!(host.responses.len(), answered);
    }
    assert!(host.responses.values().all(|response| response.read::<Vec<Value>>().expect("JSON").len() == 19));
}

fn subscribe(kinds: &[&str]) -> DigestSubscribe {
    let (name, id, secret) = ("client".to_owned(), "1".to_owned(), "secret".to_owned());
    DigestSubscribe {
        name,
        heartbeat: 1,
        id,
        event_types: kinds.iter().map(|&kind| kind.into()).collect(),
        secret,
    }
}

#[test]
fn subscriptions_of_gossiperl_clients_survive_a_restart() {
    let mut host = Host::start(attrs(0, &[]));
    host.client_sends(subscribe(&["news"]));
    host.sync();
    for _ in 0..2 {
        host.restart(1);
        assert!(host.client_gets_news());
    }
    // The client unsubscribes and subscribes again before the first change is stored.
    let DigestSubscribe { name, heartbeat, id, event_types, secret } = subscribe(&["news"]);
    host.client_sends(DigestUnsubscribe { name, heartbeat, id, event_types, secret });
    host.client_sends(subscribe(&["news"]));
    host.sync();
    host.restart(1);
    assert!(host.client_gets_news());
    // A client that exited while the daemon was down is dropped as usual.
    host.wait(200);
    assert_eq!(host.stored("subscriber/"), 0);
}

#[test]
fn a_new_client_can_take_the_name_of_a_restored_one() {
    let mut host = Host::start(attrs(0, &[]));
    host.client_sends(subscribe(&["news"]));
    host.sync();
    host.restart(1);
    let (name, id, secret) = ("client".to_owned(), "2".to_owned(), "another".to_owned());
    host.client_sends(Digest { name, port: CLIENT_PORT.into(), heartbeat: 1, id, secret });
    assert_eq!(host.client_received(), ["digestAck"]);
    assert!(!host.client_gets_news());
}

#[test]
fn only_https_addresses_use_tls_on_loopback() {
    let mut attrs = attrs(0, &[]);
    (attrs["tls"], attrs["https"]) = (json!(true), json!(["127.0.0.1:8080"]));
    assert_eq!(Host::start(attrs).tls_ports, [SocketAddr::from(([127, 0, 0, 1], 8080))]);
}
