//! Which users are known to use which of this node's relays. Relays do not pass mail to each other, so a
//! message counts as held only at a relay that its recipient uses. The evidence is mail or a broadcast from
//! that user which has arrived through the relay.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::codec::Encoded as _;
use ovid_agent::sorted::SortedMap;
use ovid_log::values::under;

use crate::groups::person::PersonId;
use crate::groups::stored::{Stored, read};

/// The Unix time at which each user was last seen at each relay.
#[derive(Debug, Default)]
pub(super) struct RelayUsers(SortedMap<(PersonId, SocketAddr), u64>);

/// The precision of the times, which limits the writes to disk.
const REFRESH_MS: u64 = 86_400_000;
const AGE_MS_MAX: u64 = 30 * 86_400_000;
const ENTRIES_MAX: usize = 100_000;

impl RelayUsers {
    pub(super) fn restore(former: &BTreeMap<String, Bytes>) -> Self {
        Self(under(former, "relay-user/").filter_map(|(_, value)| read(Some(value))).collect())
    }

    pub(super) fn contains(&self, person: PersonId, relay: SocketAddr) -> bool {
        self.0.contains_key(&(person, relay))
    }

    /// Notes that a user was seen at a relay, and returns whether that is news.
    pub(super) fn note(
        &mut self,
        person: PersonId,
        relay: SocketAddr,
        unix_ms: u64,
        stored: &mut Stored,
    ) -> bool {
        let key = (person, relay);
        let known = self.0.get(&key);
        if known.map_or(self.0.len() >= ENTRIES_MAX, |seen_ms| unix_ms.abs_diff(*seen_ms) < REFRESH_MS) {
            return false;
        }
        stored.set(name(key), Some((key, unix_ms).encoded().into()));
        self.0.insert(key, unix_ms).is_none()
    }

    /// Forgets the users who have not been seen for a long time.
    pub(super) fn sweep(&mut self, unix_ms: u64, stored: &mut Stored) {
        self.0.retain(|key, seen_ms| {
            let is_recent = unix_ms.saturating_sub(*seen_ms) < AGE_MS_MAX;
            if !is_recent {
                stored.set(name(*key), None);
            }
            is_recent
        });
    }
}

fn name((person, relay): (PersonId, SocketAddr)) -> String {
    format!("relay-user/{person}/{relay}")
}
