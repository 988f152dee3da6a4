//! gossiperl's messages: Thrift structs, each wrapped in an envelope that names its type.
//!
//! An envelope whose type is not one of the protocol's own is an application message that a client has
//! published. It is forwarded byte for byte.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::thrift::{self, Kind, Malformed, Reader, Value};

/// Defines structs with their Thrift encoding.
macro_rules! structs {
    ($($(#[$about:meta])* $name:ident { $($(#[$note:meta])* $id:literal $field:ident: $type:ty,)* })*) => {$(
        $(#[$about])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub(crate) struct $name {
            $($(#[$note])* pub $field: $type,)*
        }

        impl Value for $name {
            const KIND: Kind = Kind::Struct;

            fn write(&self, to: &mut Vec<u8>) {
                $(thrift::write_field(to, $id, &self.$field);)*
                thrift::write_end(to);
            }

            fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
                $(let mut $field = None;)*
                while let Some((kind, id)) = from.field()? {
                    match id {
                        $($id if kind == <$type>::KIND => $field = Some(<$type>::read(from)?),)*
                        _ => from.skip(kind)?,
                    }
                }
                Ok(Self { $($field: $field.ok_or(Malformed::Missing(stringify!($field)))?,)* })
            }
        }
    )*};
}

/// Defines [`Message`] from the structs and their type names.
macro_rules! messages {
    ($($name:ident $kind:literal,)*) => {
        /// The contents of an envelope.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) enum Message {
            $($name($name),)*
            /// An application message: one whose type is not reserved for the protocol.
            Published(Published),
        }

        $(impl From<$name> for Message {
            fn from(message: $name) -> Self {
                Self::$name(message)
            }
        })*

        /// The types reserved for the protocol.
        pub(crate) const KINDS: &[&str] = &[$($kind,)*];

        impl Message {
            /// The type name in the envelope.
            pub(crate) fn kind(&self) -> &str {
                match self {
                    $(Self::$name(_) => $kind,)*
                    Self::Published(published) => &published.kind,
                }
            }

            /// Encodes the struct for the envelope. Empty for a published message, which already has an
            /// envelope.
            fn payload(&self) -> Vec<u8> {
                let mut payload = Vec::new();
                match self {
                    $(Self::$name(message) => message.write(&mut payload),)*
                    Self::Published(_) => {}
                }
                payload
            }

            /// Decodes an envelope's payload. Returns `None` if `kind` is not a protocol type.
            fn of(kind: &str, payload: &str) -> Result<Option<Self>, Malformed> {
                match kind {
                    $($kind => $name::read(&mut Reader::new(&from_base64(payload)?)).map(|it| Some(it.into())),)*
                    _ => Ok(None),
                }
            }
        }
    };
}

structs! {
    /// The outer struct of every datagram.
    Envelope {
        1 kind: String,
        /// The inner struct, in base64.
        2 payload: String,
        3 id: String,
    }

    /// A heartbeat, which the receiver answers with a [`DigestAck`].
    Digest {
        1 name: String,
        2 port: i32,
        3 heartbeat: i64,
        4 id: String,
        5 secret: String,
    }

    /// The reply to a `Digest`. It lists the members that the sender has heard from.
    DigestAck {
        1 name: String,
        2 heartbeat: i64,
        3 reply_id: String,
        4 membership: Vec<DigestMember>,
    }

    DigestMember {
        1 name: String,
        2 ip: String,
        3 port: i32,
        /// The time at which the member was last heard from, on the clock of the daemon that heard it.
        4 heartbeat: i64,
    }

    /// The subscriptions that the sender knows of. If there are any, this message follows a [`DigestAck`].
    DigestSubscriptions {
        1 name: String,
        2 heartbeat: i64,
        3 reply_id: String,
        4 subscriptions: Vec<DigestSubscription>,
    }

    DigestSubscription {
        1 event_type: String,
        2 member_name: String,
        /// The subscriber's daemon.
        3 origin: String,
        4 heartbeat: i64,
    }

    DigestSubscribe {
        1 name: String,
        2 heartbeat: i64,
        3 id: String,
        4 event_types: Vec<String>,
        5 secret: String,
    }

    DigestUnsubscribe {
        1 name: String,
        2 heartbeat: i64,
        3 id: String,
        4 event_types: Vec<String>,
        5 secret: String,
    }

    DigestSubscribeAck {
        1 heartbeat: i64,
        2 reply_id: String,
        3 event_types: Vec<String>,
    }

    DigestUnsubscribeAck {
        1 heartbeat: i64,
        2 reply_id: String,
        3 event_types: Vec<String>,
    }

    /// A membership event about the member `event_object`.
    DigestEvent {
        1 event_type: String,
        2 event_object: String,
        3 heartbeat: i64,
    }

    /// Acknowledges a published message.
    DigestForwardedAck {
        1 name: String,
        /// The id of the acknowledged envelope.
        2 reply_id: String,
        3 secret: String,
    }

    DigestExit {
        1 name: String,
        2 heartbeat: i64,
        3 secret: String,
    }

    DigestError {
        1 name: String,
        2 heartbeat: i64,
        3 error_code: i32,
        4 error_entity: String,
        5 error_entity_name: String,
        6 error_message: String,
        7 reply_id: String,
    }
}

messages! {
    Digest "digest",
    DigestAck "digestAck",
    DigestSubscriptions "digestSubscriptions",
    DigestSubscribe "digestSubscribe",
    DigestUnsubscribe "digestUnsubscribe",
    DigestSubscribeAck "digestSubscribeAck",
    DigestUnsubscribeAck "digestUnsubscribeAck",
    DigestEvent "digestEvent",
    DigestForwardedAck "digestForwardedAck",
    DigestExit "digestExit",
    DigestError "digestError",
}

/// An application message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Published {
    /// The type that clients subscribe to.
    pub kind: String,
    /// The id that acknowledgements refer to.
    pub id: String,
    /// The encoded envelope.
    pub envelope: Bytes,
}

