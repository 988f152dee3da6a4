//! The wire formats that servers use with each other and with clients. This module encodes lines and frames,
//! and splits byte streams into them. It uses no sockets.
//!
//! The links of the chatroom lab carry two kinds of newline-terminated UTF-8 lines: the heartbeat
//! `ping <sender>`, and the message `msg <sender> <contents>`. The first line on a link identifies the peer.
//!
//! Boxes exchange frames with a text header ([`frame`]). The nodes of an overlay exchange length-prefixed
//! frames ([`LengthCutter`]). To talk to `gen_hypar`, an Erlang implementation of the overlay, they use its
//! format instead ([`HyparFrame`]).

#![expect(missing_docs, reason = "not in the supported interface")]

mod frames;
mod hypar;
mod lengths;
mod lines;
mod messages;
mod numbers;
mod streams;

use bytes::Bytes;
use thiserror::Error;

pub use self::frames::{Frame, FrameCutter, FrameError, box_of_first_line, box_ping_line, frame};
pub use self::hypar::{HYPAR_OPENER, HyparCutter, HyparError, HyparFrame};
pub use self::lengths::{FrameTooLong, LengthCutter, LengthFrames, length_frame};
pub use self::lines::{Cut, LineCutter};
pub use self::messages::{Messages, note_bad_line};
pub use self::numbers::{NUMBER_BYTES_MAX, NumberError, put_number, take_number};
pub use self::streams::{Framing, Pieces, StreamCutter, StreamLines};
use crate::grid::ServerId;

/// One line of a link, without its newline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerLine<'a> {
    /// `ping <sender>`: a heartbeat.
    Ping { sender: ServerId },
    /// `msg <sender> <contents>`: a chat message, which the receiver adds to its message log.
    Msg {
        sender: ServerId,
        /// The rest of the line, with its spaces preserved.
        contents: &'a str,
    },
}

/// Why a line from a peer could not be read. The line is dropped; the peer is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum LineError {
    /// The line is a TLS record.
    #[error("the peer uses TLS, but links are not encrypted here")]
    Encrypted,
    /// The line is not valid UTF-8.
    #[error("not UTF-8")]
    NotUtf8,
    /// The line begins with neither `ping` nor `msg`.
    #[error("neither ping nor msg")]
    UnknownVerb,
    /// The word after the verb is not a server's number.
    #[error("sender is not a number")]
    BadSender,
}

impl<'a> PeerLine<'a> {
    /// Parses one line, given without its newline.
    pub fn parse(line: &'a [u8]) -> Result<Self, LineError> {
        let line = std::str::from_utf8(line).map_err(|_| LineError::NotUtf8)?;
        let (verb, rest) = line.split_once(' ').ok_or(LineError::UnknownVerb)?;
        match verb {
            "ping" => Ok(Self::Ping { sender: parse_id(rest.trim_end())? }),
            "msg" => {
                let (sender, contents) = rest.split_once(' ').unwrap_or((rest, ""));
                Ok(Self::Msg { sender: parse_id(sender)?, contents })
            }
            _ => Err(LineError::UnknownVerb),
        }
    }

    /// Returns the sender ID that the line states, without verifying it.
    pub fn sender(&self) -> ServerId {
        match self {
            Self::Ping { sender } | Self::Msg { sender, .. } => *sender,
        }
    }
}

fn parse_id(word: &str) -> Result<ServerId, LineError> {
    // `u16::from_str` would accept a leading plus sign, which no server writes.
    if word.starts_with('+') {
        return Err(LineError::BadSender);
    }
    word.parse().map(ServerId).map_err(|_| LineError::BadSender)
}

/// Returns the heartbeat line of `sender`, including its newline.
pub fn ping_line(sender: ServerId) -> Bytes {
    Bytes::from(format!("ping {sender}\n"))
}

/// Returns the prefix of each message line from `sender`: `msg <sender> `.
pub fn msg_prefix(sender: ServerId) -> Vec<u8> {
    format!("msg {sender} ").into_bytes()
}

/// Whether `bytes` is valid UTF-8. Nearly all data is ASCII, so the much faster ASCII check comes first.
pub fn is_utf8(bytes: &[u8]) -> bool {
    bytes.is_ascii() || std::str::from_utf8(bytes).is_ok()
}

/// Whether a connection starts with a TLS record header: a content type, followed by major version 3. Our own
/// lines and frames never start like this.
pub fn is_tls(front: &[u8]) -> bool {
    matches!(front, [0x14..=0x17, 3, ..])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_message_round_trips(sender in 0u16..7000, contents in "[^\n]*") {
            let mut line = msg_prefix(ServerId(sender));
            line.extend_from_slice(contents.as_bytes());
            let read = PeerLine::parse(&line);
            prop_assert_eq!(read, Ok(PeerLine::Msg { sender: ServerId(sender), contents: &contents }));
        }

        #[test]
        fn a_ping_round_trips(sender in 0u16..7000) {
            let line = ping_line(ServerId(sender));
            let read = PeerLine::parse(line.strip_suffix(b"\n").expect("ends in a newline"));
            prop_assert_eq!(read, Ok(PeerLine::Ping { sender: ServerId(sender) }));
        }

        #[test]
        fn any_bytes_are_parsed_without_a_panic(line in proptest::collection::vec(any::<u8>(), 0..200)) {
            let utf8 = std::str::from_utf8(&line).is_ok();
            prop_assert_eq!(is_utf8(&line), utf8);
            prop_assert_eq!(PeerLine::parse(&line) == Err(LineError::NotUtf8), !utf8);
        }
    }

    #[test]
    fn invalid_lines_are_distinguished() {
        assert_eq!(PeerLine::parse(b""), Err(LineError::UnknownVerb));
        assert_eq!(PeerLine::parse(b"pong 1"), Err(LineError::UnknownVerb));
        assert_eq!(PeerLine::parse(b"ping x"), Err(LineError::BadSender));
        assert_eq!(PeerLine::parse(b"ping +1"), Err(LineError::BadSender));
        assert_eq!(PeerLine::parse(b"ping 70000"), Err(LineError::BadSender));
        assert_eq!(PeerLine::parse(b"msg -1 hello"), Err(LineError::BadSender));
        assert_eq!(PeerLine::parse(b"msg 1 \xff"), Err(LineError::NotUtf8));
    }

    #[test]
    fn a_message_may_be_empty() {
        let empty = PeerLine::Msg { sender: ServerId(4), contents: "" };
        assert_eq!(PeerLine::parse(b"msg 4 "), Ok(empty));
        assert_eq!(PeerLine::parse(b"msg 4"), Ok(empty));
    }
}
