//! The rules for registering users and creating groups. Checking them here gives precise errors, and avoids
//! hashing a password for a registration that would fail. The replicated state checks them again, because
//! concurrent requests may compete for a name or an invitation code.

use super::{Front, Turn};
use crate::proto::{ErrorCode, Login};
use crate::service::change::ACCESS_LEVEL;
use crate::service::{
    AccessCommand, Change, CodeHash, Command, DOT_SEGMENT, Registration, State, UserId, is_dot_segment,
};

impl Front {
    /// The registration mode in effect.
    pub(in crate::service) fn registration(&self, state: &State) -> Registration {
        state.registration_override().unwrap_or(self.settings.accounts.registration)
    }

    /// Checks that the registration mode admits the client that sent `login`.
    pub(super) fn check_admission(&self, turn: &Turn<'_>, login: Option<&Login>) -> Result<(), Rejection> {
        let (mode, code) = (self.registration(turn.state), code(login));
        let why = match (mode, code) {
            _ if turn.state.admits(mode, code, turn.unix_ms) => return Ok(()),
            (Registration::Closed, _) => "registration is closed: ask the chat's admin",
            (_, None) => {
                "registration needs an invitation code: ask the chat's admin for one, which \
                 `ovid chat admin invite` prints"
            }
            (_, Some(_)) => {
                "the invitation code is wrong, used up or expired: ask the chat's admin for a new one"
            }
        };
        Err((ErrorCode::Forbidden, why.to_owned()))
    }

    /// The command that registers a user whom [`Self::check_admission`] has admitted.
    pub(super) fn registration_command(
        &self,
        state: &State,
        name: String,
        email: Option<String>,
        hash: String,
        login: Option<&Login>,
    ) -> Change {
        let configured = self.settings.accounts.registration;
        // The older `Command::Register` does not consume an invitation code, so use it only if registration
        // is open. Checking the level is not enough: in a sharded chat, a front that has just started may
        // load invitation codes before it learns the feature level.
        if self.feature_level < ACCESS_LEVEL && self.registration(state) == Registration::Open {
            return Command::Register { name, email, hash }.into();
        }
        AccessCommand::Register { name, email, hash, code: code(login), configured }.into()
    }

    pub(super) fn group_creation_command(&self, by: UserId, name: String) -> Change {
        if self.feature_level < ACCESS_LEVEL {
            return Command::CreateGroup { by, name }.into();
        }
        AccessCommand::CreateGroup { by, name }.into()
    }
}

/// The error code and the message of a refused request.
pub(super) type Rejection = (ErrorCode, String);

/// Fails if `name` is free, but no URL can address it or an existing name differs from it only by case.
pub(super) fn check_new_name(state: &State, name: &str) -> Result<(), Rejection> {
    if is_dot_segment(name) && state.find_user(name).is_none() && state.find_group(name).is_none() {
        return Err((ErrorCode::Invalid, DOT_SEGMENT.to_owned()));
    }
    state.name_in_other_case(name).map_or(Ok(()), |_| {
        Err((
            ErrorCode::NameTaken,
            "the name is taken: an existing name differs from it only by case".to_owned(),
        ))
    })
}

/// In a registration, the field `token` holds the invitation code.
fn code(login: Option<&Login>) -> Option<CodeHash> {
    login?.token.as_deref().filter(|code| !code.is_empty()).map(CodeHash::of)
}
