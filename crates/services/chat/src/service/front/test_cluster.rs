//! A small simulated cluster for tests. It simulates everything around the chat servers: their hosts (the
//! runtimes that perform their I/O), their replicated log and their clients. All client traffic is encoded as
//! real frames.

mod routes;

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::grid::Port;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::wire::LengthFrames;
use ovid_agent::{
    Agent, Attrs, Configure, Conn, Dest, Done, Epoch, Exchange, HttpRequest, HttpResponse, Index, Input,
    NetworkEvent, NetworkRequest, Opening, Outbox, Output, Peer, PortId, RangeScan, Refusal, Setup, Why,
    Work,
};
use prost::Message as _;

pub(super) use self::routes::*;
use crate::proto::{ErrorCode, Login, Message, Position, Route, route};
use crate::service::testing::{Disk, lift_restrictions};
use crate::service::{AccessCommand, Change, CodeHash, Messenger, MessengerMessage, Record, UserId};

/// A few chat servers that share a log.
pub(super) struct TestCluster {
    pub(super) now: Time,
    pub(super) servers: Vec<Server>,
    /// The committed records.
    log: Vec<Vec<u8>>,
    /// Pending proposals, each with the server that made it.
    proposed: VecDeque<(usize, Vec<u8>)>,
    /// Whether the log commits records and answers barriers.
    pub(super) is_up: bool,
    conns: u64,
    ids: i64,
}

/// A chat server and the state of its host.
pub(super) struct Server {
    pub(super) messenger: Messenger,
    applied: usize,
    rows: Disk,
    received: SortedMap<Conn, Vec<u8>>,
    /// Responses to HTTP requests. Later chunks of a streaming response are appended to its body.
    responses: SortedMap<Exchange, HttpResponse>,
    pub(super) closed: SortedSet<Conn>,
    pending: VecDeque<Pending>,
    pub(super) scans: usize,
    /// Simulates slow clients: if set, drained send buffers are not reported.
    pub(super) is_slow: bool,
    sent_bytes: SortedMap<Conn, usize>,
}

enum Pending {
    Barrier(u64),
    Compute(u64, Work),
    Scan(RangeScan),
    Message(usize, MessengerMessage),
    Closed(Conn),
    Drained(Conn),
}

/// A client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TestClient {
    pub(super) server: usize,
    pub(super) conn: Conn,
}

impl TestCluster {
    pub(super) fn new(servers: usize) -> Self {
        Self::with(servers, "{}")
    }

    /// Creates a cluster whose servers have the attributes `attrs` in addition to the required ones.
    pub(super) fn with(servers: usize, attrs: &str) -> Self {
        let mut cluster = Self::silent(servers, attrs);
        cluster.is_up = true;
        cluster.settle();
        cluster
    }

    /// Like [`Self::with`], but the log does not commit anything yet.
    pub(super) fn silent(servers: usize, attrs: &str) -> Self {
        let mut cluster = Self {
            now: Time::since_start(Duration::from_secs(100)),
            servers: Vec::new(),
            log: Vec::new(),
            proposed: VecDeque::new(),
            is_up: false,
            conns: 0,
            ids: 0,
        };
        for server in 0..servers {
            cluster.servers.push(Server::new(server, attrs));
        }
        for server in 0..servers {
            cluster.start(server);
        }
        cluster.input(0, Input::Leads { leads: true });
        cluster.settle();
        cluster
    }

    fn start(&mut self, server: usize) {
        self.input(server, Input::Start);
        for peer in (0..self.servers.len()).filter(|peer| *peer != server) {
            self.input(server, Input::LinkUp { peer: number(peer), epoch: Epoch(1) });
        }
    }

    /// Crashes a server and restarts it from its rows and the log records that follow them.
    pub(super) fn restart(&mut self, server: usize, attrs: &str) {
        self.write_rows(server);
        self.restart_from_rows(server, attrs);
    }

    fn restart_from_rows(&mut self, server: usize, attrs: &str) {
        let old = std::mem::replace(&mut self.servers[server], Server::new(server, attrs));
        let rows = old.rows.rows();
        self.servers[server].rows = old.rows;
        self.servers[server].applied = old.applied;
        let last = Some(Index(old.applied as u64));
        self.input(server, Input::Restore { rows: &rows, first: true, last });
        self.start(server);
        self.settle();
    }

