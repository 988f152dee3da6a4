//! Converts the capture of a run of `ovid test` into a trace and a plain-text log (docs/build/traces.md).
//!
//! A capture is a file of JSON lines with the raw observations of a run: starts and faults, the bytes on each
//! connection, and the servers' output. Servers control most of these bytes, so every step takes time in
//! proportion to its input, apart from sorting, and accepts any input.
//!
//! The labs' master must work without this program, so it has the same converter in Python
//! (`master/ovid_master/trace/tracing.py`). Change both together; a test compares their results. Only the
//! decoders of well-known protocols exist once: the master gets their results through [`decode`].
//! [`convert_application`] adds steps that labs do not have, so the master has no copy of them.

mod credentials;
mod framing;
mod json;
mod merged_log;
mod message_text;
mod ordered_map;
mod printed;
mod protocols;
mod records;
mod routes;
mod scanner;
mod story;
#[cfg(test)]
mod tests;
mod traffic;

use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::Path;

use ovid_agent::sorted::{SortedMap, SortedSet};

use self::credentials::Source;
use self::records::{Capture, Kind};
pub use self::story::Story;
use crate::{Event, What};

/// Replaces `run.capture` in `folder` by the trace `run.jsonl` and the log `log.txt`, and returns the events
/// of the trace. A missing capture counts as empty, and lines that cannot be parsed are skipped.
pub fn convert(folder: &Path) -> io::Result<Vec<Event>> {
    Ok(convert_for(Subject::Lab, folder)?.0)
}

/// Like [`convert`], but the trace hides credentials everywhere and groups routes. The log is the same.
/// Returns the story of the run if it has requests of a decoded protocol.
pub fn convert_application(folder: &Path) -> io::Result<Option<Story>> {
    Ok(convert_for(Subject::Application, folder)?.1)
}

/// Replaces the credentials in a report or in a program's output by `(hidden)`.
pub fn hide_credentials(text: &str) -> String {
    credentials::hide(text, Source::Output)
}

#[derive(Clone, Copy, PartialEq)]
enum Subject {
    Lab,
    Application,
}

fn convert_for(subject: Subject, folder: &Path) -> io::Result<(Vec<Event>, Option<Story>)> {
    let path = folder.join("run.capture");
    let capture = Capture::parse(&default_if_missing(fs::read(&path))?);
    let output = printed::chunks(&capture);
    // Servers can write into the folder. If one has taken the log's name, the trace is still written.
    if let Ok(mut log) = recreate(&folder.join("log.txt")) {
        log.write_all(merged_log::text(&capture, &output).as_bytes())?;
    }
    let mut traffic = traffic::observe(&capture, subject);
    let story = Story::of(&capture, &traffic.exchanges, std::mem::take(&mut traffic.kinds));
    let mut events = events(&capture, traffic, &output);
    if subject == Subject::Application {
        events.iter_mut().for_each(hide_in_event);
    }
    let mut trace = BufWriter::new(recreate(&folder.join("run.jsonl"))?);
    for event in &events {
        serde_json::to_writer(&mut trace, event)?;
        trace.write_all(b"\n")?;
    }
    trace.flush()?;
    default_if_missing(fs::remove_file(path))?;
    Ok((events, story))
}

/// The messages of well-known protocols in a capture, as the JSON that the master's `protocols.py` reads.
pub fn decode(capture: &[u8]) -> String {
    traffic::decoded(&Capture::parse(capture)).to_string()
}

/// Creates a new file without following a link or opening a pipe that has its name.
fn recreate(path: &Path) -> io::Result<File> {
    default_if_missing(fs::remove_file(path))?;
    File::create_new(path)
}

fn default_if_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}

fn hide_in_event(event: &mut Event) {
    match &mut event.what {
        What::Send { text, .. } | What::Receive { text, .. } => {
            *text = credentials::hide(text, Source::Message);
        }
        What::Command { text } | What::Answer { text } => *text = hide_credentials(text),
        What::Note { text } => {
            if let Some((topic, rest)) = text.split_once(": ") {
                *text = format!("{topic}: {}", hide_credentials(rest));
            }
        }
        _ => {}
    }
}

fn events(capture: &Capture, traffic: traffic::Observed, output: &[printed::Chunk]) -> Vec<Event> {
    let mut events = lives(capture);
    let traffic::Observed { events: mut observed, remarks, exchanges, .. } = traffic;
    observed.extend(printed::notes_including(
        capture,
        output,
        &story::output_of_failures(&exchanges, output),
    ));
    keep_within_lives(&mut observed, &events);
    events.extend(master_events(capture));
    events.extend(partitions(capture));
    events.extend(observed);
    events.extend(remarks.iter().map(|text| omission(0, text)));
    // The sort is stable. At equal times a send precedes its receive, and a crash follows the last actions.
    events.sort_by_key(|event| (event.at_ns, event.what == What::Crash));
    let end_ns = events.last().map_or(0, |event| event.at_ns).max(capture.finish_ns);
    let origin = capture.records.iter().find(|record| record.event == Kind::Origin);
    events.insert(0, event(0, MASTER, What::Origin { unix_ns: origin.map_or(0, |record| record.unix_ns) }));
    // If a server had the last event, `ovid trace` could take the end of the file for its crash.
    events.push(note(end_ns, MASTER, "end of the run".to_owned()));
    for event in &mut events {
        event.at_ns -= event.at_ns % 1000;
    }
    events
}

/// Starts, crashes and pauses.
fn lives(capture: &Capture) -> Vec<Event> {
    let mut running = SortedSet::new();
    let mut changes = Vec::new();
    for record in capture.records.iter().filter(|record| record.at_ns <= capture.finish_ns) {
        let (server, what) = match record.event {
            Kind::Start => (capture.name(record.server), What::Start),
            Kind::Died => (capture.name(record.server), What::Crash),
            Kind::Fault => match record.text.split_whitespace().collect::<Vec<_>>()[..] {
                ["pause", server] => (server.to_owned(), What::Pause),
                ["resume", server] => (server.to_owned(), What::Resume),
                _ => continue,
            },
            _ => continue,
        };
        if what == What::Start {
            running.insert(server.clone());
        }
        let was_running =
            if what == What::Crash { running.remove(&server) } else { running.contains(&server) };
        if was_running {
            changes.push(event(record.at_ns, server, what));
        }
    }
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

/// Faults and size limits in the master's row, and the lines to and from each client in the client's row.
fn master_events(capture: &Capture) -> impl Iterator<Item = Event> {
    capture.records.iter().filter_map(|record| {
        let own = |what| event(record.at_ns, capture.name(record.server), what);
        let limit = |missing| {
            omission(record.at_ns, &format!("The recording reached its size limit. Later {missing} missing."))
        };
        Some(match record.event {
            Kind::Sent => own(What::Command { text: record.text.clone() }),
            Kind::Heard => own(What::Answer { text: record.text.clone() }),
            Kind::Fault => note(record.at_ns, MASTER, format!("fault: {}", record.text)),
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
        let Some(receivers) = unreachable.values().next().cloned() else { return cuts };
        unreachable.retain(|_, others| *others == receivers);
        let senders: Vec<String> = unreachable.into_keys().collect();
        let is_mutual = receivers
            .iter()
            .all(|from| senders.iter().all(|to| blocked.contains(&(from.clone(), to.clone()))));
        let covers = |from: &String, to: &String| senders.contains(from) && receivers.contains(to);
        blocked.retain(|(from, to)| !(covers(from, to) || is_mutual && covers(to, from)));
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
