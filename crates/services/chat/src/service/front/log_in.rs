//! Registration and log-in.
//!
//! A *step* is an asynchronous operation, such as a password check, that blocks a client's later requests.
//!
//! A log-in first waits on a log barrier until this server has applied everything committed so far, so that a
//! user who has just registered on another server is known. A worker thread then checks the password. The
//! check takes as long for an unknown name as for a known one. Wrong passwords throttle further attempts,
//! both by name and by address.
//!
//! A registration that the chat does not admit is checked like a log-in. Only a client that has the account's
//! password learns that the name is taken, so strangers cannot find out which names exist.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Conn, Done, Secret, Work};

use super::admission::{Rejection, check_new_name};
use super::connection::{Identity, Session};
use super::passwords::{self, PASSWORD_BYTES_MAX};
use super::proposals::{OnCommit, PendingRequest, Waiter};
use super::steps::{Credentials, PasswordUpdate, Purpose, Registration, Step, StepKind, StoredPassword};
use super::{Front, Turn, token, wire};
use crate::proto::{ErrorCode, Login, Position, Route, User, Welcome};
use crate::service::{
    ClientInstance, ClusterKey, Conversation, ConversationId, EMAIL_BYTES_MAX, Sequence, State, UserId,
    is_name,
};

impl Front {
    pub(super) fn log_in(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        user: User,
        login: Option<Login>,
    ) {
        let Some(peer) = self.end_session(turn, conn) else { return };
        let password = user.password.unwrap_or_default();
        // A malformed name or an overlong password cannot match any user, so reject the log-in without
        // spending memory on throttling.
        if !is_name(&user.uname) || password.len() > PASSWORD_BYTES_MAX {
            return self.answer_wrong_credentials(turn.now, conn, id);
        }
        let purpose = Purpose::LogIn(login.map(Box::new));
        let forms = passwords::forms(&password);
        let credentials = Credentials { id, name: user.uname, forms, purpose, refusal: None };
        if credentials.token().is_some() {
            return self.ask_barrier(turn, conn, StepKind::CheckCredentials(credentials));
        }
        if credentials.forms.is_empty() {
            let why = "a log-in needs a password, or a token";
            return self.answer(turn.now, conn, &wire::failed(id, ErrorCode::WrongPassword, why));
        }
        self.admit(turn, conn, peer.ip(), credentials);
    }

    /// Checks a password as soon as the throttle allows it.
    pub(super) fn admit(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        address: IpAddr,
        credentials: Credentials,
    ) {
        // Check the address first, so that attempts from a blocked address do not delay log-ins with the same
        // name from elsewhere.
        let by_address = self.failures_by_address.reserve(&network(address), turn.now);
        let at = by_address
            .and_then(|at| Some(at.max(self.failures_by_name.reserve(&credentials.name, turn.now)?)));
        if let Some(at) = at {
            return self.check_at(turn, at, conn, credentials);
        }
        let why = "too many wrong passwords: try again in a while";
        self.answer_mistake(turn.now, conn, &wire::failed(credentials.id, ErrorCode::Busy, why));
    }

    /// Registers a user.
    pub(super) fn register(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        user: User,
        login: Option<Login>,
    ) {
        if let Err(refusal) = self.check_admission(turn, login.as_ref()) {
            return self.refuse_registration(turn, conn, (id, user), login, refusal);
        }
        if turn.state.find_user(&user.uname).is_some_and(|user| turn.state.home(user).is_some()) {
            // The name belongs to a guest, whose account is in another cluster, so treat this as a log-in
            // with that account's password.
            return self.log_in(turn, conn, id, user, login.map(|login| Login { token: None, ..login }));
        }
        if let Err((code, why)) = self.check_registration(turn, &user) {
            return self.answer(turn.now, conn, &wire::failed(id, code, why));
        }
        let User { uname: name, email, password, .. } = user;
        let password = password.unwrap_or_default();
        if self.end_session(turn, conn).is_none() {
            return;
        }
        let registration = Registration { id, name, email, login: login.map(Box::new) };
        let password = passwords::prepared(&password);
        if self.may_be_guest(turn.state, None) {
            return self.find_namesake(turn.now, conn, registration, password);
        }
        self.hash_first_password(turn, conn, registration, password);
    }

