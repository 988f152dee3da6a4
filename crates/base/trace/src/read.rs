//! Reads traces from JSON lines, merging the files of several processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use ovid_agent::text::{self, Utf8Reader};
use thiserror::Error;

use super::kinds::name_received_frames;
use super::names::natural_order;
use super::{Event, What};

/// The events of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// Sorted by time, preserving the order of each server's events. [`What::Origin`] events are omitted.
    pub events: Vec<Event>,
    /// The names of all servers, in natural order (`2` before `10`).
    pub servers: Vec<String>,
    /// Human-readable warnings about the files.
    pub remarks: Vec<String>,
}

/// Why a trace cannot be read. Each error includes its location.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The file cannot be read at all.
    #[error("{}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// A line is not an event.
    #[error("{}:{line}: {why}", path.display())]
    Line {
        /// The file.
        path: PathBuf,
        /// The line, starting at 1.
        line: u64,
        /// What is wrong with it.
        why: String,
    },
    /// Several traces were given, but one has no start time and so cannot be merged.
    #[error(
        "{}: it does not begin with an origin event, so its start time is unknown and it cannot be merged; \
         open it on its own",
        path.display()
    )]
    NoOrigin {
        /// The file.
        path: PathBuf,
    },
    /// The files contain no event.
    #[error("no event in {0}")]
    Empty(String),
}

impl Trace {
    /// Builds a trace from events. Each server's events must be in the order in which they happened. An event
    /// with an earlier timestamp than its server's previous event is given that previous timestamp.
    pub fn new(mut events: Vec<Event>) -> Self {
        let mut latest = Latest::default();
        for event in &mut events {
            latest.clamp(event);
        }
        Self::assemble(events)
    }

    fn assemble(mut events: Vec<Event>) -> Self {
        events.retain(|event| !matches!(event.what, What::Origin { .. }));
        events.sort_by_key(|event| event.at_ns);
        name_received_frames(&mut events);
        let mut names: BTreeSet<&str> = BTreeSet::new();
        for event in &events {
            if !event.what.is_of_network() {
                names.insert(&event.server);
            }
            names.extend(event.what.names());
        }
        names.remove("");
        let mut servers: Vec<String> = names.into_iter().map(str::to_owned).collect();
        servers.sort_by(|a, b| natural_order(a, b));
        Self { events, servers, remarks: Vec::new() }
    }

    /// Reads the given files, and all `*.jsonl` files in the given folders, as one trace.
    ///
    /// Several traces are aligned by their [`What::Origin`] events. An incomplete last line, which a crash
    /// can leave behind, is skipped with a remark. Any other line that is not an event is an error.
    pub fn read(paths: &[PathBuf]) -> Result<Self, ReadError> {
        let mut sections = Vec::new();
        let mut remarks = Vec::new();
        for path in &files(paths)? {
            let file = File::open(path).map_err(|error| file_error(path, error))?;
            remarks.extend(read_sections(path, BufReader::new(Utf8Reader::new(file)), &mut sections)?);
        }
        if sections.is_empty() {
            let names: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
            return Err(ReadError::Empty(names.join(", ")));
        }
        let (events, more) = merge(sections)?;
        remarks.extend(more);
        let mut trace = Self::assemble(events);
        trace.remarks = remarks;
        Ok(trace)
    }
}

/// The latest timestamp seen so far for each server.
#[derive(Default)]
struct Latest(BTreeMap<String, u64>);

impl Latest {
    /// Clamps an event's time so that it is not before the server's previous event. Returns whether the time
    /// changed.
    fn clamp(&mut self, event: &mut Event) -> bool {
        let Some(latest) = self.0.get_mut(&event.server) else {
            self.0.insert(event.server.clone(), event.at_ns);
            return false;
        };
        let is_earlier = event.at_ns < *latest;
        event.at_ns = event.at_ns.max(*latest);
        *latest = event.at_ns;
        is_earlier
    }
}

/// The events that one process wrote, which share one clock origin.
pub(crate) struct Section {
    path: PathBuf,
    pub(crate) unix_ns: Option<u64>,
    pub(crate) events: Vec<Event>,
}

