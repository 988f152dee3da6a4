//! Links: the encrypted connections from daemons to candidates (daemons started with `--voters`). They use
//! the gossip port.
//!
//! **Invariants.**
//! - A link is up only after its peer has proved that it has a cluster key, and only while that key is valid.
//! - Packets arrive once and in order until the link goes down. A link's number is never reused.
//! - The idle timeout is counted in ticks instead of elapsed time, so that a stall of this daemon does not
//!   close its links.

mod cipher;

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::codec::{Encoded as _, Reader};
use ovid_agent::sorted::SortedMap;
use ovid_agent::wire::length_frame;
use ovid_agent::{Conn, NetworkEvent, NetworkRequest, Opening};

use self::cipher::Cipher;
use super::packet::Packet;
use super::voter::ANSWER_BYTES_MAX;
use crate::daemon::Key;
use crate::daemon::streams::Streams;

pub(super) struct Links {
    hello: Packet,
    /// The source of nonces.
    secret: Key,
    last: u32,
    links: SortedMap<u32, Link>,
    conns: SortedMap<Conn, u32>,
    pub(super) requests: Vec<NetworkRequest>,
    pub(super) events: VecDeque<LinkEvent>,
}

pub(super) enum LinkEvent {
    Up { link: u32, name: String, is_candidate: bool },
    Packet(u32, Packet),
    Down(u32),
}

struct Link {
    conn: Option<Conn>,
    key: Key,
    /// The name of the dialled member, or the name in the peer's `Hello`.
    name: Option<String>,
    /// The ciphers for sending and for receiving.
    ciphers: Option<[Cipher; 2]>,
    is_up: bool,
    silent_ticks: u32,
    /// The frames that are waiting for room in the runtime's send queue. `queued_bytes` is their total size.
    queue: VecDeque<Bytes>,
    queued_bytes: usize,
    /// The number of bytes sent since the runtime's send queue was last empty.
    sent_bytes: usize,
}

/// A link's dial token is this offset plus the link's number. Gossip connections use lower tokens.
const FIRST_TOKEN: u64 = 1 << 60;
const LINKS_MAX: usize = 8192;
pub(super) const SILENT_TICKS_MAX: u32 = 6;
/// The flow control window of a link: a quarter of the capacity of the runtime's send queue.
const WINDOW_BYTES: usize = ovid_agent::QUEUE_BYTES_MAX / 4;

impl Links {
    pub(super) fn new(name: &str, is_candidate: bool, secret: Key) -> Self {
        let (links, conns, requests, events) = Default::default();
        Self {
            hello: Packet::Hello { name: name.to_owned(), is_candidate },
            secret,
            last: 0,
            links,
            conns,
            requests,
            events,
        }
    }

    /// Whether there is a link to the member `name`, or an attempt to open one.
    pub(super) fn has(&self, name: &str) -> bool {
        self.links.values().any(|link| link.name.as_deref() == Some(name))
    }

    pub(super) fn dial(&mut self, name: &str, to: SocketAddr, key: Key) {
        let token = FIRST_TOKEN + u64::from(self.add(key, Some(name.to_owned())));
        self.requests.push(NetworkRequest::Connect { token, to, stream: Streams::stream() });
    }

    /// Whether `event` is the start of a link on the gossip port. If so, returns its connection.
    pub(super) fn greeted_on(event: &NetworkEvent<'_>) -> Option<Conn> {
        let NetworkEvent::Frames { conn, frames } = event else { return None };
        frames.clone().next().is_some_and(cipher::is_greeting).then_some(*conn)
    }

    /// Takes over a connection whose first frame is a link greeting.
    pub(super) fn accept(&mut self, event: &NetworkEvent<'_>, keys: &[Key]) {
        let NetworkEvent::Frames { conn, ref frames } = *event else { return };
        let greeting = frames.clone().next().and_then(|frame| cipher::read_greeting(frame, keys));
        let Some((key, theirs)) = greeting.filter(|_| self.links.len() < LINKS_MAX) else {
            return self.requests.push(NetworkRequest::HangUp { conn });
        };
        let number = self.add(key, None);
        let nonce = self.nonce(number);
        self.connect(number, conn, &nonce);
        let [receiving, sending] = Cipher::pair(key, &theirs, &nonce);
        self.encrypt(number, [sending, receiving]);
    }