    /// Crashes a server and restarts it with a corrupt row.
    pub(super) fn restart_with_damage(&mut self, server: usize) {
        self.write_rows(server);
        let row = (Bytes::from_static(b"n"), Bytes::from_static(&[99]));
        self.servers[server].rows.0.extend([row]);
        self.restart_from_rows(server, "{}");
    }

    /// Replaces a running server's state with the rows of the server `by`. During the restore, the server
    /// misses the messages that other servers send to it.
    pub(super) fn replace(&mut self, server: usize, by: usize) {
        self.write_rows(by);
        let rows = self.servers[by].rows.rows();
        let half = rows.len() / 2;
        let last = Some(Index(self.servers[by].applied as u64));
        self.input(server, Input::Restore { rows: &rows[..half], first: true, last: None });
        self.now = self.now + Duration::from_millis(100);
        while self.step(by) {}
        self.servers[server].pending.retain(|pending| !matches!(pending, Pending::Message(..)));
        self.input(server, Input::Restore { rows: &rows[half..], first: false, last });
        self.servers[server].rows = self.servers[by].rows.clone();
        self.servers[server].applied = self.servers[by].applied;
        self.settle();
    }

    /// Writes changed rows to the disk.
    pub(super) fn write_rows(&mut self, server: usize) {
        let Server { messenger, rows, .. } = &mut self.servers[server];
        rows.keep(messenger.take_rows());
    }

    pub(super) fn input(&mut self, server: usize, input: Input<'_, MessengerMessage>) {
        let mut out = Outbox::default();
        self.servers[server].messenger.handle(self.now, input, &mut out);
        let outputs: Vec<_> = out.drain().collect();
        for output in outputs {
            let host = &mut self.servers[server];
            match output {
                Output::Propose { record } => self.proposed.push_back((server, record)),
                Output::Barrier { token } => host.pending.push_back(Pending::Barrier(token)),
                Output::Compute { token, work } => host.pending.push_back(Pending::Compute(token, work)),
                Output::Look(scan) => {
                    host.scans += 1;
                    host.pending.push_back(Pending::Scan(scan));
                }
                Output::Send { to: Dest::Peer(peer, Port::ANSWERS), message } => {
                    self.servers[index(peer)].pending.push_back(Pending::Message(server, message));
                }
                Output::Outside(request) => host.request(request),
                other => panic!("unexpected output from a chat server: {other:?}"),
            }
        }
    }

    /// Appends a record directly to the log, as if an earlier run or version of the server had proposed it.
    pub(super) fn record(&mut self, change: impl Into<Change>) {
        self.log.push(Record { life: 0, number: 0, at_ms: 0, change: change.into() }.encode());
        self.settle();
    }

    /// Commits an admin's command.
    pub(super) fn admin(&mut self, command: AccessCommand) {
        self.record(command);
    }

    /// Issues a single-use invitation code.
    pub(super) fn invitation_code(&mut self) -> String {
        let code = format!("code{}", self.log.len());
        self.admin(AccessCommand::AddCode {
            code: CodeHash::of(code.as_bytes()),
            uses: 1,
            lifetime_ms: u64::MAX,
        });
        code
    }

    /// The feature level that a server needs in order to apply the log.
    pub(super) fn highest_feature_level(&self) -> u8 {
        let levels =
            self.log.iter().map(|record| Record::decode(record).expect("a record").change.feature_level());
        levels.max().unwrap_or_default()
    }

    pub(super) fn user_id(&self, name: &str) -> UserId {
        self.servers[0].messenger.state.find_user(name).expect("a user")
    }

    /// Runs until something is proposed, and leaves the proposals pending.
    pub(super) fn settle_until_proposed(&mut self) {
        let before = self.proposed.len();
        while self.proposed.len() == before {
            assert!((0..self.servers.len()).any(|server| self.step(server)), "nothing is proposed");
        }
    }

    /// Runs all pending events, without advancing the clock.
    pub(super) fn settle(&mut self) {
        loop {
            let mut quiet = true;
            for server in 0..self.servers.len() {
                quiet &= !self.step(server);
            }
            if self.is_up
                && let Some((_, record)) = self.proposed.pop_front()
            {
                quiet = false;
                self.log.push(record);
            }
            if quiet {
                return;
            }
        }
    }

