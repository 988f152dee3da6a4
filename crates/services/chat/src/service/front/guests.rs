//! Guests: users whose account is in another cluster.
//!
//! A *step* is an asynchronous operation, such as a password check, that blocks a client's later requests.
//!
//! **Log-in.** A name that is unknown here may belong to a user of another cluster, so the known clusters are
//! queried for it. The user's home cluster responds with its password hashing parameters. This server hashes
//! the password with them and sends the hash to the home cluster, which confirms or rejects it. Once
//! confirmed, the user is a *guest*: a local user whose home cluster verifies every password log-in. Between
//! password log-ins, a log-in token from this cluster is accepted for [`TOKEN_GUEST_MS`], unless it is
//! [revoked](super::revocation). While the home cluster is unreachable, the last password that it confirmed
//! is accepted.
//!
//! **Messages.** A user of another cluster also becomes a guest when a local user sends them a message. The
//! guest receives that message in their home cluster. The address `name@tag` reaches only the account whose
//! home is that cluster. A bare name is looked up in all clusters, and must have only one account there.
//!
//! **Registration.** A name that has an account in a reachable cluster is taken.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Conn, PasswordCost, Secret, Work};

use super::proposals::{OnCommit, PendingRequest, Waiter};
use super::steps::{
    Credentials, GuestLogIn, GuestStage, HashParameters, Purpose, Registration, Step, StepKind,
};
use super::{Front, Turn, wire};
use crate::proto::{ErrorCode, Route};
use crate::service::clusters::check_tag;
use crate::service::{AccountAnswer, AccountQuery, Command, Home, State, UserId, is_name, short_tag};

/// Log-ins.
impl Front {
    /// Whether the password may have to be checked by another cluster, because the user is a guest or is
    /// unknown here.
    pub(super) fn may_be_guest(&self, state: &State, user: Option<UserId>) -> bool {
        self.settings.clusters.between.is_some() && user.is_none_or(|user| state.home(user).is_some())
    }

    /// Looks up the home cluster of a user who is logging in.
    pub(super) fn find_home(
        &mut self,
        turn: &Turn<'_>,
        conn: Conn,
        credentials: Credentials,
        user: Option<UserId>,
    ) {
        let name = credentials.name.clone();
        let only = user.and_then(|user| turn.state.home(user)).map(|home| home.cluster.tag.clone());
        let guest = GuestLogIn { credentials, user, stage: GuestStage::FindingHome };
        self.ask_clusters(turn.now, conn, StepKind::GuestLogIn(Box::new(guest)), (name, only, None));
    }

    /// Asks whether another cluster has an account with the name that a client wants to register.
    pub(super) fn find_namesake(
        &mut self,
        now: Time,
        conn: Conn,
        registration: Registration,
        password: Secret,
    ) {
        let name = registration.name.clone();
        self.ask_clusters(now, conn, StepKind::FindNamesake(registration, password), (name, None, None));
    }

    /// Starts a step that sends an account query to other clusters.
    fn ask_clusters(
        &mut self,
        now: Time,
        conn: Conn,
        kind: StepKind,
        (user, only, proof): (String, Option<String>, Option<String>),
    ) {
        let waits = match &kind {
            StepKind::GuestLogIn(guest) => guest.credentials.token().is_none(),
            kind => matches!(kind, StepKind::FindNamesake(..)),
        };
        let must_be_unique = matches!(kind, StepKind::FindRecipient(..));
        let token = self.begin_step(now, conn, kind);
        self.account_queries.push(AccountQuery { token, user, only, proof, waits, must_be_unique });
        // The agent forwards queued queries only at the end of handling an input. Request an immediate
        // timeout, so that another input follows.
        self.flush_at.get_or_insert(now);
    }

    /// Takes the queued account queries for other clusters.
    pub(in crate::service) fn take_account_queries(&mut self) -> Vec<AccountQuery> {
        std::mem::take(&mut self.account_queries)
    }

    /// Handles the response to an account query, or its timeout.
    pub(in crate::service) fn on_account_answer(
        &mut self,
        turn: &mut Turn<'_>,
        token: u64,
        answer: AccountAnswer,
    ) {
        if let Some(user) = self.guest_checks.pending.remove(&token) {
            self.revoke_if_outdated(turn, user, &answer);
        }
        let Some(Step { conn, kind, .. }) = self.take_step(token) else { return };
        match kind {
            _ if !self.clients.contains_key(&conn) => {}
            StepKind::GuestLogIn(guest) => self.on_guest_answer(turn, conn, *guest, answer),
            StepKind::FindRecipient(route, address) => {
                self.on_recipient_answer(turn, conn, (*route, address), answer);
            }
            StepKind::FindNamesake(registration, password) => {
                let AccountAnswer::Home(home, _) = answer else {
                    return self.hash_first_password(turn, conn, registration, password);
                };
                let why = format!(
                    "the name belongs to a user of the cluster {}: log in with that password, or choose \
                     another name",
                    home.cluster.tag
                );
                self.answer(turn.now, conn, &wire::failed(registration.id, ErrorCode::NameTaken, why));
                self.release(turn, conn);
            }
            _ => {}
        }
    }

