//! Migrates keys to another shard, together with the client sessions.
//!
//! **Invariant.** For each session, a shard stores a sequence number by which it detects duplicate writes.
//! This number is at least that of every write by the session to the shard's keys, including writes made
//! before those keys migrated here. Evicting a session loses its number. So if either the sending or the
//! receiving shard has evicted a session, the receiver must treat the session as evicted after the migration.

use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Fixed, Reader, ToEnd, encoded};
use ovid_agent::sorted::SortedMap;

use super::entries::Entry;
use super::indexes::ITEM_OVERHEAD_BYTES;
use super::writers::Writers;
use super::{Answer, SessionState, State};
use crate::protocol::Item;

/// A batch of keys and sessions that one shard sends to another. It is stored in the receiver's log.
struct Exported {
    entries: Vec<(String, String)>,
    clients: SortedMap<u64, Client>,
    /// A session is identified by the log index at which it was opened. Sessions up to this index count as
    /// evicted, unless they are in `clients`.
    evicted: u64,
    /// Replaces `entries` if the sender keeps indexes. The receiver then keeps them too.
    indexed: Option<Indexed>,
}

struct Indexed {
    items: Vec<Item>,
    /// An upper bound on every index that the sender has assigned.
    index: u64,
    writers: Writers,
}

struct Client {
    nonce: u64,
    /// The sequence number of the last write, and whether its response was `Done` instead of `Nothing`.
    last: Option<(u64, bool)>,
}

encoded! { struct Exported { entries, clients, evicted, indexed as ToEnd } }
encoded! { struct Indexed { items, index, writers } }
encoded! { struct Client { nonce as Fixed, last } }

impl State {
    pub(crate) fn keys_from(&self, first: &str) -> impl Iterator<Item = (&str, usize)> {
        let overhead = if self.has_indexes() { ITEM_OVERHEAD_BYTES } else { 0 };
        self.entries.starting_at(first).map(move |(key, entry)| (key, entry.value.len() + overhead))
    }

    pub(crate) fn export(&self, keys: &[&str]) -> Vec<u8> {
        let client = |index| {
            let SessionState { nonce, last, .. } = &self.clients[&index];
            let last = last.as_ref().map(|(number, answer)| (*number, *answer == Answer::Done));
            (index, Client { nonce: *nonce, last })
        };
        let mut newest = self.by_use.iter().rev().map(|(_, index)| *index);
        let clients = newest.by_ref().take(CLIENTS_EXPORTED_MAX).map(client).collect();
        // The first shard has no `evicted_max`, so use its last applied index instead. All sessions are
        // opened at the first shard, so if it lacks a session with an applied index, it has evicted the
        // session.
        let evicted = newest.fold(self.evicted_max.unwrap_or(self.applied.0), u64::max);
        let items = keys.iter().filter_map(|key| Some(self.entries.get(key)?.to_item(key, true)));
        let (entries, indexed) = if self.has_indexes() {
            let (index, writers) = (self.current_index(), self.writers.clone());
            (Vec::new(), Some(Indexed { items: items.collect(), index, writers }))
        } else {
            (items.map(|item| (item.key, String::from_utf8_lossy(&item.value).into_owned())).collect(), None)
        };
        Exported { entries, clients, evicted, indexed }.encoded()
    }

    pub(crate) fn import(&mut self, bytes: &[u8]) -> Result<(), WireError> {
        let Exported { entries, clients, evicted, indexed } = Reader::copying(bytes).read_all()?;
        for (key, value) in entries {
            self.key_changed(&key);
            self.entries.insert(&key, Entry::unindexed(&value));
        }
        if let Some(Indexed { items, index, writers }) = indexed {
            for item in &items {
                self.key_changed(&item.key);
                self.entries.insert(&item.key, Entry::of_item(item));
            }
            self.start_indexes(index);
            self.merge_writers(writers);
        }
        self.raise_floor();
        let own = self.clients.range(..=evicted).map(|(index, _)| *index);
        let lost: Vec<u64> = own.filter(|index| !clients.contains_key(index)).collect();
        for (index, client) in &clients {
            self.merge(*index, client);
        }
        for index in lost {
            self.evict(index);
        }
        self.evicted_max = self.evicted_max.map(|own| own.max(evicted));
        self.shards_changed();
        self.evict_clients();
        Ok(())
    }

    fn merge(&mut self, index: u64, theirs: &Client) {
        let last =
            theirs.last.map(|(number, done)| (number, if done { Answer::Done } else { Answer::Nothing }));
        // The same put may have been refused at the key's old shard (see `quota`) and applied at its new
        // shard. So for equal sequence numbers, `Done` wins.
        let rank = |last: &Option<(u64, Answer)>| {
            last.as_ref().map(|(number, answer)| (*number, *answer == Answer::Done))
        };
        match self.clients.get_mut(&index) {
            Some(own) if own.nonce == theirs.nonce && rank(&own.last) < theirs.last => own.last = last,
            None if self.evicted_max.is_some_and(|evicted| index > evicted) => {
                self.clients.insert(index, SessionState { nonce: theirs.nonce, used: self.applied.0, last });
                self.by_use.insert((self.applied.0, index));
            }
            _ => return,
        }
        self.client_changed(index);
    }
}

/// The maximum number of sessions in a batch. Each takes up to 30 bytes. If a shard has more sessions, the
/// least recently used ones are left out and count as evicted, so their clients must open new sessions.
const CLIENTS_EXPORTED_MAX: usize = 10_000;
