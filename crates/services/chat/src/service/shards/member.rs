//! A member of one shard's replicated log. It has no clients of its own, and serves the requests of fronts
//! (the client-facing agents).
//!
//! The module `service::shards` explains the terms *front*, *view*, *directory* and *copy*.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use log::warn;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Configure, Index, Input, LogKeeper, Mistake, Outbox, Peer, Refusal, Row, Setup, log_throttle,
    unknown_data,
};

use super::wire::{Reply, Request, ShardMessage};
use crate::service::change::FEATURE_LEVEL;
use crate::service::full_disk::adds_data;
use crate::service::settings::{self, need_rows};
use crate::service::state::Receipt;
use crate::service::{
    ClusterKey, Command, Limits, MessengerMessage, ReadRequest, ReadResult, Record, State, is_log_metadata,
};

/// The agent `messenger/shard`.
#[derive(Debug)]
pub(crate) struct Member {
    shard: usize,
    /// The key and limits that this member proposes while it leads. Only the directory stores a key.
    key: ClusterKey,
    limits: Limits,
    leads: bool,
    /// The feature level of the log.
    level: u8,
    /// Whether the log lacks space for new data.
    is_disk_full: bool,
    state: State,
    /// The reason why the state is unusable, if it is.
    failure: Option<String>,
    /// The most recently applied records. The last one is at the state's current position.
    recent: VecDeque<(Bytes, Receipt)>,
    recent_bytes: usize,
    recent_bytes_max: usize,
    fronts: SortedMap<Peer, Follower>,
    /// Whether a barrier is outstanding. There is at most one, and it covers the probes that arrived before
    /// it was requested.
    awaits_barrier: bool,
    /// Outstanding range scans, each with its front, that front's incarnation, the front's token and the
    /// request.
    scans: SortedMap<u64, (Peer, u64, u64, ReadRequest)>,
    tokens: u64,
    flush_at: Option<Time>,
    tick_at: Time,
    posted: u64,
    /// The number of proposals from fronts that could not be decoded.
    not_understood: u64,
    halted: Option<String>,
}

/// A front's pending requests.
#[derive(Debug)]
struct Follower {
    life: u64,
    heard_at: Time,
    /// The feature level that the front supports.
    level: u8,
    /// The rank of this member among the front's routes. It is known once the front has sent a probe.
    rank: Option<usize>,
    /// The probe rounds covered by the current barrier and by the next one.
    probe: Option<u64>,
    next_probe: Option<u64>,
    fetch: Option<u64>,
    /// The summary that the front is downloading, with its attempt number and the time of its last request.
    summary: Option<(u64, Bytes, Time)>,
    /// The attempt and the offset of the part of a summary that the front waits for.
    wanted_part: Option<(u64, usize)>,
}

impl Follower {
    /// Notes that a front has sent a request, and returns its entry. A restarted front gets a new entry.
    fn note_request(fronts: &mut SortedMap<Peer, Self>, now: Time, (peer, life): (Peer, u64)) -> &mut Self {
        let new = || Self {
            life,
            heard_at: now,
            level: 1,
            rank: None,
            probe: None,
            next_probe: None,
            fetch: None,
            summary: None,
            wanted_part: None,
        };
        let front = fronts.entry(peer).or_insert_with(new);
        if front.life != life {
            *front = new();
        }
        front.heard_at = now;
        front
    }
}

impl Configure for Member {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        need_rows(setup)?;
        let limits = settings::limits(setup)?;
        if limits.members_max > MEMBERS_LIMIT {
            let what = format!("members_max: expected at most {MEMBERS_LIMIT} in a chat with shards");
            return Err(Mistake::in_attr("limits", what));
        }
        Ok(Self {
            shard: setup.shard() as usize,
            key: ClusterKey::new(setup.secret()),
            limits,
            leads: setup.log() == LogKeeper::Disk,
            level: FEATURE_LEVEL,
            is_disk_full: false,
            state: State::new(),
            failure: None,
            recent: VecDeque::new(),
            recent_bytes: 0,
            recent_bytes_max: RECENT_BYTES_MAX,
            fronts: SortedMap::new(),
            awaits_barrier: false,
            scans: SortedMap::new(),
            tokens: 0,
            flush_at: None,
            tick_at: Time::ZERO,
            posted: 0,
            not_understood: 0,
            halted: None,
        })
    }
}

