//! Plans the faults of a run from its seed.
//!
//! Each seed uses only some of the kinds, as in swarm testing (Groce et al., ISSTA 2012), because one kind
//! can hide the effects of another. A shorter time limit gives a prefix of the same plan, with the same
//! numbers, which shrinking relies on.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ValueEnum as _;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;
use ovid_agent::text::listed;
use ovid_engine::links;

use crate::file::{CLIENT_HOSTS, Kind, System};
use ovid_maelstrom::nemesis;
use ovid_maelstrom::network::Cut;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Fault {
    pub(crate) number: u64,
    pub(crate) kind: Kind,
    /// From the start of the load. Clocks are skewed before the servers start.
    pub(crate) at_us: u64,
    pub(crate) duration_us: u64,
    pub(crate) servers: Vec<u32>,
    /// The pairs of hosts that a partition separates.
    pub(crate) cuts: Vec<(u32, u32)>,
    pub(crate) cut: links::Cut,
    /// For each server, the delay of its messages or the offset of its clock.
    pub(crate) amounts_ms: Vec<i64>,
    /// A crash waits until its first server has sent messages or used its disk this many times.
    pub(crate) after: u64,
    /// If set, only uses of the disk count, and the crash follows this much later. It then falls between the
    /// steps of rare work, such as taking a snapshot.
    pub(crate) after_disk_us: Option<u64>,
    pub(crate) text: String,
}

pub(crate) fn plan(system: &System, seed: u64, time_limit: Duration) -> Vec<Fault> {
    // The run uses the seed itself.
    let mut rng = Rng::new(!seed);
    let targets = |kind| system.servers.iter().filter(move |it| it.faults.contains(&kind)).map(|it| it.id);
    let mut kinds = Kind::value_variants().to_vec();
    kinds.retain(|&kind| targets(kind).next().is_some());
    rng.shuffle(&mut kinds);
    kinds.truncate(1 + rng.index(kinds.len().max(1)));
    let (mut faults, mean_us) = (Vec::new(), micros(system.fault_interval));
    for kind in kinds {
        let (mut rng, targets) = (rng.fork(), targets(kind).collect::<Vec<_>>());
        let mut at_us = if kind == Kind::ClockSkew { 0 } else { rng.below(2 * mean_us) };
        while at_us < micros(time_limit) {
            let fault = Fault::new(kind, at_us, system, &targets, &mut rng);
            at_us += fault.duration_us + 1 + rng.below(2 * mean_us);
            faults.push(fault);
            // A second wipe could destroy the last copy before the first victim has caught up.
            if matches!(kind, Kind::ClockSkew | Kind::Wipe) {
                break;
            }
        }
    }
    faults.sort_by_key(|fault| fault.at_us);
    (1..).zip(faults).map(|(number, fault)| Fault { number, ..fault }).collect()
}

impl Fault {
    fn new(kind: Kind, at_us: u64, system: &System, targets: &[u32], rng: &mut Rng) -> Self {
        let mut servers = targets.to_vec();
        rng.shuffle(&mut servers);
        servers.truncate(match (kind, rng.below(3)) {
            (Kind::ClockSkew, _) => targets.len(),
            (Kind::Wipe, _) | (_, 0) => 1,
            (_, 1) => ((targets.len() - 1) / 2).clamp(1, system.victims_max),
            _ => system.victims_max,
        });
        let is_instant = kind == Kind::Reset || kind.is_crash() && rng.below(3) == 0;
        let duration_us = if is_instant { 0 } else { rng.below(2 * micros(system.fault_interval)) };
        let draw_ms = |rng: &mut Rng| {
            // Each order of magnitude is equally likely.
            let bits = match kind {
                Kind::Delay => rng.between(3..=10),
                Kind::ClockSkew => rng.between(3..=13),
                _ => rng.between(6..=18),
            };
            let size = i64::try_from(rng.between(1 << (bits - 1)..=1 << bits)).expect("at most 2^18");
            if kind != Kind::Delay && rng.below(2) == 0 { -size } else { size }
        };
        let amounts_ms: Vec<_> = servers.iter().map(|_| draw_ms(rng)).collect();
        let (cuts, subject) = match kind {
            Kind::Partition => partition(system, targets, rng),
            Kind::Delay | Kind::ClockSkew | Kind::ClockJump => {
                let each = servers.iter().zip(&amounts_ms);
                (Vec::new(), listed(each.map(|(server, amount)| format!("n{server} by {amount} ms"))))
            }
            _ => (Vec::new(), listed(servers.iter().map(|server| format!("n{server}")))),
        };
        // Most real partitions drop packets silently.
        let cut =
            if kind == Kind::Partition && rng.below(4) == 0 { links::Cut::Reject } else { links::Cut::Drop };
        let subject = if cut == links::Cut::Reject { subject + ", refusing connections" } else { subject };
        let seconds = Duration::from_micros(duration_us).as_secs_f64();
        let text = match kind {
            Kind::Reset | Kind::ClockSkew => format!("{kind} {subject}"),
            _ if is_instant => format!("{kind} {subject}, restarting at once"),
            _ => format!("{kind} {subject}, for up to {seconds:.1} s"),
        };
        Self {
            number: 0,
            kind,
            at_us,
            duration_us,
            servers,
            cuts,
            cut,
            amounts_ms,
            after: rng.below(AFTER_MAX),
            after_disk_us: (rng.below(3) == 0).then(|| 1 << rng.between(8..=15)),
            text,
        }
    }
}

