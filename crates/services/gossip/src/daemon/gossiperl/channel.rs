//! The layer through which a gossiperl overlay (a cluster) sends and receives all messages. It handles
//! encryption, deduplication, statistics and the send queue.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::log_throttle;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::{Calendar, Time};
use sha2::{Digest, Sha256};

use super::cipher::{KeyId, Keyring, MAC_BYTES, Nonces, OVERLAP, Opened, PACKET_BYTES_MAX};
use super::message::{self, Message};
use super::settings::Settings;
use super::statistics::{Statistics, Way};
use super::thrift::Value;

/// A datagram to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Datagram {
    pub to: SocketAddr,
    pub bytes: Bytes,
}

/// The clock and randomness that the caller provides.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub calendar: Calendar,
    pub rng: Rng,
    /// Cryptographically random bytes ([`ovid_agent::Setup::secret`]).
    pub secret: [u8; 32],
}

/// A received message with the hash used to detect duplicates.
#[derive(Clone, Debug)]
pub(super) struct Received {
    pub message: Message,
    pub hash: MessageHash,
}

pub(super) type MessageHash = [u8; 16];

#[derive(Debug)]
pub(super) struct Channel {
    pub settings: Settings,
    /// Previous secrets with their expiry times.
    previous_secrets: Vec<(String, Time)>,
    pub keys: Keyring,
    pub nonces: Nonces,
    pub statistics: Statistics,
    calendar: Calendar,
    queue: VecDeque<Datagram>,
    seen: Seen,
    /// The number of warnings triggered by peers, for rate-limiting the log output.
    warnings: u64,
}

/// The hashes of recently received messages.
#[derive(Debug, Default)]
struct Seen {
    hashes: SortedSet<MessageHash>,
    order: VecDeque<MessageHash>,
}

/// The largest apparent clock skew that rounding and network delay alone can cause.
const CLOCK_SKEW_SECONDS: i64 = 2;
const QUEUE_MAX: usize = 16_384;
const SEEN_MAX: usize = 16_384;
const PREVIOUS_SECRETS_MAX: usize = 3;
/// The overhead of an envelope: three field headers, the message type and an id.
const ENVELOPE_BYTES: usize = 96;

impl Channel {
    pub(super) fn new(settings: Settings, mut host: Host) -> Self {
        Self {
            previous_secrets: Vec::new(),
            keys: Keyring::new(&settings.symmetric_key),
            nonces: Nonces::new(&host.secret, &mut host.rng),
            statistics: Statistics::default(),
            calendar: host.calendar,
            queue: VecDeque::new(),
            seen: Seen::default(),
            warnings: 0,
            settings,
        }
    }

    /// Applies new settings. The previous key and secret stay valid for [`OVERLAP`].
    pub(super) fn configure(&mut self, now: Time, settings: Settings) {
        self.keys.change(now, &settings.symmetric_key);
        if settings.secret != self.settings.secret {
            self.previous_secrets.push((self.settings.secret.clone(), now + OVERLAP));
            if self.previous_secrets.len() > PREVIOUS_SECRETS_MAX {
                self.previous_secrets.remove(0);
            }
        }
        self.settings = settings;
    }

    /// Whether `secret` is the overlay's current secret or a previous secret that is still valid.
    pub(super) fn is_secret(&self, now: Time, secret: &str) -> bool {
        let former = self.previous_secrets.iter().any(|(known, until)| known == secret && now < *until);
        former || self.settings.secret == secret
    }

    /// The current Unix time in seconds, as used in heartbeats.
    pub(super) fn unix_seconds(&self, now: Time) -> i64 {
        i64::try_from(self.calendar.unix_ms(now) / 1_000).unwrap_or(i64::MAX)
    }

    /// Converts a heartbeat timestamp from another daemon's clock to the local clock. `clock` is what that
    /// daemon's clock showed when it sent the message.
    ///
    /// Small clock differences are ignored. The result is never later than the original timestamp, so a
    /// heartbeat cannot become newer as it circulates between daemons.
    pub(super) fn to_local_heartbeat(&self, now: Time, clock: i64, heartbeat: i64) -> i64 {
        let own = self.unix_seconds(now);
        let ahead = clock.saturating_sub(own);
        let corrected = heartbeat.saturating_sub(if ahead > CLOCK_SKEW_SECONDS { ahead } else { 0 });
        corrected.min(own)
    }

