//! Applies [`AccessCommand`]s, and holds their state: the registration mode, invitation codes, bans and
//! logouts.

use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Reader, encoded};
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::consent::Consent;
use super::logouts::Logouts;
use super::{Command, Effect, Outcome, Refused, State, UserId};
use crate::service::{AccessCommand, Change, CodeHash, Registration};

#[derive(Clone, Debug, Default)]
pub(super) struct Access {
    /// The registration mode that an admin has set.
    registration: Option<Registration>,
    codes: SortedMap<CodeHash, Code>,
    /// Each user's ban status, block list and invitations. Entries are created on first use.
    users: SortedMap<UserId, UserAccess>,
    logouts: SortedMap<UserId, Logouts>,
    dirty: SortedSet<Key>,
}

#[derive(Clone, Copy, Debug)]
struct Code {
    uses_left: u64,
    until_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct UserAccess {
    is_banned: bool,
    /// The number of times that the user has been banned. Token signatures cover this count, so that old
    /// tokens stay invalid after a ban is lifted.
    bans: u64,
    pub(super) consent: Consent,
}

/// The part of a row's key that follows the prefix [`ROW`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Registration,
    Code(CodeHash),
    UserAccess(UserId),
    Logouts(UserId),
}

encoded! { struct Code { uses_left, until_ms } }
encoded! { struct UserAccess { is_banned, bans, consent } }

encoded! {
    enum Key {
        1 => Registration,
        2 => Code(code),
        3 => UserAccess(user),
        4 => Logouts(user),
    }
}

impl State {
    /// Like [`Self::apply`], for a record of any feature level.
    pub(crate) fn apply_change(&mut self, at_ms: u64, change: Change) -> Outcome {
        match change {
            Change::Chat(command) => self.apply(at_ms, command),
            Change::Keyed(key, post) => self.post_once(at_ms, key, post),
            Change::Access(command) => {
                self.count_record();
                self.apply_access(at_ms, command).map_or_else(Outcome::Refused, Outcome::Done)
            }
        }
    }

    /// The registration mode that an admin has set. It overrides the configuration.
    pub(crate) fn registration_override(&self) -> Option<Registration> {
        self.access.registration
    }

    /// Whether a registration at time `at_ms` is allowed. `code` is the invitation code, if one was given.
    pub(crate) fn admits(&self, configured: Registration, code: Option<CodeHash>, at_ms: u64) -> bool {
        match self.access.registration.unwrap_or(configured) {
            Registration::Open => true,
            Registration::Invitation => {
                code.and_then(|code| self.access.codes.get(&code)).is_some_and(|code| code.is_valid(at_ms))
            }
            Registration::Closed => false,
        }
    }

    pub(crate) fn valid_codes(&self, at_ms: u64) -> usize {
        self.access.codes.values().filter(|code| code.is_valid(at_ms)).count()
    }

    /// If `name` is free, an existing name that differs from it only by case.
    pub(crate) fn name_in_other_case(&self, name: &str) -> Option<&str> {
        self.names.in_other_case(name)
    }

    pub(crate) fn is_banned(&self, user: UserId) -> bool {
        self.access.of_user(user).is_some_and(|access| access.is_banned)
    }

    /// The per-user text that a token's signature covers. It changes with the password and with each ban,
    /// which invalidates earlier tokens.
    pub(crate) fn token_binding(&self, user: UserId) -> Option<String> {
        let hash = &self.user(user)?.hash;
        let bans = self.access.of_user(user).map_or(0, |access| access.bans);
        Some(if bans == 0 { hash.clone() } else { format!("{hash} {bans}") })
    }

    /// Whether the user has revoked the token that expires at this time.
    pub(crate) fn has_logged_out(&self, user: UserId, until_ms: u64) -> bool {
        self.access.logouts.get(&user).is_some_and(|logouts| logouts.contains(until_ms))
    }

    /// The first time of expiry from `until_ms` on that a new token of the user can have.
    pub(crate) fn token_expiry(&self, user: UserId, until_ms: u64) -> u64 {
        self.access.logouts.get(&user).map_or(until_ms, |logouts| logouts.first_valid(until_ms))
    }

