//! txn-list-append. The histories and their anomalies are those of Elle's tests, if nothing else is said.

use super::*;

const LISTS: TransactionKind = TransactionKind::ListAppend;

#[test]
fn one_order_of_all_transactions_is_valid() {
    expect(LISTS, &in_turn(LISTS, &["rxax1", "ay1rx1", "ax2ay2", "rx12ry12", "ax3rx123"]), &[], "");
    // Overlapping transactions may take effect in any order.
    expect(LISTS, &together(LISTS, &["rx12", "ax2", "ax1"]), &[], "");
    // One transaction may write twice over what it read.
    expect(LISTS, &in_turn(LISTS, &["rxax1ax2", "rx12"]), &[], "");
}

#[test]
fn g0_mixed_writes() {
    expect(LISTS, &together(LISTS, &["ax1ay1", "ax2ay2", "rx12ry21"]), &MODELS, "G0");
    expect(LISTS, &together(LISTS, &["ax1ay1", "ax2ay2", "rx12ry12"]), &[], "");
    // A value that the longest read misses was appended after it: y got 2 first, x got 1 first.
    expect(LISTS, &together(LISTS, &["ax1ay1", "ax2ay2", "ax3ay3", "rx12", "ry2"]), &MODELS, "G0");
}

#[test]
fn g1a_aborted_read() {
    expect(LISTS, &together(LISTS, &["!ax1", "rx1"]), &FROM_READ_COMMITTED, "G1a");
    expect(LISTS, &together(LISTS, &["!ax1", "ax2", "rx12"]), &FROM_READ_COMMITTED, "G1a");
    expect(LISTS, &together(LISTS, &["!ax1", "ax2", "rx2"]), &[], "");
    // Without an answer, it may have taken effect.
    expect(LISTS, &together(LISTS, &["?ax1", "rx1"]), &[], "");
}

#[test]
fn g1b_intermediate_read() {
    expect(LISTS, &together(LISTS, &["ax1ax2", "rx1"]), &FROM_READ_COMMITTED, "G1b");
    expect(LISTS, &together(LISTS, &["ax1ax2", "rx12"]), &[], "");
    expect(LISTS, &together(LISTS, &["ax1rx1ax2"]), &[], "");
}

#[test]
fn g1c_circular_information() {
    expect(LISTS, &together(LISTS, &["ax1ry1", "ax2ay1", "rx12ry1"]), &FROM_READ_COMMITTED, "G1c");
    expect(LISTS, &together(LISTS, &["ax1ry", "ax2ay1", "rx12ry1"]), &[], "");
}

#[test]
fn g_single_read_skew() {
    let skew = together(LISTS, &["ax1ay1", "ax2ry", "rx12"]);
    expect(LISTS, &skew, &FROM_REPEATABLE_READ, "G-single");
    // Here the transaction saw the other one first and then missed it. Elle lets monotonic atomic view pass.
    let vanished = together(LISTS, &["ax1ay1", "rx1ry"]);
    let forbidden_by =
        [MonotonicAtomicView, RepeatableRead, SnapshotIsolation, Serializable, StrictSerializable];
    expect(LISTS, &vanished, &forbidden_by, "G-single");
    expect(LISTS, &together(LISTS, &["ax1ay1", "ryrx1"]), &FROM_REPEATABLE_READ, "G-single");
}

#[test]
fn g_nonadjacent_long_fork() {
    let fork = together(LISTS, &["ax1", "rx1ry", "ay1", "ry1rx"]);
    expect(LISTS, &fork, &FROM_REPEATABLE_READ, "G-nonadjacent");
    // The reader missed a write of a transaction that missed one itself (not from Elle).
    let adjacent = together(LISTS, &["ax1az1", "rx1ry", "ay1rz"]);
    expect(LISTS, &adjacent, &[RepeatableRead, Serializable, StrictSerializable], "G2-item");
}

#[test]
fn g2_write_skew() {
    let skew = together(LISTS, &["ax1ry", "ay1rx"]);
    expect(LISTS, &skew, &[RepeatableRead, Serializable, StrictSerializable], "G2-item");
    expect(LISTS, &together(LISTS, &["ax1ry", "ay1rx1"]), &[], "");
}

#[test]
fn circles_of_several_kinds() {
    // The example of Elle's paper, with other names, and a history that is stored with its tests.
    let paper = ["ax1ax3ax4ay2ay3ay4ay5az1az2", "ay8rx134", "az4ry23458rz124rx134", "at9rx134ry2345az3"];
    expect(LISTS, &together(LISTS, &paper), &FROM_REPEATABLE_READ, "G-single");
    let no_skew = together(LISTS, &["ax2", "ay1rx", "rzryax5", "az2rx2"]);
    expect(LISTS, &no_skew, &[RepeatableRead, Serializable, StrictSerializable], "G2-item");
}