    /// Like [`Self::settle`] for a client's server. Takes the bytes that the client got from each input.
    pub(super) fn turns(&mut self, client: TestClient) -> Vec<Vec<u8>> {
        let mut turns = Vec::new();
        loop {
            turns.extend(self.servers[client.server].received.remove(&client.conn));
            if !self.step(client.server) {
                return turns;
            }
        }
    }

    /// Handles one pending event of this server. Returns false if there is none.
    fn step(&mut self, server: usize) -> bool {
        let host = &mut self.servers[server];
        if let Some(record) = self.log.get(host.applied).cloned() {
            host.applied += 1;
            let index = Index(host.applied as u64);
            self.input(server, Input::Committed { index, record: &record });
            return true;
        }
        if host.messenger.deadline().is_some_and(|at| at <= self.now) {
            self.input(server, Input::Timeout);
            return true;
        }
        let is_up = self.is_up;
        let next = host.pending.iter().position(|pending| is_up || !matches!(pending, Pending::Barrier(_)));
        let Some(pending) = next.and_then(|at| host.pending.remove(at)) else { return false };
        match pending {
            Pending::Barrier(token) => self.input(server, Input::Barrier { token }),
            Pending::Compute(token, work) => {
                self.input(server, Input::Computed { token, done: compute(work) });
            }
            Pending::Scan(scan) => {
                let looked = host.rows.scan(&scan);
                self.input(server, Input::Looked { looked });
            }
            Pending::Message(from, message) => {
                self.input(server, Input::Message { from: number(from), port: Port::ANSWERS, message });
            }
            Pending::Closed(conn) => {
                self.input(server, Input::Outside(NetworkEvent::Closed { conn, why: Why::Closed }));
            }
            Pending::Drained(conn) => self.input(server, Input::Outside(NetworkEvent::Drained { conn })),
        }
        true
    }

    /// Advances the clock in small steps.
    pub(super) fn advance(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(10) {
            self.now = self.now + Duration::from_millis(10);
            self.settle();
        }
    }

    /// Commits all proposals and applies them everywhere, before anything else happens.
    pub(super) fn commit(&mut self) {
        self.log.extend(self.proposed.drain(..).map(|(_, record)| record));
        for server in 0..self.servers.len() {
            while let Some(record) = self.log.get(self.servers[server].applied).cloned() {
                self.servers[server].applied += 1;
                let index = Index(self.servers[server].applied as u64);
                self.input(server, Input::Committed { index, record: &record });
            }
        }
    }

    pub(super) fn problems(&self, server: usize) -> Vec<String> {
        let mut vitals = ovid_agent::health::Vitals::default();
        self.servers[server].messenger.vitals(vitals.of("chat", self.now));
        vitals.report(Vec::new()).problems.into_iter().map(|problem| problem.text).collect()
    }

    /// Refuses all pending proposals.
    pub(super) fn refuse_proposals(&mut self, why: &Refusal) {
        for (server, record) in std::mem::take(&mut self.proposed) {
            self.input(server, Input::NotCommitted { record: &record, why });
        }
        self.settle();
    }

    /// Commits all pending records, but tells the proposers that their outcome is unknown.
    pub(super) fn lose_answers(&mut self) {
        let why = Refusal::Failed("no leader".to_owned());
        for (server, record) in std::mem::take(&mut self.proposed) {
            self.input(server, Input::NotCommitted { record: &record, why: &why });
            self.log.push(record);
        }
        self.settle();
    }

    pub(super) fn connect(&mut self, server: usize) -> TestClient {
        self.connect_from(server, Ipv4Addr::LOCALHOST)
    }

    pub(super) fn connect_from(&mut self, server: usize, address: impl Into<IpAddr>) -> TestClient {
        self.conns += 1;
        let conn = Conn(self.conns);
        let peer = SocketAddr::new(address.into(), 50_000);
        let by = Opening::Accepted(PortId(1));
        self.input(server, Input::Outside(NetworkEvent::Opened { conn, by, peer }));
        TestClient { server, conn }
    }

