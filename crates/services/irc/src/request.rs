//! The requests that the front ends pass to a [`Service`].

use std::sync::Arc;

use ovid_agent::Secret;

use crate::{Entry, HistoryRequest, Kind, ModeChange, Tags};
#[cfg(doc)]
use crate::{Event, Service};

/// An operation that a client asks the service to perform.
#[derive(Clone, Debug)]
pub enum Request {
    /// Checks a password. The result is [`Event::LoggedIn`] or [`Event::NotLoggedIn`].
    LogIn {
        account: String,
        password: Secret,
    },
    /// Creates an account. The result is [`Event::Registered`] or [`Event::Fail`].
    Register {
        account: Option<String>,
        nick: Option<String>,
        email: Option<String>,
        password: Secret,
    },
    /// Registers the connection. The result is [`Event::Entered`], [`Event::Rejected`], or a nickname error,
    /// after which the client may try another nickname.
    Enter(Box<Entry>),
    Nick(String),
    Join {
        channel: String,
        key: Option<String>,
    },
    Part {
        channel: String,
        why: Option<String>,
    },
    Say {
        to: String,
        kind: Kind,
        text: String,
        tags: Tags,
    },
    Topic {
        channel: String,
        text: String,
    },
    Modes {
        channel: String,
        changes: Vec<ModeChange>,
    },
    UserModes {
        changes: Vec<ModeChange>,
    },
    Kick {
        channel: String,
        nick: String,
        why: Option<String>,
    },
    Invite {
        nick: String,
        channel: String,
    },
    Away(Option<String>),
    Realname(String),
    /// Reads past messages. The result is [`Event::History`] or [`Event::Fail`]. It may have fewer messages
    /// than the limit only if there are no more, or if it exceeds [`PAGE_BYTES_MAX`](crate::PAGE_BYTES_MAX).
    History(HistoryRequest),
    /// Finds the messages that contain all of `words`. `only` restricts the search to one conversation. The
    /// result is [`Event::Found`] or [`Event::Fail`].
    Search {
        words: String,
        only: Option<String>,
        limit: usize,
        /// Continues an earlier search at its [cursor](Service::search_cursor).
        cursor: Option<String>,
    },
    /// Lists the conversations whose latest message lies between these times. The result is
    /// [`Event::Targets`].
    Targets {
        after_ms: u64,
        before_ms: u64,
        limit: usize,
    },
    /// Sets the user's read marker.
    Read {
        target: String,
        upto_ms: u64,
    },
    /// Deletes a message.
    Redact {
        target: String,
        id: String,
        why: Option<String>,
    },
    /// Discovers channels. Once [`Service::channels`] can list them, the service replies with
    /// [`Event::Channels`] and passes `conditions` (the filters of `LIST`) back unchanged.
    Channels {
        conditions: Vec<String>,
    },
    /// Confirms that the client has received these messages, and all earlier ones in the same conversations.
    Arrived {
        ids: Vec<Arc<str>>,
    },
    /// Logs a web client in with the [credential](Service::credential) of an earlier login. The result
    /// is [`Event::Entered`], [`Event::Rejected`] if the credential is no longer valid, or [`Event::Fail`] if
    /// the client should try again.
    Resume {
        credential: Secret,
    },
    /// Creates a private channel. The result is [`Event::Joined`].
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
    /// Prepares the first or the next part of the user's data for
    /// [`take_export`](Service::take_export).
    Export {
        from_start: bool,
    },
}
