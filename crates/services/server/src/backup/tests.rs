//! Tests that upload a log from real files to an in-memory object store, and compare the restored records
//! with the committed ones.

use std::cell::RefCell;

use bytes::Bytes;
use object_store::memory::InMemory;
use ovid_agent::rng::Rng;
use ovid_agent::{Applied, Entry, Found, Index, Read, Row, Term, Write};
use ovid_store::{LogStore, StoreError};
use tempfile::TempDir;

use super::*;

const HOUR_MS: u64 = 3_600_000;
const KEEP_MS: u64 = 48 * HOUR_MS;

/// A log that stores each record as one row.
struct Log {
    disk: RefCell<LogStore>,
    committed: Vec<(Moment, Bytes)>,
    times: CommitTimes,
    now: Moment,
    _folder: TempDir,
}

impl Source for Log {
    fn position(&self) -> Position {
        Position { now: self.now, committed: self.last() }
    }

    fn time_of(&self, index: u64) -> Option<Moment> {
        self.times.of(index)
    }

    fn on_disk<T>(&self, work: impl FnOnce(&mut LogStore) -> Result<T, StoreError>) -> anyhow::Result<T> {
        Ok(work(&mut self.disk.borrow_mut())?)
    }
}

impl Log {
    fn new(now: u64) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let disk = LogStore::open(folder.path()).unwrap().store.into();
        Self { disk, committed: Vec::new(), times: CommitTimes::default(), now: Moment(now), _folder: folder }
    }

    fn last(&self) -> u64 {
        self.committed.len() as u64
    }

    fn write(&self, write: &Write) {
        self.disk.borrow_mut().write(write).unwrap();
    }

    /// Commits a record, then appends another record that is never committed.
    fn commit(&mut self, record: impl Into<Bytes>) {
        let (index, record) = (self.last() + 1, record.into());
        self.write(&Write::Truncate { from: Index(index) });
        for (index, record) in [(index, record.clone()), (index + 1, "uncommitted".into())] {
            self.write(&Write::Append { entry: Entry { index: Index(index), term: Term(0), record } });
        }
        self.times.note(index, self.now);
        self.committed.push((self.now, record));
        self.now.0 += 10;
    }

    fn compact(&self) {
        let (known, index) = (self.disk.borrow().rows_index().0, Index(self.last()));
        let new = (1_u64..).zip(&self.committed).filter(|(index, _)| *index > known);
        let rows = new.map(|(index, (_, record))| Row {
            key: index.to_be_bytes().to_vec().into(),
            value: Some(record.clone()),
        });
        self.write(&Write::Apply { applied: Applied { index, ..Applied::default() }, rows: rows.collect() });
        self.write(&Write::Compact { upto: index });
    }

    fn lead(&self) -> Upload {
        let (log, log_type) = ("a".to_owned(), LogType::default());
        let settings =
            UploadSettings { log, log_type, keep_ms: KEEP_MS, head_every_ms: 1, object_bytes: 100 };
        Upload::new(settings, self.last(), self.now.0)
    }

    fn upload(&self, upload: &mut Upload, bucket: &Bucket) {
        assert!((0..1000).any(|_| !upload.step(bucket, self).unwrap()), "the upload never finishes");
        assert_eq!(upload.restorable(), Some(self.last()));
    }

    fn records_at(&self, at: Moment) -> Vec<Bytes> {
        self.committed.iter().filter(|(time, _)| *time <= at).map(|(_, record)| record.clone()).collect()
    }
}

fn bucket() -> Bucket {
    Bucket::of(Box::new(bucket::s3::S3::new(InMemory::new()).unwrap()))
}

fn restore_into(bucket: &Bucket, at: Moment, disks: &mut [LogStore]) -> anyhow::Result<Restored> {
    let histories = History::all(bucket)?;
    let history = choose(&histories, at)?;
    Restore {
        bucket,
        history,
        at,
        log_type: &LogType::default(),
        disks,
        progress: &drop,
        observer: &mut |_| {},
    }
    .run()
}

/// Restores to time `at` and returns the records in the restored rows and entries.
fn restore(bucket: &Bucket, at: Moment) -> anyhow::Result<Vec<Bytes>> {
    let mut log = Log::new(0);
    let (disk, bytes_max) = (log.disk.get_mut(), usize::MAX);
    restore_into(bucket, at, std::slice::from_mut(disk))?;
    let rows = disk.read(&Read::Rows { token: 0, part: 0, bytes_max })?;
    let entries =
        disk.read(&Read::Entries { from: Index(disk.rows_index().0 + 1), upto: Index(1 << 40), bytes_max })?;
    let (Some(Found::Rows { rows, .. }), Some(Found::Entries { entries, .. })) = (rows, entries) else {
        panic!("the disk returned no rows or entries")
    };
    Ok(rows
        .into_iter()
        .filter_map(|row| row.value)
        .chain(entries.into_iter().map(|entry| entry.record))
        .collect())
}

