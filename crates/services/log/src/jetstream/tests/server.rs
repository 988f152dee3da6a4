//! A simulated NATS server with one stream. To inject faults, it randomly drops or delays published messages,
//! and drops some deliveries to consumers.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::time::Time;
use ovid_agent::{
    self as agent, Agent, Carries, Conn, Framing, Input, NetworkEvent, NetworkRequest, NoMessage, Outbox,
    PortId,
};
use serde_json::{Value, json};

pub(super) const PORT: u16 = 4222;
const PAYLOAD_BYTES_MAX: usize = 1024;

/// The server's durable state. Tests modify it to inject faults.
#[derive(Default)]
pub(super) struct Store {
    /// The stream configuration, or `None` if the stream does not exist.
    pub(super) config: Option<Value>,
    pub(super) messages: BTreeMap<u64, Vec<u8>>,
    pub(super) last: u64,
    pub(super) fault_percent: u32,
    pub(super) late: Vec<Vec<u8>>,
    /// The size above which the server rejects messages, like `max_file_store`.
    pub(super) quota_bytes: Option<usize>,
    /// Whether the user lacks the permission to purge the stream.
    pub(super) denies_purge: bool,
    /// Makes the server announce lame duck mode to its current clients, once.
    pub(super) is_lame_duck: bool,
    pub(super) logins: u64,
}

impl Store {
    pub(super) fn push(&mut self, message: Vec<u8>) {
        self.last += 1;
        self.messages.insert(self.last, message);
    }

    pub(super) fn bytes(&self) -> usize {
        self.messages.values().map(Vec::len).sum()
    }

    fn info(&self) -> Value {
        let state = json!({
            "messages": self.messages.len(), "bytes": self.bytes(),
            "first_seq": self.messages.keys().next(), "last_seq": self.last,
        });
        match &self.config {
            Some(config) => json!({"config": config, "state": state, "cluster": {"leader": "n"}}),
            None => json!({"error": {"err_code": 10_059}}),
        }
    }
}

pub(super) struct NatsServer {
    store: Arc<Mutex<Store>>,
    rng: Rng,
    received: BTreeMap<Conn, Vec<u8>>,
    subscriptions: BTreeMap<(Conn, String), String>,
    /// Maps each consumer's delivery subject to its next sequence number and its delivery count.
    consumers: BTreeMap<String, (u64, u64)>,
    heartbeat_at: Time,
    /// The clients that accept further `INFO` messages.
    hear_notices: Vec<Conn>,
}

impl NatsServer {
    pub(super) fn new(store: &Arc<Mutex<Store>>, rng: Rng) -> Self {
        let (received, subscriptions, consumers, hear_notices) = Default::default();
        let (store, heartbeat_at) = (Arc::clone(store), Time::ZERO);
        Self { store, rng, received, subscriptions, consumers, heartbeat_at, hear_notices }
    }

