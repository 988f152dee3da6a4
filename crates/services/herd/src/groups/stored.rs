//! A node's persistent state, which is a set of named values kept in the agent's durable log.
//!
//! All changes that one input to the agent causes form one log record. The log's snapshot has one row per
//! value. The agent has its own in-memory state, so this module keeps a value only until it has been handed
//! to the log.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::Row;
use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::sorted::SortedMap;
use ovid_log::values::{self, Change};

use super::clients::ReadMarker;
use super::follower::Receipts;
use super::keys::Keyring;
use super::message::{Message, MessageId};
use super::node::{Contact, DepartureRecord, GroupRecord, Limited};
use super::person::PersonId;
use super::policy::{SealedTopic, Setting};
use super::relay::{Entry, Item, Slot, Topic};

#[derive(Debug)]
pub(crate) struct Stored {
    /// The values from before the restart, until the node takes them.
    former: BTreeMap<String, Bytes>,
    /// The changes since the last call to `take_rows`, or `None` if the log takes no snapshots.
    changed: Option<SortedMap<String, Option<Bytes>>>,
    /// Changes for the next record.
    new: Vec<(String, Option<Bytes>)>,
    has_started: bool,
}

impl Stored {
    pub(crate) fn new(log_keeps_rows: bool) -> Self {
        let changed = log_keeps_rows.then(SortedMap::new);
        Self { former: BTreeMap::new(), changed, new: Vec::new(), has_started: false }
    }

    /// Sets a value, or deletes it if `value` is `None`.
    pub(crate) fn set(&mut self, name: String, value: Option<Bytes>) {
        self.new.push((name, value));
    }

    /// Discards the pending changes. Used when there is no log.
    pub(crate) fn forget(&mut self) {
        self.new.clear();
    }

    /// Builds a log record from the pending changes, if there are any. `apply` returns `token` once the
    /// record is durable. Pass 0 if nothing is waiting for the record.
    pub(crate) fn take_record(&mut self, token: u64) -> Option<Vec<u8>> {
        if self.new.is_empty() && token == 0 {
            return None;
        }
        Some(Change { token, values: std::mem::take(&mut self.new) }.to_record())
    }

    /// Applies a committed record and returns its token.
    pub(crate) fn apply(&mut self, record: &[u8]) -> Option<u64> {
        let Change { token, values } = Change::read(record)?;
        for (name, value) in values {
            if !self.has_started {
                values::set(&mut self.former, &name, value.clone());
            }
            if let Some(changed) = &mut self.changed {
                changed.insert(name, value);
            }
        }
        Some(token)
    }

    /// Requeues the changes of a record that could not be stored. Changes made since then take precedence.
    pub(crate) fn put_back(&mut self, record: &[u8]) {
        if let Some(change) = Change::read(record) {
            self.new.splice(0..0, change.values);
        }
    }

    /// Loads one chunk of a snapshot.
    pub(crate) fn restore(&mut self, rows: &[Row], is_first: bool) {
        values::restore(&mut self.former, rows, is_first);
    }

    pub(crate) fn take_rows(&mut self) -> Vec<Row> {
        let changed = self.changed.as_mut().map_or_default(std::mem::take);
        changed.into_iter().map(|(name, value)| Row { key: name.into(), value }).collect()
    }

    /// Returns the values that were stored before the restart.
    pub(crate) fn start(&mut self) -> BTreeMap<String, Bytes> {
        self.has_started = true;
        std::mem::take(&mut self.former)
    }
}

/// Decodes a stored value, if there is one.
pub(super) fn read<T: Encoded>(value: Option<&Bytes>) -> Option<T> {
    Reader::new(value?).read_all().ok()
}

/// Whether this version can decode the value that is stored under `name`.
pub(super) fn is_readable(name: &str, value: &Bytes) -> bool {
    fn is<T: Encoded>(value: &Bytes) -> bool {
        Reader::new(value).read_all::<T>().is_ok()
    }
    match name.split_once('/').map_or(name, |(kind, _)| kind) {
        "contact" => is::<(Contact, u64)>(value),
        "departure" => is::<DepartureRecord>(value),
        "group" => is::<GroupRecord>(value),
        "held" => is::<Vec<MessageId>>(value),
        "keys" => is::<Keyring>(value),
        "limited" => Limited::read_list(value).is_some(),
        "logged-out" => is::<u64>(value),
        "mail" => is::<Item>(value),
        "message" => is::<Message>(value),
        "nick" | "nick-given" => std::str::from_utf8(value).is_ok(),
        "nick-of" => is::<PersonId>(value),
        "outbox" => is::<((Topic, Slot), Entry)>(value),
        "relay-logins" => is::<(Vec<u64>, BTreeMap<SocketAddr, u64>)>(value),
        "relay-names" => is::<Vec<String>>(value),
        "relay-user" => is::<((PersonId, SocketAddr), u64)>(value),
        "peers" | "relays" => is::<Vec<SocketAddr>>(value),
        "receipts" => is::<Receipts>(value),
        "seen" => is::<ReadMarker>(value),
        "settings" => is::<Vec<Setting>>(value),
        "topics" => is::<Vec<SealedTopic>>(value),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limited_invitations_of_the_first_layout_are_readable() {
        let invitation = (((PersonId([7; 32]), 3_u32), u64::MAX), (5_u64, Vec::<PersonId>::new()));
        for count in 1..4 {
            let value = Bytes::from(vec![invitation.clone(); count].encoded());
            assert!(is_readable("limited/group", &value));
            assert_eq!(Limited::read_list(&value).map(|list| list.len()), Some(count));
        }
    }

    #[test]
    fn stored_values_survive_a_restart() {
        let mut first = Stored::new(true);
        first.start();
        assert_eq!(first.take_record(0), None);
        for (name, value) in [("a", Some("1")), ("b", Some("2")), ("a", None)] {
            first.set(name.to_owned(), value.map(Bytes::from));
        }
        let record = first.take_record(7).expect("there are changes");
        assert_eq!((first.apply(&record), Change::token_of(&record)), (Some(7), Some(7)));
        assert_eq!(first.apply(b"something else"), None);
        let rows = first.take_rows();
        assert!(first.take_rows().is_empty());
        first.set("c".to_owned(), Some("3".into()));
        let later = first.take_record(0).expect("there are changes");
        let mut again = Stored::new(true);
        again.restore(&rows, true);
        again.apply(&later);
        let expected = [("b", "2"), ("c", "3")].map(|(name, value)| (name.to_owned(), Bytes::from(value)));
        assert_eq!(again.start(), expected.into());
    }
}
