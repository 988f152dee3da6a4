//! Sends the proposals of a front's clients to their shards, in the order of each connection.
//!
//! The proposals of one connection form a *lane*. Those for the same log are sent without waiting for each other. One
//! for another log waits until all before it have an outcome.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Conn, Outbox, Refusal};

use super::feed::Feed;
use crate::messenger::{
    ClientInstance, Command, ConversationId, MessageNumber, MessengerMessage, Outcome, Record, Refused,
    ShardCommand, ShardPost, State, Target, UserId,
};

#[derive(Debug, Default)]
pub(super) struct Router {
    lanes: BTreeMap<Conn, Lane>,
    /// The lanes that may be able to go on, and those that wait for the directory, a copy or a member.
    ready: BTreeSet<Conn>,
    blocked: BTreeSet<Conn>,
    /// The proposals that were sent, by their numbers.
    sent: BTreeMap<u64, Sent>,
    /// Changes of groups that the directory has made, each with the version that the copy has to reach.
    copying: BTreeMap<u64, (ConversationId, u64)>,
    /// The bytes of all proposals without an outcome.
    bytes: usize,
    /// The outcomes that were decided here, by the numbers of their proposals.
    pub(super) results: VecDeque<(u64, Result<Outcome, Refusal>)>,
}

#[derive(Debug, Default)]
struct Lane {
    waiting: VecDeque<Proposal>,
    bytes: usize,
    /// How many proposals are under way, and the last one of them.
    under_way: usize,
    last: Option<(Track, Option<Numbered>)>,
    /// A client instance that has sent its first message and that no shard knows yet. It is new, not forgotten.
    new_instance: Option<(UserId, ClientInstance)>,
}

#[derive(Debug)]
struct Proposal {
    record: Record,
    bytes: usize,
    until: Time,
    /// The version of the directory, and its newest conversation, when the receiver's name was looked up.
    version: u64,
    newest: ConversationId,
    /// Whether the directory was asked since the last tick to begin its conversation.
    is_beginning: bool,
}

#[derive(Debug)]
struct Sent {
    lane: Option<Conn>,
    shard: usize,
    bytes: usize,
    until: Time,
    /// The group that it changes.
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
    Send(Track, Command),
    Answer(Outcome),
    Begin(UserId, UserId),
    Wait,
}

impl Router {
    /// Takes the proposal of a client, which has `bytes` as a record.
    pub(super) fn add(&mut self, now: Time, view: &State, conn: Conn, record: Record, bytes: usize) {
        let lane = self.lanes.entry(conn).or_default();
        if let Some(Numbered(user, instance, 1)) = numbered(&record.command)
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
            until: now + PATIENCE,
            version,
            newest,
            is_beginning: false,
        });
        self.ready.insert(conn);
    }

    /// Notes a proposal that belongs to no lane and was sent to `shard`.
    pub(super) fn add_sent(&mut self, now: Time, number: u64, shard: usize) {
        self.sent.insert(number, Sent { lane: None, shard, bytes: 0, until: now + PATIENCE, group: None });
    }

    /// The view has applied a proposal of this front. Returns whether its client can be answered now.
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

    /// The directory, a copy or the member of a shard has changed.
    pub(super) fn unblock(&mut self, view: &State) {
        self.ready.append(&mut self.blocked);
        let copied = self.copying.iter().filter(|(_, (group, version))| view.is_copied(*group, *version));
        for number in copied.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.finish(number, Ok(Outcome::Done(Vec::new())));
        }
    }

    pub(super) fn is_idle(&self, shard: usize) -> bool {
        self.sent.values().all(|sent| sent.shard != shard)
    }

    /// The member of a shard was given up. What it has passed on to its log shows soon, and the rest is lost.
    pub(super) fn member_lost(&mut self, now: Time, shard: usize) {
        for sent in self.sent.values_mut().filter(|sent| sent.shard == shard) {
            sent.until = sent.until.min(now + PATIENCE_AFTER_LOSS);
        }
    }

    /// Gives up on proposals that have waited too long, and removes lanes that are not needed.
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
                // A numbered message may have been accepted when it was sent before.
                let why = if numbered(&record.command).is_some() { unknown() } else { Refusal::Busy };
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

    /// Sends what can be sent. `feeds` has all shards of the view.
    pub(super) fn dispatch(&mut self, view: &State, feeds: &[Feed], out: &mut Outbox<MessengerMessage>) {
        while let Some(conn) = self.ready.pop_first() {
            while self.dispatch_first(conn, view, feeds, out) {}
        }
    }

    /// Returns whether the first proposal of a lane has left it.
    fn dispatch_first(
        &mut self,
        conn: Conn,
        view: &State,
        feeds: &[Feed],
        out: &mut Outbox<MessengerMessage>,
    ) -> bool {
        let Some(lane) = self.lanes.get_mut(&conn) else { return false };
        let Some(mut first) = lane.waiting.pop_front() else { return false };
        let before = lane.last.filter(|_| lane.under_way > 0).map(|(track, _)| track);
        match lane.step(view, &first) {
            Step::Send(track, command)
                if before.is_none_or(|it| it == track) && feeds[track.shard()].has_member() =>
            {
                let Proposal { record, bytes, until, .. } = first;
                let (shard, group) = (track.shard(), changed_group(&command));
                if let Some(shard @ 1..) = group.map(|group| view.shard_of(group)) {
                    feeds[0].propose_own(ShardCommand::After { shard, position: feeds[shard].position }, out);
                }
                lane.under_way += 1;
                lane.last = Some((track, numbered(&record.command)));
                self.sent.insert(record.number, Sent { lane: Some(conn), shard, bytes, until, group });
                feeds[shard].propose(&Record { command, ..record }, out);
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
            lane.under_way -= 1;
            self.ready.insert(conn);
        }
    }
}