    /// Handles one client operation. Returns `None` if no complete operation is buffered.
    fn take(&mut self, conn: Conn, store: &mut Store, out: &mut Outbox<NoMessage>) -> Option<()> {
        let buffer = self.received.get_mut(&conn)?;
        let end = memchr::memchr(b'\n', buffer)? + 1;
        let line = String::from_utf8(buffer[..end].to_vec()).unwrap();
        let words: Vec<&str> = line.split_whitespace().collect();
        let length = if words[0] == "PUB" { words.last()?.parse::<usize>().unwrap() + 2 } else { 0 };
        let payload = buffer.get(end..end + length)?[..length.saturating_sub(2)].to_vec();
        assert!(payload.len() <= PAYLOAD_BYTES_MAX);
        buffer.drain(..end + length);
        match words[..] {
            ["PING"] => out.outside(NetworkRequest::Frames { conn, bytes: "PONG\r\n".into() }),
            ["SUB", subject, id] => drop(self.subscriptions.insert((conn, id.into()), subject.into())),
            ["UNSUB", id] => drop(self.subscriptions.remove(&(conn, id.into()))),
            ["PUB", subject, _] => self.send(subject, "", "", &payload, out),
            ["PUB", subject @ "$JS.API.STREAM.PURGE.s", _, _] if store.denies_purge => {
                let error = format!("-ERR 'Permissions Violation for Publish to {subject:?}'\r\n");
                out.outside(NetworkRequest::Frames { conn, bytes: error.into() });
            }
            ["PUB", subject, reply, _] => {
                if let Some(answer) = self.answer(subject, payload, store) {
                    self.send(reply, "", "", answer.to_string().as_bytes(), out);
                }
            }
            _ => {
                assert_eq!(words[0], "CONNECT");
                store.logins += 1;
                self.hear_notices.extend(line.contains(r#""protocol":1"#).then_some(conn));
            }
        }
        Some(())
    }

    fn answer(&mut self, subject: &str, payload: Vec<u8>, store: &mut Store) -> Option<Value> {
        let mut is_faulty = || self.rng.chance(Probability::percent(store.fault_percent));
        let (is_lost, is_late) = (is_faulty(), is_faulty());
        let request: Value = serde_json::from_slice(&payload).unwrap_or_default();
        match subject {
            "$JS.API.STREAM.CREATE.s" if store.config.is_none() => {
                store.last = request["first_seq"].as_u64().map_or(0, |first| first - 1);
                store.config = Some(request);
            }
            "$JS.API.STREAM.UPDATE.s" => store.config = Some(request),
            "$JS.API.STREAM.PURGE.s" => {
                store.messages = store.messages.split_off(&request["seq"].as_u64()?);
                return (!is_lost).then(|| json!({"success": true}));
            }
            "ovid.s.log" if store.quota_bytes.is_some_and(|quota| store.bytes() > quota) => {
                return Some(json!({"error": {"err_code": 10_023, "description": "insufficient resources"}}));
            }
            "$JS.API.CONSUMER.CREATE.s" => {
                let config = &request["config"];
                self.consumers.insert(
                    config["deliver_subject"].as_str()?.into(),
                    (config["opt_start_seq"].as_u64()?, 0),
                );
            }
            "ovid.s.log" if is_lost || store.config.is_none() => {
                store.late.push(payload);
                return None;
            }
            "ovid.s.log" => {
                if is_late && !store.late.is_empty() {
                    let late = store.late.swap_remove(self.rng.index(store.late.len()));
                    store.push(late);
                }
                store.push(payload);
                return Some(json!({"seq": store.last}));
            }
            _ => {}
        }
        Some(store.info())
    }

    fn deliver(&mut self, store: &Store, out: &mut Outbox<NoMessage>) {
        let mut consumers = std::mem::take(&mut self.consumers);
        consumers.retain(|subject, _| self.subscriptions.values().any(|wanted| wanted == subject));
        for (subject, (next, count)) in &mut consumers {
            for (sequence, message) in store.messages.range(*next..) {
                (*next, *count) = (sequence + 1, *count + 1);
                if !self.rng.chance(Probability::percent(store.fault_percent / 5)) {
                    self.send(subject, &format!("$JS.ACK.s.c.1.{sequence}.{count}.0.0"), "", message, out);
                }
            }
        }
        self.consumers = consumers;
    }

    fn send(&self, subject: &str, reply: &str, head: &str, payload: &[u8], out: &mut Outbox<NoMessage>) {
        for ((conn, id), wanted) in &self.subscriptions {
            if wanted.strip_suffix('*').map_or(wanted == subject, |prefix| subject.starts_with(prefix)) {
                let line = format!(
                    "HMSG {subject} {id} {reply} {} {}\r\n{head}",
                    head.len(),
                    head.len() + payload.len()
                );
                out.outside(NetworkRequest::Frames {
                    conn: *conn,
                    bytes: [line.as_bytes(), payload, b"\r\n"].concat().into(),
                });
            }
        }
    }
}

impl Agent for NatsServer {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        let store = Arc::clone(&self.store);
        let store = &mut store.lock().unwrap();
        match input {
            Input::Start => {
                let carries = Carries::Stream(agent::Stream { framing: Framing::Raw, tls: false });
                out.outside(NetworkRequest::Listen {
                    port: PortId(1),
                    at: (Ipv4Addr::UNSPECIFIED, PORT).into(),
                    carries,
                });
            }
            Input::Timeout => {
                self.heartbeat_at = now + Duration::from_millis(500);
                if std::mem::take(&mut store.is_lame_duck) {
                    for conn in self.hear_notices.drain(..) {
                        out.outside(NetworkRequest::Frames { conn, bytes: "INFO {\"ldm\":true}\r\n".into() });
                    }
                }
                for (subject, (_, count)) in &self.consumers {
                    self.send(
                        subject,
                        "",
                        &format!("NATS/1.0 100\r\nNats-Last-Consumer: {count}\r\n\r\n"),
                        &[],
                        out,
                    );
                }
            }
            Input::Outside(NetworkEvent::Opened { conn, .. }) => {
                let info = json!({"version": "2.11.0", "max_payload": PAYLOAD_BYTES_MAX});
                out.outside(NetworkRequest::Frames { conn, bytes: format!("INFO {info}\r\n").into() });
            }
            Input::Outside(NetworkEvent::Bytes { conn, bytes }) => {
                self.received.entry(conn).or_default().extend(bytes);
                while self.take(conn, store, out).is_some() {}
            }
            Input::Outside(NetworkEvent::Closed { conn, .. }) => {
                self.subscriptions.retain(|(of, _), _| *of != conn);
            }
            _ => {}
        }
        self.deliver(store, out);
    }

    fn deadline(&self) -> Option<Time> {
        Some(self.heartbeat_at)
    }
}
