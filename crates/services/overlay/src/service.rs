//! The overlay layer that servers use. It lets a server broadcast to all others, and keeps the list of live
//! servers.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use ovid_agent::time::Time;
use ovid_agent::{Port, Wire, WireError};

use super::broadcast::{TIME_OFFSET, decode_ms, encode_ms, list};
use super::id::take;
use super::server_table::{ServerEntry, ServerTable};
use super::{
    Broadcast, BroadcastMessage, BroadcastOptions, Delivered, Id, Layer, LayerInput, OverlayEvent, Reason,
    Refused, Sends,
};

/// Combines reliable broadcast with a table of live servers. The first byte of each broadcast payload
/// distinguishes application messages from *refreshes*, the heartbeats that keep the table up to date.
#[derive(Debug)]
pub struct Service<I> {
    broadcast: Broadcast<I>,
    broadcast_sends: Sends<I, BroadcastMessage<I>>,
    table: ServerTable<I>,
    payload_bytes_max: usize,
    events: VecDeque<OverlayEvent<I>>,
}

/// The parameters of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceOptions {
    pub broadcast: BroadcastOptions,
    /// The minimum interval between a server's refreshes (heartbeats). The actual interval grows with the
    /// number of servers. A server that is silent for three intervals is considered dead.
    pub refresh: Duration,
}

impl Default for ServiceOptions {
    fn default() -> Self {
        Self { broadcast: BroadcastOptions::default(), refresh: Duration::from_secs(5) }
    }
}

/// The messages between the `Service` layers of two neighbours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceMessage<I> {
    /// A message of the broadcast protocol.
    Broadcast(BroadcastMessage<I>),
    /// Entries from the table of live servers, with the sender's own entry first.
    Entries(Box<[ServerEntry]>),
}

type Out<I> = Sends<I, ServiceMessage<I>>;

impl<I: Id> Service<I> {
    /// Creates the service for node `me`, whose server has the given `number`. `incarnation` must increase
    /// with each restart. The start time in Unix milliseconds is a suitable value.
    pub fn new(me: I, number: u16, incarnation: u64, options: ServiceOptions) -> Self {
        let ServiceOptions { mut broadcast, refresh } = options;
        let payload_bytes_max = broadcast.tree.payload_bytes_max;
        broadcast.tree.payload_bytes_max += 1;
        Self {
            broadcast: Broadcast::new(me, incarnation, broadcast),
            broadcast_sends: Sends::default(),
            table: ServerTable::new(number, incarnation, refresh),
            payload_bytes_max,
            events: VecDeque::new(),
        }
    }

    /// Broadcasts `payload` to all other servers.
    pub fn broadcast(&mut self, now: Time, payload: &[u8], out: &mut Out<I>) -> Result<(), Refused> {
        let (bytes, bytes_max) = (payload.len(), self.payload_bytes_max);
        if bytes > bytes_max {
            return Err(Refused::TooLong { bytes, bytes_max });
        }
        self.send(now, kind::USER, payload, out)
    }

    /// Sends `payload` to one neighbour.
    pub fn direct(&mut self, to: I, payload: Bytes, out: &mut Out<I>) -> Result<(), Refused> {
        let result = self.broadcast.direct(to, payload, &mut self.broadcast_sends);
        self.send_broadcasts(out);
        result
    }

    /// Announces that this server is leaving. The caller must then disconnect the node.
    pub fn leave(&mut self, now: Time, out: &mut Out<I>) {
        self.table.leave(now + TIME_OFFSET);
        self.send_entries_to_all(now, None, &[], out);
    }

    /// The numbers of all servers considered alive, including this one, in ascending order.
    pub fn alive(&self) -> impl Iterator<Item = u16> {
        self.table.alive()
    }

    /// The table of live servers.
    pub fn table(&self) -> &ServerTable<I> {
        &self.table
    }

    fn send(&mut self, now: Time, kind: u8, contents: &[u8], out: &mut Out<I>) -> Result<(), Refused> {
        let mut payload = BytesMut::with_capacity(contents.len() + 1);
        payload.put_u8(kind);
        payload.put_slice(contents);
        let result = self.broadcast.broadcast(now, payload.freeze(), &mut self.broadcast_sends);
        self.send_broadcasts(out);
        result
    }

    fn received(&mut self, now: Time, from: I, entries: &[ServerEntry], out: &mut Out<I>) {
        let (changed, refuted) = self.table.received(now + TIME_OFFSET, from, entries);
        if !changed.is_empty() {
            self.send_entries_to_all(now, Some(from), &changed, out);
        }
        if refuted {
            self.send_entries_to_all(now, None, &[], out);
        }
    }

    /// Sends entries to all neighbours except `but`.
    fn send_entries_to_all(&self, now: Time, but: Option<I>, entries: &[ServerEntry], out: &mut Out<I>) {
        for peer in self.broadcast.neighbours().filter(|peer| Some(*peer) != but) {
            self.send_entries(now, peer, entries, out);
        }
    }

    /// Sends this server's own entry, followed by `entries`, to one neighbour.
    fn send_entries(&self, now: Time, peer: I, entries: &[ServerEntry], out: &mut Out<I>) {
        let own = self.table.own(now + TIME_OFFSET);
        if entries.is_empty() {
            out.send(peer, ServiceMessage::Entries([own].into()));
        }
        for entries in entries.chunks(ENTRIES_MAX - 1) {
            let entries = std::iter::once(own).chain(entries.iter().copied()).collect();
            out.send(peer, ServiceMessage::Entries(entries));
        }
    }

