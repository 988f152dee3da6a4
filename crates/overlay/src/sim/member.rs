//! The agent: a node of the overlay with a broadcast service, optionally with a deliberate bug.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Agent, Input, Outbox, Output, Peer};

use super::flaw::Flaw;
use super::watched::Watched;
use crate::{Control, HyParView, Message, Node, Options, Service, ServiceMessage, ServiceOptions};

type OverlayMessage = Message<Peer, ServiceMessage<Peer>>;

#[derive(Debug)]
pub(super) struct Member {
    node: Node<Peer, Watched>,
    /// The contacts through which it joins when it starts.
    contacts: Vec<Peer>,
    /// When it started. Its own clock begins at that time, as for real servers.
    started_at: Option<Time>,
    flaw: Option<Flaw>,
    /// The outputs of a broken server before they are filtered.
    outbox: Outbox<OverlayMessage>,
}

impl Member {
    /// Makes the server `me`. `incarnation` must be larger than those before.
    pub(super) fn new(
        me: Peer,
        incarnation: u64,
        seed: u64,
        mut options: Options,
        contacts: Vec<Peer>,
        flaw: Option<Flaw>,
    ) -> Self {
        let has = |wanted| flaw == Some(wanted);
        options.active_size += usize::from(has(Flaw::Greedy));
        options.active_size -= usize::from(has(Flaw::Modest));
        options.passive_size += usize::from(has(Flaw::Boasts));
        let number = number(me) + u16::from(has(Flaw::Pretends));
        let service_options = ServiceOptions { refresh: REFRESH, ..ServiceOptions::default() };
        let layer = Watched::new(Service::new(me, number, incarnation, service_options), flaw);
        Self {
            node: Node::new(me, options, seed, layer),
            contacts,
            started_at: None,
            flaw,
            outbox: Outbox::default(),
        }
    }

    /// Its active view.
    pub(super) fn active(&self) -> Vec<Peer> {
        let mut active: Vec<Peer> = self.membership().active().collect();
        if self.has(Flaw::Vain) {
            active.push(self.membership().me());
        }
        if self.has(Flaw::SeesDouble) {
            active.extend(active.first().copied());
        }
        if self.has(Flaw::Imagines) {
            active.pop();
            active.extend(self.membership().passive().next());
        }
        active
    }

    /// Its passive view.
    pub(super) fn passive(&self) -> Vec<Peer> {
        let mut passive: Vec<Peer> = self.membership().passive().collect();
        if self.has(Flaw::Muddled) {
            passive.extend(self.membership().active().next());
        }
        if self.has(Flaw::Imagines) {
            passive.drain(..1.min(passive.len()));
        }
        passive
    }

    /// The world's time of the last delivery from `source`.
    pub(super) fn last_delivery_at(&self, source: Peer) -> Option<Time> {
        self.layer().last_delivery_at(source).map(|at| self.world_time(at))
    }

    /// The world's time of its last but one repeated broadcast.
    pub(super) fn previous_broadcast_at(&self) -> Option<Time> {
        self.layer().previous_broadcast_at().map(|at| self.world_time(at))
    }

    /// The layer on top of its membership.
    pub(super) fn layer(&self) -> &Watched {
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
            self.node.act(now, out, |watched, out| watched.leave(now, out));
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

    /// Whether a broken server carries out this output.
    fn carries_out(&self, output: &Output<OverlayMessage>) -> bool {
        match output {
            Output::Unlink { .. } | Output::Send { message: Message::Control(Control::Disconnect), .. } => {
                !self.has(Flaw::Clings)
            }
            Output::Link { peer } | Output::Post { to: (peer, _), .. } => {
                !self.has(Flaw::Picky) || peer.0 % 2 == self.membership().me().0 % 2
            }
            Output::Send { message: Message::Payload(_), .. } => !self.has(Flaw::Mute),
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

/// The common options of all servers. They follow the paper, but with shorter periods to keep runs short. The
/// passive view is so small that the usual thirty servers do not all know each other.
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

/// The interval at which a server announces that it is alive.
const REFRESH: Duration = Duration::from_secs(2);

/// The number of a server in the table of live servers.
pub(super) fn number(peer: Peer) -> u16 {
    u16::try_from(peer.0).expect("there are not so many servers")
}
