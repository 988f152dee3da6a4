//! A simulation of entire servers, not only their agents. It runs sans-io servers over byte streams, with
//! their links and their *masters* (the clients that send commands). Dialling, heartbeats, handshakes and the
//! `alive` command therefore work as they do over real sockets. The world uses no socket, clock or thread:
//! everything is derived from one seed.
//!
//! **Simulated:**
//! - Processes that start, crash and freeze, and machines that disappear.
//! - TCP as a process sees it: reads and writes of any size, full buffers, delays, stalls, resets, refused or
//!   unanswered connections, and network partitions that block data until they heal.
//! - The connections, datagrams, HTTP and on-disk logs of the agents that a server hosts.
//!
//! **Not simulated:** the time that a server takes to handle an input, bandwidth limits other than buffer
//! sizes, and encryption. A TLS port behaves as if every handshake succeeded.
//!
//! [`ServerWorld`] explains how to drive the world.

mod actions;
mod boxes;
mod clients;
mod datagrams;
mod disks;
mod ends;
mod event;
mod faults;
mod happening;
mod host;
mod http;
mod lab;
mod network;
mod pipe;
mod ports;
mod records;
mod turn;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{CommandResult, Fetch, HostCommand, HttpResponse};
use ovid_server::server::{PortKind, Server, Status};
use ovid_sim::host_work::HostWork;
use ovid_sim::{Delay, Digest, Figures, Outcome, Violation};

pub use self::boxes::{box_addresses, boxes};
pub use self::clients::Visitor;
use self::datagrams::DatagramNetwork;
pub use self::datagrams::{ClientSocket, Datagrams};
use self::disks::Disks;
use self::ends::Holder;
pub use self::faults::ServerFaults;
pub use self::happening::{Happening, Seen};
use self::host::Host;
use self::http::Reply;
pub use self::lab::{LabSettings, lab, lab_addresses, overlay_lab};
use self::network::Network;
use self::ports::Ports;

/// The settings of the simulated byte streams.
#[derive(Clone, Copy, Debug)]
pub struct Streams {
    /// The distribution of the one-way delay. Each direction of each connection draws one fixed delay.
    pub delay: Delay,
    /// The capacity of one direction of a connection, in bytes. It models the socket buffers.
    pub pipe_bytes: usize,
    /// The probability that a read returns only a few bytes.
    pub short_reads: Probability,
    /// The probability that a write fails with "would block" although the send buffer has space.
    pub short_writes: Probability,
    /// The size of a server's listen backlog. While it is full, connection attempts get no response.
    pub backlog_max: usize,
}

impl Default for Streams {
    fn default() -> Self {
        Self {
            delay: Delay::Uniform {
                shortest: Duration::from_micros(20),
                longest: Duration::from_micros(400),
            },
            pipe_bytes: 256 * 1024,
            short_reads: Probability::percent(25),
            short_writes: Probability::percent(2),
            backlog_max: 128,
        }
    }
}

/// Creates a server from its number, its incarnation and the current time. Incarnations are numbered across
/// all servers of the world: the first start of any server is 1, the next start is 2, and so on.
pub type Maker = Box<dyn FnMut(u16, u32, Time) -> Server>;

/// A test hook that rewrites the output of servers before it reaches the network. Tests use it to make a
/// correct server misbehave, and so prove that a checker can fail.
pub trait Saboteur {
    /// Called for each line, including its newline, that `server` writes to a connection of the given port
    /// kind. The bytes appended to `out` are sent instead. The connections of agents are not affected.
    ///
    /// Connections have the same numbers as in [`Seen`]; 0 stands for queries by [`ServerWorld::ask_inside`].
    fn line(&mut self, server: u16, port_kind: PortKind, connection: u64, line: &[u8], out: &mut Vec<u8>);
}

/// A simulated network of whole servers.
///
/// Drive it one event at a time with [`ServerWorld::advance`], or with [`ServerWorld::run_for`]. After
/// [`ServerWorld::watch`], [`ServerWorld::take_happenings`] returns the recorded events. Methods that take a
/// server's id panic if that server is not running, unless their documentation says otherwise.
pub struct ServerWorld {
    now: Time,
    hosts: SortedMap<u16, Host>,
    network: Network,
    disks: Disks,
    /// Maps the address at which each server listens for other servers to that server's number.
    addresses: SortedMap<SocketAddr, u16>,
    ports: Ports,
    datagrams: DatagramNetwork,
    maker: Maker,
    incarnations: u32,
    saboteur: Option<Box<dyn Saboteur>>,
    happenings: Option<Vec<Happening>>,
    /// The clients whose connections have had activity since the last call to `take_visited`.
    visited: BTreeSet<Visitor>,
    /// The responses to clients' HTTP requests.
    replies: SortedMap<Visitor, Reply>,
    host_work: HostWork<u16>,
    partitions: u64,
    digest: Digest,
    inputs: u64,
}

