//! Tests with corrupted files, missing files and I/O errors.

use super::*;

/// Executes and syncs a random sequence of writes that creates no snapshot. Returns the files and their
/// expected contents.
fn stored(seed: u64, length: usize) -> (Memory, Model) {
    let (writes, _) = script(seed, length, false);
    let files = Memory::default();
    let synced: Vec<bool> =
        (1..=writes.len()).map(|position| position % 5 == 0 || position == writes.len()).collect();
    run(&files, &writes, &synced);
    (files, models(&writes).pop().expect("at least one"))
}

fn append(store: &mut LogStore<Memory>, index: u64, bytes: usize) {
    let entry = Entry { index: Index(index), term: Term(1), record: vec![7; bytes].into() };
    store.write(&Write::Append { entry }).expect("written");
}

fn write_state(store: &mut LogStore<Memory>, state: &'static [u8]) {
    store.write(&Write::State { state: Bytes::from_static(state) }).expect("written");
    store.sync().expect("synced");
}

/// Returns a log of `count` durable entries of `bytes` bytes each.
fn filled(count: u64, bytes: usize) -> (Memory, LogStore<Memory>) {
    let files = Memory::default();
    let Opened { mut store, .. } = open(&files).expect("opened");
    for index in 1..=count {
        append(&mut store, index, bytes);
    }
    store.sync().expect("synced");
    (files, store)
}

fn segments(files: &Memory) -> Vec<String> {
    let mut names = files.list().expect("a list");
    names.retain(|name| name.ends_with(".segment"));
    names
}

#[test]
fn a_changed_byte_is_detected_and_loses_at_most_its_entry() {
    let stride = if std::env::var_os("OVID_ALL_SEEDS").is_some() { 1 } else { 7 };
    for (seed, with) in [(20, 0x01), (21, 0xFF)] {
        let (files, model) = stored(seed, 45);
        for name in segments(&files) {
            let bytes = files.bytes(&name);
            let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            for at in (0..end).step_by(stride) {
                let damaged = files.copy();
                damaged.damage(&name, |bytes| bytes[at] ^= with);
                let mut opened = open(&damaged).expect("opened");
                let found = read_all(&mut opened);
                check_loss(&found, &opened.recovered, &model, &format!("{seed} {name} {at}"));
            }
        }
    }
}

/// Checks that everything found was written, and that everything missing is reported.
fn check_loss(found: &Model, recovered: &Recovered, model: &Model, position: &str) {
    assert_eq!(found.state, model.state, "{position}: the slots hold two more copies");
    assert!(!recovered.state_lost, "{position}");
    if recovered.suspect {
        return;
    }
    assert_eq!(found.last, model.last, "{position}");
    for (index, entry) in &model.entries {
        let lost = recovered.damaged.iter().any(|(first, last)| (first.0..=last.0).contains(index));
        assert_eq!(found.entries.get(index), (!lost).then_some(entry), "{position}: entry {index}");
    }
    assert!(found.entries.keys().all(|index| model.entries.contains_key(index)), "{position}");
}

#[test]
fn a_single_changed_byte_loses_one_entry() {
    let (files, _) = filled(20, 30);
    let name = &segments(&files)[1];
    files.damage(name, |bytes| bytes[100] ^= 0x10);
    let Opened { mut store, recovered, .. } = open(&files.copy()).expect("opened");
    let [(first, last)] = recovered.damaged[..] else { panic!("{recovered:?}") };
    assert_eq!((first, recovered.last, recovered.suspect), (last, Index(20), false));
    let read = Read::Entries { from: first, upto: Index(20), bytes_max: 1000 };
    assert_eq!(store.read(&read).expect("read"), Some(Found::Entries { from: first, entries: vec![] }));
}

#[test]
fn damage_is_forgotten_once_its_entries_are_truncated() {
    let (files, _) = filled(20, 30);
    files.damage(&segments(&files)[1], |bytes| bytes[100] ^= 0x10);
    let damaged = files.copy();
    let Opened { mut store, recovered, .. } = open(&damaged).expect("opened");
    let first = recovered.damaged[0].0;
    store.write(&Write::Truncate { from: first }).expect("written");
    append(&mut store, first.0, 30);
    store.sync().expect("synced");
    let again = open(&damaged.copy()).expect("opened");
    assert!(again.recovered.damaged.is_empty() && !again.recovered.suspect, "{:?}", again.recovered);
    assert_eq!(again.recovered.last, first);
    assert!(!again.faults.is_empty(), "the past damage is still reported");
}

