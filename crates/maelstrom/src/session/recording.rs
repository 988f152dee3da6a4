//! The recording of a run, and its *transcript*: every line that the nodes wrote, with its virtual time.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use ovid_agent::digest::Digest;
use ovid_agent::text::print_note;
use ovid_agent::time::Time;
use ovid_engine::{CallLog, Debugging, Notice};
use ovid_trace::{Event, Trace, What};
use serde_json::{Value, json};

use super::threads::Threads;
use crate::history::Validity;
use crate::options::Options;
use crate::results::last_lines;
use crate::results::report::{Report, plural};
use crate::results::store::Observer as _;
use crate::results::store::Store;
use crate::run::{Happened, Input, Output, Run, Selection};

/// The parameters that differ between the runs of one command.
#[derive(Clone, Debug)]
pub struct Case {
    pub seed: u64,
    pub time_limit_s: u64,
    pub selection: Selection,
    /// The most holds of threads.
    pub holds: Option<u64>,
    /// Where `ovid test` crashes the servers, beside the planned faults.
    pub crash_point: Option<u64>,
    /// What replaces the seed's faults and holds in a run around a saved failure. Only the subject reads it.
    pub steering: Option<Arc<dyn Any + Send + Sync>>,
}

/// What a subject knows about a run beyond its history.
pub trait Evidence: Send + Sync {
    /// Adds its own findings to the report, and corrects a failure that may not be the program's fault.
    fn assign_blame(&self, report: &mut Report);

    fn has_sanitizer_failure(&self) -> bool;
}

pub struct Recording<E> {
    pub case: Case,
    tape: Tape,
    /// The nodes' actions that the stepper could not make deterministic, each with a sentence about it.
    notes: Vec<(Notice, String)>,
    /// The parent of the nodes' working directories.
    pub folder: PathBuf,
    /// The time from which the time limit counts.
    pub began: Time,
    /// The hash of the transcript.
    pub hash: u64,
    /// Whether the run finished, rather than being interrupted or abandoned.
    pub is_complete: bool,
    /// Whether the run has continued from a snapshot.
    pub is_restored: bool,
    pub validity: Validity,
    pub symptom: Option<Symptom>,
    pub happened: Happened,
    /// The start times of the operations that the first finding names.
    pub witnesses: Vec<Time>,
    pub evidence: E,
    pub threads: Threads,
    pub debugging: Debugging,
}

/// The kind of failure that shrinking must preserve. Other failures, such as too few successful requests, are
/// not shrunk, because omitting requests would cause them in a correct program too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// The checker found operations that contradict each other.
    Violation,
    /// A race detector or a sanitizer printed a report.
    Sanitizer,
    /// The run was aborted. The string is the beginning of the error message, with numbers removed.
    Trouble(String),
}

/// The inputs of a run, in order.
#[derive(Default)]
pub struct Tape {
    entries: Vec<(Time, Entry)>,
    bytes: usize,
}

pub enum Entry {
    Timeout,
    /// A line of standard output.
    Line {
        node: u32,
        line: Vec<u8>,
    },
    /// A line of standard error.
    Log {
        node: u32,
        line: Vec<u8>,
    },
    Exit {
        node: u32,
        how: String,
    },
    /// A node exceeded a limit of the protocol.
    Failed(String),
    /// The run was abandoned for the given reason, or interrupted if there is none.
    Abandoned(Option<String>),
    /// An observation of a host that injects its own faults.
    Observed(String),
    /// One of that host's faults has begun or ended.
    Fault {
        has_ended: bool,
    },
    /// That host has ended its faults.
    Healed,
    /// That host has seen enough requests.
    Recovered,
}

impl Entry {
    pub fn apply(&self, now: Time, run: &mut Run) -> Vec<Output> {
        match *self {
            Self::Timeout => return run.handle(now, Input::Timeout),
            Self::Line { node, ref line } if !line.trim_ascii().is_empty() => {
                return run.handle(now, Input::Line { node, line });
            }
            Self::Exit { node, ref how } => return run.handle(now, Input::Ended { node, how: how.clone() }),
            Self::Recovered => return run.end_load(now),
            Self::Fault { has_ended } => run.note_fault(has_ended),
            Self::Healed => run.lift_selection(),
            Self::Line { .. } | Self::Log { .. } | Self::Observed(_) => {}
            Self::Failed(ref what) => run.fail(what.clone()),
            Self::Abandoned(ref why) => {
                if let Some(why) = why {
                    run.remark(why.clone());
                }
                run.interrupt();
            }
        }
        Vec::new()
    }