/// Expands folders into the trace files that they contain.
fn files(paths: &[PathBuf]) -> Result<Vec<PathBuf>, ReadError> {
    let mut files = Vec::new();
    for path in paths {
        if path.is_dir() {
            let entries = path.read_dir().map_err(|error| file_error(path, error))?;
            let mut found = Vec::new();
            for entry in entries {
                let entry = entry.map_err(|error| file_error(path, error))?.path();
                if entry.extension().is_some_and(|ending| ending == "jsonl") {
                    found.push(entry);
                }
            }
            if found.is_empty() {
                return Err(ReadError::Empty(format!("{}: the folder has no *.jsonl file", path.display())));
            }
            found.sort();
            files.extend(found);
        } else {
            files.push(path.clone());
        }
    }
    Ok(files)
}

fn file_error(path: &Path, error: io::Error) -> ReadError {
    ReadError::File { path: path.to_owned(), error }
}

/// Reads one file into `sections`. Returns remarks about problems.
pub(crate) fn read_sections(
    path: &Path,
    mut lines: impl BufRead,
    sections: &mut Vec<Section>,
) -> Result<Vec<String>, ReadError> {
    let mut line = Vec::new();
    let mut section: Option<Section> = None;
    let mut latest = Latest::default();
    let mut remarks = Vec::new();
    let mut backwards: Option<(u64, u64)> = None;
    for number in 1.. {
        line.clear();
        if lines.read_until(b'\n', &mut line).map_err(|error| file_error(path, error))? == 0 {
            break;
        }
        // Concatenated files can have byte order marks in the middle.
        let event = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
        if event.trim_ascii().is_empty() {
            continue;
        }
        let mut event: Event = match serde_json::from_slice(event) {
            Ok(event) => event,
            Err(why) if why.is_eof() && line.last() != Some(&b'\n') => {
                remarks
                    .push(format!("{}:{number}: the last line is truncated and was skipped", path.display()));
                break;
            }
            Err(why) => {
                let why = format!("invalid trace event: {}", describe_error(event, &why));
                return Err(ReadError::Line { path: path.to_owned(), line: number, why });
            }
        };
        if let What::Origin { unix_ns } = event.what {
            let next = Section { path: path.to_owned(), unix_ns: Some(unix_ns), events: Vec::new() };
            sections.extend(section.replace(next));
            latest = Latest::default();
            continue;
        }
        if latest.clamp(&mut event) {
            backwards = Some(backwards.map_or((number, 1), |(first, count)| (first, count + 1)));
        }
        let alone = || Section { path: path.to_owned(), unix_ns: None, events: Vec::new() };
        section.get_or_insert_with(alone).events.push(event);
    }
    sections.extend(section);
    remarks.extend(backwards.map(|(first, count)| {
        let place = path.display();
        format!(
            "{place}:{first}: a server's time runs backwards ({count} in total); \
            the previous timestamp is used instead"
        )
    }));
    Ok(remarks)
}

/// Describes a parse error. Removes serde's line number, which is always 1 because lines are parsed one by
/// one.
fn describe_error(line: &[u8], error: &serde_json::Error) -> String {
    match text::plain(line) {
        Err(not_text) => format!("it has {}", not_text.what),
        Ok(_) => error.to_string().replace(" at line 1 column ", " at column "),
    }
}

/// Merges all sections onto one time scale that starts at the earliest origin. Returns the events and any
/// remarks. Events with equal times stay in section order, so a restarted server's events follow its earlier
/// ones.
fn merge(mut sections: Vec<Section>) -> Result<(Vec<Event>, Vec<String>), ReadError> {
    if sections.len() > 1
        && let Some(lost) = sections.iter().find(|section| section.unix_ns.is_none())
    {
        return Err(ReadError::NoOrigin { path: lost.path.clone() });
    }
    sections.sort_by_key(|section| section.unix_ns);
    let first = sections.first().and_then(|section| section.unix_ns).unwrap_or(0);
    for section in &mut sections {
        let later_by = section.unix_ns.map_or(0, |unix_ns| unix_ns - first);
        for event in &mut section.events {
            event.at_ns = event.at_ns.saturating_add(later_by);
        }
    }
    let remarks = add_missed_crashes(&mut sections);
    Ok((sections.into_iter().flat_map(|section| section.events).collect(), remarks))
}

