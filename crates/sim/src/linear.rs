//! Checks whether a history of calls is linearizable: whether each call can have taken effect at one moment
//! between its invocation and its response.
//!
//! Source: Herlihy and Wing, "Linearizability: A Correctness Condition for Concurrent Objects" (TOPLAS 1990).
//! The search is that of Wing and Gong ("Testing and Verifying Concurrent Objects", 1993) with the
//! memoization of Lowe ("Testing for Linearizability", 2017). Each step places one of the calls that were
//! invoked before the first response whose call has no place yet. A set of placed calls is tried only once
//! for each state that it leads to.
//!
//! A call without a response may have taken effect at any time after its invocation, or never.
//!
//! By locality (Herlihy and Wing, section 3.2), a history is linearizable if the history of each object is.
//! So a test of a store with many keys should use one history for each key.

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

    /// The state after `input` if the response is `output`; `None` if that cannot be the response. If the
    /// response is unknown, any will do.
    fn step(state: &Self::State, input: &Self::Input, output: Option<&Self::Output>) -> Option<Self::State>;

    /// Whether a call with this input and response never changes the state. Returning `false` is always
    /// correct, but makes the search slower.
    fn only_reads(_input: &Self::Input, _output: &Self::Output) -> bool {
        false
    }

    /// Whether a call with this input and an unknown response either changes nothing or leads to the same
    /// state from every state. Returning `false` is always correct, but makes the search slower.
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
    /// There is an order that explains every response.
    Linearizable,
    /// There is no such order. This call's response is the first one in the history that no order explains.
    NotLinearizable(CallId),
    /// The search exceeded its limit.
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
        let place = &mut self.calls[call.0].output;
        if place.is_none() {
            *place = Some(output);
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

    /// Searches for an order that explains the history. A search places calls at most `work_max` times. If
    /// there is no order, further searches look for the first response that cannot be explained.
    pub fn check(&self, work_max: u64) -> Verdict {
        match self.explained(self.events.len(), work_max) {
            None => return Verdict::Undecided,
            Some(true) => return Verdict::Linearizable,
            Some(false) => {}
        }
        // If a prefix cannot be explained, no longer one can, so bisection finds the end of the shortest such
        // prefix. A search that exceeds its limit counts as explained. The result then names a later
        // response, which is also correct.
        let (mut explained, mut not) = (0, self.events.len());
        while not - explained > 1 {
            let middle = explained.midpoint(not);
            if self.explained(middle, work_max) == Some(false) { not = middle } else { explained = middle }
        }
        match self.events[not - 1] {
            Event::Answered(call) | Event::Invoked(call) => Verdict::NotLinearizable(call),
        }
    }

    /// Whether the first `len` events can be explained; `None` if the search exceeded its limit.
    fn explained(&self, len: usize, work_max: u64) -> Option<bool> {
        Search::new(self, len).run(work_max)
    }
}

/// A search for an order of the calls in the first events of a history.
struct Search<'a, M: Model> {
    history: &'a History<M>,
    /// The invocations and responses of the calls that have a response in these events.
    events: Vec<Event>,
    /// The other calls, each with the number of `events` before its invocation.
    unanswered: Vec<(usize, CallId)>,
    /// Whether [`Model::forgets_the_past`] holds for all of those.
    all_forget: bool,
    /// For each call, whether it has a response in these events.
    answered: Vec<bool>,
    /// The number of calls with a response but without a place.
    missing: usize,
    /// For each call, whether it has a place.
    placed: Vec<bool>,
    /// The calls without a response that have a place, in ascending order.
    taken: Vec<CallId>,
    /// The first of `events` whose call has no place yet.
    first: usize,
    state: M::State,
    /// The state before the last placed call, if that has no response.
    before: Option<M::State>,
    seen: BTreeSet<Seen<M::State>>,
}

/// Everything that determines how a search can continue: the placed calls, the state, and [`Search::before`].
/// Placed calls with a response are stored as the first event whose call has no place, and the placed calls
/// that were invoked after it. Those are few, however long the history is.
type Seen<S> = (usize, Vec<CallId>, Vec<CallId>, S, Option<S>);

/// A branching point of the search: the calls that can be placed next, and how the search got here.
struct Fork<S> {
    next: std::vec::IntoIter<CallId>,
    /// Whether calls without a response are included in `next`, or are not needed.
    is_complete: bool,
    reached: Option<Reached<S>>,
}

/// The call whose placement led to a branching point, and the state of the search before it.
struct Reached<S> {
    call: CallId,
    state: S,
    before: Option<S>,
    first: usize,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(history: &'a History<M>, len: usize) -> Self {
        let mut answered = vec![false; history.calls.len()];
        for event in &history.events[..len] {
            if let Event::Answered(call) = event {
                answered[call.0] = true;
            }
        }
        let (mut events, mut unanswered) = (Vec::new(), Vec::new());
        for event in &history.events[..len] {
            if answered[event.call().0] {
                events.push(*event);
            } else {
                unanswered.push((events.len(), event.call()));
            }
        }
        Self {
            history,
            all_forget: unanswered.iter().all(|(_, call)| M::forgets_the_past(history.input(*call))),
            events,
            unanswered,
            missing: answered.iter().filter(|answered| **answered).count(),
            placed: vec![false; history.calls.len()],
            taken: Vec::new(),
            answered,
            first: 0,
            state: M::start(),
            before: None,
            seen: BTreeSet::new(),
        }
    }

