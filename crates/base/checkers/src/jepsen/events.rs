//! Parses the events of a history file, and pairs them into operations.

use ovid_agent::sorted::SortedMap;
use serde_json::Value;

use super::aliases::unknown_node;
use super::edn;
use crate::history::{JepsenCall, JepsenOperation, Operation, Outcome};

#[derive(Default)]
pub struct History {
    pub operations: Vec<JepsenOperation>,
    /// The line on which each operation is invoked.
    pub lines: Vec<usize>,
    /// Whether any event has a `:time`.
    pub(super) has_times: bool,
    /// The pending operation of each process.
    open: SortedMap<u32, usize>,
    latest_ns: u64,
}

/// Parses a history in EDN or JSON, with or without an array around the events. Errors name their line.
pub fn parse(text: &str) -> Result<History, String> {
    let mut rest = skip_space(text.trim_start_matches('\u{feff}'));
    let is_enclosed = rest.starts_with(['[', '(']);
    if is_enclosed {
        rest = skip_space(&rest[1..]);
    }
    let is_json = rest.strip_prefix('{').is_some_and(|event| event.trim_start().starts_with('"'));
    let (mut history, mut line, mut counted) = (History::default(), 1, 0);
    loop {
        let position = text.len() - rest.len();
        line += memchr::memchr_iter(b'\n', &text.as_bytes()[counted..position]).count();
        counted = position;
        match rest.strip_prefix([']', ')']).map(skip_space) {
            Some("") if is_enclosed => break,
            Some(_) => return Err(format!("line {line}: unexpected text after this closing bracket")),
            None if rest.is_empty() && is_enclosed => {
                return Err(format!("line {line}: the file ends before its closing bracket"));
            }
            None if rest.is_empty() => break,
            None => {}
        }
        let read = if is_json { read_json(rest) } else { edn::read(rest) };
        let added = read.and_then(|(event, after)| history.add(event, line).map(|()| after));
        rest = skip_space(added.map_err(|why| format!("line {line}: {why}"))?);
    }
    if history.operations.is_empty() {
        return Err("the history has no operations".to_owned());
    }
    Ok(history)
}

/// Skips whitespace, commas and EDN comments.
fn skip_space(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches(|letter: char| letter.is_whitespace() || letter == ',');
        let Some(comment) = text.strip_prefix(';') else { return text };
        text = comment.trim_start_matches(|letter| !['\n', '\r'].contains(&letter));
    }
}

fn read_json(text: &str) -> Result<(Value, &str), String> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    let value = values.next().unwrap_or(Ok(Value::Null)).map_err(|error| {
        // The position in the error is relative to the event.
        let error = error.to_string();
        format!("this event is not valid JSON ({})", error.split(" at line ").next().unwrap_or_default())
    })?;
    Ok((value, &text[values.byte_offset()..]))
}

impl History {
    fn add(&mut self, mut event: Value, line: usize) -> Result<(), String> {
        if event.get("begun_ns").is_some() {
            return Err("this is ovid's own format; check the file history.edn next to it".to_owned());
        }
        let kind = name(&event["type"]).filter(|kind| ["invoke", "ok", "fail", "info"].contains(kind));
        let kind =
            kind.ok_or("expected an event: a map whose :type is :invoke, :ok, :fail or :info")?.to_owned();
        let process = match &event["process"] {
            // Histories written by hand often omit the process if there is only one.
            Value::Null => 0,
            other if name(other) == Some("nemesis") => return Ok(()),
            other => (other.as_u64().and_then(|number| u32::try_from(number).ok()))
                .ok_or_else(|| format!(":process must be a non-negative integer or :nemesis, not {other}"))?,
        };
        let (at_ns, value) = (self.timestamp(event["time"].as_u64()), event["value"].take());
        let f = name(&event["f"]);
        if kind == "invoke" {
            if let Some(open) = self.open.insert(process, self.operations.len()) {
                return Err(format!(
                    "process {process} invokes an operation, but its operation on line {} is still pending",
                    self.lines[open]
                ));
            }
            let node = name(&event["node"]).and_then(node_number).unwrap_or_else(|| unknown_node(process));
            let call =
                JepsenCall { f: f.unwrap_or("txn").to_owned(), value, is_final: event["final?"] == true };
            let outcome = Outcome::Unsure("no answer until the end of the history".to_owned());
            self.operations.push(Operation {
                client: process,
                node,
                call,
                begun_ns: at_ns,
                ended_ns: None,
                outcome,
            });
            self.lines.push(line);
            return Ok(());
        }
        let Some(open) = self.open.remove(&process) else {
            // An `:info` event on its own is a log message.
            return if kind == "info" {
                Ok(())
            } else {
                Err(format!("process {process} has no pending :invoke for this :{kind}"))
            };
        };
        let operation = &mut self.operations[open];
        if let Some(f) = f.filter(|f| *f != operation.call.f) {
            return Err(format!(
                "this :{f} does not match the :{} invoked on line {}",
                operation.call.f, self.lines[open]
            ));
        }
        let why = match &event["error"] {
            Value::Null => "no reason given".to_owned(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        operation.ended_ns = Some(at_ns);
        operation.outcome = match kind.as_str() {
            "ok" => Outcome::Ok(value),
            "fail" => Outcome::Failed(why),
            _ => Outcome::Unsure(why),
        };
        Ok(())
    }

    /// Returns a time that is later than that of the previous event, and as close to `time` as possible.
    fn timestamp(&mut self, time: Option<u64>) -> u64 {
        self.has_times |= time.is_some();
        let time = time.unwrap_or(if self.has_times { 0 } else { self.latest_ns + 1_000_000 });
        self.latest_ns = time.min(u64::MAX / 2).max(self.latest_ns + 1);
        self.latest_ns
    }
}

/// The number in a name such as `n3`, which must be spelled in the canonical way.
fn node_number(name: &str) -> Option<u32> {
    name.strip_prefix('n')?.parse().ok().filter(|number| name == format!("n{number}"))
}

/// The name of a keyword. Some converters to JSON keep the colon.
pub(super) fn name(value: &Value) -> Option<&str> {
    value.as_str().map(|name| name.trim_start_matches(':'))
}
