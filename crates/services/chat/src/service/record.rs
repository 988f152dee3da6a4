//! The records of the replicated log.

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Reader, encoded};

use super::file_import::Part;
use super::{
    Change, ClusterIdentity, ClusterKey, ConversationId, Home, Limits, Place, Refused, ShardCommand, UserId,
};

/// A log record. It holds a command, and an identifier that lets the proposing server recognise the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// A random incarnation number that identifies the run of the proposing server.
    pub life: u64,
    /// The number of this proposal in that run.
    pub number: u64,
    /// The time of the proposal by the proposer's clock, in milliseconds since 1970 (UTC).
    pub at_ms: u64,
    pub(crate) change: Change,
}

/// A change to the replicated state. Conditions that depend on the current state, such as whether a name is
/// free, are checked when the command is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Sets the cluster key. Only the first such command takes effect.
    Key {
        /// Random bytes.
        key: ClusterKey,
    },
    /// Sets the limits. They are in the log so that all servers reach the same decisions, even if some are
    /// restarted with different settings.
    Limits { limits: Limits },
    /// Registers a user.
    Register {
        name: String,
        email: Option<String>,
        /// The password hash, in PHC format.
        hash: String,
    },
    /// Changes a user's password.
    ChangePassword {
        user: UserId,
        /// The current hash, for a compare-and-swap: of two concurrent changes, only the first succeeds.
        was: String,
        /// The new hash, in PHC format.
        hash: String,
    },
    /// Removes a user, and the conversations that have no other member.
    Unregister { user: UserId },
    /// Posts a message.
    Post {
        from: UserId,
        to: Target,
        /// The client instance and its number for the message; `None` if the client does not number its
        /// messages.
        client: Option<(ClientInstance, u64)>,
        /// The timestamp supplied by the client, stored unchanged.
        timestamp: String,
        payload: Bytes,
    },
    /// Consumes the number of a message that the receiving server has permanently rejected, so that the
    /// client instance's later messages can be accepted.
    Refuse { from: UserId, client: ClientInstance, number: u64, why: Refused },
    /// A command of a sharded chat.
    Shard(ShardCommand),
    /// Advances read marks.
    Read {
        /// Users, each with the last message that they have read.
        marks: Vec<(UserId, Place)>,
    },
    /// Creates a group with one member.
    CreateGroup { by: UserId, name: String },
    /// Adds a member to a group.
    AddMember {
        group: ConversationId,
        /// The member who adds the user.
        by: UserId,
        user: UserId,
    },
    /// Removes a member from a group. Members can remove themselves; only the group's creator can remove
    /// others.
    RemoveMember { group: ConversationId, by: UserId, user: UserId },
    /// Deletes a group. Only its creator may do this.
    DeleteGroup { group: ConversationId, by: UserId },
    /// Imports messages that were sent to a user in another cluster.
    Import {
        from: Origin,
        user: UserId,
        /// The messages, in sequence order within each conversation.
        messages: Vec<Imported>,
    },
    /// Imports users, conversations and messages from a file. Only an operator can propose this.
    ImportPart { part: Part },
    /// Registers a user of another cluster as a guest here, after that cluster has confirmed that the user
    /// exists.
    Vouch {
        name: String,
        /// The user's home cluster, and the user's id there.
        home: Home,
        /// The password hash, if the user has supplied the correct password.
        hash: Option<String>,
    },
}

/// The recipient of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    User(UserId),
    Group(ConversationId),
}

/// One run of a client, identified by 16 random bytes. Message numbers are counted per instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientInstance(pub [u8; 16]);

/// The cluster from which messages were imported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub tag: String,
    /// The cluster's identity, which distinguishes it from earlier clusters with the same tag. `None` if the
    /// cluster does not report one.
    pub identity: Option<ClusterIdentity>,
}

/// A message that was imported from another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The message's place in the source cluster. The message is skipped unless it is later than the last one
    /// imported from that conversation.
    pub place: Place,
    /// The sender's name in the source cluster.
    pub sender: String,
    /// The group's name, if this is a group message.
    pub group: Option<String>,
    /// The time at which the source cluster accepted the message.
    pub time_ms: u64,
    /// The timestamp supplied by the client.
    pub timestamp: String,
    pub payload: Bytes,
}

