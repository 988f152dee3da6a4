//! The trace of a world. When a user steps through the run, this also records the agents' inputs and states
//! and applies the user's edits, which drop or delay single messages; see [`stepping`].

use ovid_agent::time::Time;
use ovid_agent::{Agent, Input, Peer};
use ovid_trace::{Event, What};

use super::World;
use crate::stepping::{self, EVENTS_MAX, Edit, Edits, StateChange, Steps, VisibleState};

/// The events so far.
#[derive(Debug, Default)]
pub(super) struct Recording {
    pub(super) events: Vec<Event>,
    stepping: Option<Box<Stepping>>,
}

#[derive(Debug, Default)]
struct Stepping {
    edits: Edits,
    steps: Steps,
    edited_until: Time,
    /// The latest recorded state of each agent.
    latest: Vec<VisibleState>,
}

/// An input that an agent is about to handle.
pub(super) struct Pending {
    event: usize,
    /// Whether the event was added only for stepping and would not be in an ordinary trace.
    is_extra: bool,
}

impl Recording {
    pub(super) fn start() -> Self {
        let stepping = stepping::take_request();
        let stepping = stepping.map(|edits| Box::new(Stepping { edits, ..Stepping::default() }));
        Self { events: Vec::new(), stepping }
    }

    /// Marks this message as one that the user can edit.
    pub(super) fn note_message(&mut self, id: u64) {
        if let Some(stepping) = &mut self.stepping {
            stepping.steps.messages.push(id);
        }
    }
}

impl Drop for Recording {
    /// Hands the recording to the `stepping` module. Doing this on drop lets the recording survive an agent's
    /// panic.
    fn drop(&mut self) {
        if let Some(stepping) = self.stepping.take() {
            stepping::finish(stepping.steps, std::mem::take(&mut self.events));
        }
    }
}

impl<A: Agent> World<A> {
    /// Applies any delay edit to a message that would otherwise arrive at `arrives`.
    #[inline]
    pub(super) fn edited_arrival(&mut self, id: u64, arrives: Time) -> Time {
        if self.trace.is_none() {
            return arrives;
        }
        match self.edit_of(id) {
            Some(Edit::Delay(delay)) => self.note_edit(arrives + delay),
            _ => arrives,
        }
    }

    /// Whether an edit drops this message, which is about to arrive.
    #[inline]
    pub(super) fn is_dropped_by_edit(&mut self, id: u64) -> bool {
        let is_dropped = self.trace.is_some() && self.edit_of(id) == Some(Edit::Drop);
        if is_dropped {
            self.note_edit(self.now);
        }
        is_dropped
    }

    /// The last time at which an edit dropped or delayed a message. As with any other fault, liveness is
    /// required only after that.
    pub(crate) fn edited_until(&self) -> Time {
        let stepping = self.trace.as_ref().and_then(|trace| trace.stepping.as_ref());
        stepping.map_or(Time::ZERO, |stepping| stepping.edited_until)
    }

    fn edit_of(&mut self, id: u64) -> Option<Edit> {
        let stepping = self.trace.as_mut()?.stepping.as_mut()?;
        let edit = stepping.edits.get(&id).copied()?;
        stepping.steps.edited.insert(id);
        Some(edit)
    }

    fn note_edit(&mut self, until: Time) -> Time {
        if let Some(stepping) = self.trace.as_mut().and_then(|trace| trace.stepping.as_mut()) {
            stepping.edited_until = stepping.edited_until.max(until);
        }
        until
    }

