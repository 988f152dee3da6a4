//! Steps that hold up a client's further requests: waiting for an up-to-date state, for a password
//! computation, or for a delay after wrong passwords.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Conn, PasswordCost, Secret, Work};

use super::connection::StepKey;
use super::{Front, STEP_PATIENCE, Turn, UP_TO_DATE, wire};
use crate::messenger::{Home, UserId};
use crate::proto::{ErrorCode, Login, Route};

/// A step under way for a client. The client's further requests are held back until it ends.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) since: Time,
    pub(super) conn: Conn,
    pub(super) kind: StepKind,
}

#[derive(Debug)]
pub(super) enum StepKind {
    /// A password check is delayed, after too many wrong passwords.
    Throttled(Credentials),
    /// The state has to be up to date before a password or a token is checked.
    CheckCredentials(Credentials),
    /// A password is compared. Without a stored one the check fails, but takes as long.
    ComparePassword(Credentials, Option<StoredPassword>),
    /// The password of a new user is hashed.
    Register(Registration),
    /// The new password of a user is hashed.
    ChangePassword(PasswordUpdate),
    /// The log-in of a user whose home may be another cluster.
    GuestLogIn(Box<GuestLogIn>),
    /// A request names an unknown user, who is looked up in other clusters.
    FindRecipient(Box<Route>, String),
    /// A request names an unknown user or group. It is retried once the state is up to date.
    RetryRequest(Box<Route>),
}

/// A password or a token that is to be checked.
#[derive(Debug)]
pub(super) struct Credentials {
    pub(super) id: i64,
    pub(super) name: String,
    /// The Unicode forms in which the password may have been hashed. The last one is tried next.
    pub(super) forms: Vec<Secret>,
    pub(super) purpose: Purpose,
}

/// What follows if the credentials are right.
#[derive(Debug)]
pub(super) enum Purpose {
    /// A session begins.
    LogIn(Option<Box<Login>>),
    /// This password replaces the old one.
    ChangePassword(Secret),
}

/// The stored password of a user.
#[derive(Debug)]
pub(super) struct StoredPassword {
    pub(super) user: UserId,
    pub(super) hash: String,
}

/// A registration whose password is being hashed.
#[derive(Debug)]
pub(super) struct Registration {
    pub(super) id: i64,
    pub(super) name: String,
    pub(super) email: Option<String>,
    pub(super) login: Option<Box<Login>>,
}

/// A password change: the new password replaces the one with `old_hash`.
#[derive(Debug)]
pub(super) struct PasswordUpdate {
    pub(super) id: i64,
    pub(super) user: UserId,
    pub(super) old_hash: String,
}

/// A log-in by a user whose home may be another cluster.
#[derive(Debug)]
pub(super) struct GuestLogIn {
    pub(super) credentials: Credentials,
    /// The user's id here, if they have been here before.
    pub(super) user: Option<UserId>,
    pub(super) stage: GuestStage,
}

#[derive(Debug)]
pub(super) enum GuestStage {
    /// Other clusters are asked whether they are the user's home.
    FindingHome,
    /// The password is hashed with the home cluster's parameters.
    Hashing(Home, HashParameters),
    /// The home cluster checks the hash.
    Proving(Home, HashParameters, String),
}

/// The parameters with which a password is hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HashParameters {
    pub(super) salt: [u8; 16],
    pub(super) cost: PasswordCost,
}

impl Front {
    /// Retries a request once the state is up to date.
    pub(super) fn retry_when_up_to_date(&mut self, turn: &mut Turn<'_>, conn: Conn, route: Route) {
        self.ask_barrier(turn, conn, StepKind::RetryRequest(Box::new(route)));
    }

