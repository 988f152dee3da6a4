//! Finds missing messages at the end of a run, and summarises the history.

use std::time::Duration;

use ovid_testbed::chaos::members::spread;

use super::{ClientInstance, History, Outcome, at, conversation, name};
use crate::chaos::plan::bit;
use crate::service::{Place, Sequence};

/// The number of events of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Messages that clients sent.
    pub sent: u64,
    /// Messages that were accepted.
    pub accepted: u64,
    /// Messages that were refused.
    pub refused: u64,
    /// Messages whose sending client crashed before it received a response.
    pub unknown: u64,
    /// Messages that clients received.
    pub received: u64,
    /// Deliveries that were the user's first copy of the message, across all their clients and clusters.
    pub first: u64,
    pub log_ins: u64,
    /// How often users logged out for a while.
    pub leaves: u64,
    /// How often users moved to the other cluster.
    pub moves: u64,
    /// How often clients crashed.
    pub crashes: u64,
    /// Users who were registered during the run and logged in again at its end.
    pub guests: u64,
    /// Property violations.
    pub violations: u64,
}

/// A time span in which a cluster accepted no message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Silence {
    pub cluster: usize,
    /// The start of the span. Like the times in the fault log `strikes.log`, it is measured from the start of
    /// the run.
    pub from: Duration,
    pub lasts: Duration,
}

/// The statistics and violations of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    pub counts: Counts,
    /// The time until a message was accepted or refused: median, 99th percentile and maximum.
    pub answers: [Duration; 3],
    /// The time that a disconnected client took to reconnect: median, 99th percentile and maximum.
    pub absences: [Duration; 3],
    /// The longest time without an accepted message.
    pub silence: Silence,
    /// The first violations, as text.
    pub violations: Vec<String>,
}

impl Findings {
    /// Whether there is no violation.
    pub(crate) fn is_clean(&self) -> bool {
        self.counts.violations == 0
    }
}

impl History {
    /// Whether there is no violation so far.
    pub(crate) fn is_clean(&self) -> bool {
        self.counts.violations == 0
    }

    /// Returns descriptions of the responses and messages that are still missing, but no more than `most`.
    pub(crate) fn missing(&self, most: usize) -> Vec<String> {
        let mut missing: Vec<String> = self.without_answer().take(most).collect();
        missing.extend(self.undelivered().take(most.saturating_sub(missing.len())));
        for instance in self.instances.iter().filter(|instance| !instance.has_ended) {
            if missing.len() >= most {
                break;
            }
            missing.extend(self.missing_at(instance).take(most - missing.len()));
        }
        missing
    }

    /// Summarises the history. Call this once all messages have had time to arrive.
    pub(crate) fn into_findings(mut self) -> Findings {
        for what in self.missing(super::VIOLATIONS_MAX) {
            self.add_violation(what);
        }
        Findings {
            counts: self.counts,
            answers: spread(&self.answers),
            absences: spread(&self.absences),
            silence: self.silence,
            violations: self.violations,
        }
    }

    fn without_answer(&self) -> impl Iterator<Item = String> {
        let open = |(user, number)| self.message((user, number)).outcome == Outcome::Open;
        let ids = self.ids().filter(move |id| open(*id));
        ids.map(|id| format!("{} of {} got no response", name(id), self.plan.users[id.0].name))
    }

    /// Accepted messages that have not reached all receivers.
    fn undelivered(&self) -> impl Iterator<Item = String> {
        self.ids().filter_map(|id| {
            let sent = self.message(id);
            let missing = self.plan.receivers(id.0, sent.to) & !sent.received;
            if sent.outcome != Outcome::Accepted || missing == 0 {
                return None;
            }
            let users = self.plan.users.iter().enumerate().filter(|(user, _)| missing & bit(*user) != 0);
            let names: Vec<&str> = users.map(|(_, user)| user.name.as_str()).collect();
            let stored = sent
                .places
                .first()
                .map_or(String::new(), |(_, place)| format!(", stored at {}", at(sent.cluster, *place)));
            Some(format!(
                "{}, accepted, sent at {:.3} s{stored}, never reached {}",
                name(id),
                sent.at.as_secs_f64(),
                names.join(", ")
            ))
        })
    }

    /// Describes two kinds of problem at one client:
    /// - The client lacks a message, although it received an earlier message of the same conversation.
    /// - The client received a message that has not been marked as read.
    fn missing_at<'a>(&'a self, instance: &'a ClientInstance) -> impl Iterator<Item = String> + 'a {
        let user = &self.plan.users[instance.user].name;
        instance.received.iter().flat_map(move |(&id, received)| {
            let first = received.messages.first().map_or(Sequence(1), |(sequence, _)| *sequence);
            let last = received.messages.last().map_or(Sequence(0), |(sequence, _)| *sequence);
            let place = |sequence| Place { conversation: id, sequence };
            let all = self.placed[instance.cluster].range(place(first)..=place(Sequence(u64::MAX)));
            let mut have = received.messages.iter().map(|(sequence, _)| *sequence).peekable();
            let lacking = all.filter(move |(place, message)| {
                while have.next_if(|sequence| *sequence < place.sequence).is_some() {}
                message.0 != instance.user && have.peek() != Some(&place.sequence)
            });
            let lacking = lacking.map(move |(place, message)| {
                format!("a client of {user} lacks {} at {}", name(*message), at(instance.cluster, *place))
            });
            let unread = (received.read < last).then(|| {
                let (of, upto) = (conversation(instance.cluster, id), received.read.0);
                format!("{user} received {of} up to {}, but the read mark is at {upto}", last.0)
            });
            lacking.chain(unread)
        })
    }

    fn ids(&self) -> impl Iterator<Item = (usize, usize)> {
        let users = self.sent.iter().enumerate();
        users.flat_map(|(user, sent)| (0..sent.len()).map(move |number| (user, number)))
    }
}
