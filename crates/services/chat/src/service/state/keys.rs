//! Deduplication of messages by idempotency key. HTTP clients choose a key for each message instead of
//! numbering their messages, so a retry is recognised on any server and in any session.
//!
//! Only accepted messages are remembered, so a refused message can be sent again with the same key. In a
//! sharded chat, each shard remembers the keys of its own conversations.

use ovid_agent::codec::{Encoded, encoded};
use ovid_agent::sorted::{SortedMap, SortedSet};
use sha2::{Digest as _, Sha256};

use super::{Command, Effect, Outcome, Place, State, UserId};

/// Identifies a message and its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageKey([u8; 16]);

/// The message that was accepted with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::service) struct Original {
    pub sender: UserId,
    pub place: Place,
    pub time_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    /// Each key's message, and the number of the record that posted it.
    known: SortedMap<MessageKey, (u64, Original)>,
    by_record: SortedMap<u64, MessageKey>,
    by_user: SortedMap<UserId, SortedSet<u64>>,
    dirty: SortedSet<MessageKey>,
}

encoded! { struct MessageKey(bytes) }
encoded! { struct Original { sender, place, time_ms } }

impl MessageKey {
    /// Derives the key from the client's `id`. It covers the recipient and the text, so that a client that
    /// reuses an id for another message loses nothing. Keys are stored, so this derivation must never change.
    pub(in crate::service) fn new(from: UserId, id: &str, to: &str, text: &str) -> Self {
        let hash = Sha256::digest((from, id.to_owned(), to.to_owned(), text.to_owned()).encoded());
        Self(*hash.first_chunk().expect("32 bytes"))
    }
}

impl State {
    pub(in crate::service) fn original(&self, key: MessageKey) -> Option<Original> {
        self.keys.known.get(&key).map(|(_, original)| *original)
    }

    pub(super) fn post_once(&mut self, at_ms: u64, key: MessageKey, post: Command) -> Outcome {
        if self.original(key).is_some() {
            self.count_record();
            return Outcome::Done(vec![Effect::Repeated]);
        }
        let outcome = self.apply(at_ms, post);
        if let Outcome::Done(effects) = &outcome
            && let Some(Effect::Posted { conversation, message }) = effects.first()
        {
            let place = Place { conversation: *conversation, sequence: message.sequence };
            self.remember_key(key, Original { sender: message.sender, place, time_ms: message.time_ms });
        }
        outcome
    }

    /// Remembers a key, and forgets the oldest ones beyond the limits. The limit per user keeps one user from
    /// evicting everyone else's keys.
    pub(super) fn remember_key(&mut self, key: MessageKey, original: Original) {
        let keys = &mut self.keys;
        keys.remove(key);
        keys.insert(key, (self.numbers.records, original));
        keys.dirty.insert(key);
        let own = &keys.by_user[&original.sender];
        if let Some(oldest) = own.first().filter(|_| own.len() > KEYS_PER_USER_MAX) {
            keys.remove(keys.by_record[oldest]);
        }
        while keys.known.len() > self.limits.clients_max
            && let Some((_, oldest)) = keys.by_record.first_key_value()
        {
            keys.remove(*oldest);
        }
    }
}

impl Keys {
    pub(super) fn insert(&mut self, key: MessageKey, (record, original): (u64, Original)) {
        self.known.insert(key, (record, original));
        self.by_record.insert(record, key);
        self.by_user.entry(original.sender).or_default().insert(record);
    }

    fn remove(&mut self, key: MessageKey) {
        let Some((record, Original { sender, .. })) = self.known.remove(&key) else { return };
        self.by_record.remove(&record);
        self.dirty.insert(key);
        let own = self.by_user.get_mut(&sender).expect("every key has a sender");
        own.remove(&record);
        if own.is_empty() {
            self.by_user.remove(&sender);
        }
    }

    /// Passes the rows that have changed to `put`.
    pub(super) fn take_rows(&mut self, put: &mut impl FnMut(Vec<u8>, Option<Vec<u8>>)) {
        for key in std::mem::take(&mut self.dirty) {
            put((ROW, key).encoded(), self.known.get(&key).map(Encoded::encoded));
        }
    }
}

/// The key prefix of the rows of this module.
pub(super) const ROW: u8 = b'K';
/// It must never change, because all versions must reach the same outcome when they apply a record.
const KEYS_PER_USER_MAX: usize = 10_000;