impl Lane {
    fn step(&self, view: &State, proposal: &Proposal) -> Step {
        let command = &proposal.record.command;
        let number = match numbered(command).map(|numbered| self.number(view, numbered)) {
            Some(_) if view.is_closing(proposal.version) => return Step::Wait,
            Some(Err(outcome)) => return Step::Answer(outcome),
            Some(Ok(number)) => Some(number),
            None => None,
        };
        let refuse = |from, why| match number {
            Some(number) => {
                let command = ShardCommand::Refuse { from, number, why, newest: proposal.newest };
                Step::Send(Track::Messages(0), Command::Shard(command))
            }
            None => Step::Answer(Outcome::Refused(why)),
        };
        let (from, to, timestamp, payload) = match command {
            Command::Post { from, to, timestamp, payload, .. } => (*from, *to, timestamp, payload),
            Command::Refuse { from, why, .. } => return refuse(*from, *why),
            command => return Step::Send(Track::Directory, command.clone()),
        };
        let changed = Step::Answer(Outcome::Refused(Refused::Changed));
        let Some(sender) = view.user(from) else { return changed };
        let conversation = match to {
            Target::Group(group) => group,
            Target::User(to) => match (view.direct(from, to), view.may_begin(from, to)) {
                (Some(conversation), _) => conversation,
                (None, Ok(())) => return Step::Begin(from, to),
                (None, Err(Refused::NoUser)) => return changed,
                (None, Err(why)) => return refuse(from, why),
            },
        };
        if !view.is_copied(conversation, proposal.version) {
            return Step::Wait;
        }
        let (name, timestamp, payload) = (Arc::clone(&sender.name), timestamp.clone(), payload.clone());
        let post = ShardPost { from, name, conversation, number, timestamp, payload };
        Step::Send(Track::Messages(view.shard_of(conversation)), Command::Shard(ShardCommand::Post(post)))
    }

    /// The number of a message for its shard, or the outcome that follows from the number alone.
    fn number(
        &self,
        view: &State,
        Numbered(user, instance, number): Numbered,
    ) -> Result<MessageNumber, Outcome> {
        let before = self.last.filter(|_| self.under_way > 0).and_then(|(_, numbered)| numbered);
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

fn numbered(command: &Command) -> Option<Numbered> {
    match *command {
        Command::Post { from, client: Some((client, number)), .. }
        | Command::Refuse { from, client, number, .. } => Some(Numbered(from, client, number)),
        _ => None,
    }
}

fn changed_group(command: &Command) -> Option<ConversationId> {
    match *command {
        Command::AddMember { group, .. }
        | Command::RemoveMember { group, .. }
        | Command::DeleteGroup { group, .. } => Some(group),
        _ => None,
    }
}

/// A little less than the front's own patience, so that a proposal that was never sent is not answered with "unknown".
const PATIENCE: Duration = Duration::from_millis(4400);
const PATIENCE_AFTER_LOSS: Duration = Duration::from_millis(400);
/// The most bytes of proposals without an outcome: of the front, and of one connection.
const BYTES_MAX: usize = 32 * 1024 * 1024;
const LANE_BYTES_MAX: usize = 4 * 1024 * 1024;
