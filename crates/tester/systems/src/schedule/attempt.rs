//! What a run around a [saved failure](crate::search::saved) has in place of the plan of its seed.

use std::path::PathBuf;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_cluster::Fault;
use ovid_cluster::hosts::CLIENTS;
use ovid_engine::{Focus, Strategy};
use ovid_shell::quoted;

use super::watchers::trigger::{Tolerance, Trigger, Watch};
use super::{Case, Entry, Start};

pub(crate) struct Attempt {
    pub(crate) path: PathBuf,
    pub(crate) number: u64,
    /// What the command's flags have asked for.
    pub(crate) base: Case,
    /// Whether the load ends with the last fault.
    pub(crate) ends_early: bool,
    /// The saved seed's may be the only one that can find its race, but it pays no attention to the focus.
    pub(crate) strategy: Strategy,
    pub(crate) focus: Option<Focus>,
}

/// When a saved fault begins. A *round* has each saved fault once.
#[derive(Clone)]
pub(crate) struct Cue {
    /// The fault's number in the file.
    pub(crate) saved: u64,
    /// Set for the first fault of a round.
    pub(crate) opening: Option<Opening>,
    /// It is due this long after the previous fault or the opening.
    pub(crate) delay: Duration,
    /// Without one, it begins when it is due.
    pub(crate) watch: Option<Lookout>,
}

#[derive(Clone, Copy)]
pub(crate) enum Opening {
    AtOnce,
    /// The earlier faults end, the system recovers, and then serves for this long.
    AfterRest(Duration),
}

/// How a fault waits for its trigger.
#[derive(Clone)]
pub(crate) struct Lookout {
    pub(crate) trigger: Trigger,
    pub(crate) tolerance: Tolerance,
    /// The hosts that may take the place of the trigger's, such as the replica that leads in this run.
    pub(crate) hosts: Vec<u32>,
    /// It may fire from this long before the fault is due, and from the step with this ordinal on.
    pub(crate) lead: Duration,
    pub(crate) ordinal: u64,
    /// How long after it is due the fault begins anyway.
    pub(crate) timeout: Duration,
    pub(crate) lag: Lag,
}

/// From the trigger to the fault.
#[derive(Clone, Copy)]
pub(crate) enum Lag {
    Time(Duration),
    Steps(u64),
}

impl Attempt {
    pub(crate) fn flags(&self) -> String {
        format!("--saved {} --attempt {}", quoted(&self.path.to_string_lossy()), self.number)
    }
}

/// One for each trigger of some entries, by the number of its saved fault. The rounds share it, because it
/// learns how good a match can be.
pub(crate) fn watches(entries: &[Entry]) -> SortedMap<u64, Watch> {
    let mut watches = SortedMap::new();
    for entry in entries {
        if let Start::Trigger(Cue { saved, watch: Some(it), .. }) = &entry.start {
            watches.entry(*saved).or_insert_with(|| Watch::new(&it.trigger, &it.hosts, it.tolerance));
        }
    }
    watches
}

/// Lets two servers, with their clients, exchange their roles in an entry.
pub(crate) fn exchange(entry: &mut Entry, pair: [u32; 2]) {
    let mut hosts: Vec<_> = entry.fault.victims.iter_mut().collect();
    hosts.extend(entry.fault.cuts.iter_mut().flat_map(|(from, to)| [from, to]));
    if let Start::Trigger(Cue { watch: Some(lookout), .. }) = &mut entry.start {
        hosts.push(&mut lookout.trigger.host);
        hosts.extend(&mut lookout.hosts);
    }
    for host in hosts {
        *host = exchanged(*host, pair);
    }
}

/// Whether a fault treats two servers alike.
pub(crate) fn is_symmetric(fault: &Fault, pair: [u32; 2]) -> bool {
    let cuts: SortedSet<_> = fault.cuts.iter().copied().collect();
    fault.victims.iter().all(|&host| fault.victims.contains(&exchanged(host, pair)))
        && cuts.iter().all(|&(from, to)| cuts.contains(&(exchanged(from, pair), exchanged(to, pair))))
}

fn exchanged(host: u32, [one, other]: [u32; 2]) -> u32 {
    let pairs =
        [(one, other), (other, one), (CLIENTS + one, CLIENTS + other), (CLIENTS + other, CLIENTS + one)];
    pairs.iter().find(|&&(from, _)| from == host).map_or(host, |&(_, to)| to)
}
