//! The faults that a [sweep](crate::sweep) tries in a gap.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::listed;
use ovid_cluster::{Fault, Kind, hosts, micros};
use ovid_search::{CHOSEN_CRASH, ChosenFault};

use crate::faults;
use crate::file::System;
use crate::watchers::gaps::{Gap, Moment};

/// A kind of fault with its extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shot {
    pub(crate) kind: Kind,
    extent: Extent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Extent {
    Brief,
    /// It hits as many servers as the file allows, because a survivor would repair the others.
    All,
    /// It outlasts leases, sessions and the memory of earlier requests.
    Long,
}

/// The hosts that each kind of fault may hit in the runs of one seed.
pub(crate) struct Targets(SortedMap<Kind, Vec<u32>>);

impl Shot {
    /// Faults that take data, change clocks or consist of commands do the same harm at any moment of a
    /// request.
    pub(crate) fn all(system: &System) -> Vec<Self> {
        let (kinds, mut shots) = (system.faults(), Vec::new());
        for &kind in &kinds {
            let extents: &[_] = match kind {
                Kind::PowerLoss if kinds.contains(&Kind::Kill) => &[Extent::Brief, Extent::All],
                Kind::Kill | Kind::PowerLoss => &[Extent::Brief, Extent::All, Extent::Long],
                Kind::Pause | Kind::ClientPause | Kind::Partition | Kind::OneWayPartition => {
                    &[Extent::Brief, Extent::Long]
                }
                Kind::Terminate | Kind::ClientKill | Kind::DiskFull | Kind::SyncError => &[Extent::Brief],
                _ if kind.hits_links() => &[Extent::Brief],
                _ => &[],
            };
            let victims = system.servers.iter().filter(|it| it.faults.contains(&kind)).count();
            let is_distinct = |extent: &&Extent| match extent {
                Extent::Brief => true,
                Extent::All => victims.min(system.victims_max) > 1,
                Extent::Long => system.longest_fault > system.fault_interval,
            };
            shots.extend(extents.iter().filter(is_distinct).map(|&extent| Self { kind, extent }));
        }
        shots
    }

    /// The shot of a crash point, unless the file does not allow it.
    pub(crate) fn named(system: &System, name: &str) -> Option<Self> {
        Self::all(system).into_iter().find(|it| it.name(system) == name)
    }

    /// The shot of a crash point that names none.
    pub(crate) fn crash_of_all(system: &System, host: u32) -> Option<Self> {
        Some(Self { kind: system.server(host).crashes().next()?, extent: Extent::All })
    }

    pub(crate) fn name(self, system: &System) -> String {
        let name = system.fault_name(self.kind);
        match self.extent {
            Extent::Brief => name,
            Extent::All => format!("{name}-all"),
            Extent::Long => format!("long-{name}"),
        }
    }

    pub(crate) fn is_staggered(self) -> bool {
        self.extent == Extent::All
    }

    /// Its share of a budget. Random faults find long windows, and a crash does harm in the shortest.
    pub(crate) fn weight(self) -> u32 {
        match self.extent {
            Extent::Long => 1,
            _ if self.kind.is_crash() => 4,
            _ => 2,
        }
    }

    /// Whether it gets the larger share of the budget in a gap. `is_calm` says that the gap needs no fault.
    pub(crate) fn is_promising(self, gap: &Gap, is_calm: bool) -> bool {
        // Other hosts can hardly tell an absence before a write from one before the next message.
        let is_absence = self.extent == Extent::Long || self.kind == Kind::Pause;
        let has_own_effect = !is_absence || gap.next.peer.is_some();
        has_own_effect && (is_calm || gap.follows_kill && self.kind == Kind::PowerLoss)
    }

