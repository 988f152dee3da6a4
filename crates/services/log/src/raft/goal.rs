//! Reconciles a log's voters with its [`Goal`], the desired membership according to a configuration.
//!
//! **Problem.** A configuration names the voters that a log should have, which may differ from its current
//! voters. Members receive a new configuration at different times, and all voters in the new configuration
//! may have empty disks.
//!
//! **Rules.**
//! - The log is bootstrapped only when every possible member has reported that it knows of no log. The
//!   possible members are the voters and the standbys. A standby holds no data, but may become a voter later.
//! - The possible member that was added first bootstraps the log, whether or not it is a voter. The others
//!   learn the initial voters from a member that already knows them ([`Message::Joining`]).
//! - Only the leader changes the voters. It uses joint consensus, and first waits until all voters in its
//!   goal have caught up.
//! - If a member's goal excludes it from the voters and it hears from no leader, it asks whether it is still
//!   needed. If not, the leader replies with its term and a committed index at which the membership excludes
//!   that member. If the member has no newer entry, it has not been added back since, so it discards its
//!   data.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Index, Term};

use super::Raft;
use super::membership::{Membership, Memberships};
use super::message::{Founding, Message};
use crate::replicated::{Change, Goal, LogOutput, MemberId};

/// A member's view of its [`Goal`].
#[derive(Debug)]
pub(super) struct GoalState {
    pub(super) voters: Membership,
    /// Voters and standbys.
    pub(super) possible: Membership,
    pub(super) founder: Option<MemberId>,
    /// The earliest time for the next attempt to change the voters.
    attempt_at: Time,
}

impl GoalState {
    pub(super) fn of(goal: &Goal) -> Self {
        let all = goal.voters.iter().chain(&goal.standbys);
        // The founder, which bootstraps the log, is the oldest member. Names differ only in a number, which
        // is higher for members that were added later, so the oldest member has the lowest number.
        let founder = all.clone().min_by_key(|name| (name.len(), *name)).map(|name| MemberId::of(name));
        let (voters, possible) = (Membership::of_voters(&goal.voters), Membership::of_voters(all));
        Self { voters, possible, founder, attempt_at: Time::ZERO }
    }
}

impl Raft {
    /// Whether the goal excludes this member from the voters.
    pub(super) fn should_stand_by(&self) -> bool {
        self.goal.as_ref().is_some_and(|goal| !goal.voters.is_voter(self.id))
    }

    /// Whether this member is an idle standby: the goal excludes it, it has no entries, and it is not a
    /// voter.
    pub(super) fn stands_by(&self) -> bool {
        let votes = self.repair.is_none() && self.members.latest().is_voter(self.id);
        self.should_stand_by() && self.log.last() == Index(0) && !votes
    }

    /// Sends the membership to a peer that is waiting to join the log.
    pub(super) fn invite(&mut self, member: MemberId, founding: Founding) {
        if self.goal.is_some() && !self.repair.as_ref().is_some_and(|repair| repair.members_lost) {
            let members = self.members.at(Index(0)).1.clone();
            self.send_when_durable(member, Message::Joining { founding, members });
        }
    }

    /// Joins the log with the membership `members`, which is either the initial membership or a committed
    /// one. A committed one is safe too: a majority of its voters have entries, so a member with an empty log
    /// cannot be elected.
    pub(super) fn on_joining(&mut self, founding: &Founding, members: Membership) {
        if self.identity.is_waiting() {
            self.members = Memberships::new(Index(0), members);
            self.join_log(founding);
        }
    }

    /// On the leader, starts a membership change if the voters differ from the goal.
    pub(super) fn reconcile_goal(&mut self) {
        let (Some(goal), Some(leadership)) = (&mut self.goal, &self.leadership) else { return };
        if self.now < goal.attempt_at || !leadership.is_ready || leadership.change.is_some() {
            return;
        }
        let answers =
            |id: &MemberId| *id == self.id || self.up.contains(id) && !self.identity.is_foreign(*id);
        if *self.members.latest() != goal.voters && goal.voters.voters.iter().all(answers) {
            goal.attempt_at = self.now + RECONCILE_INTERVAL;
            let change = Change::SetVoters(goal.voters.names.values().cloned().collect());
            self.on_change(self.id, 0, change);
        }
    }

    /// Returns the voters that must catch up before a change. Normally those are only the new voters. With a
    /// goal, all voters must catch up. No operator supervises such a change, so the leader itself must ensure
    /// that no quorum comes to depend on a voter under repair.
    pub(super) fn voters_to_await(&self, after: &Membership, new: BTreeSet<MemberId>) -> BTreeSet<MemberId> {
        if self.goal.is_none() {
            return new;
        }
        after.voters.iter().copied().filter(|id| *id != self.id).collect()
    }

    /// If the goal excludes this member, asks its peers whether it may leave.
    pub(super) fn ask_to_leave(&mut self) {
        if self.should_stand_by() && !self.stands_by() && !self.leads() && !self.identity.is_waiting() {
            for member in self.up.clone() {
                self.send(member, Message::Leave);
            }
        }
    }

    pub(super) fn on_leave(&mut self, from: MemberId) {
        let is_settled =
            self.leads() && !self.is_unready_leader() && self.members.latest_index() <= self.committed;
        if is_settled && !self.members.latest().contains(from) {
            self.send(from, Message::LeaveReply { term: self.term, committed: self.committed });
        }
    }

    pub(super) fn on_leave_reply(&mut self, term: Term, committed: Index) {
        let is_needed = self.has_other_history() || !self.log.is_no_newer_than(committed, term);
        if self.should_stand_by() && !self.stands_by() && !is_needed {
            self.fail("this server has left the log".to_owned());
            self.out.push(LogOutput::Left);
        }
    }
}

const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
