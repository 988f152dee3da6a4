//! Plans the faults of a run from its seed.
//!
//! Each seed uses only some of the kinds, as in swarm testing (Groce et al., ISSTA 2012), because one kind
//! can hide the effects of another. A shorter time limit gives a prefix of the same plan, with the same
//! numbers, which shrinking relies on.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;
use ovid_agent::text::listed;
use ovid_cluster::hosts::{self, CHECKER, CLIENTS};
use ovid_cluster::{Containers, Fault, Kind, log_uniform, micros};
use ovid_engine::links;
use ovid_maelstrom::nemesis;
use ovid_maelstrom::network::Cut;

use super::{Entry, Start};
use crate::file::{Driver, System};

/// When a planned fault begins. Its times count from the start of the load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    /// From this time on, it may begin at a rare moment. Only then can one that is due after the time limit
    /// begin at all.
    pub(crate) from_us: u64,
    pub(crate) at_us: u64,
    /// A crash waits until its first victim has sent messages or used its disk this many times.
    pub(crate) steps: u64,
    /// If set, only uses of the disk count, and the crash follows this much later. It then falls between the
    /// steps of rare work, such as taking a snapshot.
    pub(crate) after_disk_us: Option<u64>,
}

pub(crate) fn of_seed(system: &System, seed: u64, time_limit: Duration) -> Vec<Entry> {
    let entry = |(fault, window): (Fault, Window)| {
        let start = if fault.kind == Kind::ClockSkew { Start::Boot } else { Start::Planned(window) };
        Entry { fault, start }
    };
    plan(system, seed, time_limit).into_iter().map(entry).collect()
}

/// The entries of a seed that precede the start.
pub(crate) fn skews(system: &System, seed: u64) -> Vec<Entry> {
    let mut entries = of_seed(system, seed, SHORTEST_LIMIT);
    entries.retain(|entry| !entry.is_planned());
    entries
}

/// When the first fault of a seed is due, whether or not a case keeps that.
pub(crate) fn first_time(system: &System, seed: u64) -> Duration {
    // The first fault of each kind is due by then.
    let faults = plan(system, seed, 2 * system.fault_interval).into_iter();
    let times = faults.filter(|(fault, _)| fault.kind != Kind::ClockSkew).map(|(_, window)| window.at_us);
    Duration::from_micros(times.min().unwrap_or(0))
}

fn plan(system: &System, seed: u64, time_limit: Duration) -> Vec<(Fault, Window)> {
    // The run uses the seed itself.
    let mut rng = Rng::new(!seed);
    let drivers: Vec<_> = (CHECKER + 1..).zip(system.test.drivers(seed)).collect();
    let targets = |kind| targets(system, seed, kind);
    let mut kinds: Vec<_> = system.faults().into_iter().filter(|&kind| !targets(kind).is_empty()).collect();
    rng.shuffle(&mut kinds);
    kinds.truncate(1 + rng.index(kinds.len().max(1)));
    // A quorum schedule controls all links and pauses of its servers, so it has its seeds to itself.
    let has_quorums = kinds.first() == Some(&Kind::Quorum);
    kinds.retain(|&kind| (kind == Kind::Quorum) == has_quorums);
    // A second loss of data could destroy the last copy before the first victim has caught up.
    let destructive = kinds.iter().copied().find(|kind| kind.destroys_data());
    kinds.retain(|&kind| !kind.destroys_data() || Some(kind) == destructive);
    // In one seed of three, one of the first faults is long enough for leases and sessions to expire.
    // That leaves little time for other faults, so every third seed is certain to have none.
    let lasting = kinds.iter().copied().find(|kind| !matches!(kind, Kind::Reset | Kind::ClockSkew));
    let long = lasting.zip(Some(rng.index(2))).filter(|_| rng.below(2) == 0 && !seed.is_multiple_of(3));
    let (mut faults, mean_us) = (Vec::new(), micros(system.fault_interval));
    // A command inside a running service uses the links of that service.
    let has_links =
        |it: &Driver<'_>| it.commands[0].1.service.is_none_or(|id| !system.layout.starts_by_itself(id));
    let drivers: Vec<_> = drivers.iter().filter(|(_, it)| has_links(it)).map(|&(host, _)| host).collect();
    for kind in kinds {
        let (mut rng, mut targets) = (rng.fork(), targets(kind));
        rng.shuffle(&mut targets);
        let mut at_us = if kind == Kind::ClockSkew { 0 } else { rng.below(2 * mean_us) };
        let mut free_us = 0;
        for place in 0..if kind == Kind::ClockSkew || kind.destroys_data() { 1 } else { usize::MAX } {
            let from_us = if matches!(kind, Kind::Custom(_)) { at_us } else { free_us };
            if from_us >= micros(time_limit) {
                break;
            }
            // A custom fault takes the servers in turn, as a rolling upgrade does.
            let turn = place % targets.len();
            let targets = if matches!(kind, Kind::Custom(_)) { &targets[turn..=turn] } else { &targets };
            let (fault, window) =
                draw(kind, long == Some((kind, place)), system, [targets, &drivers], &mut rng);
            free_us = at_us + fault.duration_us + 1;
            faults.push((fault, Window { from_us, at_us, ..window }));
            at_us = free_us + rng.below(2 * mean_us);
        }
    }
    faults.sort_by_key(|(_, window)| (window.from_us, window.at_us));
    (1..).zip(faults).map(|(number, (fault, window))| (Fault { number, ..fault }, window)).collect()
}

