//! Outgoing messages: numbering, the send window, and retransmission.
//!
//! Messages are numbered per client instance, not per conversation. This causes head-of-line blocking: while
//! the servers answer "busy" for one recipient, messages to all others wait too.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::time::Time;

use super::{Recipient, put_frame};
use crate::proto::{ErrorCode, Message, Route, message, route};

/// The unanswered messages, in order.
#[derive(Debug)]
pub(super) struct SendQueue {
    waiting: VecDeque<Outgoing>,
    /// The number of the first message in `waiting`.
    first: u64,
    tickets: u64,
    /// How many messages at the front of `waiting` are in flight on this connection.
    in_flight: usize,
    window: usize,
    /// Incremented whenever sending restarts from the first unanswered message, so that an error from an
    /// earlier attempt does not cause another restart.
    attempt: u64,
    /// The time at which sending resumes after a transient error such as "busy".
    retry_at: Option<Time>,
    backoff: Duration,
}

#[derive(Debug)]
struct Outgoing {
    ticket: u64,
    to: Recipient,
    payload: String,
    /// Whether a server may have received the message.
    was_sent: bool,
    /// Whether the message has a final response. It stays queued until all earlier messages have one too.
    is_settled: bool,
}

/// The effect of a response to a message.
#[derive(Debug, PartialEq)]
pub(super) enum AnswerOutcome {
    /// The message has its final outcome, which must be reported to the application.
    Ticket(u64),
    /// The response is a duplicate or stale, or the message will be retransmitted.
    Nothing,
    /// The server has forgotten this client instance.
    Forgotten,
}

impl SendQueue {
    pub(super) fn new(window: usize) -> Self {
        Self {
            waiting: VecDeque::new(),
            first: 1,
            tickets: 0,
            in_flight: 0,
            window: window.max(1),
            attempt: 0,
            retry_at: None,
            backoff: BACKOFF_MIN,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn retry_at(&self) -> Option<Time> {
        self.retry_at
    }

    /// The number of the first unanswered message or, if there is none, of the next message to be added.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// Whether a server may have received an unanswered message.
    pub(super) fn has_sent(&self) -> bool {
        self.waiting.front().is_some_and(|first| first.was_sent)
    }

    /// Allocates the next ticket.
    pub(super) fn ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    pub(super) fn add(&mut self, to: Recipient, payload: String) -> u64 {
        let ticket = self.ticket();
        self.waiting.push_back(Outgoing { ticket, to, payload, was_sent: false, is_settled: false });
        ticket
    }

    /// Limits the window to what the server accepts.
    pub(super) fn limit_window(&mut self, in_flight_max: usize) {
        self.window = self.window.min(in_flight_max).max(1);
    }

    /// Prepares to retransmit all unanswered messages on a new connection.
    pub(super) fn resend_all(&mut self) {
        self.in_flight = 0;
        self.retry_at = None;
        self.backoff = BACKOFF_MIN;
        self.attempt += 1;
    }

    /// Appends as many message frames as the window allows.
    pub(super) fn pump(&mut self, now: Time, sender: &str, frames: &mut Vec<u8>) {
        if self.retry_at.is_some_and(|at| at > now) {
            return;
        }
        self.retry_at = None;
        while self.in_flight < self.window.min(self.waiting.len()) {
            let number = self.first + self.in_flight as u64;
            let outgoing = &mut self.waiting[self.in_flight];
            self.in_flight += 1;
            if !outgoing.is_settled {
                outgoing.was_sent = true;
                put_frame(&outgoing.route(number, self.attempt, sender), frames);
            }
        }
    }

    /// Handles the response to a message. `code` is `None` if the message was accepted.
    pub(super) fn on_answer(&mut self, now: Time, id: i64, code: Option<ErrorCode>) -> AnswerOutcome {
        let (number, attempt) = number_and_attempt(id);
        let Some(place) = number.checked_sub(self.first).and_then(|place| usize::try_from(place).ok()) else {
            return AnswerOutcome::Nothing;
        };
        let is_current = attempt == self.attempt % ATTEMPTS;
        match code {
            None => {}
            Some(code) if is_final(code) => {}
            Some(ErrorCode::ClientForgotten) if is_current => return AnswerOutcome::Forgotten,
            Some(_) => {
                if is_current {
                    self.resend_after_backoff(now);
                }
                return AnswerOutcome::Nothing;
            }
        }
        let Some(outgoing) = self.waiting.get_mut(place).filter(|outgoing| !outgoing.is_settled) else {
            return AnswerOutcome::Nothing;
        };
        outgoing.is_settled = true;
        let ticket = outgoing.ticket;
        self.backoff = BACKOFF_MIN;
        while self.waiting.front().is_some_and(|first| first.is_settled) {
            self.waiting.pop_front();
            self.first += 1;
            self.in_flight = self.in_flight.saturating_sub(1);
        }
        AnswerOutcome::Ticket(ticket)
    }

    /// Restarts the numbering at 1 for a new client instance. Drops the messages that were already sent, and
    /// returns the tickets of those whose outcome is unknown.
    pub(super) fn renumber(&mut self) -> Vec<u64> {
        let lost = self.waiting.iter().filter(|one| one.was_sent && !one.is_settled).map(|one| one.ticket);
        let lost = lost.collect();
        self.waiting.retain(|one| !one.was_sent);
        self.first = 1;
        self.resend_all();
        lost
    }

    /// Backs off after a transient error, then retransmits from the first unanswered message.
    fn resend_after_backoff(&mut self, now: Time) {
        self.in_flight = 0;
        self.attempt += 1;
        self.retry_at = Some(now + self.backoff);
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }
}

impl Outgoing {
    fn route(&self, number: u64, attempt: u64, sender: &str) -> Route {
        let (kind, to) = match &self.to {
            Recipient::User(name) => (message::Type::Single, name),
            Recipient::Group(name) => (message::Type::Group, name),
        };
        let message = Message {
            r#type: kind.into(),
            sender_id: sender.to_owned(),
            payload: self.payload.clone(),
            receiver_id: to.clone(),
            action: message::Action::Post.into(),
            number: Some(number),
            ..Message::default()
        };
        Route {
            id: id(number, attempt),
            path: route::Path::Message.into(),
            payload: Some(route::Payload::Message(message)),
            ..Route::default()
        }
    }
}

/// The `Route::id` of a message, which encodes the message number and the attempt.
fn id(number: u64, attempt: u64) -> i64 {
    ((number << ATTEMPT_BITS) | (attempt % ATTEMPTS)).cast_signed() & i64::MAX
}

fn number_and_attempt(id: i64) -> (u64, u64) {
    let id = id.cast_unsigned();
    (id >> ATTEMPT_BITS, id % ATTEMPTS)
}

/// Whether an error is final, meaning that the message is rejected and its number is consumed.
fn is_final(code: ErrorCode) -> bool {
    !matches!(
        code,
        ErrorCode::Busy
            | ErrorCode::Unknown
            | ErrorCode::OutOfOrder
            | ErrorCode::NotLoggedIn
            | ErrorCode::ClientForgotten
    )
}

const ATTEMPT_BITS: u32 = 8;
const ATTEMPTS: u64 = 1 << ATTEMPT_BITS;
/// The initial and maximum backoff before retransmitting to a busy server.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
