//! Routes the proposals of a front's clients to their shards, preserving the order within each connection.
//!
//! The module `service::shards` explains the terms *front*, *view*, *directory* and *copy*.
//!
//! The proposals of one connection form a *lane*. Consecutive proposals for the same log are pipelined. A
//! proposal for a different log waits until all earlier ones have an outcome.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Conn, Outbox, Refusal};

use super::feed::Feed;
use crate::service::{
    Change, ClientInstance, Command, ConversationId, MessageNumber, MessengerMessage, Outcome, Record,
    Refused, ShardCommand, ShardPost, State, Target, UserId,
};

#[derive(Debug, Default)]
pub(super) struct Router {
    lanes: SortedMap<Conn, Lane>,
    /// The lanes that may be able to make progress. `blocked` holds the lanes that wait for a change in the
    /// directory or a copy, or for a usable shard member.
    ready: SortedSet<Conn>,
    blocked: SortedSet<Conn>,
    /// The proposals in flight, by number.
    sent: SortedMap<u64, Sent>,
    /// Group changes that the directory has applied, each with the version that the group's copy must reach.
    copying: SortedMap<u64, (ConversationId, u64)>,
    /// The total size of all proposals without an outcome.
    bytes: usize,
    /// Outcomes that the router decided itself, with their proposal numbers.
    pub(super) results: VecDeque<(u64, Result<Outcome, Refusal>)>,
}

#[derive(Debug, Default)]
struct Lane {
    waiting: VecDeque<Proposal>,
    bytes: usize,
    /// The number of proposals in flight. `last` describes the most recent one.
    in_flight: usize,
    last: Option<(Track, Option<Numbered>)>,
    /// A client instance that has sent its first message but is not known to any shard yet. This field
    /// distinguishes such an instance from one that the shards have forgotten.
    new_instance: Option<(UserId, ClientInstance)>,
}

#[derive(Debug)]
struct Proposal {
    record: Record,
    bytes: usize,
    until: Time,
    /// The directory's version and newest conversation at the time when the recipient's name was looked up.
    version: u64,
    newest: ConversationId,
    /// Whether the directory has been asked, since the last tick, to create the conversation that this
    /// message needs.
    is_beginning: bool,
}

#[derive(Debug)]
struct Sent {
    lane: Option<Conn>,
    shard: usize,
    bytes: usize,
    until: Time,
    /// The group that the proposal changes, if any.
    group: Option<ConversationId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Numbered(UserId, ClientInstance, u64);

/// Where a proposal goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Track {
    Directory,
    Messages(usize),
}

/// What to do with the first proposal of a lane.
enum Step {
    Send(Track, Change),
    Answer(Outcome),
    Begin(UserId, UserId),
    Wait,
}

impl Router {
    /// Queues a client's proposal. `bytes` is its encoded size.
    pub(super) fn add(&mut self, now: Time, view: &State, conn: Conn, record: Record, bytes: usize) {
        let lane = self.lanes.entry(conn).or_default();
        if let Some(Numbered(user, instance, 1)) = numbered(&record.change)
            && view.outcome_by_number(user, instance, 1).is_none()
        {
            lane.new_instance = Some((user, instance));
        }
        if self.bytes + bytes > BYTES_MAX || lane.bytes + bytes > LANE_BYTES_MAX {
            return self.results.push_back((record.number, Err(Refusal::Busy)));
        }
        self.bytes += bytes;
        lane.bytes += bytes;
        let (version, newest) = view.directory();
        lane.waiting.push_back(Proposal {
            record,
            bytes,
            until: now + PROPOSAL_TIMEOUT,
            version,
            newest,
            is_beginning: false,
        });
        self.ready.insert(conn);
    }

    /// Tracks a proposal that belongs to no lane and was sent to `shard`.
    pub(super) fn add_sent(&mut self, now: Time, number: u64, shard: usize) {
        self.sent
            .insert(number, Sent { lane: None, shard, bytes: 0, until: now + PROPOSAL_TIMEOUT, group: None });
    }

    /// Called when the view has applied one of this front's proposals. Returns whether the client can be
    /// answered now.
    pub(super) fn applied(&mut self, view: &State, number: u64, outcome: &Outcome) -> bool {
        let (version, _) = view.directory();
        let group = self.sent.get(&number).and_then(|sent| sent.group);
        if let (Some(group), Outcome::Done(_)) =
            (group.filter(|group| !view.is_copied(*group, version)), outcome)
        {
            self.copying.insert(number, (group, version));
            return false;
        }
        if let Some(lane) = self.sent.get(&number).and_then(|sent| self.lanes.get_mut(&sent.lane?)) {
            lane.new_instance.take_if(|(user, instance)| view.expected(*user, *instance).is_some());
        }
        self.settle(number);
        true
    }

