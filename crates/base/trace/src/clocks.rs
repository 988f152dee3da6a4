//! Logical clocks, computed after the run. They tell which events could have caused which.
//!
//! The order is Lamport's happened-before (CACM 1978, "Time, Clocks, and the Ordering of Events in a
//! Distributed System"). Event `a` happened before event `b` if `a` came earlier on the same server, if `a`
//! sent the message that `b` received, or if a chain of such steps connects them. A crash does not end a
//! server's sequence: events after the restart follow those before it.
//!
//! Storing a vector clock (Fidge 1988, Mattern 1989) for every event would take O(servers × events) space,
//! so only Lamport clocks are stored. The vector clock of a single event is computed on demand, by walking
//! back over the receives in its past. The vector clocks of all events can be computed in one pass, which
//! keeps one sparse vector per server and one per message in flight.

use std::collections::{BTreeMap, BTreeSet};

use super::{Messages, Trace};

/// A sparse vector clock: for each server, how many of its events are in the causal past of a given event.
/// Keys are indexes into [`Trace::servers`].
pub type Vector = BTreeMap<usize, u32>;

/// The logical clocks of a trace. Events are identified by their index in [`Trace::events`], and servers by
/// their index in [`Trace::servers`].
#[derive(Clone, Debug)]
pub struct Clocks {
    /// For each event, its server and its 1-based position among that server's events. `None` for network
    /// events (drops, partitions and heals), which belong to no server.
    positions: Vec<Option<Position>>,
    /// The events of each server, in order.
    timelines: Vec<Vec<usize>>,
    lamport: Vec<u32>,
    /// All events except network events, in causal order.
    order: Vec<usize>,
    messages: Messages,
    in_circle: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    server: usize,
    number: u32,
}

impl Clocks {
    /// Computes the clocks. A corrupt trace can contain a causal cycle. In that case, receives are detached
    /// from their sends until no cycle is left: see [`Self::in_circle`].
    pub fn of(trace: &Trace, messages: Messages) -> Self {
        let servers: BTreeMap<&str, usize> =
            trace.servers.iter().enumerate().map(|(index, name)| (name.as_str(), index)).collect();
        let mut timelines = vec![Vec::new(); servers.len()];
        let positions = trace.events.iter().enumerate().map(|(index, event)| {
            let server = *servers.get(event.server.as_str())?;
            if event.what.is_of_network() {
                return None;
            }
            timelines[server].push(index);
            Some(Position { server, number: count(timelines[server].len()) })
        });
        let positions: Vec<Option<Position>> = positions.collect();
        let lamport = vec![0; positions.len()];
        let mut clocks =
            Self { positions, timelines, lamport, order: Vec::new(), messages, in_circle: Vec::new() };
        clocks.sort_causally();
        clocks.count_lamport();
        clocks
    }

    /// The server of an event, as an index into [`Trace::servers`]; `None` for a network event.
    pub fn server_of(&self, event: usize) -> Option<usize> {
        self.positions[event].map(|position| position.server)
    }

    /// An event's 1-based position among its server's events. This is the server's own entry in the event's
    /// vector clock. `None` for a network event.
    pub fn number_of(&self, event: usize) -> Option<u32> {
        self.positions[event].map(|position| position.number)
    }

    /// The event's Lamport clock, which exceeds the clock of every event that happened before it. 0 for a
    /// network event.
    pub fn lamport(&self, event: usize) -> u32 {
        self.lamport[event]
    }

    /// The matched sends and receives that the clocks are based on.
    pub fn messages(&self) -> &Messages {
        &self.messages
    }

    /// The receives that were detached from their sends to break causal cycles.
    pub fn in_circle(&self) -> &[usize] {
        &self.in_circle
    }

    /// All events except network events, in causal order. Concurrent events are ordered by time.
    pub fn in_causal_order(&self) -> &[usize] {
        &self.order
    }

    /// The vector clock of an event: for each server, how many of its events are in the event's causal past,
    /// including the event itself. The running time is proportional to the number of events in that past.
    pub fn vector(&self, event: usize) -> Vector {
        let mut known = Vector::new();
        let mut waiting: Vec<Position> = self.positions[event].into_iter().collect();
        while let Some(position) = waiting.pop() {
            let before = known.insert(position.server, position.number).unwrap_or(0);
            if before >= position.number {
                known.insert(position.server, before);
                continue;
            }
            for &index in &self.timelines[position.server][before as usize..position.number as usize] {
                waiting.extend(self.messages.send_of(index).and_then(|send| self.positions[send]));
            }
        }
        known
    }

