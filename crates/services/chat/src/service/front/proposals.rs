//! Tracks the records that this server has proposed to the replicated log, and who is waiting for the outcome
//! of each.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::Conn;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::super::{Change, ConversationId, MessageKey, Place, Record, UserId};
use crate::proto::message;

/// This server's outstanding proposals, by number.
#[derive(Debug)]
pub(super) struct Proposals {
    pub(super) life: u64,
    /// The number of the first proposal in `waiting`.
    first: u64,
    waiting: VecDeque<Option<Waiting>>,
    /// Proposals older than [`REQUEST_TIMEOUT`] whose clients keep waiting for the outcome instead of getting
    /// "unknown".
    overdue: SortedMap<u64, Waiter>,
}

#[derive(Debug)]
struct Waiting {
    since: Time,
    waiter: Waiter,
}

/// The recipient of a proposal's outcome.
#[derive(Debug)]
pub(in crate::service) enum Waiter {
    /// A client that is waiting for a response.
    Client(Conn, PendingRequest),
    /// A batch of read marks, which is proposed again if the proposal fails.
    Marks(Vec<(UserId, Place)>),
    /// `Clusters` (the part of the server that talks to other clusters), with its token for the proposal.
    Clusters(u64),
    /// The leader's own proposal of the cluster key or the limits. After a failure, the leader proposes any
    /// settings that the replicated state still lacks.
    Settings,
    /// Nobody waits for the outcome. If the proposal fails, a later check repeats it if necessary.
    Nobody,
}

/// A client request whose proposal is outstanding.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::service) struct PendingRequest {
    /// The request's id.
    pub id: i64,
    pub on_commit: OnCommit,
}

/// What to do when the proposal is committed.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::service) enum OnCommit {
    /// Respond with plain success.
    Answer,
    /// Respond with whether the user was added to the group or only invited.
    Added(ConversationId, UserId),
    /// Respond with the accepted message's position.
    Posted(message::Type, Option<MessageKey>),
    /// Respond with the reason why a numbered message was rejected.
    MessageRefused,
    /// Respond to a password change with a new token.
    PasswordChanged,
    /// Retry the request. It names a user of another cluster, who now has a guest account here.
    Retry(Box<crate::proto::Route>),
    /// Log the newly registered client in.
    LogIn(Box<crate::proto::Login>),
    /// Log in a newly registered client of the legacy 2017 chat, which sends no `Login`.
    LogInClassClient,
    /// Log in after a passwordless registration, even if another client registered the name first.
    LogInWithoutPassword(String),
}

impl OnCommit {
    /// A request-specific error message for [`Refused::Forbidden`](crate::service::Refused::Forbidden), or
    /// `None` if the generic message is enough.
    pub(super) fn why_forbidden(&self) -> Option<&'static str> {
        Some(match self {
            Self::Posted(message::Type::Single, _) => "the recipient does not accept messages from you",
            Self::Added(..) => {
                "you can join a group only if you are invited, and add a user only if you are a member and \
                 the user has not blocked you"
            }
            Self::LogIn(_) | Self::LogInClassClient => {
                "registration was closed, or the invitation code is no longer valid: ask the chat's admin"
            }
            _ => return None,
        })
    }
}

impl Proposals {
    /// `life` is a random incarnation number, which differs for each run of each server.
    pub(super) fn new(life: u64) -> Self {
        Self { life, first: 1, waiting: VecDeque::new(), overdue: SortedMap::new() }
    }

    /// Assigns the next number to a proposal, and returns its encoded record.
    pub(super) fn add(&mut self, now: Time, at_ms: u64, change: Change, waiter: Waiter) -> Vec<u8> {
        let number = self.first + self.waiting.len() as u64;
        self.waiting.push_back(Some(Waiting { since: now, waiter }));
        Record { life: self.life, number, at_ms, change }.encode()
    }

    /// Removes and returns a record's waiter, if this server proposed the record.
    pub(super) fn settle(&mut self, life: u64, number: u64) -> Option<Waiter> {
        if life != self.life {
            return None;
        }
        let Some(at) = number.checked_sub(self.first) else { return self.overdue.remove(&number) };
        let at = usize::try_from(at).ok()?;
        let waiting = self.waiting.get_mut(at)?.take()?;
        self.skip_settled();
        Some(waiting.waiter)
    }

    /// The client waiting for a proposal, unless the proposal is overdue.
    pub(super) fn client(&self, number: u64) -> Option<Conn> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        match self.waiting.get(at)?.as_ref()?.waiter {
            Waiter::Client(conn, _) => Some(conn),
            _ => None,
        }
    }

    /// Takes the oldest proposal and its number, if it has timed out.
    pub(super) fn expired(&mut self, now: Time) -> Option<(u64, Waiter)> {
        let number = self.first;
        let waiting = self.waiting.front_mut()?.take_if(|waiting| waiting.since + REQUEST_TIMEOUT <= now)?;
        self.skip_settled();
        Some((number, waiting.waiter))
    }

    /// Keeps the waiter of a timed-out proposal as overdue.
    pub(super) fn keep_waiting(&mut self, number: u64, waiter: Waiter) {
        self.overdue.insert(number, waiter);
    }

    /// The time at which the oldest proposal times out.
    pub(super) fn deadline(&self) -> Option<Time> {
        Some(self.waiting.front()?.as_ref()?.since + REQUEST_TIMEOUT)
    }

    /// Forgets all waiters.
    pub(super) fn forget(&mut self) {
        self.first += self.waiting.len() as u64;
        self.waiting.clear();
        self.overdue.clear();
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Removes settled entries from the front, so that the first entry is always outstanding.
    fn skip_settled(&mut self) {
        while self.waiting.front().is_some_and(Option::is_none) {
            self.waiting.pop_front();
            self.first += 1;
        }
    }
}

/// How long a request may wait for the log before the client gets the response "unknown".
pub(in crate::service) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