    /// Later tries in one gap have other durations.
    pub(crate) fn duration(self, system: &System, tries: usize) -> Duration {
        let usual = system.fault_interval;
        let duration = match (self.extent, self.kind) {
            (Extent::Long, _) => system.longest_fault / [1, 3, 6][tries % 3],
            (Extent::All, _) | (_, Kind::Reset) => Duration::ZERO,
            (_, Kind::Drop | Kind::Duplicate) => ONE_MESSAGE,
            (_, kind) if kind.restarts() => [Duration::ZERO, usual, Duration::ZERO, usual / 6][tries % 4],
            _ => [usual, usual / 6, usual * 2][tries % 3],
        };
        duration.min(system.longest_fault)
    }

    pub(crate) fn chosen(self, system: &System, gap: &Gap, tries: usize) -> ChosenFault {
        let duration_ms = u32::try_from(self.duration(system, tries).as_millis()).unwrap_or(u32::MAX);
        ChosenFault { name: self.name(system), duration_ms, gap: gap.id }
    }

    /// The host that it hits at this moment, if it means anything there. A message is lost at either end.
    pub(crate) fn victim(self, targets: &Targets, gap: &Gap, moment: &Moment) -> Option<u32> {
        let is_spared = hosts::is_spared(moment.host) || moment.receiver.is_some_and(hosts::is_spared);
        let candidates = match self.kind {
            kind if kind.hits_links() && is_spared => return None,
            Kind::DiskFull | Kind::SyncError if gap.next.label.verb() != "write" => return None,
            Kind::Delay => [moment.receiver.map(|_| moment.host), None],
            kind if kind.hits_links() => [Some(moment.host), Some(moment.receiver?)],
            _ => [Some(moment.host), None],
        };
        candidates.into_iter().flatten().find(|host| targets.of(self.kind).contains(host))
    }

    /// `rng` chooses the other victims.
    pub(crate) fn fault(
        self,
        (system, targets): (&System, &Targets),
        (gap, moment): (&Gap, &Moment),
        duration: Duration,
        rng: &mut Rng,
    ) -> Option<Fault> {
        let (kind, first) = (self.kind, self.victim(targets, gap, moment)?);
        let mut victims = targets.of(kind).to_vec();
        rng.shuffle(&mut victims);
        victims.sort_by_key(|&host| host != first);
        victims.truncate(if self.is_staggered() { system.victims_max } else { 1 });
        let link = moment.receiver.filter(|_| kind.cuts_links()).map(|to| (moment.host, to));
        let back = link.filter(|_| kind == Kind::Partition).map(|(from, to)| (to, from));
        let can_withhold = kind.is_crash() || kind.hits_clients() || kind == Kind::Pause;
        let mut fault = Fault {
            number: CHOSEN_CRASH,
            duration_us: micros(duration.min(system.longest_fault)),
            is_long: true,
            amounts_ms: vec![if kind == Kind::Delay { DELAY_MS } else { 0 }; victims.len()],
            victims,
            cuts: link.into_iter().chain(back).collect(),
            percent: if kind.hits_datagrams() { 100 } else { 0 },
            withheld: if can_withhold { moment.withheld } else { 0 },
            // A gap's first try restarts at once, and must not pass by luck. Others also find torn writes.
            takes_all: duration.is_zero(),
            seed: rng.number(),
            ..Fault::empty(kind)
        };
        let sides = listed(fault.links().map(|link| faults::describe_link(system, kind, link)));
        let (what, name) = (fault.describe(system, &sides), system.name(moment.host));
        fault.text = format!("{what}, with {name} {}", gap.at(moment).describe(system));
        Some(fault)
    }
}

impl Targets {
    pub(crate) fn new(system: &System, seed: u64) -> Self {
        Self(system.faults().into_iter().map(|kind| (kind, faults::targets(system, seed, kind))).collect())
    }

    fn of(&self, kind: Kind) -> &[u32] {
        self.0.get(&kind).map_or(&[], Vec::as_slice)
    }
}

/// The longest that a seed plans.
const DELAY_MS: i64 = 1024;
/// Longer than a message is on the wire.
const ONE_MESSAGE: Duration = Duration::from_millis(5);