    /// Whether `cause` happened before `effect`. The relation is irreflexive.
    pub fn happened_before(&self, cause: usize, effect: usize) -> bool {
        let Some(position) = self.positions[cause] else { return false };
        cause != effect
            && self.lamport[cause] < self.lamport[effect]
            && self.vector(effect).get(&position.server).is_some_and(|&number| number >= position.number)
    }

    /// The indexes of all events that happened before `event`, in ascending order.
    pub fn past(&self, event: usize) -> Vec<usize> {
        let known = self.vector(event);
        let first = |(server, number): (&usize, &u32)| self.timelines[*server][..*number as usize].iter();
        let mut past: Vec<usize> =
            known.iter().flat_map(first).copied().filter(|&other| other != event).collect();
        past.sort_unstable();
        past
    }

    /// The indexes of all events in the causal future of `event`, in ascending order.
    pub fn future(&self, event: usize) -> Vec<usize> {
        // For each server, the position of its first event in the causal future.
        let mut reached = Vector::new();
        let mut waiting: Vec<Position> = self.positions[event].into_iter().collect();
        while let Some(position) = waiting.pop() {
            let timeline = &self.timelines[position.server];
            let before = reached.get(&position.server).copied().unwrap_or(count(timeline.len()) + 1);
            if before <= position.number {
                continue;
            }
            reached.insert(position.server, position.number);
            for &index in &timeline[position.number as usize - 1..before as usize - 1] {
                waiting
                    .extend(self.messages.receives_of(index).filter_map(|receive| self.positions[receive]));
            }
        }
        let last = |(server, number): (&usize, &u32)| self.timelines[*server][*number as usize - 1..].iter();
        let mut future: Vec<usize> =
            reached.iter().flat_map(last).copied().filter(|&other| other != event).collect();
        future.sort_unstable();
        future
    }

    /// Calls `take` with the vector clock of each event, in causal order.
    pub fn each_vector<E>(&self, mut take: impl FnMut(usize, &Vector) -> Result<(), E>) -> Result<(), E> {
        let mut current = vec![Vector::new(); self.timelines.len()];
        let mut in_flight: BTreeMap<usize, (Vector, usize)> = BTreeMap::new();
        for &event in &self.order {
            let Some(position) = self.positions[event] else { continue };
            let vector = &mut current[position.server];
            if let Some(send) = self.messages.send_of(event)
                && let Some((sent, receives_left)) = in_flight.get_mut(&send)
            {
                for (&server, &number) in &*sent {
                    let known = vector.entry(server).or_default();
                    *known = (*known).max(number);
                }
                *receives_left -= 1;
                if *receives_left == 0 {
                    in_flight.remove(&send);
                }
            }
            vector.insert(position.server, position.number);
            take(event, vector)?;
            let receives = self.messages.receives_of(event).count();
            if receives > 0 {
                in_flight.insert(event, (vector.clone(), receives));
            }
        }
        Ok(())
    }

    /// Fills `order` by a topological sort that always picks the earliest event whose causes are already
    /// sorted.
    fn sort_causally(&mut self) {
        let mut heads = vec![0; self.timelines.len()];
        let mut done = vec![false; self.positions.len()];
        let mut waiting_for: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        // The next event of each server, unless that event is waiting for its send.
        let mut ready = BTreeSet::new();
        let mut to_check: Vec<usize> = (0..self.timelines.len()).collect();
        loop {
            for server in to_check.drain(..) {
                let Some(&event) = self.timelines[server].get(heads[server]) else { continue };
                match self.messages.send_of(event) {
                    Some(send) if !done[send] => waiting_for.entry(send).or_default().push(server),
                    _ => drop(ready.insert((event, server))),
                }
            }
            if let Some((event, server)) = ready.pop_first() {
                done[event] = true;
                self.order.push(event);
                heads[server] += 1;
                to_check.push(server);
                to_check.extend(waiting_for.remove(&event).into_iter().flatten());
                continue;
            }
            // Every server that is still waiting is in a cycle or blocked by one.
            let stuck = self
                .timelines
                .iter()
                .zip(&heads)
                .filter_map(|(timeline, &head)| timeline.get(head).copied())
                .min();
            let Some(receive) = stuck else { break };
            let send = self.messages.send_of(receive).expect("only receives wait");
            let server = self.positions[receive].expect("only events of servers wait").server;
            waiting_for.entry(send).or_default().retain(|&other| other != server);
            self.messages.detach(receive);
            self.in_circle.push(receive);
            to_check.push(server);
        }
    }

    fn count_lamport(&mut self) {
        let mut latest = vec![0u32; self.timelines.len()];
        for &event in &self.order {
            let position = self.positions[event].expect("the order contains no network events");
            let sent = self.messages.send_of(event).map_or(0, |send| self.lamport[send]);
            let time = latest[position.server].max(sent) + 1;
            latest[position.server] = time;
            self.lamport[event] = time;
        }
    }
}