/// The hosts that a kind of fault may hit.
pub(crate) fn targets(system: &System, seed: u64, kind: Kind) -> Vec<u32> {
    let servers = system.servers.iter().filter(|server| server.faults.contains(&kind));
    if !kind.hits_clients() {
        return servers.map(|server| server.id).collect();
    }
    // A suite that is killed would give no result.
    let drivers = (CHECKER + 1..).zip(system.test.drivers(seed));
    let drivers = drivers.filter(|(_, driver)| kind == Kind::ClientPause || !driver.is_suite());
    let drivers = drivers.filter(|_| system.test_faults.contains(&kind)).map(|(host, _)| host);
    servers.filter(|it| it.client.is_some()).map(|it| CLIENTS + it.id).chain(drivers).collect()
}

/// A host that a file or a flag names as a victim, or as the end of a link.
pub(crate) fn host_named(system: &System, name: &str) -> Result<u32, String> {
    let clients = system.servers.iter().filter(|it| it.client.is_some()).map(|it| CLIENTS + it.id);
    let drivers = (CHECKER + 1..).take(system.test.drivers_max());
    let mut all = system.servers.iter().map(|it| it.id).chain(clients).chain(drivers);
    all.find(|&host| system.name(host) == name).ok_or_else(|| format!("the system has no host `{name}`"))
}

/// Says why no seed would plan a fault with these victims, if none would.
pub(crate) fn check_victims(
    system: &System,
    kind: Kind,
    targets: &[u32],
    victims: &[u32],
) -> Result<(), String> {
    if let Some(&spared) = victims.iter().find(|host| !targets.contains(host)) {
        return Err(format!("the system does not allow this fault on {}", system.name(spared)));
    }
    if kind == Kind::Quorum && victims.len() < targets.len() {
        return Err("a quorum schedule has all servers that allow it as its victims".to_owned());
    }
    let most = match kind {
        Kind::ClockSkew | Kind::Quorum => targets.len(),
        _ if kind.destroys_data() || matches!(kind, Kind::Custom(_)) => 1,
        _ => system.victims_max,
    };
    if !(1..=most).contains(&victims.len()) || SortedSet::from_iter(victims).len() < victims.len() {
        return Err(format!("the system allows this fault 1 to {most} different victims"));
    }
    Ok(())
}

pub(crate) fn may_cut(targets: &[u32], (from, to): (u32, u32)) -> bool {
    from != to && [from, to].iter().any(|&it| !hosts::is_server(it) || targets.contains(&it))
}

/// The directions that a fault cuts on one of its [links](Fault::links).
pub(crate) fn cuts_of(kind: Kind, (from, to): (u32, u32)) -> impl Iterator<Item = (u32, u32)> {
    [(from, to)].into_iter().chain((kind == Kind::Partition).then_some((to, from)))
}

