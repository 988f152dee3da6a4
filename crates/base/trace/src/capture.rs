//! Converts the capture of a run into a trace and a plain-text log (docs/build/traces.md).
//!
//! A capture is a file of JSON lines with the raw observations of a run: starts and faults, the bytes on each
//! connection, and the servers' output. Servers control most of these bytes, so every step takes time in
//! proportion to its input, apart from sorting, and accepts any input.

mod framing;
mod json;
mod merged_log;
mod message_text;
mod printed;
mod protocols;
mod records;
mod routes;
mod scanner;
mod server_traces;
mod story;
#[cfg(test)]
mod tests;
mod traffic;

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::Path;

use ovid_agent::sorted::{SortedMap, SortedSet};
use serde::Serialize;

use self::records::{Capture, Kind};
use self::server_traces::ServerTraces;
pub use self::story::Story;
use crate::names::natural_order;
use crate::redaction::{Redaction, Source};
use crate::{Event, What};

/// The name of the capture in a run's folder.
pub const FILE: &str = "run.capture";

/// Replaces the capture in `folder` by the trace `run.jsonl` and the log `log.txt`. A missing capture counts
/// as empty, and lines that cannot be parsed are skipped.
pub fn convert(folder: &Path) -> io::Result<()> {
    convert_for(Subject::Lab, folder, &read(folder)?, ServerTraces::default(), &Redaction::default())
        .map(drop)
}

/// Like [`convert`], but the trace includes the servers' own traces in the folder, which move to `servers/`.
pub fn convert_with_server_traces(folder: &Path) -> io::Result<()> {
    let capture = read(folder)?;
    let own = server_traces::take(folder, capture.origin_ns())?;
    convert_for(Subject::Lab, folder, &capture, own, &Redaction::default()).map(drop)
}

/// Like [`convert`], but redacts the trace and the log, and groups routes.
/// Returns the story of the run if it has requests of a decoded protocol.
pub fn convert_application(folder: &Path, redaction: &Redaction) -> io::Result<Option<Story>> {
    convert_for(Subject::Application, folder, &read(folder)?, ServerTraces::default(), redaction)
}

#[derive(Clone, Copy, PartialEq)]
enum Subject {
    Lab,
    Application,
}

/// A line of the trace. The grader finds the place where a test has failed by the additional fields.
#[derive(Serialize)]
struct Entry {
    #[serde(flatten)]
    event: Event,
    /// The line of the master's script.
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<u64>,
    /// The server whose answer the master has printed.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<String>,
}

impl From<Event> for Entry {
    fn from(event: Event) -> Self {
        Self { event, line: None, source: None }
    }
}

fn read(folder: &Path) -> io::Result<Capture> {
    Ok(Capture::parse(&default_if_missing(fs::read(folder.join(FILE)))?))
}

fn convert_for(
    subject: Subject,
    folder: &Path,
    capture: &Capture,
    own: ServerTraces,
    redaction: &Redaction,
) -> io::Result<Option<Story>> {
    let mut output = printed::chunks(capture);
    // Both files cut long lines short. The second pass finds a key that was printed line by line.
    for chunk in &mut output {
        redaction.in_place(&mut chunk.text, Source::Output);
    }
    // Servers can write into the folder. If one has taken the log's name, the trace is still written.
    if let Ok(mut log) = recreate(&folder.join("log.txt")) {
        log.write_all(redaction.text(&merged_log::text(capture, &output)).as_bytes())?;
    }
    let mut traffic = traffic::observe(capture, subject, &own.pairs, redaction);
    let story = Story::of(capture, &traffic.exchanges, std::mem::take(&mut traffic.kinds));
    let mut trace = BufWriter::new(recreate(&folder.join("run.jsonl"))?);
    for mut entry in entries(capture, traffic, &output, own) {
        redaction.event(&mut entry.event);
        serde_json::to_writer(&mut trace, &entry)?;
        trace.write_all(b"\n")?;
    }
    trace.flush()?;
    default_if_missing(fs::remove_file(folder.join(FILE)))?;
    Ok(story)
}

