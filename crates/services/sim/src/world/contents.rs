//! The disk contents of an agent that runs a log protocol such as Raft itself: the log entries, the hard
//! state (Raft's term and vote), and the *rows* (the key-value pairs of the service's snapshot). This is pure
//! data, with no latency or random faults.

use std::collections::VecDeque;
use std::convert::Infallible;

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{Applied, Entry, Found, Index, RangeRows, RangeScan, Read, Recovered, Row, Term, Write};

/// The contents of a disk.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    state: Option<Bytes>,
    state_lost: bool,
    applied: Applied,
    /// The index and term of the entry before the first entry in the log.
    base: (Index, Term),
    entries: VecDeque<Entry>,
    /// The entries that are damaged.
    damaged: SortedSet<Index>,
    suspect: bool,
    /// Whether the disk was wiped and has not been written since.
    emptied: bool,
    /// After a rollback, the term and index of the last entry that the disk had before.
    rolled_back_from: Option<(Term, Index)>,
    rows: SortedMap<Bytes, Bytes>,
    received: Vec<Row>,
    parts_received: u64,
}

/// A snapshot of the rows, taken when an agent starts reading them.
#[derive(Debug)]
pub struct RowSnapshot {
    applied: Applied,
    rows: Vec<Row>,
    /// The index of the next row to read.
    place: usize,
}

/// A way in which a disk can lose or corrupt data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Entries become unreadable.
    Entries {
        /// The first damaged entry.
        from: Index,
        /// The last damaged entry.
        upto: Index,
    },
    /// The newest entries are lost, and the disk has no record of what they were.
    Tail {
        /// The first lost entry.
        from: Index,
    },
    /// The hard state becomes unreadable.
    State,
    /// Everything is lost, as if the disk had been replaced.
    Everything,
}

impl Contents {
    /// The hard state.
    pub fn state(&self) -> Option<&Bytes> {
        self.state.as_ref()
    }

    /// The last entry that has been applied to the rows.
    pub fn applied(&self) -> &Applied {
        &self.applied
    }

    /// The rows, in ascending order of their keys.
    pub fn rows(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows.iter()
    }

    /// The index of the first entry, or of the next one if the log is empty.
    pub fn first(&self) -> Index {
        Index(self.base.0.0 + 1)
    }

    /// The index of the last entry, damaged or not. If there is none, this is one less than
    /// [`Contents::first`].
    pub fn last(&self) -> Index {
        Index(self.base.0.0 + self.entries.len() as u64)
    }

