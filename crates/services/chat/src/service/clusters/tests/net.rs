//! Simulated servers of several clusters. Their connections can lose messages in flight. Their replicated
//! logs can reject proposals, commit them late, or never commit them.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::wire::LengthFrames;
use ovid_agent::{
    Conn, NetworkEvent, NetworkRequest, NoMessage, Opening, Outbox, Output, PortId, RangeScan, Why,
};
use prost::Message as _;

use crate::proto::route::Payload;
use crate::proto::{Route, Welcome};
use crate::service::testing::Disk;
use crate::service::{
    ClusterKey, ClusterSettings, Clusters, Command, Effect, Home, Kind, Origin, Outcome, Place,
    ProposalResult, ReadRequest, ReadResult, Sequence, ServerLoad, SharedSecret, State, Stored, Target,
    UserId,
};

pub(super) struct Net {
    pub(super) now: Time,
    rng: Rng,
    /// The probability of faults.
    pub(super) fault_rate: Probability,
    pub(super) groups: Vec<Group>,
    servers: Vec<Server>,
    ends: SortedMap<Conn, End>,
    conns: u64,
    /// All `Route`s that were sent, each with the server that sent it.
    pub(super) sent: Vec<(usize, Route)>,
}

/// One cluster: its replicated state and its log.
pub(super) struct Group {
    tag: String,
    pub(super) state: State,
    rows: Disk,
    at_ms: u64,
    /// Proposals, each with the server that made it and its token.
    proposed: VecDeque<(usize, Option<u64>, Command)>,
    servers: Vec<usize>,
    /// How many imported messages were proposed.
    imported: usize,
}

struct Server {
    group: usize,
    at: SocketAddr,
    clusters: Clusters,
    dials: VecDeque<(u64, SocketAddr)>,
    scans: VecDeque<RangeScan>,
    pub(super) dead: bool,
}

struct End {
    server: usize,
    other: Conn,
    /// Frames in flight to this end. `None` marks the end of the stream.
    queue: VecDeque<Option<Bytes>>,
    adopted: bool,
}

impl Net {
    /// Creates clusters that know each other. `sizes` gives each cluster's tag and number of servers.
    pub(super) fn new(seed: u64, sizes: &[(&str, usize)]) -> Self {
        let mut net = Self {
            now: Time::ZERO,
            rng: Rng::new(seed),
            fault_rate: Probability::NEVER,
            groups: Vec::new(),
            servers: Vec::new(),
            ends: SortedMap::new(),
            conns: 0,
            sent: Vec::new(),
        };
        let address = |group: usize, number: usize| -> SocketAddr {
            let text = format!("10.0.{group}.{}:4001", number + 1);
            text.parse().expect("an address")
        };
        let of = |group: usize| (0..sizes[group].1).map(|number| address(group, number)).collect();
        for (group, (tag, count)) in sizes.iter().enumerate() {
            let others = (0..sizes.len()).filter(|other| *other != group);
            let clusters: BTreeMap<String, Vec<SocketAddr>> =
                others.map(|other| (sizes[other].0.to_owned(), of(other))).collect();
            let first = net.servers.len();
            for number in 0..*count {
                let at = address(group, number);
                let settings = ClusterSettings {
                    group_tag: (*tag).to_owned(),
                    secret: Some(SharedSecret::new("what users know")),
                    between: Some(SharedSecret::new("sesame")),
                    discovery: None,
                    clusters: clusters.clone(),
                    ask: Vec::new(),
                    own: at.to_string(),
                    tls: false,
                };
                let clusters = Clusters::new(settings, net.rng.fork());
                let (dials, scans) = (VecDeque::new(), VecDeque::new());
                net.servers.push(Server { group, at, clusters, dials, scans, dead: false });
            }
            net.groups.push(Group {
                tag: (*tag).to_owned(),
                state: State::new(),
                rows: Disk::default(),
                at_ms: 1_000_000,
                proposed: VecDeque::new(),
                servers: (first..first + count).collect(),
                imported: 0,
            });
            net.apply(group, Command::Key { key: ClusterKey::new([u8::try_from(group).expect("few"); 32]) });
        }
        net
    }

    pub(super) fn register(&mut self, group: usize, name: &str) -> UserId {
        let (name, hash) = (name.to_owned(), "hash".to_owned());
        self.apply(group, Command::Register { name: name.clone(), email: None, hash });
        self.groups[group].state.find_user(&name).expect("registered")
    }

