//! A linearizability checker. A history is linearizable if each call can be assigned an instant between its
//! invocation and its response at which it takes effect.
//!
//! Source: Herlihy and Wing, "Linearizability: A Correctness Condition for Concurrent Objects" (TOPLAS 1990).
//! The search algorithm is from Wing and Gong ("Testing and Verifying Concurrent Objects", 1993), with Lowe's
//! memoization ("Testing for Linearizability", 2017).
//!
//! Each step of the search *linearizes* one call, that is, appends it to the sequential order. The step finds
//! the earliest response among the remaining calls, and may choose any remaining call that was invoked before
//! that response. Each combination of linearized calls and resulting state is explored only once.
//!
//! A *pending* call, which has no response, may have taken effect at any time after its invocation, or never.
//!
//! By locality (Herlihy and Wing, section 3.2), a history is linearizable if each object's history is. A test
//! of a store with many keys should therefore keep one history per key.

mod register;

use std::collections::BTreeSet;
use std::fmt;

pub use self::register::{Register, RegisterInput, RegisterOutput};

/// The sequential specification of an object.
pub trait Model {
    /// The state of the object.
    type State: Clone + Ord;
    /// The input of a call.
    type Input;
    /// The response to a call.
    type Output;

    /// The initial state.
    fn start() -> Self::State;

    /// The state after `input` returns `output`, or `None` if that response is illegal in `state`. An
    /// `output` of `None` means that the response is unknown, and matches any response.
    fn step(state: &Self::State, input: &Self::Input, output: Option<&Self::Output>) -> Option<Self::State>;

    /// Whether a call with this input and response never changes the state. Returning `false` is always
    /// correct, but makes the search slower.
    fn only_reads(_input: &Self::Input, _output: &Self::Output) -> bool {
        false
    }

    /// Whether a call with this input and an unknown response is either a no-op or a blind write (one whose
    /// resulting state does not depend on the previous state). Returning `false` is always correct, but makes
    /// the search slower.
    fn forgets_the_past(_input: &Self::Input) -> bool {
        false
    }
}

/// Invocations and responses in the order in which they happened.
pub struct History<M: Model> {
    calls: Vec<Call<M>>,
    events: Vec<Event>,
}

/// Identifies a call in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(usize);

struct Call<M: Model> {
    input: M::Input,
    output: Option<M::Output>,
}

#[derive(Clone, Copy)]
enum Event {
    Invoked(CallId),
    Answered(CallId),
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A linearization exists.
    Linearizable,
    /// No linearization exists. The response to the given call ends the shortest prefix that is not
    /// linearizable.
    NotLinearizable(CallId),
    /// The search exceeded its work limit.
    Undecided,
}

impl<M: Model> Default for History<M> {
    fn default() -> Self {
        Self { calls: Vec::new(), events: Vec::new() }
    }
}

impl<M: Model> fmt::Debug for History<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "History of {} calls and {} events", self.calls.len(), self.events.len())
    }
}

impl<M: Model> History<M> {
    /// Records the invocation of a call.
    pub fn ask(&mut self, input: M::Input) -> CallId {
        let call = CallId(self.calls.len());
        self.calls.push(Call { input, output: None });
        self.events.push(Event::Invoked(call));
        call
    }

    /// Records the response to a call. Further responses to the same call are ignored.
    pub fn answer(&mut self, call: CallId, output: M::Output) {
        let slot = &mut self.calls[call.0].output;
        if slot.is_none() {
            *slot = Some(output);
            self.events.push(Event::Answered(call));
        }
    }

    /// The input of a call.
    pub fn input(&self, call: CallId) -> &M::Input {
        &self.calls[call.0].input
    }

    /// The response to a call; `None` if there is none yet.
    pub fn output(&self, call: CallId) -> Option<&M::Output> {
        self.calls[call.0].output.as_ref()
    }

    /// The number of invocations and responses.
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Whether there are no calls.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Searches for a linearization. If there is none, further searches locate the first offending response.
    /// Each search makes at most `work_max` attempts to linearize a call.
    pub fn check(&self, work_max: u64) -> Verdict {
        match self.is_linearizable(self.events.len(), work_max) {
            None => return Verdict::Undecided,
            Some(true) => return Verdict::Linearizable,
            Some(false) => {}
        }
        // Every extension of a non-linearizable prefix is also non-linearizable, so bisection finds the
        // shortest such prefix. If the search of a prefix exceeds the work limit, that prefix counts as
        // linearizable. The verdict may then name a later response, which is still a valid witness.
        let (mut good, mut bad) = (0, self.events.len());
        while bad - good > 1 {
            let middle = good.midpoint(bad);
            if self.is_linearizable(middle, work_max) == Some(false) { bad = middle } else { good = middle }
        }
        match self.events[bad - 1] {
            Event::Answered(call) | Event::Invoked(call) => Verdict::NotLinearizable(call),
        }
    }