    fn run(mut self, work_max: u64) -> Option<bool> {
        let mut work = 0;
        let mut forks = vec![self.fork(None)];
        while self.missing > 0 {
            let Some(fork) = forks.last_mut() else { return Some(false) };
            let Some(call) = fork.next.next() else {
                if !std::mem::replace(&mut fork.is_complete, true) {
                    fork.next = self.next_unanswered().into_iter();
                    continue;
                }
                if let Some(reached) = forks.pop().and_then(|fork| fork.reached) {
                    self.undo(reached);
                }
                continue;
            };
            work += 1;
            if work > work_max {
                return None;
            }
            if let Some(reached) = self.place(call) {
                forks.push(self.fork(Some(reached)));
            }
        }
        Some(true)
    }

    /// The calls that can be placed next: those invoked before the first response whose call has no place.
    /// Calls with a response come first. The others may never have taken effect, so they are tried only if
    /// none of the first succeeds. If a read fits, it is the only candidate: any order that explains the rest
    /// also explains it with this read in front.
    fn fork(&self, reached: Option<Reached<M::State>>) -> Fork<M::State> {
        let (mut next, _) = self.next_answered();
        let fits = |call: &&CallId| self.only_reads(**call) && self.step(&self.state, **call).is_some();
        let read = next.iter().find(fits).copied();
        if let Some(read) = read {
            next = vec![read];
        }
        Fork { next: next.into_iter(), is_complete: read.is_some(), reached }
    }

    /// The calls with a response that can be placed next, and the position of the first response whose call
    /// has no place.
    fn next_answered(&self) -> (Vec<CallId>, usize) {
        let mut next = Vec::new();
        for (place, event) in self.events.iter().enumerate().skip(self.first) {
            match event {
                Event::Invoked(call) if !self.placed[call.0] => next.push(*call),
                Event::Answered(call) if !self.placed[call.0] => return (next, place),
                _ => {}
            }
        }
        (next, self.events.len())
    }

    /// The calls without a response that can be placed next and may help there.
    fn next_unanswered(&self) -> Vec<CallId> {
        let (next, limit) = self.next_answered();
        let unanswered =
            self.unanswered.iter().take_while(|(place, _)| *place <= limit).map(|(_, call)| *call);
        unanswered.filter(|call| !self.placed[call.0] && self.may_help(*call, &next)).collect()
    }

    /// Whether a call without a response makes one of `next` fit, or fit differently. If not, it can be
    /// placed later or never. If one such call can affect another one, this always returns `true`.
    fn may_help(&self, unanswered: CallId, next: &[CallId]) -> bool {
        let Some(state) = self.step(&self.state, unanswered).filter(|state| *state != self.state) else {
            return false;
        };
        let helps = |call: &CallId| {
            let then = self.step(&state, *call);
            then.is_some() && then != self.step(&self.state, *call)
        };
        !self.all_forget || next.iter().any(helps)
    }

    /// Places a call, if its response fits and the resulting position was not tried before.
    fn place(&mut self, call: CallId) -> Option<Reached<M::State>> {
        let state = self.step(&self.state, call)?;
        let sure = self.answered[call.0];
        // A call without a response can be left out if it changes nothing, or if the next call leads to the
        // same state without it. This limits the number of places for such a call, although it may have taken
        // effect at any time.
        if !sure && state == self.state {
            return None;
        }
        if self.before.as_ref().is_some_and(|before| self.step(before, call).as_ref() == Some(&state)) {
            return None;
        }
        let before = if sure { None } else { Some(self.state.clone()) };
        let first = self.first;
        self.take(call);
        if !self.seen.insert((
            self.first,
            self.placed_ahead(),
            self.taken.clone(),
            state.clone(),
            before.clone(),
        )) {
            self.unplace(call, first);
            return None;
        }
        let state = std::mem::replace(&mut self.state, state);
        let before = std::mem::replace(&mut self.before, before);
        Some(Reached { call, state, before, first })
    }

    /// The placed calls with a response that were invoked after the first event whose call has no place. They
    /// were also invoked before the first response whose call has no place.
    fn placed_ahead(&self) -> Vec<CallId> {
        let waits = |event: &&Event| matches!(event, Event::Invoked(_)) || self.placed[event.call().0];
        let events = self.events[self.first..].iter().take_while(waits);
        let invoked = events.filter(|event| matches!(event, Event::Invoked(_))).map(|event| event.call());
        invoked.filter(|call| self.placed[call.0]).collect()
    }

    /// The state after a call; `None` if its response does not fit.
    fn step(&self, state: &M::State, call: CallId) -> Option<M::State> {
        let Call { input, output } = &self.history.calls[call.0];
        M::step(state, input, output.as_ref().filter(|_| self.answered[call.0]))
    }

    fn only_reads(&self, call: CallId) -> bool {
        let Call { input, output } = &self.history.calls[call.0];
        output.as_ref().is_some_and(|output| M::only_reads(input, output))
    }

    fn undo(&mut self, reached: Reached<M::State>) {
        self.unplace(reached.call, reached.first);
        self.state = reached.state;
        self.before = reached.before;
    }

    /// Marks a call as placed.
    fn take(&mut self, call: CallId) {
        self.placed[call.0] = true;
        if self.answered[call.0] {
            self.missing -= 1;
            while self.events.get(self.first).is_some_and(|event| self.placed[event.call().0]) {
                self.first += 1;
            }
        } else if let Err(place) = self.taken.binary_search(&call) {
            self.taken.insert(place, call);
        }
    }

    /// Marks a call as not placed; `first` is the earlier value.
    fn unplace(&mut self, call: CallId, first: usize) {
        self.placed[call.0] = false;
        self.first = first;
        if self.answered[call.0] {
            self.missing += 1;
        } else if let Ok(place) = self.taken.binary_search(&call) {
            self.taken.remove(place);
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
