//! The agents that add the HTTP client port to the store. If the store has fronts (shard routers), each
//! front's [`Console`] serves the port. If the store is configured as a single agent, that agent serves the
//! port.

use ovid_agent::codec::Encoded as _;
use ovid_agent::health::Vitals;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Configure, Dest, DiskSpace, Division, ErasedAgent, Input, LogKeeper, Mistake, Outbox, Output,
    Peer, Routed, Row, Setup, StateDigest, WireError,
};
use ovid_log::shard::{self, Divisible, Progress};

use crate::client::ClientPool;
use crate::gateway::{self, Gateway};
use crate::protocol::{HttpMessage, Message, Reply};
use crate::{Answer, ClientMessage, Kvs, RequestId, division};

/// The `kvs` agent: a [`Kvs`] that also accepts the requests of gateways.
#[derive(Debug)]
pub struct Store {
    kvs: Kvs,
    gateway: Option<Gateway>,
}

/// The placeholder sender for requests from the store's own gateway.
const OWN_GATEWAY: Peer = Peer(u32::MAX);
/// The indexes between two restores. They last for three years at 1,000 writes per second in one shard.
const INDEXES_PER_GENERATION: u64 = 100_000_000_000;
/// Keeps indexes below 2^53, above which JavaScript clients lose integer precision.
const GENERATION_MAX: u64 = 80_000;

impl From<Kvs> for Store {
    fn from(kvs: Kvs) -> Self {
        Self { kvs, gateway: None }
    }
}

impl Configure for Store {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let gateway = Gateway::configure(setup)?;
        if gateway.is_some() && setup.log() == LogKeeper::Nothing {
            return Err(Mistake::in_attr("http", "the client port needs a log, such as \"log\": \"local\""));
        }
        Ok(Self { kvs: Kvs::configure(setup)?, gateway })
    }

    fn division() -> Option<Division> {
        Some(shard::division::<Self>())
    }

    fn gateway() -> Option<ovid_agent::Gateway> {
        Some(ovid_agent::Gateway::of::<Console>(&["http"]).only_with(gateway::ATTRS))
    }

    fn restore_record(generation: u64) -> Option<Vec<u8>> {
        Some(HttpMessage::LeapIndexes(generation.min(GENERATION_MAX) * INDEXES_PER_GENERATION).encoded())
    }
}

impl Agent for Store {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        let Some(gateway) = &mut self.gateway else { return self.kvs.step(now, input, out) };
        let mut own = Outbox::new(out.tracing());
        gateway.observe(now, &input, &mut own);
        self.kvs.step(now, input, &mut own);
        while !own.is_empty() {
            for output in std::mem::replace(&mut own, Outbox::new(out.tracing())).drain() {
                match output {
                    Output::Send { to: Dest::Peer(OWN_GATEWAY, _), message: Message::Http(reply) } => {
                        gateway.on_reply(now, reply, &mut own);
                    }
                    Output::Send { message: Message::Http(HttpMessage::Request(request)), .. } => {
                        self.kvs.on_http_request(now, OWN_GATEWAY, request, &mut own);
                    }
                    output => out.push(output),
                }
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.gateway.iter().filter_map(Gateway::deadline).chain(self.kvs.deadline()).min()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.kvs.vitals(vitals);
        self.gateway.iter().for_each(|gateway| gateway.add_vitals(vitals));
    }

    fn set_process_vitals(&mut self, vitals: &Vitals) {
        self.kvs.set_process_vitals(vitals);
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.kvs.counters().into_iter().chain(self.gateway.iter().flat_map(Gateway::counters)).collect()
    }

    fn set_disk_space(&mut self, space: DiskSpace) {
        self.kvs.set_disk_space(space);
    }

    fn halted(&self) -> Option<&str> {
        self.kvs.halted()
    }

    fn failure_response(&self, _: ovid_agent::Port, request: &Message, why: &str) -> Option<Message> {
        let why = why.to_owned();
        match request {
            Message::Text(request) => {
                let answer = if request.changes_keys() { Answer::Unknown(why) } else { Answer::Refused(why) };
                Some(RequestId::of(request)?.answer(answer))
            }
            Message::Http(HttpMessage::Request(request)) => Some(Message::Http(HttpMessage::Reply {
                call: request.call,
                reply: Reply::Failed(why),
                shards: self.kvs.progress.to,
            })),
            Message::Http(_) => None,
        }
    }

    fn state_digest(&self, from: &[u8]) -> Option<StateDigest> {
        Some(self.kvs.state.digest(from))
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.kvs.take_rows()
    }

    fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        self.kvs.take_some_rows(rows)
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        self.kvs.visible_state()
    }

    fn feature_level(&self) -> u8 {
        self.kvs.feature_level()
    }

    fn wanted_feature_level(&self) -> u8 {
        self.kvs.wanted_feature_level()
    }