    /// Continues a registration whose name is free.
    pub(super) fn hash_first_password(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        registration: Registration,
        password: Secret,
    ) {
        if self.computing >= COMPUTING_MAX {
            self.answer(turn.now, conn, &wire::failed(registration.id, ErrorCode::Busy, TOO_MANY_CHECKS));
            return self.release(turn, conn);
        }
        let work = self.hash_work(password);
        self.compute(turn, conn, StepKind::Register(registration), work);
    }

    /// Answers a registration with `refusal`, unless it has the password of an existing account.
    fn refuse_registration(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        (id, user): (i64, User),
        login: Option<Login>,
        refusal: Rejection,
    ) {
        if !is_within_limits(&user) || user.password().is_empty() {
            return self.answer(turn.now, conn, &wire::failed(id, refusal.0, refusal.1));
        }
        let Some(peer) = self.end_session(turn, conn) else { return };
        let purpose = Purpose::LogIn(login.map(|login| Box::new(Login { token: None, ..login })));
        let forms = passwords::forms(user.password());
        let credentials = Credentials { id, name: user.uname, forms, purpose, refusal: Some(refusal) };
        self.admit(turn, conn, peer.ip(), credentials);
    }

    fn check_registration(&self, turn: &Turn<'_>, user: &User) -> Result<(), Rejection> {
        let name = &user.uname;
        if !is_name(name) {
            return Err((ErrorCode::Invalid, crate::service::Refused::BadName.to_string()));
        }
        // Report a taken name before a short password. Some clients try to register whenever they connect,
        // and rely on this error to fall back to logging in.
        if turn.state.find_user(name).is_some() || turn.state.find_group(name).is_some() {
            return Err((ErrorCode::NameTaken, NAME_TAKEN.to_owned()));
        }
        check_new_name(turn.state, name)?;
        passwords::check_new(user.password(), self.settings.accounts.password_length_min)
            .map_err(|why| (ErrorCode::Invalid, why))?;
        if user.email().len() > EMAIL_BYTES_MAX {
            return Err((
                ErrorCode::Invalid,
                format!("an email address is limited to {EMAIL_BYTES_MAX} bytes"),
            ));
        }
        Ok(())
    }

    /// Continues a step after a password was hashed or compared.
    pub(in crate::service) fn computed(&mut self, turn: &mut Turn<'_>, token: u64, done: Done) {
        self.computing = self.computing.saturating_sub(1);
        let Some(Step { conn, kind, .. }) = self.take_step(token) else { return };
        match (kind, done) {
            (StepKind::ComparePassword(credentials, Some(stored)), Done::Matches(true)) => {
                self.password_accepted(turn, conn, credentials, stored);
            }
            (StepKind::ComparePassword(credentials, stored), Done::Matches(_) | Done::Hash(_)) => {
                self.compare(turn, conn, credentials, stored);
            }
            (StepKind::GuestLogIn(guest), Done::Hash(hash)) => self.hashed_for_home(turn, conn, *guest, hash),
            (StepKind::ChangePassword(update), Done::Hash(hash)) if self.clients.contains_key(&conn) => {
                self.propose_password(turn, conn, hash, update);
            }
            (StepKind::ChangePassword(_), Done::Hash(_)) => {}
            (StepKind::Register(registration), Done::Hash(hash)) => {
                let Registration { id, name, email, login } = registration;
                if self.clients.contains_key(&conn) {
                    let command = self.registration_command(turn.state, name, email, hash, login.as_deref());
                    let on_commit = login.map_or(OnCommit::LogInClassClient, OnCommit::LogIn);
                    let waiter = Waiter::Client(conn, PendingRequest { id, on_commit });
                    self.propose(turn, command, waiter);
                }
            }
            (kind, _) => {
                self.answer_step(turn, conn, &kind, ErrorCode::Busy, "the server is overloaded");
                self.release(turn, conn);
            }
        }
    }