    fn transcribed(&self) -> Option<(u32, &'static str, &[u8])> {
        match self {
            Self::Line { node, line } => Some((*node, "out", line)),
            Self::Log { node, line } => Some((*node, "err", line)),
            Self::Exit { node, how } => Some((*node, "end", how.as_bytes())),
            Self::Observed(text) => Some((0, HOST, text.as_bytes())),
            Self::Timeout
            | Self::Failed(_)
            | Self::Abandoned(_)
            | Self::Fault { .. }
            | Self::Healed
            | Self::Recovered => None,
        }
    }
}

impl Tape {
    pub fn push(&mut self, at: Time, entry: Entry) {
        self.bytes += size_of::<(Time, Entry)>() + entry.transcribed().map_or(0, |(_, _, text)| text.len());
        self.entries.push((at, entry));
    }

    pub fn is_full(&self) -> bool {
        self.bytes > 512 << 20
    }

    fn transcribed(&self) -> impl Iterator<Item = (u64, (u32, &'static str, &[u8]))> {
        self.entries.iter().filter_map(|(at, entry)| Some((at.as_nanos(), entry.transcribed()?)))
    }
}

impl<E: Evidence> Recording<E> {
    /// Checks a run that has ended.
    pub fn new(
        case: Case,
        tape: Tape,
        notes: Vec<(Notice, String)>,
        evidence: E,
        folder: PathBuf,
        run: &Run,
        options: &Options,
    ) -> Self {
        let mut digest = Digest::default();
        for (at_ns, (node, stream, text)) in tape.transcribed() {
            digest.word(at_ns);
            digest.word(node.into());
            digest.bytes(stream.as_bytes());
            digest.bytes(text);
        }
        let mut report = Report::of(run, options, Duration::ZERO);
        evidence.assign_blame(&mut report);
        let Report { validity, findings, .. } = report;
        let finding = findings.iter().find(|finding| !finding.operations.is_empty());
        let times = run.load().times();
        let operations = finding.iter().flat_map(|finding| &finding.operations);
        let symptom = match run.trouble() {
            _ if evidence.has_sanitizer_failure() => Some(Symptom::Sanitizer),
            Some(why) => Some(Symptom::Trouble(why.chars().filter(|it| !it.is_numeric()).take(24).collect())),
            None => finding.map(|_| Symptom::Violation),
        };
        Self {
            case,
            tape,
            notes,
            folder,
            began: Time::ZERO,
            hash: digest.value(),
            is_complete: !run.is_interrupted(),
            is_restored: false,
            validity,
            symptom: symptom.filter(|_| validity == Validity::Invalid && !run.is_interrupted()),
            happened: run.happened(),
            evidence,
            threads: Threads::default(),
            debugging: Debugging::default(),
            witnesses: operations.filter_map(|&operation| Some(times.get(operation)?.begun)).collect(),
        }
    }

    /// Whether a failure has ended the run, even one that may not be the program's fault.
    pub fn is_aborted(&self) -> bool {
        self.tape.entries.iter().any(|(_, entry)| matches!(entry, Entry::Failed(_)))
    }

    /// Tells the grader how to recognise a replay of this run, and what may prevent one.
    pub fn for_grader(&self) -> Value {
        let entries = &self.tape.entries;
        let abandoned = entries.iter().find_map(|(_, entry)| match entry {
            Entry::Abandoned(why) => why.as_ref(),
            _ => None,
        });
        let refusal = self.notes.iter().find(|(notice, _)| matches!(notice, Notice::Refused(_)));
        json!({
            "hash": format!("{:016x}", self.hash),
            "seconds": self.seconds(),
            "abandoned": abandoned,
            "refused": refusal.map(|(_, text)| text),
            "leak": self.leaks().next(),
            "breakpoint": self.breakpoint(),
        })
    }

    /// The first call of `breakpoint()` that had no terminal.
    pub(super) fn breakpoint(&self) -> Option<&str> {
        self.notes.iter().find(|(notice, _)| notice.is_breakpoint()).map(|(_, text)| text.as_str())
    }

    /// What the programs did that can keep the run from repeating, such as computing until the real clock
    /// preempts them.
    pub fn leaks(&self) -> impl Iterator<Item = &str> {
        self.notes
            .iter()
            .filter(|(notice, _)| matches!(notice, Notice::Leak(_)))
            .map(|(_, text)| text.as_str())
    }