/// Separates servers as Maelstrom's nemesis does. Clients either stay with their servers or still reach all
/// of them, and sometimes one client reaches none.
fn partition(system: &System, targets: &[u32], rng: &mut Rng) -> (Vec<(u32, u32)>, String) {
    let (mut cuts, mut parts) = (SortedSet::new(), Vec::new());
    let names = |ids: &BTreeSet<u32>| ids.iter().map(|id| format!("n{id}")).collect::<Vec<_>>().join("+");
    let has_clients = rng.below(2) == 0;
    let all = system.servers.iter().map(|server| server.id);
    let separated = if targets.len() == system.servers.len() {
        nemesis::partition(targets, rng)
    } else {
        // The roles without this fault stay together.
        let mut victims = targets.to_vec();
        rng.shuffle(&mut victims);
        victims.truncate(1 + rng.index(targets.len()));
        let (from, to): (BTreeSet<_>, _) = all.partition(|id| victims.contains(id));
        vec![Cut { from: from.clone(), to: to.clone() }, Cut { from: to, to: from }]
    };
    let has_client = |id: u32| system.servers.iter().any(|server| server.id == id && server.client.is_some());
    for Cut { from, to } in separated {
        let mut is_new = false;
        for (&one, &other) in from.iter().flat_map(|one| to.iter().map(move |other| (one, other))) {
            is_new |= cuts.insert((one.min(other), one.max(other)));
            cuts.extend((has_clients && has_client(one)).then_some((other, CLIENT_HOSTS + one)));
        }
        let clients = if has_clients { " with their clients" } else { "" };
        parts.extend(is_new.then(|| format!("{} from {}{clients}", names(&from), names(&to))));
    }
    let with_clients: Vec<u32> = targets.iter().copied().filter(|&id| has_client(id)).collect();
    if (cuts.is_empty() || rng.below(4) == 0)
        && let Some(&alone) = rng.pick(&with_clients)
    {
        cuts.extend(system.servers.iter().map(|server| (server.id, CLIENT_HOSTS + alone)));
        parts.push(format!("the client of n{alone} from all servers"));
    }
    (cuts.into_iter().collect(), listed(parts))
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

const AFTER_MAX: u64 = 12;

#[cfg(test)]
mod tests {
    use super::*;

    fn system(top: &str) -> System {
        let roles = "[[servers]]\nrun = 'a'\nfaults = []\n[[servers]]\nrun = 'b'\ncount = 5";
        System::parse(&format!("workload = 'echo'\nclient = 'c'\n{top}\n{roles}")).unwrap()
    }

    #[test]
    fn a_shorter_run_has_the_first_faults_of_a_longer_one() {
        let system = system("faults = ['partition', 'kill', 'wipe', 'clock-skew']");
        for seed in 0..50 {
            let [short, long] = [8, 60].map(|seconds| plan(&system, seed, Duration::from_secs(seconds)));
            assert!(!short.is_empty() && long.starts_with(&short), "{seed}");
            assert!(long.iter().filter(|fault| fault.kind == Kind::Wipe).count() <= 1);
        }
    }

    #[test]
    fn a_partition_of_one_role_separates_it_from_the_others() {
        let roles = "[[servers]]\nrun = 'a'\nfaults = ['partition']\nclient = ''\n[[servers]]\nrun = 'b'";
        let system = System::parse(&format!("workload = 'echo'\nclient = 'c'\n{roles}")).unwrap();
        let faults = plan(&system, 1, Duration::from_secs(60));
        assert!(
            faults.len() > 3 && faults.iter().all(|it| it.cuts == [(1, 2)] || it.cuts == [(1, 2), (1, 102)])
        );
    }

    #[test]
    fn faults_hit_only_their_roles_and_at_most_the_allowed_number() {
        let system = system("faults = ['power-loss', 'pause']\nvictims = 3");
        let faults: Vec<_> = (0..50).flat_map(|seed| plan(&system, seed, Duration::from_secs(20))).collect();
        let counts: SortedSet<_> = faults.iter().map(|fault| fault.servers.len()).collect();
        assert_eq!(counts.into_iter().collect::<Vec<_>>(), [1, 2, 3]);
        assert!(faults.iter().all(|fault| !fault.servers.contains(&1)));
    }
}
