//! Kills or freezes the leader, measures the time until the next acknowledged record, and checks that no term
//! has two leaders.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::attempts::Attempts;
use super::cluster::Cluster;
use super::engine::Engine;
use super::place::Place;

/// How often all servers are polled for their role.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a recovered cluster is left alone before the next fault.
const SETTLE: Duration = Duration::from_millis(500);

/// A fault injected into the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL, followed by a restart.
    Kill,
    /// SIGSTOP, until another server has accepted a record.
    Freeze,
}

impl Fault {
    /// The name in the table.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kill => "SIGKILL",
            Self::Freeze => "SIGSTOP",
        }
    }
}

/// The results of a series of failovers.
#[derive(Debug, Default)]
pub(super) struct Failovers {
    /// The time from each signal to the next acknowledged record, in milliseconds.
    pub(super) milliseconds: Vec<f64>,
    /// The servers that reported being the leader, by term. Empty if the engine does not report terms.
    pub(super) leaders: SortedMap<u64, SortedSet<usize>>,
}

impl Failovers {
    /// Adds the leaders seen in another measurement.
    pub(super) fn add_leaders(&mut self, others: SortedMap<u64, SortedSet<usize>>) {
        for (term, ids) in others {
            self.leaders.entry(term).or_default().extend(ids);
        }
    }

    /// Fails if two servers were leaders in the same term.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let twice = self.leaders.iter().find(|(_, leaders)| leaders.len() > 1);
        match twice {
            None => Ok(()),
            Some((term, leaders)) => anyhow::bail!("two servers were leaders in term {term}: {leaders:?}"),
        }
    }
}

/// Injects the fault into the leader `count` times, each time after the cluster has recovered.
pub(super) fn measure(
    cluster: &mut Cluster,
    fault: Fault,
    count: usize,
    bytes: usize,
) -> anyhow::Result<Failovers> {
    let (engine, places) = (cluster.engine().clone(), cluster.places().to_vec());
    let is_over = AtomicBool::new(false);
    let (milliseconds, leaders) = thread::scope(|scope| {
        let watching = scope.spawn(|| watch(&engine, &places, &is_over));
        let milliseconds =
            (0..count).map(|_| fail_leader(cluster, fault, bytes)).collect::<anyhow::Result<_>>();
        is_over.store(true, Ordering::Relaxed);
        (milliseconds, watching.join().expect("the watcher does not panic"))
    });
    let failovers = Failovers { milliseconds: milliseconds?, leaders };
    failovers.check()?;
    Ok(failovers)
}

/// Injects the fault once and waits for the cluster to recover. Returns the milliseconds until the next
/// acknowledged record.
fn fail_leader(cluster: &mut Cluster, fault: Fault, bytes: usize) -> anyhow::Result<f64> {
    let leader = cluster.await_leader(FAILOVER_TIMEOUT)?;
    thread::sleep(SETTLE);
    let mut attempts = Attempts::new(bytes, FAILOVER_TIMEOUT);
    for id in (0..cluster.size()).filter(|&id| id != leader) {
        attempts.add(id, cluster.client(id)?, true)?;
    }
    // Send records to the frozen leader only if the engine reports each record's log index. The indexes are
    // needed to check the records that this leader acknowledges after it resumes.
    let reports_indexes = matches!(cluster.engine(), Engine::Ours | Engine::Rows);
    if fault == Fault::Freeze && reports_indexes {
        attempts.add(leader, cluster.client(leader)?, false)?;
    }
    let explain = |cluster: &Cluster, error: anyhow::Error| {
        cluster.explain(error.context(format!("{} of server {leader}", fault.name())))
    };
    let took = match fault {
        Fault::Kill => cluster.kill(leader),
        Fault::Freeze => cluster.freeze(leader),
    };
    let took = took.and_then(|begin| attempts.first_acknowledged(begin));
    let took = took.map_err(|error| explain(cluster, error))?;
    match fault {
        Fault::Kill => {
            drop(attempts);
            cluster.start_server(leader)?;
        }
        Fault::Freeze => {
            cluster.thaw(leader)?;
            if reports_indexes {
                attempts.settle().map_err(|error| explain(cluster, error))?;
            }
        }
    }
    cluster.await_leader(FAILOVER_TIMEOUT)?;
    cluster.await_all_applied(0)?;
    Ok(took.as_secs_f64() * 1e3)
}

/// Polls all servers until `is_over`, and returns the leaders seen in each term.
fn watch(engine: &Engine, places: &[Place], is_over: &AtomicBool) -> SortedMap<u64, SortedSet<usize>> {
    let mut leaders: SortedMap<u64, SortedSet<usize>> = SortedMap::new();
    // Only these engines are polled, because the others may report a leader together with a term in which it
    // did not lead.
    let mut keep_polling = matches!(engine, Engine::Ours | Engine::Rows | Engine::Counter(_));
    while keep_polling {
        // Poll once more after `is_over` is set. A frozen server delays a whole round of polling, so the
        // previous round may have missed the last leader.
        keep_polling = !is_over.load(Ordering::Relaxed);
        for (id, role) in engine.states(places).into_iter().enumerate() {
            if let Some((true, Some(term))) = role.map(|role| (role.is_leader, role.term)) {
                leaders.entry(term).or_default().insert(id);
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
    leaders
}
