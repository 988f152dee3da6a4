//! The faults that a [sweep](crate::search::sweep) tries in a gap.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_cluster::{Fault, Kind, hosts, micros};

use super::{Entry, GAP_FAULT, Start, plan};
use crate::file::System;
use crate::schedule::watchers::gaps::{GapKind, Moment, WantedGap};

/// A kind of fault with its extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GapFault {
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

impl GapFault {
    pub(crate) const KILL_OF_ALL: Self = Self { kind: Kind::Kill, extent: Extent::All };

    /// Faults that take data, change clocks or consist of commands do the same harm at any moment of a
    /// request.
    pub(crate) fn all(system: &System) -> Vec<Self> {
        let (kinds, mut all) = (system.faults(), Vec::new());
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
            all.extend(extents.iter().filter(is_distinct).map(|&extent| Self { kind, extent }));
        }
        all
    }

    /// `None` if the file does not allow it.
    pub(crate) fn named(system: &System, name: &str) -> Option<Self> {
        Self::all(system).into_iter().find(|it| it.name(system) == name)
    }

    /// That of an entry. Its duration says whether it is long.
    pub(crate) fn of(fault: &Fault) -> Self {
        Self { kind: fault.kind, extent: if fault.is_staggered { Extent::All } else { Extent::Brief } }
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

    /// Whether it crashes one server, which restarts at once.
    pub(crate) fn is_brief_crash(self) -> bool {
        self.kind.is_crash() && self.extent == Extent::Brief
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
    pub(crate) fn is_promising(self, gap: &GapKind, is_calm: bool) -> bool {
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

    pub(crate) fn entry(self, gap: WantedGap, duration: Duration) -> Entry {
        // Its flag has only milliseconds.
        let duration_us = micros(duration) / 1000 * 1000;
        let fault = Fault {
            number: GAP_FAULT,
            duration_us,
            is_long: true,
            is_staggered: self.is_staggered(),
            percent: if self.kind.hits_datagrams() { 100 } else { 0 },
            // A gap's first try restarts at once, and must not pass by luck. Others also find torn writes.
            takes_all: duration_us == 0,
            ..Fault::empty(self.kind)
        };
        Entry { fault, start: Start::Gap(gap) }
    }

    /// The host that it hits at this moment, if it means anything there. A message is lost at either end.
    pub(crate) fn victim(self, targets: &Targets, gap: &GapKind, moment: &Moment) -> Option<u32> {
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
}

/// The fault of an [entry](GapFault::entry) at a moment of its gap. `rng` chooses the other victims.
pub(crate) fn aimed(
    mut fault: Fault,
    (system, targets): (&System, &Targets),
    (gap, moment): (&GapKind, &Moment),
    rng: &mut Rng,
) -> Option<Fault> {
    let (kind, first) = (fault.kind, GapFault::of(&fault).victim(targets, gap, moment)?);
    fault.victims = targets.of(kind).to_vec();
    rng.shuffle(&mut fault.victims);
    fault.victims.sort_by_key(|&host| host != first);
    fault.victims.truncate(if fault.is_staggered { system.victims_max } else { 1 });
    fault.is_staggered &= fault.victims.len() > 1;
    fault.amounts_ms = vec![if kind == Kind::Delay { DELAY_MS } else { 0 }; fault.victims.len()];
    if let Some(receiver) = moment.receiver.filter(|_| kind.cuts_links()) {
        fault.cuts = plan::cuts_of(kind, (moment.host, receiver)).collect();
    }
    if kind.is_crash() || kind.hits_clients() || kind == Kind::Pause {
        fault.withheld = moment.withheld;
    }
    fault.seed = rng.number();
    let (what, name) = (plan::describe(system, &fault), system.name(moment.host));
    fault.text = format!("{what}, with {name} {}", gap.at(moment).describe(system));
    Some(fault)
}

impl Targets {
    pub(crate) fn new(system: &System, seed: u64) -> Self {
        Self(system.faults().into_iter().map(|kind| (kind, plan::targets(system, seed, kind))).collect())
    }

    fn of(&self, kind: Kind) -> &[u32] {
        self.0.get(&kind).map_or(&[], Vec::as_slice)
    }
}

/// The longest that a seed plans.
const DELAY_MS: i64 = 1024;
/// Longer than a message is on the wire.
const ONE_MESSAGE: Duration = Duration::from_millis(5);