impl Agent for Member {
    type Msg = MessengerMessage;

    fn handle(&mut self, now: Time, input: Input<'_, MessengerMessage>, out: &mut Outbox<MessengerMessage>) {
        match input {
            Input::Restore { rows, first, last } => self.restore(rows, first, last.is_some()),
            Input::StoreFailed { why } => self.failure = Some(why.to_owned()),
            Input::Committed { index, record } if !is_log_metadata(record) => self.apply(now, index, record),
            Input::Leads { leads } => {
                self.leads = leads;
                self.tick(now, out);
            }
            Input::Timeout => {
                if self.tick_at <= now {
                    self.tick(now, out);
                }
                self.flush(out);
                self.send_summaries(now, out);
            }
            Input::Message {
                from,
                message: MessengerMessage::Shard(ShardMessage::Request { life, shard, request }),
                ..
            } if shard == self.shard && self.failure.is_none() => {
                self.on_request(now, (from, life), request, out);
            }
            Input::Barrier { .. } => self.on_barrier(now, out),
            Input::Looked { looked } => {
                if let Some((front, life, token, wanted)) = self.scans.remove(&looked.token) {
                    let messages = self.state.finish_read(&wanted, &looked.rows);
                    reply(self.shard, (front, life), Reply::Read { token, messages }, out);
                }
            }
            Input::NotCommitted { record, why: Refusal::Busy } => {
                if let Ok(Record { life, number, .. }) = Record::decode(record)
                    && let Some((front, _)) = self.fronts.iter().find(|(_, front)| front.life == life)
                {
                    reply(self.shard, (*front, life), Reply::Busy { number }, out);
                }
            }
            Input::Commands { commands } => commands.obey(out, |_, _| {
                Some("error usage a shard member accepts only the commands that `log help` lists".to_owned())
            }),
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.flush_at.or(Some(self.tick_at))
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        self.is_disk_full = space.is_full;
    }

    fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    fn feature_level(&self) -> u8 {
        FEATURE_LEVEL
    }

    fn set_feature_level(&mut self, level: u8) {
        self.level = level;
    }

    fn state_digest(&self, from: &[u8]) -> Option<ovid_agent::StateDigest> {
        Some(self.state.digest(from))
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.state.take_rows()
    }

    fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        self.state.take_some_rows(rows)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let own = [("posted", self.posted), ("records_not_understood", self.not_understood)];
        own.into_iter().chain(self.state.counters()).collect()
    }

    fn about(&self) -> Option<String> {
        self.failure.as_ref().map(|why| format!("cannot serve requests: {why}"))
    }
}

impl Member {
    /// Sets how many bytes of recent records are kept for lagging fronts.
    pub(crate) fn with_recent_bytes_max(self, recent_bytes_max: usize) -> Self {
        Self { recent_bytes_max, ..self }
    }

    fn restore(&mut self, rows: &[Row], first: bool, last: bool) {
        if first {
            (self.failure, self.recent_bytes) = (None, 0);
            self.recent.clear();
            self.scans.clear();
        }
        if let Err(error) = self.state.restore(rows, first, last) {
            self.halted = Some(unknown_data::error(format_args!("the stored rows ({error})")));
        }
    }

    fn apply(&mut self, now: Time, index: Index, record: &[u8]) {
        let Record { at_ms, change, .. } = match Record::decode(record) {
            Ok(record) => record,
            Err(error) => {
                self.halted = Some(unknown_data::error(format_args!("record {index} ({error})")));
                return;
            }
        };
        let key = change.key();
        let outcome = self.state.apply_change(at_ms, change);
        let receipt = self.state.receipt(key, &outcome);
        self.posted += u64::from(matches!(receipt, Receipt::Posted { .. }));
        self.recent.push_back((Bytes::copy_from_slice(record), receipt));
        self.recent_bytes += record.len() + RECORD_OVERHEAD_BYTES;
        while self.recent_bytes > self.recent_bytes_max
            && let Some((oldest, _)) = self.recent.pop_front()
        {
            self.recent_bytes -= oldest.len() + RECORD_OVERHEAD_BYTES;
        }
        self.flush_at = Some(now);
    }

