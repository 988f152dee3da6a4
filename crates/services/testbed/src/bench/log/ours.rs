//! The log benchmark's driver for ovid's own boxes, each of which hosts a replicated `ledger` agent. Records
//! are sent as lines to a box's control port.

use std::collections::VecDeque;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use serde_json::json;

use super::place::{LogState, Place};
use super::wire::{Answer, Lines, Wire, read_line};
use super::{ELECTION_MS, HEARTBEAT_MS};
use crate::bench::boxes::BoxesFile;
use crate::bench::master::Master;

/// How long a member of the replicated log may take to report its state.
const STATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes the configuration of all boxes.
pub(super) fn write_configuration(
    places: &[Place],
    folder: &Path,
    is_local: bool,
    has_rows: bool,
) -> anyhow::Result<()> {
    let members: Vec<String> = (0..places.len()).map(name).collect();
    let log = if is_local {
        json!("local")
    } else {
        json!({"members": members, "election_ms": ELECTION_MS, "heartbeat_ms": HEARTBEAT_MS})
    };
    let mut file = BoxesFile::default();
    for (place, id) in places.iter().zip(&members) {
        let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let on = at(place.peer_port);
        file.agent(id, "ledger", on, &json!({"log": log, "rows": has_rows}), &json!({}));
        file.settings(on, at(place.client_port), Some(&place.folder));
    }
    file.write(&folder.join("ovid.json"))
}

/// Writes the configuration of boxes that run the state machine `bench-counter` instead of the ledger.
pub(super) fn write_counter_configuration(places: &[Place], folder: &Path) -> anyhow::Result<()> {
    let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let boxes: Vec<SocketAddr> = places.iter().map(|place| at(place.peer_port)).collect();
    let attrs = json!({"log": {"election_ms": ELECTION_MS, "heartbeat_ms": HEARTBEAT_MS}});
    let mut file = BoxesFile::default();
    file.set(
        "counter",
        json!({"type": "bench-counter", "replicas": boxes.len(), "boxes": boxes, "attrs": attrs}),
    );
    for (place, on) in places.iter().zip(boxes) {
        file.settings(on, at(place.client_port), Some(&place.folder));
    }
    file.write(&folder.join("ovid.json"))
}

/// The command that starts one box.
pub(super) fn command(places: &[Place], folder: &Path, id: usize) -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe().context("cannot find this executable")?);
    command
        .args(["grid", "run"])
        .arg(folder.join("ovid.json"))
        .arg(format!("127.0.0.1:{}", places[id].peer_port));
    Ok(command)
}

/// The state that a member reports; `None` if it does not answer.
pub(super) fn role(place: &Place, id: usize) -> Option<LogState> {
    state_at(place.client_port, &name(id))
}

/// Queries the state of the agent `name` through its box's control port.
pub fn state_at(control_port: u16, name: &str) -> Option<LogState> {
    let mut session = Master::connect(control_port).ok()?;
    let mut ask = |command: &str| {
        session.send(command).ok()?;
        String::from_utf8(session.answer(STATE_TIMEOUT).ok()?).ok()
    };
    ask(&format!("attach {name}")).filter(|answer| answer.starts_with("attached"))?;
    state_of(&ask("log status")?)
}

/// The name of a member's agent.
fn name(id: usize) -> String {
    format!("ledger-{id}")
}

/// Parses the response to `log status`, whose relevant words have the form `name=value`.
fn state_of(line: &str) -> Option<LogState> {
    let value = |name: &str| {
        line.split_ascii_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
    };
    Some(LogState {
        is_leader: value("standing")? == "leader",
        term: value("term")?.parse().ok(),
        applied: value("records")?.parse().ok()?,
    })
}

