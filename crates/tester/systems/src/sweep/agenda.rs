//! Which faults are left to try in which gaps, and in what order.
//!
//! Threads and data give one piece of code many gaps. So the [stages](Moment::stage) of the work take turns,
//! then the families of gaps whose calls have the same first words, and within them the rarest gap comes
//! first. Each shot gets its share of the work, and the gaps that only faults reveal get a smaller one.

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_search::{Case, CrashPoint, Shard};

use super::tally::{Row, Tally};
use crate::file::System;
use crate::shot::{Shot, Targets};
use crate::watchers::gaps::{GAPS_MAX, Gap, Gaps, Moment};
use crate::watchers::trigger::real;

pub(super) struct Agenda<'a> {
    system: &'a System,
    shots: Vec<Shot>,
    /// Says how late a gap comes, or that it is left out.
    rank: Rank<'a>,
    bases: Vec<Base>,
    entries: SortedMap<u32, Entry>,
    /// The tries of each shot in each [group](Entry::groups).
    turns: SortedMap<(Shot, u64), usize>,
    /// The work of each account's runs, and their number.
    spent: SortedMap<Account, (Duration, u32)>,
}

/// A shot, and whether it is [promising](Shot::is_promising) in its gap.
type Account = (Shot, bool);

pub(crate) type Rank<'a> = Box<dyn Fn(&Gap) -> Option<u8> + 'a>;

/// A run that has passed, and that further runs repeat up to a gap.
pub(super) struct Base {
    pub(super) case: Case,
    pub(super) work: Duration,
}

struct Entry {
    gap: Gap,
    rank: u8,
    /// Whether it occurs without faults.
    is_calm: bool,
    /// How often it has occurred in the first run that had it.
    count: u64,
    /// Each with its base.
    moments: Vec<(usize, Moment)>,
    prospects: SortedMap<Shot, Prospect>,
    /// The shots that other shards try.
    foreign: Vec<Shot>,
}

#[derive(Default)]
struct Prospect {
    /// The places in `moments` that are left.
    left: Vec<usize>,
    tries: usize,
    has_verdict: bool,
}

/// Runs with one base, in the order of time. Each then continues from the snapshot of the one before.
pub(super) struct Batch {
    /// The work of repeating the base.
    pub(super) work: Duration,
    pub(super) trials: Vec<Trial>,
}

pub(super) struct Trial {
    pub(super) case: Case,
    gap: u32,
    account: Account,
}

/// Lower is earlier.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// Whether the shot has been tried both in the gap and at the stage.
    is_repetition: bool,
    rank: u8,
    /// The account's work so far, divided by its weight.
    share: Duration,
    turns: [usize; 2],
    count: u64,
    /// The place in the entry's moments.
    place: usize,
    base: usize,
    gap: u32,
    shot: Shot,
}

impl<'a> Agenda<'a> {
    pub(super) fn new(system: &'a System, shots: Vec<Shot>, rank: Rank<'a>) -> Self {
        let (bases, entries, turns, spent) = Default::default();
        Self { system, shots, rank, bases, entries, turns, spent }
    }

    /// Adds the gaps of a run. If all shards make that run, they divide its gaps.
    pub(super) fn add(&mut self, base: Base, gaps: &Gaps, shard: Shard) {
        let (targets, place) = (Targets::new(self.system, base.case.seed), self.bases.len());
        let is_swept = !base.case.crash_points.is_empty();
        let is_calm = base.case.selection.faults.is_some() && !is_swept;
        let (mut is_used, stateful) = (false, stateful_roles(self.system, gaps));
        for seen in gaps.values() {
            let (gap, moments) = (&seen.gap, seen.moments());
            let can_hit = |shot: &Shot, moment: &Moment| {
                shot.victim(&targets, gap, moment).is_some()
                    && (!shot.is_staggered() || stateful.contains(&gap.role))
            };
            let shots = self.shots.iter().copied().filter(|shot| moments.iter().any(|it| can_hit(shot, it)));
            let (own, foreign): (Vec<_>, Vec<_>) = shots.partition(|shot| {
                ovid_engine::hash(&(gap.id, shot.name(self.system))) % u64::from(shard.count)
                    == u64::from(shard.index)
            });
            let has_room = self.entries.len() < GAPS_MAX || self.entries.contains_key(&gap.id);
            let Some(rank) = (self.rank)(gap).filter(|_| has_room && own.len() + foreign.len() > 0) else {
                continue;
            };
            let entry = self.entries.entry(gap.id).or_insert_with(|| {
                let (moments, prospects) = Default::default();
                Entry { gap: gap.clone(), rank, is_calm, count: seen.count, moments, prospects, foreign }
            });
            for moment in &moments {
                let is_new = entry.moments.iter().all(|(_, other)| other.context != moment.context);
                let fewest = entry.prospects.values().map(|it| it.left.len()).min().unwrap_or(0);
                // Each base costs a run, so only a calm one adds what the others have.
                if is_calm || (is_new || !is_swept) && fewest < MOMENTS_AHEAD {
                    for shot in own.iter().filter(|it| can_hit(it, moment) && !entry.foreign.contains(it)) {
                        entry.prospects.entry(*shot).or_default().left.push(entry.moments.len());
                    }
                    entry.moments.push((place, *moment));
                    is_used = true;
                }
            }
        }
        self.bases.extend(is_used.then_some(base));
    }