    /// Connects an IRC client.
    pub(super) fn connect_irc(&mut self, server: usize) -> TestClient {
        self.conns += 1;
        let conn = Conn(self.conns);
        let peer = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 50_000);
        let by = Opening::Accepted(PortId(7));
        self.input(server, Input::Outside(NetworkEvent::Opened { conn, by, peer }));
        TestClient { server, conn }
    }

    /// Sends IRC lines, if any, and takes the lines received.
    pub(super) fn irc(&mut self, client: TestClient, lines: &str) -> Vec<String> {
        self.send_irc(client, lines);
        let text = String::from_utf8(self.bytes(client)).expect("text");
        text.split_terminator("\r\n").map(str::to_owned).collect()
    }

    /// Sends IRC lines without running the servers further.
    pub(super) fn send_irc(&mut self, client: TestClient, lines: &str) {
        let bytes = format!("{lines}\n");
        let event = NetworkEvent::Bytes { conn: client.conn, bytes: bytes.as_bytes() };
        self.input(client.server, Input::Outside(event));
    }

    /// Sends an HTTP request, without running the servers further.
    pub(super) fn send_http(&mut self, server: usize, request: &HttpRequest) -> Exchange {
        self.conns += 1;
        let exchange = Exchange(self.conns);
        let event = NetworkEvent::HttpRequest { port: PortId(8), exchange, request };
        self.input(server, Input::Outside(event));
        exchange
    }

    /// The response to an HTTP request, with the body received so far.
    pub(super) fn response(&mut self, server: usize, exchange: Exchange) -> HttpResponse {
        self.settle();
        self.servers[server].responses.get(&exchange).cloned().expect("a response")
    }

    pub(super) fn close(&mut self, client: TestClient) {
        let TestClient { server, conn } = client;
        self.servers[server].closed.insert(conn);
        self.input(server, Input::Outside(NetworkEvent::Closed { conn, why: Why::Broken }));
        self.settle();
    }

    /// Sends a `Route` from a client, without running the servers further.
    pub(super) fn send(&mut self, client: TestClient, route: &Route) {
        let mut bytes = Vec::new();
        super::wire::put_route(route, false, &mut bytes);
        self.send_bytes(client, &bytes);
    }

    pub(super) fn send_bytes(&mut self, client: TestClient, bytes: &[u8]) {
        let (frames, rest) = LengthFrames::split(bytes, usize::MAX).expect("the frames are within the limit");
        assert_eq!(rest, b"");
        self.input(client.server, Input::Outside(NetworkEvent::Frames { conn: client.conn, frames }));
    }

    /// Reports that a client has started a frame of `bytes` bytes, above the limit `bytes_max`.
    pub(super) fn begin_frame(&mut self, client: TestClient, bytes: usize, bytes_max: usize) {
        let event = NetworkEvent::FrameTooLong { conn: client.conn, bytes, bytes_max };
        self.input(client.server, Input::Outside(event));
    }

    pub(super) fn is_hung_up(&self, client: TestClient) -> bool {
        self.servers[client.server].closed.contains(&client.conn)
    }

    /// Takes the bytes that a client was sent.
    pub(super) fn bytes(&mut self, client: TestClient) -> Vec<u8> {
        self.settle();
        self.servers[client.server].received.remove(&client.conn).unwrap_or_default()
    }

    /// Takes the `Route`s that a client was sent.
    pub(super) fn routes(&mut self, client: TestClient) -> Vec<Route> {
        let bytes = self.bytes(client);
        let (frames, rest) =
            LengthFrames::split(&bytes, usize::MAX).expect("the frames are within the limit");
        assert_eq!(rest, b"");
        frames.map(|frame| Route::decode(frame).expect("a Route")).collect()
    }

    /// Sends a request and takes its response. Other frames stay queued.
    pub(super) fn ask(&mut self, client: TestClient, mut route: Route) -> Route {
        self.ids += 1;
        route.id = self.ids;
        self.send(client, &route);
        let id = self.ids;
        let routes = self.routes(client);
        let mut answers = routes.iter().filter(|route| route.id == id);
        let answer = answers.next().unwrap_or_else(|| panic!("no answer to {route:?} in {routes:?}")).clone();
        assert_eq!(answers.next(), None, "two answers");
        let others: Vec<Route> = routes.iter().filter(|route| route.id != id).cloned().collect();
        let kept = self.servers[client.server].received.entry(client.conn).or_default();
        for other in others {
            super::wire::put_route(&other, false, kept);
        }
        answer
    }

    /// Registers a user and logs in, using a client that supports the protocol's extensions.
    pub(super) fn user(&mut self, server: usize, name: &str) -> TestClient {
        let client = self.connect(server);
        let answer = self.ask(client, registration(name, Some(login(name))));
        assert_eq!(code(&answer), ErrorCode::None, "{answer:?}");
        client
    }

    /// Begins another session of a user.
    pub(super) fn log_in(&mut self, server: usize, name: &str, login: Login) -> TestClient {
        let client = self.connect(server);
        let answer = self.ask(client, access(name, PASSWORD, Some(login)));
        assert_eq!(code(&answer), ErrorCode::None, "{answer:?}");
        client
    }

    /// Takes the messages that a client was sent.
    pub(super) fn messages(&mut self, client: TestClient) -> Vec<Message> {
        self.routes(client).into_iter().filter(|route| route.id == 0).flat_map(messages_of).collect()
    }

    /// Takes the texts of the messages that a client was sent.
    pub(super) fn texts(&mut self, client: TestClient) -> Vec<String> {
        self.messages(client).into_iter().map(|message| message.payload).collect()
    }

    pub(super) fn acknowledge(&mut self, client: TestClient, messages: &[Message]) {
        let acknowledged: Vec<Position> =
            messages.iter().map(|message| message.position.expect("a place")).collect();
        self.send(client, &Route { path: route::Path::Message.into(), acknowledged, ..Route::default() });
    }
}

