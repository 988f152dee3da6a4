//! The connection from a front (a client-facing agent) to one shard. It tracks which member (replica) of the
//! shard is in use, and holds the records that were received but not yet applied.
//!
//! The module `service::shards` explains the terms *front*, *view*, *directory* and *copy*.
//!
//! The front probes all members on each tick. A member replies only if it reaches a majority and is up to
//! date, so the probes serve both to select a member and as read barriers. Requests without a reply are
//! resent on the next tick.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Dest, Outbox, Peer, Port, WireError};

use super::wire::{Request, ShardMessage};
use crate::service::change::FEATURE_LEVEL;
use crate::service::state::Receipt;
use crate::service::{Command, ConversationId, MessengerMessage, ReadRequest, Record, ShardCommand, State};

#[derive(Debug)]
pub(super) struct Feed {
    life: u64,
    shard: usize,
    /// The routes to the shard's members, by rank. Lower ranks are preferred.
    pub(super) routes: SortedMap<usize, String>,
    /// The members that have answered a probe, each with its rank and the time of its last reply.
    members: SortedMap<Peer, (usize, Time)>,
    /// The feature level that each member of the directory has reported.
    pub(super) levels: SortedMap<Peer, u8>,
    current: Option<Peer>,
    pub(super) stage: Stage,
    attempt: u64,
    /// The position up to which the view has applied this shard's records. `inbox` holds the next records.
    pub(super) position: u64,
    pub(super) inbox: VecDeque<(Record, Receipt)>,
    /// The last probe round that the view has caught up with. `rounds` holds the later rounds, each with the
    /// log position that the shard reported.
    round: u64,
    rounds: VecDeque<(u64, u64)>,
    /// Pending reads by token, each with the time at which it was sent.
    reads: SortedMap<u64, (ReadRequest, Option<Time>)>,
    /// The conversations with a pending copy update, meaning one that was proposed since the last tick and is
    /// not applied yet.
    pub(super) copying: SortedSet<ConversationId>,
}

#[derive(Debug)]
pub(super) enum Stage {
    /// Downloading the summary (the shard's state without messages). Also holds the time at which the last
    /// part arrived.
    Loading(Download, Time),
    /// The summary is complete, but cannot be merged until the view has reached this version of the
    /// directory.
    Loaded(Box<State>, u64),
    Following,
}

#[derive(Debug, Default)]
pub(super) struct Download {
    state: Box<State>,
    /// The number of bytes received. `rest` holds the last of them, which are not a whole row yet.
    offset: usize,
    rest: Bytes,
}

impl Feed {
    pub(super) fn new(life: u64, shard: usize) -> Self {
        Self {
            life,
            shard,
            routes: SortedMap::new(),
            members: SortedMap::new(),
            levels: SortedMap::new(),
            current: None,
            stage: Stage::Loading(Download::default(), Time::ZERO),
            attempt: 0,
            position: 0,
            inbox: VecDeque::new(),
            round: 0,
            rounds: VecDeque::new(),
            reads: SortedMap::new(),
            copying: SortedSet::new(),
        }
    }

    /// Starts over with a new summary.
    pub(super) fn reload(&mut self, now: Time) {
        (self.stage, self.position) = (Stage::Loading(Download::default(), now), 0);
        self.attempt += 1;
        self.inbox.clear();
        self.reads.clear();
    }

    pub(super) fn has_member(&self) -> bool {
        self.current.is_some()
    }

    /// Whether any member has answered a probe recently.
    pub(super) fn answers(&self, now: Time) -> bool {
        self.members.values().any(|(_, at)| now <= *at + LAG_MAX)
    }

    pub(super) fn is_following(&self) -> bool {
        matches!(self.stage, Stage::Following)
    }

    pub(super) fn probe(&self, round: u64, out: &mut Outbox<MessengerMessage>) {
        for (&rank, route) in &self.routes {
            self.send_to(route.clone(), Request::Probe { round, rank }, out);
        }
    }

    pub(super) fn ask_level(&self, out: &mut Outbox<MessengerMessage>) {
        for route in self.routes.values() {
            self.send_to(route.clone(), Request::Level { supported: FEATURE_LEVEL }, out);
        }
    }

    /// The shard's feature level: the lowest level that any member has reported. It is 1 until a majority of
    /// the members have responded, because a member that has just started may not know of an older front yet,
    /// and so may report too high a level.
    pub(super) fn level(&self) -> u8 {
        let lowest = self.members.keys().map(|member| self.levels.get(member).copied().unwrap_or(1)).min();
        lowest.filter(|_| self.members.len() > self.routes.len() / 2).unwrap_or(1)
    }

    pub(super) fn on_probed(&mut self, now: Time, (member, rank): (Peer, usize), round: u64, position: u64) {
        self.members.insert(member, (rank, now));
        if round > self.rounds.back().map_or(self.round, |(last, _)| *last) {
            self.rounds.truncate(ROUNDS_MAX - 1);
            self.rounds.push_back((round, position));
        }
    }

    /// The latest probe round that the view has caught up with: the view has everything that was committed
    /// before that round.
    pub(super) fn round_reached(&mut self) -> u64 {
        while let Some(&(round, _)) = self.rounds.front().filter(|(_, position)| *position <= self.position) {
            self.round = round;
            self.rounds.pop_front();
        }
        self.round
    }

    /// Forgets a member. Returns whether it is the one in use.
    pub(super) fn link_down(&mut self, member: Peer) -> bool {
        self.members.remove(&member);
        self.current == Some(member)
    }

