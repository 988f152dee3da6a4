//! The lines of a capture, as the engine and `master/ovid_master/trace/capture.py` write them.

use std::fmt::{self, Write as _};

use ovid_agent::sorted::SortedMap;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer};

pub(super) struct Capture {
    /// In time order.
    pub(super) records: Vec<Record>,
    /// When the run ended. Later records come from stopping the servers.
    pub(super) finish_ns: u64,
    names: SortedMap<i64, String>,
}

/// One line. The fields that its event does not have keep their defaults.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) event: Kind,
    /// A capture has microseconds. The nanoseconds number the records of one instant, so that sorting keeps
    /// an answer after the message that caused it, although no virtual time passes between them.
    #[serde(skip)]
    pub(super) at_ns: u64,
    #[serde(rename = "at")]
    at_seconds: f64,
    pub(super) unix_ns: u64,
    /// The line of the master's script.
    pub(super) line: Option<u64>,
    pub(super) server: Option<i64>,
    pub(super) from: i64,
    pub(super) to: i64,
    /// The number of a connection or of a datagram.
    #[serde(alias = "link")]
    pub(super) id: u64,
    pub(super) port: u16,
    pub(super) size: usize,
    /// A text, a payload in Base64, or the reason why a connection ended.
    #[serde(alias = "data", alias = "why", deserialize_with = "escaped_text")]
    pub(super) text: String,
    pub(super) stream: String,
    /// All blocked links, as sender and receiver.
    pub(super) pairs: Vec<(i64, i64)>,
    names: SortedMap<i64, String>,
}

#[derive(Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Origin,
    Start,
    Died,
    Fault,
    Sent,
    Heard,
    Command,
    Answer,
    Message,
    Problem,
    Stderr,
    Cut,
    Open,
    Write,
    Deliver,
    Close,
    Datagram,
    Arrive,
    Truncated,
    OutputTruncated,
    Finish,
    #[default]
    #[serde(other)]
    Other,
}

impl Capture {
    pub(super) fn parse(bytes: &[u8]) -> Self {
        let mut records: Vec<Record> =
            String::from_utf8_lossy(bytes).lines().filter_map(Record::parse).collect();
        let names = records.iter_mut().flat_map(|record| std::mem::take(&mut record.names)).collect();
        records.sort_by_key(|record| record.at_ns);
        for instant in records.chunk_by_mut(|one, next| one.at_ns == next.at_ns) {
            for (number, record) in (0..).zip(instant) {
                record.at_ns = record.at_ns.saturating_add(u64::min(number, 999));
            }
        }
        let finish = records.iter().find(|record| record.event == Kind::Finish).or(records.last());
        Self { finish_ns: finish.map_or(0, |record| record.at_ns), records, names }
    }

    /// When the run began, in nanoseconds since 1970.
    pub(super) fn origin_ns(&self) -> u64 {
        self.records.iter().find(|record| record.event == Kind::Origin).map_or(0, |record| record.unix_ns)
    }

    /// The name of a record's server.
    pub(super) fn server(&self, record: &Record) -> String {
        self.name(record.server.unwrap_or_default())
    }

    /// The text of a problem, with its server if it has one.
    pub(super) fn problem(&self, record: &Record) -> String {
        let subject = record.server.map(|server| format!("server {}: ", self.name(server)));
        format!("problem: {}{}", subject.unwrap_or_default(), record.text)
    }

    /// The name that the event `names` gives to a host, or else its number.
    pub(super) fn name(&self, host: i64) -> String {
        self.names.get(&host).cloned().unwrap_or_else(|| host.to_string())
    }
}

impl Record {
    /// `None` if the line's writer was killed in the middle of it.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
    fn parse(line: &str) -> Option<Self> {
        let record: Self = serde_json::from_str(line).ok()?;
        Some(Self { at_ns: ((record.at_seconds * 1e6).round() as u64).saturating_mul(1000), ..record })
    }
}

/// The master writes a byte that is not UTF-8 as a lone surrogate (PEP 383), which only a byte string can
/// hold. The result shows such a byte as `\xff`.
fn escaped_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    struct Text;

    impl Visitor<'_> for Text {
        type Value = String;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string")
        }

        fn visit_bytes<E>(self, mut bytes: &[u8]) -> Result<String, E> {
            let mut text = String::new();
            while let Some(chunk) = bytes.utf8_chunks().next() {
                text += chunk.valid();
                // The line is UTF-8, so anything else is the three bytes of a surrogate.
                let [_, high, low, ref rest @ ..] = bytes[chunk.valid().len()..] else { break };
                _ = write!(text, "\\x{:02x}", high << 6 | low & 0x3f);
                bytes = rest;
            }
            Ok(text)
        }
    }

    deserializer.deserialize_bytes(Text)
}
