//! Direct communication between members.
//!
//! - Each member reports its log ID and its position, which is the last message that it has applied. This
//!   lets a member with an empty disk tell a lost stream from one that never existed.
//! - If the stream has dropped messages that a member needs, the member fetches them from a peer: as entries,
//!   or as a snapshot if the peer has compacted them. The member requests the next chunk only when the
//!   previous one is on disk.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Fixed, Reader, encoded};
use ovid_agent::time::Time;
use ovid_agent::{Applied, Entry, Index, Port, Read, Row, Wire, WireError};

use super::disk::{message_after, state_of};
use super::{JetStream, Phase, Problem};
use crate::replicated::{LogOutput, MemberId};

/// A message between members. A response carries the `id` of its request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Message {
    /// The sender's log ID (0 if it has no log) and the last message that it has applied.
    Position {
        log: u64,
        position: Index,
    },
    /// Announces a new member list.
    Members {
        names: Vec<String>,
    },
    /// Requests the entries starting at `from`.
    Fetch {
        id: u64,
        from: Index,
    },
    /// The records of consecutive entries.
    Entries {
        id: u64,
        records: Vec<Bytes>,
    },
    /// A chunk of the sender's snapshot. In the final chunk, `last` holds the snapshot's metadata.
    Rows {
        id: u64,
        part: u64,
        rows: Vec<Row>,
        last: Option<Applied>,
    },
    FetchRows {
        id: u64,
        part: u64,
    },
}

// The built-in Raft uses none of these tags, so a Raft member and a JetStream member cannot misinterpret each
// other.
encoded! {
    enum Message {
        200 "position" => Position { log as Fixed, position },
        201 "fetch" => Fetch { id as Fixed, from },
        202 "entries" => Entries { id as Fixed, records },
        203 "rows" => Rows { id as Fixed, part, rows, last },
        204 "fetch-rows" => FetchRows { id as Fixed, part },
        205 "members" => Members { names },
    }
}

impl Wire for Message {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.put(bytes);
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        Reader::copying(bytes).read_all()
    }

    fn kind(&self) -> &'static str {
        self.kind_name()
    }
}

#[derive(Debug, Default)]
pub(super) struct Peers {
    /// The names of all members.
    pub(super) members: Vec<String>,
    /// The connected peers, with the log ID and position that each has reported.
    up: BTreeMap<MemberId, Option<(u64, Index)>>,
    broadcast_at: Time,
    fetching: Option<Fetching>,
    serving: BTreeMap<MemberId, Serving>,
}

#[derive(Debug)]
struct Fetching {
    source: MemberId,
    id: u64,
    /// The sequence number of the last message to fetch.
    upto: Index,
    /// The number of the next snapshot chunk.
    part: u64,
    /// The deadline of the outstanding request, or `None` while the member waits for its disk before it sends
    /// the next request.
    until: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
struct Serving {
    id: u64,
    from: Index,
    /// The token of the snapshot read, if a snapshot is being sent.
    token: Option<u64>,
    until: Time,
}

impl Peers {
    pub(super) fn new(members: Vec<String>) -> Self {
        Self { members, ..Self::default() }
    }

    pub(super) fn is_up(&self, id: MemberId) -> bool {
        self.up.contains_key(&id)
    }

    pub(super) fn is_fetching(&self) -> bool {
        self.fetching.is_some()
    }
}

/// Exchanging positions.
impl JetStream {
    pub(super) fn member_up(&mut self, id: MemberId) {
        self.peers.up.insert(id, None);
        self.broadcast_position();
    }

    pub(super) fn member_down(&mut self, id: MemberId) {
        self.peers.up.remove(&id);
        self.peers.fetching.take_if(|fetching| fetching.source == id);
        self.end_serving(|member, _| member == id);
    }

    pub(super) fn broadcast_position(&mut self) {
        self.peers.broadcast_at = self.clock + POSITION_INTERVAL;
        // A member does not know whether it has a log until it has read its disk.
        for id in self.peers.up.keys().filter(|_| self.phase == Phase::Running) {
            self.out.push(LogOutput::Send(
                *id,
                Message::Position { log: self.state.log, position: self.state.position },
            ));
        }
    }

