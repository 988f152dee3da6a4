//! The result of a command.

use std::collections::BTreeSet;
use std::sync::Arc;

use ovid_agent::codec::encoded;
use thiserror::Error;

use super::{ConversationId, Place, Progress, Stored, UserId};
use crate::messenger::Origin;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command was applied, now or by an earlier record.
    Done(Vec<Effect>),
    /// Nothing was changed, except that the number of a message may be used up.
    Refused(Refused),
}

/// A change of which connected clients or other clusters may have to be notified.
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
    /// A message was added to a conversation. Its row may not be written yet.
    Posted { conversation: ConversationId, message: Stored },
    /// The message was accepted by an earlier record.
    Repeated,
    /// A user's read mark was moved to this place. Posting moves the sender's own mark without such an effect.
    Read { user: UserId, upto: Place },
    /// A step of an import from a file was refused. The steps before it were applied, and the later ones were not.
    StepRefused(Refused),
    /// A group was changed.
    Group { group: ConversationId, change: GroupChange },
    /// Messages of another cluster were imported, now or earlier; that cluster can be notified.
    Imported {
        /// Their conversation in the other cluster.
        conversation: ConversationId,
        /// How far that conversation is imported and read.
        progress: Progress,
    },
    /// A user has read imported messages; their cluster can be notified.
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
    #[error("a name has 1 to 64 letters (a to z, A to Z), digits, '.', '_' or '-'")]
    BadName,
    /// The user does not exist, or not any more.
    #[error("there is no such user")]
    NoUser,
    /// The group does not exist, or not any more.
    #[error("there is no such group")]
    NoGroup,
    /// The user has no permission.
    #[error("only members may do that, and some things only the maker of a group")]
    Forbidden,
    /// The receiver has too many unread messages. The message's number is not used up: it may be sent again later.
    #[error("the receiver has too many unread messages")]
    InboxFull,
    /// Some other limit is reached. The message's number is not used up, either.
    #[error("a limit of the server is reached")]
    TooMany,
    /// The message would begin a conversation, and one of the two users has too many already. The number is used up,
    /// so that messages to others need not wait until that changes.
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
    /// In a chat with shards: the receiver's name has to be looked up again. The number is not used up.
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
    /// Whether the refusal is permanent, so that it uses up the message's number.
    pub fn is_permanent(self) -> bool {
        !matches!(
            self,
            Self::InboxFull | Self::TooMany | Self::OutOfOrder { .. } | Self::Forgotten | Self::Changed
        )
    }
}
