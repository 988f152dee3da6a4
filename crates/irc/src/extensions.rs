//! The types of the optional [`Service`](crate::Service) methods for logins, invitations, blocking and
//! delivery. They are separate from [`Request`](crate::Request) and [`Event`](crate::Event), which are
//! released as exhaustive enums.

use std::sync::Arc;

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
    /// Creates an invitation that the user passes on. The result is the numeric 341, with the invitation in
    /// place of the nickname.
    NewInvitation {
        channel: String,
    },
    Block {
        nick: String,
        yes: bool,
    },
}

/// Who can create an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Registration {
    #[default]
    Open,
    /// Those who have an invitation code. `Request::Register` carries it in place of the e-mail address.
    Invitation,
    Closed,
}

/// How far one of the user's own messages has travelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Delivery {
    /// Only the user's own node has it.
    Waiting,
    /// A relay holds it for a recipient.
    Held,
    /// Some members of the channel have it.
    Partial,
    Delivered,
}

/// What a client shows besides its conversations.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Overview {
    /// Whether a peer-to-peer node is connected to other nodes, and a sentence that says so.
    pub connection: Option<(bool, String)>,
    /// The steps by which a newcomer reaches a friend. Commands are enclosed in backticks.
    pub guide: Vec<String>,
    /// The open invitations, each with its channel and the inviter's nickname.
    pub invitations: Vec<(Arc<str>, Arc<str>)>,
    /// The blocked users, or `None` if the service does not support [`Action::Block`].
    pub blocked: Option<Vec<Arc<str>>>,
    /// Whether the service supports [`Action::Found`].
    pub founds: bool,
    /// Whether the service supports [`Action::NewInvitation`].
    pub writes_invitations: bool,
}