    /// Makes a user of the cluster `home` a guest of the cluster `group`.
    pub(super) fn guest(&mut self, group: usize, home: usize, name: &str) -> UserId {
        let Group { tag, state, .. } = &self.groups[home];
        let cluster = Origin { tag: tag.clone(), identity: state.key().map(ClusterKey::identity) };
        let home = Home { cluster, user: state.find_user(name).expect("registered") };
        self.apply(group, Command::Vouch { name: name.to_owned(), home, hash: Some("hash".to_owned()) });
        self.groups[group].state.find_user(name).expect("a guest")
    }

    /// Registers a user in the east, and makes them a guest of all other clusters. Returns the user's ids.
    pub(super) fn everywhere(&mut self, name: &str) -> Vec<UserId> {
        let at_home = self.register(0, name);
        [at_home].into_iter().chain((1..self.groups.len()).map(|group| self.guest(group, 0, name))).collect()
    }

    pub(super) fn post(&mut self, group: usize, from: UserId, to: Target, text: &str) {
        let (timestamp, payload) = ("then".to_owned(), Bytes::copy_from_slice(text.as_bytes()));
        let outcome = self.apply(group, Command::Post { from, to, client: None, timestamp, payload });
        assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
    }

    /// Wipes a cluster's state and re-creates it with the same tag.
    pub(super) fn recreate(&mut self, group: usize, key: [u8; 32]) {
        for server in 0..self.groups[group].servers.len() {
            self.cut(group, server, false);
        }
        let Group { state, rows, proposed, servers, .. } = &mut self.groups[group];
        *state = State::new();
        rows.0.clear();
        proposed.clear();
        for server in servers.clone() {
            self.with(server, |clusters, _, _, out| clusters.reset(out));
        }
        self.apply(group, Command::Key { key: ClusterKey::new(key) });
    }

    /// Applies a command to a cluster's state, and notifies all its servers.
    pub(super) fn apply(&mut self, group: usize, command: Command) -> Outcome {
        let outcome = {
            let group = &mut self.groups[group];
            group.at_ms += 1;
            if let Command::Import { messages, .. } = &command {
                group.imported += messages.len();
            }
            group.state.apply(group.at_ms, command)
        };
        // Take a snapshot occasionally, so that some messages must be read by a range scan.
        if self.rng.chance(Probability::percent(30)) {
            let group = &mut self.groups[group];
            group.rows.keep(group.state.take_rows());
        }
        if let Outcome::Done(effects) = &outcome {
            for effect in effects {
                for server in self.groups[group].servers.clone() {
                    self.with(server, |clusters, _, state, out| match effect {
                        Effect::Posted { conversation, message } => {
                            clusters.posted(*conversation, message, state, out);
                        }
                        Effect::Unregistered { user, .. } => clusters.unregistered(*user, out),
                        Effect::ImportsRead { user, from, upto } => clusters.read(*user, from, *upto, out),
                        _ => {}
                    });
                }
            }
        }
        outcome
    }

    pub(super) fn online(&mut self, group: usize, server: usize, user: UserId) {
        let name = self.groups[group].state.user(user).expect("a user").name.to_string();
        let server = self.groups[group].servers[server];
        self.with(server, |clusters, now, state, out| clusters.online(now, user, &name, state, out));
    }

    pub(super) fn offline(&mut self, group: usize, server: usize, user: UserId) {
        let server = self.groups[group].servers[server];
        self.with(server, |clusters, now, state, out| clusters.offline(now, user, state, out));
    }

    /// Breaks a server's connections, and makes it unreachable if `dead` is set, or reachable otherwise.
    pub(super) fn cut(&mut self, group: usize, server: usize, dead: bool) {
        let server = self.groups[group].servers[server];
        self.servers[server].dead = dead;
        let conns: Vec<Conn> =
            self.ends.iter().filter(|(_, end)| end.server == server).map(|(c, _)| *c).collect();
        for conn in conns {
            self.break_off(conn);
        }
    }

    fn with<T>(
        &mut self,
        server: usize,
        act: impl FnOnce(&mut Clusters, Time, &State, &mut Outbox<NoMessage>) -> T,
    ) -> T {
        let mut out = Outbox::default();
        let group = self.servers[server].group;
        let done = act(&mut self.servers[server].clusters, self.now, &self.groups[group].state, &mut out);
        for output in out.drain() {
            self.carry_out(server, output);
        }
        let clusters = &mut self.servers[server].clusters;
        for (token, command) in clusters.take_proposals() {
            self.groups[group].proposed.push_back((server, Some(token), command));
        }
        let marks = clusters.take_marks();
        if !marks.is_empty() {
            self.groups[group].proposed.push_back((server, None, Command::Read { marks }));
        }
        done
    }

