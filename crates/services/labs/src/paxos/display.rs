//! Formats states and messages for users who inspect a run.

use std::fmt;

use ovid_agent::text::listed;

use super::leader::Leader;
use super::{Ballot, Body, Paxos, PaxosMessage, Proposal, Value};

impl Paxos {
    pub(super) fn rows(&self) -> Vec<(&'static str, String)> {
        let ahead = self.decisions.range(self.next_slot..);
        vec![
            ("leader", self.leader.to_string()),
            ("waiting", listed(self.waiting.values().map(|chat| &chat.text))),
            ("promised", self.promised.to_string()),
            ("accepted", listed(self.accepted.values())),
            ("decided, after a gap", listed(ahead.map(|(slot, value)| format!("{slot}: {}", shown(value))))),
            ("log", listed(self.log.iter().map(|chat| &chat.text))),
        ]
    }
}

/// Prints only the payload, because traces already show the kind and the sender.
impl fmt::Debug for PaxosMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.body {
            Body::P1a { ballot, first } => write!(f, "ballot {ballot}, slots from {first}"),
            Body::P1b { promised, accepted } => {
                write!(f, "promised {promised}, accepted {}", listed(accepted))
            }
            Body::P2a(proposal) => fmt::Display::fmt(proposal, f),
            Body::P2b { ballot, promised, slot } => {
                write!(f, "slot {slot}, ballot {ballot}, promised {promised}")
            }
            Body::Decision { slot, value } => write!(f, "slot {slot}: {}", shown(value)),
            Body::Missing { first } => write!(f, "slots from {first}"),
        }
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot {}: {} (ballot {})", self.slot, shown(&self.value), self.ballot)
    }
}

fn shown(value: &Value) -> &str {
    value.as_ref().map_or("nothing", |chat| &chat.text)
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            f.write_str("none")
        } else {
            write!(f, "{}.{}", self.round, self.leader)
        }
    }
}

impl fmt::Display for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passive => f.write_str("no"),
            Self::Scouting { ballot, promised_by, .. } => {
                write!(f, "phase 1, ballot {ballot}; promised by {}", listed(promised_by))
            }
            Self::Proposing { ballot, open, .. } => {
                write!(f, "phase 2, ballot {ballot}")?;
                for (slot, proposal) in open {
                    let by = listed(&proposal.accepted_by);
                    write!(f, "; slot {slot}: {}, accepted by {by}", shown(&proposal.value))?;
                }
                Ok(())
            }
        }
    }
}