#[test]
fn a_missing_segment_loses_only_its_own_entries() {
    let files = Memory::default();
    let mut opened = open(&files).expect("opened");
    write_state(&mut opened.store, b"before");
    for index in 1..=40 {
        append(&mut opened.store, index, 40);
    }
    opened.store.sync().expect("synced");
    let names = segments(&files);
    assert!(names.len() >= 4, "{names:?}");
    let whole = open(&files.copy()).expect("opened");
    assert!(is_whole(&whole.recovered));
    files.remove(&names[1]).expect("removed");
    let Opened { recovered, faults, .. } = open(&files.copy()).expect("opened");
    assert_eq!((recovered.damaged.len(), recovered.last), (1, Index(40)), "{faults:?}");
    assert_eq!(recovered.state.as_deref(), Some(&b"before"[..]));
    assert!(!recovered.suspect && !recovered.state_lost && faults[0].contains("missing"), "{faults:?}");
    // Without the first segment, nothing is known about the entries before the first remaining one.
    files.remove(&names[0]).expect("removed");
    let Opened { recovered, .. } = open(&files.copy()).expect("opened");
    assert!(recovered.first > Index(1) && recovered.suspect, "{recovered:?}");
}

#[test]
fn the_state_is_lost_only_if_no_copy_is_known_to_be_the_newest() {
    let files = Memory::default();
    let mut opened = open(&files).expect("opened");
    write_state(&mut opened.store, b"term 1");
    write_state(&mut opened.store, b"term 2");
    let flip_log = |files: &Memory| {
        files.damage(&segments(files)[0], |bytes| {
            let position = bytes.windows(6).rposition(|part| part == b"term 2").expect("it is there");
            bytes[position] ^= 1;
        });
    };
    let flip_slot = |files: &Memory, state: &[u8]| {
        files.damage("state", |bytes| {
            let position = bytes.windows(6).position(|part| part == state).expect("it is there");
            bytes[position] ^= 1;
        });
    };
    let recovered = |files: &Memory| open(&files.copy()).expect("opened").recovered;
    for slot in [&b"term 1"[..], b"term 2"] {
        let one = files.copy();
        flip_slot(&one, slot);
        assert_eq!(recovered(&one).state.as_deref(), Some(&b"term 2"[..]));
        assert!(is_whole(&recovered(&one)));
    }
    let one = files.copy();
    flip_log(&one);
    assert_eq!(recovered(&one).state.as_deref(), Some(&b"term 2"[..]));
    flip_slot(&one, b"term 2");
    let lost = recovered(&one);
    assert!(lost.state_lost && lost.state.is_none(), "{lost:?}");
    // The hard state is reported as lost until a new one is written.
    let Opened { mut store, .. } = open(&one).expect("opened");
    let next = store.log.map().next();
    append(&mut store, next.0, 5);
    store.sync().expect("synced");
    assert!(recovered(&one).state_lost);
    write_state(&mut store, b"term 9");
    let found = recovered(&one);
    assert!(!found.state_lost && found.state.as_deref() == Some(b"term 9"), "{found:?}");
}

#[test]
fn a_lost_tail_makes_the_log_suspect_if_the_slots_reveal_it() {
    let (files, mut store) = filled(9, 20);
    write_state(&mut store, b"term 7");
    let last = segments(&files).pop().expect("at least one");
    files.damage(&last, |bytes| bytes.fill(0));
    let Opened { mut store, recovered, .. } = open(&files).expect("opened");
    assert!(recovered.suspect, "{recovered:?}");
    assert_eq!(recovered.state.as_deref(), Some(&b"term 7"[..]));
    // The log stays suspect (marked as possibly missing entries) until it is truncated.
    assert!(open(&files.copy()).expect("opened").recovered.suspect);
    store.write(&Write::Truncate { from: Index(recovered.last.0 + 1) }).expect("written");
    store.sync().expect("synced");
    assert!(!open(&files.copy()).expect("opened").recovered.suspect);
}

