//! Outgoing messages: numbered, sent within a window, and sent again until they are answered.
//!
//! The numbers are those of the client, not of a conversation. So while the servers are busy for one recipient, messages to
//! all others wait, too.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::time::Time;

use super::{Recipient, put_frame};
use crate::proto::{ErrorCode, Message, Route, message, route};

/// The unanswered messages, in order.
#[derive(Debug)]
pub(super) struct Sending {
    waiting: VecDeque<Outgoing>,
    /// The number of the first message in `waiting`.
    first: u64,
    tickets: u64,
    /// How many of them are under way on this connection, from the first on.
    under_way: usize,
    window: usize,
    /// Counts how often sending has restarted from the first message. An answer to an earlier attempt does
    /// not cause another restart.
    attempt: u64,
    /// When sending continues after a server was busy, and the next pause.
    retry_at: Option<Time>,
    pause: Duration,
}

#[derive(Debug)]
struct Outgoing {
    ticket: u64,
    to: Recipient,
    payload: String,
    /// Whether a server may have received it.
    was_sent: bool,
    /// Whether it was answered, but a message in front of it was not.
    is_settled: bool,
}

/// The result of an answer to a message.
#[derive(Debug, PartialEq)]
pub(super) enum AnswerOutcome {
    /// The message is settled. The program is notified.
    Ticket(u64),
    /// The answer is a duplicate or outdated, or the message will be sent again.
    Nothing,
    /// The server has forgotten this client instance.
    Forgotten,
}

impl Sending {
    pub(super) fn new(window: usize) -> Self {
        Self {
            waiting: VecDeque::new(),
            first: 1,
            tickets: 0,
            under_way: 0,
            window: window.max(1),
            attempt: 0,
            retry_at: None,
            pause: PAUSE_MIN,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn retry_at(&self) -> Option<Time> {
        self.retry_at
    }

    /// The number of the first unanswered message or, if there is none, of the next one.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// The ticket of the next message.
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

    /// Sends all unanswered messages again, on a new connection.
    pub(super) fn resend_all(&mut self) {
        self.under_way = 0;
        self.retry_at = None;
        self.pause = PAUSE_MIN;
        self.attempt += 1;
    }

    /// Writes frames of messages, as far as the window allows.
    pub(super) fn pump(&mut self, now: Time, sender: &str, frames: &mut Vec<u8>) {
        if self.retry_at.is_some_and(|at| at > now) {
            return;
        }
        self.retry_at = None;
        while self.under_way < self.window.min(self.waiting.len()) {
            let number = self.first + self.under_way as u64;
            let outgoing = &mut self.waiting[self.under_way];
            self.under_way += 1;
            if !outgoing.is_settled {
                outgoing.was_sent = true;
                put_frame(&outgoing.route(number, self.attempt, sender), frames);
            }
        }
    }

    /// Handles an answer to a message. `code` is `None` if it was accepted.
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
                    self.resend_after_pause(now);
                }
                return AnswerOutcome::Nothing;
            }
        }
        let Some(outgoing) = self.waiting.get_mut(place).filter(|outgoing| !outgoing.is_settled) else {
            return AnswerOutcome::Nothing;
        };
        outgoing.is_settled = true;
        let ticket = outgoing.ticket;
        self.pause = PAUSE_MIN;
        while self.waiting.front().is_some_and(|first| first.is_settled) {
            self.waiting.pop_front();
            self.first += 1;
            self.under_way = self.under_way.saturating_sub(1);
        }
        AnswerOutcome::Ticket(ticket)
    }

    /// Numbers from 1 again, for a new client instance. Returns the tickets of messages whose outcome is
    /// unknown.
    pub(super) fn renumber(&mut self) -> Vec<u64> {
        let lost = self.waiting.iter().filter(|one| one.was_sent && !one.is_settled).map(|one| one.ticket);
        let lost = lost.collect();
        self.waiting.retain(|one| !one.was_sent);
        self.first = 1;
        self.resend_all();
        lost
    }

    /// The server did not accept a message. Sends from the first unanswered one on again, after a pause.
    fn resend_after_pause(&mut self, now: Time) {
        self.under_way = 0;
        self.attempt += 1;
        self.retry_at = Some(now + self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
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

/// The id of a message's route: its number and the attempt.
fn id(number: u64, attempt: u64) -> i64 {
    ((number << ATTEMPT_BITS) | (attempt % ATTEMPTS)).cast_signed() & i64::MAX
}

fn number_and_attempt(id: i64) -> (u64, u64) {
    let id = id.cast_unsigned();
    (id >> ATTEMPT_BITS, id % ATTEMPTS)
}

/// Whether an error is final: the message is refused and its number used up.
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
/// The pause before messages are sent again to a busy server: at first, and at most.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