    /// Retries a request after a short delay, once the state is up to date. After [`STEP_PATIENCE`] the
    /// client gets an error.
    pub(super) fn retry_later(&mut self, now: Time, conn: Conn, route: Route) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        if *client.retrying_since.get_or_insert(now) + STEP_PATIENCE <= now {
            return self.answer(now, conn, &wire::failed(route.id, ErrorCode::Unknown, NOT_AGREED));
        }
        let (at, token) = (now + RETRY_DELAY, self.token());
        self.hold(conn, StepKey::Delayed(at, token));
        self.delayed_steps
            .insert((at, token), Step { since: at, conn, kind: StepKind::RetryRequest(Box::new(route)) });
    }

    /// Checks credentials at the given time.
    pub(super) fn check_at(&mut self, turn: &mut Turn<'_>, at: Time, conn: Conn, credentials: Credentials) {
        if at <= turn.now {
            return self.ask_barrier(turn, conn, StepKind::CheckCredentials(credentials));
        }
        let token = self.token();
        self.hold(conn, StepKey::Delayed(at, token));
        self.delayed_steps
            .insert((at, token), Step { since: at, conn, kind: StepKind::Throttled(credentials) });
    }

    /// A barrier is reached: the state is up to date for the step that waited.
    pub(in crate::messenger) fn barrier(&mut self, turn: &mut Turn<'_>, token: u64) {
        if token == UP_TO_DATE {
            return self.confirm_up_to_date(turn.out);
        }
        let Some(Step { conn, kind, .. }) = self.take_step(token) else { return };
        if !self.clients.contains_key(&conn) {
            return;
        }
        match kind {
            StepKind::CheckCredentials(credentials) => self.check(turn, conn, credentials),
            StepKind::RetryRequest(route) => {
                self.unhold(conn);
                self.request(turn, conn, *route, true);
                self.release(turn, conn);
            }
            StepKind::Throttled(_)
            | StepKind::ComparePassword(..)
            | StepKind::Register(_)
            | StepKind::ChangePassword(_)
            | StepKind::GuestLogIn(_)
            | StepKind::FindRecipient(..) => {}
        }
    }

    /// Continues delayed steps that are due.
    pub(super) fn steps_due(&mut self, turn: &mut Turn<'_>) {
        while let Some(entry) = self.delayed_steps.first_entry()
            && entry.key().0 <= turn.now
        {
            let Step { conn, kind, .. } = entry.remove();
            let kind = if let StepKind::Throttled(credentials) = kind {
                StepKind::CheckCredentials(credentials)
            } else {
                kind
            };
            self.ask_barrier(turn, conn, kind);
        }
    }

    /// Ends steps that took too long. Their clients get the answer "unknown".
    pub(super) fn steps_expired(&mut self, turn: &mut Turn<'_>) {
        while let Some((token, step)) = self.steps.first_key_value()
            && step.since + STEP_PATIENCE <= turn.now
            && let Some(Step { conn, kind, .. }) = self.take_step(*token)
        {
            self.answer_step(turn, conn, &kind, ErrorCode::Unknown, NOT_AGREED);
            self.release(turn, conn);
        }
    }

    pub(super) fn answer_step(
        &mut self,
        turn: &Turn<'_>,
        conn: Conn,
        kind: &StepKind,
        code: ErrorCode,
        why: &str,
    ) {
        let id = match kind {
            StepKind::Throttled(credentials)
            | StepKind::CheckCredentials(credentials)
            | StepKind::ComparePassword(credentials, _) => credentials.id,
            StepKind::Register(registration) => registration.id,
            StepKind::ChangePassword(change) => change.id,
            StepKind::GuestLogIn(guest) => guest.credentials.id,
            StepKind::RetryRequest(route) | StepKind::FindRecipient(route, _) => route.id,
        };
        self.answer(turn.now, conn, &wire::failed(id, code, why));
    }

    pub(super) fn compute(&mut self, turn: &mut Turn<'_>, conn: Conn, kind: StepKind, work: Work) {
        let token = self.begin_step(turn.now, conn, kind);
        self.computing += 1;
        turn.out.compute(token, work);
    }

    pub(super) fn ask_barrier(&mut self, turn: &mut Turn<'_>, conn: Conn, kind: StepKind) {
        let token = self.begin_step(turn.now, conn, kind);
        turn.out.barrier(token);
    }

    pub(super) fn begin_step(&mut self, now: Time, conn: Conn, kind: StepKind) -> u64 {
        let token = self.token();
        self.hold(conn, StepKey::Active(token));
        self.steps.insert(token, Step { since: now, conn, kind });
        token
    }

    /// Removes an active step. Delayed steps are not affected.
    pub(super) fn take_step(&mut self, token: u64) -> Option<Step> {
        let step = self.steps.remove(&token)?;
        if let Some(client) = self.clients.get_mut(&step.conn) {
            client.step = None;
        }
        Some(step)
    }

    /// Drops the step of a closed connection. A computation cannot be stopped: it stays counted until it
    /// ends.
    pub(super) fn forget_step(&mut self, key: StepKey) {
        match key {
            StepKey::Proposal => {}
            StepKey::Delayed(at, token) => drop(self.delayed_steps.remove(&(at, token))),
            StepKey::Active(token) => {
                let is_waiting = |step: &Step| {
                    matches!(step.kind, StepKind::CheckCredentials(_) | StepKind::RetryRequest(_))
                };
                if self.steps.get(&token).is_some_and(is_waiting) {
                    self.steps.remove(&token);
                }
            }
        }
    }

    pub(super) fn hold(&mut self, conn: Conn, step: StepKey) {
        if let Some(client) = self.clients.get_mut(&conn) {
            client.is_on_hold = true;
            client.step = Some(step);
        }
    }

    pub(super) fn unhold(&mut self, conn: Conn) {
        if let Some(client) = self.clients.get_mut(&conn) {
            client.is_on_hold = false;
        }
    }

    /// The step is over: handles the requests that were held back.
    pub(super) fn release(&mut self, turn: &mut Turn<'_>, conn: Conn) {
        // A retried request may have begun another step, which holds back the later requests again.
        let Some(client) = self.clients.get_mut(&conn).filter(|client| client.step.is_none()) else { return };
        (client.is_on_hold, client.retrying_since) = (false, None);
        self.process_held(turn, conn);
    }

    /// Handles requests that were held back, until one of them begins a step or the client has too many under
    /// way.
    pub(super) fn process_held(&mut self, turn: &mut Turn<'_>, conn: Conn) {
        while let Some(client) = self.clients.get_mut(&conn)
            && !client.is_on_hold
            && !client.is_full(self.settings.in_flight_max)
            && let Some(route) = client.held.pop()
        {
            self.request(turn, conn, route, false);
        }
    }
}

impl Credentials {
    /// The token that the client sent in place of a password.
    pub(super) fn token(&self) -> Option<&[u8]> {
        match &self.purpose {
            Purpose::LogIn(login) => login.as_ref()?.token.as_deref(),
            Purpose::ChangePassword(_) => None,
        }
    }
}

const NOT_AGREED: &str = "the servers do not agree at the moment";
/// The delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);
