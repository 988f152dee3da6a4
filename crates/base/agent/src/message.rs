//! Encoding and decoding of agents' messages.

use std::fmt::Debug;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use super::Port;

/// Why some bytes could not be decoded as a message. The message is dropped; the sender is at fault.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct WireError(pub String);

impl WireError {
    /// An error with the description `what`.
    pub fn new(what: impl Into<String>) -> Self {
        Self(what.into())
    }
}

/// A message that can be sent between processes. The easiest way to get this trait is to implement
/// [`JsonMessage`], which encodes messages as JSON.
pub trait Wire: Clone + Debug {
    /// Appends the message to `bytes`.
    fn encode(&self, bytes: &mut Vec<u8>);

    /// Decodes a message that arrived on `port`. This must not panic on any input.
    fn decode(port: Port, bytes: &[u8]) -> Result<Self, WireError>;

    /// Returns a one-word name for this kind of message. Traces can be filtered by it.
    fn kind(&self) -> &'static str {
        "message"
    }

    /// Like [`Self::decode`], but lets a message that retains its bytes share them instead of copying.
    fn decode_shared(port: Port, bytes: Bytes) -> Result<Self, WireError> {
        Self::decode(port, &bytes)
    }

    /// Like [`Self::encode`], but lets a message that already holds its bytes return them without copying.
    fn encode_shared(self) -> Bytes {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        Bytes::from(bytes)
    }
}

/// A message that is encoded as JSON. It is readable on the wire and needs no encoding code.
pub trait JsonMessage: Clone + Debug + Serialize + DeserializeOwned {
    /// Returns a one-word name for this kind of message. Traces can be filtered by it.
    fn kind(&self) -> &'static str {
        "message"
    }
}

impl<M: JsonMessage> Wire for M {
    fn encode(&self, bytes: &mut Vec<u8>) {
        // Serialization fails only for a map with non-string keys, which is a programming error.
        serde_json::to_writer(bytes, self).expect("a message that can be written as JSON");
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        serde_json::from_slice(bytes).map_err(|error| WireError::new(error.to_string()))
    }

    fn kind(&self) -> &'static str {
        JsonMessage::kind(self)
    }
}

/// The message type of an agent that neither sends nor receives messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoMessage {}

impl Wire for NoMessage {
    fn encode(&self, _: &mut Vec<u8>) {
        match *self {}
    }

    fn decode(_: Port, _: &[u8]) -> Result<Self, WireError> {
        Err(WireError::new("this agent takes no messages"))
    }
}

/// A line of plain text, the message type that terminals and agents exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text(pub String);

impl Wire for Text {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self.0.as_bytes());
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        let text = std::str::from_utf8(bytes).map_err(|_| WireError::new("not UTF-8"))?;
        Ok(Self(text.to_owned()))
    }

    fn kind(&self) -> &'static str {
        "text"
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::Deserialize;

    use super::*;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Greeting {
        Hello { name: String },
        Bye,
    }

    impl JsonMessage for Greeting {}

    proptest! {
        #[test]
        fn messages_round_trip(text: String) {
            let mut bytes = Vec::new();
            Text(text.clone()).encode(&mut bytes);
            prop_assert_eq!(Text::decode(Port(1), &bytes), Ok(Text(text.clone())));
            for greeting in [Greeting::Hello { name: text.clone() }, Greeting::Bye] {
                let mut bytes = Vec::new();
                greeting.encode(&mut bytes);
                prop_assert_eq!(Greeting::decode(Port(1), &bytes), Ok(greeting));
            }
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>) {
            let _ = Greeting::decode(Port(1), &bytes);
            prop_assert_eq!(Text::decode(Port(1), &bytes).is_ok(), std::str::from_utf8(&bytes).is_ok());
        }
    }
}