    /// Begins a session on a connection, and answers the log-in.
    pub(super) fn begin_session(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        user: UserId,
        login: Option<&Login>,
    ) {
        let Some(known) = turn.state.user(user) else { return self.release(turn, conn) };
        if turn.state.is_banned(user) {
            let why = "this account is banned: ask the chat's admin";
            self.answer(turn.now, conn, &wire::failed(id, ErrorCode::Forbidden, why));
            return self.release(turn, conn);
        }
        if self.sessions.get(&user).is_some_and(|all| all.len() >= self.settings.sessions_max) {
            let why = "the user has too many sessions on this server";
            self.answer_mistake(turn.now, conn, &wire::failed(id, ErrorCode::Busy, why));
            return self.release(turn, conn);
        }
        let welcome = login.map(|login| self.welcome(turn, conn, user, login));
        let instance = login.and_then(instance);
        let echo = login.is_some_and(Login::echo);
        let Some(client) = self.clients.get_mut(&conn) else { return };
        let mut session = Session::new(user, Arc::clone(&known.name), instance, login.is_some(), echo);
        if client.is_internal {
            session.login = welcome.as_ref().and_then(|welcome| token::expiry(welcome.token()));
        }
        session.behind = initial_backlog(
            turn.state,
            user,
            login.map_or(&[], |login| reported_progress(turn.state, login)),
        );
        client.identity = Identity::User(Box::new(session));
        let name = Arc::clone(&known.name);
        let all = self.sessions.entry(user).or_default();
        all.push(conn);
        self.session_count += 1;
        self.other_servers.session_count_changed(turn.now);
        let is_first = all.len() == 1;
        self.answer(turn.now, conn, &Route { welcome, ..wire::done(id) });
        if is_first {
            self.presence_changed(turn.now, turn.state, user, name, true);
        }
        if self.may_be_guest(turn.state, Some(user)) {
            self.guest_checks.schedule(turn.now);
        }
        for (group, by) in turn.state.invitations(user) {
            self.push_invitation(turn, conn, group, by);
        }
        self.pump(turn, conn);
        self.release(turn, conn);
    }

    /// Ends the session of a connection, if there is one. Returns the peer's address, or `None` if the
    /// connection is closed.
    pub(super) fn end_session(&mut self, turn: &mut Turn<'_>, conn: Conn) -> Option<std::net::SocketAddr> {
        let client = self.clients.get_mut(&conn)?;
        client.encode_outgoing(self.settings.quirks);
        let peer = client.peer;
        if let Identity::User(session) = std::mem::replace(&mut client.identity, Identity::Unknown) {
            self.session_ends(turn.now, turn.state, conn, &session);
        }
        Some(peer)
    }

    pub(super) fn session_ends(&mut self, now: Time, state: &State, conn: Conn, session: &Session) {
        let Some(all) = self.sessions.get_mut(&session.user) else { return };
        all.retain(|other| *other != conn);
        self.session_count -= 1;
        self.other_servers.session_count_changed(now);
        if all.is_empty() {
            self.sessions.remove(&session.user);
            self.presence_changed(now, state, session.user, Arc::clone(&session.name), false);
        }
    }

    fn presence_changed(&mut self, now: Time, state: &State, user: UserId, name: Arc<str>, online: bool) {
        self.other_servers.presence_changed(now, user, online);
        self.presence_changes.push((user, name, online));
        self.notify_presence_of(now, state, [user].into());
    }

