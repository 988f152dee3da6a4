//! The packet layer: seals (encrypts and authenticates) and opens packets, and tracks each peer's address and
//! received sequence numbers.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::Encoded;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::MemberId;
use super::keys::{Key, Keyring, Opened, Receiver, ReplayWindow, SEAL_BYTES, Sealer, Way};
use super::packet::Part;

/// A packet for the caller to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Transmission {
    Datagram {
        to: SocketAddr,
        bytes: Bytes,
    },
    /// A packet to send over TCP. Either it is too large for a datagram, or its receiver is given by a host
    /// name, which only TCP connections resolve.
    Stream {
        to: SocketAddr,
        bytes: Bytes,
    },
    /// A packet to send to everyone on the local network.
    Multicast {
        bytes: Bytes,
    },
}

#[derive(Debug)]
pub(super) struct Transport {
    own: MemberId,
    keyring: Keyring,
    sealer: Sealer,
    peers: SortedMap<MemberId, PeerState>,
    greetings: usize,
    pub(super) transmissions: VecDeque<Transmission>,
    pub(super) counters: PacketCounters,
}

/// The transport state for one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerState {
    datagrams: ReplayWindow,
    streams: ReplayWindow,
    /// The time at which the last packet arrived.
    pub(super) last: Time,
    /// The source address of the last datagram.
    pub(super) address: Option<SocketAddr>,
    /// The time at which the peer was last asked to send its member record or to refute a claim about itself.
    pub(super) prompted_at: Option<Time>,
    /// The key that sealed the peer's last packet.
    key: Key,
    /// Whether the last outgoing packet used the peer's key instead of our primary key. While the two keys
    /// differ, packets alternate between them.
    uses_theirs: bool,
    /// The start of the current one-second rate limit window. `packets` counts the packets received in it.
    second: Time,
    packets: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PacketCounters {
    pub sent: u64,
    pub bytes_sent: u64,
    pub received: u64,
    /// Packets that were not sealed with a cluster key, or were for another member.
    pub refused: u64,
    /// Duplicated or replayed packets.
    pub repeated: u64,
    /// Packets dropped by the per-member rate limit.
    pub excessive: u64,
}

/// The largest packet contents, in bytes, that avoid IP fragmentation on common networks.
pub(super) const CONTENTS_MAX: usize = 1_400 - SEAL_BYTES;
/// A response of up to this many datagrams is sent over UDP. If a datagram is lost, the next anti-entropy
/// exchange repairs the loss.
const DATAGRAMS_MAX: usize = 8;
/// Over TCP, parts are batched into packets of up to this size.
const STREAM_BYTES: usize = 256 << 10;
/// The maximum number of packets per second that this member accepts from each peer, so that no peer can
/// overload it.
const PACKETS_MAX: u32 = 5_000;

impl Transport {
    pub(super) fn new(own: MemberId, keyring: Keyring) -> Self {
        let sealer = Sealer::new(own, &keyring);
        Self {
            own,
            keyring,
            sealer,
            peers: SortedMap::new(),
            greetings: 0,
            transmissions: VecDeque::new(),
            counters: PacketCounters::default(),
        }
    }

    pub(super) fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    pub(super) fn use_keys(&mut self, keyring: Keyring) {
        self.sealer.use_keys(&keyring);
        self.keyring = keyring;
    }

