//! A trace together with its matched messages, logical clocks and inconsistencies.

use std::collections::BTreeSet;
use std::fmt;

use super::{Clocks, Event, Messages, Trace, What};

/// A trace and everything derived from it.
#[derive(Clone, Debug)]
pub struct History {
    /// The events.
    pub trace: Trace,
    /// The happened-before order, and the matched sends and receives.
    pub clocks: Clocks,
    /// The inconsistencies in the trace, in event order.
    pub oddities: Vec<Oddity>,
}

/// An inconsistency in a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Oddity {
    /// The inconsistent event, as an index into [`Trace::events`].
    pub event: usize,
    /// The kind of inconsistency.
    pub what: Odd,
}

/// The kinds of inconsistencies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Odd {
    /// The receive has an earlier timestamp than its send, which means that the two servers' clocks are
    /// skewed.
    ClocksApart {
        /// How much earlier the receive is than the send, in nanoseconds. This is a lower bound on the skew.
        by_ns: u64,
    },
    /// The sender's trace exists but does not contain the matching send.
    NeverSent {
        /// The server that the receive names as its sender.
        from: String,
    },
    /// The matching send and receive have different contents.
    OtherContents,
    /// The receive is part of a causal cycle.
    Circle,
}

impl fmt::Display for Odd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClocksApart { by_ns } => {
                let whole = by_ns / 1_000_000;
                let part = by_ns % 1_000_000;
                write!(
                    f,
                    "received {whole}.{part:06} ms before it was sent: the two servers' clocks are skewed"
                )
            }
            Self::NeverSent { from } => {
                write!(f, "received, but the trace of {from} has no matching send")
            }
            Self::OtherContents => f.write_str("received with contents that differ from those sent"),
            Self::Circle => f.write_str("part of a causal cycle, so this receive is not linked to its send"),
        }
    }
}

impl History {
    /// Matches the messages, computes the clocks and looks for inconsistencies.
    pub fn of(trace: Trace) -> Self {
        let clocks = Clocks::of(&trace, Messages::of(&trace.events));
        let oddities = oddities(&trace, &clocks);
        Self { trace, clocks, oddities }
    }
}

fn oddities(trace: &Trace, clocks: &Clocks) -> Vec<Oddity> {
    // Ignore senders that have no trace at all. Otherwise each of their messages would be reported as never
    // sent.
    let traced: BTreeSet<&str> =
        clocks.in_causal_order().iter().map(|&event| trace.events[event].server.as_str()).collect();
    let in_circle: BTreeSet<usize> = clocks.in_circle().iter().copied().collect();
    let mut oddities = Vec::new();
    for (event, received) in trace.events.iter().enumerate() {
        let What::Receive { from, .. } = &received.what else { continue };
        let what = if in_circle.contains(&event) {
            Some(Odd::Circle)
        } else if let Some(send) = clocks.messages().send_of(event) {
            difference(&trace.events[send], received)
        } else {
            traced.contains(from.as_str()).then(|| Odd::NeverSent { from: from.clone() })
        };
        oddities.extend(what.map(|what| Oddity { event, what }));
    }
    oddities
}

fn difference(sent: &Event, received: &Event) -> Option<Odd> {
    let (What::Send { text: before, .. }, What::Receive { text: after, .. }) = (&sent.what, &received.what)
    else {
        return None;
    };
    if before != after {
        return Some(Odd::OtherContents);
    }
    (received.at_ns < sent.at_ns).then(|| Odd::ClocksApart { by_ns: sent.at_ns - received.at_ns })
}

#[cfg(test)]
mod tests {
    use super::super::testing::{note, received, sent};
    use super::*;

    fn odd(events: Vec<Event>) -> Vec<(usize, String)> {
        let history = History::of(Trace::new(events));
        history.oddities.iter().map(|oddity| (oddity.event, oddity.what.to_string())).collect()
    }

    #[test]
    fn a_consistent_trace_has_no_oddities() {
        assert_eq!(
            odd(vec![sent(1, "a", "b", None), sent(1, "a", "b", None), received(1, "b", "a", None)]),
            []
        );
    }

    #[test]
    fn contradictions_are_reported() {
        let late = odd(vec![received(1, "b", "a", None), sent(1_500_001, "a", "b", None)]);
        let what = "received 1.500000 ms before it was sent: the two servers' clocks are skewed";
        assert_eq!(late, [(0, what.to_owned())]);

        let events = vec![note(0, "a", "here"), received(1, "b", "a", None), received(2, "b", "c", None)];
        let what = "received, but the trace of a has no matching send";
        assert_eq!(odd(events), [(1, what.to_owned())], "c has no trace, so its message is not reported");

        let mut other = received(2, "b", "a", None);
        if let What::Receive { text, .. } = &mut other.what {
            *text = "goodbye".into();
        }
        let what = "received with contents that differ from those sent";
        assert_eq!(odd(vec![sent(1, "a", "b", None), other]), [(1, what.to_owned())]);

        let events = vec![
            received(1, "a", "b", Some(1)),
            received(2, "b", "a", Some(2)),
            sent(3, "a", "b", Some(2)),
            sent(4, "b", "a", Some(1)),
        ];
        assert_eq!(
            odd(events)[0],
            (0, "part of a causal cycle, so this receive is not linked to its send".to_owned())
        );
    }
}