    /// Whether a command must be refused because its user is banned or registration is no longer open. A
    /// lagging server can propose such a command before it learns of the change.
    pub(super) fn is_barred(&self, command: &Command) -> bool {
        match command {
            Command::Register { .. } => !self.admits(Registration::Open, None, 0),
            Command::Post { from: user, .. }
            | Command::Unregister { user }
            | Command::ChangePassword { user, .. }
            | Command::AddMember { by: user, .. }
            | Command::RemoveMember { by: user, .. }
            | Command::DeleteGroup { by: user, .. } => self.is_banned(*user),
            _ => false,
        }
    }

    fn apply_access(&mut self, at_ms: u64, command: AccessCommand) -> Result<Vec<Effect>, Refused> {
        match command {
            AccessCommand::Register { name, .. } | AccessCommand::CreateGroup { name, .. }
                if self.name_in_other_case(&name).is_some() =>
            {
                return Err(Refused::NameTaken);
            }
            AccessCommand::Register { name, email, hash, code, configured } => {
                self.check_name(&name)?;
                if !self.admits(configured, code, at_ms) {
                    return Err(Refused::Forbidden);
                }
                let effects = self.register(&name, email, hash)?;
                if let Some(code) = code.filter(|_| !self.admits(configured, None, at_ms)) {
                    self.access.spend(code, 1);
                }
                return Ok(effects);
            }
            AccessCommand::CreateGroup { by, name } => return self.create_group(by, &name),
            AccessCommand::Invite { group, by, user } => self.invite(group, by, user)?,
            AccessCommand::Block { user, name, is_blocked: true } => self.block_known(user, name)?,
            AccessCommand::Block { user, name, is_blocked: false } => self.unblock(user, &name),
            AccessCommand::SetRegistration { mode } => {
                self.access.registration = mode;
                self.access.dirty.insert(Key::Registration);
            }
            AccessCommand::AddCode { code, uses, lifetime_ms } => {
                let until_ms = at_ms.saturating_add(lifetime_ms);
                self.access.add_code(at_ms, code, Code { uses_left: uses, until_ms })?;
            }
            AccessCommand::RevokeCode { code } => self.access.revoke(code)?,
            AccessCommand::Ban { user, is_banned } => return self.ban(user, is_banned),
            // A guest's password can be reset only in their home cluster.
            AccessCommand::ResetPassword { user, .. } if self.home(user).is_some() => {
                return Err(Refused::Forbidden);
            }
            AccessCommand::ResetPassword { user, hash } => {
                let was = self.user(user).ok_or(Refused::NoUser)?.hash.clone();
                return self.change_password(user, &was, hash);
            }
            AccessCommand::Delete { user } if self.user(user).is_some() => return self.unregister(user),
            AccessCommand::Delete { .. } | AccessCommand::Barrier => {}
            AccessCommand::LogOut { user, until_ms } => {
                self.user(user).ok_or(Refused::NoUser)?;
                self.access.logouts.entry(user).or_default().insert(at_ms, until_ms);
                self.access.dirty.insert(Key::Logouts(user));
            }
            AccessCommand::Import { restrictions } => return Ok(self.import_restrictions(restrictions)),
        }
        Ok(Vec::new())
    }

    /// Bans a user or lifts the ban. A ban is reported to sessions and other clusters as
    /// `Effect::PasswordChanged`, and lifting it is reported as `Effect::Registered`.
    pub(super) fn ban(&mut self, user: UserId, is_banned: bool) -> Result<Vec<Effect>, Refused> {
        self.user(user).ok_or(Refused::NoUser)?;
        if self.is_banned(user) == is_banned {
            return Ok(Vec::new());
        }
        let access = self.access.of_user_mut(user);
        access.is_banned = is_banned;
        access.bans += u64::from(is_banned);
        Ok(vec![if is_banned { Effect::PasswordChanged(user) } else { Effect::Registered(user) }])
    }
}

impl Code {
    fn is_valid(&self, at_ms: u64) -> bool {
        self.uses_left > 0 && at_ms < self.until_ms
    }
}

