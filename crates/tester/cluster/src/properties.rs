//! The properties of a test, which programs state in the records of Antithesis's SDKs. ovid adds those that
//! show whether the test's commands have done anything.
//!
//! One record can refute a property at once. That a property never held is only known after all seeds.

use ovid_agent::sorted::SortedMap;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Whether each property has held in one run, by kind and name. `None` if the run has not shown that.
pub type Properties = SortedMap<Kind, SortedMap<String, Option<bool>>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Always,
    AlwaysOrUnreachable,
    Sometimes,
    Reachable,
    Unreachable,
    /// A command of the test always passes.
    Command,
    /// The same, for one that runs after the faults.
    Check,
}

/// A property in all seeds.
#[derive(Serialize)]
pub struct Total {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: Kind,
    /// The numbers of seeds.
    pub held: usize,
    pub failed: usize,
}

/// Splits what one process writes into records. They may arrive in pieces, and need not end with a newline.
#[derive(Default)]
pub(crate) struct Reader(Vec<u8>);

pub(crate) enum Record {
    Assertion(Assertion),
    /// The program of `ANTITHESIS_STOP_FAULTS` has been given this number of seconds.
    StopFaults(f64),
    /// The number of a request of `ovid-control`.
    Control(u64),
    /// An event for the log.
    Event(String),
    /// It may have been meant as a failed assertion.
    Malformed(String),
}

#[derive(Deserialize)]
pub(crate) struct Assertion {
    pub(crate) message: String,
    assert_type: AssertType,
    hit: bool,
    must_hit: bool,
    condition: bool,
    #[serde(default)]
    details: Value,
    #[serde(default)]
    location: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum AssertType {
    Always,
    Sometimes,
    Reachability,
}

/// Adds an observation. A failure outranks everything else.
pub fn observe(properties: &mut Properties, name: &str, kind: Kind, held: Option<bool>) {
    let known = properties.entry(kind).or_default().entry(name.to_owned()).or_default();
    if held == Some(false) || known.is_none() {
        *known = held;
    }
}

pub fn totals<'a>(runs: impl Iterator<Item = &'a Properties>) -> Vec<Total> {
    let mut totals = SortedMap::new();
    for (&kind, properties) in runs.flatten() {
        for (name, &held) in properties {
            let new = || Total { name: name.clone(), kind, held: 0, failed: 0 };
            let total = totals.entry((kind, name)).or_insert_with(new);
            total.held += usize::from(held == Some(true));
            total.failed += usize::from(held == Some(false));
        }
    }
    totals.into_values().collect()
}

impl Total {
    /// Why the seeds say nothing about it, if they should have.
    pub fn gap(&self) -> Option<String> {
        let name = &self.name;
        let text = match self.kind {
            Kind::Always | Kind::Reachable => format!("No seed reached the assertion \"{name}\"."),
            Kind::Sometimes => format!("The property \"{name}\" held in no seed."),
            Kind::Command | Kind::Check => format!("No seed ran the command `{name}` to its end."),
            Kind::AlwaysOrUnreachable | Kind::Unreachable => return None,
        };
        (self.held + self.failed == 0).then_some(text)
    }

    /// Its row in the table of `seeds` seeds.
    pub fn row(&self, seeds: usize) -> String {
        let result = match (self.kind, self.held, self.failed) {
            (_, _, failed @ 1..) => format!("FAILED in {failed} of {seeds}"),
            (Kind::Sometimes, 0, _) => "never held".to_owned(),
            (Kind::Command | Kind::Check, 0, _) => "never finished".to_owned(),
            (_, 0, _) => "not reached".to_owned(),
            (_, held, _) => format!("held in {held} of {seeds}"),
        };
        let kind = serde_json::json!(self.kind);
        format!("{result:20}  {:12}  {}", kind.as_str().unwrap_or_default(), self.name.replace('\n', " "))
    }
}

impl Reader {
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Vec<Record> {
        self.0.extend(bytes);
        // Some programs write a few bytes at a time, and only these can complete a record.
        let may_end = memchr::memchr2(b'}', b'\n', bytes).is_some() || self.0.len() > RECORD_BYTES_MAX;
        let (mut records, mut used) = (Vec::new(), 0);
        while may_end && used < self.0.len() {
            let rest = self.0[used..].trim_ascii_start();
            let mut values = serde_json::Deserializer::from_slice(rest).into_iter::<Value>();
            let length = match values.next() {
                Some(Ok(value)) => {
                    records.extend(Record::of(&value));
                    values.byte_offset()
                }
                Some(Err(error)) if error.is_eof() && rest.len() <= RECORD_BYTES_MAX => break,
                Some(Err(_)) => {
                    let end =
                        memchr::memchr(b'\n', rest).or((rest.len() > RECORD_BYTES_MAX).then_some(rest.len()));
                    let Some(line) = end.map(|end| &rest[..end]) else { break };
                    records.push(Record::of_line(&String::from_utf8_lossy(line)));
                    line.len()
                }
                None => 0,
            };
            used = self.0.len() - rest.len() + length;
        }
        self.0.drain(..used);
        records
    }

