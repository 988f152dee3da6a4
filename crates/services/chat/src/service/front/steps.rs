//! Steps: asynchronous operations that block a client's later requests. A step waits for a barrier, a
//! password computation, another cluster, or a throttling delay.
//!
//! A *barrier* completes once this server has applied everything committed to the log so far.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Conn, PasswordCost, Secret, Work};

use super::admission::Rejection;
use super::connection::StepKey;
use super::{Front, STEP_TIMEOUT, Turn, UP_TO_DATE, wire};
use crate::proto::{ErrorCode, Login, Route};
use crate::service::{Home, UserId};

/// A step in progress. The client's later requests are held until it ends.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) since: Time,
    pub(super) conn: Conn,
    pub(super) kind: StepKind,
}

#[derive(Debug)]
pub(super) enum StepKind {
    /// A password check, delayed after too many wrong passwords.
    Throttled(Credentials),
    /// Waiting for a barrier before a password or token is checked.
    CheckCredentials(Credentials),
    /// Comparing a password. If the user has no stored password, the check fails, but takes as long as a real
    /// comparison.
    ComparePassword(Credentials, Option<StoredPassword>),
    /// Asking other clusters whether a new user's name is taken there.
    FindNamesake(Registration, Secret),
    /// Hashing a new user's password.
    Register(Registration),
    /// Hashing a user's new password.
    ChangePassword(PasswordUpdate),
    /// The log-in of a user whose account may be in another cluster, the user's *home*.
    GuestLogIn(Box<GuestLogIn>),
    /// Asking other clusters about a user who is named in a request but unknown here.
    FindRecipient(Box<Route>, String),
    /// Waiting for a barrier before retrying a request that names an unknown user or group.
    RetryRequest(Box<Route>),
}

/// A password or token to check.
#[derive(Debug)]
pub(super) struct Credentials {
    pub(super) id: i64,
    pub(super) name: String,
    /// The Unicode forms in which the password may have been hashed. The last one is tried next.
    pub(super) forms: Vec<Secret>,
    pub(super) purpose: Purpose,
    /// Set if the credentials are from a registration that the chat does not admit. It replaces the error for
    /// a wrong name or password.
    pub(super) refusal: Option<Rejection>,
}

/// What to do if the credentials are valid.
#[derive(Debug)]
pub(super) enum Purpose {
    /// Start a session.
    LogIn(Option<Box<Login>>),
    /// Replace the old password with this one.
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

/// A password change that takes effect only if the stored hash is still `old_hash`.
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
    /// The user's local id, if they are already a guest.
    pub(super) user: Option<UserId>,
    pub(super) stage: GuestStage,
}

#[derive(Debug)]
pub(super) enum GuestStage {
    /// Querying other clusters for the user's home.
    FindingHome,
    /// Hashing the password with the home cluster's parameters.
    Hashing(Home, HashParameters),
    /// Waiting for the home cluster to verify the hash.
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

    /// Retries a request after a short delay and a barrier. After [`STEP_TIMEOUT`] the client gets an error.
    pub(super) fn retry_later(&mut self, now: Time, conn: Conn, route: Route) {
        let Some(client) = self.clients.get_mut(&conn) else { return };
        if *client.retrying_since.get_or_insert(now) + STEP_TIMEOUT <= now {
            return self.answer(now, conn, &wire::failed(route.id, ErrorCode::Unknown, NO_CONSENSUS));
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

    /// Continues the step whose barrier has completed.
    pub(in crate::service) fn barrier(&mut self, turn: &mut Turn<'_>, token: u64) {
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
            | StepKind::FindNamesake(..)
            | StepKind::Register(_)
            | StepKind::ChangePassword(_)
            | StepKind::GuestLogIn(_)
            | StepKind::FindRecipient(..) => {}
        }
    }

    /// Continues delayed steps that are due.
    pub(super) fn steps_due(&mut self, turn: &mut Turn<'_>) {
        while let Some((_, step)) = self.delayed_steps.pop_first_if(|(due, _)| *due <= turn.now) {
            let Step { conn, kind, .. } = step;
            let kind = if let StepKind::Throttled(credentials) = kind {
                StepKind::CheckCredentials(credentials)
            } else {
                kind
            };
            self.ask_barrier(turn, conn, kind);
        }
    }

    /// Ends steps that have timed out. Their clients get the response "unknown".
    pub(super) fn steps_expired(&mut self, turn: &mut Turn<'_>) {
        while let Some((token, step)) = self.steps.first_key_value()
            && step.since + STEP_TIMEOUT <= turn.now
            && let Some(Step { conn, kind, .. }) = self.take_step(*token)
        {
            self.answer_step(turn, conn, &kind, ErrorCode::Unknown, NO_CONSENSUS);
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
            StepKind::FindNamesake(registration, _) | StepKind::Register(registration) => registration.id,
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

    /// Drops the step of a closed connection. A computation cannot be cancelled, so it still counts in
    /// `Front::computing` until it finishes.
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

    /// Ends a client's hold and handles its held requests.
    pub(super) fn release(&mut self, turn: &mut Turn<'_>, conn: Conn) {
        // A retried request may have started another step, which keeps the later requests on hold.
        let Some(client) = self.clients.get_mut(&conn).filter(|client| client.step.is_none()) else { return };
        (client.is_on_hold, client.retrying_since) = (false, None);
        self.process_held(turn, conn);
    }

    /// Handles held requests until one starts a step or the client has too many in flight.
    pub(super) fn process_held(&mut self, turn: &mut Turn<'_>, conn: Conn) {
        while let Some(client) = self.clients.get_mut(&conn)
            && !client.is_on_hold
            && !client.is_full(self.settings.in_flight_max)
            && client.held.len() > 0
            && !self.budget.defers(conn)
            && let Some(route) = client.held.pop()
        {
            self.held_request(turn, conn, route);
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

const NO_CONSENSUS: &str = "the servers cannot reach consensus at the moment";
/// The delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);