impl Access {
    pub(super) fn of_user(&self, user: UserId) -> Option<&UserAccess> {
        self.users.get(&user)
    }

    pub(super) fn of_user_mut(&mut self, user: UserId) -> &mut UserAccess {
        self.dirty.insert(Key::UserAccess(user));
        self.users.entry(user).or_default()
    }

    pub(super) fn forget(&mut self, user: UserId) {
        if self.users.remove(&user).is_some() {
            self.dirty.insert(Key::UserAccess(user));
        }
        if self.logouts.remove(&user).is_some() {
            self.dirty.insert(Key::Logouts(user));
        }
    }

    /// Adds an invitation code. Spent and expired codes are kept until the limit on codes is reached, so that
    /// a retried command does not make them valid again.
    fn add_code(&mut self, at_ms: u64, hash: CodeHash, code: Code) -> Result<(), Refused> {
        if self.codes.len() >= CODES_MAX {
            let invalid = self.codes.iter().filter(|(_, code)| !code.is_valid(at_ms));
            self.dirty.extend(invalid.map(|(hash, _)| Key::Code(*hash)));
            self.codes.retain(|_, code| code.is_valid(at_ms));
        }
        if self.codes.len() >= CODES_MAX {
            return Err(Refused::TooMany);
        }
        self.codes.entry(hash).or_insert(code);
        self.dirty.insert(Key::Code(hash));
        Ok(())
    }

    fn spend(&mut self, hash: CodeHash, uses: u64) {
        if let Some(code) = self.codes.get_mut(&hash) {
            code.uses_left = code.uses_left.saturating_sub(uses);
            self.dirty.insert(Key::Code(hash));
        }
    }

    fn revoke(&mut self, code: Option<CodeHash>) -> Result<(), Refused> {
        match code {
            None => self.dirty.extend(std::mem::take(&mut self.codes).into_keys().map(Key::Code)),
            Some(code) if self.codes.contains_key(&code) => self.spend(code, u64::MAX),
            Some(_) => return Err(Refused::Forbidden),
        }
        Ok(())
    }

    /// Passes the rows that have changed to `put`.
    pub(super) fn take_rows(&mut self, put: &mut impl FnMut(Vec<u8>, Option<Vec<u8>>)) {
        for key in std::mem::take(&mut self.dirty) {
            put((ROW, key).encoded(), self.value(key));
        }
    }

    pub(super) fn all_rows(&self, put: &mut impl FnMut(Vec<u8>, Vec<u8>)) {
        let (codes, users) = (self.codes.keys().copied(), self.users.keys().copied());
        let users = users.map(Key::UserAccess).chain(self.logouts.keys().copied().map(Key::Logouts));
        for key in codes.map(Key::Code).chain(users).chain([Key::Registration]) {
            if let Some(value) = self.value(key) {
                put((ROW, key).encoded(), value);
            }
        }
    }

    fn value(&self, key: Key) -> Option<Vec<u8>> {
        match key {
            Key::Registration => self.registration.as_ref().map(Encoded::encoded),
            Key::Code(code) => self.codes.get(&code).map(Encoded::encoded),
            Key::UserAccess(user) => self.users.get(&user).map(Encoded::encoded),
            Key::Logouts(user) => self.logouts.get(&user).map(Encoded::encoded),
        }
    }

    /// Restores a row. `key` is the part after [`ROW`].
    pub(super) fn restore_row(
        &mut self,
        key: &mut Reader<'_>,
        value: &mut Reader<'_>,
    ) -> Result<(), WireError> {
        match key.read()? {
            Key::Registration => self.registration = Some(value.read()?),
            Key::Code(code) => _ = self.codes.insert(code, value.read()?),
            Key::UserAccess(user) => _ = self.users.insert(user, value.read()?),
            Key::Logouts(user) => _ = self.logouts.insert(user, value.read()?),
        }
        Ok(())
    }
}

/// The key prefix of the rows of this module.
pub(super) const ROW: u8 = b'A';
/// The maximum number of invitation codes. It must never change, because all versions must reach the same
/// outcome when they apply a record.
const CODES_MAX: usize = 10_000;
