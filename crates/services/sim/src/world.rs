//! The simulated world. It hosts thousands of agents of one type, each on its own virtual server, delivers
//! their messages without encoding them, and injects the faults that the caller requests. The *carrier* is
//! the kind of network between the agents.
//!
//! **The `stream` carrier.** An agent can reach the peers to which it has a link that is up. An *epoch* lasts
//! from when a link comes up until it goes down. Within one epoch, messages arrive in order, without gaps or
//! duplicates, and none arrives after [`Input::LinkDown`](ovid_agent::Input::LinkDown). Partitions and stalls
//! delay messages. A broken link or a crash of the receiver drops the messages in flight.
//!
//! Links added by the caller ([`World::link`]) are persistent: they reconnect whenever they go down. Links
//! opened by an agent ([`Output::Link`](ovid_agent::Output::Link)) do not.
//!
//! **The `datagram` carrier.** There are no links. Each message travels independently, and a partition drops
//! it.
//!
//! The connections, datagrams and HTTP requests that agents exchange with external programs are subject to
//! the same faults; see the `outside` module. All random choices derive from [`Settings::seed`], so the same
//! sequence of calls produces the same run.

mod agent_links;
mod clock;
mod contents;
mod crashes;
mod delivery;
mod disk;
mod event;
mod flights;
mod happened;
mod host;
mod link_state;
mod links;
mod mark;
mod outside;
mod partitions;
mod recording;
mod settings;
mod space;
mod store;
mod tracing;
mod workers;

use std::collections::VecDeque;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Outbox, Peer, Port, Session};

use self::agent_links::PendingLinkDown;
pub use self::contents::Damage;
pub use self::contents::{Contents, RowSnapshot};
use self::disk::Disk;
use self::event::{Event, Held};
use self::flights::Flights;
pub use self::happened::{Announcement, Answer, Happened, ReceivedCommand};
pub use self::host::CommandOutcome;
pub use self::link_state::LinkState;
use self::links::Links;
pub use self::outside::address_of;
pub use self::outside::{
    ConnectionId, HttpOutcome, HttpReply, OUTSIDE, OutsideEvent, RequestId, SentRequest,
};
use self::outside::{ExternalNetwork, PipeEnd};
pub use self::partitions::PartitionId;
use self::partitions::Partitions;
use self::recording::Recording;
pub use self::settings::Settings;
use self::workers::Workers;
use crate::queue::Queue;
use crate::{Delay, Digest, Figures, scramble};

/// A simulated world of agents of type `A`.
///
/// ```
/// # mod ovid { pub use ovid_agent::{self as agent, time}; pub use ovid_sim as sim; }
/// use ovid::agent::{Agent, Input, Outbox, Peer, Port, Session, Text};
/// use ovid::sim::{Carrier, Settings, World};
/// use ovid::time::Time;
///
/// /// Greets its friends on command, and shows the greetings that it receives.
/// struct Greeter;
///
/// impl Agent for Greeter {
///     type Msg = Text;
///
///     fn handle(&mut self, _: Time, input: Input<'_, Text>, out: &mut Outbox<Text>) {
///         match input {
///             Input::Commands { mut commands } => {
///                 commands.take();
///                 out.send("friends", Text("hello".to_owned()));
///             }
///             Input::Message { message, .. } => out.say(message.0),
///             _ => {}
///         }
///     }
/// }
///
/// let mut world = World::new(Settings::new(1, Carrier::Stream));
/// let (a, b) = (world.add(Greeter), world.add(Greeter));
/// world.link(a, b);
/// world.route(a, "friends", &[(b, Port(1))]);
/// world.run_until(Time::from_nanos(1_000_000_000));
/// world.command(a, Session(0), "greet");
/// world.run_until(Time::from_nanos(2_000_000_000));
/// assert_eq!(world.take_happened().said[0].line, "hello");
/// ```
#[derive(Debug)]
pub struct World<A: Agent> {
    settings: Settings,
    now: Time,
    queue: Queue<Event>,
    nodes: Vec<Node<A>>,
    links: Links,
    link_downs: VecDeque<PendingLinkDown>,
    partitions: Partitions,
    outside: ExternalNetwork,
    workers: Workers,
    flights: Flights<A::Msg>,
    outbox: Outbox<A::Msg>,
    /// The random number generator for the network.
    network: Rng,
    /// The random number generator for the disks.
    disks: Rng,
    requests: SortedMap<(Peer, Session), u64>,
    next_message: u64,
    encoded: Vec<u8>,
    happened: Happened,
    wrong: Option<BrokenRule>,
    figures: Figures,
    digest: Digest,
    trace: Option<Recording>,
}

/// An agent's violation of its contract with the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenRule {
    /// The name of the rule.
    pub law: &'static str,
    /// A human-readable description.
    pub what: String,
}

