//! A test cluster with in-memory disks. Tests deliver, drop and delay messages explicitly, and control the
//! clock.

mod image;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Applied, Entry, Found, Index, Lsn, RangeRows, Read, Refusal, Row, Term, Why, Write};

pub(super) use self::image::Image;
use super::disk::HardState;
use super::{Message, Options, Raft, RuleSwitches};
use crate::replicated::{
    Change, ChangeError, LogInput, LogOutbox, LogOutput, MemberId, MemberRole, ReplicatedLog, Status,
};

pub(super) fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) raft: Raft,
    pub(super) is_alive: bool,
    /// The contents of the disk, including unsynced writes. `durable` has only the synced writes.
    pub(super) seen: Image,
    pub(super) durable: Image,
    unsynced: VecDeque<Write>,
    synced: Lsn,
    /// Whether `settle` makes writes durable.
    pub(super) syncs: bool,
    /// Whether the service takes snapshots. If so, it stores each record as a row, keyed by the record's
    /// index.
    pub(super) keeps_rows: bool,
    /// The rows that changed since the last request for rows.
    fresh: Vec<Row>,
    snapshots: BTreeMap<u64, (Applied, Vec<(Bytes, Bytes)>)>,
    pub(super) reads: VecDeque<Read>,
    /// The service's records: those restored from the snapshot, followed by those applied since.
    pub(super) records: Vec<Bytes>,
    /// The number of records that a checker has already verified.
    pub(super) records_checked: usize,
    pub(super) refused: Vec<Refusal>,
    pub(super) barriers: Vec<u64>,
    pub(super) changed: Vec<(u64, Result<(), ChangeError>)>,
    pub(super) notes: Vec<String>,
    /// The values of the `Leads` outputs, which tell the service whether this member is the leader.
    pub(super) leads: Vec<bool>,
    pub(super) scanned: Vec<RangeRows>,
    pub(super) rows_requests: u64,
}

pub(super) struct Cluster {
    pub(super) now: Time,
    pub(super) nodes: BTreeMap<MemberId, Node>,
    /// Messages in flight, in the order in which they were sent.
    pub(super) in_flight: VecDeque<(MemberId, MemberId, Message)>,
    /// The directed links that drop all messages.
    pub(super) cut: BTreeSet<(MemberId, MemberId)>,
    options: Options,
    rules: RuleSwitches,
    /// Whether members check the identity of their log.
    checks_identity: bool,
    seed: u64,
    voters: Vec<String>,
    pub(super) delivered: Vec<(MemberId, MemberId, Message)>,
}

pub(super) fn id(name: &str) -> MemberId {
    MemberId::of(name)
}

impl Cluster {
    /// Creates a cluster of running, connected servers without a leader.
    pub(super) fn new(names: &[&str]) -> Self {
        Self::with(names, Options::default())
    }

    pub(super) fn with(names: &[&str], options: Options) -> Self {
        let mut cluster = Self::unstarted(names, options);
        cluster.start_all();
        cluster
    }

    /// Creates a cluster without starting it, so that a test can fill the disks first.
    pub(super) fn unstarted(names: &[&str], options: Options) -> Self {
        let mut cluster = Self {
            now: Time::since_start(Duration::from_secs(1)),
            nodes: BTreeMap::new(),
            in_flight: VecDeque::new(),
            cut: BTreeSet::new(),
            options,
            rules: RuleSwitches::ALL,
            checks_identity: false,
            seed: 1,
            voters: names.iter().map(|name| (*name).to_owned()).collect(),
            delivered: Vec::new(),
        };
        for name in names {
            cluster.add_node(name);
        }
        cluster
    }

    pub(super) fn with_rules(&mut self, rules: RuleSwitches) {
        self.rules = rules;
    }

    /// Enables the log identity check for members that start from now on.
    pub(super) fn check_identity(&mut self) {
        self.checks_identity = true;
    }

    /// Changes the random seed for members that start from now on.
    pub(super) fn reseed(&mut self, seed: u64) {
        self.seed = seed;
    }

    /// Stops a server and wipes its disk.
    pub(super) fn lose_disk(&mut self, name: &str) {
        if self.node(name).is_alive {
            self.crash(name);
        }
        self.node_mut(name).durable = Image::default();
    }