/// Creates a new file without following a link or opening a pipe that has its name.
fn recreate(path: &Path) -> io::Result<File> {
    default_if_missing(fs::remove_file(path))?;
    File::create_new(path)
}

fn default_if_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}

fn entries(
    capture: &Capture,
    traffic: traffic::Observed,
    output: &[printed::Chunk],
    mut own: ServerTraces,
) -> Vec<Entry> {
    let lives = lives(capture, own.exits);
    let traffic::Observed { events: mut observed, remarks, exchanges, .. } = traffic;
    observed.extend(printed::notes_including(
        capture,
        output,
        &story::output_of_failures(&exchanges, output),
    ));
    keep_within_lives(&mut observed, &lives);
    // Stopping the servers breaks their connections, which is not part of the test.
    own.events.retain(|event| !matches!(event.what, What::Down { .. }) || event.at_ns <= capture.finish_ns);
    let remarks = own.remark.iter().chain(&remarks).map(|text| omission(0, text));
    let others = partitions(capture).into_iter().chain(observed).chain(own.events).chain(remarks);
    let mut entries: Vec<Entry> = lives
        .into_iter()
        .map(Entry::from)
        .chain(master_entries(capture))
        .chain(others.map(Entry::from))
        .collect();
    // The sort is stable. At equal times a send precedes its receive, and a crash follows the last actions.
    entries.sort_by_key(|entry| (entry.event.at_ns, entry.event.what == What::Crash));
    let end_ns = entries.last().map_or(0, |entry| entry.event.at_ns).max(capture.finish_ns);
    entries.insert(0, event(0, MASTER, What::Origin { unix_ns: capture.origin_ns() }).into());
    // If a server had the last event, `ovid trace` could take the end of the file for its crash.
    entries.push(note(end_ns, MASTER, "end of the run".to_owned()).into());
    for Entry { event, .. } in &mut entries {
        event.at_ns -= event.at_ns % 1000;
    }
    entries
}

/// Starts, crashes and pauses. A server's own record of its exit is earlier than the master's, and wins.
fn lives(capture: &Capture, exits: Vec<Event>) -> Vec<Event> {
    let mut changes = exits;
    for record in &capture.records {
        let (server, what) = match record.event {
            Kind::Start => (capture.server(record), What::Start),
            Kind::Died => (capture.server(record), What::Crash),
            Kind::Fault => match record.text.split_whitespace().collect::<Vec<_>>()[..] {
                ["pause", server] => (server.to_owned(), What::Pause),
                ["resume", server] => (server.to_owned(), What::Resume),
                _ => continue,
            },
            _ => continue,
        };
        changes.push(event(record.at_ns, server, what));
    }
    changes.sort_by_key(|change| change.at_ns);
    let mut running = SortedSet::new();
    changes.retain(|Event { at_ns, server, what }| {
        if *what == What::Start {
            running.insert(server.clone());
        }
        let was_running =
            if *what == What::Crash { running.remove(server) } else { running.contains(server) };
        was_running && *at_ns <= capture.finish_ns
    });
    changes
}

/// Corrects times that were observed from outside a server. Its last output is read after its crash, and the
/// kernel accepts messages for it while it is paused.
fn keep_within_lives(events: &mut Vec<Event>, lives: &[Event]) {
    let mut changes: SortedMap<&str, Vec<&Event>> = SortedMap::new();
    for change in lives {
        changes.entry(&change.server).or_default().push(change);
    }
    events.retain_mut(|event| {
        let Some(own) = changes.get(event.server.as_str()) else { return true };
        let (before, after) = own.split_at(own.partition_point(|change| change.at_ns <= event.at_ns));
        let Some(latest) = before.last() else { return true };
        match (&latest.what, &event.what, after.first()) {
            (What::Crash, What::Send { .. } | What::Note { .. }, _) => event.at_ns = latest.at_ns,
            (What::Crash, What::Down { .. }, _) => return false,
            (What::Pause, What::Receive { .. }, Some(next)) => event.at_ns = next.at_ns,
            _ => {}
        }
        true
    });
}

