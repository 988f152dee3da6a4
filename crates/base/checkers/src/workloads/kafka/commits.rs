//! Checks the committed offsets of the `kafka` workload, from which a new consumer resumes.
//!
//! Several clients commit offsets for the same key, and a lagging client may legitimately move the offset
//! backwards. A committed offset that a node returns is therefore too low only if it is below every commit
//! that could have been the latest. It is too high if no client had committed an offset that high; a consumer
//! that resumed from it would miss messages.

use ovid_agent::sorted::SortedMap;

use super::{KafkaOperation, finding};
use crate::history::{KafkaAnswer, KafkaCall, Operation, Outcome};
use crate::workloads::{MAELSTROM_ACCEPTS, Report, seconds};

/// The commits of one key.
#[derive(Default)]
struct Commits {
    /// All commits, sorted by completion time.
    all: Vec<Commit>,
    /// For each index into `all`, the lowest offset among the commits from that index on, and the history
    /// index of the commit with that offset.
    lowest_from: Vec<(u64, usize)>,
    /// For each index into `all`, the latest start time of the commits up to that index.
    begun_until: Vec<u64>,
    /// The start times of the commits in ascending order, each with the highest offset among the commits
    /// started by then.
    highest_begun: Vec<(u64, u64)>,
}

struct Commit {
    completed_ns: u64,
    begun_ns: u64,
    offset: u64,
    index: usize,
}

/// Checks the replies to `list_committed_offsets`.
pub(super) fn check(report: &mut Report, history: &[KafkaOperation]) {
    let mut keys: SortedMap<&str, Commits> = SortedMap::new();
    for (index, operation) in history.iter().enumerate() {
        let KafkaCall::Commit { offsets } = &operation.call else { continue };
        if matches!(operation.outcome, Outcome::Failed(_)) {
            continue;
        }
        for (key, offset) in offsets {
            let (completed_ns, begun_ns) = (operation.completed_ns(), operation.begun_ns);
            keys.entry(key).or_default().all.push(Commit { completed_ns, begun_ns, offset: *offset, index });
        }
    }
    check_some_commit_succeeded(report, history);
    keys.values_mut().for_each(Commits::prepare);
    for (index, operation) in history.iter().enumerate() {
        if let (KafkaCall::ListCommitted { keys: asked }, Some(KafkaAnswer::Offsets(offsets))) =
            (&operation.call, operation.answer())
        {
            for key in asked {
                let commits = keys.get(key.as_str());
                check_answer(report, (index, operation), key, offsets.get(key).copied(), commits);
            }
        }
    }
}

/// Requires at least one successful commit. Otherwise a node could pass by rejecting all commits.
fn check_some_commit_succeeded(report: &mut Report, history: &[KafkaOperation]) {
    let commits =
        || history.iter().enumerate().filter(|(_, one)| matches!(one.call, KafkaCall::Commit { .. }));
    if let Some((first, _)) = commits().next()
        && commits().all(|(_, commit)| commit.answer().is_none())
    {
        report.violation("no commit", || {
            finding(format!("None of the {} commit_offsets requests succeeded.", commits().count()), [first])
        });
    }
}

fn check_answer(
    report: &mut Report,
    (index, operation): (usize, &KafkaOperation),
    key: &str,
    returned: Option<u64>,
    commits: Option<&Commits>,
) {
    let Operation { client, node, begun_ns, .. } = operation;
    let at = seconds(*begun_ns);
    if let Some((lowest, by)) = commits.and_then(|commits| commits.lowest_possible(*begun_ns))
        && returned.is_none_or(|returned| returned < lowest)
    {
        report.violation("committed offset went back", || {
            let returned = returned
                .map_or("no committed offset".to_owned(), |offset| format!("the committed offset {offset}"));
            let what = format!(
                "n{node} returned {returned} for key {key} to client {client} at {at}, although {lowest} \
                 or more had been committed. {MAELSTROM_ACCEPTS}"
            );
            finding(what, [index, by])
        });
    }
    // Allow offset 0 even without a commit. Many servers return 0 before the first commit, and that is
    // harmless.
    let highest = commits.map_or(0, |commits| commits.highest_possible(operation.completed_ns()));
    if let Some(returned) = returned.filter(|returned| *returned > highest) {
        report.violation("never committed", || {
            let what = format!(
                "n{node} returned the committed offset {returned} for key {key} to client {client} at \
                 {at}, but no client had committed more than {highest}. {MAELSTROM_ACCEPTS}"
            );
            finding(what, [index])
        });
    }
}

impl Commits {
    fn prepare(&mut self) {
        self.all.sort_unstable_by_key(|commit| (commit.completed_ns, commit.index));
        let mut lowest = (u64::MAX, usize::MAX);
        self.lowest_from = self
            .all
            .iter()
            .rev()
            .map(|commit| {
                lowest = lowest.min((commit.offset, commit.index));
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

    /// The lowest possible committed offset at `now_ns`, and the commit that set it. `None` if no commit had
    /// definitely completed.
    fn lowest_possible(&self, now_ns: u64) -> Option<(u64, usize)> {
        let over = self.all.partition_point(|commit| commit.completed_ns < now_ns);
        // If commit B starts after commit A has completed, B supersedes A as soon as B completes.
        let replaced_ns = self.begun_until[over.checked_sub(1)?];
        let first = self.all.partition_point(|commit| commit.completed_ns < replaced_ns);
        self.lowest_from.get(first).copied()
    }

    /// The highest offset that any client can have committed by `now_ns`.
    fn highest_possible(&self, now_ns: u64) -> u64 {
        let begun = self.highest_begun.partition_point(|(begun_ns, _)| *begun_ns <= now_ns);
        begun.checked_sub(1).map_or(0, |last| self.highest_begun[last].1)
    }
}