    /// Selects the member to use, and returns whether the choice changed. A working member is replaced by one
    /// of lower rank only while no proposal is in flight (`is_idle`), because a later proposal through the
    /// new member could overtake the one in flight.
    pub(super) fn choose(&mut self, now: Time, is_idle: bool) -> bool {
        let latest = self.members.values().map(|(_, at)| *at).max().unwrap_or(now);
        self.members.retain(|_, (_, at)| latest <= *at + LAG_MAX);
        let best = self.members.iter().min_by_key(|(_, (rank, _))| *rank).map(|(member, _)| *member);
        let works = self.current.is_some_and(|member| self.members.contains_key(&member));
        if best == self.current || (works && !(is_idle && self.is_following())) {
            return false;
        }
        self.current = best;
        self.reads.values_mut().for_each(|(_, sent_at)| *sent_at = None);
        self.copying.clear();
        if let Stage::Loading(..) = self.stage {
            self.reload(now);
        }
        true
    }

    /// Expires overdue requests so that they are resent. `is_wanted` says whether a read is still needed.
    pub(super) fn tick(&mut self, now: Time, is_wanted: impl Fn(u64) -> bool) {
        self.copying.clear();
        self.reads.retain(|token, (_, sent_at)| {
            sent_at.take_if(|at| *at + LAG_MAX < now);
            is_wanted(*token)
        });
        // Start over if the download has stalled: the member may have restarted, and then no longer has this
        // summary.
        if matches!(&self.stage, Stage::Loading(it, at) if it.offset > 0 && *at + SUMMARY_TIMEOUT < now) {
            self.reload(now);
        }
    }

    /// Requests the next summary part or the next records, unless received data is still waiting to be
    /// applied.
    pub(super) fn ask(&self, out: &mut Outbox<MessengerMessage>) {
        match &self.stage {
            Stage::Loading(download, _) => {
                self.send(Request::Summary { attempt: self.attempt, offset: download.offset }, out);
            }
            Stage::Following if self.inbox.is_empty() => {
                self.send(Request::Fetch { after: self.position }, out);
            }
            Stage::Following | Stage::Loaded(..) => {}
        }
    }

    pub(super) fn on_summary(
        &mut self,
        now: Time,
        place: (u64, usize),
        (part, is_last): (&[u8], bool),
        out: &mut Outbox<MessengerMessage>,
    ) -> Result<(), WireError> {
        let Stage::Loading(download, at) = &mut self.stage else { return Ok(()) };
        if place != (self.attempt, download.offset) {
            return Ok(());
        }
        download.offset += part.len();
        download.rest = download.state.restore_summary([&download.rest, part].concat().into(), is_last)?;
        *at = now;
        if is_last {
            let state = std::mem::take(&mut download.state);
            let version = state.newest_copy();
            self.stage = Stage::Loaded(state, version);
        }
        self.ask(out);
        Ok(())
    }

    /// Whether the records after this position are the ones needed next.
    pub(super) fn needs(&self, after: u64) -> bool {
        self.is_following() && self.inbox.is_empty() && after == self.position
    }

    pub(super) fn on_records(&mut self, after: u64, records: &[(Bytes, Receipt)]) -> Result<(), WireError> {
        if self.needs(after) {
            for (record, receipt) in records {
                self.inbox.push_back((Record::decode(record)?, *receipt));
            }
        }
        Ok(())
    }

    pub(super) fn propose(&self, record: &Record, out: &mut Outbox<MessengerMessage>) {
        self.send(Request::Propose { record: record.encode().into() }, out);
    }

    /// Proposes a command that no client is waiting for.
    pub(super) fn propose_own(&self, command: ShardCommand, out: &mut Outbox<MessengerMessage>) {
        self.propose(&Record { life: 0, number: 0, at_ms: 0, change: Command::Shard(command).into() }, out);
    }

    /// Proposes updates for the first few copies that lag behind the directory.
    pub(super) fn update_copies(&mut self, view: &State, out: &mut Outbox<MessengerMessage>) {
        for id in view.stale_copies(self.shard).take(COPIES_IN_FLIGHT_MAX) {
            if self.copying.insert(id)
                && let Some(command) = view.copy_command(id)
            {
                self.propose_own(command, out);
            }
        }
    }

    pub(super) fn add_read(&mut self, token: u64, wanted: ReadRequest) {
        self.reads.insert(token, (wanted, None));
    }

    pub(super) fn end_read(&mut self, token: u64) {
        self.reads.remove(&token);
    }

    /// Sends the oldest reads, unless they are already in flight.
    pub(super) fn send_reads(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        let mut reads = std::mem::take(&mut self.reads);
        for (&token, (wanted, sent_at)) in reads.iter_mut().take(READS_IN_FLIGHT_MAX) {
            if sent_at.is_none() {
                *sent_at = Some(now);
                self.send(Request::Read { token, position: self.position, wanted: *wanted }, out);
            }
        }
        self.reads = reads;
    }

    fn send(&self, request: Request, out: &mut Outbox<MessengerMessage>) {
        if let Some(member) = self.current {
            self.send_to((member, PORT), request, out);
        }
    }

    fn send_to(&self, to: impl Into<Dest>, request: Request, out: &mut Outbox<MessengerMessage>) {
        out.send(
            to,
            MessengerMessage::Shard(ShardMessage::Request { life: self.life, shard: self.shard, request }),
        );
    }
}

const PORT: Port = Port(1);
/// A member is not used if its last reply is older than another member's by more than this.
const LAG_MAX: Duration = Duration::from_millis(1200);
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(5);
const ROUNDS_MAX: usize = 16;
const COPIES_IN_FLIGHT_MAX: usize = 128;
/// The limit is low because each reply can be 1 MiB, and all replies must fit into a link's queue.
const READS_IN_FLIGHT_MAX: usize = 8;