#[test]
fn unreadable_rows_are_renamed_and_rebuilt_from_the_log() {
    let (files, mut store) = filled(20, 60);
    let applied = Applied { index: Index(19), term: Term(1), meta: Bytes::new() };
    let rows = vec![Row { key: Bytes::from_static(b"k"), value: Some(Bytes::from_static(b"v")) }];
    store.write(&Write::Apply { applied, rows }).expect("written");
    store.sync().expect("synced");
    let compacted = files.copy();
    let wreck = |files: &Memory| files.damage("rows.redb", |bytes| bytes[..4096].fill(0x5A));
    wreck(&files);
    let Opened { recovered, faults, .. } = open(&files.copy()).expect("opened");
    assert!(is_whole(&recovered) && recovered.applied == Applied::default(), "{recovered:?}");
    assert!(faults.len() == 1 && faults[0].contains("rows.damaged"), "nothing is lost: {faults:?}");
    let Opened { mut store, .. } = open(&compacted).expect("opened");
    store.write(&Write::Compact { upto: Index(19) }).expect("written");
    drop(store);
    let intact = compacted.bytes("rows.redb");
    wreck(&compacted);
    let shared = compacted.copy();
    for _ in 0..2 {
        let Opened { recovered, faults, .. } = open(&compacted).expect("opened");
        assert!(recovered.suspect && recovered.first > Index(1), "{recovered:?}");
        let lost = format!(
            "lost: the rows produced by entries 1 to {}; no other server has this data",
            recovered.first.0 - 1
        );
        assert!(faults.last().is_some_and(|fault| fault.starts_with(&lost)), "{faults:?}");
    }
    // Pretend that the database library was at fault, and that another version can read the file.
    compacted.damage("rows.damaged", |bytes| *bytes = intact);
    let mut opened = open(&compacted).expect("opened");
    assert_eq!((opened.recovered.applied.index, read_all(&mut opened).rows.len()), (Index(19), 1));
    assert!(opened.faults[0].contains("renamed back to rows.redb"), "{:?}", opened.faults);
    // In a replicated log, the other members have all the data.
    shared.remove("rows.redb").expect("removed");
    write_state(&mut open(&shared).expect("opened").store, b"vote");
    let faults = open(&shared).expect("opened").faults;
    assert!(
        faults.last().is_some_and(|fault| fault.contains("from the other members automatically")),
        "{faults:?}"
    );
}

#[test]
fn renamed_rows_are_used_again_only_if_they_fit_the_log() {
    let (files, mut store) = filled(20, 60);
    let apply = |store: &mut LogStore<Memory>, index| {
        let applied = Applied { index: Index(index), term: Term(1), meta: Bytes::new() };
        store.write(&Write::Apply { applied, rows: vec![] }).expect("written");
    };
    apply(&mut store, 2);
    drop(store);
    let old = files.copy().bytes("rows.redb");
    let mut store = open(&files).expect("opened").store;
    apply(&mut store, 19);
    store.write(&Write::Compact { upto: Index(19) }).expect("written");
    drop(store);
    files.rename("rows.redb", "rows.damaged").expect("renamed");
    files.damage("rows.damaged", |bytes| *bytes = old);
    let Opened { recovered, .. } = open(&files).expect("opened");
    assert_eq!(recovered.applied.index, Index(0), "entries between them and the log are gone");
}

#[test]
fn damage_that_the_rows_cover_is_ignored() {
    let (files, mut store) = filled(20, 30);
    let applied = Applied { index: Index(20), term: Term(1), meta: Bytes::new() };
    store.write(&Write::Apply { applied, rows: vec![] }).expect("written");
    files.damage(&segments(&files)[1], |bytes| bytes[100] ^= 0x10);
    let Opened { recovered, .. } = open(&files.copy()).expect("opened");
    assert!(
        is_whole(&recovered) && recovered.first > Index(1) && recovered.last == Index(20),
        "{recovered:?}"
    );
}

#[test]
fn after_an_error_nothing_more_is_written_and_nothing_stored_is_lost() {
    let (writes, synced) = script(31, 60, false);
    let models = models(&writes);
    for call in 1.. {
        let files = Memory::default();
        files.fail_at(call, false);
        let Ok(Opened { mut store, .. }) = open(&files) else { continue };
        let mut stored = 0;
        let mut failed = false;
        for (write, sync) in writes.iter().zip(&synced) {
            let written = store.write(write);
            let done = written.and_then(|()| if *sync { store.sync().map(Some) } else { Ok(None) });
            match done {
                Ok(upto) if !failed => {
                    stored = upto.map_or(stored, |upto| usize::try_from(upto.0).expect("fits in usize"));
                }
                Ok(_) => panic!("{call}: something was written after an error"),
                Err(error) => {
                    let again = error.to_string().contains("accepts no more");
                    assert_eq!(again, failed, "{call}: {error}");
                    failed = true;
                }
            }
        }
        drop(store);
        for loss in [Loss::All, Loss::Nothing] {
            let mut opened = open(&files.restart(loss, call)).expect("opened");
            let found = read_all(&mut opened);
            assert!(is_whole(&opened.recovered), "{call} {loss:?}: {:?}", opened.faults);
            let fits = models[stored..].iter().any(|model| matches_model(&found, &opened.recovered, model));
            assert!(fits, "{call} {loss:?}");
        }
        if !files.has_failed() {
            return;
        }
    }
}