    /// Sends the member list to the connected peers. Members that are not connected read the list from their
    /// configuration at startup.
    pub(super) fn announce_members(&mut self, names: Vec<String>) {
        for id in self.peers.up.keys() {
            self.out.push(LogOutput::Send(*id, Message::Members { names: names.clone() }));
        }
        self.peers.members = names;
    }

    pub(super) fn tick_peers(&mut self) {
        let clock = self.clock;
        if self.peers.broadcast_at <= clock {
            self.broadcast_position();
        }
        self.peers.fetching.take_if(|fetching| fetching.until.is_some_and(|until| until <= clock));
        self.end_serving(|_, serving| serving.until <= clock);
    }

    pub(super) fn on_message(&mut self, member: MemberId, message: Message) {
        match message {
            Message::Position { log, position } => drop(self.peers.up.insert(member, Some((log, position)))),
            Message::Members { names } => self.peers.members = names,
            _ if self.phase != Phase::Running => {}
            Message::Fetch { id, from } => {
                self.end_serving(|other, _| other == member);
                if (Index(1)..=self.state.position).contains(&from) {
                    self.peers.serving.insert(
                        member,
                        Serving { id, from, token: None, until: self.clock + REQUEST_TIMEOUT },
                    );
                    self.read_entries(from, self.state.position);
                }
            }
            Message::FetchRows { id, part } => {
                if let Some(serving) = self.peers.serving.get_mut(&member).filter(|serving| serving.id == id)
                    && let Some(token) = serving.token
                {
                    serving.until = self.clock + REQUEST_TIMEOUT;
                    self.read_rows(token, part);
                }
            }
            Message::Entries { id, records } => self.on_entries(id, &records),
            Message::Rows { id, part, rows, last } => self.on_rows(id, part, rows, last),
        }
    }

    /// Returns the positions of the peers that share this member's log. If this member has no log yet,
    /// includes every peer that has one.
    pub(super) fn positions(&self) -> impl Iterator<Item = (MemberId, Index)> {
        self.peers.up.iter().filter_map(|(id, reported)| {
            let (log, position) = (*reported)?;
            (log != 0 && [0, log].contains(&self.state.log)).then_some((*id, position))
        })
    }

    /// Returns the highest position that any member is known to have applied.
    pub(super) fn furthest_position(&self) -> Index {
        self.positions().map(|(_, position)| position).fold(self.state.position, Index::max)
    }

    /// Checks whether this member may join the log that the stream contains, or bootstrap a log if the stream
    /// contains none. As with the built-in Raft, bootstrapping requires all members to report that they have
    /// no log. After `BOOTSTRAP_WAIT`, a majority is enough.
    pub(super) fn check_log_with_peers(&self) -> Result<(), Problem> {
        let logs = || self.peers.up.values().flatten().map(|(log, _)| *log);
        let same = logs().filter(|log| *log == self.state.log).count();
        let different = logs().filter(|log| ![0, self.state.log].contains(log)).count();
        let is_new = self.state.log == 0;
        if different > if is_new { 0 } else { same } {
            return Err(self.data_loss("does not contain the log that the other members use"));
        }
        let all = self.peers.members.len();
        let needed = if self.clock < Time::ZERO + BOOTSTRAP_WAIT { all } else { all / 2 + 1 };
        if is_new && same + 1 < needed {
            return Err(Problem::Transient(
                "the log cannot start until its other members are running".to_owned(),
            ));
        }
        Ok(())
    }
}

/// Fetching from a peer.
impl JetStream {
    /// Starts fetching the messages up to `upto`. Returns `false` if no connected peer has any of them.
    pub(super) fn fetch(&mut self, upto: Index) -> bool {
        let ahead: Vec<_> =
            self.positions().filter(|(_, position)| *position > self.state.position).collect();
        let Some(&(source, position)) = self.rng.pick(&ahead) else { return false };
        self.peers.fetching =
            Some(Fetching { source, id: 0, upto: upto.min(position), part: 0, until: None });
        self.continue_fetching();
        true
    }

