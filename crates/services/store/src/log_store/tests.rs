//! Crash tests that inject a failure at every file system call.

mod background;
mod damage;
mod space;

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::{Entry, Row, Term};

use super::super::testing::{Loss, Memory, Stall, seeds};
use super::*;

/// Small segments, so that a test produces many of them.
const SHORT: Sizes = Sizes { first: 256, max: 1024 };

/// The expected contents of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Model {
    state: Option<Bytes>,
    entries: BTreeMap<u64, (Term, Bytes)>,
    last: u64,
    term: u64,
    applied: Applied,
    rows: BTreeMap<Bytes, Bytes>,
    received: BTreeMap<Bytes, Bytes>,
}

impl Model {
    fn take(&mut self, write: &Write) {
        match write {
            Write::State { state } => self.state = Some(state.clone()),
            Write::Append { entry } => {
                self.entries.insert(entry.index.0, (entry.term, entry.record.clone()));
                self.last = entry.index.0;
            }
            Write::Truncate { from } => {
                drop(self.entries.split_off(&from.0));
                self.last = from.0 - 1;
            }
            Write::Apply { applied, rows } => {
                self.applied = applied.clone();
                for row in rows {
                    match &row.value {
                        Some(value) => drop(self.rows.insert(row.key.clone(), value.clone())),
                        None => drop(self.rows.remove(&row.key)),
                    }
                }
            }
            Write::Receive { part, rows } => {
                if *part == 0 {
                    self.received.clear();
                }
                self.received
                    .extend(rows.iter().map(|row| (row.key.clone(), row.value.clone().expect("a value"))));
            }
            Write::Install { applied } => {
                self.rows = std::mem::take(&mut self.received);
                self.applied = applied.clone();
                self.entries.clear();
                self.last = applied.index.0;
            }
            Write::Compact { .. } => {}
        }
    }

    /// Generates a random valid write, or a sequence of writes that installs a snapshot, and applies it to
    /// the model.
    fn draw(&mut self, rng: &mut Rng, rows: bool) -> Vec<Write> {
        let text = |rng: &mut Rng| {
            let bytes: Vec<u8> =
                (0..rng.below(90)).map(|_| u8::try_from(rng.below(3)).expect("small")).collect();
            Bytes::from(bytes)
        };
        let row =
            |rng: &mut Rng| Row { key: Bytes::from(format!("row {}", rng.below(6))), value: Some(text(rng)) };
        let free = self.last - self.applied.index.0;
        let kind = rng.below(20);
        let drawn = match kind {
            0 | 1 => vec![Write::State { state: text(rng) }],
            2 | 3 if free > 0 => {
                self.term += 1;
                vec![Write::Truncate { from: Index(self.last + 1 - rng.below(free.min(5) + 1)) }]
            }
            4 if free > 0 && rows => {
                let index = self.applied.index.0 + 1 + rng.below(free);
                let applied = Applied { index: Index(index), term: self.entries[&index].0, meta: text(rng) };
                let removed = Row { value: None, ..row(rng) };
                let mut rows = vec![row(rng), removed];
                rows.dedup_by(|a, b| a.key == b.key);
                vec![Write::Apply { applied, rows }]
            }
            5 => vec![Write::Compact {
                upto: Index(self.applied.index.0 - rng.below(2).min(self.applied.index.0)),
            }],
            6 if rows && rng.below(2) == 0 => {
                let index = Index(self.last + rng.below(20));
                let applied = Applied { index, term: Term(self.term), meta: text(rng) };
                vec![
                    Write::Receive { part: 0, rows: vec![row(rng)] },
                    Write::Receive { part: 1, rows: vec![row(rng)] },
                    Write::Install { applied },
                ]
            }
            _ => {
                let entry = Entry { index: Index(self.last + 1), term: Term(self.term), record: text(rng) };
                vec![Write::Append { entry }]
            }
        };
        for write in &drawn {
            self.take(write);
        }
        drawn
    }
}

/// Returns a script: a sequence of valid writes, and for each write whether a sync follows it.
fn script(seed: u64, length: usize, rows: bool) -> (Vec<Write>, Vec<bool>) {
    let mut rng = Rng::new(seed);
    let mut model = Model::default();
    let mut writes = Vec::new();
    while writes.len() < length {
        writes.extend(model.draw(&mut rng, rows));
    }
    let synced = writes.iter().map(|_| rng.below(3) == 0).collect();
    (writes, synced)
}

fn open(files: &Memory) -> Result<Opened<Memory>, StoreError> {
    LogStore::open_in(files.clone(), Path::new("store"), SHORT)
}

