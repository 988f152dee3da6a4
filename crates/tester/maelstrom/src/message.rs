//! Maelstrom's message format: one JSON object per line, with the fields `src`, `dest` and `body`.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use thiserror::Error;

/// The body of a message.
pub type Body = Map<String, Value>;

/// The sender or recipient of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    /// `n3`
    Node(u32),
    /// `c3`
    Client(u32),
    Service(Service),
}

/// A service that the test harness provides to nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    LinKv,
    SeqKv,
    LwwKv,
    LinTso,
}

impl Service {
    const ALL: [Self; 4] = [Self::LinKv, Self::SeqKv, Self::LwwKv, Self::LinTso];

    fn name(self) -> &'static str {
        match self {
            Self::LinKv => "lin-kv",
            Self::SeqKv => "seq-kv",
            Self::LwwKv => "lww-kv",
            Self::LinTso => "lin-tso",
        }
    }
}

impl Party {
    pub fn is_client(self) -> bool {
        matches!(self, Self::Client(_))
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(number) => write!(f, "n{number}"),
            Self::Client(number) => write!(f, "c{number}"),
            Self::Service(service) => f.write_str(service.name()),
        }
    }
}

/// No node, client or service has this name.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error(
    "there is no {0:?}: valid names are nodes (n1, n2, ...), clients (c1, c2, ...) and the services \
     lin-kv, seq-kv, lww-kv and lin-tso"
)]
pub struct UnknownParty(String);

impl FromStr for Party {
    type Err = UnknownParty;

    fn from_str(name: &str) -> Result<Self, UnknownParty> {
        let unknown = || UnknownParty(name.to_owned());
        if let Some(&service) = Service::ALL.iter().find(|service| service.name() == name) {
            return Ok(Self::Service(service));
        }
        let number = name.get(1..).and_then(|digits| digits.parse().ok()).ok_or_else(unknown)?;
        let party = match name.as_bytes()[0] {
            b'n' => Self::Node(number),
            b'c' => Self::Client(number),
            _ => return Err(unknown()),
        };
        // Reject non-canonical spellings such as `n01` and `n+1`.
        if party.to_string() == name { Ok(party) } else { Err(unknown()) }
    }
}

/// A message in flight. The line is forwarded verbatim, so large numbers keep their precision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Unique within a run.
    pub id: u64,
    pub from: Party,
    pub to: Party,
    /// The body's `type`.
    pub kind: String,
    /// The encoded message, without the trailing newline.
    pub line: Vec<u8>,
}

impl Message {
    /// Creates a message that the test harness itself sends.
    pub fn new(id: u64, from: Party, to: Party, body: Body) -> Self {
        let kind = body.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
        let line = format!(r#"{{"src":"{from}","dest":"{to}","body":{}}}"#, Value::from(body)).into_bytes();
        Self { id, from, to, kind, line }
    }

    /// Parses the complete body. The result is empty if a field that [`read_head`] skips cannot be
    /// represented, such as the number `1e999`.
    pub fn body(&self) -> Body {
        serde_json::from_slice(&self.line).map_or_default(|envelope: Envelope<'_, Body>| envelope.body)
    }

    /// The raw text of the body, truncated for display in a trace.
    pub fn text(&self) -> String {
        // Search the line for the key `"body":`, which is much cheaper than parsing the line.
        // The fields before the body cannot cause a false match, because no sender or recipient has that text
        // in its name.
        let start = memchr::memmem::find(&self.line, BODY).map_or(0, |start| start + BODY.len());
        let body = self.line[start..].strip_suffix(b"}").unwrap_or(&self.line[start..]);
        if body.len() <= TEXT_BYTES_MAX {
            return String::from_utf8_lossy(body).trim_start().to_owned();
        }
        format!("{}…", String::from_utf8_lossy(&body[..TEXT_BYTES_MAX]).trim_start())
    }
}

/// The fields that are parsed from every line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    pub from: String,
    pub to: String,
    /// The body's `type`, or an empty string if it has none.
    pub kind: String,
    pub msg_id: Option<u64>,
}

/// Parses the header fields of a line from a node. The error explains why the line is invalid.
pub fn read_head(line: &[u8]) -> Result<Head, String> {
    let envelope: Envelope<'_, BodyHead> = serde_json::from_slice(line).map_err(|error| {
        let text = error.to_string();
        // Strip the error position, which is of little use within a single line.
        text.split(" at line 1").next().unwrap_or_default().to_owned()
    })?;
    Ok(Head {
        from: envelope.src.into_owned(),
        to: envelope.dest.into_owned(),
        kind: envelope.body.kind,
        msg_id: envelope.body.msg_id,
    })
}