    /// Opens a packet. Returns `None` if the packet should be ignored.
    pub(super) fn open<'p>(
        &mut self,
        now: Time,
        from: SocketAddr,
        packet: &'p mut [u8],
    ) -> Option<Opened<'p>> {
        let Some(opened) = self.keyring.open(self.own, packet) else {
            self.counters.refused += 1;
            return None;
        };
        if opened.sender == self.own {
            // Accept our own `Hello`, because it reveals that a seed address points to this member.
            return (opened.receiver == Receiver::Anyone).then_some(opened);
        }
        self.counters.received += 1;
        if opened.receiver == Receiver::Anyone {
            return Some(opened);
        }
        let peer_state = self.peers.entry(opened.sender).or_insert_with(|| PeerState::new(now, opened.key));
        if now.since(peer_state.second) >= Duration::from_secs(1) {
            (peer_state.second, peer_state.packets) = (now, 0);
        }
        peer_state.packets += 1;
        if peer_state.packets > PACKETS_MAX {
            self.counters.excessive += 1;
            return None;
        }
        let window =
            if opened.way == Way::Datagram { &mut peer_state.datagrams } else { &mut peer_state.streams };
        if !window.accept(opened.number) {
            self.counters.repeated += 1;
            return None;
        }
        (peer_state.last, peer_state.key) = (now, opened.key);
        if opened.way == Way::Datagram {
            peer_state.address = Some(from);
        }
        Some(opened)
    }

    pub(super) fn peer_state(&self, member: MemberId) -> Option<&PeerState> {
        self.peers.get(&member)
    }

    /// Rate-limits prompts, which ask a member to send its record or to refute a claim about it. Returns
    /// whether a prompt may be sent now.
    pub(super) fn may_prompt(&mut self, now: Time, member: MemberId) -> bool {
        let Some(peer_state) = self.peers.get_mut(&member) else { return false };
        let may = peer_state.prompted_at.is_none_or(|at| now.since(at) >= PROMPT_INTERVAL);
        if may {
            peer_state.prompted_at = Some(now);
        }
        may
    }

    /// Forgets a member's source address, because the member has moved or was removed. Its replay windows are
    /// kept, so that replayed packets cannot resurrect the member.
    pub(super) fn forget_address(&mut self, member: MemberId) {
        if let Some(peer_state) = self.peers.get_mut(&member) {
            peer_state.address = None;
        }
    }

    /// Forgets the peers that have sent nothing for `time`.
    pub(super) fn forget_silent(&mut self, now: Time, time: Duration) {
        self.peers.retain(|_, peer_state| now.since(peer_state.last) < time);
    }

    /// Picks the key for a packet to `member`. A member that missed a key rotation knows only the old key. So
    /// if `member` last used a key other than our primary key, every second packet uses that key.
    fn key_for(&mut self, member: MemberId) -> Key {
        let first = self.keyring.first();
        let Some(peer_state) = self.peers.get_mut(&member) else { return first };
        if peer_state.key == first || !self.keyring.keys().contains(&peer_state.key) {
            return first;
        }
        peer_state.uses_theirs = !peer_state.uses_theirs;
        if peer_state.uses_theirs { peer_state.key } else { first }
    }

    /// The sequence number of the next datagram.
    pub(super) fn next_datagram(&self) -> u64 {
        self.sealer.next_datagram()
    }

    /// Sends contents that fit into a datagram.
    pub(super) fn send_datagram(&mut self, to: MemberId, at: SocketAddr, contents: &[u8]) {
        self.send_by(Way::Datagram, to, at, contents);
    }

    /// Sends a `Hello` to an address whose member id is unknown, or by multicast if `at` is `None`.
    pub(super) fn greet(&mut self, at: Option<SocketAddr>, way: Way, greeting: u32) {
        let contents = Part::Hello { greeting }.encoded();
        // We do not know which keys the receiver has, so cycle through ours.
        let keys = self.keyring.keys();
        let key = keys[self.greetings % keys.len()];
        self.greetings += 1;
        let bytes = self.seal(key, Receiver::Anyone, way, &contents);
        self.transmissions.push_back(match (at, way) {
            (None, _) => Transmission::Multicast { bytes },
            (Some(to), Way::Datagram) => Transmission::Datagram { to, bytes },
            (Some(to), Way::Stream) => Transmission::Stream { to, bytes },
        });
    }

    /// Sends parts of any size to `at`: over UDP if they are small, otherwise over TCP.
    pub(super) fn send(&mut self, to: MemberId, at: SocketAddr, parts: &[Part]) {
        let parts: Vec<Vec<u8>> = parts.iter().map(Encoded::encoded).collect();
        let longest = parts.iter().map(Vec::len).max().unwrap_or(0);
        let all: usize = parts.iter().map(Vec::len).sum();
        let way = if longest > CONTENTS_MAX || all > DATAGRAMS_MAX * CONTENTS_MAX / 2 {
            Way::Stream
        } else {
            Way::Datagram
        };
        let bytes_max = if way == Way::Stream { STREAM_BYTES } else { CONTENTS_MAX };
        let mut contents = Vec::new();
        for part in parts {
            if !contents.is_empty() && contents.len() + part.len() > bytes_max {
                self.send_by(way, to, at, &std::mem::take(&mut contents));
            }
            contents.extend_from_slice(&part);
        }
        if !contents.is_empty() {
            self.send_by(way, to, at, &contents);
        }
    }

    pub(super) fn send_by(&mut self, way: Way, to: MemberId, at: SocketAddr, contents: &[u8]) {
        let key = self.key_for(to);
        self.send_with(key, way, to, at, contents);
    }

    pub(super) fn send_with(&mut self, key: Key, way: Way, to: MemberId, at: SocketAddr, contents: &[u8]) {
        let bytes = self.seal(key, Receiver::Member(to), way, contents);
        self.transmissions.push_back(match way {
            Way::Datagram => Transmission::Datagram { to: at, bytes },
            Way::Stream => Transmission::Stream { to: at, bytes },
        });
    }

    fn seal(&mut self, key: Key, receiver: Receiver, way: Way, contents: &[u8]) -> Bytes {
        let packet = self.sealer.seal(key, receiver, way, contents);
        self.counters.sent += 1;
        self.counters.bytes_sent += packet.len() as u64;
        packet.into()
    }
}

impl PeerState {
    fn new(now: Time, key: Key) -> Self {
        Self {
            key,
            uses_theirs: false,
            datagrams: ReplayWindow::default(),
            streams: ReplayWindow::default(),
            last: now,
            address: None,
            prompted_at: None,
            second: now,
            packets: 0,
        }
    }
}

/// The minimum interval between two prompts to the same member. See `Transport::may_prompt`.
const PROMPT_INTERVAL: Duration = Duration::from_millis(300);