    fn on_guest_answer(&mut self, turn: &mut Turn<'_>, conn: Conn, guest: GuestLogIn, answer: AccountAnswer) {
        let GuestLogIn { credentials, user, stage } = guest;
        let is_revoked = user.is_some_and(|user| self.revoke_if_outdated(turn, user, &answer));
        if let Some(shown) = credentials.token() {
            let user = user.filter(|user| !is_revoked && self.accepts_token(turn, conn, shown, *user));
            return self.token_checked(turn, conn, &credentials, user);
        }
        let known = user.and_then(|user| turn.state.home(user));
        let has_never_logged_in = user.is_some_and(|user| turn.state.has_never_logged_in(user));
        match (stage, answer) {
            (GuestStage::FindingHome, AccountAnswer::Home(home, hashing))
                if known.is_none_or(|known| known.cluster == home.cluster) =>
            {
                match salt_and_cost(&hashing) {
                    Some(hashing) => self.hash_for_home(turn, conn, (credentials, user), home, hashing),
                    None => self.reject_credentials(turn, conn, &credentials),
                }
            }
            (GuestStage::Proving(home, _, hash), AccountAnswer::PasswordChecked(true)) => {
                let Credentials { id, name, purpose, .. } = credentials;
                self.failures_by_name.succeeded(&name);
                let Purpose::LogIn(login) = purpose else { return };
                let on_commit = login.map_or(OnCommit::LogInClassClient, OnCommit::LogIn);
                let waiter = Waiter::Client(conn, PendingRequest { id, on_commit });
                self.propose(turn, Command::Vouch { name, home, hash: Some(hash) }, waiter);
            }
            // Try again, because the home cluster may have hashed a different Unicode form of the password.
            (GuestStage::Proving(home, hashing, _), AccountAnswer::PasswordChecked(false)) => {
                self.hash_for_home(turn, conn, (credentials, user), home, hashing);
            }
            (_, AccountAnswer::PasswordChecked(_)) => self.reject_credentials(turn, conn, &credentials),
            // The user's home cluster does not know the name any more.
            (_, AccountAnswer::NotFound { answered, .. })
                if known.is_some_and(|known| answered.contains(&known.cluster)) =>
            {
                self.reject_credentials(turn, conn, &credentials);
            }
            // There are two cases. Either the name was found, but not in the guest's home cluster (perhaps in
            // a re-created cluster with the same tag), or no cluster knows the name.
            (_, AccountAnswer::Home(..) | AccountAnswer::NotFound { all: true, .. }) => {
                if has_never_logged_in {
                    self.reject_credentials(turn, conn, &credentials);
                } else {
                    self.check_here(turn, conn, credentials, user);
                }
            }
            (GuestStage::FindingHome, AccountAnswer::NotFound { all: false, .. })
                if user.is_some() && !has_never_logged_in =>
            {
                self.check_here(turn, conn, credentials, user);
            }
            (_, AccountAnswer::NotFound { all: false, .. }) if credentials.refusal.is_some() => {
                self.check_here(turn, conn, credentials, None);
            }
            (_, AccountAnswer::NotFound { all: false, .. }) => {
                self.answer(
                    turn.now,
                    conn,
                    &wire::failed(credentials.id, ErrorCode::Unknown, CLUSTER_UNREACHABLE),
                );
                self.release(turn, conn);
            }
        }
    }

    /// Hashes the next Unicode form of a guest's password with the home cluster's parameters. Rejects the
    /// log-in if no form is left.
    fn hash_for_home(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        (mut credentials, user): (Credentials, Option<UserId>),
        home: Home,
        hashing: HashParameters,
    ) {
        let Some(password) = credentials.forms.pop() else {
            return self.reject_credentials(turn, conn, &credentials);
        };
        let HashParameters { salt, cost } = hashing;
        let guest = GuestLogIn { credentials, user, stage: GuestStage::Hashing(home, hashing) };
        let work = Work::HashPassword { password, salt, cost };
        self.compute(turn, conn, StepKind::GuestLogIn(Box::new(guest)), work);
    }

    /// Sends the hash of a guest's password to the home cluster for verification.
    pub(super) fn hashed_for_home(&mut self, turn: &Turn<'_>, conn: Conn, guest: GuestLogIn, hash: String) {
        let GuestLogIn { credentials, user, stage } = guest;
        let GuestStage::Hashing(home, hashing) = stage else { return };
        let asked = (credentials.name.clone(), Some(home.cluster.tag.clone()), Some(hash.clone()));
        let guest = GuestLogIn { credentials, user, stage: GuestStage::Proving(home, hashing, hash) };
        self.ask_clusters(turn.now, conn, StepKind::GuestLogIn(Box::new(guest)), asked);
    }
}

