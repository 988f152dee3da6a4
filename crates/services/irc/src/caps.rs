//! IRCv3 capabilities: protocol extensions that a client can enable.

/// An IRCv3 capability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cap {
    AccountNotify,
    AccountTag,
    AwayNotify,
    Batch,
    CapNotify,
    AccountRegistration,
    ChatHistory,
    EventPlayback,
    MessageRedaction,
    ReadMarker,
    EchoMessage,
    ExtendedJoin,
    ExtendedMonitor,
    InviteNotify,
    LabeledResponse,
    MessageTags,
    MultiPrefix,
    Sasl,
    ServerTime,
    Setname,
    StandardReplies,
    UserhostInNames,
}

use Cap as C;

/// The name of each capability on the wire.
pub(super) const NAMES: [(Cap, &str); 22] = [
    (C::AccountNotify, "account-notify"),
    (C::AccountTag, "account-tag"),
    (C::AwayNotify, "away-notify"),
    (C::Batch, "batch"),
    (C::CapNotify, "cap-notify"),
    (C::AccountRegistration, "draft/account-registration"),
    (C::ChatHistory, "draft/chathistory"),
    (C::EventPlayback, "draft/event-playback"),
    (C::MessageRedaction, "draft/message-redaction"),
    (C::ReadMarker, "draft/read-marker"),
    (C::EchoMessage, "echo-message"),
    (C::ExtendedJoin, "extended-join"),
    (C::ExtendedMonitor, "extended-monitor"),
    (C::InviteNotify, "invite-notify"),
    (C::LabeledResponse, "labeled-response"),
    (C::MessageTags, "message-tags"),
    (C::MultiPrefix, "multi-prefix"),
    (C::Sasl, "sasl"),
    (C::ServerTime, "server-time"),
    (C::Setname, "setname"),
    (C::StandardReplies, "standard-replies"),
    (C::UserhostInNames, "userhost-in-names"),
];

/// The set of capabilities that a client has enabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Caps(u32);

impl Caps {
    pub(super) fn has(self, cap: Cap) -> bool {
        self.0 & 1 << cap as u32 != 0
    }

    pub(super) fn set(&mut self, cap: Cap, on: bool) {
        if on {
            self.0 |= 1 << cap as u32;
        } else {
            self.0 &= !(1 << cap as u32);
        }
    }
}