    /// Handles a network event. Returns `false` if the event does not belong to a link.
    pub(super) fn network(&mut self, event: &NetworkEvent<'_>) -> bool {
        let dialled = |token: u64| u32::try_from(token.checked_sub(FIRST_TOKEN)?).ok();
        match *event {
            NetworkEvent::Opened { conn, by: Opening::Dialled(token), .. } => {
                let Some(number) = dialled(token) else { return false };
                match self.links.get(&number) {
                    Some(link) => {
                        self.connect(number, conn, &cipher::greeting(link.key, &self.nonce(number)));
                    }
                    None => self.requests.push(NetworkRequest::HangUp { conn }),
                }
            }
            NetworkEvent::Unreachable { token, .. } => {
                return dialled(token).map(|number| self.close(number)).is_some();
            }
            NetworkEvent::Frames { conn, ref frames } => {
                let Some(&number) = self.conns.get(&conn) else { return false };
                if frames.clone().any(|frame| self.receive(number, frame).is_none()) {
                    self.close(number);
                }
            }
            NetworkEvent::Drained { conn } => {
                let Some(link) = self.conns.get(&conn).and_then(|number| self.links.get_mut(number)) else {
                    return false;
                };
                link.sent_bytes = 0;
                link.flush(&mut self.requests);
            }
            NetworkEvent::Closed { conn, .. } => {
                return self.conns.get(&conn).copied().map(|number| self.close(number)).is_some();
            }
            _ => return false,
        }
        true
    }

    pub(super) fn send(&mut self, number: u32, packet: &Packet) {
        let Some(link) = self.links.get_mut(&number) else { return };
        let Some([sending, _]) = &mut link.ciphers else { return };
        let frame = length_frame(|bytes| {
            let start = bytes.len();
            packet.put(bytes);
            sending.seal(bytes, start);
        });
        link.queued_bytes += frame.len();
        link.queue.push_back(frame);
        link.flush(&mut self.requests);
        if link.queued_bytes > ANSWER_BYTES_MAX {
            self.close(number);
        }
    }

    pub(super) fn broadcast(&mut self, packet: &Packet) {
        for number in self.links.keys().copied().collect::<Vec<_>>() {
            self.send(number, packet);
        }
    }

    /// Closes the links that have timed out, or whose key is no longer among `keys`.
    pub(super) fn tick(&mut self, keys: &[Key]) {
        self.links.values_mut().for_each(|link| link.silent_ticks += 1);
        let is_dead = |link: &Link| link.silent_ticks > SILENT_TICKS_MAX || !keys.contains(&link.key);
        let dead = self.links.iter().filter(|(_, link)| is_dead(link));
        for number in dead.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.close(number);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    pub(super) fn close(&mut self, number: u32) {
        let Some(link) = self.links.remove(&number) else { return };
        if let Some(conn) = link.conn {
            self.conns.remove(&conn);
            self.requests.push(NetworkRequest::HangUp { conn });
        }
        self.events.extend(link.is_up.then_some(LinkEvent::Down(number)));
    }

    fn add(&mut self, key: Key, name: Option<String>) -> u32 {
        self.last += 1;
        let queue = VecDeque::new();
        let link = Link {
            conn: None,
            key,
            name,
            ciphers: None,
            is_up: false,
            silent_ticks: 0,
            queue,
            queued_bytes: 0,
            sent_bytes: 0,
        };
        self.links.insert(self.last, link);
        self.last
    }

    fn nonce(&self, number: u32) -> [u8; 32] {
        *self.secret.derived(&number.to_be_bytes()).bytes()
    }

    /// Attaches a connection to a link and sends `first`, which is the only unencrypted frame.
    fn connect(&mut self, number: u32, conn: Conn, first: &[u8]) {
        self.links.entry(number).and_modify(|link| link.conn = Some(conn));
        self.conns.insert(conn, number);
        self.requests.push(NetworkRequest::Frames {
            conn,
            bytes: length_frame(|bytes| bytes.extend_from_slice(first)),
        });
    }

    fn encrypt(&mut self, number: u32, ciphers: [Cipher; 2]) {
        self.links.entry(number).and_modify(|link| link.ciphers = Some(ciphers));
        self.send(number, &self.hello.clone());
    }

    /// Handles a frame. Returns `None` if the link has to be closed.
    fn receive(&mut self, number: u32, frame: &[u8]) -> Option<()> {
        let link = self.links.get_mut(&number)?;
        let Some([_, receiving]) = &mut link.ciphers else {
            let key = link.key;
            self.encrypt(number, Cipher::pair(key, &self.nonce(number), frame.try_into().ok()?));
            return Some(());
        };
        let bytes = Bytes::from(receiving.open(frame)?);
        link.silent_ticks = 0;
        match (link.is_up, Reader::new(&bytes).read_all()) {
            (true, packet) => self.events.extend(packet.map(|packet| LinkEvent::Packet(number, packet))),
            (false, Ok(Packet::Hello { name, is_candidate }))
                if link.name.as_ref().is_none_or(|dialled| *dialled == name) =>
            {
                (link.is_up, link.name) = (true, Some(name.clone()));
                self.events.push_back(LinkEvent::Up { link: number, name, is_candidate });
            }
            (false, _) => return None,
        }
        Some(())
    }
}

impl Link {
    fn flush(&mut self, requests: &mut Vec<NetworkRequest>) {
        while self.sent_bytes < WINDOW_BYTES
            && let Some(conn) = self.conn
            && let Some(bytes) = self.queue.pop_front()
        {
            self.queued_bytes -= bytes.len();
            self.sent_bytes += bytes.len();
            requests.push(NetworkRequest::Frames { conn, bytes });
        }
    }
}