    /// What is left when the process has ended. One that was killed may have left half a line.
    pub(crate) fn finish(self) -> Option<Record> {
        let is_partial = serde_json::from_slice::<Value>(&self.0).is_err_and(|error| error.is_eof())
            && (!self.0.ends_with(b"\n") || self.0.trim_ascii().is_empty());
        (!is_partial).then(|| Record::of_line(&String::from_utf8_lossy(&self.0)))
    }
}

impl Record {
    fn of(value: &Value) -> Option<Self> {
        if let Some(fields) = value.get("antithesis_assert") {
            let assertion = Assertion::deserialize(fields);
            return Some(assertion.map_or_else(|error| Self::Malformed(error.to_string()), Self::Assertion));
        } else if let Some(seconds) = value.get(STOP_FAULTS).and_then(Value::as_f64) {
            return Some(Self::StopFaults(seconds));
        } else if let Some(number) = value.get(CONTROL).and_then(Value::as_u64) {
            return Some(Self::Control(number));
        }
        let is_ignored = ["antithesis_sdk", "antithesis_guidance"].iter().any(|key| value.get(key).is_some());
        (!is_ignored).then(|| Self::Event(value.to_string()))
    }

    /// Python writes these numbers, which JSON lacks.
    fn of_line(line: &str) -> Self {
        let strict = ["-Infinity", "Infinity", "NaN"].iter().fold(line.to_owned(), |text, number| {
            [": ", ", ", "["]
                .iter()
                .fold(text, |text, it| text.replace(&format!("{it}{number}"), &format!("{it}null")))
        });
        match serde_json::from_str(&strict) {
            Ok(value) => Self::of(&value).unwrap_or(Self::Event(strict)),
            Err(_) => Self::Malformed(clipped(line)),
        }
    }
}

impl Assertion {
    pub(crate) fn kind(&self) -> Kind {
        match (&self.assert_type, self.must_hit) {
            (AssertType::Always, true) => Kind::Always,
            (AssertType::Always, false) => Kind::AlwaysOrUnreachable,
            (AssertType::Sometimes, _) => Kind::Sometimes,
            (AssertType::Reachability, true) => Kind::Reachable,
            (AssertType::Reachability, false) => Kind::Unreachable,
        }
    }

    /// A record that is no hit only declares the property.
    pub(crate) fn held(&self) -> Option<bool> {
        match self.assert_type {
            _ if !self.hit => None,
            AssertType::Always => Some(self.condition),
            AssertType::Sometimes => self.condition.then_some(true),
            AssertType::Reachability => Some(self.must_hit),
        }
    }

    pub(crate) fn describe_failure(&self, host: &str) -> String {
        let what = if self.kind() == Kind::Unreachable {
            "should be unreachable, but is reached"
        } else {
            "is false"
        };
        let file = self.location["file"].as_str().filter(|file| !file.is_empty());
        let place = file.map_or_default(|file| format!(", at {file}:{}", self.location["begin_line"]));
        let has_details = !self.details.is_null() && self.details.as_object().is_none_or(|it| !it.is_empty());
        let details = if has_details {
            format!("\n    | {}", clipped(&self.details.to_string()))
        } else {
            String::new()
        };
        format!("The assertion \"{}\" {what} on {host}{place}.{details}", self.message)
    }
}

fn clipped(text: &str) -> String {
    text.char_indices()
        .nth(SHOWN_CHARS_MAX)
        .map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// The key of the record that announces a request of `ovid-control`.
const CONTROL: &str = "ovid_control";
/// The key of [`Record::StopFaults`].
pub(crate) const STOP_FAULTS: &str = "ovid_stop_faults";
/// Python's SDK prints this and an empty line to standard output.
pub(crate) const SDK_NOTICE: &[u8] = b"Assertion output will be sent to: ";
pub(crate) const PROPERTIES_MAX: usize = 10_000;
const RECORD_BYTES_MAX: usize = 16 << 20;
const SHOWN_CHARS_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(record: Record) -> String {
        match record {
            Record::Assertion(it) => format!("{} {:?}", it.message, it.held()),
            Record::StopFaults(seconds) => format!("stop {seconds}"),
            Record::Control(number) => format!("control {number}"),
            Record::Event(_) => "event".to_owned(),
            Record::Malformed(_) => "malformed".to_owned(),
        }
    }

    #[test]
    fn records_are_found_in_any_split_and_after_garbage() {
        let assertion = |name, details| {
            format!(
                r#"{{"antithesis_assert": {{"message": "{name}", "assert_type": "always", "hit": true,
                "must_hit": true, "condition": false, "details": {details}}}}}"#
            )
        };
        let text = format!(
            "{}{{\"antithesis_sdk\": {{}}}}\nnonsense\n{{\"mine\": 1}}\n{{\"antithesis_assert\": {{}}}}\n{}\n{}",
            assertion("a", "{}"),
            assertion("b", "[NaN]").replace('\n', ""),
            assertion("c", "\"}\"")
        );
        for size in [1, 7, text.len()] {
            let mut reader = Reader::default();
            let records = text.as_bytes().chunks(size).flat_map(|piece| reader.push(piece));
            let expected =
                ["a Some(false)", "malformed", "event", "malformed", "b Some(false)", "c Some(false)"];
            assert_eq!(records.map(describe).collect::<Vec<_>>(), expected, "{size}");
        }
    }
}
