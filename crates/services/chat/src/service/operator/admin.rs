//! The protocol between `ovid chat admin` and a server's control port.
//!
//! `admin apply COMMAND` proposes an [`AccessCommand`]. `admin status`, `admin user NAME` and `admin users
//! ID` read the server's local state, which may be stale. To get current results, the caller first applies
//! [`AccessCommand::Barrier`].

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::service::front::Turn;
use crate::service::settings::Settings;
use crate::service::{Registration, State, UserId};

/// The response to `admin status`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AdminStatus {
    pub configured: Registration,
    /// The registration mode that an admin has set.
    pub overridden: Option<Registration>,
    pub valid_codes: usize,
    pub password_memory_kib: u32,
    pub password_passes: u32,
}

/// A user's status. `admin user NAME` returns one, or `null` for an unknown name. `admin users ID` returns a
/// page of them, starting at that id.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UserStatus {
    pub id: u64,
    pub name: String,
    pub is_banned: bool,
    /// For a guest, the tag of the home cluster.
    pub home: Option<String>,
}

/// Answers a read-only command. Returns `None` if the command is not recognised.
pub(super) fn query(turn: &Turn<'_>, settings: &Settings, words: &[&str]) -> Option<serde_json::Value> {
    let state = turn.state;
    Some(match words {
        ["status"] => json!(AdminStatus {
            configured: settings.accounts.registration,
            overridden: state.registration_override(),
            valid_codes: state.valid_codes(turn.unix_ms),
            password_memory_kib: settings.password.memory_kib,
            password_passes: settings.password.passes,
        }),
        ["user", name] => json!(state.find_user(name).and_then(|user| user_status(state, user))),
        ["users", first] => {
            let users = state.users_from(UserId(first.parse().ok()?)).take(USERS_LISTED_MAX);
            json!(users.filter_map(|user| user_status(state, user)).collect::<Vec<_>>())
        }
        _ => return None,
    })
}

fn user_status(state: &State, user: UserId) -> Option<UserStatus> {
    Some(UserStatus {
        id: user.0,
        name: state.user(user)?.name.to_string(),
        is_banned: state.is_banned(user),
        home: state.home(user).map(|home| home.cluster.tag.clone()),
    })
}

const USERS_LISTED_MAX: usize = 1000;
