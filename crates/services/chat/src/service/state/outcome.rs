//! The result of a command.

use std::collections::BTreeSet;
use std::sync::Arc;

use ovid_agent::codec::encoded;
use thiserror::Error;

use super::{ConversationId, Place, Progress, Stored, UserId};
use crate::service::Origin;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command has taken effect, either now or, if it is a duplicate, when the original was applied.
    Done(Vec<Effect>),
    /// Nothing changed, except that a message number may have been consumed.
    Refused(Refused),
}

/// A change that connected clients or other clusters may need to be told about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A user was registered.
    Registered(UserId),
    /// A user was removed.
    Unregistered {
        user: UserId,
        /// The name that the user had.
        name: Arc<str>,
        /// The users who shared a conversation with this one, as given by
        /// [`State::acquaintances`](super::State::acquaintances).
        acquaintances: BTreeSet<UserId>,
    },
    /// A user's password was changed.
    PasswordChanged(UserId),
    /// A message was added to a conversation. It may not be in the snapshot on disk yet.
    Posted { conversation: ConversationId, message: Stored },
    /// The message was accepted by an earlier record.
    Repeated,
    /// A user's read mark advanced to this place. Posting a message can also advance the sender's mark, but
    /// does not produce this effect.
    Read { user: UserId, upto: Place },
    /// A step of a file import was rejected. The earlier steps were applied, and the later ones were not.
    StepRefused(Refused),
    /// A group was changed.
    Group { group: ConversationId, change: GroupChange },
    /// Messages from another cluster were imported, by this record or an earlier one. That cluster can be
    /// sent a receipt.
    Imported {
        /// The conversation in the source cluster.
        conversation: ConversationId,
        /// How far that conversation is imported and read.
        progress: Progress,
    },
    /// A user has read imported messages. The source cluster can be sent a receipt.
    ImportsRead { user: UserId, from: Origin, upto: Place },
}

/// A change of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupChange {
    Created,
    /// A user has joined.
    Joined(UserId),
    /// A user has left.
    Left(UserId),
    Deleted,
}

/// Why a command was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    /// Another user or group has the name.
    #[error("the name is taken")]
    NameTaken,
    /// The name is not valid.
    #[error("a name must have 1 to 64 letters (a to z, A to Z), digits, '.', '_' or '-'")]
    BadName,
    /// The user does not exist or was deleted.
    #[error("there is no such user")]
    NoUser,
    /// The group does not exist or was deleted.
    #[error("there is no such group")]
    NoGroup,
    /// The user has no permission.
    #[error("only members of the group may do that, and some changes are reserved for its creator")]
    Forbidden,
    /// The recipient has too many unread messages. The client's number for the message is not consumed, so
    /// the message can be retried.
    #[error("the receiver has too many unread messages")]
    InboxFull,
    /// Another limit was reached. The message number is not consumed.
    #[error("a limit of the server is reached")]
    TooMany,
    /// The message would start a conversation, but one of the two users already has too many. The message
    /// number is consumed, so that messages to other users are not blocked.
    #[error("the sender or the receiver has too many conversations")]
    Crowded,
    #[error("the message is too long")]
    TooLong,
    /// The message does not have the next number of its client instance.
    #[error("the next message of this client must have number {expected}")]
    OutOfOrder {
        /// The next number.
        expected: u64,
    },
    /// The server does not remember the client instance any more.
    #[error("this client instance was forgotten")]
    Forgotten,
    /// The password was changed by another request in the meantime.
    #[error("the password was changed in the meantime")]
    OtherPassword,
    /// In a sharded chat, the recipient has changed since its name was looked up. The message number is not
    /// consumed, so the message can be retried.
    #[error("the receiver has just changed: send the message again")]
    Changed,
}

encoded! {
    enum Refused {
        1 => NameTaken,
        2 => BadName,
        3 => NoUser,
        4 => NoGroup,
        5 => Forbidden,
        6 => InboxFull,
        7 => TooMany,
        8 => TooLong,
        9 => OutOfOrder { expected },
        10 => Forgotten,
        11 => Crowded,
        12 => OtherPassword,
        60 => Changed,
    }
}

impl Refused {
    /// Whether the rejection is permanent, and therefore consumes the message number.
    pub(crate) fn is_permanent(self) -> bool {
        !matches!(
            self,
            Self::InboxFull | Self::TooMany | Self::OutOfOrder { .. } | Self::Forgotten | Self::Changed
        )
    }
}
