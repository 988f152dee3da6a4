//! Which faults are left to try in which gaps, and in what order.
//!
//! Threads and data give one piece of code many gaps. So the [stages](Moment::stage) of the work take turns,
//! then the families of gaps whose calls have the same first words, and within them the rarest gap comes
//! first. Each fault gets its share of the work, and the gaps that only faults reveal get a smaller one.

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_search::Shard;

use super::tally::Row;
use crate::file::System;
use crate::schedule::Case;
use crate::schedule::gap_faults::{GapFault, Targets};
use crate::schedule::watchers::gaps::{GAPS_MAX, GapKind, Gaps, Moment, WantedGap};
use crate::schedule::watchers::trigger::real;

pub(super) struct Agenda<'a> {
    system: &'a System,
    faults: Vec<GapFault>,
    bases: Vec<Base>,
    entries: SortedMap<u32, KnownGap>,
    /// The tries of each fault in each [group](KnownGap::groups).
    turns: SortedMap<(GapFault, u64), usize>,
    /// The work of the runs of each key, and their number.
    spent: SortedMap<BudgetKey, (Duration, u32)>,
}

/// A fault, and whether it is [promising](GapFault::is_promising) in its gap.
type BudgetKey = (GapFault, bool);

/// A run that has passed, and that further runs repeat up to a gap.
#[derive(Clone)]
pub(super) struct Base {
    pub(super) case: Case,
    pub(super) work: Duration,
}

struct KnownGap {
    gap: GapKind,
    rank: u8,
    /// Whether it occurs without faults.
    is_calm: bool,
    /// How often it has occurred in the first run that had it.
    count: u64,
    /// Each with its base.
    moments: Vec<(usize, Moment)>,
    progress: SortedMap<GapFault, Progress>,
    /// The faults that other shards try.
    foreign: Vec<GapFault>,
}

#[derive(Default)]
struct Progress {
    /// The places in `moments` that are left.
    left: Vec<usize>,
    tries: usize,
    has_verdict: bool,
}

/// Runs with one base, in the order of time. Each then continues from the snapshot of the one before.
pub(super) struct Batch {
    /// The work of repeating the base.
    pub(super) work: Duration,
    pub(super) tries: Vec<Try>,
}

pub(super) struct Try {
    pub(super) case: Case,
    gap: u32,
    key: BudgetKey,
}

/// Lower is earlier.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// Whether the fault has been tried both in the gap and at the stage.
    is_repetition: bool,
    rank: u8,
    /// The work of its key so far, divided by its weight.
    share: Duration,
    turns: [usize; 2],
    count: u64,
    /// The place in the entry's moments.
    place: usize,
    base: usize,
    gap: u32,
    fault: GapFault,
}

impl<'a> Agenda<'a> {
    pub(super) fn new(system: &'a System, faults: Vec<GapFault>) -> Self {
        let (bases, entries, turns, spent) = Default::default();
        Self { system, faults, bases, entries, turns, spent }
    }