#[derive(Deserialize)]
struct Envelope<'a, B> {
    #[serde(borrow)]
    src: Cow<'a, str>,
    #[serde(borrow)]
    dest: Cow<'a, str>,
    body: B,
}

/// As in Maelstrom, the body of a message between nodes needs no `type`, and if a field is repeated, the last
/// value wins. A derived `Deserialize` would reject both cases.
#[derive(Default)]
struct BodyHead {
    kind: String,
    msg_id: Option<u64>,
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "snake_case")]
enum BodyField {
    Type,
    MsgId,
    #[serde(other)]
    Other,
}

impl<'de> Deserialize<'de> for BodyHead {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for BodyHead {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some(field) = fields.next_key()? {
            match field {
                BodyField::Type => {
                    self.kind = match fields.next_value()? {
                        Value::String(kind) => kind,
                        other => other.to_string(),
                    };
                }
                BodyField::MsgId => self.msg_id = fields.next_value::<Value>()?.as_u64(),
                BodyField::Other => drop(fields.next_value::<IgnoredAny>()?),
            }
        }
        Ok(self)
    }
}

/// Converts a JSON object literal into a body.
pub fn body(value: Value) -> Body {
    match value {
        Value::Object(body) => body,
        _ => Body::new(),
    }
}

const BODY: &[u8] = br#""body":"#;
/// The maximum length of a message's text in a trace.
const TEXT_BYTES_MAX: usize = 500;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_are_read_as_they_are_written() {
        for name in ["n0", "n25", "c7", "lin-kv", "seq-kv", "lww-kv", "lin-tso"] {
            assert_eq!(name.parse::<Party>().expect("a name").to_string(), name);
        }
        for name in ["", "n", "n01", "n+1", "x1", "kv", "ñ1", "n99999999999"] {
            assert!(name.parse::<Party>().is_err(), "{name}");
        }
    }

    #[test]
    fn lines_with_huge_numbers_are_accepted() {
        let line =
            br#"{"src":"n1","dest":"n2","body":{"type":"x","id":340282366920938463463374607431768211455}}"#;
        let head = read_head(line).expect("a message");
        assert_eq!((head.from.as_str(), head.kind.as_str(), head.msg_id), ("n1", "x", None));
    }

    #[test]
    fn parse_errors_name_the_problem() {
        let parse_error = |line: &str| read_head(line.as_bytes()).expect_err("no message");
        assert_eq!(parse_error("hello"), "expected value");
        assert_eq!(parse_error(r#"{"src":"n1","body":{"type":"x"}}"#), "missing field `dest`");
        assert!(parse_error(r#"{"src":"n1","dest":"c2","body":["x"]}"#).ends_with("expected an object"));
        assert!(parse_error(r#"{"src":"n1","dest":2,"body":{"type":"x"}}"#).contains("invalid type"));
    }

    #[test]
    fn any_object_is_a_body() {
        for (body, kind) in [("{}", ""), (r#"{"type":3}"#, "3"), (r#"{"type":"a","type":"b"}"#, "b")] {
            let line = format!(r#"{{"id":1,"src":"n1","dest":"n2","body":{body}}}"#);
            assert_eq!(read_head(line.as_bytes()).expect(body).kind, kind);
        }
    }

    #[test]
    fn a_number_out_of_range_does_not_panic() {
        let line = br#"{"src":"n1","dest":"c1","body":{"type":"x","value":1e999}}"#.to_vec();
        let kind = read_head(&line).expect("the value is skipped").kind;
        assert!(Message { id: 0, from: Party::Node(1), to: Party::Client(1), kind, line }.body().is_empty());
    }

    #[test]
    fn harness_messages_round_trip() {
        let sent = body(json!({"type": "read", "msg_id": 4}));
        let message = Message::new(0, Party::Client(1), Party::Node(2), sent.clone());
        assert_eq!(message.body(), sent);
        assert_eq!(message.text(), r#"{"msg_id":4,"type":"read"}"#);
        assert_eq!(read_head(&message.line).expect("a message").msg_id, Some(4));
    }
}