    /// The node of each line of the transcript.
    pub(crate) fn writers(&self) -> impl Iterator<Item = u32> {
        self.tape.transcribed().map(|(_, (node, ..))| node)
    }

    /// The virtual time that the run took.
    pub fn seconds(&self) -> f64 {
        self.tape.entries.last().map_or(0.0, |(at, _)| at.since(Time::ZERO).as_secs_f64())
    }

    /// Replays the inputs into a new run, and returns the host's observations.
    pub fn replay(&self, run: &mut Run) -> Vec<(Time, &str)> {
        let mut observations = Vec::new();
        for (at, entry) in &self.tape.entries {
            entry.apply(*at, run);
            if let Entry::Observed(text) = entry {
                observations.push((*at, text.as_str()));
            }
        }
        self.notes.iter().for_each(|(_, note)| run.remark(note.clone()));
        observations
    }

    /// Describes the size of the run.
    pub fn size(&self) -> String {
        let Happened { requests, faults } = &self.happened;
        let (requests, faults) = (plural(requests.len(), "request"), plural(faults.len(), "fault"));
        format!("{requests} and {faults} in {} s", self.case.time_limit_s)
    }

    /// Replays the inputs into a new run, and writes its events, the nodes' logs and their files to the
    /// store. Returns the end of the trace, which is where a shrunk run fails.
    pub fn play(&self, run: &mut Run, store: &mut Store, options: &Options) -> anyhow::Result<Trace> {
        let logs = store.logs().to_owned();
        let path = |node: u32| logs.join(format!("n{node}.log"));
        let mut files: BTreeMap<u32, BufWriter<File>> = BTreeMap::new();
        let mut last = VecDeque::new();
        let mut observe = |event: Event| {
            store.event(&event);
            if last.len() == EVENTS_DRAWN {
                last.pop_front();
            }
            last.push_back(event);
        };
        for &(at, ref entry) in &self.tape.entries {
            let mut entry_with_log = None;
            if let Entry::Log { node, ref line } = *entry {
                let file = match files.entry(node) {
                    btree_map::Entry::Occupied(file) => file.into_mut(),
                    btree_map::Entry::Vacant(slot) => slot.insert(BufWriter::new(File::create(path(node))?)),
                };
                file.write_all(line).and_then(|()| file.write_all(b"\n"))?;
                let text = String::from_utf8_lossy(line).into_owned();
                if options.output.shows_errors {
                    print_note(&format!("n{node}: {text}"));
                }
                observe(Event {
                    at_ns: at.as_nanos(),
                    server: format!("n{node}"),
                    what: What::Note { text },
                });
            } else if let Entry::Exit { node, ref how } = *entry
                && let Some(file) = files.get_mut(&node)
            {
                file.flush()?;
                let lines = last_lines(&mut File::open(path(node))?)?;
                let how = format!("{how}. The end of {}:\n{lines}", path(node).display());
                entry_with_log = Some(Entry::Exit { node, how });
            }
            for output in entry_with_log.as_ref().unwrap_or(entry).apply(at, run) {
                if let Output::Event(event) = output {
                    observe(event);
                }
            }
        }
        files.values_mut().try_for_each(BufWriter::flush)?;
        for node in run.present().into_iter().filter(|node| !files.contains_key(node)) {
            File::create(path(node))?;
        }
        self.notes.iter().for_each(|(_, note)| run.remark(note.clone()));
        fs::rename(&self.folder, store.folder().join("nodes"))
            .context("cannot move the nodes' files to the results folder")?;
        let mut trace = Trace::new(last.into());
        if trace.events.len() == EVENTS_DRAWN {
            trace
                .remarks
                .push(format!("These are the last {EVENTS_DRAWN} events. trace.jsonl has them all."));
        }
        Ok(trace)
    }