    /// Decrypts and decodes a packet. Returns `None` if it does not belong to this overlay.
    pub(super) fn open(&mut self, now: Time, packet: &[u8]) -> Option<Opened<Received>> {
        let opened = self.keys.open(now, packet, |plain| {
            let (message, length) = message::decode(plain).ok()?;
            Some((Received { message, hash: hash_of(&plain[..length]) }, length))
        });
        match &opened {
            Some(opened) => {
                self.statistics.record(now, opened.content.message.kind(), Way::In, packet.len());
            }
            None => self.statistics.record_failed(now),
        }
        opened
    }

    /// Records a message's hash and returns whether it was seen recently.
    pub(super) fn is_duplicate(&mut self, hash: MessageHash) -> bool {
        if !self.seen.hashes.insert(hash) {
            return true;
        }
        self.seen.order.push_back(hash);
        if self.seen.order.len() > SEEN_MAX
            && let Some(oldest) = self.seen.order.pop_front()
        {
            self.seen.hashes.remove(&oldest);
        }
        false
    }

    /// Sends a message to a local client.
    pub(super) fn send_to_client(&mut self, now: Time, to: SocketAddr, key: KeyId, message: &Message) {
        let id = self.nonces.uuid();
        let content = message::encode(message, &id);
        self.seal(now, to, key, message.kind(), content, false);
    }

    /// Sends a message to a daemon once with each of `keys`, because the daemon may not have the newest key
    /// yet.
    pub(super) fn send_to_daemon(&mut self, now: Time, to: SocketAddr, keys: &[KeyId], message: &Message) {
        let id = self.nonces.uuid();
        let content = message::encode(message, &id);
        for key in keys {
            self.seal(now, to, *key, message.kind(), content.clone(), true);
        }
    }

    /// Rate-limits warnings that peers can trigger at will. Returns whether to log this warning.
    pub(super) fn should_warn(&mut self) -> bool {
        log_throttle::should_log(&mut self.warnings)
    }

    pub(super) fn next_datagram(&mut self) -> Option<Datagram> {
        self.queue.pop_front()
    }

    fn seal(&mut self, now: Time, to: SocketAddr, key: KeyId, kind: &str, content: Vec<u8>, is_signed: bool) {
        let packet = self.keys.seal(key, self.nonces.bytes(), content, is_signed);
        if self.queue.len() >= QUEUE_MAX || packet.len() > PACKET_BYTES_MAX {
            if self.should_warn() {
                let (name, length) = (&self.settings.member_name, packet.len());
                log::warn!(
                    "gossiperl: {name} dropped a {kind} of {length} bytes to {to}: too large or queue full"
                );
            }
            return;
        }
        self.statistics.record(now, kind, Way::Out, packet.len());
        self.queue.push_back(Datagram { to, bytes: packet.into() });
    }
}

/// The hash that identifies an envelope.
pub(super) fn hash_of(envelope: &[u8]) -> MessageHash {
    *Sha256::digest(envelope).first_chunk().expect("a hash has 32 bytes")
}

/// Splits `values` into chunks, each small enough for a packet that also holds `overhead` bytes of other
/// fields. Returns at least one chunk.
pub(super) fn parts<V: Value>(values: Vec<V>, packet_bytes_max: usize, overhead: usize) -> Vec<Vec<V>> {
    // Subtract the IV, the MAC, the padding and the envelope. Only three quarters of the remaining space is
    // usable, because the envelope's payload is encoded as base64.
    let sealed = packet_bytes_max.saturating_sub(3 * MAC_BYTES + ENVELOPE_BYTES);
    let room = (sealed / 4 * 3).saturating_sub(overhead);
    let (mut parts, mut left) = (vec![Vec::new()], room);
    let mut encoded = Vec::new();
    for value in values {
        encoded.clear();
        value.write(&mut encoded);
        if encoded.len() > left && parts.last().is_some_and(|part| !part.is_empty()) {
            parts.push(Vec::new());
            left = room;
        }
        left = left.saturating_sub(encoded.len());
        parts.last_mut().expect("there is always one part").push(value);
    }
    parts
}