/// Requests that name a user of another cluster.
impl Front {
    /// Whether an address that is unknown here may be that of a user of another cluster.
    pub(super) fn may_be_in_other_cluster(&self, now: Time, address: &str) -> bool {
        let (name, tag) = split(address);
        self.settings.clusters.between.is_some()
            && is_name(name)
            && tag.is_none_or(|tag| check_tag(tag).is_ok())
            && self.unknown_names.get(address).is_none_or(|until| *until <= now)
    }

    /// Suspends a request while the user that it names is looked up in other clusters.
    pub(super) fn find_recipient(&mut self, now: Time, conn: Conn, route: Route, address: &str) {
        let kind = StepKind::FindRecipient(Box::new(route), address.to_owned());
        let (name, tag) = split(address);
        self.ask_clusters(now, conn, kind, (name.to_owned(), tag.map(str::to_owned), None));
    }

    fn on_recipient_answer(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        (route, address): (Route, String),
        answer: AccountAnswer,
    ) {
        if self.unknown_names.len() >= UNKNOWN_NAMES_MAX {
            self.unknown_names.clear();
        }
        // Whatever the result, suppress further lookups of this name for a while.
        let name = split(&address).0.to_owned();
        self.unknown_names.insert(address, turn.now + UNKNOWN_NAME_TTL);
        if let AccountAnswer::Home(home, hashing) = answer {
            let asked = PendingRequest { id: route.id, on_commit: OnCommit::Retry(Box::new(route)) };
            // A user who has no password in their home cluster needs none here.
            let hash = hashing.is_empty().then(String::new);
            let command = Command::Vouch { name, home, hash };
            return self.propose(turn, command, Waiter::Client(conn, asked));
        }
        self.retry_request(turn, conn, route);
    }

    /// Retries a request after the user that it names has been looked up.
    pub(super) fn retry_request(&mut self, turn: &mut Turn<'_>, conn: Conn, route: Route) {
        self.unhold(conn);
        self.request(turn, conn, route, true);
        self.release(turn, conn);
    }
}

/// The user with this address, which is a name, or `name@tag` for a guest from that cluster.
pub(super) fn find_addressee(state: &State, address: &str) -> Option<UserId> {
    let (name, tag) = split(address);
    let is_from = |user: UserId, tag: &str| {
        state.home(user).is_some_and(|home| short_tag(&home.cluster.tag) == short_tag(tag))
    };
    state.find_user(name).filter(|user| tag.is_none_or(|tag| is_from(*user, tag)))
}

/// Splits an address into its name and its cluster tag.
fn split(address: &str) -> (&str, Option<&str>) {
    address.split_once('@').map_or((address, None), |(name, tag)| (name, Some(tag)))
}

/// Parses the salt and cost from the prefix of a PHC hash string. The salt must be 16 bytes long.
fn salt_and_cost(hashing: &str) -> Option<HashParameters> {
    let (cost, salt) = hashing.strip_prefix("$argon2id$v=19$m=")?.split_once(",p=1$")?;
    let (memory_kib, passes) = cost.split_once(",t=")?;
    let cost = PasswordCost { memory_kib: memory_kib.parse().ok()?, passes: passes.parse().ok()? };
    let (mut bits, mut count, mut bytes) = (0_u32, 0, Vec::with_capacity(16));
    for character in salt.bytes() {
        let value = BASE64.iter().position(|known| *known == character)?;
        (bits, count) = (bits << 6 | u32::try_from(value).ok()?, count + 6);
        if count >= 8 {
            count -= 8;
            bytes.push((bits >> count & 0xff) as u8);
        }
        bits &= (1 << count) - 1;
    }
    Some(HashParameters { salt: bytes.try_into().ok()?, cost })
}

const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const CLUSTER_UNREACHABLE: &str = "a cluster that may know the user does not answer at the moment";
/// How long a guest's token is valid: a day.
pub(super) const TOKEN_GUEST_MS: u64 = 24 * 3600 * 1000;
/// The lifetime and capacity of the cache that suppresses repeated name lookups.
const UNKNOWN_NAME_TTL: Duration = Duration::from_secs(5);
const UNKNOWN_NAMES_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use ovid_agent::compute::compute;
    use ovid_agent::{Done, Secret};

    use super::*;

    #[test]
    fn salt_and_cost_are_parsed_from_a_phc_prefix() {
        let password = Secret("correct horse".into());
        let (salt, cost) = (*b"sixteen bytes!?\xff", PasswordCost { memory_kib: 8, passes: 2 });
        let Done::Hash(hash) = compute(&Work::HashPassword { password, salt, cost }) else {
            panic!("a hash")
        };
        let (hashing, _) = hash.rsplit_once('$').expect("a PHC string");
        assert_eq!(salt_and_cost(hashing), Some(HashParameters { salt, cost }));
        for other in [
            "",
            "$argon2id$v=19$m=8,t=2,p=1$",
            "$argon2id$v=19$m=8,t=2,p=4$BwcHBwcHBwcHBwcHBwcHBw",
            hash.as_str(),
        ] {
            assert_eq!(salt_and_cost(other), None, "{other}");
        }
    }
}
