//! Tests snapshots of replicated stores, including deliberately broken stores that lose a row (a key-value
//! pair of a snapshot).

use ovid_agent::Row;
use ovid_sim::tiers;

use super::*;
use crate::sim::ReplicatedKvsScenario;

/// Injected bug: drops the row of one key from snapshots.
struct Leaky {
    kvs: Kvs,
    /// Whether the row is lost when a snapshot is restored, instead of when it is taken.
    restoring: bool,
}

impl Leaky {
    fn taking(clients: u32) -> Self {
        Self { kvs: Kvs::new(clients), restoring: false }
    }

    fn restoring(clients: u32) -> Self {
        Self { kvs: Kvs::new(clients), restoring: true }
    }
}

/// Removes the first row that holds a key's value.
fn leak(rows: &mut Vec<Row>) {
    if let Some(position) = rows.iter().position(|row| row.key.starts_with(b"k")) {
        rows.remove(position);
    }
}

impl Agent for Leaky {
    type Msg = KvsMessage;

    fn handle(&mut self, now: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        match input {
            Input::Restore { rows, first, last } if self.restoring => {
                let mut rows = rows.to_vec();
                leak(&mut rows);
                self.kvs.handle(now, Input::Restore { rows: &rows, first, last }, out);
            }
            input => self.kvs.handle(now, input, out),
        }
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        let mut rows = self.kvs.take_rows();
        if !self.restoring {
            leak(&mut rows);
        }
        rows
    }
}

/// Runs the scenario with one seed after the other. Yields the violation of each run, and whether a running
/// store installed another store's snapshot in it.
fn runs<A: Agent<Msg = KvsMessage> + 'static>(
    carrier: Carrier,
    make: fn(u32) -> A,
) -> impl Iterator<Item = (Option<Violation>, bool)> {
    (1..=SEEDS).map(move |seed| {
        let failure_model = if seed.is_multiple_of(2) { FailureModel::Rst } else { FailureModel::Send };
        let faults = ReplicatedKvsScenario.faults(carrier);
        let plan = Plan { seed, faults, carrier, failure_model, ..ReplicatedKvsScenario.default_plan() };
        let mut trace = Vec::new();
        let outcome = run_service(&mut Cluster::replicated_of(&plan, make), &plan, Some(&mut trace));
        let is_replaced =
            |what: &What| matches!(what, What::Note { text } if text.contains("was replaced by"));
        (outcome.violation, trace.iter().any(|event| is_replaced(&event.what)))
    })
}

#[test]
fn stores_that_install_snapshots_keep_their_guarantees() {
    for carrier in [Carrier::Stream, Carrier::Datagram] {
        let mut replaced = 0;
        for (violation, is_replaced) in tiers::sample(runs(carrier, Kvs::new)) {
            assert_eq!(violation, None);
            replaced += usize::from(is_replaced);
        }
        assert!(!tiers::has_all_seeds() || replaced >= 5, "{replaced} of {SEEDS} runs on {}", carrier.name());
    }
}

#[test]
fn a_store_that_loses_a_snapshot_row_is_caught() {
    for make in [Leaky::restoring, Leaky::taking] {
        let mut violations = runs(Carrier::Stream, make).filter_map(|(violation, _)| violation);
        assert!(violations.any(|violation| violation.checker == "linearizable"));
    }
}

/// Injected bug: when the disk is full, refuses a put without going through the log, although another store
/// may have proposed the put.
struct Hasty(Kvs);

impl Agent for Hasty {
    type Msg = KvsMessage;

    fn handle(&mut self, now: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        match input {
            Input::Message { from, message: ref put @ KvsMessage::Ask(ref ask), .. }
                if self.0.quota.is_disk_full && matches!(ask.operation, Operation::Put { .. }) =>
            {
                let answer = crate::Quota::response(put, Answer::Nothing, None);
                out.send(from, KvsMessage::Answer { session: ask.session, number: ask.number, answer });
            }
            input => self.0.handle(now, input, out),
        }
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        self.0.set_disk_space(space);
    }
}

#[test]
fn a_store_that_refuses_a_put_without_the_log_is_caught() {
    let is_caught = |seed| {
        let plan = Plan { seed, faults: [Fault::DiskError].into(), ..ReplicatedKvsScenario.default_plan() };
        let mut cluster = Cluster::replicated_of(&plan, |clients| Hasty(Kvs::new(clients)));
        let violation = run_service(&mut cluster, &plan, None).violation;
        format!("{violation:?}").contains("was refused, but a get returned it")
    };
    assert!((1..=SEEDS).any(is_caught));
}