    /// Checks credentials after the barrier has completed.
    pub(super) fn check(&mut self, turn: &mut Turn<'_>, conn: Conn, credentials: Credentials) {
        let found = turn.state.find_user(&credentials.name);
        if let Some(shown) = credentials.token() {
            let user = found.filter(|user| self.accepts_token(turn, conn, shown, *user));
            if user.is_some() && self.may_be_guest(turn.state, user) {
                return self.find_home(turn, conn, credentials, user);
            }
            return self.token_checked(turn, conn, &credentials, user);
        }
        if self.may_be_guest(turn.state, found) {
            return self.find_home(turn, conn, credentials, found);
        }
        self.check_here(turn, conn, credentials, found);
    }

    /// Completes a log-in with a token. `user` is `None` if the token is not valid.
    pub(super) fn token_checked(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        credentials: &Credentials,
        user: Option<UserId>,
    ) {
        if let (Some(user), Purpose::LogIn(login)) = (user, &credentials.purpose) {
            return self.begin_session(turn, conn, credentials.id, user, login.as_deref());
        }
        self.answer_wrong_credentials(turn.now, conn, credentials.id);
        self.release(turn, conn);
    }

    /// Compares a password with the hash stored in this cluster.
    pub(super) fn check_here(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        credentials: Credentials,
        found: Option<UserId>,
    ) {
        let hash = found.and_then(|user| turn.state.user(user)).map(|user| user.hash.clone());
        // A user without a password cannot log in with one.
        let hash = hash.filter(|hash| !hash.is_empty());
        let stored = found.zip(hash).map(|(user, hash)| StoredPassword { user, hash });
        self.compare(turn, conn, credentials, stored);
    }

    /// Compares the next Unicode form of a password. Rejects the credentials if no form is left.
    fn compare(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        mut credentials: Credentials,
        stored: Option<StoredPassword>,
    ) {
        let Some(password) = credentials.forms.pop() else {
            return self.reject_credentials(turn, conn, &credentials);
        };
        if self.computing >= COMPUTING_MAX {
            self.answer(turn.now, conn, &wire::failed(credentials.id, ErrorCode::Busy, TOO_MANY_CHECKS));
            return self.release(turn, conn);
        }
        let work = match &stored {
            Some(stored) => Work::CheckPassword { password, hash: stored.hash.clone() },
            // Hash the password anyway, so that timing does not reveal whether the name exists.
            None => self.hash_work(password),
        };
        self.compute(turn, conn, StepKind::ComparePassword(credentials, stored), work);
    }

    /// Continues the log-in or password change after the password has matched. Rejects it if the stored
    /// password was changed during the comparison.
    fn password_accepted(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        credentials: Credentials,
        stored: StoredPassword,
    ) {
        let StoredPassword { user, hash } = stored;
        if turn.state.user(user).is_none_or(|user| user.hash != hash) {
            return self.reject_credentials(turn, conn, &credentials);
        }
        self.failures_by_name.succeeded(&credentials.name);
        match credentials.purpose {
            Purpose::LogIn(_) if credentials.refusal.is_some() => {
                self.answer(turn.now, conn, &wire::failed(credentials.id, ErrorCode::NameTaken, NAME_TAKEN));
                self.release(turn, conn);
            }
            Purpose::LogIn(login) => self.begin_session(turn, conn, credentials.id, user, login.as_deref()),
            Purpose::ChangePassword(new) => {
                let work = self.hash_work(new);
                let update = PasswordUpdate { id: credentials.id, user, old_hash: hash };
                self.compute(turn, conn, StepKind::ChangePassword(update), work);
            }
        }
    }