    /// Forgets silent fronts and, on the leader, proposes any settings that the log lacks.
    fn tick(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        self.tick_at = now + TICK;
        self.fronts.retain(|_, front| {
            front.summary.take_if(|(_, _, asked_at)| *asked_at + FRONT_TIMEOUT < now);
            now <= front.heard_at + FRONT_TIMEOUT
        });
        if !self.leads || self.failure.is_some() {
            return;
        }
        let mut propose = |command| out.propose(Record::new(0, 0, 0, command).encode());
        if *self.state.limits() != self.limits {
            propose(Command::Limits { limits: self.limits });
        }
        if self.shard == 0 && self.state.key().is_none() {
            propose(Command::Key { key: self.key.clone() });
        }
    }

    fn on_request(
        &mut self,
        now: Time,
        from: (Peer, u64),
        request: Request,
        out: &mut Outbox<MessengerMessage>,
    ) {
        let (peer, life) = from;
        let front = Follower::note_request(&mut self.fronts, now, from);
        match request {
            Request::Probe { round, rank } => {
                (front.rank, front.next_probe) = (Some(rank), Some(round));
                self.ask_barrier(out);
            }
            Request::Level { supported } => {
                front.level = supported;
                let level = self.fronts.values().map(|front| front.level).fold(self.level, u8::min);
                reply(self.shard, from, Reply::Level { level }, out);
            }
            Request::Propose { record } => match Record::decode(&record) {
                Ok(Record { number, .. }) if self.is_disk_full && adds_data(&record).is_some() => {
                    reply(self.shard, (peer, life), Reply::Full { number }, out);
                    reply(self.shard, (peer, life), Reply::Busy { number }, out);
                }
                Ok(_) => out.propose(record.into()),
                // Drop an undecodable record, which may come from a newer front. If it were committed, it
                // would halt every member that runs this version.
                Err(error) if log_throttle::should_log(&mut self.not_understood) => {
                    warn!(
                        "messenger: dropped another server's proposal, upgrade this server why=\"{error}\""
                    );
                }
                Err(_) => {}
            },
            Request::Fetch { after } => {
                (front.fetch, front.summary) = (Some(after), None);
                self.flush_at = Some(now);
            }
            // The directory sends no summary until it has recorded that the chat is sharded, because a view
            // cannot apply records from before that point.
            Request::Summary { .. } if self.shard == 0 && self.state.shards().is_none() => {}
            Request::Summary { attempt, offset } => {
                front.wanted_part = Some((attempt, offset));
                self.flush_at = Some(now);
            }
            Request::Read { position, .. }
                if position > self.state.position() || self.scans.len() >= SCANS_MAX => {}
            Request::Read { token, wanted, .. } => {
                self.tokens += 1;
                match self.state.read(self.tokens, &wanted) {
                    ReadResult::Messages(messages) => {
                        reply(self.shard, from, Reply::Read { token, messages }, out);
                    }
                    ReadResult::Look { look, wanted } => {
                        self.scans.insert(self.tokens, (peer, life, token, wanted));
                        out.look(look);
                    }
                }
            }
        }
    }

    /// Sends each waiting front one part of its summary. A front in the same box would otherwise fetch all
    /// parts in one turn.
    fn send_summaries(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        let mut current = None;
        for (peer, front) in &mut self.fronts {
            let Some((attempt, offset)) = front.wanted_part.take() else { continue };
            let summary = match front.summary.take() {
                Some((known, summary, _)) if known == attempt => summary,
                _ if offset == 0 => current.get_or_insert_with(|| self.state.summary()).clone(),
                _ => continue,
            };
            let end = summary.len().min(offset.saturating_add(SUMMARY_PART_BYTES));
            let (bytes, is_last) = (summary.slice(offset.min(end)..end), end == summary.len());
            front.summary = Some((attempt, summary, now));
            reply(self.shard, (*peer, front.life), Reply::Summary { attempt, offset, bytes, is_last }, out);
        }
    }

    fn ask_barrier(&mut self, out: &mut Outbox<MessengerMessage>) {
        if !self.awaits_barrier && self.fronts.values().any(|front| front.next_probe.is_some()) {
            self.awaits_barrier = true;
            for front in self.fronts.values_mut() {
                front.probe = front.next_probe.take();
            }
            out.barrier(0);
        }
    }

