//! Narrows the last fault of a failure, and finds the calls between which it does harm.
//!
//! The run without that fault lists the [`Gaps`]. The fault moves into the nearest one, and gets one victim,
//! the shortest duration and the fewest lost writes with which the failure stays. It then moves to either
//! side until the run passes, unless it does harm by the calls that it hits. Earlier faults stay as they are,
//! because moving one changes all that follows.

use std::sync::Arc;
use std::time::Duration;

use ovid_cluster::{Fault, Kind, micros};
use ovid_search::{Answer, CHOSEN_CRASH};

use super::findings::{Findings, Loss, Side, interrupts};
use super::gaps::Gaps;
use super::trials::Trials;
use super::wording;
use crate::exact::{ExactFault, Synced};
use crate::run::{Recording, Session};
use crate::watchers::calls::Calls;

struct Inquiry<'a, 's> {
    trials: Trials<'a, 's>,
    earlier: Vec<ExactFault>,
    /// Once it is placed, the run with it has failed.
    last: ExactFault,
    /// Those of the run without it.
    calls: Arc<Calls>,
    findings: Findings,
}

/// Returns a run with narrower faults and the same failure, and its cause. `repeated` is the rerun of
/// `failed`.
pub(super) fn explain(
    session: &Session<'_>,
    failed: &Recording,
    repeated: &Recording,
) -> anyhow::Result<Option<Recording>> {
    let calls = &repeated.evidence.calls;
    let is_staggered = |fault: &Fault| fault.number == CHOSEN_CRASH && fault.victims.len() > 1;
    let faults = calls.faults.iter().map(|(start, it)| ExactFault::new(*start, it.clone(), is_staggered(it)));
    let (mut trials, mut faults) = (Trials::new(session, failed), faults.collect::<Vec<_>>());
    // Shrinking has not seen the rounds of a saved failure.
    if failed.case.steering.is_some() {
        faults = fewest(&mut trials, faults)?;
    }
    let Some(last) = faults.last().cloned() else { return Ok(None) };
    let (earlier, findings) = Default::default();
    let (mut inquiry, mut placed) =
        (Inquiry { trials, earlier, last, calls: Arc::default(), findings }, None);
    // Holds move all calls a little, so a fault with a narrow window may only seem to need them.
    if faults.len() == 1 && repeated.threads.holds().next().is_some() {
        inquiry.trials.set_holds(None);
        placed = inquiry.begin(faults.clone(), Some(calls))?;
        if placed.is_none() {
            inquiry.trials.set_holds(Some(&failed.case));
        }
    }
    if placed.is_none() {
        placed = inquiry.begin(faults, None)?;
    }
    let Some((gaps, gap)) = placed else { return Ok(None) };
    if interrupts(inquiry.last.fault.kind) {
        inquiry.shorten()?;
        if inquiry.narrow_loss(&gaps, gap)? {
            inquiry.find_window(&gaps, gap)?;
        }
    } else {
        inquiry.postpone(&gaps, gap)?;
        inquiry.shorten()?;
    }
    inquiry.conclude()
}

/// Tries each fault alone from the last on, and then all but one.
fn fewest(trials: &mut Trials<'_, '_>, mut faults: Vec<ExactFault>) -> anyhow::Result<Vec<ExactFault>> {
    if faults.len() < 2 {
        return Ok(faults);
    }
    for fault in faults.iter().rev().take(REDUCTIONS_MAX) {
        if trials.fails(std::slice::from_ref(fault))? {
            return Ok(vec![fault.clone()]);
        }
    }
    for place in (0..faults.len()).rev().take(REDUCTIONS_MAX) {
        let others = [&faults[..place], &faults[place + 1..]].concat();
        if trials.fails(&others)? {
            faults = others;
        }
    }
    Ok(faults)
}

impl Inquiry<'_, '_> {
    /// Finds the last fault without which the failure goes away, and [places](Self::place) it.
    fn begin(
        &mut self,
        faults: Vec<ExactFault>,
        anchor: Option<&Calls>,
    ) -> anyhow::Result<Option<(Gaps, usize)>> {
        self.earlier = faults;
        while let Some(last) = self.earlier.pop() {
            let kind = last.fault.kind;
            if kind.destroys_data() || matches!(kind, Kind::Quorum | Kind::Custom(_)) {
                break;
            }
            let Some(answer) = self.trials.answer(&self.earlier)? else { break };
            if answer != Answer::SameFailure {
                (self.last, self.calls) = (last, self.trials.calls(&self.earlier));
                self.findings.is_needed = answer == Answer::Passes;
                return self.place(anchor);
            }
        }
        Ok(None)
    }

    fn with(&self, last: &ExactFault) -> Vec<ExactFault> {
        self.earlier.iter().chain([last]).cloned().collect()
    }

    fn answer(&mut self, last: &ExactFault) -> anyhow::Result<Option<Answer>> {
        self.trials.answer(&self.with(last))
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
        let began = self.trials.run(&self.earlier).expect("the run without the fault was made").began;
        let is_free = |it: &ExactFault| {
            it.start.at + if it.fault.kind == fault.kind { it.duration() } else { Duration::ZERO }
        };
        let start = self.earlier.iter().map(is_free).fold(began, Ord::max);
        Gaps::new(fault, &calls.all, start..began + Duration::from_secs(self.trials.base.time_limit_s))
    }