encoded! {
    enum Command {
        1 => Key { key },
        2 => Register { name, email, hash },
        3 => Unregister { user },
        4 => Post { from, to, client, timestamp, payload },
        5 => Read { marks },
        6 => CreateGroup { by, name },
        7 => AddMember { group, by, user },
        8 => RemoveMember { group, by, user },
        9 => DeleteGroup { group, by },
        10 => Import { from, user, messages },
        11 => Limits { limits },
        12 => Refuse { from, client, number, why },
        13 => ChangePassword { user, was, hash },
        16 => Vouch { name, home, hash },
        40 => ImportPart { part },
        60 => Shard(command),
    }
}

encoded! {
    enum Target {
        0 => User(user),
        1 => Group(group),
    }
}

encoded! { struct ClientInstance(bytes) }
encoded! { struct Origin { tag, identity } }
encoded! { struct Imported { place, sender, group, time_ms, timestamp, payload } }

impl Record {
    pub fn new(life: u64, number: u64, at_ms: u64, command: Command) -> Self {
        Self { life, number, at_ms, change: command.into() }
    }

    pub fn encode(&self) -> Vec<u8> {
        let estimate = self.change.command().map_or(0, Command::estimated_len);
        let mut bytes = Vec::with_capacity(HEADER_BYTES_ESTIMATE + estimate);
        let format = match self.change {
            Change::Chat(_) => FORMAT,
            Change::Access(_) => ACCESS_FORMAT,
            Change::Keyed(..) => KEYED_FORMAT,
        };
        (format, self.life.to_be_bytes(), self.number, self.at_ms).put(&mut bytes);
        match &self.change {
            Change::Chat(command) => command.put(&mut bytes),
            Change::Access(command) => command.put(&mut bytes),
            Change::Keyed(key, command) => {
                key.put(&mut bytes);
                command.put(&mut bytes);
            }
        }
        bytes
    }

    /// Decodes a record. Never panics, whatever the input.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::copying(bytes);
        let format = reader.byte()?;
        if !(FORMAT..=KEYED_FORMAT).contains(&format) {
            let known = format!("only {FORMAT} to {KEYED_FORMAT} are supported");
            return Err(WireError::new(format!("a record of format {format}; {known}")));
        }
        let (life, number, at_ms) = (reader.word()?, reader.read()?, reader.read()?);
        let change = match format {
            ACCESS_FORMAT => Change::Access(reader.read()?),
            KEYED_FORMAT => Change::Keyed(reader.read()?, reader.read()?),
            _ => Change::Chat(reader.read()?),
        };
        reader.end()?;
        Ok(Self { life, number, at_ms, change })
    }
}

impl Command {
    /// The lowest feature level of the log at which this command may be proposed.
    pub(super) fn feature_level(&self) -> u8 {
        match self {
            Self::Key { .. }
            | Self::Limits { .. }
            | Self::Register { .. }
            | Self::Unregister { .. }
            | Self::Post { .. }
            | Self::Refuse { .. }
            | Self::Read { .. }
            | Self::CreateGroup { .. }
            | Self::AddMember { .. }
            | Self::RemoveMember { .. }
            | Self::DeleteGroup { .. }
            | Self::Import { .. } => 0,
            Self::ChangePassword { .. } | Self::Vouch { .. } | Self::ImportPart { .. } | Self::Shard(_) => 1,
        }
    }

    /// An estimate of the encoded size in bytes.
    fn estimated_len(&self) -> usize {
        match self {
            Self::Post { timestamp, payload, .. } => timestamp.len() + payload.len(),
            Self::Shard(ShardCommand::Post(post)) => {
                post.name.len() + post.timestamp.len() + post.payload.len()
            }
            Self::Read { marks } => marks.len() * 12,
            Self::Import { messages, .. } => {
                messages.iter().map(|message| message.payload.len() + 64).sum::<usize>()
            }
            _ => 128,
        }
    }
}

/// The format version of records, their first byte.
const FORMAT: u8 = 2;
/// The first byte of a record that holds an [`AccessCommand`](super::AccessCommand).
const ACCESS_FORMAT: u8 = 3;
/// The first byte of a record that holds a [`MessageKey`](super::MessageKey) and a [`Command`].
const KEYED_FORMAT: u8 = 4;
/// The approximate size of a record without names and payloads.
const HEADER_BYTES_ESTIMATE: usize = 64;

