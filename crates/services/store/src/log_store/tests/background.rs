//! Tests rows that are committed in the background.

use std::io::ErrorKind;
use std::thread;

use ovid_agent::RangeScan;

use super::*;
use crate::capacity::MIB;

fn append(index: u64) -> Write {
    Write::Append { entry: Entry { index: Index(index), term: Term(1), record: vec![7; 150].into() } }
}

fn applied(index: u64) -> Applied {
    Applied { index: Index(index), term: Term(1), meta: Bytes::new() }
}

fn row(key: &str, value: impl Into<Bytes>) -> Row {
    Row { key: key.to_owned().into(), value: Some(value.into()) }
}

/// Appends three entries that end at `last`, applies them, and allows their deletion.
fn round(last: u64) -> Vec<Write> {
    let rows = vec![row("last", last.to_string()), row(&format!("row {last}"), "value")];
    let ending = [Write::Apply { applied: applied(last), rows }, Write::Compact { upto: Index(last) }];
    (last - 2..=last).map(append).chain(ending).collect()
}

fn submit_all(store: &mut LogStore<Memory>, writes: Vec<Write>) -> Result<Lsn, StoreError> {
    writes.into_iter().try_for_each(|write| store.submit(write))?;
    store.sync()
}

/// Returns a store whose rows durably cover entry 3, and whose commit of entry 6 is stuck in its sync.
fn stalled() -> (Memory, LogStore<Memory>, Stall) {
    let files = Memory::default();
    let mut store = open(&files).expect("opened").store;
    submit_all(&mut store, round(3)).expect("written");
    store.check_space().expect("checked");
    let stall = files.stall_next_sync(rows::NAME);
    submit_all(&mut store, round(6)).expect("written");
    stall.wait_until_reached();
    (files, store, stall)
}

fn after_power_failure(files: &Memory) -> (u64, u64, u64) {
    let left = open(&files.restart(Loss::All, 0)).expect("opened").recovered;
    assert!(is_whole(&left) && left.first.0 <= left.applied.index.0 + 1, "{left:?}");
    (left.applied.index.0, left.first.0, left.last.0)
}

#[test]
fn the_log_does_not_wait_for_the_rows_and_keeps_the_entries_that_they_lack() {
    let (files, mut store, stall) = stalled();
    for last in [9, 12, 15] {
        assert_eq!(submit_all(&mut store, round(last)).expect("written"), Lsn(last / 3 * 5));
        store.check_space().expect("checked");
    }
    let found = store.read(&Read::Entries { from: Index(4), upto: Index(15), bytes_max: 9999 });
    assert!(matches!(found, Ok(Some(Found::Entries { entries, .. })) if entries.len() == 12));
    assert!(matches!(after_power_failure(&files), (3, ..=4, 15)));

    stall.end(Ok(()));
    while store.rows_index() < Index(15) {
        store.sync().expect("synced");
        thread::yield_now();
    }
    assert!(matches!(after_power_failure(&files), (15, 10.., 15)), "the compaction has caught up");
}

#[test]
fn a_read_sees_all_earlier_rows_and_only_durable_ones() {
    let (files, mut store, stall) = stalled();
    for last in [9, 12] {
        submit_all(&mut store, round(last)).expect("written");
    }
    stall.end(Ok(()));
    let (from, until) = (Bytes::from("last"), Bytes::from("m"));
    let scan = RangeScan { token: 1, from, until, backwards: false, rows_max: 9, bytes_max: 999 };
    let Ok(Some(Found::Looked(found))) = store.read(&Read::Look(scan)) else { panic!("rows") };
    assert_eq!((found.rows, after_power_failure(&files).0), (vec![row("last", "12")], 12));
}

#[test]
fn closing_commits_the_queued_rows() {
    let (files, mut store, stall) = stalled();
    submit_all(&mut store, round(9)).expect("written");
    stall.end(Ok(()));
    drop(store);
    assert_eq!(after_power_failure(&files).0, 9);
}

