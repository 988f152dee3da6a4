//! The kinds of command that a [`Record`](super::Record) holds, and the feature level that each needs.

use super::{AccessCommand, Command, MessageKey, UserId};

/// A command of any feature level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Chat(Command),
    Access(AccessCommand),
    /// A command that posts a message, unless a message with this key was posted before.
    Keyed(MessageKey, Command),
}

impl Change {
    pub(super) fn with_key(key: Option<MessageKey>, command: Command) -> Self {
        match key {
            Some(key) => Self::Keyed(key, command),
            None => Self::Chat(command),
        }
    }

    pub(super) fn command(&self) -> Option<&Command> {
        match self {
            Self::Chat(command) | Self::Keyed(_, command) => Some(command),
            Self::Access(_) => None,
        }
    }

    pub(super) fn key(&self) -> Option<MessageKey> {
        if let Self::Keyed(key, _) = self { Some(*key) } else { None }
    }

    /// The user who logs out with this command, if any.
    pub(super) fn logout(&self) -> Option<UserId> {
        if let Self::Access(AccessCommand::LogOut { user, .. }) = self { Some(*user) } else { None }
    }

    /// The lowest feature level of the log at which this command may be proposed.
    pub(super) fn feature_level(&self) -> u8 {
        match self {
            Self::Chat(command) => command.feature_level(),
            Self::Keyed(..) | Self::Access(AccessCommand::LogOut { .. }) => WEB_LEVEL,
            Self::Access(_) => ACCESS_LEVEL,
        }
    }
}

impl From<Command> for Change {
    fn from(command: Command) -> Self {
        Self::Chat(command)
    }
}

impl From<AccessCommand> for Change {
    fn from(command: AccessCommand) -> Self {
        Self::Access(command)
    }
}

/// Whether a record or a row key belongs to the log itself, which uses it to store its feature level. A
/// running server sees such a record as empty. Exports and backups read the log's files directly, so they see
/// the real bytes.
pub(crate) fn is_log_metadata(bytes: &[u8]) -> bool {
    bytes.is_empty() || bytes.starts_with(b"\xffovid feature level")
}

/// The highest feature level that this version supports.
pub(super) const FEATURE_LEVEL: u8 = WEB_LEVEL;
/// The level of administration, invitations and blocks.
pub(super) const ACCESS_LEVEL: u8 = 2;
/// The level of logouts and idempotency keys.
pub(super) const WEB_LEVEL: u8 = 3;

#[cfg(test)]
mod tests {
    use super::super::file_import::SourceKey;
    use super::super::{CodeHash, ConversationId, Record, Registration, Restriction};
    use super::*;

    #[test]
    fn the_bytes_of_access_records_stay_the_same() {
        let (user, by, name) = (UserId(3), UserId(2), || "ab".to_owned());
        let (code, configured) = (CodeHash::of(b" ABC\n"), Registration::Invitation);
        let abc = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let restriction = Restriction { key: SourceKey([1; 16]), user: SourceKey([2; 16]), blocked: None };
        let all = [
            (
                format!("010261620002616201{abc}02"),
                AccessCommand::Register {
                    name: name(),
                    email: None,
                    hash: name(),
                    code: Some(code),
                    configured,
                },
            ),
            ("0202026162".into(), AccessCommand::CreateGroup { by, name: name() }),
            ("03040203".into(), AccessCommand::Invite { group: ConversationId(4), by, user }),
            ("040302616201".into(), AccessCommand::Block { user, name: name(), is_blocked: true }),
            ("05".into(), AccessCommand::Barrier),
            ("060103".into(), AccessCommand::SetRegistration { mode: Some(Registration::Closed) }),
            (format!("07{abc}0506"), AccessCommand::AddCode { code, uses: 5, lifetime_ms: 6 }),
            ("0800".into(), AccessCommand::RevokeCode { code: None }),
            ("090301".into(), AccessCommand::Ban { user, is_banned: true }),
            ("0a03026162".into(), AccessCommand::ResetPassword { user, hash: name() }),
            ("0b03".into(), AccessCommand::Delete { user }),
            ("0d03ac02".into(), AccessCommand::LogOut { user, until_ms: 300 }),
            (
                format!("0c01{}{}00", "01".repeat(16), "02".repeat(16)),
                AccessCommand::Import { restrictions: vec![restriction] },
            ),
        ];
        for (hex, command) in all {
            let record = Record { life: 0x0102, number: 3, at_ms: 300, change: command.into() };
            let bytes = bytes::Bytes::from(record.encode());
            assert_eq!(format!("{bytes:x}"), format!("03000000000000010203ac02{hex}"), "{record:?}");
            assert_eq!(Record::decode(&bytes), Ok(record));
            assert!(Record::decode(&bytes[..bytes.len() - 1]).is_err());
        }
    }

    #[test]
    fn the_bytes_of_keyed_records_stay_the_same() {
        let (from, payload) = (UserId(3), bytes::Bytes::from_static(b"hi"));
        let key = MessageKey::new(from, "id", "bob", "hi");
        let to = super::super::Target::User(UserId(2));
        let post = Command::Post { from, to, client: None, timestamp: String::new(), payload };
        let record = Record { life: 0x0102, number: 3, at_ms: 300, change: Change::Keyed(key, post) };
        let bytes = bytes::Bytes::from(record.encode());
        assert_eq!(
            format!("{bytes:x}"),
            "04000000000000010203ac0230346d70b9b4a9922b8fed68afe47424040300020000026869"
        );
        assert_eq!(Record::decode(&bytes), Ok(record));
    }
}