    /// Adds the gaps of a run. If all shards make that run, they divide its gaps. `rank` says how late a
    /// gap comes, or that it is left out.
    pub(super) fn add(
        &mut self,
        base: &Base,
        gaps: &Gaps,
        shard: Shard,
        rank: impl Fn(&GapKind) -> Option<u8>,
    ) {
        let (targets, place) = (Targets::new(self.system, base.case.seed), self.bases.len());
        let is_swept = base.case.schedule.has_gaps();
        let is_calm = base.case.selection.faults.is_some() && !is_swept;
        let (mut is_used, stateful) = (false, stateful_roles(self.system, gaps));
        for seen in gaps.values() {
            let Some(rank) = rank(&seen.gap) else { continue };
            let (gap, moments) = (&seen.gap, seen.moments());
            let can_hit = |fault: &GapFault, moment: &Moment| {
                fault.victim(&targets, gap, moment).is_some()
                    && (!fault.is_staggered() || stateful.contains(&gap.role))
            };
            let faults =
                self.faults.iter().copied().filter(|fault| moments.iter().any(|it| can_hit(fault, it)));
            let (own, foreign): (Vec<_>, Vec<_>) = faults.partition(|fault| {
                ovid_engine::hash(&(gap.id, fault.name(self.system))) % u64::from(shard.count)
                    == u64::from(shard.index)
            });
            let has_room = self.entries.len() < GAPS_MAX || self.entries.contains_key(&gap.id);
            if !has_room || own.len() + foreign.len() == 0 {
                continue;
            }
            let entry = self.entries.entry(gap.id).or_insert_with(|| {
                let (moments, progress) = Default::default();
                KnownGap { gap: gap.clone(), rank, is_calm, count: seen.count, moments, progress, foreign }
            });
            for moment in &moments {
                let is_new = entry.moments.iter().all(|(_, other)| other.context != moment.context);
                let fewest = entry.progress.values().map(|it| it.left.len()).min().unwrap_or(0);
                // Each base costs a run, so only a calm one adds what the others have.
                if is_calm || (is_new || !is_swept) && fewest < MOMENTS_AHEAD {
                    for fault in own.iter().filter(|it| can_hit(it, moment) && !entry.foreign.contains(it)) {
                        entry.progress.entry(*fault).or_default().left.push(entry.moments.len());
                    }
                    entry.moments.push((place, *moment));
                    is_used = true;
                }
            }
        }
        self.bases.extend(is_used.then(|| base.clone()));
    }

    pub(super) fn has(&self, gap: u32) -> bool {
        self.entries.contains_key(&gap)
    }

    /// Chooses up to `most` runs. `budget` says how much work is left for a gap's first try, its second, and
    /// so on. A first try that is not promising counts as a second.
    pub(super) fn next_batch(&mut self, most: usize, budget: impl Fn(usize) -> Duration) -> Option<Batch> {
        let (mut planned, mut chosen) = (SortedMap::new(), Vec::new());
        let (mut first, mut total) = (None::<Candidate>, Duration::ZERO);
        while chosen.len() < most {
            let is_allowed = |tries| total < budget(tries);
            let Some(best) = self.best(first.map(|it| it.base), &planned, is_allowed) else { break };
            // Another base may have better gaps than the rest of this one.
            let first = *first.get_or_insert(best);
            if (best.is_repetition, best.rank) > (first.is_repetition, first.rank) {
                break;
            }
            let (next, estimate) = self.take(best);
            *planned.entry(next.key).or_default() += estimate;
            total += estimate;
            chosen.push(next);
        }
        chosen.sort_by_key(|it| it.case.schedule.gaps().last().map(|(_, gap)| gap.from_ns));
        Some(Batch { work: self.bases[first?.base].work, tries: chosen })
    }

    pub(super) fn note_result(&mut self, next: &Try, work: Duration, has_verdict: bool) {
        let spent = self.spent.entry(next.key).or_default();
        *spent = (spent.0 + work, spent.1 + 1);
        let progress = self.entries.get_mut(&next.gap).and_then(|it| it.progress.get_mut(&next.key.0));
        progress.expect("a try has been taken from the agenda").has_verdict |= has_verdict;
    }

    pub(super) fn rows(&self) -> Vec<Row> {
        let mut entries: Vec<_> = self.entries.values().filter(|it| !it.progress.is_empty()).collect();
        // Of the gaps that are left, the common ones mean the most to a reader.
        entries.sort_by_key(|it| std::cmp::Reverse(it.count));
        let row = |entry: &KnownGap| {
            let [tried, left] = [true, false].map(|has_verdict| {
                let faults = entry.progress.iter().filter(|(_, it)| it.has_verdict == has_verdict);
                faults.map(|(fault, _)| fault.name(self.system)).collect()
            });
            let (_, moment) = entry.moments[0];
            let place = entry.gap.at(&moment).describe(self.system);
            Row {
                id: format!("{:08x}", entry.gap.id),
                host: self.system.name(moment.host),
                place,
                tried,
                left,
            }
        };
        entries.into_iter().map(row).collect()
    }

