//! Narrows the last fault of a failure, and finds the calls between which it does harm.
//!
//! The run without that fault lists the [`Gaps`]. The fault moves into the nearest one, and gets one victim,
//! the shortest duration and the fewest lost writes with which the failure stays. It then moves to either
//! side until the run passes, unless it does harm by the calls that it hits. Earlier faults stay as they are,
//! because moving one changes all that follows.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_cluster::{Fault, Kind, Synced, micros};
use ovid_search::{Answer, Edge, bisect};

use super::findings::{Findings, Loss, Side, interrupts};
use super::gaps::Gaps;
use crate::schedule::exact::ExactFault;
use crate::schedule::watchers::calls::Calls;

/// Runs the failing case with other faults.
pub(super) trait Oracle {
    /// Returns `None` if the budget has ended. Asking again costs no run.
    fn observe(&mut self, faults: &[ExactFault]) -> anyhow::Result<Option<Observation>>;

    fn fails(&mut self, faults: &[ExactFault]) -> anyhow::Result<bool> {
        Ok(self.observe(faults)?.is_some_and(|it| it.answer == Answer::SameFailure))
    }
}

pub(super) struct Observation {
    pub(super) answer: Answer,
    pub(super) calls: Arc<Calls>,
    /// The time for faults.
    pub(super) period: Range<Time>,
    /// The files of the first victim that were not synced at the last power loss.
    pub(super) unsynced: Vec<u64>,
}

pub(super) struct Narrowest {
    /// The run with these has failed, and the one with those has passed.
    pub(super) faults: Vec<ExactFault>,
    pub(super) passing: Vec<ExactFault>,
    /// Those of the run without the last fault.
    pub(super) calls: Arc<Calls>,
    pub(super) findings: Findings,
}

struct Narrowing<'a> {
    oracle: &'a mut dyn Oracle,
    earlier: Vec<ExactFault>,
    /// Once it is placed, the run with it has failed.
    last: ExactFault,
    /// The run without it.
    without: Observation,
    findings: Findings,
}

/// Narrows the last fault without which the failure goes away. If the faults are from a run with other times,
/// `anchor` has the calls of that run.
pub(super) fn narrow(
    oracle: &mut dyn Oracle,
    mut earlier: Vec<ExactFault>,
    anchor: Option<&Calls>,
) -> anyhow::Result<Option<Narrowest>> {
    while let Some(last) = earlier.pop() {
        let kind = last.fault.kind;
        if kind.destroys_data() || matches!(kind, Kind::Quorum | Kind::Custom(_)) {
            break;
        }
        let Some(without) = oracle.observe(&earlier)? else { break };
        if without.answer != Answer::SameFailure {
            return Narrowing { oracle, earlier, last, without, findings: Findings::default() }.run(anchor);
        }
    }
    Ok(None)
}

/// Tries each fault alone from the last on, and then all but one.
pub(super) fn fewest(
    oracle: &mut dyn Oracle,
    mut faults: Vec<ExactFault>,
) -> anyhow::Result<Vec<ExactFault>> {
    if faults.len() < 2 {
        return Ok(faults);
    }
    for fault in faults.iter().rev().take(REDUCTIONS_MAX) {
        if oracle.fails(std::slice::from_ref(fault))? {
            return Ok(vec![fault.clone()]);
        }
    }
    for place in (0..faults.len()).rev().take(REDUCTIONS_MAX) {
        let others = [&faults[..place], &faults[place + 1..]].concat();
        if oracle.fails(&others)? {
            faults = others;
        }
    }
    Ok(faults)
}