/// The text of a fault that no seed has planned.
pub(crate) fn describe(system: &System, fault: &Fault) -> String {
    fault.describe(system, &listed(fault.links().map(|link| describe_link(system, fault.kind, link))))
}

fn describe_link(system: &System, kind: Kind, (from, to): (u32, u32)) -> String {
    let (from, to) = (system.name(from), system.name(to));
    if kind == Kind::Partition { format!("{from} from {to}") } else { format!("from {from} to {to}") }
}

/// Two services that exchange their addresses if they start in this order. A third depends on one of them,
/// and may keep its former address.
fn exchanging_pair(system: &System, targets: &[u32], rng: &mut Rng) -> Option<Vec<u32>> {
    let services: Vec<_> =
        system.servers.iter().filter_map(|it| Some((it.id, it.service.as_ref()?))).collect();
    let needs =
        services.iter().flat_map(|(id, it)| it.dependencies.iter().map(move |need| (*id, &need.service)));
    let (user, name) = *rng.pick(&needs.collect::<Vec<_>>())?;
    let candidates = services.iter().filter(|(id, _)| *id != user && targets.contains(id));
    let (needed, others): (Vec<_>, Vec<_>) = candidates.partition(|(_, it)| it.name == *name);
    let mut pair: [&(_, _); 2] = [*rng.pick(&needed)?, *rng.pick(&others)?];
    pair.sort_by_key(|(_, service)| Reverse(service.networks.first().map(|it| it.address)));
    (system.victims_max > 1).then(|| pair.map(|it| it.0).to_vec())
}

fn draw(
    kind: Kind,
    is_long: bool,
    system: &System,
    [targets, drivers]: [&[u32]; 2],
    rng: &mut Rng,
) -> (Fault, Window) {
    let mut victims = targets.to_vec();
    rng.shuffle(&mut victims);
    victims.truncate(match rng.below(3) {
        _ if matches!(kind, Kind::ClockSkew | Kind::Quorum) => targets.len(),
        _ if kind.destroys_data() => 1,
        0 => 1,
        1 => ((targets.len() - 1) / 2).clamp(1, system.victims_max),
        _ => system.victims_max,
    });
    if system.only_probes() && kind.restarts() && !kind.destroys_data() && rng.below(3) > 0 {
        victims = exchanging_pair(system, targets, rng).unwrap_or(victims);
    }
    let (usual_us, longest_us) = (2 * micros(system.fault_interval), micros(system.longest_fault));
    let duration_us = match rng.below(12) {
        _ if is_long => log_uniform(usual_us.min(longest_us), longest_us, rng),
        _ if kind == Kind::Reset => 0,
        // Several rounds, each of which may need an election.
        _ if kind == Kind::Quorum => rng.between(usual_us..=3 * usual_us),
        0..4 if kind.restarts() => 0,
        4..6 => log_uniform(1000, usual_us, rng),
        _ => rng.below(usual_us),
    };
    let duration_us = duration_us.min(longest_us);
    let draw_ms = |rng: &mut Rng| {
        let (least, most) = match kind {
            Kind::Delay => (4, 1 << 10),
            Kind::ClockSkew => (4, 1 << 13),
            _ => (32, 1 << 18),
        };
        let size = log_uniform(least, most, rng).cast_signed();
        if kind != Kind::Delay && rng.below(2) == 0 { -size } else { size }
    };
    let amounts_ms: Vec<_> = victims.iter().map(|_| draw_ms(rng)).collect();
    let percent = if kind.hits_datagrams() { PERCENTAGES[rng.index(PERCENTAGES.len())] } else { 0 };
    let (cuts, sides) = match kind {
        Kind::Partition => partition(system, targets, drivers, rng),
        Kind::OneWayPartition => one_way_partition(system, targets, drivers, rng),
        _ => Default::default(),
    };
    // Most real partitions drop packets silently.
    let cut =
        if kind == Kind::Partition && rng.below(4) == 0 { links::Cut::Reject } else { links::Cut::Drop };
    let steps = rng.below(STEPS_MAX);
    let after_disk_us = (rng.below(3) == 0).then(|| 1 << rng.between(8..=15));
    let fault = Fault {
        duration_us,
        is_long,
        victims,
        cuts,
        cut,
        amounts_ms,
        percent,
        seed: rng.number(),
        ..Fault::empty(kind)
    };
    (
        Fault { text: fault.describe(system, &sides), ..fault },
        Window { steps, after_disk_us, ..Window::default() },
    )
}

