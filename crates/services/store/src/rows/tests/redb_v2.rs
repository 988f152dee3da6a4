//! Checks that rows written by version 2 of `redb` can be opened without conversion, even after a crash in
//! the middle of a write.

use std::error::Error;

use ovid_agent::rng::Rng;
use redb_former::{self as former, Builder, Durability, StorageBackend, TableDefinition};

use super::super::super::testing::{Loss, seeds};
use super::*;

type Rowset = BTreeMap<Bytes, Bytes>;

/// Writes rows with version 2 of `redb`.
struct V2Writer {
    database: former::Database,
    installs: u64,
}

#[derive(Debug)]
struct V2File(Memory, usize);

impl StorageBackend for V2File {
    fn len(&self) -> io::Result<u64> {
        self.0.len(&self.1)
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        let read = self.0.read_at(&self.1, &mut bytes, offset)?;
        if read < len { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(bytes) }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(&self.1, len)
    }

    fn sync_data(&self, _eventual: bool) -> io::Result<()> {
        self.0.sync(&self.1)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_at(&self.1, data, offset)
    }
}

const ROWS: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("rows");
const RECEIVED: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("received");
const ABOUT: TableDefinition<'static, &'static [u8], &'static [u8]> = TableDefinition::new("about");

impl V2Writer {
    fn create(files: &Memory) -> Result<Self, Box<dyn Error>> {
        let file = V2File(files.clone(), files.create(UNFINISHED)?);
        let database = Builder::new()
            .set_cache_size(CACHE_BYTES)
            .create_with_file_format_v3(true)
            .create_with_backend(file)?;
        let rows = Self { database, installs: 0 };
        rows.change(|change| rows.note(change, 0))?;
        files.rename(UNFINISHED, NAME)?;
        files.sync_folder()?;
        Ok(rows)
    }

    fn change(
        &self,
        changes: impl FnOnce(&former::WriteTransaction) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        let mut change = self.database.begin_write()?;
        change.set_durability(Durability::Immediate);
        change.set_quick_repair(true);
        changes(&change)?;
        Ok(change.commit()?)
    }

    fn note(&self, change: &former::WriteTransaction, index: u64) -> Result<(), Box<dyn Error>> {
        let applied = Applied { index: Index(index), ..Applied::default() };
        let progress = Progress { applied, installs: self.installs };
        change.open_table(ABOUT)?.insert(PROGRESS, &seal(PROGRESS, &progress.encode())[..])?;
        Ok(())
    }

    /// Executes change number `index`, which either updates some rows or installs a snapshot in two steps.
    fn execute(&mut self, index: u64, rows: &[Row]) -> Result<(), Box<dyn Error>> {
        if !installs(index) {
            return self.change(|change| {
                put(&mut change.open_table(ROWS)?, rows)?;
                self.note(change, index)
            });
        }
        self.change(|change| {
            change.delete_table(RECEIVED)?;
            put(&mut change.open_table(RECEIVED)?, rows)
        })?;
        self.installs += 1;
        self.change(|change| {
            change.delete_table(ROWS)?;
            change.rename_table(RECEIVED, ROWS)?;
            self.note(change, index)
        })
    }
}

fn put(
    table: &mut former::Table<'_, &'static [u8], &'static [u8]>,
    rows: &[Row],
) -> Result<(), Box<dyn Error>> {
    for row in rows {
        match &row.value {
            Some(value) => drop(table.insert(&row.key[..], &seal(&row.key, value)[..])?),
            None => drop(table.remove(&row.key[..])?),
        }
    }
    Ok(())
}

/// Whether this change replaces all rows.
fn installs(index: u64) -> bool {
    index.is_multiple_of(5)
}