    fn best(
        &self,
        base: Option<usize>,
        planned: &SortedMap<BudgetKey, Duration>,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<Candidate> {
        let mut best = None;
        for (entry, (&fault, progress)) in
            self.entries.values().flat_map(|it| it.progress.iter().map(move |each| (it, each)))
        {
            let key @ (_, is_promising) = entry.key(fault);
            if !is_allowed(progress.tries + usize::from(!is_promising)) {
                continue;
            }
            let spent = self.spent.get(&key).map_or(Duration::ZERO, |it| it.0);
            let weight = fault.weight() * if is_promising { PROMISING_WEIGHT } else { 1 };
            let share = (HEAD_START + spent + planned.get(&key).copied().unwrap_or_default()) / weight;
            let places =
                progress.left.iter().filter(|&&it| base.is_none_or(|base| entry.moments[it].0 == base));
            let candidates = places.map(|&place| {
                let [stage, family, class] =
                    entry.groups(place).map(|it| self.turns.get(&(fault, it)).copied().unwrap_or(0));
                Candidate {
                    is_repetition: progress.tries > 0 && stage > 0,
                    rank: entry.rank,
                    share,
                    turns: [STAGE_TURNS * stage + family, class],
                    count: entry.count,
                    place,
                    base: entry.moments[place].0,
                    gap: entry.gap.id,
                    fault,
                }
            });
            best = candidates.chain(best).min();
        }
        best
    }

    /// Also returns an estimate of its work.
    fn take(&mut self, Candidate { place, base, gap, fault, .. }: Candidate) -> (Try, Duration) {
        let entry = self.entries.get_mut(&gap).expect("a candidate has an entry");
        for group in entry.groups(place) {
            *self.turns.entry((fault, group)).or_default() += 1;
        }
        let progress = entry.progress.get_mut(&fault).expect("a candidate is left to try");
        let tries = progress.tries;
        progress.left.retain(|&other| other != place);
        progress.tries += 1;
        let (mut case, work) = (self.bases[base].case.clone(), self.bases[base].work);
        let wanted = WantedGap { from_ns: entry.moments[place].1.at_ns, id: Some(gap) };
        case.schedule.entries.push(fault.entry(wanted, fault.duration(self.system, tries)));
        let length = fault.duration(self.system, tries).as_secs_f64()
            / real(self.system.usual_load_s(case.time_limit_s).max(1));
        let key = entry.key(fault);
        let estimate = self.spent.get(&key).map_or(work.mul_f64(0.5 + length), |&(spent, runs)| spent / runs);
        (Try { case, gap, key }, estimate)
    }
}

impl KnownGap {
    fn key(&self, fault: GapFault) -> BudgetKey {
        (fault, fault.is_promising(&self.gap, self.is_calm))
    }

    /// The stage of one of its moments, its family, and its class, which has only the verbs of its calls.
    fn groups(&self, place: usize) -> [u64; 3] {
        let GapKind { role, previous, next, .. } = &self.gap;
        let mixed = |previous: u64, next: u64| role ^ previous.rotate_left(1) ^ next.rotate_left(2);
        let class = mixed(previous.class, next.class).rotate_left(3);
        [self.moments[place].1.stage, mixed(previous.family, next.family), class]
    }
}

/// The roles that keep data on their disks, or may keep it in other servers that can crash. For the others, a
/// crash of all servers is no worse than their own.
fn stateful_roles(system: &System, gaps: &Gaps) -> SortedSet<u64> {
    let may_crash = |host| system.servers.iter().any(|it| it.id == host && it.crashes().next().is_some());
    gaps.values().filter(|it| it.gap.next.peer.is_none_or(may_crash)).map(|it| it.gap.role).collect()
}

/// How many untried moments a gap collects from runs with faults.
const MOMENTS_AHEAD: usize = 3;
const PROMISING_WEIGHT: u32 = 4;
/// Each fault's share begins with this work, so that a small program finishes the weighty ones first.
const HEAD_START: Duration = Duration::from_secs(2);
/// A try at a stage counts as so many in a family.
const STAGE_TURNS: usize = 4;