/// Executes the script until a call fails. Returns the number of writes known to be durable and the number of
/// writes started.
fn run(files: &Memory, writes: &[Write], synced: &[bool]) -> (usize, usize) {
    let Ok(Opened { mut store, .. }) = open(files) else { return (0, 0) };
    let mut stored = 0;
    for (position, (write, sync)) in writes.iter().zip(synced).enumerate() {
        if store.write(write).is_err() {
            return (stored, position + 1);
        }
        if *sync {
            match store.sync() {
                Ok(upto) => stored = usize::try_from(upto.0).expect("fits in usize"),
                Err(_) => return (stored, position + 1),
            }
        }
    }
    (stored, writes.len())
}

/// Reads the whole contents of a store.
fn read_all(opened: &mut Opened<Memory>) -> Model {
    let Opened { store, recovered, .. } = opened;
    let mut model = Model {
        state: recovered.state.clone(),
        last: recovered.last.0,
        applied: recovered.applied.clone(),
        ..Model::default()
    };
    let mut next = recovered.first;
    while next <= recovered.last {
        let read = Read::Entries { from: next, upto: recovered.last, bytes_max: 100 };
        let Some(Found::Entries { entries, .. }) = store.read(&read).expect("readable") else {
            panic!("entries")
        };
        if entries.is_empty() {
            // This entry is lost, so skip it.
            next = Index(next.0 + 1);
        }
        for entry in entries {
            assert_eq!(entry.index, next);
            model.entries.insert(entry.index.0, (entry.term, entry.record));
            next = Index(next.0 + 1);
        }
    }
    for part in 0.. {
        let read = Read::Rows { token: 1, part, bytes_max: 60 };
        let Some(Found::Rows { rows, last, .. }) = store.read(&read).expect("readable") else {
            panic!("rows")
        };
        model.rows.extend(rows.into_iter().map(|row| (row.key, row.value.expect("a value"))));
        if last {
            break;
        }
    }
    model
}

fn is_whole(recovered: &Recovered) -> bool {
    recovered.damaged.is_empty() && !recovered.suspect && !recovered.state_lost
}

/// Whether the contents match the model. Entries that have been applied to the rows may be missing, because
/// the store may have compacted them.
fn matches_model(found: &Model, recovered: &Recovered, model: &Model) -> bool {
    let Recovered { first, terms, .. } = recovered;
    let kept: BTreeMap<_, _> =
        model.entries.range(first.0..).map(|(index, entry)| (*index, entry.clone())).collect();
    let mut runs: Vec<(Index, Term)> = Vec::new();
    for (index, (term, _)) in &kept {
        if runs.last().is_none_or(|(_, last)| last != term) {
            runs.push((Index(*index), *term));
        }
    }
    found.state == model.state
        && found.applied == model.applied
        && found.rows == model.rows
        && found.last == model.last
        && found.entries == kept
        && *terms == runs
        && first.0 <= model.applied.index.0 + 1
}

/// Returns the model's state after each prefix of the writes.
fn models(writes: &[Write]) -> Vec<Model> {
    let mut models = vec![Model::default()];
    for write in writes {
        let mut next = models[models.len() - 1].clone();
        next.take(write);
        models.push(next);
    }
    for model in &mut models {
        model.received.clear();
    }
    models
}

#[test]
fn a_reopened_store_holds_everything_that_was_written() {
    for seed in 0..12 {
        let (writes, _) = script(seed, 120, seed % 4 == 0);
        let files = Memory::default();
        let synced: Vec<bool> =
            (1..=writes.len()).map(|position| position % 7 == 0 || position == writes.len()).collect();
        assert_eq!(run(&files, &writes, &synced), (writes.len(), writes.len()));
        let mut opened = open(&files.restart(Loss::All, seed)).expect("opened");
        let found = read_all(&mut opened);
        let model = models(&writes).pop().expect("at least one");
        assert!(is_whole(&opened.recovered) && opened.faults.is_empty(), "{seed}: {:?}", opened.faults);
        assert!(matches_model(&found, &opened.recovered, &model), "{seed}: {found:#?} {model:#?}");
    }
}

/// Runs a script repeatedly, with a power failure at a different file system call each time. The surviving
/// contents must be the result of a prefix of the writes, and that prefix must include all durable writes.
fn crash_everywhere(seed: u64, length: usize, rows: bool, losses: &[Loss]) {
    fail_everywhere(seed, length, rows, true, losses);
}