#[test]
fn entries_cannot_be_truncated_below_the_queued_rows() {
    let (_, mut store, stall) = stalled();
    submit_all(&mut store, round(9)).expect("written");
    stall.end(Ok(()));
    assert!(matches!(store.submit(Write::Truncate { from: Index(9) }), Err(StoreError::InvalidWrite { .. })));
}

#[test]
fn a_full_queue_and_a_lack_of_room_make_the_log_wait() {
    let (files, mut store, stall) = stalled();
    stall.end(Err(ErrorKind::Other.into()));
    let rows = vec![row("large", vec![0; 17 << 20])];
    assert!(store.submit(Write::Apply { applied: applied(6), rows }).is_err(), "it has seen the result");

    let files = files.copy();
    files.set_free(100 * MIB);
    let mut store = open(&files).expect("opened").store;
    store.check_space().expect("checked");
    round(9).into_iter().try_for_each(|write| store.submit(write)).expect("written");
    assert_eq!(store.rows_index(), Index(9));
}

#[test]
fn a_failed_sync_of_the_rows_is_reported_even_if_a_backup_meets_it_first() {
    let (files, mut store, stall) = stalled();
    submit_all(&mut store, round(9)).expect("written");
    stall.end(Err(ErrorKind::StorageFull.into()));
    assert!(store.rows_for_backup(1, 0, 100).is_err());
    let error = store.check_space().expect_err("the commit has failed");
    assert!(matches!(error, StoreError::Io { .. }) && error.to_string().contains("sync"), "{error}");
    assert!(matches!(store.submit(append(10)), Err(StoreError::Failed { .. })));
    drop(store);
    assert!(matches!(after_power_failure(&files), (3, ..=4, 9)), "the sync was not retried");
}

#[test]
fn a_lack_of_space_does_not_hide_a_failed_sync_of_the_rows() {
    let (files, mut store, stall) = stalled();
    files.fail_at(1, false);
    let error = thread::scope(|scope| {
        scope.spawn(|| {
            while !files.has_failed() {
                thread::yield_now();
            }
            stall.end(Err(ErrorKind::Other.into()));
        });
        submit_all(&mut store, vec![append(7)]).expect_err("the disk is full")
    });
    assert!(!error.is_disk_full(), "the first error is hidden: {error}");
}

/// The threads interleave differently in each run, and every interleaving must pass.
#[test]
fn a_crash_at_any_call_leaves_all_synced_entries_and_rows_that_they_continue() {
    let snapshot = vec![
        Write::Receive { part: 0, rows: vec![row("last", "20")] },
        Write::Install { applied: applied(20) },
    ];
    let batches = [round(3), round(6), round(9), snapshot, round(23)];
    let writes = batches.concat();
    let models = models(&writes);
    for call in 1.. {
        let files = Memory::default();
        let mut store = open(&files).expect("opened").store;
        store.check_space().expect("checked");
        files.fail_at(call, true);
        let (mut stored, mut begun) = (0, 0);
        for batch in &batches {
            begun += batch.len();
            if submit_all(&mut store, batch.clone()).is_err() {
                break;
            }
            stored = begun;
        }
        drop(store);
        let mut possible = Vec::new();
        for end in stored..=begun {
            let installed = writes[..end].iter().rposition(|write| matches!(write, Write::Install { .. }));
            for Model { applied, rows, .. } in &models[installed.map_or(0, |position| position + 1)..=end] {
                possible.push(Model { applied: applied.clone(), rows: rows.clone(), ..models[end].clone() });
            }
        }
        let loss = if call % 2 == 0 { Loss::All } else { Loss::Torn };
        check_prefix(&files.restart(loss, call), &possible, loss, (0, call));
        if !files.has_failed() {
            return assert!(call > 50, "{call}");
        }
    }
}