#[test]
fn every_point_in_time_is_restorable_despite_failed_uploads_and_leader_changes() {
    for seed in 0..10 {
        let (mut rng, mut log, bucket) = (Rng::new(seed), Log::new(1000), bucket());
        let (mut leader, mut deposed, mut promised) = (log.lead(), None, None);
        for _ in 0..150 {
            log.now.0 += 1;
            bucket.changes_left.set(usize::try_from(rng.number() % 4).unwrap().pow(3));
            match rng.number() % 20 {
                0 => log.compact(),
                1 => deposed = Some(std::mem::replace(&mut leader, log.lead())),
                2 => log.now.0 += rng.number() % (30 * HOUR_MS),
                // The deposed leader finishes its current step. In this test, unlike on real servers, both
                // leaders share one disk and its snapshot reader, so release the reader afterwards.
                3 => {
                    if let Some(mut deposed) = deposed.take() {
                        let _ = deposed.step(&bucket, &log);
                        Upload::release(&log).unwrap();
                    }
                }
                4..=11 => log.commit(rng.number().to_string()),
                _ => drop(leader.step(&bucket, &log)),
            }
            promised = promised.max(leader.restorable());
            let found = restore_into(&bucket, Moment::END, &mut []);
            assert!(
                found.as_ref().ok().map(|last| last.index.0) >= promised,
                "seed {seed}: {found:?} {promised:?}"
            );
        }
        bucket.changes_left.set(usize::MAX);
        log.now.0 += 1;
        log.upload(&mut log.lead(), &bucket);
        let from = History::all(&bucket).unwrap().last().unwrap().from().unwrap();
        for (index, (at, _)) in (1..).zip(&log.committed).filter(|(_, (at, _))| *at >= from) {
            assert_eq!(restore_into(&bucket, *at, &mut []).unwrap().index.0, index, "seed {seed}");
        }
        for at in [from, Moment::END] {
            assert_eq!(restore(&bucket, at).unwrap(), log.records_at(at), "seed {seed}");
        }
    }
}

#[test]
fn compaction_waits_for_the_upload_up_to_a_limit_after_which_a_new_history_begins() {
    for (held_bytes_max, histories) in [(None, 1), (Some(1000), 2)] {
        let (mut log, bucket) = (Log::new(1000), bucket());
        log.commit("first");
        let mut upload = log.lead();
        log.upload(&mut upload, &bucket);
        if let Some(bytes) = held_bytes_max {
            log.disk.get_mut().hold(Some((Index(1), bytes)));
        }
        (1..=3).for_each(|byte| log.commit(vec![byte; 500_000]));
        log.compact();
        log.upload(&mut upload, &bucket);
        assert_eq!(History::all(&bucket).unwrap().len(), histories);
        assert!(restore(&bucket, Moment::END).unwrap() == log.records_at(Moment::END));
        assert_eq!(restore(&bucket, Moment(1000)).unwrap(), ["first"]);
    }
}

/// Creates a log and uploads one snapshot and two chunks per day.
fn days(count: u64, start: u64, bucket: &Bucket) -> Log {
    let mut log = Log::new(start);
    let mut upload = log.lead();
    for day in 0..count {
        log.now.0 += 25 * HOUR_MS;
        log.commit(format!("morning {day}"));
        log.compact();
        for time in ["noon", "night"] {
            log.commit(format!("{time} {day}"));
            log.upload(&mut upload, bucket);
        }
    }
    log
}

#[test]
fn a_damaged_or_missing_object_is_bypassed_or_reported() {
    let bucket = bucket();
    let log = days(2, 0, &bucket);
    let History { id, snapshots, parts, chunks, .. } = History::all(&bucket).unwrap().remove(0);
    let spare = snapshots.iter().map(|snapshot| id.snapshot(snapshot));
    let spare = spare.chain(parts.iter().map(|part| id.part(part.of, part.number))).chain([id.head()]);
    let needed = chunks.iter().map(|chunk| (id.chunk(chunk), chunk.last > snapshots[1].index));
    for (name, is_needed) in spare.map(|name| (name, false)).chain(needed) {
        let intact = bucket.get(&name).unwrap().unwrap().to_vec();
        let mut flipped = intact.clone();
        *flipped.last_mut().unwrap() ^= 1;
        for fault in [Some(flipped), Some(Vec::new()), None] {
            fault.map_or_else(|| bucket.delete([name.clone()]), |bytes| bucket.put(&name, bytes)).unwrap();
            match restore_into(&bucket, Moment::END, &mut []) {
                Ok(last) => assert!(!is_needed && last.index.0 == log.last(), "{name}"),
                Err(error) => {
                    let error = error.to_string();
                    let advised = error.split(' ').find_map(|word| word.parse::<jiff::Timestamp>().ok());
                    let at = Moment(advised.expect(&error).as_millisecond().unsigned_abs());
                    assert!(is_needed && restore_into(&bucket, at, &mut []).is_ok(), "{name}: {error}");
                }
            }
        }
        bucket.put(&name, intact).unwrap();
    }
    bucket.delete(chunks.last().map(|chunk| id.chunk(chunk))).unwrap();
    assert!(History::all(&bucket).unwrap()[0].has_gaps());
    log.upload(&mut log.lead(), &bucket);
    assert_eq!(
        restore(&bucket, Moment::END).unwrap(),
        log.records_at(Moment::END),
        "a new leader repairs the gap"
    );
}