    /// An entry, or `None` if it is missing or damaged.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let place = index.0.checked_sub(self.base.0.0 + 1)?;
        let entry = self.entries.get(usize::try_from(place).ok()?)?;
        (!self.damaged.contains(&index)).then_some(entry)
    }

    /// The term of an entry. Also works for a damaged entry, and for the entry just before the first.
    pub fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.0 {
            return Some(self.base.1);
        }
        let place = index.0.checked_sub(self.base.0.0 + 1)?;
        self.entries.get(usize::try_from(place).ok()?).map(|entry| entry.term)
    }

    /// Whether nothing is damaged or lost.
    pub fn is_whole(&self) -> bool {
        let has_caught_up = self.rolled_back_from.is_none_or(|before| self.end() >= before);
        self.damaged.is_empty() && !self.suspect && !self.state_lost && !self.emptied && has_caught_up
    }

    /// The term and index of the last entry, which is how Raft compares logs.
    pub fn end(&self) -> (Term, Index) {
        (self.entries.back().map_or(self.base.1, |entry| entry.term), self.last())
    }

    pub(super) fn roll_back(&mut self, copy: Self) {
        *self = Self { rolled_back_from: self.rolled_back_from.max(Some(self.end())), ..copy };
    }

    /// The recovery summary that an agent receives when it starts.
    #[doc(hidden)]
    pub fn recovered(&self) -> Recovered {
        let mut terms: Vec<(Index, Term)> = Vec::new();
        let readable = self.entries.iter().filter(|entry| !self.damaged.contains(&entry.index));
        for entry in readable {
            if terms.last().is_none_or(|&(_, term)| term != entry.term) {
                terms.push((entry.index, entry.term));
            }
        }
        let mut damaged: Vec<(Index, Index)> = Vec::new();
        for &index in &self.damaged {
            match damaged.last_mut() {
                Some((_, last)) if last.0 + 1 == index.0 => *last = index,
                _ => damaged.push((index, index)),
            }
        }
        Recovered {
            state: self.state.clone(),
            state_lost: self.state_lost,
            applied: self.applied.clone(),
            first: self.first(),
            last: self.last(),
            terms,
            damaged,
            suspect: self.suspect,
            loss: None,
        }
    }

    /// Applies a write. An invalid write changes nothing and returns the reason.
    #[doc(hidden)]
    pub fn write(&mut self, write: &Write) -> Result<(), String> {
        self.emptied = false;
        match write {
            Write::State { state } => {
                self.state = Some(state.clone());
                self.state_lost = false;
            }
            Write::Append { entry } => self.append(entry)?,
            Write::Truncate { from } => self.truncate(*from)?,
            Write::Apply { applied, rows } => self.apply(applied, rows)?,
            Write::Receive { part, rows } => self.receive(*part, rows)?,
            Write::Install { applied } => self.install(applied)?,
            Write::Compact { upto } => self.compact(*upto)?,
        }
        Ok(())
    }

    fn append(&mut self, entry: &Entry) -> Result<(), String> {
        let last = self.last();
        if entry.index.0 != last.0 + 1 {
            return Err(format!("entry {} cannot follow entry {last}", entry.index));
        }
        if self.term(last).is_some_and(|term| term > entry.term) {
            return Err(format!("entry {} has term {}, lower than its predecessor", entry.index, entry.term));
        }
        self.entries.push_back(entry.clone());
        Ok(())
    }

    fn truncate(&mut self, from: Index) -> Result<(), String> {
        if from <= self.applied.index {
            return Err(format!(
                "entry {from} cannot be truncated: all entries up to {} are already applied",
                self.applied.index
            ));
        }
        self.cut(from);
        self.suspect = false;
        Ok(())
    }

    fn cut(&mut self, from: Index) {
        let kept = from.0.saturating_sub(self.base.0.0 + 1);
        self.entries.truncate(usize::try_from(kept).expect("a number of entries"));
        drop(self.damaged.split_off(&from));
    }

    fn apply(&mut self, applied: &Applied, rows: &[Row]) -> Result<(), String> {
        if applied.index < self.applied.index || applied.index > self.last() {
            let (before, last) = (self.applied.index, self.last());
            return Err(format!(
                "cannot apply up to entry {}: the index must be between {before} and {last}",
                applied.index
            ));
        }
        if self.term(applied.index).is_some_and(|term| term != applied.term) {
            return Err(format!("the applied entry {} is not of term {}", applied.index, applied.term));
        }
        self.applied = applied.clone();
        for row in rows {
            match &row.value {
                Some(value) => drop(self.rows.insert(row.key.clone(), value.clone())),
                None => drop(self.rows.remove(&row.key)),
            }
        }
        Ok(())
    }

    fn receive(&mut self, part: u64, rows: &[Row]) -> Result<(), String> {
        if part == 0 {
            self.received.clear();
            self.parts_received = 0;
        }
        if part != self.parts_received {
            return Err(format!("received part {part}, expected part {}", self.parts_received));
        }
        self.parts_received += 1;
        self.received.extend_from_slice(rows);
        Ok(())
    }

    fn install(&mut self, applied: &Applied) -> Result<(), String> {
        if self.parts_received == 0 || applied.index < self.applied.index {
            let (parts, before) = (self.parts_received, self.applied.index);
            return Err(format!(
                "cannot install a snapshot of {parts} parts at entry {}; the current rows are at {before}",
                applied.index
            ));
        }
        let with_value = |row: Row| row.value.map(|value| (row.key, value));
        self.rows = std::mem::take(&mut self.received).into_iter().filter_map(with_value).collect();
        self.parts_received = 0;
        self.applied = applied.clone();
        self.base = (applied.index, applied.term);
        self.entries.clear();
        self.damaged.clear();
        self.suspect = false;
        Ok(())
    }

    fn compact(&mut self, upto: Index) -> Result<(), String> {
        if upto > self.applied.index {
            return Err(format!(
                "entry {upto} cannot be compacted: only entries up to {} are applied",
                self.applied.index
            ));
        }
        while self.entries.front().is_some_and(|entry| entry.index <= upto) {
            let entry = self.entries.pop_front().expect("the loop condition saw an entry");
            self.damaged.remove(&entry.index);
            self.base = (entry.index, entry.term);
        }
        Ok(())
    }

    /// Reads log entries. To read rows instead, use a [`RowSnapshot`].
    #[doc(hidden)]
    pub fn read(&self, from: Index, upto: Index, bytes_max: usize) -> Found {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for index in from.0..=upto.0 {
            let Some(entry) = self.entry(Index(index)) else { break };
            bytes += entry.record.len();
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Found::Entries { from, entries }
    }

    /// Scans a range of rows.
    #[doc(hidden)]
    pub fn scan(&self, scan: &RangeScan) -> Found {
        let row = |(key, value): (&Bytes, &Bytes)| Ok(Row { key: key.clone(), value: Some(value.clone()) });
        // A range whose end precedes its start is empty.
        let range = self.rows.range(scan.from.clone()..scan.until.clone().max(scan.from.clone())).map(row);
        let found: Result<RangeRows, Infallible> =
            if scan.backwards { scan.gather(range.rev()) } else { scan.gather(range) };
        let Ok(found) = found;
        Found::Looked(found)
    }

    /// Takes a snapshot of all rows.
    #[doc(hidden)]
    pub fn snapshot(&self) -> RowSnapshot {
        let row = |(key, value): (&Bytes, &Bytes)| Row { key: key.clone(), value: Some(value.clone()) };
        RowSnapshot { applied: self.applied.clone(), rows: self.rows.iter().map(row).collect(), place: 0 }
    }

    /// Damages the disk. Returns whether there was anything to damage.
    pub(super) fn damage(&mut self, damage: Damage) -> bool {
        match damage {
            Damage::Entries { from, upto } => {
                let (from, upto) = (from.max(self.first()), upto.min(self.last()));
                if from > upto {
                    return false;
                }
                if upto <= self.applied.index {
                    // Applied entries are no longer needed, so losing them is equivalent to a compaction.
                    return self.compact(upto).is_ok();
                }
                self.damaged.extend((from.0..=upto.0).map(Index));
                true
            }
            Damage::Tail { from } => {
                let from = from.max(self.first());
                if from > self.last() {
                    return false;
                }
                self.cut(from);
                self.suspect = true;
                true
            }
            Damage::State => {
                self.state_lost |= self.state.take().is_some();
                self.state_lost
            }
            Damage::Everything => {
                *self = Self { emptied: true, ..Self::default() };
                true
            }
        }
    }
}

