//! The interface between the membership protocol and the protocol layered on top of it.

use ovid_agent::time::Time;
use ovid_agent::{NoMessage, Wire};

use super::{Id, OverlayEvent, Reason};

/// A protocol, such as a broadcast, that runs over a node's links. It is a state machine driven by
/// [`Layer::handle`], with no clock or random source of its own.
pub trait Layer<I: Id> {
    /// The message type that this layer exchanges with its peers.
    type Msg: Wire;

    /// Handles one input and puts the resulting messages into `out`.
    fn handle(&mut self, now: Time, input: LayerInput<I, Self::Msg>, out: &mut Sends<I, Self::Msg>);

    /// The time at which the layer next needs a [`LayerInput::Timeout`], if any. The node calls this after
    /// every input, so it must be cheap.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Takes the next event for the application. After each input, the caller repeats this until it returns
    /// `None`.
    fn next_event(&mut self) -> Option<OverlayEvent<I>> {
        None
    }

    /// Handles a text command other than the membership commands `join` and `leave`. Returns whether the
    /// layer recognised it.
    fn command(&mut self, _now: Time, _line: &str, _out: &mut Sends<I, Self::Msg>) -> bool {
        false
    }

    /// Names and values of the layer's counters.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}

/// An input to a layer. Messages from a peer arrive only between its `LinkUp` and its `LinkDown`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LayerInput<I, M> {
    /// The time returned by `Layer::deadline` has come. This input may also arrive early or repeatedly.
    Timeout,
    /// A node became a neighbour.
    LinkUp(I),
    /// A node is no longer a neighbour.
    LinkDown(I, Reason),
    /// A message from a neighbour.
    Message { from: I, message: M },
}

/// A layer's outgoing messages, in order. Messages to nodes that are not neighbours are dropped.
#[derive(Debug)]
pub struct Sends<I, M> {
    pub(super) messages: Vec<(I, M)>,
}

impl<I, M> Default for Sends<I, M> {
    fn default() -> Self {
        Self { messages: Vec::new() }
    }
}

impl<I, M> Sends<I, M> {
    /// Sends `message` to a neighbour.
    #[inline]
    pub fn send(&mut self, to: I, message: M) {
        self.messages.push((to, message));
    }

    /// Takes all messages, in order.
    pub fn drain(&mut self) -> impl Iterator<Item = (I, M)> {
        self.messages.drain(..)
    }
}

/// A layer that does nothing, for running the membership protocol on its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NoLayer;

impl<I: Id> Layer<I> for NoLayer {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, _: LayerInput<I, NoMessage>, _: &mut Sends<I, NoMessage>) {}
}
