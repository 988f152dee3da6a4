//! What members need from each other.
//!
//! - Each reports its log and its position. So a member with an empty disk does not take a lost stream for a new one.
//! - A member fetches the messages that the stream has dropped from another one: as entries, or as rows if those are compacted.
//!   It asks for one part at a time, when the last one is on its disk.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Fixed, Reader, encoded};
use ovid_agent::time::Time;
use ovid_agent::{Applied, Entry, Index, Port, Read, Row, Wire, WireError, Write};

use super::disk::{message_behind, state_of};
use super::{JetStream, Obstacle, Phase};
use crate::replicated::{LogOutput, MemberId};

/// A message between members. `id` is the same in a request and its answers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Message {
    /// The number of the sender's log, or 0, and the last message that it has applied.
    Position {
        log: u64,
        position: Index,
    },
    /// The names of all members have changed.
    Members {
        names: Vec<String>,
    },
    /// Asks for the entries from this one on.
    Fetch {
        id: u64,
        from: Index,
    },
    /// The records of consecutive entries.
    Entries {
        id: u64,
        records: Vec<Bytes>,
    },
    /// A part of the sender's rows. The last one says what they cover.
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

// Raft has none of these tags, so members with different engines do not misread each other.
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
    /// The other members that are up, with the log and the position that each has reported.
    up: BTreeMap<MemberId, Option<(u64, Index)>>,
    greet_at: Time,
    fetching: Option<Fetching>,
    serving: BTreeMap<MemberId, Serving>,
    tokens: u64,
}

#[derive(Debug)]
struct Fetching {
    source: MemberId,
    id: u64,
    /// The last message that the stream lacks.
    upto: Index,
    /// The next part of rows.
    part: u64,
    /// When the request is given up; `None` while the next request waits for the disk.
    until: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
struct Serving {
    id: u64,
    from: Index,
    /// The token of the reading, if rows are sent.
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

/// Positions.
impl JetStream {
    pub(super) fn member_up(&mut self, id: MemberId) {
        self.peers.up.insert(id, None);
        self.greet_all();
    }

    pub(super) fn member_down(&mut self, id: MemberId) {
        self.peers.up.remove(&id);
        self.peers.fetching.take_if(|fetching| fetching.source == id);
        self.end_serving(|member, _| member == id);
    }

    pub(super) fn greet_all(&mut self) {
        self.peers.greet_at = self.clock + GREETING_INTERVAL;
        // Before its disk is read, a member does not know whether it has a log.
        for id in self.peers.up.keys().filter(|_| self.phase == Phase::Running) {
            self.out.push(LogOutput::Send(
                *id,
                Message::Position { log: self.state.log, position: self.state.position },
            ));
        }
    }

    /// A member that is down finds the names in its configuration when it starts.
    pub(super) fn announce_members(&mut self, names: Vec<String>) {
        for id in self.peers.up.keys() {
            self.out.push(LogOutput::Send(*id, Message::Members { names: names.clone() }));
        }
        self.peers.members = names;
    }

    pub(super) fn tick_peers(&mut self) {
        let clock = self.clock;
        if self.peers.greet_at <= clock {
            self.greet_all();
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
                    self.peers
                        .serving
                        .insert(member, Serving { id, from, token: None, until: self.clock + ANSWER_LIMIT });
                    self.read_entries(from, self.state.position);
                }
            }
            Message::FetchRows { id, part } => {
                if let Some(serving) = self.peers.serving.get_mut(&member).filter(|serving| serving.id == id)
                    && let Some(token) = serving.token
                {
                    serving.until = self.clock + ANSWER_LIMIT;
                    self.read_rows(token, part);
                }
            }
            Message::Entries { id, records } => self.on_entries(id, &records),
            Message::Rows { id, part, rows, last } => self.on_rows(id, part, rows, last),
        }
    }

    /// The positions of the other members of this log, or of any log if this member has none.
    fn positions(&self) -> impl Iterator<Item = (MemberId, Index)> {
        self.peers.up.iter().filter_map(|(id, reported)| {
            let (log, position) = (*reported)?;
            (log != 0 && [0, log].contains(&self.state.log)).then_some((*id, position))
        })
    }

