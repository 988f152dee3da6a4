//! The scenario's agent: an overlay node with a broadcast service and an optional injected bug.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Agent, Input, Outbox, Output, Peer};

use super::flaw::Flaw;
use super::monitor::Monitor;
use crate::{Control, HyParView, Message, Node, Options, Service, ServiceMessage, ServiceOptions};

type OverlayMessage = Message<Peer, ServiceMessage<Peer>>;

#[derive(Debug)]
pub(super) struct Member {
    node: Node<Peer, Monitor>,
    /// The servers through which this server joins at startup.
    contacts: Vec<Peer>,
    /// The node's start time on the simulated world's clock. The node's own clock reads zero at that moment,
    /// as on a real server.
    started_at: Option<Time>,
    flaw: Option<Flaw>,
    /// Buffers the outputs of a server with an injected bug, so that they can be filtered.
    outbox: Outbox<OverlayMessage>,
}

impl Member {
    /// Creates server `me`. `incarnation` must increase with each restart.
    pub(super) fn new(
        me: Peer,
        incarnation: u64,
        seed: u64,
        mut options: Options,
        contacts: Vec<Peer>,
        flaw: Option<Flaw>,
    ) -> Self {
        let has = |wanted| flaw == Some(wanted);
        options.active_size += usize::from(has(Flaw::ActiveViewTooLarge));
        options.active_size -= usize::from(has(Flaw::ActiveViewTooSmall));
        options.passive_size += usize::from(has(Flaw::PassiveViewTooLarge));
        let number = number(me) + u16::from(has(Flaw::WrongServerNumber));
        let service_options = ServiceOptions { refresh: REFRESH, ..ServiceOptions::default() };
        let layer = Monitor::new(Service::new(me, number, incarnation, service_options), flaw);
        Self {
            node: Node::new(me, options, seed, layer),
            contacts,
            started_at: None,
            flaw,
            outbox: Outbox::default(),
        }
    }

    /// The active view (the neighbours), as distorted by any injected bug.
    pub(super) fn active(&self) -> Vec<Peer> {
        let mut active: Vec<Peer> = self.membership().active().collect();
        if self.has(Flaw::SelfInActiveView) {
            active.push(self.membership().me());
        }
        if self.has(Flaw::DuplicateNeighbour) {
            active.extend(active.first().copied());
        }
        if self.has(Flaw::NeighbourWithoutLink) {
            active.pop();
            active.extend(self.membership().passive().next());
        }
        active
    }

    /// The passive view (the candidates for new neighbours), as distorted by any injected bug.
    pub(super) fn passive(&self) -> Vec<Peer> {
        let mut passive: Vec<Peer> = self.membership().passive().collect();
        if self.has(Flaw::OverlappingViews) {
            passive.extend(self.membership().active().next());
        }
        if self.has(Flaw::NeighbourWithoutLink) {
            passive.drain(..1.min(passive.len()));
        }
        passive
    }

    /// The time on the world's clock at which a broadcast from `source` was last delivered.
    pub(super) fn last_delivery_at(&self, source: Peer) -> Option<Time> {
        self.layer().last_delivery_at(source).map(|at| self.world_time(at))
    }

    /// The time on the world's clock at which this server sent its second-to-last periodic broadcast.
    pub(super) fn previous_broadcast_at(&self) -> Option<Time> {
        self.layer().previous_broadcast_at().map(|at| self.world_time(at))
    }

    /// The layer on top of the membership protocol.
    pub(super) fn layer(&self) -> &Monitor {
        self.node.layer()
    }

    fn membership(&self) -> &HyParView<Peer> {
        self.node.membership()
    }

    /// Handles an input like a correct server.
    fn handle_correctly(
        &mut self,
        now: Time,
        input: Input<'_, OverlayMessage>,
        out: &mut Outbox<OverlayMessage>,
    ) {
        let starts = matches!(input, Input::Start);
        if let Input::Commands { commands } = &input
            && commands.peek() == Some(b"leave")
        {
            self.node.act(now, out, |monitor, out| monitor.leave(now, out));
        }
        self.node.handle(now, input, out);
        for contact in self.contacts.iter().filter(|_| starts) {
            self.node.join(now, *contact, out);
        }
    }

    fn world_time(&self, at: Time) -> Time {
        self.started_at.unwrap_or(Time::ZERO) + at.since(Time::ZERO)
    }

    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    /// Whether this output is sent, rather than suppressed by the injected bug.
    fn carries_out(&self, output: &Output<OverlayMessage>) -> bool {
        match output {
            Output::Unlink { .. } | Output::Send { message: Message::Control(Control::Disconnect), .. } => {
                !self.has(Flaw::NeverDisconnects)
            }
            Output::Link { peer } | Output::Post { to: (peer, _), .. } => {
                !self.has(Flaw::SameParityOnly) || peer.0 % 2 == self.membership().me().0 % 2
            }
            Output::Send { message: Message::Payload(_), .. } => !self.has(Flaw::NoBroadcasts),
            _ => true,
        }
    }
}

impl Agent for Member {
    type Msg = OverlayMessage;

    fn handle(&mut self, now: Time, input: Input<'_, OverlayMessage>, out: &mut Outbox<OverlayMessage>) {
        let now = Time::since_start(now.since(*self.started_at.get_or_insert(now)));
        if self.flaw.is_none() {
            return self.handle_correctly(now, input, out);
        }
        let mut outbox = std::mem::take(&mut self.outbox);
        self.handle_correctly(now, input, &mut outbox);
        for output in outbox.drain().filter(|output| self.carries_out(output)) {
            out.push(output);
        }
        self.outbox = outbox;
    }

    fn deadline(&self) -> Option<Time> {
        self.node.deadline().map(|at| self.world_time(at))
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        Agent::counters(&self.node)
    }
}

/// The options shared by all servers. They follow the `HyParView` paper, but with shorter periods to keep
/// runs short. The passive view is small enough that the default 30 servers do not all know each other.
pub(super) fn options() -> Options {
    Options {
        passive_size: 12,
        memory_size: 40,
        shuffle_period: Duration::from_secs(1),
        keep_alive: Duration::from_millis(300),
        timeout: Duration::from_secs(1),
        probe_period: Duration::from_secs(1),
        ..Options::default()
    }
}

/// The refresh (heartbeat) interval for the table of live servers.
const REFRESH: Duration = Duration::from_secs(2);

/// The number of a server in the table of live servers.
pub(super) fn number(peer: Peer) -> u16 {
    u16::try_from(peer.0).expect("the scenario has at most u16::MAX servers")
}
