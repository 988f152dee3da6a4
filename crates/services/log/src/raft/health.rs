//! What a member knows about the health of its log. It is derived from progress: a connection to a member
//! proves nothing about the member's disk.
//!
//! Only the leader sees which members fall behind, and only a replica sees that it differs. They repeat
//! such news to the others while it is true, so that the status of any one member covers the whole log.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Index, LogMember, LogStatus};

use super::Raft;
use super::message::Message;
use super::progress::Progress;
use crate::replicated::MemberId;

/// The session numbers that mark a [`Message::ForwardReply`] as a report. It carries the ID of a member that
/// is behind, the record at which the sender has diverged, the commit index of a sender whose history has
/// forked, or nothing if the sender waits for a repair. Earlier versions ignore unknown sessions.
pub(super) const BEHIND_REPORT: u64 = u64::MAX;
pub(super) const DIVERGENCE_REPORT: u64 = u64::MAX - 1;
pub(super) const FORK_REPORT: u64 = u64::MAX - 2;
pub(super) const DAMAGE_REPORT: u64 = u64::MAX - 3;

#[derive(Debug, Default)]
pub(super) struct Health {
    /// While writes are waiting: the last applied entry, and since when they have waited for the next one.
    waiting: Option<(Index, Time)>,
    /// When the leader last reported each member as behind.
    behind: BTreeMap<MemberId, Time>,
    /// The first record at which each member has diverged, and when the member last said so.
    diverged: BTreeMap<MemberId, (u64, Time)>,
    pub(super) own_divergence: Option<Index>,
    report_at: Time,
}

impl Raft {
    /// Called after each input.
    pub(super) fn track_health(&mut self) {
        let applied = self.applying.applied;
        let is_waiting = self.proposals.is_waiting() || applied < self.log.last();
        let unchanged = self.health.waiting.filter(|(last, _)| *last == applied);
        self.health.waiting = is_waiting.then(|| unchanged.unwrap_or((applied, self.now)));
        if self.now >= self.health.report_at {
            self.health.report_at = self.now + REPORT_INTERVAL;
            self.expire_forks();
            self.send_reports();
            self.send_probes();
            self.update_loss();
        } else if self.losses.current.is_some() {
            self.update_loss();
        }
    }

    fn send_reports(&mut self) {
        let damage = self.is_repair_overdue().then_some((DAMAGE_REPORT, 0));
        for progress in self.leadership.iter_mut().flat_map(|leadership| leadership.progress.values_mut()) {
            progress.note_if_current(self.committed);
        }
        let all = self.leadership.iter().flat_map(|leadership| &leadership.progress);
        let behind = all.filter(|(_, progress)| self.lags(progress)).map(|(id, _)| (BEHIND_REPORT, id.0));
        let divergence = self.health.own_divergence.map(|record| (DIVERGENCE_REPORT, record.0));
        let fork = self.has_other_history().then_some((FORK_REPORT, self.committed.0));
        for (session, next) in behind.chain(divergence).chain(fork).chain(damage).collect::<Vec<_>>() {
            for member in self.up.clone() {
                self.send(member, Message::ForwardReply { session, next });
            }
        }
    }

    fn lags(&self, progress: &Progress) -> bool {
        self.now.since(progress.current_at) > self.patience()
    }

    /// Whether this member knows its leader, but has yet to compare logs with it. After a restart from an
    /// older copy of the disk, the comparison starts a repair, which needs a majority of the others.
    fn is_unmatched(&self) -> bool {
        self.follower.leader.is_some() && self.follower.agreed == Index(0) && self.repair.is_none()
    }

    /// How long a lack of progress is normal.
    pub(super) fn patience(&self) -> Duration {
        PATIENCE_MIN.max(self.options.election * 4)
    }

    pub(super) fn on_behind_report(&mut self, from: MemberId, member: MemberId) {
        if self.follower.leader == Some(from) && self.members.latest().contains(member) {
            self.health.behind.insert(member, self.now);
        }
    }

    pub(super) fn on_divergence_report(&mut self, from: MemberId, record: u64) {
        if self.members.latest().contains(from) {
            // A replica that restarts forgets the first record, and then finds a later one.
            let earlier =
                self.health.diverged.get(&from).filter(|(_, at)| self.now.since(*at) < RESTART_TIME_MAX);
            let first = earlier.map_or(record, |(earlier, _)| record.min(*earlier));
            self.health.diverged.insert(from, (first, self.now));
        }
    }

    pub(super) fn on_damage_report(&mut self, from: MemberId) {
        if self.members.latest().contains(from) {
            self.losses.damaged.insert(from, self.now);
        }
    }

    /// Whether a report that has arrived at `at` is too recent for its repetition to be overdue.
    pub(super) fn is_fresh(&self, at: Time) -> bool {
        self.now.since(at) < REPORT_INTERVAL * 2 + self.options.election * 2
    }

    pub(super) fn describe_health(&self, status: &mut LogStatus) {
        let (is_fresh, forked) = (|at: &Time| self.is_fresh(*at), self.forked());
        status.stalled =
            self.health.waiting.is_some_and(|(_, since)| self.now.since(since) > self.patience());
        for member in &mut status.members {
            let id = MemberId::of(&member.name);
            member.behind = match &self.leadership {
                Some(leadership) => leadership.progress.get(&id).is_some_and(|progress| self.lags(progress)),
                None if id == self.id && self.is_unmatched() => true,
                None => self.health.behind.get(&id).is_some_and(is_fresh),
            };
            member.disk_full = self.has_full_disk(id);
            let reported =
                self.health.diverged.get(&id).filter(|(_, at)| is_fresh(at)).map(|(record, _)| *record);
            let own = self.health.own_divergence.filter(|_| id == self.id);
            member.diverged_at = own.map(|record| record.0).or(reported);
            member.lost_entries_upto = forked.get(&id).map(|committed| committed.0);
        }
        let counts = |id: MemberId| {
            let member = status.members.iter().find(|member| MemberId::of(&member.name) == id);
            let is_intact = self.losses.current.is_none() && (id != self.id || self.repair.is_none());
            let is_fit = |it: &LogMember| it.reachable && !it.behind && !it.disk_full && !it.differs();
            is_intact && member.is_some_and(is_fit)
        };
        status.failure_tolerance = Some(self.members.latest().failure_tolerance(counts));
    }
}

const PATIENCE_MIN: Duration = Duration::from_secs(3);
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
const RESTART_TIME_MAX: Duration = Duration::from_secs(60);