    /// Chooses up to `most` runs. `budget` says how much work is left for a gap's first try, its second, and
    /// so on. A first try that is not promising counts as a second.
    pub(super) fn next_batch(&mut self, most: usize, budget: impl Fn(usize) -> Duration) -> Option<Batch> {
        let (mut planned, mut trials) = (SortedMap::new(), Vec::new());
        let (mut first, mut total) = (None::<Candidate>, Duration::ZERO);
        while trials.len() < most {
            let is_allowed = |tries| total < budget(tries);
            let Some(best) = self.best(first.map(|it| it.base), &planned, is_allowed) else { break };
            // Another base may have better gaps than the rest of this one.
            let first = *first.get_or_insert(best);
            if (best.is_repetition, best.rank) > (first.is_repetition, first.rank) {
                break;
            }
            let (trial, estimate) = self.take(best);
            *planned.entry(trial.account).or_default() += estimate;
            total += estimate;
            trials.push(trial);
        }
        trials.sort_by_key(|it| it.case.crash_points.last().map(|point| point.at_ns));
        Some(Batch { work: self.bases[first?.base].work, trials })
    }

    pub(super) fn note_result(&mut self, trial: &Trial, work: Duration, has_verdict: bool) {
        let spent = self.spent.entry(trial.account).or_default();
        *spent = (spent.0 + work, spent.1 + 1);
        let prospect = self.entries.get_mut(&trial.gap).and_then(|it| it.prospects.get_mut(&trial.account.0));
        prospect.expect("a trial comes from a prospect").has_verdict |= has_verdict;
    }

    pub(super) fn tally(&self, runs: usize) -> Tally {
        let mut entries: Vec<_> = self.entries.values().filter(|it| !it.prospects.is_empty()).collect();
        // Of the gaps that are left, the common ones mean the most to a reader.
        entries.sort_by_key(|it| std::cmp::Reverse(it.count));
        let row = |entry: &Entry| {
            let [tried, left] = [true, false].map(|has_verdict| {
                let shots = entry.prospects.iter().filter(|(_, it)| it.has_verdict == has_verdict);
                shots.map(|(shot, _)| shot.name(self.system)).collect()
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
        Tally { runs, gaps: entries.into_iter().map(row).collect() }
    }

    fn best(
        &self,
        base: Option<usize>,
        planned: &SortedMap<Account, Duration>,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<Candidate> {
        let mut best = None;
        for (entry, (&shot, prospect)) in
            self.entries.values().flat_map(|it| it.prospects.iter().map(move |each| (it, each)))
        {
            let account @ (_, is_promising) = entry.account(shot);
            if !is_allowed(prospect.tries + usize::from(!is_promising)) {
                continue;
            }
            let spent = self.spent.get(&account).map_or(Duration::ZERO, |it| it.0);
            let weight = shot.weight() * if is_promising { PROMISING_WEIGHT } else { 1 };
            let share = (HEAD_START + spent + planned.get(&account).copied().unwrap_or_default()) / weight;
            let places =
                prospect.left.iter().filter(|&&it| base.is_none_or(|base| entry.moments[it].0 == base));
            let candidates = places.map(|&place| {
                let [stage, family, class] =
                    entry.groups(place).map(|it| self.turns.get(&(shot, it)).copied().unwrap_or(0));
                Candidate {
                    is_repetition: prospect.tries > 0 && stage > 0,
                    rank: entry.rank,
                    share,
                    turns: [STAGE_TURNS * stage + family, class],
                    count: entry.count,
                    place,
                    base: entry.moments[place].0,
                    gap: entry.gap.id,
                    shot,
                }
            });
            best = candidates.chain(best).min();
        }
        best
    }

    /// Also returns an estimate of the trial's work.
    fn take(&mut self, Candidate { place, base, gap, shot, .. }: Candidate) -> (Trial, Duration) {
        let entry = self.entries.get_mut(&gap).expect("a candidate has an entry");
        for group in entry.groups(place) {
            *self.turns.entry((shot, group)).or_default() += 1;
        }
        let prospect = entry.prospects.get_mut(&shot).expect("a candidate has a prospect");
        let tries = prospect.tries;
        prospect.left.retain(|&other| other != place);
        prospect.tries += 1;
        let (mut case, work) = (self.bases[base].case.clone(), self.bases[base].work);
        let choice = Some(shot.chosen(self.system, &entry.gap, tries));
        case.crash_points.push(CrashPoint { at_ns: entry.moments[place].1.at_ns, choice });
        let length = shot.duration(self.system, tries).as_secs_f64() / real(case.time_limit_s.max(1));
        let account = entry.account(shot);
        let estimate =
            self.spent.get(&account).map_or(work.mul_f64(0.5 + length), |&(spent, runs)| spent / runs);
        (Trial { case, gap, account }, estimate)
    }
}

impl Entry {
    fn account(&self, shot: Shot) -> Account {
        (shot, shot.is_promising(&self.gap, self.is_calm))
    }

    /// The stage of one of its moments, its family, and its class, which has only the verbs of its calls.
    fn groups(&self, place: usize) -> [u64; 3] {
        let Gap { role, previous, next, .. } = &self.gap;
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
/// Every account begins with this work, so that a small program finishes the weighty ones first.
const HEAD_START: Duration = Duration::from_secs(2);
/// A try at a stage counts as so many in a family.
const STAGE_TURNS: usize = 4;