    /// The last message that some member is known to have applied.
    pub(super) fn furthest_position(&self) -> Index {
        self.positions().map(|(_, position)| position).fold(self.state.position, Index::max)
    }

    /// Whether this member may join the log that it has read, or begin one if it has read none. As with Raft, a log begins when
    /// all members are known to have none, or after a while a majority.
    pub(super) fn check_log_with_peers(&self) -> Result<(), Obstacle> {
        let logs = || self.peers.up.values().flatten().map(|(log, _)| *log);
        let same = logs().filter(|log| *log == self.state.log).count();
        let different = logs().filter(|log| ![0, self.state.log].contains(log)).count();
        let is_new = self.state.log == 0;
        if different > if is_new { 0 } else { same } {
            return Err(self.loss("does not have the log of the other members"));
        }
        let all = self.peers.members.len();
        let needed = if self.clock < Time::ZERO + FOUNDING_WAIT { all } else { all / 2 + 1 };
        if is_new && same + 1 < needed {
            return Err(Obstacle::Outage("the log begins when its other members run".to_owned()));
        }
        Ok(())
    }
}

/// Fetching.
impl JetStream {
    /// Begins to fetch the messages up to this one. `false` if no member that is up has any of them.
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
        fetching.until = Some(self.clock + ANSWER_LIMIT);
        let request = if fetching.part == 0 {
            fetching.id = self.rng.number();
            Message::Fetch { id: fetching.id, from: Index(self.state.position.0 + 1) }
        } else {
            Message::FetchRows { id: fetching.id, part: fetching.part }
        };
        self.out.push(LogOutput::Send(fetching.source, request));
    }

    /// Takes the request that an answer belongs to.
    fn take_fetching(&mut self, id: u64, part: u64) -> Option<Fetching> {
        self.peers
            .fetching
            .take_if(|fetching| (fetching.id, fetching.part) == (id, part) && fetching.until.is_some())
    }

    fn on_entries(&mut self, id: u64, records: &[Bytes]) {
        let Some(fetching) = self.take_fetching(id, 0) else { return };
        for record in records {
            let Some(message) = message_behind(&self.state, record) else {
                let what =
                    "its records differ from those of another member: move the folder of the wrong one away";
                return self.report(Obstacle::Defect(what.to_owned()));
            };
            self.append(&message);
            if self.phase != Phase::Running {
                return;
            }
            self.counters.fetched += 1;
            self.obstacle = None;
        }
        if !records.is_empty() && self.state.position < fetching.upto {
            self.peers.fetching = Some(Fetching { until: None, ..fetching });
        }
    }

    fn on_rows(&mut self, id: u64, part: u64, rows: Vec<Row>, last: Option<Applied>) {
        let Some(fetching) = self.take_fetching(id, part) else { return };
        self.counters.fetched += 1;
        self.obstacle = None;
        self.write(Write::Receive { part, rows });
        let Some(applied) = last else {
            self.peers.fetching = Some(Fetching { part: part + 1, until: None, ..fetching });
            return;
        };
        match state_of(&applied) {
            Ok(state) if state.position == applied.index && state.position > self.state.position => {
                self.end_serving(|_, _| true);
                self.install(applied, state);
            }
            _ => self.report(Obstacle::Outage("the rows of another member cannot be used".to_owned())),
        }
    }
}

/// Serving.
impl JetStream {
    pub(super) fn send_entries(&mut self, from: Index, entries: &[Entry]) {
        for (member, serving) in self.peers.serving.clone() {
            if serving.from != from || serving.token.is_some() {
                continue;
            }
            if entries.is_empty() && self.disk.kept >= from {
                self.peers.tokens += 1;
                self.peers.serving.insert(member, Serving { token: Some(self.peers.tokens), ..serving });
                self.read_rows(self.peers.tokens, 0);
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

const GREETING_INTERVAL: Duration = Duration::from_millis(500);
const FOUNDING_WAIT: Duration = Duration::from_secs(10);
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
