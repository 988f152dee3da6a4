//! Access control: who may register, who may log in, and who may contact a user.
//!
//! **Messages.** Admin commands arrive on the control port ([`operator`](super::operator)), and user requests
//! arrive on the client port. Both are written to the log as [`AccessCommand`]s. A sharded chat uses the
//! first shard's log.
//!
//! **Invariants.**
//! - A ban, a deletion or a password reset ends the user's sessions on each server that applies it, and the
//!   user's tokens never become valid again.
//! - A logout does the same for one token and the sessions that have used it.
//! - An invitation code admits at most as many users as it was issued for. The log holds only its hash.
//! - A user who has blocked a name gets no direct message and no invitation from that name.

use ovid_agent::codec::encoded;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::file_import::SourceKey;
use super::{ConversationId, UserId};

/// Who may register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Registration {
    Open,
    /// Only people who have an invitation code.
    Invitation,
    Closed,
}

/// The attribute `accounts`. A server applies it before it proposes a record, or copies it into the record,
/// so servers with different settings still reach the same state.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct AccountSettings {
    /// The registration mode, unless an admin has overridden it.
    pub(crate) registration: Registration,
    /// The minimum length of a new password, in characters.
    #[serde(alias = "passwordLengthMin")]
    pub(crate) password_length_min: usize,
    /// Whether adding a user to a group only invites them.
    #[serde(alias = "groupInvitations")]
    pub(crate) group_invitations: bool,
}

impl AccountSettings {
    /// No restrictions, for simulations, benchmarks and chaos runs, whose users register themselves.
    pub(crate) const UNRESTRICTED: Self =
        Self { registration: Registration::Open, password_length_min: 0, group_invitations: false };
}

impl Default for AccountSettings {
    /// The values of absent keys, which `ovid chat init` also writes.
    fn default() -> Self {
        Self { registration: Registration::Invitation, password_length_min: 8, group_invitations: true }
    }
}

/// The hash of an invitation code. Codes are random, so a fast hash suffices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CodeHash([u8; 32]);

/// A command that needs a [feature level](super::Change::feature_level) above 1. An admin's commands are
/// idempotent, because they are retried if their outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AccessCommand {
    /// Registers a user if the registration mode admits them and the name is free, ignoring case.
    Register {
        name: String,
        email: Option<String>,
        hash: String,
        code: Option<CodeHash>,
        /// The registration mode in the proposing server's configuration.
        configured: Registration,
    },
    /// Creates a group if the name is free, ignoring case.
    CreateGroup {
        by: UserId,
        name: String,
    },
    /// Invites a user to a group.
    Invite {
        group: ConversationId,
        by: UserId,
        user: UserId,
    },
    /// Adds a name to a user's block list, or removes it.
    Block {
        user: UserId,
        name: String,
        is_blocked: bool,
    },
    /// A no-op. Once a server has applied it, that server has also applied everything committed before it.
    Barrier,
    /// Overrides the configured registration mode, or removes the override if `mode` is `None`.
    SetRegistration {
        mode: Option<Registration>,
    },
    AddCode {
        code: CodeHash,
        uses: u64,
        lifetime_ms: u64,
    },
    /// Revokes one invitation code, or all if `code` is `None`.
    RevokeCode {
        code: Option<CodeHash>,
    },
    Ban {
        user: UserId,
        is_banned: bool,
    },
    ResetPassword {
        user: UserId,
        hash: String,
    },
    Delete {
        user: UserId,
    },
    /// Applies the bans and blocks of an imported file.
    Import {
        restrictions: Vec<Restriction>,
    },
    /// Revokes the user's token that expires at this time.
    LogOut {
        user: UserId,
        until_ms: u64,
    },
}

/// A ban or a block in an imported file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Restriction {
    /// Identifies the restriction, so that a repeated import does not reinstate a restriction that has since
    /// been lifted.
    pub key: SourceKey,
    pub user: SourceKey,
    /// The name that the user has blocked, or `None` if the user is banned.
    pub blocked: Option<String>,
}

encoded! { struct CodeHash(bytes) }
encoded! { struct Restriction { key, user, blocked } }

encoded! {
    enum Registration {
        1 => Open,
        2 => Invitation,
        3 => Closed,
    }
}

encoded! {
    enum AccessCommand {
        1 => Register { name, email, hash, code, configured },
        2 => CreateGroup { by, name },
        3 => Invite { group, by, user },
        4 => Block { user, name, is_blocked },
        5 => Barrier,
        6 => SetRegistration { mode },
        7 => AddCode { code, uses, lifetime_ms },
        8 => RevokeCode { code },
        9 => Ban { user, is_banned },
        10 => ResetPassword { user, hash },
        11 => Delete { user },
        12 => Import { restrictions },
        13 => LogOut { user, until_ms },
    }
}

impl CodeHash {
    /// Hashes a code as it was typed, ignoring case and surrounding spaces.
    pub(crate) fn of(code: &[u8]) -> Self {
        Self(Sha256::digest(code.trim_ascii().to_ascii_lowercase()).into())
    }
}

/// Whether URLs take this name for a relative path (RFC 3986, section 5.2.4). Servers refuse it for new users
/// and groups. The replicated state accepts it, because logs of earlier versions may contain it.
pub(crate) fn is_dot_segment(name: &str) -> bool {
    matches!(name, "." | "..")
}

pub(crate) const DOT_SEGMENT: &str = "a name cannot be . or .., because no URL can contain it";
/// The error for a command above the log's feature level.
pub(super) const NOT_UPGRADED: &str =
    "this feature is not available until all servers of the chat have been upgraded and are running together";