#[test]
fn an_invalid_write_is_refused_before_anything_is_written() {
    let applied = |index| Applied { index: Index(index), term: Term(1), meta: Bytes::new() };
    let entry = |index| Entry { index: Index(index), term: Term(1), record: Bytes::new() };
    let wrong = [
        Write::Append { entry: entry(5) },
        Write::Append { entry: entry(3) },
        Write::Truncate { from: Index(2) },
        Write::Truncate { from: Index(5) },
        Write::Apply { applied: applied(4), rows: vec![] },
        Write::Apply { applied: applied(1), rows: vec![] },
        Write::Install { applied: applied(1) },
        Write::Compact { upto: Index(3) },
        Write::State { state: vec![0; STATE_BYTES_MAX + 1].into() },
    ];
    for write in wrong {
        let files = Memory::default();
        let Opened { mut store, .. } = open(&files).expect("opened");
        for index in 1..=3 {
            append(&mut store, index, 3);
        }
        store.write(&Write::Apply { applied: applied(2), rows: vec![] }).expect("written");
        let error = store.write(&write).expect_err("the write is invalid");
        assert!(matches!(error, StoreError::InvalidWrite { .. }), "{error}");
        assert!(matches!(store.sync(), Err(StoreError::Failed { .. })));
        assert_eq!(open(&files.copy()).expect("opened").recovered.last, Index(3));
    }
}

#[test]
fn a_segment_that_is_cut_anywhere_is_reported_unless_only_spare_space_is_gone() {
    let (files, _) = filled(12, 30);
    let last = segments(&files).pop().expect("at least one");
    let bytes = files.bytes(&last);
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("a header") + 1;
    for len in 0..bytes.len() {
        let cut = files.copy();
        cut.damage(&last, |bytes| bytes.truncate(len));
        for _ in 0..2 {
            let Opened { recovered, faults, .. } = open(&cut).expect("opened");
            assert_eq!(recovered.suspect, len <= end + 2, "{len} of {end}: {faults:?}");
        }
    }
    files.remove(&last).expect("removed");
    assert!(open(&files).expect("opened").recovered.suspect);
}

#[test]
fn a_crash_during_recovery_neither_hides_a_cut_nor_makes_one_of_a_torn_write() {
    for (is_cut, was_synced) in [(false, false), (false, true), (true, false), (true, true)] {
        let (files, mut store) = filled(1, 30);
        let earlier = files.bytes("durable");
        append(&mut store, 2, 30);
        store.sync().and_then(|_| store.secure_end()).expect("synced");
        if !was_synced {
            files.damage("durable", |bytes| *bytes = earlier);
        }
        files.damage(&segments(&files)[0], |bytes| {
            let at = bytes.iter().rposition(|byte| *byte == 7).expect("a record") - 5;
            if is_cut { bytes.truncate(at) } else { bytes[at..].fill(0) }
        });
        for call in 1..40 {
            let crashing = files.copy();
            crashing.fail_at(call, true);
            drop(open(&crashing));
            for loss in [Loss::All, Loss::Nothing, Loss::Torn] {
                let recovered = open(&crashing.restart(loss, call)).expect("opened").recovered;
                assert_eq!(recovered.suspect, is_cut || was_synced, "{call} {loss:?}");
            }
        }
    }
}

#[test]
fn a_tail_of_zeros_is_noticed_wherever_it_begins() {
    let (files, _) = filled(3, 10);
    let last = segments(&files).pop().expect("a segment");
    let end = files.bytes(&last).iter().rposition(|byte| *byte != 0).expect("a header") + 1;
    for from in 0..=end {
        let zeroed = files.copy();
        zeroed.damage(&last, |bytes| bytes[from..].fill(0));
        for _ in 0..2 {
            assert_eq!(open(&zeroed).expect("opened").recovered.suspect, from < end, "{from} of {end}");
        }
    }
}