/// A client's session with a member.
#[derive(Debug, Default)]
pub(super) struct LineWire {
    /// The agent to attach to, or `None` if the server needs no `attach`.
    agent: Option<String>,
    /// The number of keys, if the service is the counter.
    keys: Option<u32>,
    lines: Lines,
    /// The numbers of the unanswered records, oldest first. Responses arrive in the same order.
    unanswered: VecDeque<u32>,
    /// The log indexes from acknowledgements, if they are being collected.
    indexes: Option<Vec<u64>>,
}

impl LineWire {
    /// A session with the ledger of member `id`.
    pub(super) fn of_member(id: usize) -> Self {
        Self { agent: Some(name(id)), ..Self::default() }
    }

    /// A session with the counter's front (the proxy that forwards requests to its shards) on box `id`.
    pub(super) fn of_counter(id: usize, keys: u32) -> Self {
        Self { agent: Some(format!("counter@{}", id + 1)), keys: Some(keys), ..Self::default() }
    }
}

impl Wire for LineWire {
    fn open(&mut self, stream: &mut TcpStream) -> anyhow::Result<()> {
        let Some(agent) = &self.agent else { return Ok(()) };
        stream.write_all(format!("attach {agent}\n").as_bytes()).context("cannot send `attach`")?;
        let answer = read_line(stream).context("no response to `attach`")?;
        anyhow::ensure!(answer == format!("attached {agent}"), "unexpected response to `attach`: `{answer}`");
        Ok(())
    }

    fn append(&mut self, number: u32, record: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
        match self.keys {
            Some(keys) => write!(out, r#"{{"name":"{}","text":""#, number % keys)?,
            None => out.extend_from_slice(b"append "),
        }
        out.extend_from_slice(record);
        out.extend_from_slice(if self.keys.is_some() { b"\"}\n" } else { b"\n" });
        self.unanswered.push_back(number);
        Ok(())
    }

    fn take(&mut self, bytes: &[u8], answers: &mut Vec<Answer>, _: &mut Vec<u8>) -> anyhow::Result<()> {
        let (unanswered, indexes) = (&mut self.unanswered, &mut self.indexes);
        self.lines.take(bytes, |line| {
            let number = unanswered.pop_front().with_context(|| {
                format!("received `{}` with no request outstanding", String::from_utf8_lossy(line))
            })?;
            let index = line.strip_prefix(b"ok ");
            let refusal = index.is_none().then(|| String::from_utf8_lossy(line).into_owned());
            if let (Some(index), Some(indexes)) = (index, indexes.as_mut()) {
                let index = std::str::from_utf8(index).ok().and_then(|index| index.parse().ok());
                indexes.push(
                    index.with_context(|| format!("`{}` has no log index", String::from_utf8_lossy(line)))?,
                );
            }
            answers.push(Answer { number, refusal });
            Ok(())
        })
    }

    fn collect_indexes(&mut self) {
        // The counter responds with a key's new count instead of a log index. Different keys can have the
        // same count, so a count identifies a record only if there is a single key.
        self.indexes = self.keys.is_none_or(|keys| keys == 1).then(Vec::new);
    }

    fn indexes(&mut self) -> Vec<u64> {
        self.indexes.as_mut().map_or_default(std::mem::take)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_belong_to_records_in_their_order() {
        let mut wire = LineWire::of_member(1);
        let mut out = Vec::new();
        for number in 0..3 {
            wire.append(number, b"x", &mut out).unwrap();
        }
        assert_eq!(out, b"append x\nappend x\nappend x\n");
        let mut answers = Vec::new();
        wire.take(b"ok 7\nerror full", &mut answers, &mut out).unwrap();
        wire.take(b"\n", &mut answers, &mut out).unwrap();
        let refusal = Some("error full".to_owned());
        assert_eq!(answers, [Answer { number: 0, refusal: None }, Answer { number: 1, refusal }]);
        assert!(wire.indexes().is_empty(), "indexes are not collected by default");
        wire.collect_indexes();
        assert!(wire.take(b"ok 8\nok 9\n", &mut answers, &mut out).is_err(), "a response without a request");
        assert_eq!((wire.indexes(), wire.indexes()), (vec![8], vec![]));
    }
}