/// Adds the crash events that killed processes could not record. If a server's trace ends without a stop or
/// crash event, the crash is dated at the earliest evidence for it: a peer losing its link to the server, or
/// the server's restart. Without such evidence, no crash is added.
fn add_missed_crashes(sections: &mut [Section]) -> Vec<String> {
    let mut remarks = Vec::new();
    for number in 0..sections.len() {
        let Some(last) = sections[number].events.last() else { continue };
        if matches!(last.what, What::Stop | What::Crash) {
            continue;
        }
        let (server, silent_ns) = (last.server.clone(), last.at_ns);
        let restarted_at = sections[number + 1..]
            .iter()
            .filter_map(|later| later.events.first())
            .find(|event| event.server == server)
            .map(|event| event.at_ns);
        let until_ns = restarted_at.unwrap_or(u64::MAX);
        let noticed =
            others_lost(sections, &server).filter(|at_ns| (silent_ns..=until_ns).contains(at_ns)).min();
        let Some(at_ns) = noticed.or(restarted_at) else { continue };
        let section = &mut sections[number];
        remarks.push(format!(
            "{}: server {server} ended without a stop event; it is shown as crashed from the time at which its absence was noticed",
            section.path.display()
        ));
        section.events.push(Event { at_ns, server, what: What::Crash });
    }
    remarks
}