/// The virtual server of one agent. With many agents, each access to a node is a cache miss, so the fields
/// that every event reads come first and share a cache line.
#[derive(Debug)]
#[repr(C, align(64))]
struct Node<A> {
    timer: Timer,
    /// The number of times that the agent has crashed.
    incarnation: u32,
    /// The clock drift in parts per million. A positive value means that the clock runs fast.
    drift_ppm: i32,
    started: bool,
    paused: bool,
    /// `None` while the agent is down.
    agent: Option<A>,
    /// The time of the latest timeout, and how many timeouts fired at that instant. Used to detect an agent
    /// whose deadline never advances.
    timeouts: (Time, u32),
    held: Vec<Held>,
    routes: Vec<Route>,
    disk: Option<Box<Disk>>,
    space: space::Space,
    name: String,
}

#[derive(Debug)]
struct Route {
    name: String,
    targets: Vec<(Peer, Port)>,
}

#[derive(Debug, Default)]
struct Timer {
    /// The time of the timeout that is in the event queue.
    scheduled: Option<Time>,
    generation: u32,
}

impl<A: Agent> World<A> {
    /// Creates an empty world.
    pub fn new(settings: Settings) -> Self {
        let mut rng = Rng::new(settings.seed);
        Self {
            network: rng.fork(),
            disks: rng.fork(),
            outside: ExternalNetwork::new(rng.fork()),
            workers: Workers::new(rng.fork()),
            settings,
            now: Time::ZERO,
            queue: Queue::default(),
            nodes: Vec::new(),
            links: Links::default(),
            link_downs: VecDeque::new(),
            partitions: Partitions::default(),
            flights: Flights::default(),
            outbox: Outbox::default(),
            requests: SortedMap::new(),
            next_message: 0,
            encoded: Vec::new(),
            happened: Happened::default(),
            wrong: None,
            figures: Figures::default(),
            digest: Digest::default(),
            trace: None,
        }
    }

    /// Adds an agent. It starts when time advances or when it receives a command. Agents are numbered from 0
    /// in the order in which they are added.
    pub fn add(&mut self, agent: A) -> Peer {
        let peer = Peer(u32::try_from(self.nodes.len()).expect("fewer than 2^32 agents"));
        self.nodes.push(Node {
            name: peer.to_string(),
            agent: Some(agent),
            started: false,
            paused: false,
            held: Vec::new(),
            incarnation: 0,
            drift_ppm: 0,
            timer: Timer::default(),
            timeouts: (Time::ZERO, 0),
            routes: Vec::new(),
            disk: None,
            space: space::Space::default(),
        });
        self.links.add_peer();
        self.push(self.now, Event::Start { peer });
        peer
    }

    /// Sets an agent's name in traces. The default is its number.
    pub fn name(&mut self, peer: Peer, name: impl Into<String>) {
        self.node_mut(peer).name = name.into();
    }

    /// A seed for an agent that is about to start. It is different for each agent and each restart.
    pub fn seed_for(&self, peer: Peer) -> u64 {
        let life = self.nodes.get(peer.index()).map_or(0, |node| node.incarnation);
        scramble(scramble(self.settings.seed ^ u64::from(peer.0)) ^ u64::from(life))
    }

    /// Advances time to the next event and handles it, if it is due by `limit`. Returns whether an event was
    /// handled.
    pub fn step(&mut self, limit: Time) -> bool {
        let Some((at, event)) = self.queue.pop(limit) else { return false };
        self.now = at;
        self.handle_event(event);
        true
    }

    /// Handles all events that are due by `time`, and advances the clock to `time`.
    pub fn run_until(&mut self, time: Time) {
        while self.step(time) {}
        self.now = self.now.max(time);
    }

    /// The time of the next event.
    pub fn next_at(&self) -> Option<Time> {
        self.queue.next_at()
    }

    /// The current simulated time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// The settings of the world.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// All agents.
    pub fn peers(&self) -> impl Iterator<Item = Peer> + use<A> {
        (0..u32::try_from(self.nodes.len()).expect("fewer than 2^32 agents")).map(Peer)
    }

    /// An agent, or `None` while it is down.
    pub fn agent(&self, peer: Peer) -> Option<&A> {
        self.node(peer).agent.as_ref()
    }

    /// Whether an agent is running or paused, rather than down.
    pub fn is_alive(&self, peer: Peer) -> bool {
        self.node(peer).agent.is_some()
    }

    /// Whether an agent is paused.
    pub fn is_paused(&self, peer: Peer) -> bool {
        self.node(peer).paused
    }

    /// The number of times that an agent has crashed.
    pub fn crashes_of(&self, peer: Peer) -> u32 {
        self.node(peer).incarnation
    }

    /// The changes since the last call to [`World::forget_happened`] or [`World::take_happened`].
    pub fn happened(&self) -> &Happened {
        &self.happened
    }

    /// Clears the changes reported by [`World::happened`].
    pub fn forget_happened(&mut self) {
        self.happened.clear();
    }

