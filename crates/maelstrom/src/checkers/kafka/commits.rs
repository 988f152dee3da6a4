//! Committed offsets: a client that starts afresh begins behind them.
//!
//! Several clients commit the same key, and one that is behind may set the offset back. So an answer is too low only if
//! it is below every commit that can have been the last one. It is too high if nobody had committed so much: then the
//! client misses messages.

use std::collections::BTreeMap;

use super::{KafkaOperation, finding};
use crate::checkers::{OVERLOOKED, Report, seconds};
use crate::history::{KafkaAnswer, KafkaCall, Operation, Outcome};

/// The commits of one key.
#[derive(Default)]
struct Commits {
    /// By the time when each was over: the offset, when it began, its place in the history.
    all: Vec<Commit>,
    /// For each of `all`, the lowest offset from there on, with its place.
    lowest_from: Vec<(u64, usize)>,
    /// For each of `all`, when the latest of those up to there began.
    begun_until: Vec<u64>,
    /// By the time when each began: the highest offset up to there.
    highest_begun: Vec<(u64, u64)>,
}

struct Commit {
    over_ns: u64,
    begun_ns: u64,
    offset: u64,
    place: usize,
}

/// Checks what clients were told about committed offsets.
pub(super) fn check(report: &mut Report, history: &[KafkaOperation]) {
    let mut keys: BTreeMap<&str, Commits> = BTreeMap::new();
    for (place, operation) in history.iter().enumerate() {
        let KafkaCall::Commit { offsets } = &operation.call else { continue };
        if matches!(operation.outcome, Outcome::Failed(_)) {
            continue;
        }
        for (key, offset) in offsets {
            let (over_ns, begun_ns) = (operation.over_ns(), operation.begun_ns);
            keys.entry(key).or_default().all.push(Commit { over_ns, begun_ns, offset: *offset, place });
        }
    }
    keys.values_mut().for_each(Commits::prepare);
    for (place, operation) in history.iter().enumerate() {
        if let (KafkaCall::ListCommitted { keys: asked }, Some(KafkaAnswer::Offsets(offsets))) =
            (&operation.call, operation.answer())
        {
            for key in asked {
                let commits = keys.get(key.as_str());
                check_answer(report, (place, operation), key, offsets.get(key).copied(), commits);
            }
        }
    }
}

fn check_answer(
    report: &mut Report,
    (place, operation): (usize, &KafkaOperation),
    key: &str,
    told: Option<u64>,
    commits: Option<&Commits>,
) {
    let Operation { client, node, begun_ns, .. } = operation;
    let at = seconds(*begun_ns);
    if let Some((lowest, by)) = commits.and_then(|commits| commits.lowest_possible(*begun_ns))
        && told.is_none_or(|told| told < lowest)
    {
        report.mistake("committed offset went back", || {
            let told = told.map_or("no committed offset".to_owned(), |told| format!("the committed offset {told}"));
            let what = format!(
                "n{node} told client {client} {told} of key {key} at {at}, although {lowest} or more had been committed. \
                 {OVERLOOKED}"
            );
            finding(what, [place, by])
        });
    }
    // Many servers begin with 0, which does no harm.
    let highest = commits.map_or(0, |commits| commits.highest_possible(operation.over_ns()));
    if let Some(told) = told.filter(|told| *told > highest) {
        report.mistake("never committed", || {
            let what = format!(
                "n{node} told client {client} the committed offset {told} of key {key} at {at}, but nobody had committed \
                 more than {highest}. {OVERLOOKED}"
            );
            finding(what, [place])
        });
    }
}

impl Commits {
    fn prepare(&mut self) {
        self.all.sort_unstable_by_key(|commit| (commit.over_ns, commit.place));
        let mut lowest = (u64::MAX, usize::MAX);
        self.lowest_from = self
            .all
            .iter()
            .rev()
            .map(|commit| {
                lowest = lowest.min((commit.offset, commit.place));
                lowest
            })
            .collect();
        self.lowest_from.reverse();
        let mut begun_ns = 0;
        self.begun_until = self
            .all
            .iter()
            .map(|commit| {
                begun_ns = begun_ns.max(commit.begun_ns);
                begun_ns
            })
            .collect();
        self.highest_begun = self.all.iter().map(|commit| (commit.begun_ns, commit.offset)).collect();
        self.highest_begun.sort_unstable();
        let mut highest = 0;
        for (_, offset) in &mut self.highest_begun {
            highest = highest.max(*offset);
            *offset = highest;
        }
    }

    /// The lowest offset that can be the committed one at this moment, with the commit that set it. `None` if no commit
    /// was surely over.
    fn lowest_possible(&self, now_ns: u64) -> Option<(u64, usize)> {
        let over = self.all.partition_point(|commit| commit.over_ns < now_ns);
        // What was over before another commit began, which is over now, too, is no longer the last one.
        let replaced_ns = self.begun_until[over.checked_sub(1)?];
        let first = self.all.partition_point(|commit| commit.over_ns < replaced_ns);
        self.lowest_from.get(first).copied()
    }

    /// The highest offset that anybody can have committed until then.
    fn highest_possible(&self, now_ns: u64) -> u64 {
        let begun = self.highest_begun.partition_point(|(begun_ns, _)| *begun_ns <= now_ns);
        begun.checked_sub(1).map_or(0, |last| self.highest_begun[last].1)
    }
}