    pub(super) fn continue_fetching(&mut self) {
        let is_due = |fetching: &&mut Fetching| fetching.until.is_none() && self.disk.is_synced();
        let Some(fetching) = self.peers.fetching.as_mut().filter(is_due) else { return };
        fetching.until = Some(self.clock + REQUEST_TIMEOUT);
        let request = if fetching.part == 0 {
            fetching.id = self.rng.number();
            Message::Fetch { id: fetching.id, from: Index(self.state.position.0 + 1) }
        } else {
            Message::FetchRows { id: fetching.id, part: fetching.part }
        };
        self.out.push(LogOutput::Send(fetching.source, request));
    }

    /// Removes and returns the outstanding fetch if it matches the response's `id` and `part`.
    fn take_fetching(&mut self, id: u64, part: u64) -> Option<Fetching> {
        self.peers
            .fetching
            .take_if(|fetching| (fetching.id, fetching.part) == (id, part) && fetching.until.is_some())
    }

    fn on_entries(&mut self, id: u64, records: &[Bytes]) {
        let Some(fetching) = self.take_fetching(id, 0) else { return };
        for record in records {
            let Some(message) = message_after(&self.state, record) else {
                let what = "its records differ from those of another member: decide which member has the wrong log, and move that member's folder away";
                return self.report(Problem::Permanent(what.to_owned()));
            };
            self.append(&message);
            if self.phase != Phase::Running {
                return;
            }
            self.counters.fetched += 1;
            self.problem = None;
        }
        if !records.is_empty() && self.state.position < fetching.upto {
            self.peers.fetching = Some(Fetching { until: None, ..fetching });
        }
    }

    fn on_rows(&mut self, id: u64, part: u64, rows: Vec<Row>, last: Option<Applied>) {
        let Some(fetching) = self.take_fetching(id, part) else { return };
        self.counters.fetched += 1;
        self.problem = None;
        self.receive_rows(part, rows);
        let Some(applied) = last else {
            self.peers.fetching = Some(Fetching { part: part + 1, until: None, ..fetching });
            return;
        };
        match state_of(&applied) {
            Ok(state) if state.position == applied.index && state.position > self.state.position => {
                self.install(applied, state);
            }
            _ => self.report(Problem::Transient(
                "the snapshot received from another member cannot be used".to_owned(),
            )),
        }
    }
}

/// Serving a peer's fetch.
impl JetStream {
    pub(super) fn send_entries(&mut self, from: Index, entries: &[Entry]) {
        for (member, serving) in self.peers.serving.clone() {
            if serving.from != from || serving.token.is_some() {
                continue;
            }
            if entries.is_empty() && self.disk.kept >= from {
                let token = self.disk.new_token();
                self.peers.serving.insert(member, Serving { token: Some(token), ..serving });
                self.read_rows(token, 0);
            } else {
                self.peers.serving.remove(&member);
                let records = entries.iter().map(|entry| entry.record.clone()).collect();
                self.out.push(LogOutput::Send(member, Message::Entries { id: serving.id, records }));
            }
        }
    }

    pub(super) fn send_rows(&mut self, token: u64, part: u64, rows: Vec<Row>, last: Option<Applied>) {
        let reader = self.peers.serving.iter().find(|(_, serving)| serving.token == Some(token));
        let Some((&member, &Serving { id, .. })) = reader else { return };
        if last.is_some() {
            self.end_serving(|other, _| other == member);
        }
        self.out.push(LogOutput::Send(member, Message::Rows { id, part, rows, last }));
    }

    pub(super) fn end_all_serving(&mut self) {
        self.end_serving(|_, _| true);
    }

    fn end_serving(&mut self, ends: impl Fn(MemberId, &Serving) -> bool) {
        self.peers.serving.retain(|member, serving| {
            let ends = ends(*member, serving);
            if let Some(token) = serving.token.filter(|_| ends) {
                self.out.push(LogOutput::Read(Read::EndRows { token }));
            }
            !ends
        });
    }
}

const POSITION_INTERVAL: Duration = Duration::from_millis(500);
const BOOTSTRAP_WAIT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
