//! Logs whose voters follow a configuration ([`Goal`]).
//!
//! **The problem.** A configuration names the voters that a log should have, and not those that it has. Members get a
//! new configuration at different times, and all of its voters may have empty disks.
//!
//! **The rules.**
//! - The log begins only when every possible member has said that it knows of none. The founder is the first of them,
//!   whatever the voters are. The others learn the first voters from a member that knows them ([`Message::Joining`]).
//! - Only the leader changes the voters, by joint consensus, and only when all voters of its goal have the log.
//! - A member that should not vote and hears no leader asks whether it is still needed. The leader names a committed
//!   entry at which it is no member. If the member has nothing newer, it was not added again since, and discards its data.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Index, Term};

use super::Raft;
use super::membership::{Membership, Memberships};
use super::message::{Founding, Message};
use crate::replicated::{Change, Goal, LogOutput, MemberId};

/// A [`Goal`] as a member keeps it.
#[derive(Debug)]
pub(super) struct Pursuit {
    pub(super) voters: Membership,
    /// Voters and standbys.
    pub(super) possible: Membership,
    pub(super) founder: Option<MemberId>,
    /// The earliest time of the next attempt to change the voters.
    attempt_at: Time,
}

impl Pursuit {
    pub(super) fn of(goal: &Goal) -> Self {
        let all = goal.voters.iter().chain(&goal.standbys);
        // Names differ in a number, and later members have greater ones.
        let founder = all.clone().min_by_key(|name| (name.len(), *name)).map(|name| MemberId::of(name));
        let (voters, possible) = (Membership::of_voters(&goal.voters), Membership::of_voters(all));
        Self { voters, possible, founder, attempt_at: Time::ZERO }
    }
}

impl Raft {
    /// Whether the goal has no vote for this member.
    pub(super) fn should_stand_by(&self) -> bool {
        self.goal.as_ref().is_some_and(|goal| !goal.voters.is_voter(self.id))
    }

    /// Whether this member has neither entries nor a vote, and should have none.
    pub(super) fn stands_by(&self) -> bool {
        let votes = self.repair.is_none() && self.members.latest().is_voter(self.id);
        self.should_stand_by() && self.log.last() == Index(0) && !votes
    }

    /// Tells a member that waits for the log which members the log has.
    pub(super) fn invite(&mut self, member: MemberId, founding: Founding) {
        if self.goal.is_some() && !self.repair.as_ref().is_some_and(|repair| repair.members_lost) {
            let members = self.members.at(Index(0)).1.clone();
            self.answer(member, Message::Joining { founding, members });
        }
    }

    /// `members` are the first ones, or committed ones. A majority of those has entries, and does not elect a member that
    /// has none.
    pub(super) fn on_joining(&mut self, founding: &Founding, members: Membership) {
        if self.identity.is_waiting() {
            self.members = Memberships::new(Index(0), members);
            self.join_log(founding);
        }
    }

    /// Begins a change of the voters if this member leads, and they are not those of its goal.
    pub(super) fn pursue_goal(&mut self) {
        let (Some(goal), Some(leadership)) = (&mut self.goal, &self.leadership) else { return };
        if self.now < goal.attempt_at || !leadership.is_ready || leadership.change.is_some() {
            return;
        }
        let answers =
            |id: &MemberId| *id == self.id || self.up.contains(id) && !self.identity.is_stranger(*id);
        if *self.members.latest() != goal.voters && goal.voters.voters.iter().all(answers) {
            goal.attempt_at = self.now + ATTEMPTS_APART;
            let change = Change::SetVoters(goal.voters.names.values().cloned().collect());
            self.on_change(self.id, 0, change);
        }
    }

    /// The voters that have to catch up before a change. With a goal these are all of them: nobody watches the change,
    /// and a voter under repair must not become necessary for a majority.
    pub(super) fn voters_to_await(&self, after: &Membership, new: BTreeSet<MemberId>) -> BTreeSet<MemberId> {
        if self.goal.is_none() {
            return new;
        }
        after.voters.iter().copied().filter(|id| *id != self.id).collect()
    }

    /// Asks all members whether this one is still needed, if it should not be.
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
        if self.should_stand_by() && !self.stands_by() && self.log.is_no_newer_than(committed, term) {
            self.fail("this server has left the log".to_owned());
            self.out.push(LogOutput::Left);
        }
    }
}

const ATTEMPTS_APART: Duration = Duration::from_millis(500);