/// The hosts of the clients and of the test's drivers, each with the server beside it.
fn clients(system: &System, drivers: &[u32], rng: &mut Rng) -> Vec<(u32, u32)> {
    let own = system.servers.iter().filter(|it| it.client.is_some()).map(|it| (CLIENTS + it.id, it.id));
    let all = used_servers(system);
    own.chain(drivers.iter().map(|&host| (host, all[rng.index(all.len())]))).collect()
}

/// Without the spares that the count of containers has found unused.
fn used_servers(system: &System) -> Vec<u32> {
    let Containers { spares, lacks_count, .. } = &system.containers;
    let used =
        system.servers.iter().filter(|it| !(*lacks_count && spares.contains(&it.id) && it.faults.is_empty()));
    used.map(|it| it.id).collect()
}

fn names(system: &System, hosts: &BTreeSet<u32>) -> String {
    hosts.iter().map(|&host| system.name(host)).collect::<Vec<_>>().join("+")
}

/// Separates servers as Maelstrom's nemesis does. Clients either stay with their servers or still reach all
/// of them, and sometimes one client reaches none.
fn partition(system: &System, targets: &[u32], drivers: &[u32], rng: &mut Rng) -> (Vec<(u32, u32)>, String) {
    let (mut cuts, mut parts) = (SortedSet::new(), Vec::new());
    let (clients, has_clients) = (clients(system, drivers, rng), rng.below(2) == 0);
    let all = used_servers(system).into_iter();
    let separated = if targets.len() == all.len() {
        nemesis::partition(targets, rng)
    } else {
        // The roles without this fault stay together.
        let mut victims = targets.to_vec();
        rng.shuffle(&mut victims);
        victims.truncate(1 + rng.index(targets.len()));
        let (from, to): (BTreeSet<_>, _) = all.clone().partition(|id| victims.contains(id));
        vec![Cut { from: from.clone(), to: to.clone() }, Cut { from: to, to: from }]
    };
    for Cut { from, to } in separated {
        let mut is_new = false;
        for (&one, &other) in from.iter().flat_map(|one| to.iter().map(move |other| (one, other))) {
            is_new |= cuts.insert((one.min(other), one.max(other)));
            cuts.extend(clients.iter().filter(|it| has_clients && it.1 == one).map(|it| (other, it.0)));
        }
        let clients = if has_clients && !clients.is_empty() { " with their clients" } else { "" };
        parts
            .extend(is_new.then(|| format!("{} from {}{clients}", names(system, &from), names(system, &to))));
    }
    let exposed: Vec<_> = clients.into_iter().filter(|(_, server)| targets.contains(server)).collect();
    if (cuts.is_empty() || rng.below(4) == 0)
        && let Some(&(alone, _)) = rng.pick(&exposed)
    {
        cuts.extend(all.map(|server| (server, alone)));
        parts.push(format!("{} from all servers", hosts::name(alone)));
    }
    (cuts.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]).collect(), listed(parts))
}

/// Some servers either cannot send or cannot receive. That concerns one other server or all, and sometimes
/// the clients.
fn one_way_partition(
    system: &System,
    targets: &[u32],
    drivers: &[u32],
    rng: &mut Rng,
) -> (Vec<(u32, u32)>, String) {
    let mut victims = targets.to_vec();
    rng.shuffle(&mut victims);
    victims.truncate(1 + rng.index(targets.len().div_ceil(2)));
    let mut others: Vec<_> = used_servers(system).into_iter().filter(|id| !victims.contains(id)).collect();
    rng.shuffle(&mut others);
    others.truncate(if rng.below(3) == 0 { 1 } else { usize::MAX });
    if others.is_empty() || rng.below(2) == 0 {
        others.extend(clients(system, drivers, rng).into_iter().map(|(host, _)| host));
    }
    let mut sides = [victims, others].map(BTreeSet::from_iter);
    rng.shuffle(&mut sides);
    let [from, to] = &sides;
    let cuts = from.iter().flat_map(|&one| to.iter().map(move |&other| (one, other)));
    (cuts.collect(), format!("from {} to {}", names(system, from), names(system, to)))
}