    /// A linearization of the history up to, but excluding, the response to `call`. If `call` comes from
    /// [`Verdict::NotLinearizable`], the result covers the longest linearizable prefix. Returns `None` if the
    /// search finds no linearization within `work_max` attempts.
    pub fn order_before(&self, call: CallId, work_max: u64) -> Option<Vec<CallId>> {
        let len =
            self.events.iter().position(|event| matches!(event, Event::Answered(other) if *other == call))?;
        let mut search = Search::new(self, len);
        search.run(work_max)?.then_some(search.order)
    }

    /// Whether the first `len` events are linearizable, or `None` if the search exceeded its work limit.
    fn is_linearizable(&self, len: usize, work_max: u64) -> Option<bool> {
        Search::new(self, len).run(work_max)
    }
}

/// A backtracking search for a linearization of a prefix of a history.
struct Search<'a, M: Model> {
    history: &'a History<M>,
    /// The invocations and responses of the calls that complete within the prefix.
    events: Vec<Event>,
    /// The pending calls, each with the number of entries in `events` that precede its invocation.
    pending: Vec<(usize, CallId)>,
    /// Whether [`Model::forgets_the_past`] holds for all pending calls.
    all_forget: bool,
    /// For each call, whether it completes within the prefix.
    completed: Vec<bool>,
    /// The number of completed calls that are not linearized yet.
    missing: usize,
    /// For each call, whether it is linearized.
    linearized: Vec<bool>,
    /// The linearized calls, in order.
    order: Vec<CallId>,
    /// The pending calls that are linearized, in ascending order.
    linearized_pending: Vec<CallId>,
    /// The index of the first entry in `events` whose call is not linearized yet.
    first: usize,
    state: M::State,
    /// The state before the most recently linearized call, if that call is a pending one.
    before: Option<M::State>,
    seen: BTreeSet<Seen<M::State>>,
}

/// The memoization key: the linearized calls, the state, and [`Search::before`]. To keep the key small
/// however long the history is, the linearized completed calls are encoded as [`Search::first`] plus the few
/// linearized calls that were invoked after that event.
type Seen<S> = (usize, Vec<CallId>, Vec<CallId>, S, Option<S>);

/// A choice point in the search: the calls that can be linearized next, and how to backtrack.
struct ChoicePoint<S> {
    next: std::vec::IntoIter<CallId>,
    /// Whether the pending calls have been added to `next`, or are not needed.
    is_complete: bool,
    undo: Option<Undo<S>>,
}

/// The undo record for a choice point: the call that led to it, and the search state before that call.
struct Undo<S> {
    call: CallId,
    state: S,
    before: Option<S>,
    first: usize,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(history: &'a History<M>, len: usize) -> Self {
        let mut completed = vec![false; history.calls.len()];
        for event in &history.events[..len] {
            if let Event::Answered(call) = event {
                completed[call.0] = true;
            }
        }
        let (mut events, mut pending) = (Vec::new(), Vec::new());
        for event in &history.events[..len] {
            if completed[event.call().0] {
                events.push(*event);
            } else {
                pending.push((events.len(), event.call()));
            }
        }
        Self {
            history,
            all_forget: pending.iter().all(|(_, call)| M::forgets_the_past(history.input(*call))),
            events,
            pending,
            missing: completed.iter().filter(|completed| **completed).count(),
            linearized: vec![false; history.calls.len()],
            order: Vec::new(),
            linearized_pending: Vec::new(),
            completed,
            first: 0,
            state: M::start(),
            before: None,
            seen: BTreeSet::new(),
        }
    }

    fn run(&mut self, work_max: u64) -> Option<bool> {
        let mut work = 0;
        let mut stack = vec![self.choice_point(None)];
        while self.missing > 0 {
            let Some(choice_point) = stack.last_mut() else { return Some(false) };
            let Some(call) = choice_point.next.next() else {
                if !std::mem::replace(&mut choice_point.is_complete, true) {
                    choice_point.next = self.next_pending().into_iter();
                    continue;
                }
                if let Some(undo) = stack.pop().and_then(|choice_point| choice_point.undo) {
                    self.undo(undo);
                }
                continue;
            };
            work += 1;
            if work > work_max {
                return None;
            }
            if let Some(undo) = self.linearize(call) {
                stack.push(self.choice_point(Some(undo)));
            }
        }
        Some(true)
    }

    /// Creates the choice point for the current position. Completed calls are tried first. Pending calls may
    /// never have taken effect, so they are tried only if all completed calls fail.
    ///
    /// If a read is legal in the current state, it is the only candidate, because any linearization of the
    /// remaining calls stays valid with that read moved to the front.
    fn choice_point(&self, undo: Option<Undo<M::State>>) -> ChoicePoint<M::State> {
        let (mut next, _) = self.next_completed();
        let fits = |call: &&CallId| self.only_reads(**call) && self.step(&self.state, **call).is_some();
        let read = next.iter().find(fits).copied();
        if let Some(read) = read {
            next = vec![read];
        }
        ChoicePoint { next: next.into_iter(), is_complete: read.is_some(), undo }
    }