    fn carry_out(&mut self, server: usize, output: Output<NoMessage>) {
        match output {
            Output::Outside(NetworkRequest::Dial { token, to, .. }) => {
                self.servers[server].dials.push_back((token, to));
            }
            Output::Outside(NetworkRequest::Frames { conn, bytes }) => {
                let Some(end) = self.ends.get(&conn) else { return };
                let (frames, _) = LengthFrames::split(&bytes, usize::MAX).expect("frames");
                let sent = frames.map(|frame| (server, Route::decode(frame).expect("a Route")));
                self.sent.extend(sent);
                let other = end.other;
                if let Some(other) = self.ends.get_mut(&other) {
                    other.queue.push_back(Some(bytes));
                }
            }
            Output::Outside(NetworkRequest::HangUp { conn }) => {
                let Some(end) = self.ends.get_mut(&conn) else { return };
                end.queue = VecDeque::from([None]);
                let other = end.other;
                if let Some(other) = self.ends.get_mut(&other) {
                    other.queue.push_back(None);
                }
            }
            Output::Look(look) => self.servers[server].scans.push_back(look),
            other => panic!("{other:?}"),
        }
    }

    /// Breaks a connection. Both sides lose frames in flight.
    fn break_off(&mut self, conn: Conn) {
        let Some(other) = self.ends.get(&conn).map(|end| end.other) else { return };
        for conn in [conn, other] {
            if let Some(end) = self.ends.get_mut(&conn) {
                let kept = end.queue.len().min(self.rng.index(3));
                end.queue.truncate(kept);
                end.queue.push_back(None);
            }
        }
    }

    /// Advances the time, and handles deadlines, dials, range scans, proposals and some deliveries.
    pub(super) fn step(&mut self) {
        self.now = self.now + Duration::from_millis(self.rng.between(0..=20));
        if self.rng.chance(self.fault_rate) {
            let conns: Vec<Conn> = self.ends.keys().copied().collect();
            if let Some(conn) = self.rng.pick(&conns).copied() {
                self.break_off(conn);
            }
        }
        for server in 0..self.servers.len() {
            if self.servers[server].clusters.deadline().is_some_and(|at| at <= self.now) {
                self.with(server, Clusters::timeout);
            }
            self.dial(server);
            self.run_scan(server);
        }
        for group in 0..self.groups.len() {
            self.settle(group);
        }
        let conns: Vec<Conn> = self.ends.keys().copied().collect();
        for conn in conns {
            if self.rng.chance(Probability::percent(60)) {
                self.deliver(conn);
            }
        }
    }

    fn dial(&mut self, server: usize) {
        let Some((token, to)) = self.servers[server].dials.pop_front() else { return };
        let found = self.servers.iter().position(|other| other.at == to && !other.dead);
        let Some(other) = found.filter(|_| !self.servers[server].dead) else {
            self.notify(server, &NetworkEvent::Unreachable { token, why: "nobody is there" });
            return;
        };
        let (near, far) = (Conn(self.conns), Conn(self.conns + 1));
        self.conns += 2;
        let end = |server, other| End { server, other, queue: VecDeque::new(), adopted: false };
        self.ends.insert(near, end(server, far));
        self.ends.insert(far, end(other, near));
        let (here, there) = (self.servers[server].at, self.servers[other].at);
        self.notify(server, &NetworkEvent::Opened { conn: near, by: Opening::Dialled(token), peer: there });
        let by = Opening::Accepted(PortId(1));
        assert!(
            !self.notify(other, &NetworkEvent::Opened { conn: far, by, peer: here }),
            "it counts as a client's until it is adopted"
        );
    }

    fn notify(&mut self, server: usize, event: &NetworkEvent<'_>) -> bool {
        let servers = self.loads(server);
        self.with(server, |clusters, now, state, out| {
            clusters.on_network_event(now, event, state, || servers, out)
        })
    }

    fn loads(&self, server: usize) -> Vec<ServerLoad> {
        let group = &self.groups[self.servers[server].group];
        let load = |server: &usize| ServerLoad { client: self.servers[*server].at.to_string(), sessions: 0 };
        group.servers.iter().map(load).collect()
    }

    fn run_scan(&mut self, server: usize) {
        let Some(look) = self.servers[server].scans.pop_front() else { return };
        let looked = self.groups[self.servers[server].group].rows.scan(&look);
        self.with(server, |clusters, _, state, out| clusters.on_rows(&looked, state, out));
    }

    /// Commits a cluster's next proposal, or injects a failure.
    fn settle(&mut self, group: usize) {
        let Some((server, token, command)) = self.groups[group].proposed.pop_front() else { return };
        if self.rng.chance(self.fault_rate) {
            // Either reject the proposal, or report an unknown outcome and commit it later or never.
            let result = if self.rng.chance(Probability::percent(50)) {
                if self.rng.chance(Probability::percent(50)) {
                    self.groups[group].proposed.push_back((server, None, command));
                }
                ProposalResult::Unknown
            } else {
                ProposalResult::Busy
            };
            if let Some(token) = token {
                self.with(server, |clusters, now, _, out| {
                    clusters.on_proposal_result(now, token, result, out);
                });
            }
            return;
        }
        let outcome = self.apply(group, command);
        if let Some(token) = token {
            self.with(server, |clusters, now, _, out| {
                clusters.on_proposal_result(now, token, ProposalResult::Applied(&outcome), out);
            });
        }
    }