    /// Moves the run's log of system calls into `folder`, and returns a line that says where it is.
    pub fn move_call_log(&self, folder: &Path) -> anyhow::Result<String> {
        let path = folder.join(CallLog::FILE);
        fs::rename(self.folder.join(CallLog::FILE), &path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(format!("System calls: {}", path.display()))
    }

    pub fn transcript(&self) -> Vec<u8> {
        let mut transcript = Vec::new();
        for (at_ns, (node, stream, text)) in self.tape.transcribed() {
            let (seconds, nanoseconds) = (at_ns / 1_000_000_000, at_ns % 1_000_000_000);
            let source = if stream == HOST { String::new() } else { format!("n{node} ") };
            transcript.extend(format!("{seconds}.{nanoseconds:09} {source}{stream} ").bytes());
            transcript.extend(text);
            transcript.push(b'\n');
        }
        transcript
    }

    /// Writes a header line followed by the transcript. If the run is complete, the header holds the command.
    pub fn write_transcript(&self, folder: &Path, command: &str) -> anyhow::Result<()> {
        let header = header(if self.is_complete { command } else { "This run is incomplete." });
        let text = [header.as_bytes(), &self.transcript()].concat();
        fs::write(folder.join(TRANSCRIPT), text).with_context(|| format!("cannot write {TRANSCRIPT}"))
    }

    /// Describes the first line that differs from another run's transcript.
    pub fn difference_from(&self, other: &[u8]) -> Option<String> {
        let own = self.transcript();
        let common = own.iter().zip(other).take_while(|(own, other)| own == other).count();
        if common == own.len() && common == other.len() {
            return None;
        }
        let start = memchr::memrchr(b'\n', &own[..common]).map_or(0, |newline| newline + 1);
        // In a long line, show the part around the difference.
        let from = start.max(common.saturating_sub(LINE_BYTES_SHOWN / 2));
        let excerpt = |text: &[u8]| {
            let rest = text[from..].split(|&byte| byte == b'\n').next().unwrap_or_default();
            let rest = String::from_utf8_lossy(&rest[..rest.len().min(LINE_BYTES_SHOWN)]);
            let cut = if from > start { "…" } else { "" };
            if from == text.len() { "(no more lines)".to_owned() } else { format!("{cut}{rest}") }
        };
        let number = memchr::memchr_iter(b'\n', &own[..start]).count() + 2;
        Some(format!(
            "The first difference is in line {number} of {TRANSCRIPT}:\n  this run:  {}\n  the other: {}",
            excerpt(&own),
            excerpt(other)
        ))
    }
}

impl<E> Drop for Recording<E> {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Says whether a second run has repeated the first, and gives the command that does so.
pub fn repeatability<E: Evidence>(
    recording: &Recording<E>,
    repeated: Option<&Recording<E>>,
    command: &str,
) -> Vec<String> {
    let Some(repeated) = repeated.filter(|repeated| repeated.is_complete) else {
        let doubt = "The second run did not finish, so it is not known whether this command repeats the run:";
        return vec![doubt.to_owned(), format!("  {command}")];
    };
    match recording.difference_from(&repeated.transcript()) {
        None => vec![
            format!(
                "A second run gave the same transcript, with hash {:016x}. To repeat it:",
                recording.hash
            ),
            format!("  {command}"),
        ],
        Some(difference) => vec![
            format!("NOT REPEATABLE: a second run with the same seed differs. {difference}"),
            "The program depends on something that virtual time does not control, such as a file outside its \
             working directory."
                .to_owned(),
        ],
    }
}

/// Notes that name the [leaks](Recording::leaks) of several seeds, each with the seeds that have it.
pub fn leak_notes<'a>(leaks: impl Iterator<Item = (u64, &'a str)>) -> Vec<String> {
    let mut seeds: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for (seed, leak) in leaks {
        seeds.entry(leak).or_default().insert(seed);
    }
    let note = |(leak, seeds): (&str, BTreeSet<u64>)| {
        let others = (seeds.len() > 1).then(|| format!(" and {}", plural(seeds.len() - 1, "other")));
        Some(format!("Note: In seed {}{}, {leak}", seeds.first()?, others.unwrap_or_default()))
    };
    seeds.into_iter().filter_map(note).collect()
}

/// Searches the siblings of `folder` for the latest run of the same command, and returns its folder and
/// transcript.
pub fn earlier_transcript(folder: &Path, command: &str) -> Option<(PathBuf, Vec<u8>)> {
    let mut folders: Vec<PathBuf> =
        fs::read_dir(folder.parent()?).ok()?.flatten().map(|it| it.path()).collect();
    folders.sort();
    let header = header(command);
    folders.into_iter().rev().find_map(|folder| {
        let (path, mut first_line) = (folder.join(TRANSCRIPT), String::new());
        BufReader::new(File::open(&path).ok()?).read_line(&mut first_line).ok()?;
        let text = (first_line == header).then(|| fs::read(path).ok())??;
        Some((folder, text.get(header.len()..)?.to_vec()))
    })
}

fn header(text: &str) -> String {
    format!("# {}\n", text.replace('\n', " "))
}

const EVENTS_DRAWN: usize = 50_000;
const HOST: &str = "host";
const TRANSCRIPT: &str = "transcript.txt";
const LINE_BYTES_SHOWN: usize = 400;