/// The times at which other servers saw their links to `server` go down.
fn others_lost(sections: &[Section], server: &str) -> impl Iterator<Item = u64> {
    sections.iter().flat_map(|section| &section.events).filter_map(move |event| match &event.what {
        What::Down { peer, .. } if peer == server => Some(event.at_ns),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(texts: &[&str]) -> Result<Trace, String> {
        let folder = tempfile::tempdir().expect("a folder");
        let paths: Vec<PathBuf> =
            (0..texts.len()).map(|number| folder.path().join(format!("{number}.jsonl"))).collect();
        for (path, text) in paths.iter().zip(texts) {
            std::fs::write(path, text).expect("written");
        }
        let place = format!("{}/", folder.path().display());
        let mut trace = Trace::read(&paths).map_err(|error| error.to_string().replace(&place, ""))?;
        for remark in &mut trace.remarks {
            *remark = remark.replace(&place, "");
        }
        Ok(trace)
    }

    fn times(trace: &Trace) -> Vec<(u64, &str)> {
        trace.events.iter().map(|event| (event.at_ns, event.server.as_str())).collect()
    }

    const START: &str = "{\"at_ns\":7,\"server\":\"10\",\"event\":\"start\"}\n";

    #[test]
    fn traces_are_merged_by_their_origins() {
        let early = "{\"at_ns\":0,\"server\":\"2\",\"event\":\"origin\",\"unix_ns\":1000}\n\
                     {\"at_ns\":50,\"server\":\"2\",\"event\":\"start\"}\n{\"at_ns\":90,\"server\":\"2\",\"event\":\"stop\"}\n";
        let late =
            "{\"at_ns\":0,\"server\":\"10\",\"event\":\"origin\",\"unix_ns\":1060}\n".to_owned() + START;
        let trace = read(&[&late, early]).expect("readable");
        assert_eq!(times(&trace), [(50, "2"), (67, "10"), (90, "2")]);
        assert_eq!(trace.servers, ["2", "10"]);
        // Concatenating the files gives the same result.
        assert_eq!(times(&read(&[&(late + early)]).expect("readable")), times(&trace));
    }

    #[test]
    fn a_killed_server_is_shown_as_crashed_when_others_noticed() {
        let origin = |server: &str, unix_ns| {
            format!("{{\"at_ns\":0,\"server\":\"{server}\",\"event\":\"origin\",\"unix_ns\":{unix_ns}}}\n")
        };
        let event = |server: &str, at_ns, rest: &str| {
            format!("{{\"at_ns\":{at_ns},\"server\":\"{server}\",\"event\":{rest}}}\n")
        };
        let down = |server: &str, at_ns, peer: &str| {
            event(server, at_ns, &format!("\"down\",\"peer\":\"{peer}\",\"link\":\"x\",\"why\":\"closed\""))
        };
        let killed = origin("1", 0) + &event("1", 5, "\"start\"");
        let noticed =
            origin("0", 0) + &event("0", 4, "\"start\"") + &down("0", 9, "1") + &event("0", 20, "\"stop\"");
        let crashes = |texts: &[&str]| -> Vec<(u64, String)> {
            let trace = read(texts).expect("readable");
            let crashes = trace.events.iter().filter(|event| event.what == What::Crash);
            let crashes: Vec<_> = crashes.map(|event| (event.at_ns, event.server.clone())).collect();
            assert_eq!(crashes.len(), trace.remarks.len(), "each is reported");
            crashes
        };
        assert_eq!(crashes(&[&killed, &noticed]), [(9, "1".to_owned())]);
        // No peer noticed, but the server restarted.
        let again = origin("1", 12) + &event("1", 3, "\"start\"");
        assert_eq!(crashes(&[&killed, &again]), [(15, "1".to_owned())]);
        assert_eq!(crashes(&[&killed, &again, &noticed]), [(9, "1".to_owned())]);
        // No crash is added if the server may still be running or has stopped cleanly.
        assert_eq!(crashes(&[&killed]), []);
        let stopped = killed.clone() + &event("1", 6, "\"stop\"");
        assert_eq!(crashes(&[&stopped, &noticed]), []);
    }

    #[test]
    fn a_trace_without_an_origin_cannot_be_merged() {
        assert_eq!(times(&read(&[START]).expect("readable")), [(7, "10")]);
        let error = read(&[START, START]).expect_err("no common scale");
        assert!(error.starts_with("0.jsonl: it does not begin with an origin event"), "{error}");
    }

    #[test]
    fn a_line_cut_by_a_crash_is_skipped_with_a_remark() {
        for cut in 1..START.len() - 1 {
            let trace = read(&[&format!("{START}{}", &START[..cut])]).expect("readable");
            assert_eq!(times(&trace), [(7, "10")]);
            assert_eq!(trace.remarks, ["0.jsonl:2: the last line is truncated and was skipped"]);
        }
        // A last line that lacks only its newline is complete.
        assert_eq!(read(&[&format!("{START}{}", START.trim_end())]).expect("readable").events.len(), 2);
    }

    #[test]
    fn a_time_that_runs_backwards_is_reported_and_changes_no_order() {
        let at = |at_ns: &str| START.replace('7', at_ns);
        let trace = read(&[&(at("7") + &at("6") + &at("5") + &at("9"))]).expect("readable");
        assert_eq!(times(&trace), [(7, "10"), (7, "10"), (7, "10"), (9, "10")]);
        let remark =
            "0.jsonl:2: a server's time runs backwards (2 in total); the previous timestamp is used instead";
        assert_eq!(trace.remarks, [remark]);
    }

    #[test]
    fn any_other_invalid_line_is_an_error_with_its_location() {
        for bad in [
            "{\"at_ns\":7}\n",
            "hello\n",
            "{\"at_ns\":7,\"server\":\"1\",\"event\":\"dance\"}\n",
            "\u{fffd}\n",
        ] {
            let error = read(&[START, &format!("{START}\n{bad}{START}")]).expect_err("a bad line");
            assert!(error.starts_with("1.jsonl:3: invalid trace event: "), "{error}");
            assert!(!error.contains("line 1"), "{error}");
        }
        // An invalid last line is an error even without a newline, because it is not a truncated event.
        let error = read(&[&format!("{START}hello")]).expect_err("a bad line");
        assert!(error.starts_with("0.jsonl:2: invalid trace event: "), "{error}");
        assert_eq!(read(&["\n"]).expect_err("nothing there"), "no event in 0.jsonl");
    }
}
