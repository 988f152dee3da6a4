//! Bayou: a list of songs on servers that are connected only now and then. Every server accepts writes at any time.
//! In the end all servers have the same writes in the same order.
//!
//! **How it works.**
//! - *Accepting.* A server gives each write a stamp of its logical clock. The write is tentative for now.
//! - *Anti-entropy.* Each server regularly tells its connected servers what it has. They answer with what is missing.
//!   So writes also reach servers that are not connected with the one that accepted them.
//! - *Committing.* One server, the primary, commits all writes that it gets. Their order is final, and spreads in the
//!   same way. [`writes`] says what happens to tentative writes that turn out to be in another order.
//! - *Sessions.* A client may use a different server each time, and still never goes back in time: see [`client`].
//! - *Retiring.* A server that leaves accepts one last write, which says so. It stops as soon as the primary has committed
//!   that, and another server has all it has. A primary names its heir in this write. The heir learns of it together with
//!   all earlier commits, so there is never a second primary.
//!
//! **What survives a crash.** All changes of a server's state are records of its log, and count when they are committed
//! there. So a server never passes on what it could forget.
//!
//! Sources: Terry, Theimer, Petersen, Demers, Spreitzer and Hauser, "Managing Update Conflicts in Bayou, a Weakly
//! Connected Replicated Storage System" (SOSP 1995); Petersen and others, "Flexible Update Propagation for Weakly
//! Consistent Replication" (SOSP 1997), for anti-entropy and retirement; Terry and others, "Session Guarantees for Weakly
//! Consistent Replicated Data" (PDIS 1994).
//! Differences: writes have no dependency checks and merge procedures. Servers have numbers instead of names that tell
//! when they were created, so version vectors keep the servers that have retired.

pub mod client;
pub mod message;
pub mod sim;
pub mod writes;

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Configure, Input, Mistake, Outbox, Peer, Port, Setup};
use serde::{Deserialize, Serialize};

use self::message::{Connection, Message, Operation, Request};
use self::writes::{Change, Missing, Progress, Stamp, Version, Write, Writes};

/// How often a server tells the others what it has.
const PERIOD: Duration = Duration::from_millis(50);

/// The server: agent `bayou`.
#[derive(Clone, Debug)]
pub struct Server {
    id: u32,
    writes: Writes,
    connections: BTreeMap<u32, Connection>,
    /// The last write of each client session, so that a repeated request is not carried out twice.
    accepted: BTreeMap<u64, (u64, Stamp)>,
    /// Where the clients are that wait for a write.
    clients: BTreeMap<u64, Peer>,
    /// Whether it has retired and stopped.
    stopped: bool,
    tell_at: Time,
    flaw: Option<Flaw>,
}

/// A deliberate mistake, to see whether tests find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flaw {
    /// Every server commits what it accepts.
    CommitsAlone,
    /// It passes on only writes that it accepted itself.
    PassesOnOwn,
    /// It does not carry out its tentative writes again when others come in between.
    NoRedo,
    /// It answers clients without the writes that they have seen.
    IgnoresSessions,
    /// It stops at once when it retires.
    LeavesEarly,
}

/// A change of the server's state, as its log keeps it.
#[derive(Debug, Serialize, Deserialize)]
enum Record {
    /// A client's request to change a song.
    Accept(Request),
    /// This server joins or leaves.
    Own(Change),
    /// Writes from another server.
    Learn(Missing),
    /// A command to connect with a server, or to disconnect.
    Switch { server: u32, up: bool },
    /// The same, as the other server was told.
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
            // The first server was always there. Every other one begins its log with its own creation.
            Input::Start if self.id != 0 && *self.writes.version() == <_>::default() => {
                propose(&Record::Own(Change::Create), out);
            }
            Input::Timeout if now >= self.tell_at => {
                self.tell_at = now + PERIOD;
                let retired = self.writes.has_retired(self.id);
                for (&server, connection) in &self.connections {
                    // A server that has retired may have stopped. It asks for as long as it needs others.
                    if connection.is_up() && (retired || !self.writes.has_retired(server)) {
                        out.send(format!("server-{server}"), self.have(*connection));
                    }
                }
            }
            Input::Message { from, message, .. } => match message {
                Message::Have { server, connection, progress } => {
                    self.compare(from, server, connection, &progress, out);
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
        (!self.stopped).then_some(self.tell_at)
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
    out.propose(serde_json::to_vec(record).expect("a record can be written as JSON"));
}

impl Server {
    /// A new server. Server 0 is the first primary.
    pub fn new(id: u32, flaw: Option<Flaw>) -> Self {
        Self {
            id,
            writes: Writes::default(),
            connections: BTreeMap::new(),
            accepted: BTreeMap::new(),
            clients: BTreeMap::new(),
            stopped: false,
            tell_at: Time::ZERO,
            flaw,
        }
    }

    /// Its writes.
    pub fn writes(&self) -> &Writes {
        &self.writes
    }

    /// Whether it has retired and stopped.
    pub fn has_stopped(&self) -> bool {
        self.stopped
    }

    fn have(&self, connection: Connection) -> Message {
        Message::Have { server: self.id, connection, progress: self.writes.progress() }
    }

    /// Obeys a line of the master.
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

    /// The log, as the master wants to see it.
    fn log(&self) -> String {
        let committed = self.writes.committed().iter().map(|write| entry(write, "TRUE"));
        let tentative = self.writes.tentative().map(|write| entry(write, "FALSE"));
        committed.chain(tentative).collect::<Vec<_>>().join(",")
    }

    /// Compares what another server has with what this one has.
    fn compare(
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
            } else if self.may_stop() && !self.writes.has_retired(server) && self.is_within(progress) {
                self.stop(out);
            }
        }
    }

    /// Answers a client. A read has to wait if this server lacks what the client has seen. The client will ask again.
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

    /// Changes the state by a record that is safe now.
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
        // The last thing that a primary commits is its own retirement, once all its other writes are committed and there
        // is an heir.
        let first = self.writes.tentative().find(|write| write.stamp.server == id).cloned();
        if let (Some(write), Some(heir)) = (first.filter(|write| is_retirement_of(id, write)), self.heir()) {
            self.writes.commit(Write { change: Change::Retire { heir: Some(heir) }, ..write });
        }
    }

    /// A connected server that exists and stays. It cannot stop before this server has committed that it leaves.
    fn heir(&self) -> Option<u32> {
        let connected = self.connections.iter().filter(|(_, connection)| connection.is_up());
        let mut servers = connected.map(|(&server, _)| server);
        servers.find(|&server| self.writes.version().knows(server) && !self.writes.has_retired(server))
    }

    /// Whether this server has retired, and the primary knows it.
    fn may_stop(&self) -> bool {
        self.writes.committed().iter().any(|write| is_retirement_of(self.id, write))
    }

    /// Whether another server has everything that this one has.
    fn is_within(&self, theirs: &Progress) -> bool {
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

/// An entry of the log for the master, such as `PUT:(song,url):TRUE`.
fn entry(write: &Write, committed: &str) -> String {
    let server = write.stamp.server;
    match &write.change {
        Change::Set { song, url: Some(url) } => format!("PUT:({song},{url}):{committed}"),
        Change::Set { song, url: None } => format!("DELETE:({song}):{committed}"),
        Change::Create => format!("CREATE:({server}):{committed}"),
        Change::Retire { .. } => format!("RETIRE:({server}):{committed}"),
    }
}