#[test]
fn lost_update() {
    let lost = together(LISTS, &["ax0", "rx0ax1", "rx0ax2"]);
    expect(LISTS, &lost, &FROM_REPEATABLE_READ, "lost-update");
    expect(LISTS, &together(LISTS, &["ax0", "rx0ax1", "rx01ax2"]), &[], "");
}

#[test]
fn real_time() {
    let stale = in_turn(LISTS, &["ax1", "ax2", "rx1", "rx12"]);
    expect(LISTS, &stale, &[StrictSerializable], "G-single-realtime");
    let future = timed(LISTS, &[("rx1ay1", 1, 2), ("ry1", 3, 4), ("ax1", 1, 6)]);
    expect(LISTS, &future, &[], "");
    // The answer of the first one came before the last one began.
    expect(LISTS, &in_turn(LISTS, &["rx1ay1", "ry1", "ax1"]), &MODELS, "invented");
    let between = timed(LISTS, &[("ax1ry1", 1, 9), ("rx1", 2, 3), ("ay1", 4, 5)]);
    expect(LISTS, &between, &[StrictSerializable], "G1c-realtime");
}

#[test]
fn an_acknowledged_append_is_lost() {
    expect(LISTS, &in_turn(LISTS, &["ax1", "ax2", "rx2"]), &[StrictSerializable], "G0-realtime");
    expect(LISTS, &in_turn(LISTS, &["ax1", "?ax2", "rx1"]), &[], "");
}

#[test]
fn lists_that_no_order_explains() {
    let orders = together(LISTS, &["ax1", "ax2", "ax3", "rx13", "rx123"]);
    expect(LISTS, &orders, &MODELS, "incompatible-order");
    expect(LISTS, &together(LISTS, &["ax1", "ax2", "rx121"]), &MODELS, "duplicate-elements");
    expect(LISTS, &together(LISTS, &["ax1", "rx12"]), &MODELS, "invented");
    // 1 was undone after the first read.
    expect(LISTS, &together(LISTS, &["?ax1", "ax2", "rx1", "rx2"]), &FROM_READ_COMMITTED, "G1a");
}

#[test]
fn steps_of_one_transaction() {
    let internal = |texts: &[&str]| expect(LISTS, &together(LISTS, texts), &FROM_REPEATABLE_READ, "internal");
    internal(&["ax1", "ax2", "rx1ax3rx1", "rx123"]);
    internal(&["ax1", "ax2rx", "rx12"]);
    expect(LISTS, &together(LISTS, &["ax1", "ax2rx12", "rx12"]), &[], "");
    expect(LISTS, &together(LISTS, &["rx1ax1"]), &FROM_READ_COMMITTED, "future-read");
}

#[test]
fn a_long_circle_is_shortened() {
    // Each transaction appends behind the one before to a key of the two, and the last one misses the first one's write.
    let mut history = History::new();
    for turn in 0..30 {
        let appends = [(turn, 2), (turn + 1, 1)].map(|(key, value)| Step::Append { key, value });
        history.extend(together(LISTS, &["ax1"]).into_iter().map(|operation| Operation {
            call: appends.to_vec(),
            outcome: Outcome::Ok(appends.to_vec()),
            ..operation
        }));
        let found = json!([1, 2]);
        let read = vec![Step::Read { key: turn, found }];
        if turn > 0 {
            history.extend(together(LISTS, &["rx"]).into_iter().map(|operation| Operation {
                call: vec![Step::Read { key: turn, found: Value::Null }],
                outcome: Outcome::Ok(read.clone()),
                ..operation
            }));
        }
    }
    assert_eq!(transactions(&history, Serializable, LISTS).validity, Validity::Valid);
    let last = vec![Step::Read { key: 30, found: json!([1]) }, Step::Read { key: 0, found: json!([]) }];
    let call = vec![Step::Read { key: 30, found: Value::Null }, Step::Read { key: 0, found: Value::Null }];
    let reader = together(LISTS, &["rx"]).remove(0);
    history.push(Operation { call, outcome: Outcome::Ok(last), ..reader });
    let verdict = transactions(&history, Serializable, LISTS);
    assert_eq!(anomalies(&verdict), ["G-single"]);
    assert!(verdict.findings[0].what.contains("; 23 more steps follow; "), "{verdict:#?}");
    assert_eq!(verdict.findings[0].operations.len(), 31);
}

#[test]
fn an_answer_that_does_not_fit_its_request() {
    // Maelstrom accepts reads that come back as appends (issue 14 there).
    let mut history = in_turn(LISTS, &["ax1", "rx1"]);
    history[1].outcome = Outcome::Ok(vec![Step::Append { key: u64::from(b'x'), value: 1 }]);
    expect(LISTS, &history, &MODELS, "wrong reply");
}