    /// Drains the broadcast layer's events. Refreshes update the table, and all other events are queued for
    /// the caller.
    fn take_events(&mut self, now: Time, out: &mut Out<I>) {
        while let Some(event) = self.broadcast.next_event() {
            let OverlayEvent::Delivered(Delivered { source, incarnation, seq, payload }) = event else {
                self.push(event);
                continue;
            };
            match payload.first() {
                Some(&kind::USER) => {
                    let payload = payload.slice(1..);
                    self.push(OverlayEvent::Delivered(Delivered { source, incarnation, seq, payload }));
                }
                Some(&kind::REFRESH) => {
                    if let Ok((number, incarnation, refresh)) = refresh_of(&payload[1..])
                        && let Some(dead) =
                            self.table.refreshed(now + TIME_OFFSET, number, incarnation, refresh)
                    {
                        self.send_entries_to_all(now, None, &[dead], out);
                    }
                }
                _ => {}
            }
        }
    }

    fn push(&mut self, event: OverlayEvent<I>) {
        if self.events.len() >= EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(event);
    }

    fn send_broadcasts(&mut self, out: &mut Out<I>) {
        for (to, message) in self.broadcast_sends.drain() {
            out.send(to, ServiceMessage::Broadcast(message));
        }
    }

    fn broadcast_input(&mut self, now: Time, input: LayerInput<I, BroadcastMessage<I>>, out: &mut Out<I>) {
        self.broadcast.handle(now, input, &mut self.broadcast_sends);
        self.send_broadcasts(out);
        self.take_events(now, out);
    }

    fn link_down(&mut self, now: Time, peer: I, reason: Reason, out: &mut Out<I>) {
        self.broadcast_input(now, LayerInput::LinkDown(peer, reason), out);
        if let Some(dead) = self.table.link_down(now + TIME_OFFSET, peer, reason) {
            self.send_entries_to_all(now, None, &[dead], out);
        }
    }

    fn timeout(&mut self, now: Time, out: &mut Out<I>) {
        self.broadcast_input(now, LayerInput::Timeout, out);
        if let Some(own) = self.table.timeout(now + TIME_OFFSET) {
            let mut contents = [own.number.to_be_bytes().as_slice(), &own.incarnation.to_be_bytes()].concat();
            encode_ms(own.refresh, &mut contents);
            self.send(now, kind::REFRESH, &contents, out)
                .expect("a 14-byte refresh is within the size limit");
        }
    }
}

/// The first byte of a broadcast's payload.
mod kind {
    pub(super) const USER: u8 = 0;
    pub(super) const REFRESH: u8 = 1;
}

fn refresh_of(mut contents: &[u8]) -> Result<(u16, u64, Duration), WireError> {
    let bytes = &mut contents;
    Ok((u16::from_be_bytes(take(bytes)?), u64::from_be_bytes(take(bytes)?), decode_ms(bytes)?))
}

/// The maximum number of queued events.
const EVENTS_MAX: usize = 65_536;

/// The maximum number of entries per message.
const ENTRIES_MAX: usize = 4_096;

/// Accepts the command `broadcast <text>`.
impl<I: Id> Layer<I> for Service<I> {
    type Msg = ServiceMessage<I>;

    fn handle(&mut self, now: Time, input: LayerInput<I, Self::Msg>, out: &mut Sends<I, Self::Msg>) {
        match input {
            LayerInput::Message { from, message: ServiceMessage::Broadcast(message) } => {
                self.broadcast_input(now, LayerInput::Message { from, message }, out);
            }
            LayerInput::Message { from, message: ServiceMessage::Entries(entries) } => {
                self.received(now, from, &entries, out);
            }
            LayerInput::Timeout => self.timeout(now, out),
            LayerInput::LinkUp(peer) => {
                let entries = self.table.link_up(now + TIME_OFFSET, peer);
                self.send_entries(now, peer, &entries, out);
                self.broadcast_input(now, LayerInput::LinkUp(peer), out);
            }
            LayerInput::LinkDown(peer, reason) => self.link_down(now, peer, reason, out),
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.broadcast.deadline().into_iter().chain(self.table.deadline().map(|at| at - TIME_OFFSET)).min()
    }

    fn next_event(&mut self) -> Option<OverlayEvent<I>> {
        self.events.pop_front()
    }

    fn command(&mut self, now: Time, line: &str, out: &mut Sends<I, Self::Msg>) -> bool {
        let Some(text) = line.strip_prefix("broadcast ") else { return false };
        self.broadcast(now, text.as_bytes(), out).is_ok()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.broadcast.counters();
        counters.push(("servers_alive", self.alive().count() as u64));
        counters.push(("own_deaths_refuted", self.table.refuted));
        counters
    }
}

/// The first byte of a message, which says whether a broadcast message or a list of entries follows.
mod tag {
    pub(super) const BROADCAST: u8 = 1;
    pub(super) const ENTRIES: u8 = 2;
}

impl<I: Id> Wire for ServiceMessage<I> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Broadcast(message) => {
                bytes.push(tag::BROADCAST);
                message.encode(bytes);
            }
            Self::Entries(entries) => {
                bytes.push(tag::ENTRIES);
                for entry in entries {
                    entry.encode(bytes);
                }
            }
        }
    }

    fn decode(port: Port, mut bytes: &[u8]) -> Result<Self, WireError> {
        match take(&mut bytes)? {
            [tag::BROADCAST] => BroadcastMessage::decode(port, bytes).map(Self::Broadcast),
            [tag::ENTRIES] => list(&mut bytes, ENTRIES_MAX, ServerEntry::decode).map(Self::Entries),
            [tag] => Err(WireError::new(format!("unknown overlay service message tag {tag}"))),
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Broadcast(message) => message.kind(),
            Self::Entries(_) => "entries",
        }
    }
}