impl Server {
    fn new(server: usize, attrs: &str) -> Self {
        let mut attrs: Attrs = serde_json::from_str(attrs).expect("an object");
        attrs.0.insert("clients".to_owned(), format!("127.0.0.1:{}", 4001 + server).into());
        attrs.0.insert("group_tag".to_owned(), "east".into());
        lift_restrictions(&mut attrs);
        let mut setup = Setup::new("m", &attrs, &[], 7 + server as u64).begun_at_unix_ms(1_000_000_000_000);
        let messenger = Messenger::configure(&mut setup).expect("valid settings");
        assert_eq!(setup.unused(), []);
        Self {
            messenger,
            applied: 0,
            rows: Disk::default(),
            received: SortedMap::new(),
            responses: SortedMap::new(),
            closed: SortedSet::new(),
            pending: VecDeque::new(),
            scans: 0,
            is_slow: false,
            sent_bytes: SortedMap::new(),
        }
    }

    fn request(&mut self, request: NetworkRequest) {
        match request {
            NetworkRequest::Frames { conn, bytes } if !self.closed.contains(&conn) => {
                self.received.entry(conn).or_default().extend_from_slice(&bytes);
                let sent = self.sent_bytes.entry(conn).or_default();
                *sent += bytes.len();
                if *sent >= ovid_agent::DRAINED_BYTES && !self.is_slow {
                    *sent = 0;
                    self.pending.push_back(Pending::Drained(conn));
                }
            }
            NetworkRequest::HangUp { conn } => {
                if self.closed.insert(conn) {
                    self.pending.push_back(Pending::Closed(conn));
                }
            }
            // These requests are ignored. In particular, dials never complete, because there are no other
            // clusters.
            NetworkRequest::Frames { .. }
            | NetworkRequest::Listen { .. }
            | NetworkRequest::Serve { .. }
            | NetworkRequest::Dial { .. } => {}
            NetworkRequest::Respond { to, response } => drop(self.responses.insert(to, response)),
            NetworkRequest::HttpBody { to, bytes, .. } => {
                let response = self.responses.get_mut(&to).expect("an open response");
                response.body = [&response.body[..], &bytes].concat().into();
            }
            other => panic!("unexpected output from a chat server: {other:?}"),
        }
    }

    /// Reports that a client has read everything.
    pub(super) fn drain(&mut self, client: TestClient) {
        self.sent_bytes.remove(&client.conn);
        self.pending.push_back(Pending::Drained(client.conn));
    }
}

/// A cheap stand-in for password hashing.
pub(super) fn compute(work: Work) -> Done {
    match work {
        Work::HashPassword { password, .. } => {
            Done::Hash(format!("hash of {}", String::from_utf8_lossy(&password.0)))
        }
        Work::CheckPassword { password, hash } => {
            Done::Matches(hash == format!("hash of {}", String::from_utf8_lossy(&password.0)))
        }
        Work::Sql(_) => Done::Failed("Connection refused".into()),
        Work::Run(_) | Work::Fetch(_) => panic!("the chat only computes: {work:?}"),
    }
}

fn number(server: usize) -> Peer {
    Peer(u32::try_from(server).expect("there are few servers"))
}

fn index(peer: Peer) -> usize {
    peer.index()
}