/// Only the first fault of each kind is planned within it.
const SHORTEST_LIMIT: Duration = Duration::from_micros(1);
const STEPS_MAX: u64 = 12;
const PERCENTAGES: [u8; 5] = [3, 10, 25, 50, 80];

#[cfg(test)]
mod tests {
    use super::*;

    fn system(top: &str) -> System {
        let roles = "[[servers]]\nrun = 'a'\nfaults = []\n[[servers]]\nrun = 'b'\ncount = 5";
        System::parse(&format!("workload = 'echo'\nclient = 'c'\n{top}\n{roles}"), "".as_ref()).unwrap()
    }

    fn plan(system: &System, seed: u64, time_limit: Duration) -> Vec<Fault> {
        super::plan(system, seed, time_limit).into_iter().map(|(fault, _)| fault).collect()
    }

    #[test]
    fn a_shorter_run_has_the_first_faults_of_a_longer_one() {
        let system = system("faults = ['partition', 'kill', 'wipe', 'clock-skew']");
        for seed in 0..50 {
            let [short, long] =
                [8, 60].map(|seconds| super::plan(&system, seed, Duration::from_secs(seconds)));
            assert!(!short.is_empty() && long.starts_with(&short), "{seed}");
            assert!(long.iter().filter(|(fault, _)| fault.kind == Kind::Wipe).count() <= 1);
        }
    }

    #[test]
    fn a_partition_of_one_role_separates_it_from_the_others() {
        let roles = "[[servers]]\nrun = 'a'\nfaults = ['partition']\nclient = ''\n[[servers]]\nrun = 'b'";
        let system =
            System::parse(&format!("workload = 'echo'\nclient = 'c'\n{roles}"), "".as_ref()).unwrap();
        let faults = plan(&system, 1, Duration::from_secs(60));
        let is_separated =
            |it: &Fault| it.cuts == [(1, 2), (2, 1)] || it.cuts == [(1, 2), (2, 1), (1, 102), (102, 1)];
        assert!(faults.len() > 3 && faults.iter().all(is_separated));
    }

    #[test]
    fn durations_range_from_milliseconds_to_the_longest_fault() {
        let durations = |top| {
            let system = system(top);
            let faults = (0..200).flat_map(|seed| plan(&system, seed, Duration::from_secs(20)));
            faults.map(|fault| fault.duration_us / 1000).collect::<SortedSet<_>>()
        };
        let all = durations("faults = ['pause']");
        assert!(all.first() < Some(&5) && all.iter().filter(|&&ms| ms > 20_000).count() > 20);
        assert!(all.last() <= Some(&60_000));
        assert_eq!(durations("faults = ['pause']\nlongest-fault = 2").last(), Some(&2000));
    }

    #[test]
    fn one_run_destroys_data_at_most_once() {
        let system = system("faults = ['wipe', 'corrupt', 'truncate']");
        let plans = (0..30).map(|seed| plan(&system, seed, Duration::from_secs(60)));
        let kinds = plans.inspect(|faults| assert_eq!(faults.len(), 1)).map(|faults| faults[0].kind);
        assert_eq!(kinds.collect::<SortedSet<_>>().len(), 3);
    }

    #[test]
    fn faults_hit_only_their_roles_and_at_most_the_allowed_number() {
        let system = system("faults = ['power-loss', 'pause']\nvictims = 3");
        let faults: Vec<_> = (0..50).flat_map(|seed| plan(&system, seed, Duration::from_secs(20))).collect();
        let counts: SortedSet<_> = faults.iter().map(|fault| fault.victims.len()).collect();
        assert_eq!(counts.into_iter().collect::<Vec<_>>(), [1, 2, 3]);
        assert!(faults.iter().all(|fault| !fault.victims.contains(&1)));
    }
}
