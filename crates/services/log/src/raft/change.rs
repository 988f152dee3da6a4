//! Membership changes by joint consensus (Raft, section 6), and leadership transfer (section 3.10 of Ongaro's
//! thesis, "Consensus: Bridging Theory and Practice").

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ovid_agent::Index;
use ovid_agent::time::Time;

use super::Raft;
use super::codec::Encoded;
use super::entry::Payload;
use super::membership::Membership;
use super::message::Message;
use super::progress::Progress;
use crate::replicated::{Change as RequestedChange, ChangeError, LogOutput, MemberId};

/// The maximum size of an encoded membership. It is small because the persistent state has a size limit and
/// holds several memberships during a change.
const MEMBERS_BYTES_MAX: usize = 480;
/// Catch-up is aborted after this many election timeouts without progress.
const CATCH_UP_TIMEOUTS_MAX: u32 = 20;
/// The maximum number of catch-up rounds for new voters. Each round replicates the log as it was at the start
/// of that round (thesis, section 4.2.1).
const ROUNDS_MAX: u32 = 10;
/// The number of replies to cache, for requests that are retried because the reply was lost.
const REPLIES_MAX: usize = 16;

/// A change in progress at the leader.
#[derive(Clone, Debug)]
pub(super) struct Change {
    requester: Requester,
    stage: Stage,
}

/// The member that requested a change, and its request ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Requester {
    member: MemberId,
    id: u64,
}

#[derive(Clone, Debug)]
enum Stage {
    /// New voters receive the log as learners first, so that they do not delay commits.
    CatchUp(Box<CatchUp>),
    /// Waiting for the joint membership (`C_old,new`) to commit.
    Joint { index: Index },
    /// Waiting for the final membership (`C_new`) to commit.
    Final { index: Index, result: Result<(), ChangeError> },
    /// Waiting for the transfer target to catch up and take over.
    Transfer { to: MemberId, until: Time },
}

#[derive(Clone, Debug)]
struct CatchUp {
    goal: Membership,
    /// The members that have to catch up.
    new_voters: BTreeSet<MemberId>,
    /// The membership before the change.
    before: Membership,
    /// The last index at the start of the current round.
    target: Index,
    round: u32,
    began_at: Time,
    /// The combined progress of all new voters. `reached_at` is when it last increased.
    reached: u64,
    reached_at: Time,
}

/// Both sides of change requests: those that were made at this member, and the replies that this member sends
/// as a current or former leader.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The unanswered requests by ID, each with the caller's token.
    pending: BTreeMap<u64, (u64, RequestedChange)>,
    ids: u64,
    /// Recent replies to other members' requests.
    replies: VecDeque<(Requester, Result<(), ChangeError>)>,
    /// The requester and the target of a leadership transfer, kept until the next leader is known.
    transferred: Option<(Requester, MemberId)>,
}

impl Changes {
    pub(super) fn is_waiting(&self) -> bool {
        !self.pending.is_empty()
    }
}

// The requester's side.
impl Raft {
    pub(super) fn request_change(&mut self, token: u64, change: RequestedChange) {
        if let RequestedChange::ContinueAlone(name) = &change {
            let result = self.continue_alone(name).map_err(ChangeError::Refused);
            return self.out.push(LogOutput::Changed { token, result });
        }
        let reachable = self.follower.leader.filter(|leader| *leader == self.id || self.up.contains(leader));
        let Some(leader) = reachable else {
            return self.out.push(LogOutput::Changed { token, result: Err(ChangeError::NoLeader) });
        };
        self.changes.ids += 1;
        // The leader caches replies by requester and ID. Include a random part in the ID, so that a restarted
        // member does not receive the cached reply to an old request.
        let id = self.changes.ids.wrapping_add(self.rng.number() << 16);
        self.changes.pending.insert(id, (token, change.clone()));
        if leader == self.id {
            self.on_change(leader, id, change);
        } else {
            self.send(leader, Message::Change { id, change });
            self.arm_retry();
        }
    }

