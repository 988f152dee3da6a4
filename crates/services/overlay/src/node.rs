//! An overlay node: the `HyParView` membership protocol with one [`Layer`], such as a broadcast protocol, on
//! top.

use std::sync::Arc;

use ovid_agent::time::Time;
use ovid_agent::{Agent, Dest, Epoch, Input, Outbox, Peer, Port, Why, Wire};

use super::{Control, Effect, HyParView, Id, Layer, LayerInput, Message, Options, Sends};

/// The network operations that a node needs. They behave like the [`Outbox`] methods of the same names.
pub(crate) trait Net<I, M> {
    /// Opens a link.
    fn link(&mut self, peer: I);
    /// Closes a link.
    fn unlink(&mut self, peer: I);
    /// Sends a message over a link.
    fn send(&mut self, peer: I, message: Message<I, M>);
    /// Sends a one-shot message, without a link.
    fn post(&mut self, peer: I, message: Message<I, M>);
    /// Adds a note to the trace.
    fn note(&mut self, text: impl FnOnce() -> String);
}

/// The port for one-shot messages, which are sent without a link. Messages over links arrive on
/// [`Port::ANSWERS`].
pub(crate) const ONE_SHOT_PORT: Port = Port(1);

/// A node of an overlay.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Node<I, L: Layer<I>>
where
    I: Id,
{
    membership: HyParView<I>,
    layer: L,
    sends: Sends<I, L::Msg>,
}

impl<I: Id, L: Layer<I>> Node<I, L> {
    /// Creates node `me`. `seed` seeds its random number generator.
    pub(crate) fn new(me: I, options: impl Into<Arc<Options>>, seed: u64, layer: L) -> Self {
        Self { membership: HyParView::new(me, options, seed), layer, sends: Sends::default() }
    }

    pub(crate) fn membership(&self) -> &HyParView<I> {
        &self.membership
    }

    pub(crate) fn layer(&self) -> &L {
        &self.layer
    }

    /// Starts the node.
    pub(crate) fn start(&mut self, now: Time, net: &mut impl Net<I, L::Msg>) {
        self.membership.start(now);
        self.apply(now, net);
    }

    /// Joins the overlay through `contact`, retrying until it replies.
    pub(crate) fn join(&mut self, now: Time, contact: I, net: &mut impl Net<I, L::Msg>) {
        self.membership.join(now, contact);
        self.apply(now, net);
    }

    /// Removes `peer`, which is known to have stopped, from the passive view (the candidates for new
    /// neighbours). If `contact` is true, also removes it from the contacts. The peer returns to the passive
    /// view if another node mentions it again.
    pub(crate) fn forget(&mut self, peer: I, contact: bool) {
        self.membership.forget(peer, contact);
    }

    /// Leaves the overlay: disconnects from all neighbours, and does nothing until the node joins again.
    pub(crate) fn leave(&mut self, now: Time, net: &mut impl Net<I, L::Msg>) {
        self.membership.leave(now);
        self.apply(now, net);
    }

    /// Reports that a link is up ([`Input::LinkUp`]).
    pub(crate) fn link_up(&mut self, now: Time, peer: I, epoch: Epoch, net: &mut impl Net<I, L::Msg>) {
        self.membership.link_up(now, peer, epoch);
        self.apply(now, net);
    }

    /// Reports that a link went down or could not be opened ([`Input::LinkDown`]).
    pub(crate) fn link_down(
        &mut self,
        now: Time,
        peer: I,
        epoch: Epoch,
        why: Why,
        net: &mut impl Net<I, L::Msg>,
    ) {
        self.membership.link_down(now, peer, epoch, why);
        self.apply(now, net);
    }

    /// Handles a message received over a link.
    pub(crate) fn received(
        &mut self,
        now: Time,
        from: I,
        message: Message<I, L::Msg>,
        net: &mut impl Net<I, L::Msg>,
    ) {
        match message {
            Message::Control(control) => {
                self.membership.received(now, from, control);
                self.apply(now, net);
            }
            Message::Payload(message) => {
                if self.membership.accept_payload(now, from) {
                    self.layer.handle(now, LayerInput::Message { from, message }, &mut self.sends);
                    self.send_all(now, net);
                }
            }
        }
    }

    /// Handles a one-shot message.
    pub(crate) fn received_one_shot(
        &mut self,
        now: Time,
        control: Control<I>,
        net: &mut impl Net<I, L::Msg>,
    ) {
        self.membership.received_one_shot(now, control);
        self.apply(now, net);
    }