    /// Returns the changes reported by [`World::happened`] and clears them.
    pub fn take_happened(&mut self) -> Happened {
        std::mem::take(&mut self.happened)
    }

    /// The first violation, by any agent, of its contract with the host. Examples:
    /// - A message does not survive encoding and decoding.
    /// - A deadline never advances.
    /// - An agent sends lines of a lab's text protocol, which needs the server code that a `World` leaves
    ///   out.
    pub fn wrong(&self) -> Option<&BrokenRule> {
        self.wrong.as_ref()
    }

    /// The counters so far.
    pub fn figures(&self) -> Figures {
        Figures { simulated_ns: self.now.as_nanos(), digest: self.digest.value(), ..self.figures }
    }

    /// Stops message loss, duplication and reordering. Partitions, pauses and crashes remain until the caller
    /// ends them.
    pub fn calm(&mut self) {
        let fault_free = Settings::new(self.settings.seed, self.settings.carrier);
        self.settings.loss = fault_free.loss;
        self.settings.duplicate = fault_free.duplicate;
        self.settings.reorder = fault_free.reorder;
    }

    /// Changes the message latency and the disk sync latency.
    pub fn set_delays(&mut self, delay: Delay, syncing: Delay) {
        (self.settings.delay, self.settings.syncing) = (delay, syncing);
    }

    fn node(&self, peer: Peer) -> &Node<A> {
        &self.nodes[peer.index()]
    }

    fn node_mut(&mut self, peer: Peer) -> &mut Node<A> {
        &mut self.nodes[peer.index()]
    }

    /// Prefetches the data that an agent's next input will read. With many agents, none of it is in the CPU
    /// cache, and overlapping the cache misses now is faster than taking them one at a time later.
    #[inline]
    fn prefetch(&self, peer: Peer) {
        let Some(node) = self.nodes.get(peer.index()) else { return };
        std::hint::black_box(node.timer.generation);
        std::hint::black_box(node.agent.as_ref().and_then(Agent::deadline));
        std::hint::black_box(self.links.of(peer).len());
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Start { peer } => self.start(peer),
            Event::Timeout { peer, generation } => self.time_out(peer, generation),
            Event::Lane { link, from_high, generation } => self.lane_due(link, from_high, generation),
            Event::Datagram { slot } => self.datagram_due(slot),
            Event::Loopback { slot, incarnation } => self.loopback_due(slot, incarnation),
            Event::Connect { link, generation } => self.connect_due(link, generation),
            Event::GiveUp { link, generation } => self.stop_connecting(link, generation),
            Event::LinkDown => self.notify_first_link_down(),
            Event::Noticed { link, generation } => self.noticed(link, generation),
            Event::Synced { peer, incarnation } => self.synced(peer, incarnation),
            Event::Refused { peer, incarnation } => self.refused(peer, incarnation),
            Event::Barrier { peer, incarnation } => self.barrier_due(peer, incarnation),
            Event::Stored { peer, incarnation } => self.stored(peer, incarnation),
            Event::Found { peer, incarnation } => self.found(peer, incarnation),
            Event::StoreFailed { peer, incarnation } => self.store_failed(peer, incarnation),
            Event::Space { peer } => self.report_space(peer),
            Event::Full { link, generation } => self.full(link, generation),
            Event::Network { peer, incarnation } => self.apply_network_event(peer, incarnation),
            Event::Dial { dial } => self.dial_due(dial),
            Event::Chunk { pipe, from_acceptor } => self.chunk_due(pipe, from_acceptor),
            Event::CutPipe { pipe, by_acceptor, why } => {
                self.cut_pipe(PipeEnd { pipe, end: usize::from(by_acceptor) }, why);
            }
            Event::NetworkDatagram { datagram } => self.network_datagram_due(datagram),
            Event::HttpRequest { request } => self.http_request_due(request),
            Event::HttpLate { request } => self.http_late(request),
            Event::HttpPart { request } => self.http_part_due(request),
            Event::HttpGone { request } => self.http_gone(request),
            Event::Computed { peer, incarnation } => self.computed(peer, incarnation),
            Event::Ran { peer, number } => self.ran(peer, number),
        }
    }

    /// Schedules an event. An event whose time has already passed happens now, because time never runs
    /// backwards.
    fn push(&mut self, at: Time, event: Event) {
        self.queue.push(at.max(self.now), event);
    }

    /// Defers an event if the agent is paused. Returns whether it was deferred.
    fn hold(&mut self, peer: Peer, event: Event) -> bool {
        // The simulated external program is not in `nodes`, and is never paused.
        let Some(node) = self.nodes.get_mut(peer.index()) else { return false };
        if node.paused {
            node.held.push(Held::Event(event));
        }
        node.paused
    }

    fn report_violation(&mut self, law: &'static str, what: String) {
        self.wrong.get_or_insert(BrokenRule { law, what });
    }
}
