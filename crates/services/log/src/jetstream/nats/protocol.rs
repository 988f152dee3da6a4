//! Parses what a server sends in the NATS client protocol: control lines, some of which are followed by a
//! payload.

use bytes::{Buf, Bytes, BytesMut};
use ovid_agent::WireError;
use serde_json::Value;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Info(Value),
    Message(NatsMessage),
    Ping,
    Pong,
    Ok,
    Error(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NatsMessage {
    pub(super) subject: String,
    pub(in crate::jetstream) subscription: u64,
    pub(super) reply: Option<String>,
    /// The status line and headers. Empty if the message has none.
    head: String,
    pub payload: Bytes,
}

impl NatsMessage {
    /// The status code, if the server itself generated this message.
    pub(super) fn status(&self) -> Option<u16> {
        self.head.lines().next()?.split_whitespace().nth(1)?.parse().ok()
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }
}

/// Removes and returns the first operation in `buffer`, or returns `None` if it is incomplete.
pub fn take(buffer: &mut BytesMut) -> Result<Option<Operation>, WireError> {
    let invalid = || WireError::new("it does not speak the NATS protocol");
    let Some(end) = memchr::memchr(b'\n', buffer) else {
        return if buffer.len() > LINE_BYTES_MAX { Err(invalid()) } else { Ok(None) };
    };
    let line = String::from_utf8_lossy(&buffer[..end]);
    let (verb, rest) = line.trim_end().split_once(' ').unwrap_or((line.trim_end(), ""));
    let operation = match verb {
        "INFO" => Operation::Info(serde_json::from_str(rest).map_err(|_| invalid())?),
        "PING" => Operation::Ping,
        "PONG" => Operation::Pong,
        "+OK" => Operation::Ok,
        "-ERR" => Operation::Error(rest.trim_matches('\'').to_owned()),
        "MSG" | "HMSG" => {
            let (mut message, head_bytes, bytes) =
                parse_message_line(rest, verb == "HMSG").ok_or_else(invalid)?;
            match buffer.get(end + 1 + bytes..end + 3 + bytes) {
                None => return Ok(None),
                Some(b"\r\n") => buffer.advance(end + 1),
                Some(_) => return Err(invalid()),
            }
            message.head = String::from_utf8_lossy(&buffer[..head_bytes]).into_owned();
            message.payload = buffer.split_to(bytes + 2).freeze().slice(head_bytes..bytes);
            return Ok(Some(Operation::Message(message)));
        }
        _ => return Err(invalid()),
    };
    buffer.advance(end + 1);
    Ok(Some(operation))
}

/// Parses `<subject> <sid> [reply-to] [header bytes] <total bytes>`.
fn parse_message_line(text: &str, has_head: bool) -> Option<(NatsMessage, usize, usize)> {
    let mut words = text.split_ascii_whitespace();
    let (subject, subscription) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
    let bytes = words.next_back()?.parse().ok()?;
    let head_bytes = if has_head { words.next_back()?.parse().ok()? } else { 0 };
    let reply = words.next().map(str::to_owned);
    let message = NatsMessage { subject, subscription, reply, head: String::new(), payload: Bytes::new() };
    (head_bytes <= bytes && bytes <= PAYLOAD_BYTES_MAX).then_some((message, head_bytes, bytes))
}

const LINE_BYTES_MAX: usize = 1024 * 1024;
const PAYLOAD_BYTES_MAX: usize = 64 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parsing_does_not_depend_on_how_the_bytes_are_split() {
        let bytes = b"INFO {} \r\nMSG a 7 b 3\r\n\r\nx\r\nHMSG c 1  22 22\r\nNATS/1.0 100\r\nN: 5\r\n\r\n\r\n-ERR 'no'\r\n";
        for size in 1..=bytes.len() {
            let (mut buffer, mut all) = (BytesMut::new(), Vec::new());
            for piece in bytes.chunks(size) {
                buffer.extend_from_slice(piece);
                all.extend(std::iter::from_fn(|| take(&mut buffer).unwrap()));
            }
            let [
                Operation::Info(_),
                Operation::Message(one),
                Operation::Message(two),
                Operation::Error(error),
            ] = &all[..]
            else {
                panic!("{all:?}")
            };
            assert_eq!(
                (one.subscription, one.reply.as_deref(), &one.payload[..]),
                (7, Some("b"), &b"\r\nx"[..])
            );
            assert_eq!(
                (two.status(), two.header("N"), &two.reply, error.as_str()),
                (Some(100), Some("5"), &None, "no")
            );
        }
    }

    proptest! {
        #[test]
        fn input_is_consumed_only_when_an_operation_is_parsed(text in "H?MSG a 1( [0-9]| [0-9]{20}){0,3}\r\n[a\r\n]{0,12}") {
            let mut buffer = BytesMut::from(text.as_str());
            let is_taken = matches!(take(&mut buffer), Ok(Some(_)));
            prop_assert_eq!(is_taken, buffer.len() < text.len());
        }
    }
}