    /// Runs all timers that have expired. Early or repeated calls are harmless.
    pub(crate) fn timeout(&mut self, now: Time, net: &mut impl Net<I, L::Msg>) {
        if self.membership.deadline().is_some_and(|deadline| deadline <= now) {
            self.membership.timeout(now);
            self.apply(now, net);
        }
        if self.layer.deadline().is_some_and(|deadline| deadline <= now) {
            self.layer.handle(now, LayerInput::Timeout, &mut self.sends);
            self.send_all(now, net);
        }
    }

    /// The time at which to call [`Node::timeout`] next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        match (self.membership.deadline(), self.layer.deadline()) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        }
    }

    /// Names and values of the membership's and the layer's counters.
    pub(crate) fn counters(&self) -> Vec<(&'static str, u64)> {
        [self.membership.counters(), self.layer.counters()].concat()
    }

    /// Calls `act` on the layer, then sends the messages that it queued in [`Sends`].
    pub(crate) fn act<R>(
        &mut self,
        now: Time,
        net: &mut impl Net<I, L::Msg>,
        act: impl FnOnce(&mut L, &mut Sends<I, L::Msg>) -> R,
    ) -> R {
        let result = act(&mut self.layer, &mut self.sends);
        self.send_all(now, net);
        result
    }

    /// Performs the actions that the membership protocol has requested, in order, and reports changes of
    /// neighbours to the layer.
    fn apply(&mut self, now: Time, net: &mut impl Net<I, L::Msg>) {
        let mut changed = false;
        for effect in self.membership.take_effects() {
            match effect {
                Effect::Link(peer) => net.link(peer),
                Effect::Unlink(peer) => net.unlink(peer),
                Effect::Send(peer, control) => net.send(peer, Message::Control(control)),
                Effect::Post(peer, control) => net.post(peer, Message::Control(control)),
                Effect::Up(peer) => {
                    changed = true;
                    self.layer.handle(now, LayerInput::LinkUp(peer), &mut self.sends);
                    self.send_all(now, net);
                }
                Effect::Down(peer, reason) => {
                    changed = true;
                    self.layer.handle(now, LayerInput::LinkDown(peer, reason), &mut self.sends);
                    self.send_all(now, net);
                }
            }
        }
        if changed {
            net.note(|| {
                let active: Vec<String> = self.membership.active().map(|peer| peer.to_string()).collect();
                format!("active {}", active.join(","))
            });
        }
    }

    fn send_all(&mut self, now: Time, net: &mut impl Net<I, L::Msg>) {
        for (peer, message) in self.sends.messages.drain(..) {
            if self.membership.may_send(now, peer) {
                net.send(peer, Message::Payload(message));
            }
        }
    }
}

/// In the simulator, a node's id is its peer number. The agent accepts the commands `join <number>` and
/// `leave`, and the layer's commands.
impl<L: Layer<Peer>> Agent for Node<Peer, L> {
    type Msg = Message<Peer, L::Msg>;

    fn handle(&mut self, now: Time, input: Input<'_, Self::Msg>, out: &mut Outbox<Self::Msg>) {
        match input {
            Input::Message { port: ONE_SHOT_PORT, message: Message::Control(control), .. } => {
                self.received_one_shot(now, control, out);
            }
            Input::Message { port: ONE_SHOT_PORT, .. } => {}
            Input::Message { from, message, .. } => self.received(now, from, message, out),
            Input::Timeout => self.timeout(now, out),
            Input::Start => self.start(now, out),
            Input::LinkUp { peer, epoch } => self.link_up(now, peer, epoch, out),
            Input::LinkDown { peer, epoch, why } => self.link_down(now, peer, epoch, why, out),
            Input::Commands { mut commands } => {
                while let Some(line) = commands.peek().and_then(|line| std::str::from_utf8(line).ok()) {
                    let contact = line.strip_prefix("join ").and_then(|contact| contact.parse().ok());
                    match (contact, line) {
                        (Some(contact), _) => self.join(now, contact, out),
                        (None, "leave") => self.leave(now, out),
                        (None, line)
                            if self.act(now, out, |layer, sends| layer.command(now, line, sends)) => {}
                        _ => break,
                    }
                    commands.take();
                }
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        Node::deadline(self)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.layer.counters()
    }
}

impl<M: Wire> Net<Peer, M> for Outbox<Message<Peer, M>> {
    fn link(&mut self, peer: Peer) {
        Outbox::link(self, peer);
    }

    fn unlink(&mut self, peer: Peer) {
        Outbox::unlink(self, peer);
    }

    fn send(&mut self, peer: Peer, message: Message<Peer, M>) {
        Outbox::send(self, Dest::from(peer), message);
    }

    fn post(&mut self, peer: Peer, message: Message<Peer, M>) {
        Outbox::post(self, (peer, ONE_SHOT_PORT), message);
    }

    fn note(&mut self, text: impl FnOnce() -> String) {
        Outbox::note(self, text);
    }
}
