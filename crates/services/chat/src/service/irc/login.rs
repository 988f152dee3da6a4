//! Registers and logs in IRC and web clients, and changes their passwords.

use bytes::Bytes;
use ovid_agent::{Conn, Secret};
use ovid_irc::{Entry, Event, Events, Progress, WEB_CLIENTS_FROM};

use super::super::Place as Position;
use super::Chat;
use super::names::Names;
use super::session::{Numbers, Pending};
use crate::proto::{Login, PasswordChange, Position as ProtoPosition, Route, User, route, user};

const NO_ACCOUNT: &str = "Log in by SASL or with a server password. For a new user, put register: before the \
    password, or invite:CODE: if you have an invitation code";
pub(super) const LOGIN_ENDED: &str = "Your login has expired or was ended. Log in again";

impl Chat<'_, '_> {
    /// Resolves an account name that the user typed, which may be an escaped IRC nickname, to the user's name
    /// in the chat.
    pub(super) fn account(&self, client: Conn, typed: &str) -> String {
        if self.turn.state.find_user(typed).is_some() {
            return typed.to_owned();
        }
        let found =
            Names::of(client).find_user(self.turn.state, typed).and_then(|user| self.turn.state.user(user));
        found.map_or_else(|| typed.to_owned(), |user| user.name.to_string())
    }

    pub(super) fn register(
        &mut self,
        client: Conn,
        nick: &str,
        password: &Secret,
        code: Option<String>,
        events: &mut Events,
    ) -> Progress {
        if self.user(client).is_some() {
            let (about, text) = (vec!["*".to_owned()], "You are logged in already".to_owned());
            events.reply(Event::Fail { command: "REGISTER", code: "ALREADY_AUTHENTICATED", about, text });
            return Progress::Done;
        }
        let (name, code) = (Names::of(client).name_to_register(nick), code.map(Bytes::from));
        self.log_in(client, name, password, code, user::Action::Register, Pending::Register);
        Progress::Later
    }

    /// Sends a log-in or registration request. In a log-in, `token` is used instead of the password. In a
    /// registration, it holds the invitation code.
    pub(super) fn log_in(
        &mut self,
        client: Conn,
        name: String,
        password: &Secret,
        token: Option<Bytes>,
        action: user::Action,
        then: Pending,
    ) {
        let password = String::from_utf8_lossy(&password.0).into_owned();
        let is_page = client >= WEB_CLIENTS_FROM;
        let have = if is_page { self.newest(&name) } else { Vec::new() };
        let instance = is_page.then(|| self.front.client_instance());
        if let Some(session) = self.sessions.get_mut(&client) {
            session.numbers = is_page.then(Numbers::new);
        }
        let user = User { uname: name, password: Some(password), action: action.into(), ..User::default() };
        let login = Some(Login { echo: Some(true), have, client: instance, token, ..Login::default() });
        let payload = Some(route::Payload::User(user));
        self.ask(client, Route { path: route::Path::User.into(), payload, login, ..Route::default() }, then);
    }

    /// The last position in each of a user's conversations. Web clients fetch what they display, so at log-in
    /// they report these positions as already received, and the server pushes no backlog.
    fn newest(&self, name: &str) -> Vec<ProtoPosition> {
        let state = self.turn.state;
        let conversations = state.find_user(name).into_iter().flat_map(|user| state.conversations_of(user));
        let last = conversations.filter_map(|conversation| {
            let sequence = state.conversation(conversation)?.last();
            Some(Position { conversation, sequence }.into())
        });
        last.collect()
    }

    /// Completes IRC registration. If the client did not use SASL, logs in with the password (`PASS`) that it
    /// sent.
    pub(super) fn enter(&mut self, client: Conn, entry: &Entry, events: &mut Events) -> Progress {
        if self.user(client).is_some() {
            self.greet(client, events);
            return if self.greetings.is_waiting(client) { Progress::Later } else { Progress::Done };
        }
        let Some(password) = entry.password.clone() else {
            events.reply(Event::Rejected(NO_ACCOUNT.to_owned()));
            return Progress::Done;
        };
        if let Some((code, new)) = new_account(&password.0) {
            let name = Names::of(client).name_to_register(&entry.nick);
            let password = Secret(new);
            let then = Pending::EnterNew { name: name.clone(), password: password.clone() };
            self.log_in(client, name, &password, code, user::Action::Register, then);
        } else {
            let name = self.account(client, &entry.nick);
            self.log_in(client, name, &password, None, user::Action::Access, Pending::Enter);
        }
        Progress::Later
    }

    pub(super) fn change_password(&mut self, client: Conn, old: &Secret, new: &Secret) -> Progress {
        let [old, new] = [old, new].map(|password| String::from_utf8_lossy(&password.0).into_owned());
        let password_change = Some(PasswordChange { old, new });
        self.ask(client, Route { password_change, ..Route::default() }, Pending::ChangePassword)
    }

    pub(super) fn log_out(&mut self, client: Conn) -> Progress {
        let Some(session) = self.sessions.get_mut(&client) else { return Progress::Done };
        let id = session.expect(Pending::LogOut);
        self.front.log_out_internal(self.turn, client, id);
        Progress::Later
    }

    /// The credential that the web page keeps in its cookie: the user's name and log-in token. A logout, a
    /// ban or a password change invalidates the token on all servers.
    pub(super) fn credential_of(&self, client: Conn) -> Option<Secret> {
        let session = self.sessions.get(&client)?;
        let ((_, name), token) = (session.user.as_ref()?, session.token.as_ref()?);
        Some(Secret([name.as_bytes(), b":", &token.0].concat().into()))
    }

    pub(super) fn resume(&mut self, client: Conn, credential: &Secret, events: &mut Events) -> Progress {
        let Some((name, token)) = split(&credential.0) else {
            events.reply(Event::Rejected(LOGIN_ENDED.to_owned()));
            return Progress::Done;
        };
        let (name, password) = (String::from_utf8_lossy(&name).into_owned(), Secret(Bytes::new()));
        self.log_in(client, name, &password, Some(token), user::Action::Access, Pending::Resume);
        Progress::Later
    }
}

/// Parses an IRC server password (`PASS`) of the form `register:PASSWORD` or `invite:CODE:PASSWORD`. Returns
/// the invitation code, if any, and the password.
fn new_account(text: &Bytes) -> Option<(Option<Bytes>, Bytes)> {
    let (prefix, rest) = split(text)?;
    match &*prefix {
        b"register" => Some((None, rest)),
        b"invite" => split(&rest).map(|(code, password)| (Some(code), password)),
        _ => None,
    }
}

/// Splits at the first colon.
fn split(text: &Bytes) -> Option<(Bytes, Bytes)> {
    let colon = text.iter().position(|byte| *byte == b':')?;
    Some((text.slice(..colon), text.slice(colon + 1..)))
}
