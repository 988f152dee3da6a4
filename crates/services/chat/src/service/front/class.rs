//! Passwordless log-in for the *class's client*, the legacy client that a university class wrote in 2017 (see
//! "The 2017 chat" in `docs/compatibility.md`). Only servers with the attribute `quirks` accept such log-ins.
//!
//! That client registers without a password every time it connects, ignores responses, and displays only
//! messages. Because there is no password to check, any such client can use any name that was registered this
//! way. Such clients cannot use a name that has a password, and clients that send a password cannot use a
//! name that has none.

use ovid_agent::Conn;

use super::admission::{Rejection, check_new_name};
use super::connection::StepKey;
use super::proposals::{OnCommit, PendingRequest, Waiter};
use super::{Front, Turn, refusal, wire};
use crate::proto::{ErrorCode, Login, Route, User, route, user};
use crate::service::{Effect, Outcome, Refused, State, UserId, is_name};

impl Front {
    /// Whether this is a passwordless registration or log-in, as sent by the class's client.
    pub(super) fn is_without_password(&self, user: &User, login: Option<&Login>) -> bool {
        let is_wanted = user.action() != user::Action::Delete && user.password().is_empty();
        self.settings.quirks && is_wanted && login.is_none()
    }

    /// Logs in as a user without a password. Registers the name if it is free.
    pub(super) fn log_in_without_password(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        user: User,
        is_up_to_date: bool,
    ) {
        if !is_name(&user.uname) {
            return self.answer(turn.now, conn, &refusal(id, Refused::BadName));
        }
        if !is_up_to_date || turn.state.key().is_none() {
            let (path, payload) = (route::Path::User.into(), Some(route::Payload::User(user)));
            let route = Route { id, path, payload, ..Route::default() };
            if is_up_to_date {
                self.retry_later(turn.now, conn, route);
            } else {
                self.retry_when_up_to_date(turn, conn, route);
            }
            return;
        }
        if self.end_session(turn, conn).is_none() {
            return;
        }
        if let Some(found) = user_without_password(turn.state, &user.uname) {
            return self.begin_session(turn, conn, id, found, None);
        }
        let is_taken =
            turn.state.find_user(&user.uname).is_some() || turn.state.find_group(&user.uname).is_some();
        if is_taken || user.action() == user::Action::Access {
            return self.answer(turn.now, conn, &name_has_password(id));
        }
        if let Err((code, why)) = self.check_passwordless_registration(turn, &user.uname) {
            return self.answer(turn.now, conn, &wire::failed(id, code, why));
        }
        let email = user.email.filter(|email| email.len() <= crate::service::EMAIL_BYTES_MAX);
        let waiter = Waiter::Client(
            conn,
            PendingRequest { id, on_commit: OnCommit::LogInWithoutPassword(user.uname.clone()) },
        );
        self.hold(conn, StepKey::Proposal);
        let command = self.registration_command(turn.state, user.uname, email, String::new(), None);
        self.propose(turn, command, waiter);
    }

    fn check_passwordless_registration(&self, turn: &Turn<'_>, name: &str) -> Result<(), Rejection> {
        check_new_name(turn.state, name)?;
        if self.check_admission(turn, None).is_err() || self.settings.accounts.password_length_min > 0 {
            let why = "this chat admits no new users without a password: use another client, or ask the \
                admin to open registration and set passwordLengthMin to 0";
            return Err((ErrorCode::Forbidden, why.to_owned()));
        }
        Ok(())
    }

    /// Completes a passwordless registration after its record was applied. If another client registered the
    /// same name first, this client logs in as that user too.
    pub(super) fn registered_without_password(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        name: &str,
        outcome: &Outcome,
    ) {
        if let Some(client) = self.clients.get_mut(&conn) {
            client.step = None;
        }
        let found = match outcome {
            Outcome::Done(effects) => match effects.first() {
                Some(Effect::Registered(user)) => Some(*user),
                _ => None,
            },
            Outcome::Refused(_) => user_without_password(turn.state, name),
        };
        if let Some(user) = found {
            return self.begin_session(turn, conn, id, user, None);
        }
        let answer = match outcome {
            Outcome::Refused(Refused::Forbidden) => {
                wire::failed(id, ErrorCode::Forbidden, "registration was closed")
            }
            Outcome::Refused(why) if *why != Refused::NameTaken => refusal(id, *why),
            _ => name_has_password(id),
        };
        self.answer(turn.now, conn, &answer);
        self.release(turn, conn);
    }

    /// Takes the message requests received on connections without a log-in.
    pub(in crate::service) fn take_pulls(&mut self) -> Vec<(Conn, Route)> {
        std::mem::take(&mut self.pulls)
    }

    /// Rejects a message request that came from neither a logged-in client nor another cluster.
    pub(in crate::service) fn refuse_message_request(&mut self, turn: &mut Turn<'_>, conn: Conn, id: i64) {
        self.answer_not_logged_in(turn, conn, id);
        self.release(turn, conn);
    }

    /// Refuses a request that needs a log-in.
    pub(super) fn answer_not_logged_in(&mut self, turn: &Turn<'_>, conn: Conn, id: i64) {
        let why = "nobody has logged in on this connection";
        self.answer(turn.now, conn, &wire::failed(id, ErrorCode::NotLoggedIn, why));
    }

    /// Called when a passwordless registration has failed. Resumes the requests that were queued behind it.
    pub(super) fn abandon_step(&mut self, turn: &mut Turn<'_>, conn: Conn) {
        if let Some(client) = self.clients.get_mut(&conn) {
            client.step = None;
        }
        self.release(turn, conn);
    }
}

fn user_without_password(state: &State, name: &str) -> Option<UserId> {
    state.find_user(name).filter(|user| state.user(*user).is_some_and(|user| user.hash.is_empty()))
}

fn name_has_password(id: i64) -> Route {
    let why = "the name belongs to a user with a password: choose another one";
    wire::failed(id, ErrorCode::NameTaken, why)
}
