//! Bayou: a playlist replicated on servers that are connected only intermittently. Every server accepts
//! writes at any time, and eventually all servers have the same writes in the same order.
//!
//! **How it works.**
//! - *Accepting.* A server gives each write an accept stamp from its logical clock. The write starts out
//!   tentative.
//! - *Anti-entropy.* Each server periodically sends its version vector to the servers it is connected to, and
//!   they reply with the writes that it lacks. Writes therefore also reach servers that have no connection to
//!   the server that accepted them.
//! - *Committing.* One server, the primary, commits every write it receives. The commit order is final and
//!   also spreads by anti-entropy. [`writes`] describes how tentative writes are reordered.
//! - *Sessions.* A client may use a different server for each request and still gets the session guarantees:
//!   see [`client`].
//! - *Retirement.* A retiring server accepts one last write, the retirement write. It stops once the primary
//!   has committed that write and another server has a copy of its whole write log. A retiring primary names
//!   its successor in the retirement write. The successor receives that write after all earlier commits, so
//!   there are never two primaries.
//!
//! **Durability.** Every change to a server's state is a record in its on-disk log, and takes effect only
//! once the record is durable. A server therefore never propagates a write that it could lose in a
//! crash.
//!
//! Sources: Terry, Theimer, Petersen, Demers, Spreitzer and Hauser, "Managing Update Conflicts in Bayou, a
//! Weakly Connected Replicated Storage System" (SOSP 1995); Petersen and others, "Flexible Update Propagation
//! for Weakly Consistent Replication" (SOSP 1997), for anti-entropy and retirement; Terry and others,
//! "Session Guarantees for Weakly Consistent Replicated Data" (PDIS 1994).
//!
//! Differences: writes have no dependency checks or merge procedures. Server ids are plain numbers that do
//! not encode the creation time, so version vectors keep their entries for retired servers.

pub mod client;
mod message;
pub mod sim;
mod writes;

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Configure, Input, Mistake, Outbox, Peer, Port, Setup};
use serde::{Deserialize, Serialize};

use self::message::{Connection, Message, Operation, Request};
use self::writes::{Change, Missing, Progress, Stamp, Version, Write, Writes};

/// The interval between anti-entropy rounds.
const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_millis(50);

/// A Bayou server: the agent `bayou`.
#[derive(Clone, Debug)]
pub struct Server {
    id: u32,
    writes: Writes,
    connections: SortedMap<u32, Connection>,
    /// The request number and stamp of each session's last write, used to deduplicate retried requests.
    accepted: SortedMap<u64, (u64, Stamp)>,
    /// The clients that are waiting for a write to be accepted, by session.
    clients: SortedMap<u64, Peer>,
    /// Whether the server has retired and stopped.
    stopped: bool,
    anti_entropy_at: Time,
    flaw: Option<Flaw>,
}

/// An injected bug, used to check that the tests detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flaw {
    /// Every server commits the writes it accepts, as if it were the primary.
    CommitsAlone,
    /// A server propagates only the writes that it accepted itself.
    PassesOnOwn,
    /// A server does not replay its tentative writes when other writes are ordered before them.
    NoRedo,
    /// A server answers reads even if it lacks writes that the client has seen.
    IgnoresSessions,
    /// A server stops immediately when it retires.
    LeavesEarly,
}

/// A state change, as stored in the server's on-disk log.
#[derive(Debug, Serialize, Deserialize)]
enum Record {
    /// A client's request to change a song.
    Accept(Request),
    /// This server's own creation or retirement write.
    Own(Change),
    /// Writes from another server.
    Learn(Missing),
    /// A command from the master to connect to a server or disconnect from it.
    Switch { server: u32, up: bool },
    /// The connection state reported by the server at the other end.
    Agree { server: u32, connection: Connection },
}

impl Configure for Server {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.all_routes();
        let _: Option<u32> = setup.attr("n")?;
        Ok(Self::new(setup.need_attr("id")?, setup.attr("mistake")?))
    }
}

impl Agent for Server {
    type Msg = Message;