    pub(super) fn finish(&mut self, number: u64, result: Result<Outcome, Refusal>) {
        self.settle(number);
        self.results.push_back((number, result));
    }

    /// Retries the blocked lanes after a change in the directory, in a copy, or in the member used for a
    /// shard.
    pub(super) fn unblock(&mut self, view: &State) {
        self.ready.extend(std::mem::take(&mut self.blocked));
        let copied = self.copying.iter().filter(|(_, (group, version))| view.is_copied(*group, *version));
        for number in copied.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.finish(number, Ok(Outcome::Done(Vec::new())));
        }
    }

    pub(super) fn is_idle(&self, shard: usize) -> bool {
        self.sent.values().all(|sent| sent.shard != shard)
    }

    /// Shortens the deadlines of the proposals sent to a member that is no longer in use. Waiting longer is
    /// pointless: proposals that reached the log will be applied soon, and the others are lost.
    pub(super) fn member_lost(&mut self, now: Time, shard: usize) {
        for sent in self.sent.values_mut().filter(|sent| sent.shard == shard) {
            sent.until = sent.until.min(now + MEMBER_LOST_TIMEOUT);
        }
    }

    /// Expires overdue proposals and removes unused lanes.
    pub(super) fn tick(&mut self, now: Time, view: &State, is_open: impl Fn(Conn) -> bool) {
        let unknown = || Refusal::Failed("a shard does not answer in time".to_owned());
        let overdue = self.sent.iter().filter(|(_, sent)| sent.until <= now).map(|(number, _)| *number);
        for number in overdue.collect::<Vec<_>>() {
            self.finish(number, Err(unknown()));
        }
        self.lanes.retain(|conn, lane| {
            while lane.waiting.front().is_some_and(|first| first.until <= now)
                && let Some(Proposal { record, bytes, .. }) = lane.waiting.pop_front()
            {
                self.bytes -= bytes;
                lane.bytes -= bytes;
                // This proposal was never sent. If it is a numbered message, its outcome is nevertheless
                // unknown, because the client may have sent the same message before and had it accepted.
                let why = if numbered(&record.change).is_some() { unknown() } else { Refusal::Busy };
                self.results.push_back((record.number, Err(why)));
            }
            if let Some(first) = lane.waiting.front_mut() {
                first.is_beginning = false;
            }
            lane.new_instance
                .take_if(|(user, instance)| !is_open(*conn) || view.expected(*user, *instance).is_some());
            lane.bytes > 0 || lane.new_instance.is_some()
        });
    }

    /// Sends every proposal that is ready. `feeds` must cover all shards of the view.
    pub(super) fn dispatch(&mut self, view: &State, feeds: &[Feed], out: &mut Outbox<MessengerMessage>) {
        while let Some(conn) = self.ready.pop_first() {
            while self.dispatch_first(conn, view, feeds, out) {}
        }
    }

    /// Tries to dispatch the first proposal of a lane, and returns whether it was dequeued.
    fn dispatch_first(
        &mut self,
        conn: Conn,
        view: &State,
        feeds: &[Feed],
        out: &mut Outbox<MessengerMessage>,
    ) -> bool {
        let Some(lane) = self.lanes.get_mut(&conn) else { return false };
        let Some(mut first) = lane.waiting.pop_front() else { return false };
        let before = lane.last.filter(|_| lane.in_flight > 0).map(|(track, _)| track);
        match lane.step(view, &first) {
            Step::Send(track, change)
                if before.is_none_or(|it| it == track) && feeds[track.shard()].has_member() =>
            {
                let Proposal { record, bytes, until, .. } = first;
                let (shard, group) = (track.shard(), changed_group(&change));
                if let Some(shard @ 1..) = group.map(|group| view.shard_of(group)) {
                    feeds[0].propose_own(ShardCommand::After { shard, position: feeds[shard].position }, out);
                }
                lane.in_flight += 1;
                lane.last = Some((track, numbered(&record.change)));
                self.sent.insert(record.number, Sent { lane: Some(conn), shard, bytes, until, group });
                feeds[shard].propose(&Record { change, ..record }, out);
                return true;
            }
            Step::Answer(outcome) if before.is_none() => {
                self.bytes -= first.bytes;
                lane.bytes -= first.bytes;
                self.results.push_back((first.record.number, Ok(outcome)));
                return true;
            }
            Step::Begin(from, to) if before.is_none() && !first.is_beginning => {
                first.is_beginning = true;
                feeds[0].propose_own(ShardCommand::Begin { from, to }, out);
            }
            _ => {}
        }
        lane.waiting.push_front(first);
        if before.is_none() {
            self.blocked.insert(conn);
        }
        false
    }

    fn settle(&mut self, number: u64) {
        self.copying.remove(&number);
        let Some(Sent { lane: Some(conn), bytes, .. }) = self.sent.remove(&number) else { return };
        self.bytes -= bytes;
        if let Some(lane) = self.lanes.get_mut(&conn) {
            lane.bytes -= bytes;
            lane.in_flight -= 1;
            self.ready.insert(conn);
        }
    }
}