    /// Gives the fault one victim, and moves it just before a call, as far as the failure stays. Returns its
    /// gap, unless no exact fault repeats the failure. If the fault is from a run with other times, `anchor`
    /// has the calls of that run.
    fn place(&mut self, anchor: Option<&Calls>) -> anyhow::Result<Option<(Gaps, usize)>> {
        let original = self.last.clone();
        for variant in single_victims(&original, &self.calls).into_iter().chain([original.clone()]) {
            let gaps = self.gaps(&variant.fault, &self.calls);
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
        let (mut low, mut high, mut harmless) = (0, sizes.len(), None);
        while low < high {
            let middle = if restarts && low == 0 { 0 } else { low.midpoint(high) };
            let variant = with_size(&original, sizes[middle]);
            match self.try_variant(&variant)? {
                Some(Answer::SameFailure) => high = middle,
                Some(answer) => (low, harmless) = (middle + 1, (answer == Answer::Passes).then_some(variant)),
                None => break,
            }
        }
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
        let (mut fails, mut beyond, mut passing) = (gap, gap + count + 1, None);
        while beyond - fails > 1 {
            // The fault often begins at the right call already.
            let middle = if fails == gap { gap + 1 } else { fails.midpoint(beyond) };
            let variant = later(middle).expect("it has been counted");
            match self.try_variant(&variant)? {
                Some(Answer::SameFailure) => fails = middle,
                Some(answer) => (beyond, passing) = (middle, (answer == Answer::Passes).then_some(variant)),
                None => break,
            }
        }
        let passing = passing.filter(|_| beyond - fails == 1);
        self.findings.before =
            Side { call: gaps.call(fails).cloned(), is_edge: passing.is_some(), differs: false };
        self.findings.passing = passing;
        Ok(())
    }

    /// Syncs one file after another just before a power loss, until the run passes. Returns whether the
    /// fault's moment still needs to be explained.
    fn narrow_loss(&mut self, gaps: &Gaps, gap: usize) -> anyhow::Result<bool> {
        let Some(run) = self.trials.run(&self.with(&self.last)) else { return Ok(true) };
        if self.last.fault.kind != Kind::PowerLoss {
            return Ok(true);
        }
        let (victim, mut files) = (self.last.fault.victims[0], run.evidence.calls.unsynced.clone());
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
            let variant =
                ExactFault { synced: Synced::Files([&spared[..], &[file]].concat()), ..self.last.clone() };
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
        let variant = ExactFault { synced: Synced::Everything, ..self.last.clone() };
        match self.try_variant(&variant)? {
            Some(Answer::SameFailure) => self.findings.loss = Some(Loss::Nothing),
            Some(Answer::Passes) => {
                (self.findings.loss, self.findings.passing) = (Some(Loss::Something), Some(variant));
            }
            _ => {}
        }
        Ok(self.last.synced == Synced::Everything || self.is_total()?)
    }

    /// Lets a power loss take all that is not synced, if the failure stays. One that takes a random part
    /// would pass at other moments by chance.
    fn is_total(&mut self) -> anyhow::Result<bool> {
        let total = |it: &ExactFault| ExactFault {
            fault: Fault { takes_all: true, ..it.fault.clone() },
            ..it.clone()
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
        let mut strides = STRIDES.iter().filter_map(|&rank| distinct.get(rank).or(distinct.last()).copied());
        // The failure stays just before `low`, and not at `high`.
        let (mut low, mut high) = (0, None::<(usize, Answer)>);
        let mut has_tried_neighbour = false;
        loop {
            let place = match high {
                None => strides.find(|&it| it >= low),
                Some((high, answer)) if high == low => {
                    return Ok(Some((side[high], answer)));
                }
                // The gaps before the first of a new kind are like those in which it has failed.
                Some((high, _)) if !std::mem::replace(&mut has_tried_neighbour, true) => Some(high - 1),
                Some((high, _)) => Some(low.midpoint(high)),
            };
            let Some(place) = place else { return Ok(None) };
            let moved = gaps.moved(&self.last, side[place]).expect("the gap is usable");
            match self.answer(&moved)? {
                Some(Answer::SameFailure) => {
                    low = place + 1;
                    self.findings.other_moments += 1;
                }
                Some(answer) => high = Some((place, answer)),
                None => return Ok(None),
            }
        }
    }

    fn conclude(mut self) -> anyhow::Result<Option<Recording>> {
        let faults = self.with(&self.last);
        let passing = self.findings.passing.as_ref().map(|it| self.with(it));
        let Some(passing) = passing.or_else(|| self.findings.is_needed.then(|| self.earlier.clone())) else {
            return Ok(None);
        };
        let mut run = self.trials.take(&faults).expect("the run with the last fault was made");
        let scene = wording::Scene::new(
            self.trials.system,
            &faults,
            &self.findings,
            [&self.calls, &run.evidence.calls],
        );
        let stacks = self.trials.stacks(&self.earlier, &scene.calls())?;
        let (cause, passing) = (scene.cause(&stacks), self.trials.take(&passing));
        run.explanation = Some(self.trials.conclude(cause, passing));
        Ok(Some(run))
    }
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
        let fault = Fault { victims: vec![host], amounts_ms: vec![amount_ms], ..fault.clone() };
        ExactFault::new(exact.start, fault, false)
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
