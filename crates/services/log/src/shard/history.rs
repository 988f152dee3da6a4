//! Checks that backups of the shards' logs are mutually consistent. All backups are cut off at the same
//! timestamp, but the shards' clocks differ. So in the backups, one shard may have deleted keys that another
//! has not yet received.

use std::collections::BTreeMap;

use ovid_agent::Row;
use thiserror::Error;

use super::message::{MARK, Record, unmarked};
use super::ownership::Ownership;

/// The history of moves (migrations of keys to new shards) in one shard's log. It can be built without
/// running the service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveHistory {
    /// The shard counts `(to, from)` of the last move that this shard has started.
    pub(super) last: Option<(u32, u32)>,
    /// Whether the shard has deleted any batch in that move.
    pub(super) has_advanced: bool,
    /// The number of the last batch that the shard has deleted, in any move.
    pub(super) removed: u64,
    /// The number of the last batch imported from each other shard.
    pub(super) imported: BTreeMap<u32, u64>,
}

/// The reason why the logs are inconsistent. Shards are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Misfit {
    #[error("the service had {0} shards at that time, but the configuration has fewer")]
    Shards(u32),
    #[error("keys were being migrated at that time, and shard {0} is behind the others")]
    Behind(u32),
    #[error("shard {0} has keys that the other shards had not yet sent it at that time")]
    Ahead(u32),
}

impl MoveHistory {
    pub fn add_rows(&mut self, rows: &[Row]) {
        let own = rows.iter().find(|row| row.key == MARK);
        if let Some(Ok(ownership)) = own.and_then(|row| unmarked::<Ownership>(row.value.as_ref()?)) {
            *self = ownership.history();
        }
    }

    /// Processes a record that follows the snapshot. Any step of a move may appear in the log more than once.
    pub fn add_record(&mut self, record: &[u8]) {
        match unmarked(record) {
            Some(Ok(Record::Begin { from, to, .. }))
                if self.last.is_none_or(|(shards, _)| shards <= from) =>
            {
                (self.last, self.has_advanced) = (Some((to, from)), false);
            }
            Some(Ok(Record::Advance { batch } | Record::AdvanceTo { batch, .. })) if batch > self.removed => {
                (self.removed, self.has_advanced) = (batch, true);
            }
            Some(Ok(Record::Import(parcel))) => {
                let last = self.imported.entry(parcel.source).or_default();
                *last = parcel.batch.max(*last);
            }
            _ => {}
        }
    }

    /// Checks the histories of all shards of a service, given in shard order. They must agree on the last
    /// move. Each new shard must have every batch that the old shards have deleted, and may also have the
    /// batch that is currently being moved.
    pub fn check(shards: &[Self]) -> Result<(), Misfit> {
        let last = shards.iter().filter_map(|shard| shard.last).max();
        let (to, from) = last.unwrap_or_default();
        if to as usize > shards.len() {
            return Err(Misfit::Shards(to));
        }
        for (number, shard) in (0..).zip(shards) {
            if number < from && shard.last != last {
                return Err(Misfit::Behind(number + 1));
            }
            if number >= to && !shard.imported.is_empty() {
                return Err(Misfit::Ahead(number + 1));
            }
            for (source, old) in (0..from).zip(shards).filter(|_| (from..to).contains(&number)) {
                let imported = shard.imported.get(&source).copied().unwrap_or_default();
                if old.has_advanced && imported < old.removed {
                    return Err(Misfit::Behind(number + 1));
                }
                if imported > old.removed + 1 {
                    return Err(Misfit::Ahead(number + 1));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::message::marked;
    use super::super::{BatchSize, Parcel};
    use super::*;

    fn begin(from: u32, to: u32) -> Record {
        Record::Begin { from, to, size: BatchSize { keys: 1, bytes: 1 } }
    }

    fn import(source: u32, batch: u64) -> Record {
        Record::Import(Parcel { source, target: 0, batch, exported: Bytes::new() })
    }

    fn check(logs: &[&[Record]]) -> Result<(), Misfit> {
        let history = |records: &&[Record]| {
            let mut history = MoveHistory::default();
            records.iter().for_each(|record| history.add_record(&marked(record)));
            history
        };
        MoveHistory::check(&logs.iter().map(history).collect::<Vec<_>>())
    }

    #[test]
    fn two_shards_are_consistent_only_at_a_causally_consistent_cut() {
        let advance = |batch| Record::Advance { batch };
        // The steps of a move in causal order, each with the shard that logs it.
        let steps =
            [(0, begin(1, 2)), (1, import(0, 1)), (0, advance(1)), (1, import(0, 2)), (0, advance(2))];
        let log = |shard: usize, end: usize| -> Vec<Record> {
            steps[..end].iter().filter(|(of, _)| *of == shard).map(|(_, step)| step.clone()).collect()
        };
        for (old, new) in (0..=steps.len()).flat_map(|old| (0..=steps.len()).map(move |new| (old, new))) {
            let cut = [log(0, old), log(1, new)];
            let has_happened = (0..=steps.len()).any(|end| [log(0, end), log(1, end)] == cut);
            assert_eq!(check(&[&cut[0], &cut[1]]).is_ok(), has_happened, "{cut:?}");
        }
    }

    #[test]
    fn repeated_steps_count_once_and_all_shards_of_the_last_move_are_needed() {
        let advance = Record::Advance { batch: 1 };
        let first = [begin(1, 2), begin(1, 3), advance.clone(), begin(1, 2), begin(2, 3), advance];
        let second = [import(0, 1), import(0, 1), begin(2, 3)];
        assert_eq!(check(&[&first, &second, &[]]), Ok(()));
        assert_eq!(check(&[&first, &second[..2], &[]]), Err(Misfit::Behind(2)));
        assert_eq!(check(&[&first, &second]), Err(Misfit::Shards(3)));
        assert_eq!(check(&[&first[..4], &second[..2], &[import(0, 2)]]), Err(Misfit::Ahead(3)));
    }
}