#[test]
fn a_log_that_an_earlier_version_has_written_or_continued_is_whole() {
    // Some of these sizes fill a segment to its last byte.
    for (bytes, stale) in (0..300).flat_map(|bytes| [(bytes, None), (bytes, Some("end-1-256"))]) {
        let (files, _) = filled(1, bytes);
        let end = files
            .list()
            .expect("a list")
            .into_iter()
            .find(|name| name.starts_with("end-"))
            .expect("it is recorded");
        stale.map_or_else(|| files.remove(&end), |stale| files.rename(&end, stale)).expect("replaced");
        let Opened { recovered, faults, .. } = open(&files).expect("opened");
        assert!(is_whole(&recovered) && recovered.last == Index(1), "{bytes}: {faults:?}");
    }
}

#[test]
fn on_a_full_disk_a_log_writes_again_only_what_a_failed_sync_has_left() {
    let (files, _) = filled(1, 100);
    let name = &segments(&files)[0];
    files.set_free(0);
    files.take_written_bytes(name);
    let mut store = open(&files).expect("opened").store;
    assert_eq!(files.take_written_bytes(name), 0);
    append(&mut store, 2, 10);
    files.fail_at(2, false);
    assert!(store.sync().is_err() && files.has_failed_sync());
    files.mark_clean();
    files.take_written_bytes(name);
    for expected in [10..50, 0..1] {
        open(&files).expect("opened");
        assert!(expected.contains(&files.take_written_bytes(name)));
        assert_eq!(open(&files.restart(Loss::All, 0)).expect("opened").recovered.last, Index(2));
    }
}

/// Opens an unreplicated log as a server does. Returns whether it has a notice, or `None` after an error.
fn has_notice(files: &Memory) -> Option<bool> {
    let Opened { store, recovered, .. } = open(files).ok()?;
    Some(store.note_losses(&recovered).ok()?.is_some())
}

/// Cuts the last segment just before its last item.
fn cut_last_item(files: &Memory) {
    files.damage(&segments(files).pop().expect("at least one"), |bytes| {
        let end = bytes.iter().rposition(|byte| *byte != 0).expect("an item");
        bytes.truncate(bytes[..end].iter().rposition(|byte| *byte == 0).expect("a delimiter"));
    });
}

#[test]
fn a_second_lost_end_gets_a_notice_wherever_the_recovery_crashes() {
    let (files, _) = filled(2, 30);
    cut_last_item(&files);
    assert_eq!(has_notice(&files), Some(true));
    files.remove("lost").expect("accepted");
    assert_eq!(has_notice(&files), Some(false));
    let mut store = open(&files).expect("opened").store;
    append(&mut store, 2, 30);
    store.sync().expect("synced");
    cut_last_item(&files);
    for call in 1.. {
        let crashing = files.copy();
        crashing.fail_at(call, true);
        let has_finished = has_notice(&crashing).is_some();
        for loss in [Loss::All, Loss::Nothing, Loss::Torn] {
            assert_eq!(has_notice(&crashing.restart(loss, call)), Some(true), "{call} {loss:?}");
        }
        if has_finished {
            return;
        }
    }
}

/// Whether the log has a notice, and if so, whether it must wait for its operator.
fn blocks(files: &Memory) -> Option<bool> {
    let Opened { store, recovered, .. } = open(files).expect("opened");
    store.note_losses(&recovered).expect("noted").map(|notice| notice.is_blocking)
}

#[test]
fn only_the_loss_of_durable_records_blocks_a_log() {
    let mut notices = 0;
    for call in 1..12 {
        let (files, mut store) = filled(2, 30);
        store.secure_end().expect("synced");
        (3..=5).for_each(|index| append(&mut store, index, 30));
        files.fail_at(call, true);
        let _ = store.sync();
        for seed in 0..20 {
            let found = blocks(&files.restart(Loss::Holes, seed));
            assert_ne!(found, Some(true), "a power loss alone, at call {call} with seed {seed}");
            notices += usize::from(found.is_some());
        }
    }
    assert!(notices > 0);
    let (files, _) = filled(2, 30);
    cut_last_item(&files);
    assert_eq!([blocks(&files), blocks(&files)], [Some(true); 2]);
    // The notice as 0.7.0 wrote it before it continued.
    files.damage("lost", |bytes| {
        drop(bytes.drain(..=bytes.iter().position(|it| *it == b'\n').expect("a line")));
    });
    assert_eq!(blocks(&files), Some(false));
}

