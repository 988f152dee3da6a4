//! The keys with which a node logs in to its relays.
//!
//! A copy of a data folder has the same keys as the original. The two nodes would disconnect each other, and
//! neither would get the other's mail, since a relay does not send a client its own items. A restored folder
//! would likewise never get the mail that it wrote after the backup. Each start of a node therefore leaves a
//! *marker* at the relays. A node that finds the marker of a start that its folder does not know takes a new
//! key for that relay. The items of the old key stay there until they expire.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::codec::Encoded;

use super::{Slot, Topic};
use crate::groups::keys::Envelope;
use crate::groups::person::Identity;
use crate::groups::stored::{Stored, read};

#[derive(Debug)]
pub(in crate::groups) struct Logins {
    /// The secret from which the keys are derived. It belongs to this folder.
    secret: [u8; 32],
    /// The topic of the markers.
    pub(super) topic: Topic,
    /// This folder's latest starts, ending with the current one.
    starts: Vec<u64>,
    /// The start at which the key for a relay was last changed, if it ever was.
    changed_at: BTreeMap<SocketAddr, u64>,
    has_changed: bool,
}

/// The rank of the markers' slots.
pub(super) const MARKER: u8 = u8::MAX;
const STARTS_MAX: usize = 64;

impl Logins {
    /// `start` must be different at each start, and grow with the time.
    pub(in crate::groups) fn restore(
        former: Option<&Bytes>,
        secret: [u8; 32],
        topic: Topic,
        start: u64,
    ) -> Self {
        let (mut starts, changed_at): (Vec<u64>, _) = read(former).unwrap_or_default();
        starts.push(start);
        starts.drain(..starts.len().saturating_sub(STARTS_MAX));
        Self { secret, topic, starts, changed_at, has_changed: true }
    }

    pub(super) fn store(&mut self, stored: &mut Stored) {
        if std::mem::take(&mut self.has_changed) {
            let value = (self.starts.clone(), self.changed_at.clone()).encoded();
            stored.set("relay-logins".to_owned(), Some(value.into()));
        }
    }

    pub(super) fn key(&self, relay: SocketAddr) -> Identity {
        let change = self.changed_at.get(&relay).map_or_default(Encoded::encoded);
        Identity::of_seed(
            Envelope::of_secret(self.secret).hash(b"relay key", &[relay.encoded(), change].concat()),
        )
    }

    pub(super) fn marker(&self) -> Slot {
        Slot((u128::from(MARKER) << 120 | u128::from(self.start())).to_be_bytes())
    }

    /// Changes the key for a relay if the items of the current key include another folder's marker. Returns
    /// whether it did.
    pub(super) fn change_if_shared(&mut self, relay: SocketAddr, held: &[(Topic, Slot)]) -> bool {
        let markers = held.iter().filter(|(topic, slot)| *topic == self.topic && slot.rank() == MARKER);
        let mut starts = markers.map(|(_, slot)| u64::from_be_bytes(*slot.0.last_chunk().expect("16 bytes")));
        let is_forgotten = |start| self.starts.len() == STARTS_MAX && start < self.starts[0];
        let is_shared = starts.any(|start| !self.starts.contains(&start) && !is_forgotten(start));
        if is_shared {
            let start = self.start();
            // A folder can be copied again while this node keeps running.
            self.changed_at
                .entry(relay)
                .and_modify(|last| *last = start.max(last.wrapping_add(1)))
                .or_insert(start);
            self.has_changed = true;
        }
        is_shared
    }

    fn start(&self) -> u64 {
        *self.starts.last().expect("the current start is listed")
    }
}
