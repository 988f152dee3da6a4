//! Tests how a log limits its disk usage.

use super::*;
use crate::capacity::MIB;

const ROOMY: u64 = 50 << 30;
const RECORD_BYTES: usize = 60_000;

fn open_with_free(free_bytes: u64) -> (Memory, LogStore<Memory>) {
    let files = Memory::default();
    files.set_free(free_bytes);
    (files.clone(), LogStore::open_in(files, Path::new("store"), SIZES).expect("opened").store)
}

fn append(store: &mut LogStore<Memory>, count: u64) {
    for _ in 0..count {
        let entry =
            Entry { index: store.log.map().next(), term: Term(1), record: vec![7; RECORD_BYTES].into() };
        store.write(&Write::Append { entry }).expect("written");
    }
}

/// Stores rows that cover the whole log, and returns its last index.
fn apply(store: &mut LogStore<Memory>, keys: std::ops::Range<u8>, value: Option<&[u8]>) -> Index {
    let applied = Applied { index: Index(store.log.map().next().0 - 1), term: Term(1), meta: Bytes::new() };
    let row = |key| Row { key: vec![key].into(), value: value.map(Bytes::copy_from_slice) };
    store.write(&Write::Apply { applied, rows: keys.map(row).collect() }).expect("written");
    store.rows_index()
}

fn check(store: &mut LogStore<Memory>) -> ovid_agent::DiskSpace {
    store.check_space().expect("checked").expect("a capacity")
}

#[test]
fn the_segments_of_a_log_that_is_compacted_stay_small() {
    let (_, mut store) = open_with_free(ROOMY);
    for _ in 0..10 {
        append(&mut store, 20);
        let upto = apply(&mut store, 0..1, Some(b"value"));
        store.write(&Write::Compact { upto }).expect("written");
    }
    assert!(store.log.bytes() <= 2 * MIB, "{}", store.log.bytes());
}

#[test]
fn a_full_disk_takes_back_the_last_segment_and_what_a_backup_holds() {
    let (files, mut store) = open_with_free(ROOMY);
    store.hold(Some((Index(1), u64::MAX)));
    append(&mut store, 60);
    let last = apply(&mut store, 0..1, Some(b"value"));
    store.write(&Write::Compact { upto: last }).expect("written");
    let space = check(&mut store);
    assert_eq!((space.is_full, space.compact_upto, store.log.bytes()), (false, Index(0), 7 * MIB));
    files.set_free(0);
    let space = check(&mut store);
    assert_eq!((space.is_full, space.compact_upto), (true, last));
    assert_eq!((check(&mut store).compact_upto, store.log.bytes()), (Index(0), MIB / 4));
    let left = open(&files.restart(Loss::All, 0)).expect("opened").recovered;
    assert_eq!((left.first.0, left.last, is_whole(&left)), (last.0 + 1, last, true));
}

#[test]
fn a_disk_stays_full_until_clearly_more_than_the_margin_is_free() {
    let (files, mut store) = open_with_free(ROOMY);
    for (free_kib, is_full) in [(65_536, false), (65_535, true), (66_000, true), (66_560, false)] {
        files.set_free(free_kib * 1024);
        assert_eq!(check(&mut store).is_full, is_full, "{free_kib}");
    }
}

#[test]
fn a_full_disk_gets_the_space_of_deleted_rows_and_of_an_abandoned_snapshot() {
    let (files, mut store) = open_with_free(ROOMY);
    let value = vec![7; RECORD_BYTES];
    append(&mut store, 1);
    apply(&mut store, 0..40, Some(&value));
    let rows = (0..40).map(|key| Row { key: vec![key].into(), value: Some(value.clone().into()) }).collect();
    store.write(&Write::Receive { part: 0, rows }).expect("written");
    files.set_free(0);
    check(&mut store);
    assert!(rows::file_bytes(&files) > 80 * RECORD_BYTES as u64, "the snapshot may still be installed");

    let files = files.copy();
    files.set_free(0);
    let mut opened = open(&files).expect("opened");
    check(&mut opened.store);
    assert!(rows::file_bytes(&files) < 60 * RECORD_BYTES as u64, "{}", rows::file_bytes(&files));
    apply(&mut opened.store, 0..35, None);
    check(&mut opened.store);
    assert!(rows::file_bytes(&files) < 20 * RECORD_BYTES as u64, "{}", rows::file_bytes(&files));
    assert_eq!(read_all(&mut open(&files.restart(Loss::All, 0)).expect("opened")).rows.len(), 5);
}

#[test]
fn every_lack_of_space_allows_reopening_and_a_failed_sync_is_named() {
    let (writes, _) = script(27, 10, true);
    assert!(writes.iter().any(|write| matches!(write, Write::Apply { .. } | Write::Install { .. })));
    let mut seen = [0, 0];
    for call in 1.. {
        let files = Memory::default();
        files.fail_at(call, false);
        let result = open(&files).and_then(|Opened { mut store, .. }| {
            writes.iter().try_for_each(|write| store.write(write).and_then(|()| store.sync().map(drop)))
        });
        if let Err(error) = result {
            assert!(error.is_disk_full(), "call {call}: {error}");
            assert_eq!(error.to_string().contains("sync"), files.has_failed_sync(), "call {call}: {error}");
            seen[usize::from(files.has_failed_sync())] += 1;
        } else if !files.has_failed() {
            break;
        }
    }
    assert!(seen.iter().all(|count| *count > 5), "{seen:?}");
}