#[test]
fn retention_deletes_old_backups_but_never_those_of_another_log() {
    let bucket = bucket();
    let lost = days(1, 0, &bucket);
    let log = days(8, lost.now.0, &bucket);
    let histories = History::all(&bucket).unwrap();
    assert_eq!((histories[1].snapshots.len(), histories[1].chunks.len()), (3, 6));
    let oldest = Moment(log.now.0 - KEEP_MS);
    assert_eq!(restore(&bucket, oldest).unwrap(), log.records_at(oldest));
    assert_eq!(restore(&bucket, lost.now).unwrap(), lost.records_at(lost.now));
    assert!(restore(&bucket, Moment(5)).unwrap_err().to_string().contains("begins at"));
}

#[test]
fn a_folder_that_was_replaced_by_an_older_copy_does_not_continue_the_history() {
    for records in [1, 5] {
        let bucket = bucket();
        let first = days(1, 0, &bucket);
        let mut copy = Log::new(first.now.0 + 1);
        copy.disk.get_mut().backup_identity(first.disk.borrow().backup_identity(1).unwrap()).unwrap();
        (0..records).for_each(|_| copy.commit("other"));
        let mut upload = copy.lead();
        assert!((0..10).any(|_| upload.step(&bucket, &copy).is_ok()));
        copy.upload(&mut upload, &bucket);
        for log in [first, copy] {
            assert_eq!(restore(&bucket, log.now).unwrap(), log.records_at(log.now));
        }
    }
}

#[test]
fn a_destination_that_was_emptied_or_replaced_is_filled_again() {
    let (mut log, share, empty) = (Log::new(1000), bucket(), bucket());
    log.commit("first");
    let mut upload = log.lead();
    log.upload(&mut upload, &share);
    // The share is unmounted while the log is idle. When it is mounted again, it lacks the latest records.
    for (bucket, record) in [(&empty, None), (&share, Some("third"))] {
        log.now.0 += 1;
        if let Some(record) = record {
            log.commit(record);
        }
        assert!(upload.step(bucket, &log).unwrap_err().is::<DestinationChanged>());
        assert_eq!(upload.restorable(), None);
        log.upload(&mut upload, bucket);
        log.commit("more");
        log.upload(&mut upload, bucket);
        assert_eq!(restore(bucket, Moment::END).unwrap(), log.records_at(Moment::END));
        assert!(!History::all(bucket).unwrap().iter().any(History::has_gaps));
    }
    let History { id, chunks, .. } = History::all(&share).unwrap().remove(0);
    share.delete(chunks.last().map(|chunk| id.chunk(chunk))).unwrap();
    log.commit("after the share was rolled back");
    assert!(upload.step(&share, &log).unwrap_err().is::<DestinationChanged>());
    log.upload(&mut upload, &share);
    assert_eq!(restore(&share, Moment::END).unwrap(), log.records_at(Moment::END));
}

#[test]
fn the_object_format_is_stable() {
    let object = Bytes::from_static(b"ovidbak1\x83\x41\xbf\xc6\x0a\x07\x08\x01\x10\x02\x1a\x01r");
    let objects::Entries { entries } = objects::decode("a", Some(object.clone())).unwrap();
    assert_eq!(entries, [objects::TimedEntry { term: 1, unix_ms: 2, record: "r".into() }]);
    assert!(objects::decode::<objects::Entries>("b", Some(object)).is_err(), "under another name");
}

/// Only the builder is created, not a client, so the test cannot send a request.
#[test]
fn credentials_and_an_endpoint_are_required() {
    let all = [
        ("AWS_ACCESS_KEY_ID", "k"),
        ("AWS_SECRET_ACCESS_KEY", "sesame"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
    ];
    for (changed, value, expected) in [
        ("AWS_ACCESS_KEY_ID", None, "no credentials"),
        ("AWS_SECRET_ACCESS_KEY", None, "no credentials"),
        ("AWS_SESSION_TOKEN", Some("sesame\r"), "line break"),
        ("AWS_ENDPOINT_URL", None, "no S3 endpoint"),
        ("AWS_ENDPOINT_URL", Some("127.0.0.1:1"), "expected https"),
        ("AWS_ENDPOINT_URL", Some("http://127.0.0.1:99999"), "expected https"),
        ("AWS_ENDPOINT_URL", Some("http://k:sesame@127.0.0.1:1"), "expected https"),
    ] {
        let default_of = |name: &str| all.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
        let builder = bucket::s3::builder(|name| {
            if name == changed { value } else { default_of(name) }.map(str::to_owned)
        });
        let error = builder.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("sesame"), "{error}");
    }
}