    /// Called before an agent handles an input. Returns `None` if the agent is down or the run is not being
    /// stepped through.
    pub(super) fn begin_step(&mut self, peer: Peer, input: &Input<'_, A::Msg>) -> Option<Pending> {
        let Recording { events, stepping: Some(stepping) } = self.trace.as_ref()? else { return None };
        if events.len() >= EVENTS_MAX || !self.is_alive(peer) {
            return None;
        }
        let last = events.len().checked_sub(1);
        let is_traced = last.is_some_and(|last| {
            let Event { at_ns, server, what } = &events[last];
            let is_input = matches!(
                what,
                What::Start
                    | What::Up { .. }
                    | What::Down { .. }
                    | What::Receive { .. }
                    | What::Command { .. }
            );
            let is_of_peer = *at_ns == self.now.as_nanos() && *server == self.name_of(peer);
            is_input && is_of_peer && stepping.steps.inputs.last() != Some(&last)
        });
        if !is_traced {
            self.trace_event(peer, |_| What::Note { text: text_of(input).to_owned() });
        }
        let event = self.trace.as_ref()?.events.len() - 1;
        Some(Pending { event, is_extra: !is_traced })
    }

    /// Called after the agent's outputs have been applied.
    pub(super) fn end_step(&mut self, peer: Peer, pending: &Pending) {
        let has_changed = self.record_state(peer, pending.event);
        let Some(Recording { events, stepping: Some(stepping) }) = &mut self.trace else { return };
        if pending.is_extra && !has_changed && events.len() == pending.event + 1 {
            // The input had no effect, as is true of most timeouts, so remove its extra event again.
            events.pop();
        } else {
            stepping.steps.inputs.push(pending.event);
        }
    }

    /// Records an empty state for an agent that has crashed.
    pub(super) fn record_end(&mut self, peer: Peer) {
        if let Some(last) = self.trace.as_ref().and_then(|trace| trace.events.len().checked_sub(1)) {
            self.record_state(peer, last);
        }
    }

    /// Records an agent's state if it has changed. Returns whether it has.
    fn record_state(&mut self, peer: Peer, event: usize) -> bool {
        let Some(Recording { stepping: Some(stepping), .. }) = &mut self.trace else { return false };
        let Some(node) = self.nodes.get(peer.index()) else { return false };
        let mut state = node.agent.as_ref().map_or_default(Agent::visible_state);
        for (_, value) in &mut state {
            shorten(value);
        }
        if stepping.latest.len() <= peer.index() {
            stepping.latest.resize_with(peer.index() + 1, Vec::new);
        }
        let latest = &mut stepping.latest[peer.index()];
        if *latest == state {
            return false;
        }
        latest.clone_from(&state);
        stepping.steps.states.push(StateChange { event, server: node.name.clone(), state });
        true
    }
}

/// Truncates a long value, because a run may record thousands of states. Keeps the end, which is where lists
/// grow.
fn shorten(value: &mut String) {
    if let Some((begin, _)) = value.char_indices().rev().nth(VALUE_CHARS_MAX) {
        value.replace_range(..begin, "… ");
    }
}

const VALUE_CHARS_MAX: usize = 500;

/// The trace note for an input that has no event of its own.
fn text_of<M>(input: &Input<'_, M>) -> &'static str {
    match input {
        Input::Timeout => "timeout",
        Input::Committed { .. } => "its log has a new record",
        Input::NotCommitted { .. } => "its log has refused a record",
        Input::Barrier { .. } => "it has caught up with its log",
        Input::Leads { .. } => "the leadership of its log has changed",
        Input::Restore { .. } => "a snapshot replaces its state",
        Input::Recovered { .. } => "it has read its disk",
        Input::Stored { .. } => "its writes are durable",
        Input::StoreFailed { .. } => "its disk has failed",
        Input::Found { .. } | Input::Looked { .. } => "a disk read has completed",
        Input::Computed { .. } => "a computation has finished",
        Input::Rerouted { .. } => "its routes have changed",
        Input::Outside(_) => "a network event",
        Input::Start => "starts",
        Input::Stopping => "is about to stop",
        Input::LinkUp { .. } | Input::LinkDown { .. } => "a link has changed",
        Input::Message { .. } | Input::Lines { .. } => "a message",
        Input::Commands { .. } => "a command",
    }
}
