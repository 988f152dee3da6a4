//! Proposes commands, and passes their outcomes to their waiters.

use ovid_agent::{Conn, Refusal};

use super::connection::Client;
use super::proposals::{OnCommit, PendingRequest, Waiter};
use super::{Front, SETTINGS_RETRY_DELAY, Turn, refusal, wire};
use crate::proto::{ErrorCode, Posted, REPEATED, Response, Route, route};
use crate::service::access::NOT_UPGRADED;
use crate::service::full_disk::DISKS_ARE_FULL;
use crate::service::state::Original;
use crate::service::{Change, Effect, Outcome, Place, Refused};

impl Front {
    /// Proposes a command. `waiter` gets the outcome.
    pub(in crate::service) fn propose(
        &mut self,
        turn: &mut Turn<'_>,
        change: impl Into<Change>,
        waiter: Waiter,
    ) {
        let change = change.into();
        if change.feature_level() > self.feature_level {
            return self.proposal_failed(turn, waiter, ErrorCode::Forbidden, NOT_UPGRADED);
        }
        let record = self.proposals.add(turn.now, turn.unix_ms, change, waiter);
        turn.out.propose(record);
    }

    /// Handles an applied record. Returns the proposal's waiter if the proposal came from `Clusters`.
    pub(in crate::service) fn applied(
        &mut self,
        turn: &mut Turn<'_>,
        (life, number): (u64, u64),
        outcome: &Outcome,
    ) -> Option<Waiter> {
        let waiter = self.proposals.settle(life, number);
        let from = match &waiter {
            Some(Waiter::Client(conn, _)) => Some(*conn),
            _ => None,
        };
        if let Some(Waiter::Client(conn, request)) = &waiter {
            self.proposal_applied(turn, *conn, request, outcome);
            self.process_held(turn, *conn);
        }
        if let Outcome::Done(effects) = outcome {
            for effect in effects {
                self.effect(turn, from, effect);
            }
        }
        waiter.filter(|waiter| matches!(waiter, Waiter::Clusters(_)))
    }

    /// Handles a rejected or lost proposal. Returns its waiter if the proposal came from `Clusters`.
    pub(in crate::service) fn not_committed(
        &mut self,
        turn: &mut Turn<'_>,
        (life, number): (u64, u64),
        why: &Refusal,
    ) -> Option<Waiter> {
        let waiter = self.proposals.settle(life, number)?;
        let code = match why {
            Refusal::Busy => ErrorCode::Busy,
            Refusal::NoLog | Refusal::TooLong { .. } => ErrorCode::Invalid,
            Refusal::Failed(_) => ErrorCode::Unknown,
        };
        if let Waiter::Clusters(_) = waiter {
            return Some(waiter);
        }
        let lacks_space = code == ErrorCode::Busy && Some(number) <= self.refused_for_space;
        let why = if lacks_space { DISKS_ARE_FULL.to_owned() } else { why.to_string() };
        self.proposal_failed(turn, waiter, code, &why);
        None
    }

    /// Whether a timed-out proposal's client should keep waiting for the outcome instead of getting
    /// "unknown".
    pub(super) fn may_answer_late(&self, waiter: &Waiter) -> bool {
        match waiter {
            Waiter::Client(
                _,
                PendingRequest {
                    on_commit: OnCommit::LogInClassClient | OnCommit::LogInWithoutPassword(_),
                    ..
                },
            ) => true,
            Waiter::Client(conn, _) => self.clients.get(conn).is_some_and(Client::is_class_client),
            _ => false,
        }
    }