    fn on_barrier(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        self.awaits_barrier = false;
        let (position, shards) = (self.state.position(), self.state.shards().unwrap_or_default());
        let writer = self.archiver(now);
        for (peer, front) in &mut self.fronts {
            if let Some((round, rank)) = front.probe.take().zip(front.rank).filter(|_| self.failure.is_none())
            {
                let archives = writer.map(|writer| writer == *peer);
                let probed = Reply::Probed { round, rank, position, shards, archives };
                reply(self.shard, (*peer, front.life), probed, out);
            }
        }
        self.ask_barrier(out);
    }

    /// The front that should write the archive: the nearest live one, meaning the one for which this member
    /// has the lowest rank. `None` unless this member is the directory's leader.
    fn archiver(&self, now: Time) -> Option<Peer> {
        let alive = self.fronts.iter().filter(|(_, front)| now <= front.heard_at + ARCHIVER_LEASE);
        let nearest = alive.filter_map(|(peer, front)| Some((front.rank?, *peer))).min();
        nearest.map(|(_, peer)| peer).filter(|_| self.leads && self.shard == 0)
    }

    /// Sends new records to the fronts that are waiting for them.
    fn flush(&mut self, out: &mut Outbox<MessengerMessage>) {
        self.flush_at = None;
        let position = self.state.position();
        for (peer, front) in &mut self.fronts {
            let Some(after) = front.fetch.take_if(|after| *after < position && self.failure.is_none()) else {
                continue;
            };
            let missing = usize::try_from(position - after).unwrap_or(usize::MAX);
            let answer = self.recent.len().checked_sub(missing).map_or(Reply::Gone { after }, |first| {
                let mut bytes = 0;
                let records = self.recent.range(first..).take_while(|(record, _)| {
                    let has_room = bytes < REPLY_BYTES;
                    bytes += record.len() + RECORD_OVERHEAD_BYTES;
                    has_room
                });
                Reply::Records { after, records: records.cloned().collect() }
            });
            reply(self.shard, (*peer, front.life), answer, out);
        }
    }
}

fn reply(shard: usize, (front, life): (Peer, u64), reply: Reply, out: &mut Outbox<MessengerMessage>) {
    out.send(front, MessengerMessage::Shard(ShardMessage::Reply { life, shard, reply }));
}

const TICK: Duration = Duration::from_secs(1);
/// A front that sends no request for this long is forgotten.
const FRONT_TIMEOUT: Duration = Duration::from_secs(30);
/// If the archiving front and the directory's leader exchange no message for this long, another front takes
/// over.
pub(super) const ARCHIVER_LEASE: Duration = Duration::from_secs(3);
/// The size of the buffer of recent records. A front that lags further behind must reload summaries.
const RECENT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The approximate memory overhead of a buffered record.
const RECORD_OVERHEAD_BYTES: usize = 96;
/// No more records are added to a reply once it reaches this size, so a reply can exceed it by at most one
/// record.
const REPLY_BYTES: usize = 1024 * 1024;
const SUMMARY_PART_BYTES: usize = 256 * 1024;
const SCANS_MAX: usize = 4096;
/// The highest allowed value of `members_max`, because a chat group's member list must fit into one record.
const MEMBERS_LIMIT: usize = 50_000;

#[cfg(test)]
mod tests {
    use ovid_agent::{Attrs, Port};

    use super::*;

    #[test]
    fn an_unknown_record_is_kept_out_of_the_log_and_halts_the_member_if_it_is_there() {
        let attrs: Attrs = serde_json::from_str("{}").expect("an object");
        let mut setup = Setup::new("m", &attrs, &[], 1).with_log(LogKeeper::Disk);
        let (mut member, mut out) = (Member::configure(&mut setup).expect("valid"), Outbox::default());
        let request = Request::Propose { record: Bytes::from_static(b"later") };
        let message = MessengerMessage::Shard(ShardMessage::Request { life: 1, shard: 0, request });
        member.handle(Time::ZERO, Input::Message { from: Peer(1), port: Port(1), message }, &mut out);
        assert!(out.is_empty() && member.halted().is_none());
        member.handle(Time::ZERO, Input::Committed { index: Index(4), record: b"later" }, &mut out);
        assert!(member.halted().is_some_and(|why| why.contains("record 4")));
    }
}