    fn handle(&mut self, now: Time, input: Input<'_, Message>, out: &mut Outbox<Message>) {
        if self.stopped {
            return;
        }
        match input {
            // Server 0 exists from the start. Every other server begins its log with a creation write, which
            // announces that it has joined.
            Input::Start if self.id != 0 && *self.writes.version() == <_>::default() => {
                propose(&Record::Own(Change::Create), out);
            }
            Input::Timeout if now >= self.anti_entropy_at => {
                self.anti_entropy_at = now + ANTI_ENTROPY_INTERVAL;
                let retired = self.writes.has_retired(self.id);
                for (&server, connection) in &self.connections {
                    // Servers normally do not initiate anti-entropy with a retired server, because it may
                    // have stopped. A retired server that is still running could then be left out, so it
                    // initiates anti-entropy with all connected servers, even retired ones.
                    if connection.is_up() && (retired || !self.writes.has_retired(server)) {
                        out.send(format!("server-{server}"), self.have(*connection));
                    }
                }
            }
            Input::Message { from, message, .. } => match message {
                Message::Have { server, connection, progress } => {
                    self.anti_entropy(from, server, connection, &progress, out);
                }
                Message::Missing(missing) => propose(&Record::Learn(missing), out),
                Message::Request(request) => self.serve(from, request, out),
                Message::Answer { .. } => {}
            },
            Input::Commands { commands } => commands.obey(out, |line, out| self.obey(line, out)),
            Input::Committed { record, .. } => {
                if let Ok(record) = serde_json::from_slice(record) {
                    self.apply(record, out);
                    self.commit();
                }
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        (!self.stopped).then_some(self.anti_entropy_at)
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        let writes = &self.writes;
        let role = match writes.primary() == self.id {
            _ if self.stopped => "retired",
            true => "primary",
            false => "secondary",
        };
        let stamped = |write: &Write| {
            let Stamp { time, server } = write.stamp;
            let entry = entry(write, "");
            format!("{} at {time}.{server}", entry.trim_end_matches(':'))
        };
        let up = self.connections.iter().filter(|(_, connection)| connection.is_up());
        let songs = writes.songs().iter();
        let songs = songs.filter_map(|(song, (_, url))| Some(format!("{song} = {}", url.as_ref()?)));
        vec![
            ("role", role.to_owned()),
            ("connected to", listed(up.map(|(server, _)| server))),
            ("version vector", writes.version().to_string()),
            ("committed writes", listed(writes.committed().iter().map(stamped))),
            ("tentative writes", listed(writes.tentative().map(stamped))),
            ("playlist", listed(songs)),
        ]
    }
}

fn propose(record: &Record, out: &mut Outbox<Message>) {
    out.propose(serde_json::to_vec(record).expect("a record serializes to JSON"));
}

impl Server {
    /// Creates a server. Server 0 is the initial primary.
    pub fn new(id: u32, flaw: Option<Flaw>) -> Self {
        Self {
            id,
            writes: Writes::default(),
            connections: SortedMap::new(),
            accepted: SortedMap::new(),
            clients: SortedMap::new(),
            stopped: false,
            anti_entropy_at: Time::ZERO,
            flaw,
        }
    }

    /// The server's write log.
    pub(crate) fn writes(&self) -> &Writes {
        &self.writes
    }

    /// Whether the server has retired and stopped.
    pub(crate) fn has_stopped(&self) -> bool {
        self.stopped
    }

    fn have(&self, connection: Connection) -> Message {
        Message::Have { server: self.id, connection, progress: self.writes.progress() }
    }

    /// Executes a command from the master and returns the reply, if any.
    fn obey(&mut self, line: &str, out: &mut Outbox<Message>) -> Option<String> {
        let (verb, servers) = line.split_once(' ').unwrap_or((line, ""));
        let servers = servers.split_whitespace().filter_map(|server| server.parse().ok());
        let servers = servers.filter(|&server| server != self.id);
        match verb {
            "createConn" => servers.for_each(|server| propose(&Record::Switch { server, up: true }, out)),
            "breakConn" => servers.for_each(|server| propose(&Record::Switch { server, up: false }, out)),
            "retire" => propose(&Record::Own(Change::Retire { heir: None }), out),
            "printLog" => return Some(format!("log {}", self.log())),
            _ => return Some(format!("error unknown command {verb:?}")),
        }
        None
    }

    /// Formats the write log for `printLog`.
    fn log(&self) -> String {
        let committed = self.writes.committed().iter().map(|write| entry(write, "TRUE"));
        let tentative = self.writes.tentative().map(|write| entry(write, "FALSE"));
        committed.chain(tentative).collect::<Vec<_>>().join(",")
    }

    /// Handles an anti-entropy message: reconciles the connection state, then sends the writes that the peer
    /// lacks.
    fn anti_entropy(
        &mut self,
        from: Peer,
        server: u32,
        theirs: Connection,
        progress: &Progress,
        out: &mut Outbox<Message>,
    ) {
        let ours = self.connections.get(&server).copied().unwrap_or_default();
        let latest = ours.merge(theirs);
        if latest != ours {
            propose(&Record::Agree { server, connection: theirs }, out);
        } else if latest != theirs {
            out.send((from, Port(1)), self.have(ours));
        } else if ours.is_up() {
            if self.writes.has_retired(server) && !self.writes.has_retired(self.id) {
                out.send((from, Port(1)), self.have(ours));
            }
            if let Some(mut missing) = self.writes.missing(progress) {
                if self.flaw == Some(Flaw::PassesOnOwn) {
                    missing.tentative.retain(|write| write.stamp.server == self.id);
                }
                out.send((from, Port(1)), Message::Missing(missing));
            } else if self.may_stop() && !self.writes.has_retired(server) && self.is_covered_by(progress) {
                self.stop(out);
            }
        }
    }

    /// Handles a client request. A read gets no response while this server lacks writes that the client has
    /// seen; the client retries.
    fn serve(&mut self, from: Peer, request: Request, out: &mut Outbox<Message>) {
        let number = request.number;
        let last = match &request.operation {
            _ if self.writes.has_retired(self.id) => return,
            Operation::Get => {
                let ready = self.writes.version().has_all(&request.seen);
                if !ready && self.flaw != Some(Flaw::IgnoresSessions) {
                    return;
                }
                self.writes.songs().get(&request.song).cloned()
            }
            Operation::Set(url) => match self.accepted.get(&request.session) {
                Some(&(last, stamp)) if last == number => Some((stamp, url.clone())),
                _ => {
                    self.clients.insert(request.session, from);
                    return propose(&Record::Accept(request), out);
                }
            },
        };
        out.send((from, Port(1)), Message::Answer { number, last });
    }

    /// Applies a record that is now durable.
    fn apply(&mut self, record: Record, out: &mut Outbox<Message>) {
        match record {
            Record::Accept(Request { session, number, seen, song, operation: Operation::Set(url) }) => {
                let repeated = self.accepted.get(&session).is_some_and(|&(last, _)| last >= number);
                if repeated || self.writes.has_retired(self.id) {
                    return;
                }
                let stamp = self.writes.accept(self.id, seen, Change::Set { song, url: url.clone() });
                self.accepted.insert(session, (number, stamp));
                if let Some(client) = self.clients.remove(&session) {
                    out.send((client, Port(1)), Message::Answer { number, last: Some((stamp, url)) });
                }
            }
            Record::Own(change) if !self.writes.has_retired(self.id) => {
                self.writes.accept(self.id, Version::default(), change);
                if self.flaw == Some(Flaw::LeavesEarly) && self.writes.has_retired(self.id) {
                    self.stop(out);
                }
            }
            Record::Own(_) | Record::Accept(_) => {}
            Record::Learn(missing) => {
                self.writes.learn(missing);
                if self.flaw != Some(Flaw::NoRedo) {
                    self.writes.redo();
                }
            }
            Record::Switch { server, up } => {
                let connection = self.connections.entry(server).or_default();
                *connection = connection.switch(up, self.id > server);
            }
            Record::Agree { server, connection } => {
                let ours = self.connections.entry(server).or_default();
                *ours = ours.merge(connection);
            }
        }
    }

    /// Commits the tentative writes, if this is the primary.
    fn commit(&mut self) {
        if self.writes.primary() != self.id && self.flaw != Some(Flaw::CommitsAlone) {
            return;
        }
        let id = self.id;
        self.writes.commit_all(|write| !is_retirement_of(id, write));
        // A primary commits its own retirement write last, and only once it has a successor.
        let first = self.writes.tentative().find(|write| write.stamp.server == id).cloned();
        if let (Some(write), Some(heir)) = (first.filter(|write| is_retirement_of(id, write)), self.heir()) {
            self.writes.commit(Write { change: Change::Retire { heir: Some(heir) }, ..write });
        }
    }

    /// Picks the next primary: a connected server that has not retired and whose creation write is in the
    /// local log. The chosen server cannot have stopped without this server's knowledge, because stopping
    /// requires a committed retirement write, and only this server commits writes.
    fn heir(&self) -> Option<u32> {
        let connected = self.connections.iter().filter(|(_, connection)| connection.is_up());
        let mut servers = connected.map(|(&server, _)| server);
        servers.find(|&server| self.writes.version().knows(server) && !self.writes.has_retired(server))
    }

    /// Whether this server's retirement write has been committed.
    fn may_stop(&self) -> bool {
        self.writes.committed().iter().any(|write| is_retirement_of(self.id, write))
    }

    /// Whether the peer has every write and every commit that this server has.
    fn is_covered_by(&self, theirs: &Progress) -> bool {
        theirs.committed >= self.writes.committed().len() && theirs.version.has_all(self.writes.version())
    }

    fn stop(&mut self, out: &mut Outbox<Message>) {
        self.stopped = true;
        out.stop();
    }
}

fn is_retirement_of(server: u32, write: &Write) -> bool {
    write.stamp.server == server && matches!(write.change, Change::Retire { .. })
}

/// Formats a log entry for the master, such as `PUT:(song,url):TRUE`.
fn entry(write: &Write, committed: &str) -> String {
    let server = write.stamp.server;
    match &write.change {
        Change::Set { song, url: Some(url) } => format!("PUT:({song},{url}):{committed}"),
        Change::Set { song, url: None } => format!("DELETE:({song}):{committed}"),
        Change::Create => format!("CREATE:({server}):{committed}"),
        Change::Retire { .. } => format!("RETIRE:({server}):{committed}"),
    }
}
