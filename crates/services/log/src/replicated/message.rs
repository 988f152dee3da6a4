//! The messages between the servers of a replicated service.

use ovid_agent::{Port, Wire, WireError};

use super::MemberId;

/// A message of the log or of the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicatedMessage<L, S> {
    /// The handshake, which identifies the sender.
    Hello {
        name: String,
        /// The sender's incarnation, which changes on every start.
        life: u64,
        /// Whether this is a reply to another `Hello`. Replies are not answered.
        answer: bool,
    },
    /// A message for the log.
    Log { from: MemberId, message: L },
    /// A message for the service.
    Service(S),
}

impl<L, S> ReplicatedMessage<L, S> {
    /// The response to the `Hello` of a member that supports more than the sender's feature `level`. It is a
    /// `Hello` with a reserved `life`, and has its own tag on the wire, which keeps older versions from
    /// taking it for a handshake.
    pub(super) fn schema(level: u8, schema: String) -> Self {
        Self::Hello { name: schema, life: SCHEMA_LIFE | u64::from(level), answer: true }
    }
}

/// Whether a `Hello` with this `life` carries a schema, whose level is then the lowest byte.
pub(super) fn is_schema(life: u64) -> bool {
    life & !0xff == SCHEMA_LIFE
}

impl<L: Wire, S: Wire> Wire for ReplicatedMessage<L, S> {
    /// The log's messages start with a tag byte, but the service's messages are encoded by the service and
    /// have no tag. The receiver tells the two kinds apart by the port that they arrive on.
    fn encode(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Hello { name: schema, life, .. } if is_schema(*life) => {
                bytes.push(SCHEMA);
                bytes.extend_from_slice(&(life & 0xff).to_le_bytes());
                bytes.extend_from_slice(schema.as_bytes());
            }
            Self::Hello { name, life, answer } => {
                bytes.push(if *answer { ANSWER } else { HELLO });
                bytes.extend_from_slice(&life.to_le_bytes());
                bytes.extend_from_slice(name.as_bytes());
            }
            Self::Log { from, message } => {
                bytes.push(LOG);
                bytes.extend_from_slice(&from.0.to_le_bytes());
                message.encode(bytes);
            }
            Self::Service(message) => message.encode(bytes),
        }
    }

    fn decode(port: Port, bytes: &[u8]) -> Result<Self, WireError> {
        if port != Port::LOG {
            return S::decode(port, bytes).map(Self::Service);
        }
        let too_short = || WireError::new("truncated log message");
        let (tag, rest) = bytes.split_first().ok_or_else(too_short)?;
        let (number, rest) = rest.split_first_chunk().ok_or_else(too_short)?;
        let number = u64::from_le_bytes(*number);
        match *tag {
            HELLO | ANSWER => {
                let name =
                    std::str::from_utf8(rest).map_err(|_| WireError::new("the member name is not UTF-8"))?;
                Ok(Self::Hello { name: name.to_owned(), life: number, answer: *tag == ANSWER })
            }
            SCHEMA => Ok(Self::schema(number.to_le_bytes()[0], String::from_utf8_lossy(rest).into_owned())),
            LOG => Ok(Self::Log { from: MemberId(number), message: L::decode(port, rest)? }),
            other => Err(WireError::new(format!("unknown log message tag: {other}"))),
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::Hello { life, .. } if is_schema(*life) => "schema",
            Self::Hello { .. } => "hello",
            Self::Log { message, .. } => message.kind(),
            Self::Service(message) => message.kind(),
        }
    }
}

const HELLO: u8 = 0;
const ANSWER: u8 = 1;
const LOG: u8 = 2;
const SCHEMA: u8 = 3;
const SCHEMA_LIFE: u64 = u64::from_be_bytes(*b"@schema\0");

#[cfg(test)]
mod tests {
    use ovid_agent::Text;
    use proptest::prelude::*;

    use super::*;

    type Message = ReplicatedMessage<Text, Text>;

    proptest! {
        #[test]
        fn messages_round_trip(name: String, life: u64, answer: bool, port in 0..u16::MAX) {
            let from = MemberId(life);
            let messages = [
                (Port::LOG, Message::Hello { name: name.clone(), life, answer }),
                (Port::LOG, Message::schema(answer.into(), name.clone())),
                (Port::LOG, Message::Log { from, message: Text(name.clone()) }),
                (Port(port), Message::Service(Text(name.clone()))),
            ];
            for (port, message) in messages {
                let mut bytes = Vec::new();
                message.encode(&mut bytes);
                prop_assert_eq!(Message::decode(port, &bytes), Ok(message));
            }
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>) {
            let _ = Message::decode(Port::LOG, &bytes);
            prop_assert_eq!(Message::decode(Port(1), &bytes).is_ok(), std::str::from_utf8(&bytes).is_ok());
        }
    }
}