    pub(super) fn reject_credentials(&mut self, turn: &mut Turn<'_>, conn: Conn, credentials: &Credentials) {
        self.counts.wrong_passwords += 1;
        self.failures_by_name.failed(&credentials.name, turn.now);
        if let Some(client) = self.clients.get(&conn) {
            self.failures_by_address.failed(&network(client.peer.ip()), turn.now);
        }
        match credentials.refusal.clone() {
            Some((code, why)) => self.answer(turn.now, conn, &wire::failed(credentials.id, code, why)),
            None => self.answer_wrong_credentials(turn.now, conn, credentials.id),
        }
        self.release(turn, conn);
    }

    pub(super) fn answer_wrong_credentials(&mut self, now: Time, conn: Conn, id: i64) {
        let why = "the name, the password or the token is wrong";
        self.answer(now, conn, &wire::failed(id, ErrorCode::WrongPassword, why));
    }

    /// The `Welcome` for a client that supports the protocol's extensions.
    fn welcome(&self, turn: &Turn<'_>, conn: Conn, user: UserId, login: &Login) -> Welcome {
        let is_kept = |token: &Bytes| self.is_internal(conn) && self.accepts_token(turn, conn, token, user);
        let expected = instance(login).map(|instance| turn.state.expected(user, instance).unwrap_or(1));
        Welcome {
            token: login.token.clone().filter(is_kept).or_else(|| self.new_token(turn, conn, user)),
            servers: self.servers().map(|(address, _)| address.to_owned()).collect(),
            expected,
            payload_bytes_max: Some(turn.state.limits().payload_bytes_max as u64),
            in_flight_max: Some(self.settings.in_flight_max as u64),
            group_tag: Some(self.settings.clusters.group_tag.clone()),
            cluster: turn.state.key().map(|key| key.identity().0.to_vec().into()),
        }
    }

    fn hash_work(&mut self, password: Secret) -> Work {
        Work::HashPassword { password, salt: self.rng.bytes(), cost: self.settings.password }
    }
}

/// Whether the fields of a registration are within their limits.
pub(super) fn is_within_limits(user: &User) -> bool {
    let bytes = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    is_name(&user.uname)
        && bytes(&user.password) <= PASSWORD_BYTES_MAX
        && bytes(&user.email) <= EMAIL_BYTES_MAX
        && bytes(&user.recent_active_time) <= EMAIL_BYTES_MAX
}

fn instance(login: &Login) -> Option<ClientInstance> {
    login.client.as_ref()?[..].try_into().ok().map(ClientInstance)
}

/// The key by which an address is throttled. For IPv6 this is the /64 prefix, since one user may control
/// every address in it.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// The client's progress in this cluster's conversations. Progress from another cluster, including an earlier
/// cluster with the same name, is ignored, because its ids refer to different conversations.
fn reported_progress<'l>(state: &State, login: &'l Login) -> &'l [Position] {
    let own = state.key().map(ClusterKey::identity);
    let is_own = |cluster: &Bytes| own.is_some_and(|own| own.0[..] == cluster[..]);
    if login.cluster.as_ref().is_none_or(is_own) { &login.have } else { &[] }
}

/// A new session's backlog. Each conversation resumes after the last message that the client reports in
/// `have` or, if it reports none, after the user's read mark.
fn initial_backlog(
    state: &State,
    user: UserId,
    have: &[Position],
) -> std::collections::BTreeMap<ConversationId, Sequence> {
    let mut behind: std::collections::BTreeMap<_, _> =
        state.unread(user).map(|(conversation, first)| (conversation, Sequence(first.0 - 1))).collect();
    for position in have {
        let (conversation, has) = (ConversationId(position.conversation), Sequence(position.sequence));
        let last = state.conversation(conversation).filter(|it| it.is_member(user)).map(Conversation::last);
        match last {
            Some(last) if has < last => behind.insert(conversation, has),
            Some(_) => behind.remove(&conversation),
            None => None,
        };
    }
    behind
}

const NAME_TAKEN: &str = "the name is taken";
const TOO_MANY_CHECKS: &str = "too many password checks are in progress";
/// The maximum number of password computations, running or queued.
const COMPUTING_MAX: usize = 64;
