//! Audits: entries of the log with which replicas compare their results and their states.
//!
//! **Results.** Each replica keeps a digest of the results of each record. The leader's next audit carries
//! its own digests, so a replica that differs learns the exact record.
//!
//! **States.** An audit also names one bounded part of the state. Every replica computes the digest of that
//! part when it applies the audit, and the next audit carries the leader's. A *pass* covers all parts. It
//! finds what results do not show, such as a wrong migration. States are compared only within one version.
//!
//! A divergence is reported until a whole pass finds no difference. An idle log gets no audits.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Fixed, Reader, encoded};
use ovid_agent::time::Time;
use ovid_agent::{Index, StateDigest};

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Audits {
    /// The highest feature level of this replica's program.
    version: u8,
    last_record: u64,
    /// The digests of the results of the latest records, up to `last_record`, that no audit has covered.
    results: VecDeque<u32>,
    /// The part that the last audit has named, and where the next part starts.
    part: Option<(Part, Option<Bytes>)>,
    /// Whether all comparisons since the start of the current pass have matched.
    is_clean: bool,
    divergence: Option<Index>,
    /// How often this replica has found that it differs.
    pub(super) failures: u64,
    /// Whether a pass is wanted at once, because a replica may have restarted.
    is_pass_urgent: bool,
    has_changed: bool,
    /// When the last pass began, and the earliest time for one that is not urgent.
    pass_began: Time,
    pass_at: Time,
    /// Whether this leader's last audit has not been applied yet.
    is_pending: bool,
    audit_at: Time,
}

#[derive(Debug, PartialEq, Eq)]
struct Audit {
    format: u8,
    version: u8,
    /// Four bytes for each of the records up to `last_record`.
    results: Bytes,
    last_record: u64,
    part: Option<Part>,
    /// Where the part to compute now starts.
    next: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Part {
    /// The state is the one after this record.
    record: u64,
    from: Bytes,
    hash: u64,
}

encoded! { struct Audit { format, version, results, last_record, part, next } }
encoded! { struct Part { record, from, hash as Fixed } }

impl Audits {
    pub(super) fn new(version: u8) -> Self {
        Self { version, ..Self::default() }
    }

    pub(super) fn divergence(&self) -> Option<Index> {
        self.divergence
    }

    pub(super) fn on_record(&mut self, index: Index, result: Option<u32>) {
        (self.last_record, self.has_changed) = (index.0, true);
        self.results.extend(result);
        if self.results.len() > RESULTS_MAX {
            self.results.pop_front();
        }
    }

    /// A snapshot that covers the records up to `last` has replaced the state.
    pub(super) fn on_restored(&mut self, last: Index) {
        *self = Self { last_record: last.0, failures: self.failures, ..Self::new(self.version) };
    }

    pub(super) fn on_link_up(&mut self) {
        self.is_pass_urgent = true;
    }

    pub(super) fn on_leadership_change(&mut self) {
        (self.is_pass_urgent, self.is_pending) = (true, false);
    }

    /// On the leader, the time of the next audit.
    pub(super) fn deadline(&self) -> Option<Time> {
        match self.results.len() {
            _ if self.is_pending => None,
            RESULTS_PER_AUDIT.. => Some(self.audit_at.min(self.pass_began)),
            1.. => Some(self.audit_at),
            _ if self.part.is_some() || self.is_pass_urgent && self.last_record > 0 => Some(self.audit_at),
            _ => self.has_changed.then(|| self.audit_at.max(self.pass_at)),
        }
    }

    /// On the leader, passes the next audit to `append` if it is due.
    pub(super) fn append_if_due(&mut self, now: Time, append: impl FnOnce(&[u8]) -> bool) {
        if self.deadline().is_none_or(|at| at > now) {
            return;
        }
        let continued = self.part.as_ref().and_then(|(_, next)| next.clone());
        let begins = continued.is_none() && (self.is_pass_urgent || self.has_changed && now >= self.pass_at);
        let audit = Audit {
            format: FORMAT,
            version: self.version,
            results: self.results.iter().flat_map(|digest| digest.to_le_bytes()).collect(),
            last_record: self.last_record,
            part: self.part.as_ref().map(|(part, _)| part.clone()),
            next: continued.or(begins.then(Bytes::new)),
        };
        self.audit_at = now + INTERVAL;
        self.is_pending = append(&audit.encoded());
        if !self.is_pending {
            // Otherwise a backlog of results would make the next attempt due at once.
            return self.results.clear();
        }
        if begins {
            (self.is_pass_urgent, self.has_changed, self.pass_began) = (false, false, now);
        }
        if audit.next.is_some() {
            self.pass_at = now + PAUSE_MIN.max(now.since(self.pass_began) * PAUSE_FACTOR);
        }
    }