/// Setup and time.
impl ServerWorld {
    /// Creates a world in which server 0 listens at the first of `addresses`, server 1 at the second, and so
    /// on. No server is running yet.
    pub fn new(
        addresses: impl IntoIterator<Item = SocketAddr>,
        streams: Streams,
        seed: u64,
        maker: Maker,
    ) -> Self {
        let addresses: Vec<SocketAddr> = addresses.into_iter().collect();
        Self {
            now: Time::ZERO,
            hosts: SortedMap::new(),
            network: Network::new(streams, Rng::new(seed)),
            disks: Disks::default(),
            addresses: addresses.iter().copied().zip(0..).collect(),
            ports: Ports::new(addresses),
            datagrams: DatagramNetwork::default(),
            maker,
            incarnations: 0,
            saboteur: None,
            happenings: None,
            visited: BTreeSet::new(),
            replies: SortedMap::new(),
            host_work: HostWork::default(),
            partitions: 0,
            digest: Digest::default(),
            inputs: 0,
        }
    }

    /// Installs a saboteur that rewrites the servers' output.
    pub fn sabotage(&mut self, saboteur: Box<dyn Saboteur>) {
        self.saboteur = Some(saboteur);
    }

    /// Mocks the external commands that agents run ([`Work::Run`](ovid_agent::Work::Run)). `run` receives the
    /// server and the command, and returns the result. Commands take no simulated time. By default, every
    /// command exits with status 0 and no output.
    pub fn run_commands_by(
        &mut self,
        run: impl FnMut(u16, &HostCommand) -> CommandResult + Send + Sync + 'static,
    ) {
        self.host_work.run_by(run);
    }

    /// Mocks the HTTP servers that agents call ([`Work::Fetch`](ovid_agent::Work::Fetch)). `answer` receives
    /// the server and the request, and returns the response or an error. Requests take no simulated time. By
    /// default, no HTTP server is running.
    pub fn answer_fetches_by(
        &mut self,
        answer: impl FnMut(u16, &Fetch) -> Result<HttpResponse, String> + Send + Sync + 'static,
    ) {
        self.host_work.answer_by(answer);
    }

    /// Starts recording events for [`ServerWorld::take_happenings`].
    pub fn watch(&mut self) {
        self.happenings.get_or_insert_default();
    }

    /// Takes the events since the last call, in order.
    pub fn take_happenings(&mut self) -> Vec<Happening> {
        self.happenings.as_mut().map_or_default(std::mem::take)
    }

    /// The current simulated time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Handles the next event if it is due by `until`. Otherwise advances the time to `until` and returns
    /// `false`.
    pub fn advance(&mut self, until: Time) -> bool {
        let Some((at, event)) = self.network.schedule.pop(until) else {
            self.now = self.now.max(until);
            return false;
        };
        self.now = self.now.max(at);
        self.handle_event(event);
        true
    }

    /// Handles all events of the next `duration`.
    pub fn run_for(&mut self, duration: Duration) {
        let until = self.now + duration;
        while self.advance(until) {}
    }

    /// Advances time without running anything, as if the simulating machine were suspended. Events that
    /// become due in this period are handled late.
    pub fn skip(&mut self, duration: Duration) {
        self.now = self.now + duration;
    }

    /// The number of inputs that servers have handled.
    pub fn inputs(&self) -> u64 {
        self.inputs
    }

    /// A digest of all inputs so far and their times.
    pub fn digest(&self) -> u64 {
        self.digest.value()
    }

    /// Builds the outcome of a run that ended at `step`. An error in `result` holds the violated property's
    /// name and a description.
    #[doc(hidden)]
    pub fn outcome(&self, result: Result<(), (&'static str, String)>, step: u64, messages: u64) -> Outcome {
        let simulated_ns = self.now.as_nanos();
        let violation =
            result.err().map(|(checker, what)| Violation { checker, step, at_ns: simulated_ns, what });
        let figures = Figures { events: self.inputs, messages, simulated_ns, digest: self.digest() };
        Outcome { figures, violation }
    }

    /// The world's random number generator.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.network.rng
    }
}

/// Processes.
impl ServerWorld {
    /// Starts server `id`, which must not be running.
    pub fn start(&mut self, id: u16) {
        self.incarnations += 1;
        let server = (self.maker)(id, self.incarnations, self.now);
        let before = self.hosts.insert(id, Host::new(server, self.incarnations, self.now));
        assert!(before.is_none(), "server {id} is already running");
        let incarnation = self.incarnations;
        self.record(id, || Seen::Started { incarnation });
        self.host_mut(id).traces = self.record_trace(id);
        self.network.machine_starts(id, self.now);
        self.turn(id, |_, _| {});
    }

    /// Kills a server's process. Its machine closes the connections. Peers receive the data that was already
    /// sent before they see the close.
    pub fn kill(&mut self, id: u16) {
        let holder = self.remove(id);
        for end in self.network.held_by(holder) {
            self.network.close(end, self.now);
        }
    }