impl Lane {
    fn step(&self, view: &State, proposal: &Proposal) -> Step {
        let change = &proposal.record.change;
        let number = match numbered(change).map(|numbered| self.number(view, numbered)) {
            Some(_) if view.is_closing(proposal.version) => return Step::Wait,
            Some(Err(outcome)) => return Step::Answer(outcome),
            Some(Ok(number)) => Some(number),
            None => None,
        };
        let refuse = |shard, from, why| match number {
            Some(number) => {
                let command = ShardCommand::Refuse { from, number, why, newest: proposal.newest };
                Step::Send(Track::Messages(shard), Command::Shard(command).into())
            }
            None => Step::Answer(Outcome::Refused(why)),
        };
        let (from, to, timestamp, payload) = match change.command() {
            Some(Command::Post { from, to, timestamp, payload, .. }) => (*from, *to, timestamp, payload),
            Some(Command::Refuse { from, why, .. }) => return refuse(0, *from, *why),
            _ => return Step::Send(Track::Directory, change.clone()),
        };
        let changed = Step::Answer(Outcome::Refused(Refused::Changed));
        let Some(sender) = view.user(from) else { return changed };
        let conversation = match to {
            Target::Group(group) => group,
            Target::User(to) => match (view.direct(from, to), view.may_begin(from, to)) {
                (Some(conversation), _) => match view.may_contact(from, to) {
                    Ok(()) => conversation,
                    // Send the refusal to the conversation's shard, because only that shard knows whether it
                    // accepted this message before the sender was blocked.
                    Err(why) => return refuse(view.shard_of(conversation), from, why),
                },
                (None, Ok(())) => return Step::Begin(from, to),
                (None, Err(Refused::NoUser)) => return changed,
                (None, Err(why)) => return refuse(0, from, why),
            },
        };
        if !view.is_copied(conversation, proposal.version) {
            return Step::Wait;
        }
        let (name, timestamp, payload) = (Arc::clone(&sender.name), timestamp.clone(), payload.clone());
        let post = ShardPost { from, name, conversation, number, timestamp, payload };
        Step::Send(
            Track::Messages(view.shard_of(conversation)),
            Change::with_key(change.key(), Command::Shard(ShardCommand::Post(post))),
        )
    }

    /// The message number to send to the shard, or the outcome if the number alone decides it.
    fn number(
        &self,
        view: &State,
        Numbered(user, instance, number): Numbered,
    ) -> Result<MessageNumber, Outcome> {
        let before = self.last.filter(|_| self.in_flight > 0).and_then(|(_, numbered)| numbered);
        let is_new = self.new_instance == Some((user, instance));
        let outcome = match view.outcome_by_number(user, instance, number) {
            Some(Outcome::Refused(Refused::Forgotten))
                if is_new && view.expected(user, instance).is_none() =>
            {
                Some(Outcome::Refused(Refused::OutOfOrder { expected: 1 }))
            }
            outcome => outcome,
        };
        let is_next = match outcome {
            None => true,
            Some(Outcome::Refused(Refused::OutOfOrder { .. }))
                if before == Some(Numbered(user, instance, number - 1)) =>
            {
                false
            }
            Some(outcome) => return Err(outcome),
        };
        Ok(MessageNumber { instance, number, is_next, stamp: view.stamp() })
    }
}

impl Track {
    fn shard(self) -> usize {
        match self {
            Self::Directory => 0,
            Self::Messages(shard) => shard,
        }
    }
}

fn numbered(change: &Change) -> Option<Numbered> {
    match *change.command()? {
        Command::Post { from, client: Some((client, number)), .. }
        | Command::Refuse { from, client, number, .. } => Some(Numbered(from, client, number)),
        _ => None,
    }
}

fn changed_group(change: &Change) -> Option<ConversationId> {
    match *change.command()? {
        Command::AddMember { group, .. }
        | Command::RemoveMember { group, .. }
        | Command::DeleteGroup { group, .. } => Some(group),
        _ => None,
    }
}

/// How long a proposal may wait for its outcome. This is slightly shorter than the front's request timeout,
/// so that a proposal that was never sent can be answered with "busy" instead of "unknown".
const PROPOSAL_TIMEOUT: Duration = Duration::from_millis(4400);
const MEMBER_LOST_TIMEOUT: Duration = Duration::from_millis(400);
/// The limits on the bytes of proposals without an outcome, per front and per connection.
const BYTES_MAX: usize = 32 * 1024 * 1024;
const LANE_BYTES_MAX: usize = 4 * 1024 * 1024;