impl Published {
    /// Creates a message whose payload is an encoded struct.
    pub(crate) fn new(kind: &str, payload: &[u8], id: String) -> Self {
        let envelope = Envelope { kind: kind.to_owned(), payload: STANDARD.encode(payload), id };
        let mut bytes = Vec::new();
        envelope.write(&mut bytes);
        Self { kind: envelope.kind, id: envelope.id, envelope: bytes.into() }
    }

    /// Creates a message whose payload is a struct with `content` as field 1.
    pub(crate) fn of_bytes(kind: &str, content: &[u8], id: String) -> Self {
        let mut payload = Vec::new();
        thrift::write_header(&mut payload, Kind::String, 1);
        payload.extend_from_slice(&u32::try_from(content.len()).unwrap_or(u32::MAX).to_be_bytes());
        payload.extend_from_slice(content);
        thrift::write_end(&mut payload);
        Self::new(kind, &payload, id)
    }

    /// The message's first string field, or an empty value if there is none. It is displayed instead of the
    /// whole message, because only the applications know its schema.
    pub(crate) fn first_text(&self) -> Bytes {
        let payload =
            Envelope::read(&mut Reader::new(&self.envelope)).and_then(|it| from_base64(&it.payload));
        let text = payload.and_then(|payload| {
            let mut reader = Reader::new(&payload);
            while let Some((kind, _)) = reader.field()? {
                if kind == Kind::String {
                    return reader.bytes().map(Bytes::copy_from_slice);
                }
                reader.skip(kind)?;
            }
            Ok(Bytes::new())
        });
        text.unwrap_or_default()
    }

    /// Decodes an envelope received from another member. Returns `None` if it is not an application message.
    pub(crate) fn of_envelope(bytes: &Bytes) -> Option<Self> {
        match decode(bytes) {
            Ok((Message::Published(published), length)) if length == bytes.len() => Some(published),
            _ => None,
        }
    }
}

/// Encodes a message in an envelope.
pub(crate) fn encode(message: &Message, id: &str) -> Vec<u8> {
    if let Message::Published(published) = message {
        return published.envelope.to_vec();
    }
    let payload = STANDARD.encode(message.payload());
    let mut bytes = Vec::with_capacity(payload.len() + 128);
    Envelope { kind: message.kind().to_owned(), payload, id: id.to_owned() }.write(&mut bytes);
    bytes
}

