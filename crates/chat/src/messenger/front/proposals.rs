//! Proposals that are not settled yet, and who waits for each.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ovid_agent::Conn;
use ovid_agent::time::Time;

use super::super::{Command, Place, Record, UserId};

/// Proposals of this server, by their numbers.
#[derive(Debug)]
pub(super) struct Proposals {
    pub(super) life: u64,
    /// The number of the first in `waiting`.
    first: u64,
    waiting: VecDeque<Option<Waiting>>,
    /// Proposals that have waited for longer than [`PATIENCE`], but whose clients are answered only when the
    /// outcome is known.
    overdue: BTreeMap<u64, Waiter>,
}

#[derive(Debug)]
struct Waiting {
    since: Time,
    waiter: Waiter,
}

/// Who gets the outcome of a proposal.
#[derive(Debug)]
pub(in crate::messenger) enum Waiter {
    /// A client, which gets an answer.
    Client(Conn, PendingRequest),
    /// No one. If the proposal fails, these marks are proposed again.
    Marks(Vec<(UserId, Place)>),
    /// The cluster code, under this token.
    Clusters(u64),
    /// No one. If the proposal fails, the leader proposes the settings again, if they still differ.
    Settings,
}

/// A client's request whose proposal is under way.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::messenger) struct PendingRequest {
    /// The request's id.
    pub id: i64,
    pub on_commit: OnCommit,
}

/// What follows when the proposal is committed.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::messenger) enum OnCommit {
    /// The answer "done".
    Answer,
    /// The answer to an accepted message, with its position.
    Posted,
    /// The answer to a numbered message that is refused, with the reason.
    MessageRefused,
    /// The answer to a password change, with a new token.
    PasswordChanged,
    /// A user of another cluster has become a guest. The request that names them is handled now.
    Retry(Box<crate::proto::Route>),
    /// The client is logged in after its registration.
    LogIn(Box<crate::proto::Login>),
    /// The same for a client of the class of 2017, which sends no `Login`.
    LogInClassClient,
    /// The same without a password. If another client has registered the name first, the client is logged in
    /// to it as well.
    LogInWithoutPassword(String),
}

impl Proposals {
    /// `life` is a random number that differs in each run of each server.
    pub(super) fn new(life: u64) -> Self {
        Self { life, first: 1, waiting: VecDeque::new(), overdue: BTreeMap::new() }
    }

    /// Numbers a proposal. Returns its record.
    pub(super) fn add(&mut self, now: Time, at_ms: u64, command: Command, waiter: Waiter) -> Vec<u8> {
        let number = self.first + self.waiting.len() as u64;
        self.waiting.push_back(Some(Waiting { since: now, waiter }));
        Record { life: self.life, number, at_ms, command }.encode()
    }

    /// Settles a record. Returns its waiter if this server has proposed it.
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

    /// The client that waits for a proposal that is not overdue.
    pub(super) fn client(&self, number: u64) -> Option<Conn> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        match self.waiting.get(at)?.as_ref()?.waiter {
            Waiter::Client(conn, _) => Some(conn),
            _ => None,
        }
    }

    /// Takes a proposal that has waited for too long, with its number.
    pub(super) fn expired(&mut self, now: Time) -> Option<(u64, Waiter)> {
        let number = self.first;
        let waiting = self.waiting.front_mut()?.take_if(|waiting| waiting.since + PATIENCE <= now)?;
        self.skip_settled();
        Some((number, waiting.waiter))
    }

    /// Keeps the waiter of a proposal that has waited for too long.
    pub(super) fn keep_waiting(&mut self, number: u64, waiter: Waiter) {
        self.overdue.insert(number, waiter);
    }

    /// When the first of them has waited for too long.
    pub(super) fn deadline(&self) -> Option<Time> {
        Some(self.waiting.front()?.as_ref()?.since + PATIENCE)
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

    /// Removes settled entries from the front, so that the first one is always waiting.
    fn skip_settled(&mut self) {
        while self.waiting.front().is_some_and(Option::is_none) {
            self.waiting.pop_front();
            self.first += 1;
        }
    }
}

/// How long a proposal may take before the client gets the answer "unknown".
pub(in crate::messenger) const PATIENCE: Duration = Duration::from_secs(5);