    pub(super) fn resend_changes(&mut self) {
        let Some(leader) = self.follower.leader.filter(|leader| *leader != self.id) else { return };
        let pending: Vec<(u64, RequestedChange)> =
            self.changes.pending.iter().map(|(id, (_, change))| (*id, change.clone())).collect();
        for (id, change) in pending {
            self.send(leader, Message::Change { id, change });
        }
    }

    pub(super) fn on_change_reply(&mut self, _: MemberId, id: u64, result: Result<(), ChangeError>) {
        if let Some((token, _)) = self.changes.pending.remove(&id) {
            self.out.push(LogOutput::Changed { token, result });
        }
    }

    /// Ends the pending changes when this member learns of a new leader. A change that transferred leadership
    /// to that leader has succeeded. The outcome of any other change is unknown.
    pub(super) fn resolve_changes(&mut self, leader: MemberId) {
        if let Some((requester, to)) = self.changes.transferred.take() {
            let result = if to == leader { Ok(()) } else { Err(ChangeError::NoLeader) };
            self.answer_change(requester, result);
        }
        for (token, change) in std::mem::take(&mut self.changes.pending).into_values() {
            let result = match change {
                RequestedChange::Transfer(name) if MemberId::of(&name) == leader => Ok(()),
                _ => Err(ChangeError::NoLeader),
            };
            self.out.push(LogOutput::Changed { token, result });
        }
    }

    pub(super) fn fail_changes(&mut self) {
        for (token, _) in std::mem::take(&mut self.changes.pending).into_values() {
            self.out.push(LogOutput::Changed { token, result: Err(ChangeError::NoLeader) });
        }
    }

    fn answer_change(&mut self, requester: Requester, result: Result<(), ChangeError>) {
        if requester.member == self.id {
            return self.on_change_reply(self.id, requester.id, result);
        }
        self.changes.replies.push_back((requester, result.clone()));
        if self.changes.replies.len() > REPLIES_MAX {
            self.changes.replies.pop_front();
        }
        self.send(requester.member, Message::ChangeReply { id: requester.id, result });
    }
}

// The leader's side.
impl Raft {
    pub(super) fn on_change(&mut self, from: MemberId, id: u64, change: RequestedChange) {
        let requester = Requester { member: from, id };
        if let Some((_, result)) = self.changes.replies.iter().find(|(known, _)| *known == requester) {
            let result = result.clone();
            return self.send(from, Message::ChangeReply { id, result });
        }
        if self.is_unready_leader() {
            // The membership is not known for certain until an entry of this term is committed.
            return self.postpone(from, Message::Change { id, change }, 0);
        }
        let Some(leadership) = &self.leadership else { return };
        if leadership.change.as_ref().is_some_and(|known| known.requester == requester) {
            return;
        }
        let members = self.members.latest();
        if leadership.change.is_some() || members.is_joint() || self.members.latest_index() > self.committed {
            return self.answer_change(requester, Err(ChangeError::Busy));
        }
        match self.plan(&change) {
            Ok(Some(stage)) => {
                self.out.note(|| format!("raft: begins {change:?}"));
                if let Some(leadership) = &mut self.leadership {
                    leadership.change = Some(Change { requester, stage });
                }
                self.advance_change();
            }
            Ok(None) => self.answer_change(requester, Ok(())),
            Err(what) => self.answer_change(requester, Err(ChangeError::Refused(what))),
        }
    }