#[cfg(test)]
mod tests {

    use ovid_agent::sorted::SortedSet;
    use proptest::prelude::*;

    use super::super::Sequence;
    use super::*;

    fn place() -> impl Strategy<Value = Place> {
        any::<(u64, u64)>().prop_map(|(conversation, sequence)| Place {
            conversation: ConversationId(conversation),
            sequence: Sequence(sequence),
        })
    }

    fn bytes() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..50).prop_map(Bytes::from)
    }

    fn imported() -> impl Strategy<Value = Imported> {
        (place(), any::<String>(), any::<Option<String>>(), any::<u64>(), any::<String>(), bytes()).prop_map(
            |(place, sender, group, time_ms, timestamp, payload)| Imported {
                place,
                sender,
                group,
                time_ms,
                timestamp,
                payload,
            },
        )
    }

    fn post() -> impl Strategy<Value = Command> {
        let client = any::<Option<([u8; 16], u64)>>();
        (any::<u64>(), any::<(bool, u64)>(), client, any::<String>(), bytes()).prop_map(
            |(from, (is_group, to), client, timestamp, payload)| Command::Post {
                from: UserId(from),
                to: if is_group { Target::Group(ConversationId(to)) } else { Target::User(UserId(to)) },
                client: client.map(|(client, number)| (ClientInstance(client), number)),
                timestamp,
                payload,
            },
        )
    }

    fn command() -> impl Strategy<Value = Command> {
        let small = any::<(u64, u64, u64, String, [u8; 16])>();
        let lists = (
            proptest::collection::vec((any::<u64>().prop_map(UserId), place()), 0..5),
            proptest::collection::vec(imported(), 0..3),
        );
        let other = (0..13, small, lists, any::<Option<String>>()).prop_map(
            |(which, (a, b, c, name, client), (marks, messages), email)| {
                let (group, by, user) = (ConversationId(a), UserId(b), UserId(c));
                match which {
                    0 => Command::Key { key: ClusterKey::new([client[0]; 32]) },
                    1 => Command::Limits { limits: Limits { unread_max: a, ..Limits::default() } },
                    2 => Command::Register { hash: name.clone(), name, email },
                    3 => Command::Unregister { user },
                    4 => Command::Refuse {
                        from: user,
                        client: ClientInstance(client),
                        number: a,
                        why: Refused::OutOfOrder { expected: b },
                    },
                    5 => Command::Read { marks },
                    6 => Command::CreateGroup { by, name },
                    7 => Command::AddMember { group, by, user },
                    8 => Command::RemoveMember { group, by, user },
                    9 => Command::DeleteGroup { group, by },
                    10 => Command::ChangePassword { user, was: name.clone(), hash: name },
                    11 => {
                        let cluster = Origin { tag: name.clone(), identity: Some(ClusterIdentity(client)) };
                        Command::Vouch { name, home: Home { cluster, user }, hash: email }
                    }
                    _ => {
                        let identity = (a % 2 == 0).then_some(ClusterIdentity(client));
                        Command::Import { from: Origin { tag: name, identity }, user, messages }
                    }
                }
            },
        );
        prop_oneof![post(), other]
    }

    proptest! {
        #[test]
        fn records_round_trip(life: u64, number: u64, at_ms: u64, command in command()) {
            let record = Record::new(life, number, at_ms, command);
            let bytes = record.encode();
            prop_assert_eq!(Record::decode(&bytes), Ok(record));
            prop_assert!(Record::decode(&bytes[..bytes.len() - 1]).is_err());
        }

        #[test]
        fn any_bytes_are_a_record_or_an_error(tag in 0..18_u8, bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let head = [&[FORMAT][..], &[0; 8], &[1, 2, tag]].concat();
            for bytes in [bytes.clone(), [head, bytes].concat()] {
                if let Ok(record) = Record::decode(&bytes) {
                    prop_assert_eq!(Record::decode(&record.encode()), Ok(record));
                }
            }
        }
    }

    /// An example of each command with its encoding, which must stay stable because logs store it.
    fn commands_with_their_bytes() -> Vec<(&'static str, Command)> {
        let (user, by, from, group) = (UserId(300), UserId(2), UserId(3), ConversationId(4));
        let (name, hash) = ("ab".to_owned(), "h".to_owned());
        let (client, payload) = (ClientInstance([0x11; 16]), Bytes::from_static(b"hi"));
        let place = Place { conversation: group, sequence: Sequence(5) };
        let cluster = Origin { tag: "w".into(), identity: Some(ClusterIdentity([0x22; 16])) };
        let imported = Imported {
            place,
            sender: "s".into(),
            group: Some("g".into()),
            time_ms: 6,
            timestamp: "t".into(),
            payload: payload.clone(),
        };
        let limits = Limits {
            payload_bytes_max: 1,
            unread_max: 2,
            history_max: 3,
            users_max: 4,
            conversations_max: 5,
            members_max: 6,
            clients_max: 7,
            open_bytes_max: 300,
        };
        let post =
            |to, client| Command::Post { from, to, client, timestamp: "t".into(), payload: payload.clone() };
        let refuse = |why| Command::Refuse { from, client, number: 7, why };
        let home = Home { cluster: cluster.clone(), user: by };
        vec![
            (
                "013333333333333333333333333333333333333333333333333333333333333333",
                Command::Key { key: ClusterKey::new([0x33; 32]) },
            ),
            (
                "020261620101650168",
                Command::Register { name: name.clone(), email: Some("e".into()), hash: hash.clone() },
            ),
            ("03ac02", Command::Unregister { user }),
            ("040300ac02000174026869", post(Target::User(user), None)),
            (
                "040301040111111111111111111111111111111111070174026869",
                post(Target::Group(group), Some((client, 7))),
            ),
            ("0501ac020405", Command::Read { marks: vec![(user, place)] }),
            ("0602026162", Command::CreateGroup { by, name: name.clone() }),
            ("070402ac02", Command::AddMember { group, by, user }),
            ("080402ac02", Command::RemoveMember { group, by, user }),
            ("090402", Command::DeleteGroup { group, by }),
            (
                "0a01770122222222222222222222222222222222ac020104050173010167060174026869",
                Command::Import { from: cluster, user, messages: vec![imported] },
            ),
            ("0b02030104050607ac02", Command::Limits { limits }),
            ("0c03111111111111111111111111111111110701", refuse(Refused::NameTaken)),
            ("0c03111111111111111111111111111111110702", refuse(Refused::BadName)),
            ("0c03111111111111111111111111111111110703", refuse(Refused::NoUser)),
            ("0c03111111111111111111111111111111110704", refuse(Refused::NoGroup)),
            ("0c03111111111111111111111111111111110705", refuse(Refused::Forbidden)),
            ("0c03111111111111111111111111111111110706", refuse(Refused::InboxFull)),
            ("0c03111111111111111111111111111111110707", refuse(Refused::TooMany)),
            ("0c03111111111111111111111111111111110708", refuse(Refused::TooLong)),
            ("0c03111111111111111111111111111111110709ac02", refuse(Refused::OutOfOrder { expected: 300 })),
            ("0c0311111111111111111111111111111111070a", refuse(Refused::Forgotten)),
            ("0c0311111111111111111111111111111111070b", refuse(Refused::Crowded)),
            ("0c0311111111111111111111111111111111070c", refuse(Refused::OtherPassword)),
            ("0dac0201680169", Command::ChangePassword { user, was: hash.clone(), hash: "i".into() }),
            (
                "100261620177012222222222222222222222222222222202010168",
                Command::Vouch { name, home, hash: Some(hash) },
            ),
        ]
    }

    #[test]
    fn the_bytes_of_records_stay_the_same() {
        let mut tags = SortedSet::new();
        for (hex, command) in commands_with_their_bytes() {
            let record = Record::new(0x0102, 3, 300, command);
            let bytes = Bytes::from(record.encode());
            tags.insert(bytes[12]);
            assert_eq!(format!("{bytes:x}"), format!("02000000000000010203ac02{hex}"), "{record:?}");
            assert_eq!(Record::decode(&bytes), Ok(record));
        }
        assert!(tags.into_iter().eq((1..=13).chain([16])), "every command is covered");
    }
}