    fn set_feature_level(&mut self, level: u8) {
        self.kvs.set_feature_level(level);
    }
}

impl Divisible for Store {
    fn route(message: &Message) -> Routed<&str> {
        division::route_any(message)
    }

    fn route_bytes(bytes: &[u8]) -> Option<Routed<&str>> {
        Kvs::route_bytes(bytes)
    }

    fn keys_from(&self, first: &str) -> impl Iterator<Item = (&str, usize)> {
        self.kvs.keys_from(first)
    }

    fn export(&self, keys: &[&str]) -> Vec<u8> {
        self.kvs.export(keys)
    }

    fn import(&mut self, exported: &[u8]) -> Result<(), WireError> {
        self.kvs.import(exported)
    }

    fn remove(&mut self, key: &str) {
        self.kvs.remove(key);
    }

    fn console(rng: Rng) -> Option<Box<dyn ErasedAgent>> {
        Kvs::console(rng)
    }

    fn is_applied_anywhere(record: &[u8]) -> bool {
        Kvs::is_applied_anywhere(record)
    }

    fn waiting_read(&self, token: u64) -> Option<(Peer, Routed<&str>)> {
        self.kvs.waiting_read(token)
    }

    fn set_progress(&mut self, progress: Progress) {
        self.kvs.set_progress(progress);
    }

    fn first_shards(&self) -> u32 {
        self.kvs.first_shards()
    }
}

/// The clients inside a front: those for text commands, and the gateway of the client port.
struct Console {
    pool: ClientPool,
    gateway: Option<Gateway>,
}

impl Configure for Console {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        Ok(Self { pool: ClientPool::new(setup.rng()), gateway: Gateway::configure(setup)? })
    }
}

impl Agent for Console {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        if let Some(gateway) = &mut self.gateway {
            gateway.observe(now, &input, out);
        }
        let input = input.try_map(|_, message| match message {
            Message::Text(message) => Ok(ClientMessage::Kvs(message)),
            Message::Http(reply) => Err(reply),
        });
        let mut own = Outbox::new(out.tracing());
        match (input, &mut self.gateway) {
            (Ok(input), _) => self.pool.handle(now, input, &mut own),
            (Err(reply), Some(gateway)) => gateway.on_reply(now, reply, out),
            (Err(_), None) => {}
        }
        for output in own.drain() {
            out.push(output.map(|message| match message {
                ClientMessage::Kvs(message) => Message::Text(message),
                ClientMessage::Text(_) => unreachable!("the clients of a front have no terminals"),
            }));
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.gateway.iter().filter_map(Gateway::deadline).chain(self.pool.deadline()).min()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.gateway.iter().for_each(|gateway| gateway.add_vitals(vitals));
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.gateway.iter().flat_map(Gateway::counters).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ovid_agent::{Exchange, HttpRequest, Index, NetworkEvent, NetworkRequest, PortId};
    use serde_json::Value;

    use super::*;

    /// Lists a store with 25,000 keys in one folder. Returns the list, and the numbers of turns and of pages.
    fn list(query: &str) -> (Vec<Value>, usize, u64) {
        let mut store = Store { kvs: Kvs::new(1), gateway: Some(Gateway::new(1, Duration::from_secs(1))) };
        let keys =
            (0..25_000).map(|number| format!("ka/{number}")).chain(["ka/\u{10ffff}x".into(), "ka0".into()]);
        let rows: Vec<_> = keys.map(|key| Row { key: key.into(), value: Some("v".into()) }).collect();
        store.kvs.restore(&rows, true, Some(Index(1)));
        store.kvs.state.start_indexes(0);
        let request = &HttpRequest::new("GET", &format!("/v1/kv/?stale&{query}"));
        let event = NetworkEvent::HttpRequest { port: PortId(1), exchange: Exchange(1), request };
        let (mut input, mut out) = (Some(Input::Outside(event)), Outbox::default());
        for turns in 1..100 {
            let before = store.kvs.reads.answered;
            store.handle(Time::ZERO, input.take().unwrap_or(Input::Timeout), &mut out);
            assert!(store.kvs.reads.answered <= before + 2, "a turn reads at most two pages");
            if let Some(Output::Outside(NetworkRequest::Respond { response, .. })) = out.drain().next() {
                return (response.read().expect("a list"), turns, store.kvs.reads.answered);
            }
            assert_eq!(store.deadline(), Some(Time::ZERO));
        }
        panic!("no response");
    }

    #[test]
    fn a_listing_is_read_and_encoded_over_several_turns() {
        let (entries, turns, _) = list("recurse");
        assert!(entries.len() == 25_002 && entries.is_sorted_by_key(|entry| entry["Key"].as_str()));
        assert!(turns >= 4, "{turns}");
    }

    #[test]
    fn a_folder_in_a_listing_costs_at_most_one_page() {
        assert_eq!(list("keys&separator=/"), (vec!["a/".into(), "a0".into()], 1, 2));
    }
}