    /// Starts all stopped servers with the current rule switches.
    pub(super) fn start_all(&mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            if !self.nodes[&id].is_alive {
                self.start(id);
            }
        }
    }

    /// Answers all pending reads of a server.
    pub(super) fn serve(&mut self, name: &str) {
        while self.serve_reads(id(name)) {}
    }

    /// Adds a server without starting it.
    pub(super) fn add_node(&mut self, name: &str) {
        let raft = self.raft(name);
        let node = Node {
            name: name.to_owned(),
            raft,
            is_alive: false,
            seen: Image::default(),
            durable: Image::default(),
            unsynced: VecDeque::new(),
            synced: Lsn(0),
            syncs: true,
            keeps_rows: false,
            fresh: Vec::new(),
            leads: Vec::new(),
            scanned: Vec::new(),
            rows_requests: 0,
            snapshots: BTreeMap::new(),
            reads: VecDeque::new(),
            records: Vec::new(),
            records_checked: 0,
            refused: Vec::new(),
            barriers: Vec::new(),
            changed: Vec::new(),
            notes: Vec::new(),
        };
        self.nodes.insert(id(name), node);
    }

    fn raft(&mut self, name: &str) -> Raft {
        self.seed += 1;
        let raft = Raft::new(self.options.clone(), name, &self.voters, self.seed).with_rules(self.rules);
        if self.checks_identity { raft.with_identity() } else { raft }
    }

    /// Starts a server with the durable contents of its disk.
    fn start(&mut self, id: MemberId) {
        let name = self.nodes[&id].name.clone();
        let raft = self.raft(&name);
        let node = self.nodes.get_mut(&id).expect("known");
        node.raft = raft;
        node.is_alive = true;
        node.seen = node.durable.clone();
        node.unsynced.clear();
        node.synced = Lsn(0);
        node.reads.clear();
        node.snapshots.clear();
        node.records.clear();
        node.records_checked = 0;
        node.fresh.clear();
        node.leads.clear();
        let recovered = node.durable.recovered();
        self.input(id, LogInput::Recovered(&recovered));
        self.input(id, LogInput::Start);
        let others: Vec<MemberId> = self.nodes.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            if self.nodes[&other].is_alive {
                self.input(other, LogInput::MemberUp(id));
                self.input(id, LogInput::MemberUp(other));
            }
        }
    }

    pub(super) fn restart(&mut self, name: &str) {
        self.start(id(name));
    }

    /// Crashes a server: writes that are not durable are lost, and its links break.
    pub(super) fn crash(&mut self, name: &str) {
        let gone = id(name);
        self.node_mut(name).is_alive = false;
        self.in_flight.retain(|(from, to, _)| *from != gone && *to != gone);
        let others: Vec<MemberId> =
            self.nodes.values().filter(|node| node.is_alive).map(|node| id(&node.name)).collect();
        for other in others {
            self.input(other, LogInput::MemberDown(gone, Why::Broken));
        }
    }

    pub(super) fn node(&self, name: &str) -> &Node {
        &self.nodes[&id(name)]
    }

    pub(super) fn node_mut(&mut self, name: &str) -> &mut Node {
        self.nodes.get_mut(&id(name)).expect("a known server")
    }

    pub(super) fn raft_of(&self, name: &str) -> &Raft {
        &self.node(name).raft
    }

    pub(super) fn status(&self, name: &str) -> Status {
        self.raft_of(name).status()
    }

    /// Passes an input to a member and executes the outputs. Syncs, reads and messages are queued for later.
    pub(super) fn input(&mut self, to: MemberId, input: LogInput<'_, Message>) {
        let now = self.now;
        let node = self.nodes.get_mut(&to).expect("known");
        let mut out = LogOutbox::new(true);
        node.raft.handle(now, input, &mut out);
        let outputs: Vec<_> = out.drain().collect();
        self.execute(to, outputs);
    }

    /// Calls `act` directly on a member, and executes the outputs.
    pub(super) fn act(&mut self, name: &str, act: impl FnOnce(&mut Raft)) {
        let now = self.now;
        let raft = &mut self.node_mut(name).raft;
        raft.now = now;
        act(raft);
        let outputs: Vec<_> = raft.out.drain().collect();
        self.execute(id(name), outputs);
    }

    fn execute(&mut self, of: MemberId, outputs: Vec<LogOutput<Message>>) {
        let node = self.nodes.get_mut(&of).expect("known");
        let mut rows_requested = false;
        for output in outputs {
            match output {
                LogOutput::Send(to, message) => self.in_flight.push_back((of, to, message)),
                LogOutput::Write(write) => {
                    node.seen.take(write.clone());
                    node.unsynced.push_back(write);
                }
                LogOutput::Read(read) => node.reads.push_back(read),
                LogOutput::Committed { index, record } => {
                    let key = Bytes::copy_from_slice(&index.0.to_be_bytes());
                    node.fresh.push(Row { key, value: Some(record.clone()) });
                    node.records.push(record);
                    assert_eq!(index.0, node.records.len() as u64, "records are applied without gaps");
                }
                LogOutput::Refused { why, .. } => node.refused.push(why),
                LogOutput::Barrier { token } => node.barriers.push(token),
                LogOutput::Restore { rows, first, last } => {
                    if first {
                        node.records.clear();
                        node.records_checked = 0;
                        node.fresh.clear();
                    }
                    node.records.extend(rows.into_iter().filter_map(|row| row.value));
                    assert!(
                        last.is_none_or(|last| last.0 == node.records.len() as u64),
                        "a chunk of the snapshot is missing"
                    );
                }
                LogOutput::Changed { token, result } => node.changed.push((token, result)),
                LogOutput::Left => unreachable!("these members have no goal"),
                LogOutput::Note(text) | LogOutput::Warning(text) => node.notes.push(text),
                LogOutput::WantsRows => {
                    rows_requested = true;
                    node.rows_requests += 1;
                }
                LogOutput::Leads(leads) => node.leads.push(leads),
                LogOutput::Scanned(rows) => node.scanned.push(rows),
            }
        }
        if node.keeps_rows && rows_requested {
            let rows = std::mem::take(&mut node.fresh);
            self.input(of, LogInput::StoreRows { rows });
        }
    }

    /// Makes the writes of a server durable.
    pub(super) fn sync(&mut self, name: &str) {
        let node = self.node_mut(name);
        if node.unsynced.is_empty() {
            return;
        }
        while let Some(write) = node.unsynced.pop_front() {
            node.durable.take(write);
            node.synced = node.synced.next();
        }
        let synced = node.synced;
        self.input(id(name), LogInput::Stored(synced));
    }

    fn serve_reads(&mut self, of: MemberId) -> bool {
        let node = self.nodes.get_mut(&of).expect("known");
        let Some(read) = node.reads.pop_front() else { return false };
        let found = match read {
            Read::Look(look) => {
                let row = |(key, value): (&Bytes, &Bytes)| {
                    Ok::<_, Infallible>(Row { key: key.clone(), value: Some(value.clone()) })
                };
                let looked =
                    look.gather(node.seen.rows.range(look.from.clone()..look.until.clone()).map(row));
                Found::Looked(looked.expect("infallible"))
            }
            Read::Entries { from, upto, bytes_max } => {
                Found::Entries { from, entries: node.seen.read(from, upto, bytes_max) }
            }
            Read::Rows { token, part, bytes_max } => {
                if part == 0 {
                    let rows = node.seen.rows.clone().into_iter().collect();
                    node.snapshots.insert(token, (node.seen.applied.clone(), rows));
                }
                let (applied, rest) = node.snapshots.get_mut(&token).expect("a read that has begun");
                let (mut bytes, mut rows) = (0, Vec::new());
                while !rest.is_empty() && (rows.is_empty() || bytes < bytes_max) {
                    let (key, value) = rest.remove(0);
                    bytes += key.len() + value.len();
                    rows.push(Row { key, value: Some(value) });
                }
                Found::Rows { token, part, applied: applied.clone(), rows, last: rest.is_empty() }
            }
            Read::EndRows { token } => {
                node.snapshots.remove(&token);
                return true;
            }
        };
        self.input(of, LogInput::Found(found));
        true
    }

    /// Delivers the oldest message in flight. Returns false if there is none.
    pub(super) fn deliver_one(&mut self) -> bool {
        let Some((from, to, message)) = self.in_flight.pop_front() else { return false };
        if self.nodes[&to].is_alive && !self.cut.contains(&(from, to)) {
            self.delivered.push((from, to, message.clone()));
            self.input(to, LogInput::Message { from, message });
        }
        true
    }

    /// Runs the cluster until it is idle, without advancing the clock.
    pub(super) fn settle(&mut self) {
        for _ in 0..100_000 {
            let mut is_quiet = true;
            for of in self.nodes.keys().copied().collect::<Vec<_>>() {
                let node = &self.nodes[&of];
                if !node.is_alive {
                    continue;
                }
                let (name, syncs, is_unsynced) = (node.name.clone(), node.syncs, !node.unsynced.is_empty());
                if node.raft.deadline().is_some_and(|at| at <= self.now) {
                    self.input(of, LogInput::Timeout);
                    is_quiet = false;
                }
                if syncs && is_unsynced {
                    self.sync(&name);
                    is_quiet = false;
                }
                is_quiet &= !self.serve_reads(of);
            }
            is_quiet &= !self.deliver_one();
            if is_quiet {
                return;
            }
        }
        panic!("the cluster never settles");
    }

    /// Advances the clock, running the cluster at each deadline on the way.
    pub(super) fn advance(&mut self, by: Duration) {
        let end = self.now + by;
        loop {
            self.settle();
            let next = self
                .nodes
                .values()
                .filter(|node| node.is_alive)
                .filter_map(|node| node.raft.deadline())
                .min();
            match next {
                Some(at) if at <= end => self.now = self.now.max(at),
                _ => break,
            }
        }
        self.now = end;
        self.settle();
    }

    /// Forces a server to start an election, even if the others have recently heard from a leader.
    pub(super) fn campaign(&mut self, name: &str) {
        self.act(name, |raft| {
            raft.set_election_timer();
            raft.campaign(true);
        });
    }

    /// Makes the server `name` the leader.
    pub(super) fn elect(&mut self, name: &str) {
        self.campaign(name);
        self.settle();
        assert_eq!(self.status(name).role, MemberRole::Leader, "{:?}", self.node(name).notes);
    }

    pub(super) fn propose(&mut self, name: &str, record: &str) {
        let record = Bytes::copy_from_slice(record.as_bytes());
        self.input(id(name), LogInput::Propose { record });
    }

    pub(super) fn barrier(&mut self, name: &str, token: u64) {
        self.input(id(name), LogInput::Barrier { token });
    }

    pub(super) fn change(&mut self, name: &str, token: u64, change: Change) {
        self.input(id(name), LogInput::Change { token, change });
    }

    /// Cuts the link between two servers in both directions.
    pub(super) fn partition(&mut self, one: &str, other: &str) {
        self.cut.insert((id(one), id(other)));
        self.cut.insert((id(other), id(one)));
    }

    /// Cuts all links of a server.
    pub(super) fn isolate(&mut self, name: &str) {
        for other in self.nodes.values().map(|node| node.name.clone()).collect::<Vec<_>>() {
            self.partition(name, &other);
        }
    }

    pub(super) fn heal(&mut self) {
        self.cut.clear();
    }

    pub(super) fn leaders(&self) -> Vec<&str> {
        let leads = |node: &&Node| node.is_alive && node.raft.status().role == MemberRole::Leader;
        self.nodes.values().filter(leads).map(|node| node.name.as_str()).collect()
    }

    pub(super) fn records(&self, name: &str) -> Vec<String> {
        let records = &self.node(name).records;
        records.iter().map(|record| String::from_utf8_lossy(record).into_owned()).collect()
    }

    pub(super) fn log(&self, name: &str) -> Vec<u64> {
        let raft = self.raft_of(name);
        let (first, last) = (raft.status().first, raft.status().last);
        (first.0..=last.0).map(|index| raft.log.term(Index(index)).expect("known").0).collect()
    }

    /// Fills a disk with entries of the given terms, and stores `term` as the current term.
    pub(super) fn fill(&mut self, name: &str, terms: &[u64], term: u64) {
        let image = &mut self.node_mut(name).durable;
        for (index, of) in (1..).zip(terms) {
            let record = super::entry::Payload::NoOp.to_bytes();
            image.entries.insert(Index(index), Entry { index: Index(index), term: Term(*of), record });
        }
        self.fill_state(name, term, None);
    }

    pub(super) fn fill_state(&mut self, name: &str, term: u64, voted: Option<&str>) {
        let (term, voted_for) = (Term(term), voted.map(MemberId::of));
        let state = HardState { term, voted_for, ..HardState::default() };
        self.node_mut(name).durable.state = Some(state.to_bytes());
    }

    /// Takes the messages that were delivered since the last call.
    pub(super) fn take_delivered(&mut self) -> Vec<(MemberId, MemberId, Message)> {
        std::mem::take(&mut self.delivered)
    }
}