    fn deliver(&mut self, conn: Conn) {
        let Some(end) = self.ends.get_mut(&conn) else { return };
        let (server, adopted) = (end.server, end.adopted);
        let Some(bytes) = end.queue.pop_front() else { return };
        let Some(bytes) = bytes else {
            self.ends.remove(&conn);
            self.notify(server, &NetworkEvent::Closed { conn, why: Why::Broken });
            return;
        };
        let (frames, _) = LengthFrames::split(&bytes, usize::MAX).expect("frames");
        if self.notify(server, &NetworkEvent::Frames { conn, frames: frames.clone() }) {
            return;
        }
        // Adopt the connection, as a server does when a cluster's handshake arrives on a connection that has
        // not logged in.
        assert!(!adopted);
        let route = Route::decode(frames.last().expect("one frame")).expect("a Route");
        let Some(Payload::NetworkDiscoveryPacket(packet)) = route.payload else { panic!("{route:?}") };
        let peer = SocketAddr::new(IpAddr::from([10, 9, 9, 9]), 1);
        let servers = self.loads(server).into_iter().map(|server| server.client).collect();
        let taken = self.with(server, |clusters, now, state, out| {
            let cluster = state.key().map(|key| key.identity().0.to_vec().into());
            let welcome = Welcome { servers, cluster, ..Welcome::default() };
            clusters.adopt(now, conn, peer, route.id, &packet, welcome, out)
        });
        assert!(taken);
        self.ends.get_mut(&conn).expect("the entry exists").adopted = true;
    }

    /// A user's imported messages, as (source cluster, sender, text).
    pub(super) fn fetched(&self, group: usize, user: UserId) -> Vec<(String, String, String)> {
        let group = &self.groups[group];
        let mut fetched = Vec::new();
        for conversation in group.state.conversations_of(user) {
            let found = group.state.conversation(conversation).expect("the entry exists");
            let Kind::Foreign { cluster, .. } = found.kind() else { continue };
            let message = |stored: Stored| {
                let text = String::from_utf8(stored.payload.to_vec()).expect("text");
                (cluster.to_string(), stored.sender_name.to_string(), text)
            };
            let mut wanted = ReadRequest::all(user, conversation);
            loop {
                let read = match group.state.read(0, &wanted) {
                    ReadResult::Messages(messages) => messages,
                    ReadResult::Look { look, wanted } => {
                        group.state.finish_read(&wanted, &group.rows.scan(&look).rows)
                    }
                };
                fetched.extend(read.messages.into_iter().map(message));
                let Some(next) = read.next else { break };
                wanted.from = next;
            }
        }
        fetched
    }

    /// Marks a user's imported messages as read: all of them, or a random prefix of each conversation.
    pub(super) fn read(&mut self, group: usize, user: UserId, all: bool) {
        let state = &self.groups[group].state;
        let unread = state.unread(user).map(|(conversation, first)| {
            let last = state.conversation(conversation).expect("the entry exists").last();
            (conversation, first, last)
        });
        let unread: Vec<_> = unread.collect();
        let mut upto = |(conversation, first, last): (_, Sequence, Sequence)| {
            let sequence = if all { last } else { Sequence(self.rng.between(first.0..=last.0)) };
            (user, Place { conversation, sequence })
        };
        let marks: Vec<_> = unread.into_iter().map(&mut upto).collect();
        self.apply(group, Command::Read { marks });
    }

    /// Advances the user's read mark in each unread conversation to `sequence`.
    pub(super) fn read_upto(&mut self, group: usize, user: UserId, sequence: u64) {
        let unread = self.groups[group].state.unread(user);
        let place = |(conversation, _)| Place { conversation, sequence: Sequence(sequence) };
        let marks = unread.map(|unread| (user, place(unread))).collect();
        self.apply(group, Command::Read { marks });
    }

    /// How many messages from other clusters were put into a cluster's log, duplicates included.
    pub(super) fn proposed(&self, group: usize) -> usize {
        self.groups[group].imported
    }

    pub(super) fn counter(&self, group: usize, server: usize, name: &str) -> u64 {
        let server = self.groups[group].servers[server];
        let counters = self.servers[server].clusters.counters();
        counters.into_iter().find(|(other, _)| *other == name).expect("a counter").1
    }
}