impl Narrowing<'_> {
    fn run(mut self, anchor: Option<&Calls>) -> anyhow::Result<Option<Narrowest>> {
        let Some((gaps, gap)) = self.place(anchor)? else { return Ok(None) };
        if interrupts(self.last.fault.kind) {
            self.shorten()?;
            if self.narrow_loss(&gaps, gap)? {
                self.find_window(&gaps, gap)?;
            }
        } else {
            self.postpone(&gaps, gap)?;
            self.shorten()?;
        }
        let passing = match &self.findings.passing {
            Some(variant) => self.with(variant),
            None if self.without.answer == Answer::Passes => self.earlier.clone(),
            None => return Ok(None),
        };
        let faults = self.with(&self.last);
        Ok(Some(Narrowest { faults, passing, calls: self.without.calls, findings: self.findings }))
    }

    fn with(&self, last: &ExactFault) -> Vec<ExactFault> {
        self.earlier.iter().chain([last]).cloned().collect()
    }

    fn answer(&mut self, last: &ExactFault) -> anyhow::Result<Option<Answer>> {
        let faults = self.with(last);
        Ok(self.oracle.observe(&faults)?.map(|it| it.answer))
    }

    /// Keeps a variant of the last fault if the failure stays.
    fn try_variant(&mut self, variant: &ExactFault) -> anyhow::Result<Option<Answer>> {
        let answer = self.answer(variant)?;
        if answer == Some(Answer::SameFailure) {
            self.last = variant.clone();
        }
        Ok(answer)
    }

    fn adopts(&mut self, variant: &ExactFault) -> anyhow::Result<bool> {
        Ok(self.try_variant(variant)? == Some(Answer::SameFailure))
    }

    fn gaps(&self, fault: &Fault, calls: &Calls) -> Gaps {
        let is_free = |it: &ExactFault| {
            it.start.at + if it.fault.kind == fault.kind { it.duration() } else { Duration::ZERO }
        };
        let start = self.earlier.iter().map(is_free).fold(self.without.period.start, Ord::max);
        Gaps::new(fault, &calls.all, start..self.without.period.end)
    }

    /// Gives the fault one victim, and moves it just before a call, as far as the failure stays. Returns its
    /// gap, unless no exact fault repeats the failure.
    fn place(&mut self, anchor: Option<&Calls>) -> anyhow::Result<Option<(Gaps, usize)>> {
        let original = self.last.clone();
        for variant in single_victims(&original, &self.without.calls).into_iter().chain([original.clone()]) {
            let gaps = self.gaps(&variant.fault, &self.without.calls);
            let own =
                anchor.map_or_else(|| gaps.of(&variant), |it| self.gaps(&variant.fault, it).of(&variant));
            // A call may still be in progress, and a message cannot always be withheld.
            let is_on_disk = |&gap: &usize| gaps.call(gap).is_some_and(|it| it.disk_use().is_some());
            let next = (variant.fault.withheld > 0).then_some(own + 1);
            for gap in [Some(own), own.checked_sub(1).filter(is_on_disk), next].into_iter().flatten() {
                let Some(moved) = gaps.moved(&variant, gap) else { continue };
                // Most crashes need no downtime, and most power losses no luck, so this often saves runs.
                let mut plain = with_size(&moved, Duration::ZERO);
                plain.fault.takes_all = true;
                let is_worthwhile = gap == own && variant == original && moved.fault.kind.restarts();
                if is_worthwhile && self.adopts(&plain)? || self.adopts(&moved)? {
                    self.findings.is_at_call = true;
                    return Ok(Some((gaps, gap)));
                }
            }
            if variant == original && anchor.is_none() && self.adopts(&original)? {
                return Ok(Some((gaps, own)));
            }
        }
        Ok(None)
    }

    /// Bisects over round durations. For a delay, those are the delays of its messages.
    fn shorten(&mut self) -> anyhow::Result<()> {
        let (original, restarts) = (self.last.clone(), self.last.fault.kind.restarts());
        let sizes = SIZES_MS.iter().skip(usize::from(!restarts)).map(|&ms| Duration::from_millis(ms));
        let sizes: Vec<_> = sizes.take_while(|&it| it < size_of(&original)).collect();
        // The sizes count from 1, and the original follows them.
        let variant = |number: u64| with_size(&original, sizes[index(number - 1)]);
        let whole = Edge::new(sizes.len() as u64 + 1, 0);
        let edge = bisect(whole, restarts.then_some(1), |number| self.try_variant(&variant(number)))?;
        let harmless = (edge.answer == Some(Answer::Passes)).then(|| variant(edge.beyond));
        self.findings.harmless = harmless.as_ref().map(size_of);
        self.findings.passing = harmless.or(self.findings.passing.take());
        Ok(())
    }

    /// Lets the fault begin as late as it can while its end stays, which finds the first call that it must
    /// hit.
    fn postpone(&mut self, gaps: &Gaps, gap: usize) -> anyhow::Result<()> {
        let (original, end) = (self.last.clone(), self.last.start.at + self.last.duration());
        let later = |gap| {
            let mut moved = gaps.moved(&original, gap).filter(|it| it.start.at < end)?;
            moved.fault.duration_us = micros(end.since(moved.start.at));
            Some(moved)
        };
        let count = if self.findings.is_at_call {
            gaps.beside(gap, true).into_iter().map_while(later).count()
        } else {
            0
        };
        let variant = |steps: u64| later(gap + index(steps)).expect("it has been counted");
        // The fault often begins at the right call already.
        let edge =
            bisect(Edge::new(0, count as u64 + 1), Some(1), |steps| self.try_variant(&variant(steps)))?;
        let passing = (edge.is_sharp() && edge.answer == Some(Answer::Passes)).then(|| variant(edge.beyond));
        let call = gaps.call(gap + index(edge.fails)).cloned();
        self.findings.before = Side { call, is_edge: passing.is_some(), differs: false };
        self.findings.passing = passing;
        Ok(())
    }

    /// Syncs one file after another just before a power loss, until the run passes. Returns whether the
    /// fault's moment still needs to be explained.
    fn narrow_loss(&mut self, gaps: &Gaps, gap: usize) -> anyhow::Result<bool> {
        if self.last.fault.kind != Kind::PowerLoss {
            return Ok(true);
        }
        let faults = self.with(&self.last);
        let mut files = self.oracle.observe(&faults)?.expect("this run was made").unsynced;
        let victim = self.last.fault.victims[0];
        let uses = |gap: usize, verb, file| {
            gaps.call(gap)
                .filter(|it| it.host == victim)?
                .disk_use()
                .filter(|it| (it.verb, it.file) == (verb, Some(file)))
        };
        let last_write = |file| (0..gap).rfind(|&it| uses(it, "write", file).is_some());
        files.sort_by_key(|&file| std::cmp::Reverse(last_write(file)));
        let mut spared = Vec::new();
        for file in files.into_iter().take(FILES_MAX) {
            let variant = with_synced(&self.last, Synced::Files([&spared[..], &[file]].concat()));
            match self.try_variant(&variant)? {
                Some(Answer::SameFailure) => spared.push(file),
                Some(Answer::Passes) => {
                    let write = last_write(file).and_then(|it| gaps.call(it)).cloned();
                    (self.findings.loss, self.findings.passing) = (Some(Loss::File(write)), Some(variant));
                    // If the program is about to sync the file, it has done something else too early.
                    let is_synced_soon = (gap..gap + SOON_CALLS).any(|it| uses(it, "sync", file).is_some());
                    return Ok(is_synced_soon && self.is_total()?);
                }
                _ => {}
            }
        }
        let variant = with_synced(&self.last, Synced::Everything);
        match self.try_variant(&variant)? {
            Some(Answer::SameFailure) => self.findings.loss = Some(Loss::Nothing),
            Some(Answer::Passes) => {
                (self.findings.loss, self.findings.passing) = (Some(Loss::Something), Some(variant));
            }
            _ => {}
        }
        Ok(self.last.fault.synced == Synced::Everything || self.is_total()?)
    }

    /// Lets a power loss take all that is not synced, if the failure stays. One that takes a random part
    /// would pass at other moments by chance.
    fn is_total(&mut self) -> anyhow::Result<bool> {
        let total = |it: &ExactFault| ExactFault {
            start: it.start,
            fault: Fault { takes_all: true, ..it.fault.clone() },
        };
        // What has made the run pass must still do so.
        let passing = self.findings.passing.as_ref().map(total);
        if let Some(passing) = &passing
            && self.answer(passing)? != Some(Answer::Passes)
        {
            return Ok(false);
        }
        let is_total = self.adopts(&total(&self.last))?;
        if is_total {
            self.findings.passing = passing;
        }
        Ok(is_total)
    }

    fn find_window(&mut self, gaps: &Gaps, gap: usize) -> anyhow::Result<()> {
        let (after, mut before) = (self.find_edge(gaps, gap, false)?, None);
        if self.findings.is_at_call && !matches!(self.findings.loss, Some(Loss::File(_))) {
            before = self.find_edge(gaps, gap, true)?;
        }
        let side = |call: Option<usize>, edge: Option<(usize, Answer)>| Side {
            call: call.and_then(|it| gaps.call(it)).cloned(),
            is_edge: edge.is_some_and(|it| it.1 == Answer::Passes),
            differs: edge.is_some_and(|it| it.1 == Answer::FailsOtherwise),
        };
        self.findings.after = side(after.map(|it| it.0).or(gap.checked_sub(1)), after);
        self.findings.before = side(Some(before.map_or(gap, |it| it.0 - 1)), before);
        if let Some((passing, _)) = before.into_iter().chain(after).find(|it| it.1 == Answer::Passes) {
            self.findings.passing = gaps.moved(&self.last, passing);
        }
        Ok(())
    }

    /// Returns the gap on one side in which the failure is gone, while it stays in the neighbouring one.
    fn find_edge(
        &mut self,
        gaps: &Gaps,
        gap: usize,
        is_later: bool,
    ) -> anyhow::Result<Option<(usize, Answer)>> {
        let side = gaps.beside(gap, is_later);
        let distinct: Vec<_> = gaps.distinct(gap, &side).take(STRIDES[STRIDES.len() - 1] + 1).collect();
        // These count the gaps of the side from 1, so that 0 is the fault's own.
        let strides = STRIDES.iter().filter_map(|&rank| distinct.get(rank).or(distinct.last()));
        let mut answer = |distance: u64| {
            let moved = gaps.moved(&self.last, side[index(distance - 1)]).expect("the gap is usable");
            let answer = self.answer(&moved)?;
            self.findings.other_moments += usize::from(answer == Some(Answer::SameFailure));
            anyhow::Ok(answer)
        };
        let mut fails = 0;
        for beyond in strides.map(|&place| place as u64 + 1) {
            if beyond == fails {
                break;
            }
            match answer(beyond)? {
                Some(Answer::SameFailure) => fails = beyond,
                None => break,
                other => {
                    // The gaps before the first of a new kind are like those in which it has failed.
                    let edge = bisect(Edge { fails, beyond, answer: other }, Some(beyond - 1), answer)?;
                    return Ok(edge
                        .answer
                        .filter(|_| edge.is_sharp())
                        .map(|it| (side[index(edge.beyond - 1)], it)));
                }
            }
        }
        Ok(None)
    }
}