    /// Handles a proposal that failed or timed out. `Clusters` has its own timeouts, so it is not notified.
    pub(super) fn proposal_failed(
        &mut self,
        turn: &mut Turn<'_>,
        waiter: Waiter,
        code: ErrorCode,
        why: &str,
    ) {
        match waiter {
            Waiter::Client(conn, request) => {
                match request.on_commit {
                    OnCommit::LogIn(_) | OnCommit::LogInClassClient | OnCommit::Retry(_) => {
                        self.release(turn, conn);
                    }
                    OnCommit::LogInWithoutPassword(_) => self.abandon_step(turn, conn),
                    OnCommit::Answer
                    | OnCommit::Added(..)
                    | OnCommit::Posted(..)
                    | OnCommit::PasswordChanged
                    | OnCommit::MessageRefused => {}
                }
                match code {
                    ErrorCode::Unknown => self.answer_unknown(turn, conn, request.id, why),
                    code => self.answer(turn.now, conn, &wire::failed(request.id, code, why)),
                }
                self.process_held(turn, conn);
            }
            Waiter::Marks(marks) => {
                for (user, upto) in marks {
                    self.marks.read(turn.now, user, upto);
                }
            }
            Waiter::Settings => self.settings_retry_at = Some(turn.now + SETTINGS_RETRY_DELAY),
            Waiter::Clusters(_) | Waiter::Nobody => {}
        }
    }

    /// Responds to a client, or continues its log-in, after its proposal was applied.
    fn proposal_applied(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        request: &PendingRequest,
        outcome: &Outcome,
    ) {
        let PendingRequest { id, on_commit } = request;
        if let OnCommit::LogInWithoutPassword(name) = on_commit {
            return self.registered_without_password(turn, conn, *id, name, outcome);
        }
        if let OnCommit::Retry(route) = on_commit {
            return self.retry_request(turn, conn, Route::clone(route));
        }
        match outcome {
            Outcome::Refused(why) => {
                let answer = match on_commit.why_forbidden().filter(|_| *why == Refused::Forbidden) {
                    Some(why) => wire::failed(*id, ErrorCode::Forbidden, why),
                    None => refusal(*id, *why),
                };
                self.answer_mistake(turn.now, conn, &answer);
                if matches!(on_commit, OnCommit::LogIn(_) | OnCommit::LogInClassClient) {
                    self.release(turn, conn);
                }
            }
            Outcome::Done(effects) => match (on_commit, effects.first()) {
                (OnCommit::Posted(..), Some(Effect::Posted { conversation, message })) => {
                    self.counts.posted += 1;
                    self.refusals.served(turn.now, super::REQUESTS);
                    let place = Place { conversation: *conversation, sequence: message.sequence };
                    let quirks = self.settings.quirks;
                    // Skip this response for a class client that displays only messages. Such a client fails
                    // if a `recv` ends in the middle of a frame, so the server sends it as few frames as
                    // possible.
                    if let Some(client) = self.begin_answer(turn.now, conn)
                        && client.shows_messages_only.is_none()
                    {
                        let time_ms = message.time_ms;
                        client.put_answer(|bytes| wire::put_posted(*id, place, time_ms, quirks, bytes));
                    }
                }
                (OnCommit::Posted(_, Some(key)), Some(Effect::Repeated)) => {
                    self.answer(turn.now, conn, &repeated(*id, turn.state.original(*key)));
                }
                (OnCommit::LogIn(login), Some(Effect::Registered(user))) => {
                    self.begin_session(turn, conn, *id, *user, Some(login));
                }
                (OnCommit::LogInClassClient, Some(Effect::Registered(user))) => {
                    self.begin_session(turn, conn, *id, *user, None);
                }
                (OnCommit::PasswordChanged, Some(Effect::PasswordChanged(user))) => {
                    self.password_changed(turn, conn, *id, *user);
                }
                (OnCommit::Added(group, user), _) => {
                    self.answer_invited(turn, conn, *id, turn.state.inviter(*group, *user).is_some());
                }
                _ => self.answer(turn.now, conn, &wire::done(*id)),
            },
        }
    }
}

/// The response to a message whose idempotency key belongs to an earlier message.
fn repeated(id: i64, original: Option<Original>) -> Route {
    let response = Response { success: Some(true), message: Some(REPEATED.to_owned()), error_code: None };
    let posted = original.map(|Original { place, time_ms, .. }| Posted {
        position: Some(place.into()),
        time_ms: time_ms.try_into().ok(),
        expected: None,
    });
    Route { payload: Some(route::Payload::Response(response)), posted, ..wire::done(id) }
}