impl RowSnapshot {
    /// Reads the next part (chunk of rows) of the snapshot.
    pub fn next(&mut self, token: u64, part: u64, bytes_max: usize) -> Found {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some(row) = self.rows.get(self.place) {
            bytes += row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
            if bytes > bytes_max && !rows.is_empty() {
                break;
            }
            rows.push(row.clone());
            self.place += 1;
        }
        let last = self.place == self.rows.len();
        Found::Rows { token, part, applied: self.applied.clone(), rows, last }
    }
}

/// The snapshot token, if `read` requests the first part of a row snapshot.
pub(super) fn begins_snapshot(read: &Read) -> Option<u64> {
    match read {
        Read::Rows { token, part: 0, .. } => Some(*token),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Write {
        let record = Bytes::from(format!("record {index}"));
        Write::Append { entry: Entry { index: Index(index), term: Term(term), record } }
    }

    fn applied(index: u64, term: u64) -> Applied {
        Applied { index: Index(index), term: Term(term), meta: Bytes::new() }
    }

    fn row(key: &'static str, value: Option<&'static str>) -> Row {
        Row { key: Bytes::from(key), value: value.map(Bytes::from) }
    }

    fn holding(writes: impl IntoIterator<Item = Write>) -> Contents {
        let mut contents = Contents::default();
        for write in writes {
            contents.write(&write).expect("the write is valid");
        }
        contents
    }

    fn found(contents: &Contents, from: u64, upto: u64, bytes_max: usize) -> Vec<u64> {
        match contents.read(Index(from), Index(upto), bytes_max) {
            Found::Entries { entries, .. } => entries.iter().map(|entry| entry.index.0).collect(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn recovery_reports_terms_damage_and_both_ends() {
        let mut contents = holding([1, 1, 2, 2, 4].iter().zip(1..).map(|(&term, index)| entry(index, term)));
        assert!(contents.is_whole());
        assert!(contents.damage(Damage::Entries { from: Index(3), upto: Index(3) }));
        assert!(contents.damage(Damage::Entries { from: Index(5), upto: Index(9) }));
        let recovered = contents.recovered();
        assert_eq!((recovered.first, recovered.last), (Index(1), Index(5)));
        assert_eq!(recovered.terms, [(Index(1), Term(1)), (Index(4), Term(2))]);
        assert_eq!(recovered.damaged, [(Index(3), Index(3)), (Index(5), Index(5))]);
        assert_eq!(found(&contents, 1, 5, 1_000), [1, 2]);
        assert_eq!(found(&contents, 3, 5, 1_000), [0; 0]);
        assert_eq!(found(&contents, 1, 2, 1), [1]);
        contents.write(&Write::Truncate { from: Index(3) }).expect("the write is valid");
        assert!(contents.is_whole());
        assert_eq!(contents.last(), Index(2));
    }

    #[test]
    fn compacting_and_installing_remove_applied_entries() {
        let mut contents = holding((1..=6).map(|index| entry(index, 1)));
        let rows = vec![row("a", Some("1")), row("b", Some("2"))];
        contents.write(&Write::Apply { applied: applied(4, 1), rows }).expect("the write is valid");
        contents.write(&Write::Compact { upto: Index(3) }).expect("the write is valid");
        assert_eq!((contents.first(), contents.last()), (Index(4), Index(6)));
        assert_eq!(contents.term(Index(3)), Some(Term(1)));
        let mut snapshot = contents.snapshot();
        contents
            .write(&Write::Receive { part: 0, rows: vec![row("c", Some("3"))] })
            .expect("the write is valid");
        contents.write(&Write::Install { applied: applied(9, 3) }).expect("the write is valid");
        assert_eq!((contents.first(), contents.last(), contents.rows().count()), (Index(10), Index(9), 1));
        contents.write(&entry(10, 3)).expect("the log continues after the snapshot");
        // The snapshot is unaffected by later writes.
        let parts = [snapshot.next(7, 0, 1), snapshot.next(7, 1, 1)];
        let lasts = parts.map(|part| match part {
            Found::Rows { rows, last, applied, .. } => (rows.len(), last, applied.index.0),
            other => panic!("{other:?}"),
        });
        assert_eq!(lasts, [(1, false, 4), (1, true, 4)]);
    }

    #[test]
    fn invalid_writes_are_rejected() {
        let contents =
            holding([entry(1, 2), entry(2, 2), Write::Apply { applied: applied(1, 2), rows: vec![] }]);
        let wrong = [
            entry(2, 2),
            entry(4, 2),
            entry(3, 1),
            Write::Truncate { from: Index(1) },
            Write::Apply { applied: applied(0, 0), rows: vec![] },
            Write::Apply { applied: applied(3, 2), rows: vec![] },
            Write::Apply { applied: applied(2, 1), rows: vec![] },
            Write::Receive { part: 1, rows: vec![] },
            Write::Install { applied: applied(5, 2) },
            Write::Compact { upto: Index(2) },
        ];
        for write in wrong {
            assert!(contents.clone().write(&write).is_err(), "{write:?}");
        }
    }
}
