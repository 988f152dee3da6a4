//! Recording of a run, in two forms. The digest, a hash of all events, is always updated. The trace, a list
//! of the events, is kept only on request.

use ovid_agent::{Agent, Epoch, Outbox, Peer, Wire};
use ovid_trace::{Event, What};

use super::recording::Recording;
use super::{OUTSIDE, World};

impl<A: Agent> World<A> {
    /// Starts a trace.
    pub fn start_trace(&mut self) {
        self.trace = Some(Recording::start());
        self.outbox = Outbox::new(true);
    }

    /// The trace so far; empty if none was started.
    pub fn take_trace(&mut self) -> Vec<Event> {
        self.trace.as_mut().map_or_default(|trace| std::mem::take(&mut trace.events))
    }

    /// Adds an event to the trace. `what` is called only if there is a trace.
    pub(super) fn trace_event(&mut self, peer: Peer, what: impl FnOnce(&Self) -> What) {
        if self.trace.is_none() {
            return;
        }
        let event = Event { at_ns: self.now.as_nanos(), server: self.name_of(peer), what: what(self) };
        if let Some(trace) = &mut self.trace {
            trace.events.push(event);
        }
    }

    /// Adds an event of an agent to the digest.
    #[inline]
    pub(super) fn digest(&mut self, mark: u64, peer: Peer, detail: u64) {
        self.digest.word(self.now.as_nanos());
        self.digest.word(mark << 32 | u64::from(peer.0));
        self.digest.word(detail);
    }

    pub(super) fn name_of(&self, peer: Peer) -> String {
        if peer == OUTSIDE {
            return "outside".to_owned();
        }
        self.nodes.get(peer.index()).map_or_else(|| peer.to_string(), |node| node.name.clone())
    }

    pub(super) fn trace_send(&mut self, from: Peer, to: Peer, id: u64, message: &A::Msg) {
        self.trace_event(from, |world| What::Send {
            to: world.name_of(to),
            link: world.link_name(from, to),
            kind: message.kind().to_owned(),
            text: format!("{message:?}"),
            id: Some(id),
        });
        if let Some(trace) = &mut self.trace
            && from != to
        {
            trace.note_message(id);
        }
    }

    pub(super) fn trace_receive(&mut self, from: Peer, to: Peer, id: u64, message: &A::Msg) {
        self.trace_event(to, |world| What::Receive {
            from: world.name_of(from),
            link: world.link_name(from, to),
            kind: message.kind().to_owned(),
            text: format!("{message:?}"),
            id: Some(id),
        });
    }

    /// Notes in the digest and the trace that a message from `from` was dropped.
    pub(super) fn record_drop(&mut self, from: Peer, to: Peer, id: u64, why: &'static str) {
        self.digest(super::mark::DROP, from, id);
        self.trace_event(from, |world| What::Drop {
            to: world.name_of(to),
            id: Some(id),
            why: why.to_owned(),
        });
    }

    /// The name of a link's current epoch (the period since it last came up); empty if there is no link.
    pub(super) fn link_name(&self, one: Peer, other: Peer) -> String {
        if one == other || other.index() >= self.nodes.len() {
            return String::new();
        }
        let Some(id) = self.links.find(one, other) else { return String::new() };
        self.name_of_epoch(one, other, self.links.get(id).epoch)
    }

    /// The name of one epoch of a link between two agents.
    pub(super) fn name_of_epoch(&self, one: Peer, other: Peer, epoch: Epoch) -> String {
        format!("{}-{}#{epoch}", self.name_of(one.min(other)), self.name_of(one.max(other)))
    }
}