    /// The completed calls that can be linearized next, and the index of the earliest response whose call is
    /// not linearized yet.
    fn next_completed(&self) -> (Vec<CallId>, usize) {
        let mut next = Vec::new();
        for (index, event) in self.events.iter().enumerate().skip(self.first) {
            match event {
                Event::Invoked(call) if !self.linearized[call.0] => next.push(*call),
                Event::Answered(call) if !self.linearized[call.0] => return (next, index),
                _ => {}
            }
        }
        (next, self.events.len())
    }

    /// The pending calls that can be linearized next and could affect the outcome.
    fn next_pending(&self) -> Vec<CallId> {
        let (next, limit) = self.next_completed();
        let pending = self.pending.iter().take_while(|(index, _)| *index <= limit).map(|(_, call)| *call);
        pending.filter(|call| !self.linearized[call.0] && self.may_help(*call, &next)).collect()
    }

    /// Whether linearizing `pending` now makes one of the calls in `next` legal, or changes that call's
    /// resulting state. If not, `pending` can be linearized later or never. That reasoning fails if pending
    /// calls can affect each other (`all_forget` is false). In that case this returns true for every pending
    /// call that changes the state.
    fn may_help(&self, pending: CallId, next: &[CallId]) -> bool {
        let Some(state) = self.step(&self.state, pending).filter(|state| *state != self.state) else {
            return false;
        };
        let helps = |call: &CallId| {
            let then = self.step(&state, *call);
            then.is_some() && then != self.step(&self.state, *call)
        };
        !self.all_forget || next.iter().any(helps)
    }

    /// Linearizes a call, unless its response is illegal or the resulting position has already been explored.
    fn linearize(&mut self, call: CallId) -> Option<Undo<M::State>> {
        let state = self.step(&self.state, call)?;
        let is_completed = self.completed[call.0];
        // A pending call could have taken effect at any time, so prune the orders in which it makes no
        // difference. There are two cases. (1) This call is pending and changes nothing. (2) The previous
        // call was pending, and this call would lead to the same state without it.
        if !is_completed && state == self.state {
            return None;
        }
        if self.before.as_ref().is_some_and(|before| self.step(before, call).as_ref() == Some(&state)) {
            return None;
        }
        let before = if is_completed { None } else { Some(self.state.clone()) };
        let first = self.first;
        self.mark(call);
        if !self.seen.insert((
            self.first,
            self.linearized_ahead(),
            self.linearized_pending.clone(),
            state.clone(),
            before.clone(),
        )) {
            self.unmark(call, first);
            return None;
        }
        let state = std::mem::replace(&mut self.state, state);
        let before = std::mem::replace(&mut self.before, before);
        Some(Undo { call, state, before, first })
    }

    /// The linearized completed calls that were invoked after event `first`. All of them were invoked before
    /// the earliest response whose call is not linearized yet.
    fn linearized_ahead(&self) -> Vec<CallId> {
        let waits = |event: &&Event| matches!(event, Event::Invoked(_)) || self.linearized[event.call().0];
        let events = self.events[self.first..].iter().take_while(waits);
        let invoked = events.filter(|event| matches!(event, Event::Invoked(_))).map(|event| event.call());
        invoked.filter(|call| self.linearized[call.0]).collect()
    }

    /// The state after a call, or `None` if its response is illegal.
    fn step(&self, state: &M::State, call: CallId) -> Option<M::State> {
        let Call { input, output } = &self.history.calls[call.0];
        M::step(state, input, output.as_ref().filter(|_| self.completed[call.0]))
    }

    fn only_reads(&self, call: CallId) -> bool {
        let Call { input, output } = &self.history.calls[call.0];
        output.as_ref().is_some_and(|output| M::only_reads(input, output))
    }

    fn undo(&mut self, undo: Undo<M::State>) {
        self.unmark(undo.call, undo.first);
        self.state = undo.state;
        self.before = undo.before;
    }

    /// Marks a call as linearized.
    fn mark(&mut self, call: CallId) {
        self.linearized[call.0] = true;
        self.order.push(call);
        if self.completed[call.0] {
            self.missing -= 1;
            while self.events.get(self.first).is_some_and(|event| self.linearized[event.call().0]) {
                self.first += 1;
            }
        } else if let Err(index) = self.linearized_pending.binary_search(&call) {
            self.linearized_pending.insert(index, call);
        }
    }

    /// Marks a call as not linearized, and restores the previous value of `first`.
    fn unmark(&mut self, call: CallId, first: usize) {
        self.linearized[call.0] = false;
        self.order.pop();
        self.first = first;
        if self.completed[call.0] {
            self.missing += 1;
        } else if let Ok(index) = self.linearized_pending.binary_search(&call) {
            self.linearized_pending.remove(index);
        }
    }
}

impl Event {
    fn call(self) -> CallId {
        match self {
            Self::Invoked(call) | Self::Answered(call) => call,
        }
    }
}

#[cfg(test)]
mod tests;