/// The script, its output, faults and size limits in the master's row, and the lines to and from each server
/// or client in that one's row.
fn master_entries(capture: &Capture) -> impl Iterator<Item = Entry> {
    capture.records.iter().filter_map(|record| {
        let (text, line) = (|| record.text.clone(), record.line);
        let own = |what| Entry::from(event(record.at_ns, capture.server(record), what));
        let scripted = |what| Entry { event: event(record.at_ns, MASTER, what), line, source: None };
        let limit = |missing| {
            let text = format!("The recording reached its size limit. Later {missing} missing.");
            Entry::from(omission(record.at_ns, &text))
        };
        Some(match record.event {
            Kind::Sent => own(What::Command { text: text() }),
            Kind::Heard => own(What::Answer { text: text() }),
            Kind::Command => {
                scripted(What::Command { text: format!("{}: {}", line.unwrap_or(0), record.text) })
            }
            Kind::Answer | Kind::Message => {
                let source = record.server.map(|server| capture.name(server));
                Entry { source, ..scripted(What::Answer { text: text() }) }
            }
            Kind::Fault => scripted(What::Note { text: format!("fault: {}", record.text) }),
            Kind::Problem => scripted(What::Note { text: capture.problem(record) }),
            Kind::Truncated => limit("messages are"),
            Kind::OutputTruncated => limit("output is"),
            _ => return None,
        })
    })
}

/// Links that are blocked together.
#[derive(PartialEq)]
struct Cut {
    senders: Vec<String>,
    receivers: Vec<String>,
    /// Whether the opposite direction is blocked too.
    is_mutual: bool,
}

/// A partition for each cut that begins, and a heal for each that ends.
fn partitions(capture: &Capture) -> Vec<Event> {
    let mut events = Vec::new();
    let mut active: Vec<(u64, Cut)> = Vec::new();
    let mut id = 0;
    for record in capture.records.iter().filter(|record| record.event == Kind::Cut) {
        let mut add = |what| events.push(event(record.at_ns, "", what));
        let cuts =
            cuts(record.pairs.iter().map(|&(from, to)| (capture.name(from), capture.name(to))).collect());
        for (id, _) in active.extract_if(.., |(_, cut)| !cuts.contains(cut)) {
            add(What::Heal { id });
        }
        for cut in cuts {
            if active.iter().all(|(_, other)| *other != cut) {
                id += 1;
                add(What::Partition { id, from: cut.senders.clone(), to: cut.receivers.clone() });
                if cut.is_mutual {
                    add(What::Partition { id, from: cut.receivers.clone(), to: cut.senders.clone() });
                }
                active.push((id, cut));
            }
        }
    }
    events
}

/// Covers the blocked links with few cuts: senders that cannot reach the same servers share one.
fn cuts(mut blocked: SortedSet<(String, String)>) -> Vec<Cut> {
    let mut cuts = Vec::new();
    loop {
        let mut unreachable: SortedMap<String, Vec<String>> = SortedMap::new();
        for (sender, receiver) in blocked.iter().cloned() {
            unreachable.entry(sender).or_default().push(receiver);
        }
        let Some(mut receivers) = unreachable.values().next().cloned() else { return cuts };
        unreachable.retain(|_, others| *others == receivers);
        let mut senders: Vec<String> = unreachable.into_keys().collect();
        let is_mutual = receivers
            .iter()
            .all(|from| senders.iter().all(|to| blocked.contains(&(from.clone(), to.clone()))));
        let covers = |from: &String, to: &String| senders.contains(from) && receivers.contains(to);
        blocked.retain(|(from, to)| !(covers(from, to) || is_mutual && covers(to, from)));
        senders.sort_by(|one, other| natural_order(one, other));
        receivers.sort_by(|one, other| natural_order(one, other));
        cuts.push(Cut { senders, receivers, is_mutual });
    }
}

fn event(at_ns: u64, server: impl Into<String>, what: What) -> Event {
    Event { at_ns, server: server.into(), what }
}

fn note(at_ns: u64, server: &str, text: String) -> Event {
    event(at_ns, server, What::Note { text })
}

/// A note that says what the trace leaves out.
fn omission(at_ns: u64, text: &str) -> Event {
    note(at_ns, MASTER, format!("omitted: {text}"))
}

/// The row for faults and remarks.
const MASTER: &str = "master";
