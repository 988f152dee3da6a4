//! The interface between the membership and a protocol above it.

use ovid_agent::time::Time;
use ovid_agent::{NoMessage, Wire};

use super::{Id, OverlayEvent, Reason};

/// A protocol that runs on the links of a node, such as a broadcast. It is a state machine: it changes only when
/// [`Layer::handle`] is called, and has no clock and no random source.
pub trait Layer<I: Id> {
    /// The messages between the layers of different nodes.
    type Msg: Wire;

    /// Handles one input and puts the resulting messages into `out`.
    fn handle(&mut self, now: Time, input: LayerInput<I, Self::Msg>, out: &mut Sends<I, Self::Msg>);

    /// The time of the next [`LayerInput::Timeout`], if one is needed. The node calls this after each input, so it has
    /// to be cheap.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// The next event for the owner, which takes all of them after each input.
    fn next_event(&mut self) -> Option<OverlayEvent<I>> {
        None
    }

    /// Handles a command line that the membership does not know. Returns whether the layer knows it.
    fn command(&mut self, _now: Time, _line: &str, _out: &mut Sends<I, Self::Msg>) -> bool {
        false
    }

    /// Names and values of the layer's counters.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}

/// An input of a layer. A link is up before messages arrive on it, and no message arrives after it is down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LayerInput<I, M> {
    /// The deadline has passed. This input may also come early, or more than once.
    Timeout,
    /// There is a new neighbour.
    LinkUp(I),
    /// A node is no longer a neighbour.
    LinkDown(I, Reason),
    /// A message from a neighbour.
    Message { from: I, message: M },
}

/// The messages that a layer sends, in order. A message to a node that is not a neighbour is dropped.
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

/// An empty layer, for a membership without a broadcast.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NoLayer;

impl<I: Id> Layer<I> for NoLayer {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, _: LayerInput<I, NoMessage>, _: &mut Sends<I, NoMessage>) {}
}