/// Returns random changes, and the rows after each prefix of them.
fn script(seed: u64) -> (Vec<Vec<Row>>, Vec<Rowset>) {
    let mut rng = Rng::new(seed);
    let mut states = vec![Rowset::new()];
    let changes = (1..=8).map(|index| {
        let mut state = if installs(index) { Rowset::new() } else { states.last().expect("one").clone() };
        let mut rows = Vec::new();
        for _ in 0..=rng.below(6) {
            let key = Bytes::from(format!("row {}", rng.below(30)));
            // Use long values, so that the file has to grow.
            let value = Bytes::from(vec![7; rng.index(12_000)]);
            let value = (installs(index) || rng.below(4) > 0).then_some(value);
            match &value {
                Some(value) => drop(state.insert(key.clone(), value.clone())),
                None => drop(state.remove(&key)),
            }
            rows.push(Row { key, value });
        }
        states.push(state);
        rows
    });
    (changes.collect(), states)
}

/// Executes changes until one fails. Returns the number known to be durable, or `None` if the file was not
/// even created.
fn run(files: &Memory, changes: &[Vec<Row>]) -> Option<usize> {
    let mut rows = V2Writer::create(files).ok()?;
    for (done, change) in changes.iter().enumerate() {
        if rows.execute(done as u64 + 1, change).is_err() {
            return Some(done);
        }
    }
    Some(changes.len())
}

fn read_all(rows: &mut Rows<Memory>) -> Rowset {
    let mut all = Rowset::new();
    for part in 0.. {
        let found = rows.read(1, part, 50_000).expect("readable");
        let Some(Found::Rows { rows, last, .. }) = found else { panic!("rows") };
        all.extend(rows.into_iter().map(|row| (row.key, row.value.expect("a value"))));
        if last {
            break;
        }
    }
    all
}

/// Opens the rows, and checks that they match the state after `upto` or `upto + 1` changes. Returns the
/// number that matched.
fn check(files: &Memory, states: &[Rowset], upto: usize, context: &str) -> usize {
    match Rows::open(files.clone()).expect("readable") {
        OpenedRows::Intact(mut rows) => {
            let index = usize::try_from(rows.progress().applied.index.0).expect("fits in usize");
            assert!((upto..=upto + 1).contains(&index), "{context}: {index} where {upto} were durable");
            assert!(read_all(&mut rows) == states[index], "{context}: the rows differ");
            index
        }
        OpenedRows::Damaged(_, why) => panic!("{context}: {why}"),
    }
}

#[test]
fn rows_of_the_older_database_version_are_opened_after_any_crash() {
    // The file is rewritten from scratch for each crash point, which is slow. So by default the crash is
    // injected at only a sample of the file system calls.
    let (seeds, stride) = seeds()
        .map_or((1, if std::env::var_os("OVID_ALL_SEEDS").is_some() { 17 } else { 67 }), |seeds| (seeds, 1));
    let mut crashes = 0_u64;
    for seed in 0..seeds {
        let (changes, states) = script(seed);
        for call in (1..).step_by(stride) {
            let files = Memory::default();
            files.fail_at(call, true);
            let stored = run(&files, &changes);
            for loss in [Loss::All, Loss::Nothing, Loss::Torn, Loss::Holes] {
                let context = format!("seed {seed}, call {call}, {loss:?}");
                let left = files.restart(loss, seed ^ call << 8);
                crashes += 1;
                let Some(durable) = stored else {
                    check(&left, &states, 0, &context);
                    continue;
                };
                let index = check(&left.copy(), &states, durable, &context);
                // Crash a second time, during the first open and write after recovery.
                left.fail_at(1 + (call * 7 + seed) % 23, true);
                if let Ok(OpenedRows::Intact(mut rows)) = Rows::open(left.clone()) {
                    let applied = Applied { index: Index(index as u64), ..Applied::default() };
                    let _ = rows.apply(&applied, &[]);
                }
                let again = left.restart(loss, call);
                assert_eq!(check(&again, &states, index, &context), index, "{context}");
            }
            if !files.has_failed() {
                break;
            }
        }
    }
    println!("opened {crashes} files after a crash");
}