/// Decodes the envelope at the start of `bytes`. Also returns the envelope's length, so that the caller can
/// tell it from the padding that follows.
pub(crate) fn decode(bytes: &[u8]) -> Result<(Message, usize), Malformed> {
    let mut reader = Reader::new(bytes);
    let Envelope { kind, payload, id } = Envelope::read(&mut reader)?;
    let length = bytes.len() - reader.left();
    let message = Message::of(&kind, &payload)?.unwrap_or_else(|| {
        let envelope = Bytes::copy_from_slice(&bytes[..length]);
        Message::Published(Published { kind, id, envelope })
    });
    Ok((message, length))
}

/// Decodes base64, ignoring the line breaks that some clients insert.
fn from_base64(text: &str) -> Result<Vec<u8>, Malformed> {
    let decoded = STANDARD.decode(text).or_else(|_| {
        let joined: String = text.split_ascii_whitespace().collect();
        STANDARD.decode(joined)
    });
    decoded.map_err(|_| Malformed::Base64)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_digest_is_encoded_as_the_thrift_library_encodes_it() {
        let digest = Digest {
            name: "a".to_owned(),
            port: 6666,
            heartbeat: 1_700_000_000,
            id: "i".to_owned(),
            secret: "s".to_owned(),
        };
        let mut bytes = Vec::new();
        digest.write(&mut bytes);
        // Generated with Thrift's Python library.
        let expected = [
            11, 0, 1, 0, 0, 0, 1, 97, 8, 0, 2, 0, 0, 26, 10, 10, 0, 3, 0, 0, 0, 0, 101, 83, 241, 0, 11, 0, 4,
            0, 0, 0, 1, 105, 11, 0, 5, 0, 0, 0, 1, 115, 0,
        ];
        assert_eq!(bytes, expected);
        assert_eq!(Digest::read(&mut Reader::new(&expected)), Ok(digest));
    }

    #[test]
    fn a_message_of_an_unknown_type_keeps_its_bytes() {
        let published = Published::of_bytes("deployed", b"v42", "7".to_owned());
        let mut padded = published.envelope.to_vec();
        padded.extend_from_slice(&[0; 9]);
        let (read, length) = decode(&padded).unwrap();
        assert_eq!((read, length), (Message::Published(published.clone()), published.envelope.len()));
        assert_eq!(encode(&Message::Published(published.clone()), "other"), published.envelope);
        assert_eq!(published.first_text(), "v42");
        assert_eq!(Published::of_envelope(&published.envelope), Some(published));
        assert_eq!(Published::of_envelope(&padded.into()), None);
    }

    #[test]
    fn a_message_without_one_of_its_fields_is_refused() {
        let mut payload = Vec::new();
        thrift::write_field(&mut payload, 1, &"a".to_owned());
        thrift::write_end(&mut payload);
        let envelope = Published::new("digestExit", &payload, "1".to_owned()).envelope;
        assert_eq!(decode(&envelope), Err(Malformed::Missing("heartbeat")));
    }

    #[test]
    fn base64_in_several_lines_is_read() {
        let exit = DigestExit { name: "x".repeat(90), heartbeat: 1, secret: "s".to_owned() };
        let mut payload = Vec::new();
        exit.write(&mut payload);
        let mut text = STANDARD.encode(&payload);
        text.insert_str(76, "\r\n");
        let mut bytes = Vec::new();
        Envelope { kind: "digestExit".to_owned(), payload: text, id: "1".to_owned() }.write(&mut bytes);
        assert_eq!(decode(&bytes).map(|(message, _)| message), Ok(exit.into()));
    }

    proptest! {
        #[test]
        fn messages_round_trip(
            name: String,
            ips in prop::collection::vec(any::<String>(), 0..4),
            port: i32,
            heartbeat: i64,
        ) {
            let member = |ip: &String| DigestMember { name: name.clone(), ip: ip.clone(), port, heartbeat };
            let membership = ips.iter().map(member).collect();
            let ack: Message = DigestAck { name: name.clone(), heartbeat, reply_id: name.clone(), membership }.into();
            let bytes = encode(&ack, "id");
            prop_assert_eq!(decode(&bytes), Ok((ack, bytes.len())));
        }

        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes: Vec<u8>, kind in 0..KINDS.len()) {
            let _ = decode(&bytes);
            let _ = decode(&Published::new(KINDS[kind], &bytes, String::new()).envelope);
        }
    }
}