#[test]
fn a_log_that_an_earlier_version_has_left_suspect_gets_no_notice() {
    let (files, mut store) = filled(2, 30);
    store.log.mark_suspect().expect("marked");
    assert_eq!(has_notice(&files), Some(false));
}

#[test]
fn an_end_that_is_put_back_discards_no_later_write() {
    for truncates in [false, true] {
        let (files, mut store) = filled(4, 5);
        if truncates {
            store.write(&Write::Truncate { from: Index(1) }).expect("written");
            append(&mut store, 1, 6);
            store.sync().expect("synced");
        }
        let name = &segments(&files)[0];
        let whole = files.bytes(name);
        (0..3).for_each(|_| cut_last_item(&files));
        assert_eq!(has_notice(&files), Some(true));
        files.remove("lost").expect("accepted");
        let Opened { mut store, recovered, .. } = open(&files).expect("opened");
        (1..=2).for_each(|count| append(&mut store, recovered.last.0 + count, 9));
        store.sync().expect("synced");
        let mut expected = read_all(&mut open(&files).expect("opened")).entries;
        expected.retain(|index, _| !truncates || *index > recovered.last.0);
        files.damage(name, |bytes| *bytes = whole);
        assert_eq!(read_all(&mut open(&files).expect("opened")).entries, expected);
        assert_eq!(has_notice(&files), Some(true));
        files.remove("lost").expect("accepted");
        assert_eq!(has_notice(&files), Some(false));
    }
}

#[test]
fn what_a_log_finds_after_a_failed_sync_survives_a_power_failure() {
    let (files, mut store) = filled(1, 30);
    append(&mut store, 2, 30);
    files.fail_at(2, false);
    assert!(store.sync().expect_err("injected").allows_reopening() && files.has_failed_sync());
    files.mark_clean();
    assert_eq!(open(&files).expect("opened").recovered.last, Index(2));
    assert_eq!(open(&files.restart(Loss::All, 0)).expect("opened").recovered.last, Index(2));
}

#[test]
fn a_damaged_record_of_the_end_hides_no_loss_wherever_the_recovery_crashes() {
    let damages: [fn(&Memory); 5] = [
        |files| files.damage("durable", |bytes| bytes.fill(0)),
        |files| files.damage("durable", |bytes| bytes[..20].fill(0)),
        |files| files.damage("durable", Vec::clear),
        |files| files.remove("durable").expect("removed"),
        // The folder of 0.6.0.
        |files| {
            files.remove("durable.exists").expect("removed");
            files.damage("durable", |bytes| *bytes = vec![0; 20]);
        },
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let (files, _) = filled(2, 30);
        let len = files.bytes(&segments(&files)[0]).len();
        cut_last_item(&files);
        files.damage(&segments(&files)[0], |bytes| bytes.resize(len, 0));
        damage(&files);
        for call in 1.. {
            let crashing = files.copy();
            crashing.fail_at(call, true);
            let has_finished = has_notice(&crashing).is_some();
            for loss in [Loss::All, Loss::Nothing, Loss::Torn] {
                assert_eq!(has_notice(&crashing.restart(loss, call)), Some(true), "{number} {call} {loss:?}");
            }
            if has_finished {
                break;
            }
        }
        assert!(open(&files).expect("opened").recovered.suspect, "{number}");
        assert_eq!(has_notice(&files), Some(true));
        files.remove("lost").expect("accepted");
        assert_eq!(has_notice(&files.restart(Loss::Nothing, 0)), Some(false), "{number}");
    }
}

#[test]
fn one_copy_of_the_end_is_enough_and_earlier_versions_need_none() {
    for len in [None, Some(0), Some(20)] {
        let (files, _) = filled(2, 30);
        files.remove("durable.exists").expect("removed");
        match len {
            Some(len) => files.damage("durable", |bytes| bytes.truncate(len)),
            None => files.remove("durable").expect("removed"),
        }
        assert_eq!(has_notice(&files), Some(false), "{len:?}");
        for at in 0..40 {
            let flipped = files.copy();
            flipped.damage("durable", |bytes| bytes[at] ^= 1);
            assert_eq!(has_notice(&flipped), Some(false), "{len:?} {at}");
        }
    }
}
