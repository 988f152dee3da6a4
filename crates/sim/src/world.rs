//! The world of bare agents. It hosts thousands of agents of one type, each on its own server, delivers their
//! messages without encoding them, and injects the faults that its user requests.
//!
//! **Guarantees.** On the carrier `stream` an agent reaches the peers to which it has a link that is up.
//! Within one epoch of a link, messages arrive in order and exactly once, and none arrives after
//! [`Input::LinkDown`](ovid_agent::Input::LinkDown). A partition and a stall delay messages; a break, and a
//! crash of the receiver, drop those in flight.
//!
//! Links that the world's user adds ([`World::link`]) are persistent: they are connected again whenever they
//! have gone down. Links that an agent opens ([`Output::Link`](ovid_agent::Output::Link)) are not.
//!
//! On `datagram` there are no links. Each message travels alone, and a partition drops it.
//!
//! Connections, datagrams and HTTP requests, which agents exchange with programs outside of the grid, have the same
//! faults; see the module `outside`. All random choices are drawn from [`Settings::seed`], so the same calls
//! give the same run.

mod carrying;
mod clock;
mod computing;
mod contents;
mod disk;
mod event;
mod failing;
mod flights;
mod happened;
mod hosting;
mod linking;
mod links;
mod mark;
mod opening;
mod outside;
mod partitions;
mod recording;
mod settings;
mod store;
mod tracing;

use std::collections::{BTreeMap, VecDeque};

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Outbox, Peer, Port, Session};

use self::computing::Workers;
pub use self::contents::{Contents, Damage, RowSnapshot};
use self::disk::Disk;
use self::event::{Event, Held};
use self::flights::Flights;
pub use self::happened::{Announcement, Answer, Happened, ReceivedCommand};
pub use self::hosting::CommandOutcome;
pub use self::linking::LinkState;
use self::links::Links;
use self::opening::PendingLinkDown;
pub use self::outside::{
    ConnectionId, HttpOutcome, HttpReply, OUTSIDE, OutsideEvent, RequestId, SentRequest, address_of,
};
use self::outside::{ExternalNetwork, PipeEnd};
pub use self::partitions::PartitionId;
use self::partitions::Partitions;
use self::recording::Recording;
pub use self::settings::Settings;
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
    /// The random source of the network.
    network: Rng,
    /// The random source of the disks.
    disks: Rng,
    requests: BTreeMap<(Peer, Session), u64>,
    next_message: u64,
    encoded: Vec<u8>,
    happened: Happened,
    wrong: Option<BrokenRule>,
    figures: Figures,
    digest: Digest,
    trace: Option<Recording>,
}

/// A rule of the world itself that an agent has broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenRule {
    /// The name of the rule.
    pub law: &'static str,
    /// A description for people.
    pub what: String,
}

/// The server of one agent. The fields that every event reads come first and share a cache line: with many
/// agents they are not in the processor's cache.
#[derive(Debug)]
#[repr(C, align(64))]
struct Node<A> {
    timer: Timer,
    /// The number of its crashes.
    incarnation: u32,
    /// By how many millionths its clock runs fast.
    drift_ppm: i32,
    started: bool,
    paused: bool,
    /// `None` while the agent is down.
    agent: Option<A>,
    /// The number of timeouts at this time, to detect an agent that never stops requesting one.
    timeouts: (Time, u32),
    held: Vec<Held>,
    routes: Vec<Route>,
    disk: Option<Box<Disk>>,
    name: String,
}

#[derive(Debug)]
struct Route {
    name: String,
    targets: Vec<(Peer, Port)>,
}

#[derive(Debug, Default)]
struct Timer {
    /// The time of the timeout in the event queue.
    scheduled: Option<Time>,
    generation: u32,
}

impl<A: Agent> World<A> {
    /// A world without agents.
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
            requests: BTreeMap::new(),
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
        });
        self.links.add_peer();
        self.push(self.now, Event::Start { peer });
        peer
    }

    /// Sets an agent's name in traces. The default is its number.
    pub fn name(&mut self, peer: Peer, name: impl Into<String>) {
        self.node_mut(peer).name = name.into();
    }

    /// A seed for an agent that is about to start. It differs between agents, and between the restarts of an
    /// agent.
    pub fn seed_for(&self, peer: Peer) -> u64 {
        let life = self.nodes.get(peer.index()).map_or(0, |node| node.incarnation);
        scramble(scramble(self.settings.seed ^ u64::from(peer.0)) ^ u64::from(life))
    }

    /// Handles the next event if it is due by `limit`, and advances the time to it. Returns whether there was
    /// one.
    pub fn step(&mut self, limit: Time) -> bool {
        let Some((at, event)) = self.queue.pop(limit) else { return false };
        self.now = at;
        self.handle_event(event);
        true
    }

    /// Handles all events that are due by `time`, and advances the time to it.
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

    /// An agent; `None` while it is down.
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

    /// How often an agent has crashed.
    pub fn crashes_of(&self, peer: Peer) -> u32 {
        self.node(peer).incarnation
    }

    /// What has happened since the last call of [`World::forget_happened`] or [`World::take_happened`].
    pub fn happened(&self) -> &Happened {
        &self.happened
    }

    /// Clears what [`World::happened`] returns.
    pub fn forget_happened(&mut self) {
        self.happened.clear();
    }

    /// Takes what [`World::happened`] returns, and clears it.
    pub fn take_happened(&mut self) -> Happened {
        std::mem::take(&mut self.happened)
    }

    /// The first rule of the world that an agent has broken, if any. Examples: a message cannot be decoded
    /// again, an agent never stops requesting timeouts, or it sends lines that only whole servers carry.
    pub fn wrong(&self) -> Option<&BrokenRule> {
        self.wrong.as_ref()
    }

    /// The counters so far.
    pub fn figures(&self) -> Figures {
        Figures { simulated_ns: self.now.as_nanos(), digest: self.digest.value(), ..self.figures }
    }

    /// From now on no message is lost, duplicated or reordered. Partitions, pauses and crashes remain until
    /// the caller ends them.
    pub fn calm(&mut self) {
        let kind = Settings::new(self.settings.seed, self.settings.carrier);
        self.settings.loss = kind.loss;
        self.settings.duplicate = kind.duplicate;
        self.settings.reorder = kind.reorder;
    }

    /// Changes how long messages travel and how long disks take to sync.
    pub fn set_delays(&mut self, delay: Delay, syncing: Delay) {
        (self.settings.delay, self.settings.syncing) = (delay, syncing);
    }

    fn node(&self, peer: Peer) -> &Node<A> {
        &self.nodes[peer.index()]
    }

    fn node_mut(&mut self, peer: Peer) -> &mut Node<A> {
        &mut self.nodes[peer.index()]
    }

    /// Loads the data that an agent's next input will read. With many agents none of it is in the processor's
    /// cache. Loading all of it now, while other loads are pending, is faster than waiting for each part in
    /// turn later.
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

    /// Schedules an event. One that is overdue, because something delayed it, happens now: time does not run
    /// backwards.
    fn push(&mut self, at: Time, event: Event) {
        self.queue.push(at.max(self.now), event);
    }

    /// Holds an event back if the agent is paused; returns whether it did.
    fn hold(&mut self, peer: Peer, event: Event) -> bool {
        // The program outside of the grid has no node, and is never paused.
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
