//! The types of the optional [`Service`](crate::Service) methods for logins, invitations, blocking and
//! delivery. They are separate from [`Request`](crate::Request) and [`Event`](crate::Event), because adding
//! variants to those exhaustive enums would break the public API.

use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::Secret;
use serde::Serialize;
use utoipa::ToSchema;

/// An operation that only some services support.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Action {
    /// Logs a web client in with the [credential](crate::Service::credential) of an earlier login. The result
    /// is `Event::Entered`, `Event::Rejected` if the credential is no longer valid, or `Event::Fail` if the
    /// client should try again.
    Resume {
        credential: Secret,
    },
    /// Creates a private channel. The result is `Event::Joined`.
    Found {
        channel: String,
    },
    /// Creates an invitation for the user to share. The result is the numeric 341 (`RPL_INVITING`), with the
    /// invitation in place of the nickname.
    NewInvitation {
        channel: String,
    },
    Block {
        nick: String,
        yes: bool,
    },
    /// Changes the password of the user's account. On success, a web client's session ends.
    ChangePassword {
        old: Secret,
        new: Secret,
    },
    /// Revokes the credential of a web client's login, so that no copy of its cookie can resume the login.
    LogOut {
        credential: Secret,
    },
    /// Like `Request::Search`, but starts at the [cursor](crate::Service::search_cursor) of an earlier
    /// search.
    ContinueSearch {
        words: String,
        only: Option<String>,
        limit: usize,
        cursor: String,
    },
    /// Prepares the first or the next part of the user's data for
    /// [`take_export`](crate::Service::take_export).
    Export {
        from_start: bool,
    },
}

/// Some whole lines of a user's data, as JSON Lines.
#[derive(Clone, Debug)]
pub struct ExportPart {
    pub bytes: Bytes,
    pub is_last: bool,
}

/// The numeric with which [`Service::post`](crate::Service::post) reports a known idempotency key.
pub const POSTED_BEFORE: u16 = 304;

/// Who can create an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Registration {
    #[default]
    Open,
    /// Only users with an invitation code. `Request::Register` carries the code in place of the e-mail
    /// address.
    Invitation,
    Closed,
}

/// The delivery state of one of the user's own messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Delivery {
    /// Only the user's own node has it.
    Waiting,
    /// Only the user's own node has it, and its outbox is full.
    Full,
    /// A relay holds it, but a recipient is not known to use that relay.
    Unreachable,
    /// A relay holds it for a recipient.
    Held,
    /// Some members of the channel have it.
    Partial,
    Delivered,
}

/// The information that a client shows next to its conversations, such as invitations and blocked users.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "a service supports each action or not")]
pub struct Overview {
    /// Whether a peer-to-peer node is connected to other nodes, and a description of that state for the user.
    pub connection: Option<(bool, String)>,
    /// Step-by-step instructions that tell a new user how to chat with a friend. Commands are enclosed in
    /// backticks.
    pub guide: Vec<String>,
    /// The open invitations, each with its channel and the inviter's nickname.
    pub invitations: Vec<(Arc<str>, Arc<str>)>,
    /// The blocked users, or `None` if the service does not support [`Action::Block`].
    pub blocked: Option<Vec<Arc<str>>>,
    /// Whether the service supports [`Action::Found`].
    pub founds: bool,
    /// Whether the service supports [`Action::NewInvitation`].
    pub writes_invitations: bool,
    /// Whether the service supports [`Action::ChangePassword`].
    pub changes_password: bool,
    /// Whether the service supports [`Action::Export`].
    pub exports: bool,
}
