//! The results of the optional [`Service`](crate::Service) methods for accounts, invitations, blocking and
//! delivery.

use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use utoipa::ToSchema;

/// Some whole lines of a user's data, as JSON Lines.
#[derive(Clone, Debug)]
pub struct ExportPart {
    pub bytes: Bytes,
    pub is_last: bool,
}

/// The numeric with which [`Service::post`](crate::Service::post) reports a known idempotency key.
pub const POSTED_BEFORE: u16 = 304;

/// The code of an [`Event::Fail`](crate::Event::Fail) for a request that may still take effect. A web client
/// gets status 504.
pub const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";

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
    /// The blocked users, or `None` if the service does not support `Request::Block`.
    pub blocked: Option<Vec<Arc<str>>>,
    /// Whether the service supports `Request::Found`.
    pub founds: bool,
    /// Whether the service supports `Request::NewInvitation`.
    pub writes_invitations: bool,
    /// Whether the service supports `Request::ChangePassword`.
    pub changes_password: bool,
    /// Whether the service supports `Request::Export`.
    pub exports: bool,
}