    /// Makes a server's machine disappear. Its peers are not notified, and data in flight is lost. The peers
    /// get no response until the machine restarts, and then get a reset.
    pub fn vanish(&mut self, id: u16) {
        let holder = self.remove(id);
        let mut ends = self.network.held_by(holder);
        ends.extend(self.network.held_by(Holder::Client { machine: id }));
        self.network.vanish(id, &ends, self.now);
    }

    /// Freezes the process of a server; its machine keeps running.
    pub fn pause(&mut self, id: u16) {
        if !std::mem::replace(&mut self.host_mut(id).frozen, true) {
            self.record(id, || Seen::Paused);
        }
    }

    /// Resumes a server's process, which then receives everything that arrived while it was frozen.
    pub fn resume(&mut self, id: u16) {
        if std::mem::replace(&mut self.host_mut(id).frozen, false) {
            self.record(id, || Seen::Resumed);
            self.thaw(id);
        }
    }

    /// Whether server `id` is running. This includes paused servers.
    pub fn runs(&self, id: u16) -> bool {
        self.hosts.contains_key(&id)
    }

    /// Whether server `id` is paused; `false` if it is not running.
    pub fn is_paused(&self, id: u16) -> bool {
        self.hosts.get(&id).is_some_and(|host| host.frozen)
    }

    /// The servers that are running and not paused, in ascending order.
    pub fn running(&self) -> Vec<u16> {
        self.hosts.iter().filter(|(_, host)| !host.frozen).map(|(id, _)| *id).collect()
    }

    /// The incarnation of server `id`.
    pub fn incarnation(&self, id: u16) -> u32 {
        self.host(id).incarnation
    }

    /// The status that server `id` reports about itself.
    pub fn status(&self, id: u16) -> Status {
        self.host(id).server.status(self.now)
    }

    /// Runs a master's command on server `id` and returns the response in chunks, including its newline. The
    /// query takes no time, bypasses the network and works even on a paused server. If a `Saboteur` is
    /// installed, it rewrites these responses too.
    pub fn ask_inside(&mut self, id: u16, command: &str) -> Vec<bytes::Bytes> {
        let parts = self.hosts.get_mut(&id).expect("the server is running").ask(command, self.now);
        let Some(saboteur) = &mut self.saboteur else { return parts };
        let (line, mut out) = (parts.concat(), Vec::new());
        saboteur.line(id, PortKind::Masters, 0, &line, &mut out);
        vec![out.into()]
    }

    /// The connections of server `id`. Each item holds the connection's number and the server at the other
    /// end (`None` if that end is a client).
    pub fn connections(&self, id: u16) -> impl Iterator<Item = (u64, Option<u16>)> {
        self.host(id).ends.values().map(|end| {
            let other = self.network.end(end.other()).and_then(|other| other.holder.server());
            (end.connection, other)
        })
    }
}

/// Network faults. These methods identify servers and other machines ([`ServerWorld::add_machine`]) by
/// number.
impl ServerWorld {
    /// Starts a one-way partition from the servers `from` to the servers `to`, and returns its id. Stream
    /// data is held at the sender, connection attempts get no response, and datagrams are lost.
    pub fn part(&mut self, from: &[u16], to: &[u16]) -> u64 {
        self.partitions += 1;
        let id = self.partitions;
        self.network.partition(id, from, to);
        if let Some(first) = from.iter().min() {
            self.record(*first, || Seen::Parted { id, from: from.to_vec(), to: to.to_vec() });
        }
        id
    }

    /// Heals a partition. Does nothing if it is already healed.
    pub fn heal(&mut self, id: u64) {
        if let Some(first) = self.network.heal(id, self.now) {
            self.record(first, || Seen::Healed { id });
        }
    }

    /// Breaks all connections between two servers. Each side is notified after its own random delay, and
    /// later data is lost.
    pub fn break_between(&mut self, one: u16, other: u16) {
        self.network.break_between(one, other, self.now);
    }

    /// Stalls all connections between two servers for `duration`. Data written during the stall arrives
    /// afterwards.
    pub fn stall_between(&mut self, one: u16, other: u16, duration: Duration) {
        self.network.stall_between(one, other, self.now + duration);
    }
}

impl ServerWorld {
    fn host(&self, id: u16) -> &Host {
        self.hosts.get(&id).unwrap_or_else(|| panic!("server {id} is not running"))
    }

    fn host_mut(&mut self, id: u16) -> &mut Host {
        self.hosts.get_mut(&id).unwrap_or_else(|| panic!("server {id} is not running"))
    }

    fn remove(&mut self, id: u16) -> Holder {
        let host = self.hosts.remove(&id).unwrap_or_else(|| panic!("server {id} is not running"));
        self.disks.crash(id, &mut self.network.rng);
        self.ports.close_all(id);
        self.record(id, || Seen::Crashed);
        host.holder(id)
    }
}