    /// Validates a change and returns its first stage, or `None` if it is a no-op.
    fn plan(&mut self, change: &RequestedChange) -> Result<Option<Stage>, String> {
        let before = self.members.latest().clone();
        let known = |name: &str| {
            let id = MemberId::of(name);
            if before.contains(id) { Ok(id) } else { Err(format!("{name:?} is not a member of the log")) }
        };
        let mut goal = before.clone();
        match change {
            RequestedChange::AddLearner(name) => {
                if name.is_empty() {
                    return Err("a member's name must not be empty".to_owned());
                }
                if before.contains(MemberId::of(name)) {
                    return Err(format!("{name:?} is already a member of the log"));
                }
                let id = goal.register(name);
                goal.learners.insert(id);
            }
            RequestedChange::Remove(name) => {
                let id = known(name)?;
                goal.learners.remove(&id);
                goal.voters.remove(&id);
                if goal.voters.is_empty() {
                    return Err(format!("{name:?} is the last voter and cannot be removed"));
                }
            }
            RequestedChange::SetVoters(names) => {
                if names.is_empty() || names.iter().any(String::is_empty) {
                    return Err("specify at least one voter".to_owned());
                }
                goal.voters = names.iter().map(|name| goal.register(name)).collect();
                goal.learners.clear();
            }
            RequestedChange::ContinueAlone(name) => {
                return Err(format!("this command must be run on {name} itself"));
            }
            RequestedChange::Transfer(name) => {
                let to = known(name)?;
                if !before.voters.contains(&to) {
                    return Err(format!("{name:?} is not a voter, so it cannot become the leader"));
                }
                let until = self.now + self.options.election * 2;
                return Ok((to != self.id).then_some(Stage::Transfer { to, until }));
            }
        }
        goal.prune_names();
        if goal.encoded().len() > MEMBERS_BYTES_MAX {
            return Err(format!("the names of all members must fit into {MEMBERS_BYTES_MAX} bytes"));
        }
        Ok(if goal == before { None } else { Some(self.begin(goal, before)) })
    }

    fn begin(&mut self, goal: Membership, before: Membership) -> Stage {
        if goal.voters == before.voters {
            let index = self.append(Payload::Members(goal).to_bytes());
            return Stage::Final { index, result: Ok(()) };
        }
        let new_voters: BTreeSet<MemberId> = goal.voters.difference(&before.voters).copied().collect();
        let mut extended = before.clone();
        for (id, name) in goal.named(&new_voters) {
            extended.register(&name);
            extended.learners.insert(id);
        }
        if extended != before {
            self.append(Payload::Members(extended).to_bytes());
        }
        let new_voters = self.voters_to_await(&goal, new_voters);
        let target = self.log.last();
        let now = self.now;
        Stage::CatchUp(Box::new(CatchUp {
            goal,
            new_voters,
            before,
            target,
            round: 1,
            began_at: now,
            reached: 0,
            reached_at: now,
        }))
    }

    /// Advances the current change as far as possible.
    pub(super) fn advance_change(&mut self) {
        let Some(change) = self.leadership.as_mut().and_then(|leadership| leadership.change.take()) else {
            return self.finish_joint();
        };
        let Change { requester, stage } = change;
        let stage = match stage {
            Stage::CatchUp(catch_up) => Some(self.catch_up(catch_up)),
            Stage::Joint { index } if index <= self.committed => {
                let index = self.append_final();
                Some(Stage::Final { index, result: Ok(()) })
            }
            Stage::Final { index, result } if index <= self.committed => {
                self.answer_change(requester, result);
                None
            }
            Stage::Transfer { to, until } => self.advance_transfer(requester, to, until),
            waiting => Some(waiting),
        };
        if let (Some(stage), Some(leadership)) = (stage, &mut self.leadership) {
            leadership.change = Some(Change { requester, stage });
        } else {
            self.leave_if_removed();
        }
    }

    /// Completes a change that an earlier leader started.
    fn finish_joint(&mut self) {
        if self.leads() && self.members.latest_index() <= self.committed {
            if self.members.latest().is_joint() {
                self.append_final();
            } else {
                self.leave_if_removed();
            }
        }
    }

    /// Ends joint consensus by appending the final membership.
    fn append_final(&mut self) -> Index {
        let mut last = self.members.latest().clone();
        last.outgoing.clear();
        last.prune_names();
        self.append(Payload::Members(last).to_bytes())
    }