fn count(len: usize) -> u32 {
    u32::try_from(len).expect("fewer than 2^32 events per server")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::{received, runs, sent};
    use super::*;

    fn clocks(trace: &Trace) -> Clocks {
        Clocks::of(trace, Messages::of(&trace.events))
    }

    /// The happened-before relation computed directly from its definition, as the transitive closure of
    /// single steps.
    fn closure(trace: &Trace, clocks: &Clocks) -> Vec<Vec<bool>> {
        let mut steps = vec![Vec::new(); trace.events.len()];
        for effect in 0..trace.events.len() {
            let server = clocks.server_of(effect);
            let earlier =
                (0..effect).rev().find(|&other| server.is_some() && clocks.server_of(other) == server);
            for cause in earlier.into_iter().chain(clocks.messages().send_of(effect)) {
                steps[cause].push(effect);
            }
        }
        let reached_from = |cause: usize| {
            let mut reached = vec![false; steps.len()];
            let mut waiting = vec![cause];
            while let Some(event) = waiting.pop() {
                for &next in &steps[event] {
                    if !std::mem::replace(&mut reached[next], true) {
                        waiting.push(next);
                    }
                }
            }
            reached
        };
        (0..steps.len()).map(reached_from).collect()
    }

    /// The strict vector clock order: no entry of `one` is greater, and at least one is smaller.
    fn is_below(one: &Vector, other: &Vector) -> bool {
        one != other
            && one.iter().all(|(server, number)| other.get(server).is_some_and(|known| known >= number))
    }

    proptest! {
        #[test]
        fn clocks_match_the_definition(trace in runs()) {
            let clocks = clocks(&trace);
            prop_assert!(clocks.in_circle().is_empty());
            let before = closure(&trace, &clocks);
            let vectors: Vec<Vector> = (0..trace.events.len()).map(|event| clocks.vector(event)).collect();
            for (event, row) in before.iter().enumerate() {
                for (other, &is_before) in row.iter().enumerate() {
                    prop_assert_eq!(clocks.happened_before(event, other), is_before, "{} -> {}", event, other);
                    if clocks.server_of(event).is_some() && clocks.server_of(other).is_some() {
                        prop_assert_eq!(is_below(&vectors[event], &vectors[other]), is_before, "V: {} -> {}", event, other);
                    }
                    prop_assert!(!is_before || clocks.lamport(event) < clocks.lamport(other), "L: {} -> {}", event, other);
                }
                let future: Vec<usize> = (0..row.len()).filter(|&other| row[other]).collect();
                prop_assert_eq!(clocks.future(event), future);
                let past: Vec<usize> = (0..row.len()).filter(|&other| before[other][event]).collect();
                prop_assert_eq!(clocks.past(event), past);
            }
        }

        #[test]
        fn one_pass_gives_the_same_vectors_as_computing_each_on_demand(trace in runs()) {
            let clocks = clocks(&trace);
            let mut seen = Vec::new();
            let walked: Result<(), ()> = clocks.each_vector(|event, vector| {
                assert_eq!(*vector, clocks.vector(event), "event {event}");
                seen.push(event);
                Ok(())
            });
            prop_assert!(walked.is_ok());
            prop_assert_eq!(seen.as_slice(), clocks.in_causal_order());
        }
    }

    #[test]
    fn clock_skew_does_not_affect_causality() {
        // Because of clock skew, the receive has an earlier timestamp than the send.
        let trace = Trace::new(vec![
            received(1, "b", "a", Some(1)),
            sent(2, "b", "a", Some(2)),
            sent(9, "a", "b", Some(1)),
        ]);
        let clocks = clocks(&trace);
        assert!(
            clocks.happened_before(2, 0) && clocks.happened_before(2, 1) && !clocks.happened_before(0, 2)
        );
        assert_eq!(clocks.in_causal_order(), [2, 0, 1]);
    }

    #[test]
    fn causal_cycles_are_broken_and_reported() {
        // Each server receives a message that the other sends only afterwards.
        let trace = Trace::new(vec![
            received(1, "a", "b", Some(1)),
            received(2, "b", "a", Some(2)),
            sent(3, "a", "b", Some(2)),
            sent(4, "b", "a", Some(1)),
        ]);
        let clocks = clocks(&trace);
        assert_eq!(clocks.in_circle(), [0]);
        assert_eq!(clocks.in_causal_order(), [0, 2, 1, 3]);
        assert!(clocks.happened_before(2, 3) && !clocks.happened_before(3, 0));
    }
}
