//! Tests for `txn-rw-register`, in the notation that the parent module explains. Unless noted otherwise, the
//! histories and anomalies come from the tests of Elle, Jepsen's transaction checker.

use super::*;

const REGISTERS: TransactionKind = TransactionKind::Register;

#[test]
fn serializable_histories_are_valid() {
    let right = ["rx_wx1", "wy2rx1", "ry2wx2rx2wx3rx3", "rx3ry2", "wx4", "rx4"];
    expect(REGISTERS, &sequential(REGISTERS, &right), &[], "");
    expect(REGISTERS, &concurrent(REGISTERS, &["rx1", "wx1", "rx2", "wx2", "rx_"]), &[], "");
}

#[test]
fn g0_dirty_write() {
    // The history from Maelstrom issue 56, which Maelstrom accepts.
    let mixed = concurrent(REGISTERS, &["rx1wx5rx3wx6", "wx1rx1rx5wx2wx3rx3"]);
    expect(REGISTERS, &mixed, &MODELS, "G0");
    let verdict = transactions(&mixed, ReadUncommitted, REGISTERS);
    assert!(verdict.findings[0].what.contains("Maelstrom would accept this"), "{verdict:#?}");
    expect(REGISTERS, &concurrent(REGISTERS, &["rx3wx5rx5wx6", "wx1rx1wx2wx3rx3"]), &[], "");
    // Reading an old value after a write is not a dirty write.
    let old = sequential(REGISTERS, &["wx1", "wx2rx1wx3"]);
    assert_eq!(anomalies(&transactions(&old, ReadUncommitted, REGISTERS)), ["internal"]);
}

#[test]
fn a_transaction_sees_its_own_writes_at_every_level() {
    for texts in [&["wx1rx_"][..], &["wx1wx2rx1"], &["wx1", "wx2rx1"]] {
        expect(REGISTERS, &sequential(REGISTERS, texts), &MODELS, "internal");
    }
    expect(REGISTERS, &concurrent(REGISTERS, &["wx1", "rx1wx2rx1"]), &MODELS, "internal");
    // The other transaction may have written between the two steps.
    expect(REGISTERS, &concurrent(REGISTERS, &["wx1", "wx2rx1"]), &FROM_READ_COMMITTED, "internal");
}

#[test]
fn a_stale_read_is_blamed_even_if_correct_reads_follow() {
    let history = sequential(REGISTERS, &["wx1", "rx1", "wx2", "rx2", "rx1", "rx2", "rx2"]);
    let verdict = transactions(&history, StrictSerializable, REGISTERS);
    assert_eq!(verdict.findings[0].operations, [4, 2, 0], "{verdict:#?}");
}

#[test]
fn g1_dirty_reads() {
    expect(REGISTERS, &concurrent(REGISTERS, &["!wx2", "rx2"]), &FROM_READ_COMMITTED, "G1a");
    expect(REGISTERS, &concurrent(REGISTERS, &["?wx2", "rx2"]), &[], "");
    expect(REGISTERS, &concurrent(REGISTERS, &["wx2wx1", "rx2"]), &FROM_READ_COMMITTED, "G1b");
    expect(REGISTERS, &concurrent(REGISTERS, &["wx2wx1", "rx1"]), &[], "");
    expect(REGISTERS, &concurrent(REGISTERS, &["wx1ry1", "wy1rx1"]), &FROM_READ_COMMITTED, "G1c");
    expect(REGISTERS, &concurrent(REGISTERS, &["wx1ry_", "wy1rx1"]), &[], "");
}

#[test]
fn g_single_read_skew() {
    expect(REGISTERS, &concurrent(REGISTERS, &["rx_ry1", "wy1wx2"]), &FROM_REPEATABLE_READ, "G-single");
    // The first transaction overwrote the value 1 in key y.
    let overwritten = concurrent(REGISTERS, &["ry1wx1wy2", "rx1ry1", "wy1"]);
    let forbidden_by =
        [MonotonicAtomicView, RepeatableRead, SnapshotIsolation, Serializable, StrictSerializable];
    expect(REGISTERS, &overwritten, &forbidden_by, "G-single");
    expect(REGISTERS, &concurrent(REGISTERS, &["ry1wx1wy2", "rx1ry2", "wy1"]), &[], "");
}

#[test]
fn lost_update_and_write_skew() {
    expect(
        REGISTERS,
        &concurrent(REGISTERS, &["wx1", "rx1wx2", "rx1wx3"]),
        &FROM_REPEATABLE_READ,
        "lost-update",
    );
    expect(REGISTERS, &concurrent(REGISTERS, &["wx1", "rx1wx2", "rx2wx3"]), &[], "");
    let skew = concurrent(REGISTERS, &["rx_wy1", "ry_wx1"]);
    expect(REGISTERS, &skew, &[RepeatableRead, Serializable, StrictSerializable], "G2-item");
}

#[test]
fn a_second_read_finds_another_value() {
    expect(REGISTERS, &concurrent(REGISTERS, &["wx1", "wx2", "rx1rx2"]), &FROM_REPEATABLE_READ, "internal");
    expect(REGISTERS, &concurrent(REGISTERS, &["wx2", "rx_rx2"]), &FROM_REPEATABLE_READ, "internal");
}

#[test]
fn real_time_orders_values() {
    // Elle finds these anomalies only with its option to assume linearizable keys, which Maelstrom does not
    // set.
    let stale = sequential(REGISTERS, &["wx1", "wx2", "rx1"]);
    expect(REGISTERS, &stale, &[StrictSerializable], "cyclic-versions");
    expect(REGISTERS, &sequential(REGISTERS, &["wx1", "wx2", "rx2"]), &[], "");
    expect(REGISTERS, &timed(REGISTERS, &[("wx1", 1, 2), ("wx2", 3, 9), ("rx1", 4, 5)]), &[], "");
    let skew = timed(REGISTERS, &[("wx1wy1", 1, 2), ("rx1ry1", 3, 4), ("rx1wy2", 5, 9), ("ry1wx2", 6, 8)]);
    expect(REGISTERS, &skew, &[RepeatableRead, Serializable, StrictSerializable], "G2-item");
    expect(REGISTERS, &sequential(REGISTERS, &["wx1", "rx_"]), &[StrictSerializable], "cyclic-versions");
}

#[test]
fn garbage_read() {
    // Elle accepts this history, although its own tests describe that as a bug.
    expect(REGISTERS, &sequential(REGISTERS, &["wx1", "rx2"]), &MODELS, "invented");
    expect(REGISTERS, &sequential(REGISTERS, &["rx1", "wx1"]), &MODELS, "invented");
}

#[test]
fn a_finding_explains_each_dependency() {
    let verdict = transactions(&concurrent(REGISTERS, &["wx1ry1", "wy1rx1"]), ReadCommitted, REGISTERS);
    let finding = &verdict.findings[0];
    assert_eq!(
        finding.what,
        "T1 (client 1 on n0 at 0.001 s) wrote 1 to key 121, and T2 (client 0 on n0 at 0.001 s) read it; \
         T2 wrote 1 to key 120, and T1 read it. These dependencies form a cycle. This is G1c, circular \
         information flow: the transactions saw each other's effects."
    );
    assert_eq!(finding.operations, [1, 0]);
}