/// Runs a script repeatedly and makes a different file system call fail each time, either with a single error
/// or with a power failure.
fn fail_everywhere(seed: u64, length: usize, rows: bool, power_fails: bool, losses: &[Loss]) {
    let (writes, synced) = script(seed, length, rows);
    let models = models(&writes);
    for call in 1.. {
        let files = Memory::default();
        files.fail_at(call, power_fails);
        let (stored, begun) = run(&files, &writes, &synced);
        let names = files.list().expect("there");
        let temporary = names.iter().find(|name| ["unfinished", "rows.unfinished"].contains(&name.as_str()));
        assert!(power_fails || temporary.is_none(), "seed {seed}, call {call}: {names:?}");
        for loss in losses {
            check_prefix(
                &files.restart(*loss, seed ^ call << 8),
                &models[stored..=begun],
                *loss,
                (seed, call),
            );
        }
        if !files.has_failed() {
            println!("seed {seed}: {} crashes", call * losses.len() as u64);
            return;
        }
    }
}

fn check_prefix(files: &Memory, prefixes: &[Model], loss: Loss, position: (u64, u64)) {
    let mut opened = open(files).expect("opened");
    let found = read_all(&mut opened);
    let whole = is_whole(&opened.recovered);
    // Missing blocks in unsynced writes are indistinguishable from damage.
    assert!(
        whole || loss == Loss::Holes,
        "{position:?} {loss:?}: {:?} {:?}",
        opened.recovered,
        opened.faults
    );
    let fits = prefixes.iter().any(|model| matches_model(&found, &opened.recovered, model));
    assert!(fits || !whole, "{position:?} {loss:?}: {found:#?} {:?} {prefixes:#?}", opened.recovered);
    // Check that the store accepts a new entry, and that the next recovery finds it along with everything
    // that this recovery found.
    let entry = Entry { index: Index(found.last + 1), term: Term(99), record: Bytes::from_static(b"new") };
    opened.store.write(&Write::Append { entry }).expect("written");
    opened.store.sync().expect("synced");
    let mut again = open(&files.restart(Loss::All, 0)).expect("opened");
    let mut grown = found.clone();
    grown.last += 1;
    grown.entries.insert(grown.last, (Term(99), Bytes::from_static(b"new")));
    assert_eq!(read_all(&mut again), grown, "{position:?} {loss:?}");
    let (before, after) = (&opened.recovered, &again.recovered);
    assert_eq!((&before.damaged, before.suspect), (&after.damaged, after.suspect), "{position:?} {loss:?}");
    assert_eq!(before.state_lost, after.state_lost, "{position:?} {loss:?}");
}

#[test]
fn a_crash_at_any_call_leaves_a_prefix_that_includes_all_synced_writes() {
    for seed in 0..4 {
        crash_everywhere(seed, 60, false, &[Loss::All, Loss::Nothing, Loss::Torn, Loss::Torn]);
    }
    for seed in 0..seeds().unwrap_or(1) {
        crash_everywhere(7 + seed, 10, true, &[Loss::All, Loss::Torn]);
    }
}

#[test]
fn an_error_at_any_call_keeps_all_synced_writes_and_leaves_no_temporary_files() {
    for seed in 20..24 {
        fail_everywhere(seed, 60, false, false, &[Loss::Nothing, Loss::All]);
    }
    fail_everywhere(27, 10, true, false, &[Loss::Nothing, Loss::All]);
}

#[test]
fn blocks_that_were_never_written_are_reported_or_do_no_harm() {
    for seed in 10..14 {
        crash_everywhere(seed, 60, false, &[Loss::Holes, Loss::Holes, Loss::Holes]);
    }
    for seed in 0..seeds().unwrap_or(1) {
        crash_everywhere(14 + seed, 10, true, &[Loss::Holes, Loss::Holes]);
    }
}

#[test]
fn a_truncation_is_durable_before_the_segments_that_it_empties_are_removed() {
    let files = Memory::default();
    let Opened { mut store, .. } = open(&files).expect("opened");
    let entry = |index, term| {
        let entry = Entry { index: Index(index), term: Term(term), record: vec![7; 60].into() };
        Write::Append { entry }
    };
    for index in 1..=9 {
        store.write(&entry(index, 1)).expect("written");
    }
    store.sync().expect("synced");
    for write in [Write::Truncate { from: Index(1) }, entry(1, 2), Write::Compact { upto: Index(0) }] {
        store.write(&write).expect("written");
    }
    let left = open(&files.restart(Loss::All, 0)).expect("opened").recovered;
    assert_eq!((left.first, left.suspect, &left.terms[..]), (Index(1), false, &[(Index(1), Term(2))][..]));
}