    /// Applies an audit. `digest` computes the part of the state that starts at its argument.
    pub(super) fn apply(&mut self, audit: &Bytes, digest: impl FnOnce(&[u8]) -> Option<StateDigest>) {
        self.is_pending = false;
        // An audit changes no data, so it is safe to skip one of a later format.
        let Some(audit) = Reader::new(audit).read_all::<Audit>().ok().filter(|it| it.format == FORMAT) else {
            return;
        };
        self.compare_results(&audit);
        let own = self.part.take();
        match (own, audit.part.filter(|_| audit.version == self.version)) {
            (Some((own, next)), Some(theirs)) if (own.record, &own.from) == (theirs.record, &theirs.from) => {
                self.is_clean |= own.from.is_empty();
                if own.hash != theirs.hash {
                    self.differs_at(own.record);
                } else if self.is_clean
                    && next.is_none()
                    && self.divergence.is_some_and(|at| at.0 <= own.record)
                {
                    self.divergence = None;
                }
            }
            _ => self.is_clean = false,
        }
        self.part = audit.next.and_then(|from| {
            let StateDigest { hash, next, .. } = digest(&from)?;
            Some((Part { record: self.last_record, from, hash }, next.map(Bytes::from)))
        });
    }

    fn compare_results(&mut self, audit: &Audit) {
        let later = usize::try_from(self.last_record.saturating_sub(audit.last_record)).unwrap_or(usize::MAX);
        let covered = self.results.len().saturating_sub(later);
        // Both lists end at the audit's last record, but they may start at different ones.
        let pairs = self.results.drain(..covered).rev().zip(audit.results.rchunks_exact(4));
        let differing = (0..=audit.last_record)
            .rev()
            .zip(pairs)
            .filter(|(_, (own, theirs))| own.to_le_bytes() != **theirs);
        if let Some(record) = differing.map(|(record, _)| record).min() {
            self.differs_at(record);
        }
    }

    fn differs_at(&mut self, record: u64) {
        self.is_clean = false;
        self.failures += 1;
        self.divergence.get_or_insert(Index(record));
    }
}

const FORMAT: u8 = 1;
const INTERVAL: Duration = Duration::from_secs(1);
/// With this many results, an audit is due at once.
const RESULTS_PER_AUDIT: usize = 8192;
const RESULTS_MAX: usize = 8 * RESULTS_PER_AUDIT;
/// After a pass, the next one waits this long, or this many times as long as the pass took.
const PAUSE_MIN: Duration = Duration::from_secs(60);
const PAUSE_FACTOR: u32 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader and a follower, each with a state of three parts.
    struct Pair {
        replicas: [(Audits, [u64; 3]); 2],
        now: Time,
    }

    impl Pair {
        fn new(follower_version: u8) -> Self {
            Self {
                replicas: [1, follower_version].map(|version| (Audits::new(version), [0; 3])),
                now: Time::ZERO,
            }
        }

        fn record(&mut self, results: [u32; 2]) {
            for ((audits, _), result) in self.replicas.iter_mut().zip(results) {
                audits.on_record(Index(audits.last_record + 1), Some(result));
            }
        }

        /// Runs until the leader has no more audits, and returns the follower's verdict.
        fn settle(&mut self) -> Option<u64> {
            while let Some(at) = self.replicas[0].0.deadline() {
                self.now = self.now.max(at);
                let mut audit = Bytes::new();
                self.replicas[0].0.append_if_due(self.now, |bytes| {
                    audit = Bytes::copy_from_slice(bytes);
                    true
                });
                for (audits, state) in &mut self.replicas {
                    audits.apply(&audit, |from| {
                        let part = from.first().copied().unwrap_or(0);
                        Some(StateDigest::new(state[usize::from(part)], (part < 2).then(|| vec![part + 1])))
                    });
                }
            }
            assert_eq!(self.replicas[0].0.divergence, None);
            self.replicas[1].0.divergence.map(|record| record.0)
        }
    }

    #[test]
    fn the_first_record_with_different_results_is_named_across_versions() {
        let mut pair = Pair::new(2);
        pair.record([1, 1]);
        assert_eq!(pair.settle(), None);
        for results in [[2, 2], [3, 4], [5, 5], [6, 7]] {
            pair.record(results);
        }
        assert_eq!(pair.settle(), Some(3));
    }

    #[test]
    fn a_difference_in_any_part_of_the_state_is_reported_while_it_lasts() {
        for part in 0..3 {
            let mut pair = Pair::new(1);
            pair.replicas[1].1[part] = 9;
            for (leader_has_it_too, verdict) in [(false, Some(1)), (false, Some(1)), (true, None)] {
                pair.replicas[0].1[part] = if leader_has_it_too { 9 } else { 0 };
                pair.record([1, 1]);
                assert_eq!(pair.settle(), verdict);
            }
        }
    }

    #[test]
    fn a_restarted_replica_of_an_idle_log_is_compared_if_it_has_the_same_version() {
        for (version, verdict) in [(1, Some(1)), (2, None)] {
            let mut pair = Pair::new(1);
            pair.record([1, 1]);
            assert_eq!(pair.settle(), None);
            pair.replicas[1] = (Audits::new(version), [0, 9, 0]);
            pair.replicas[1].0.on_restored(Index(1));
            pair.replicas[0].0.on_link_up();
            assert_eq!(pair.settle(), verdict);
        }
    }
}