fn index(number: u64) -> usize {
    usize::try_from(number).expect("it counts the items of a list")
}

fn with_synced(exact: &ExactFault, synced: Synced) -> ExactFault {
    ExactFault { start: exact.start, fault: Fault { synced, ..exact.fault.clone() } }
}

/// The fault with each of its victims alone, if it has several. Those that have been active last come first.
fn single_victims(exact: &ExactFault, calls: &Calls) -> Vec<ExactFault> {
    let fault = &exact.fault;
    if fault.kind.cuts_links() || fault.victims.len() < 2 {
        return Vec::new();
    }
    let mut victims: Vec<_> = fault.victims.iter().zip(&fault.amounts_ms).collect();
    let last_call = |host| calls.all.iter().rposition(|it| it.host == host && it.end <= exact.start);
    victims.sort_by_key(|&(&host, _)| std::cmp::Reverse(last_call(host)));
    let alone = |(&host, &amount_ms): (&u32, &i64)| {
        let fault =
            Fault { victims: vec![host], amounts_ms: vec![amount_ms], is_staggered: false, ..fault.clone() };
        ExactFault { start: exact.start, fault }
    };
    victims.into_iter().take(VICTIMS_MAX).map(alone).collect()
}

fn size_of(exact: &ExactFault) -> Duration {
    if exact.fault.kind != Kind::Delay {
        return exact.duration();
    }
    Duration::from_millis(exact.fault.amounts_ms.iter().map(|it| it.unsigned_abs()).max().unwrap_or(0))
}

fn with_size(exact: &ExactFault, size: Duration) -> ExactFault {
    let mut variant = exact.clone();
    if exact.fault.kind == Kind::Delay {
        let most_ms = i64::try_from(size.as_millis()).unwrap_or(i64::MAX);
        variant.fault.amounts_ms.iter_mut().for_each(|it| *it = most_ms.min(*it));
    } else {
        variant.fault.duration_us = micros(size);
    }
    variant
}

#[rustfmt::skip]
const SIZES_MS: [u64; 16] =
    [0, 10, 50, 200, 500, 700, 1000, 1500, 2000, 3000, 5000, 7000, 10_000, 15_000, 30_000, 60_000];
/// Which of the distinct gaps on one side are tried.
const STRIDES: [usize; 5] = [0, 1, 2, 4, 8];
const VICTIMS_MAX: usize = 3;
const FILES_MAX: usize = 3;
const REDUCTIONS_MAX: usize = 6;
const SOON_CALLS: usize = 8;

#[cfg(test)]
mod tests;