    fn catch_up(&mut self, mut state: Box<CatchUp>) -> Stage {
        let Some(leadership) = &self.leadership else { return Stage::CatchUp(state) };
        let matched = |id: &MemberId| leadership.progress.get(id).map_or(0, |progress| progress.counted.0);
        let (now, election) = (self.now, self.options.election);
        let catch_up_progress =
            |id: &MemberId| leadership.progress.get(id).map_or(0, Progress::catch_up_progress);
        // Exclude members that were already voters, because their progress could hide that a new voter has
        // stalled.
        let new_voters = state.new_voters.iter().filter(|id| !state.before.is_voter(**id));
        let reached: u64 = new_voters.map(catch_up_progress).sum();
        if reached > state.reached {
            (state.reached, state.reached_at) = (reached, now);
        }
        if state.new_voters.iter().all(|id| matched(id) >= state.target.0)
            && self.members.latest_index() <= self.committed
        {
            let is_near = now.since(state.began_at) <= election || state.round >= ROUNDS_MAX;
            if is_near {
                return self.begin_joint(state.goal, &state.before);
            }
            state.target = self.log.last();
            state.round += 1;
            state.began_at = now;
        }
        if now.since(state.reached_at) > election * CATCH_UP_TIMEOUTS_MAX {
            let names = state.goal.named(&state.new_voters);
            let names: Vec<String> = names.into_iter().map(|(_, name)| name).collect();
            let error = ChangeError::TimedOut(format!("{} did not catch up", names.join(", ")));
            let index = self.append(Payload::Members(state.before).to_bytes());
            return Stage::Final { index, result: Err(error) };
        }
        Stage::CatchUp(state)
    }

    fn begin_joint(&mut self, goal: Membership, before: &Membership) -> Stage {
        if !self.rules.joint_consensus {
            let index = self.append(Payload::Members(goal).to_bytes());
            return Stage::Final { index, result: Ok(()) };
        }
        let mut joint = goal;
        joint.outgoing.clone_from(&before.voters);
        for (_, name) in before.named(&before.voters) {
            joint.register(&name);
        }
        let index = self.append(Payload::Members(joint).to_bytes());
        Stage::Joint { index }
    }

    /// Steps down if this leader has been removed, but only once the removal is committed (thesis, section
    /// 4.2.2).
    fn leave_if_removed(&mut self) {
        let is_settled = self.members.latest_index() <= self.committed;
        if self.leads() && is_settled && !self.members.latest().is_voter(self.id) {
            self.send_all();
            self.write_out();
            self.request_takeover();
            self.step_down();
        }
    }

    /// Asks the most up-to-date voter to start an election immediately.
    pub(super) fn request_takeover(&mut self) {
        let Some(leadership) = &self.leadership else { return };
        let voters = &self.members.latest().voters;
        let able = leadership.progress.iter().filter(|(id, _)| voters.contains(id) && self.up.contains(id));
        let best = able.max_by_key(|(_, progress)| progress.counted).map(|(id, _)| *id);
        if let Some(to) = best {
            self.send(to, Message::TimeoutNow { term: self.term });
        }
    }

    /// Whether a leadership transfer is in progress. The leader then accepts no new entries, so that the
    /// target can catch up.
    pub(super) fn is_transferring(&self) -> bool {
        let change = self.leadership.as_ref().and_then(|leadership| leadership.change.as_ref());
        change.is_some_and(|change| matches!(change.stage, Stage::Transfer { .. }))
    }

    fn advance_transfer(&mut self, requester: Requester, to: MemberId, until: Time) -> Option<Stage> {
        if self.now >= until {
            let error = ChangeError::TimedOut(format!("{to} did not take over as the leader"));
            self.answer_change(requester, Err(error));
            self.batch.is_due = true;
            return None;
        }
        let (last, term) = (self.log.last(), self.term);
        if let Some(leadership) = &mut self.leadership
            && leadership.progress.get(&to).is_some_and(|progress| progress.counted >= last)
        {
            leadership.no_lease = true;
            self.send(to, Message::TimeoutNow { term });
        }
        Some(Stage::Transfer { to, until })
    }

    /// Abandons the change in progress when this member stops being the leader.
    pub(super) fn end_change_with_leadership(&mut self, change: &Change, why: ChangeError) {
        match &change.stage {
            Stage::Transfer { to, .. } => self.changes.transferred = Some((change.requester, *to)),
            _ => self.answer_change(change.requester, Err(why)),
        }
    }
}
