//! Writes the results folder of a run: verdict, history, message trace, logs and pages. [`Store`] also
//! draws the progress bar, since it already receives all events of the run.

use std::collections::{BTreeMap, VecDeque, btree_map};
use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use ovid_agent::text::print_note;
use ovid_agent::time::Time;
use ovid_search::{Entry, Recording, Report, Results};
use ovid_trace::redaction::Redaction;
use ovid_trace::{Event, Trace, What, Writer};

use super::files::{self, Faults};
use super::last_lines;
use crate::options::Options;
use crate::run::{Output, Phase, Run};

/// Receives events and progress reports from the host.
pub(crate) trait Observer {
    fn event(&mut self, event: &Event);
    /// Called a few times per second.
    fn progress(&mut self, now: Time, run: &Run);
}

pub(crate) struct Store {
    pub(crate) results: Results,
    logs: PathBuf,
    trace: Option<Writer<File>>,
    /// The first events of the trace, for `messages.html`.
    drawn: Vec<Event>,
    shows_sends: bool,
    shows_receives: bool,
    bar: ProgressBar,
    time_limit: Duration,
    faults: Faults,
}

impl Store {
    pub(crate) fn create(options: &Options) -> anyhow::Result<Self> {
        let is_graded = options.output.logs.is_some();
        let redaction = if is_graded { Redaction::default() } else { Redaction::new([], []) };
        let results = Results::create(&options.output.store, &options.workload.title(), 1, redaction)?;
        let folder = results.folder();
        let trace_path = options.output.trace_file.clone().unwrap_or_else(|| folder.join("trace.jsonl"));
        if let Some(parent) = trace_path.parent() {
            fs::create_dir_all(parent)?;
        }
        let trace = options.output.has_trace.then(|| File::create(trace_path)).transpose()?;
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(4));
        bar.set_style(ProgressStyle::with_template("{spinner} {msg}").context("a progress bar")?);
        Ok(Self {
            logs: options.output.logs.clone().unwrap_or_else(|| folder.join("node-logs")),
            results,
            trace: trace.map(|file| Writer::new(file, TRACE_BYTES_MAX)),
            drawn: Vec::new(),
            shows_sends: options.output.shows_sends,
            shows_receives: options.output.shows_receives,
            bar,
            time_limit: options.run.time_limit,
            faults: Faults::default(),
        })
    }

    /// The folder for the nodes' standard error.
    pub(crate) fn logs(&self) -> &Path {
        &self.logs
    }

    /// Completes the trace file. Returns whether there is one.
    pub(crate) fn end_trace(&mut self) -> anyhow::Result<bool> {
        let Some(mut trace) = self.trace.take() else { return Ok(false) };
        trace.end_turn().context("cannot write trace.jsonl")?;
        Ok(true)
    }

    pub(crate) fn end_progress(&self) {
        self.bar.finish_and_clear();
    }

    /// Writes the result files at the end of the run.
    pub(crate) fn write(&mut self, run: &Run, report: &Report) -> anyhow::Result<()> {
        if self.end_trace()? {
            self.write_message_diagram(report)?;
        }
        self.results.finish(report)?;
        Ok(files::write(self.folder(), Some(run), report, &self.faults)?)
    }

    pub(crate) fn folder(&self) -> &Path {
        self.results.folder()
    }

    /// Replays the inputs into a new run, and writes its events, the nodes' logs and their files to the
    /// store. Returns the end of the trace, which is where a shrunk run fails.
    pub(crate) fn play<E, F>(
        &mut self,
        recording: &Recording<E, F>,
        run: &mut Run,
        options: &Options,
    ) -> anyhow::Result<Trace> {
        let (logs, redaction) = (self.logs().to_owned(), self.results.redaction.clone());
        let path = |node: u32| logs.join(format!("n{node}.log"));
        let mut files: BTreeMap<u32, BufWriter<File>> = BTreeMap::new();
        let mut last = VecDeque::new();
        let mut observe = |event: Event| {
            self.event(&event);
            if last.len() == EVENTS_DRAWN {
                last.pop_front();
            }
            last.push_back(event);
        };
        for &(at, ref entry) in recording.tape.entries() {
            let mut entry_with_log = None;
            if let Entry::Log { node, ref line } = *entry {
                let file = match files.entry(node) {
                    btree_map::Entry::Occupied(file) => file.into_mut(),
                    btree_map::Entry::Vacant(slot) => slot.insert(BufWriter::new(File::create(path(node))?)),
                };
                file.write_all(line).and_then(|()| file.write_all(b"\n"))?;
                let text = String::from_utf8_lossy(line).into_owned();
                if options.output.shows_errors {
                    print_note(&format!("n{node}: {}", redaction.text(&text)));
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
            for output in run.apply(at, entry_with_log.as_ref().unwrap_or(entry)) {
                if let Output::Event(event) = output {
                    observe(event);
                }
            }
        }
        files.values_mut().try_for_each(BufWriter::flush)?;
        for node in run.present().into_iter().filter(|node| !files.contains_key(node)) {
            File::create(path(node))?;
        }
        recording.notes().for_each(|note| run.remark(note.to_owned()));
        fs::rename(&recording.folder, self.folder().join("nodes"))
            .context("cannot move the nodes' files to the results folder")?;
        let mut trace = Trace::new(last.into());
        if trace.events.len() == EVENTS_DRAWN {
            trace
                .remarks
                .push(format!("These are the last {EVENTS_DRAWN} events. trace.jsonl has them all."));
        }
        Ok(trace)
    }

    fn write_message_diagram(&mut self, report: &Report) -> anyhow::Result<()> {
        let mut trace = Trace::new(std::mem::take(&mut self.drawn));
        if trace.events.len() == DRAWN_MAX {
            trace.remarks.push(format!(
                "These are the first {DRAWN_MAX} events. `ovid trace html trace.jsonl -o all.html` draws them all."
            ));
        }
        self.results.write_page("messages.html", trace, report)?;
        Ok(())
    }
}

impl Observer for Store {
    fn event(&mut self, event: &Event) {
        self.faults.note(event);
        match &event.what {
            What::Send { to, text, .. } if self.shows_sends => {
                print_note(&format!("{} sends {to} {text}", event.server));
            }
            What::Receive { from, text, .. } if self.shows_receives => {
                print_note(&format!("{} receives from {from} {text}", event.server));
            }
            _ => {}
        }
        if let Some(trace) = &mut self.trace {
            trace.write(event);
            if self.drawn.len() < DRAWN_MAX {
                self.drawn.push(event.clone());
            }
        }
    }

    fn progress(&mut self, now: Time, run: &Run) {
        let seconds_until = |until: Time| until.since(now).as_secs();
        let phase = match run.phase() {
            Phase::Starting => "starting the nodes".to_owned(),
            Phase::Loading { until } => {
                let limit = self.time_limit.as_secs();
                let faults = if self.faults.is_active() { ", with faults" } else { "" };
                format!("{} of {limit} s{faults}", limit.saturating_sub(seconds_until(until)))
            }
            Phase::Draining => "the faults have ended".to_owned(),
            Phase::Quiet { until } => format!("waiting {} s for recovery", seconds_until(until)),
            Phase::Last { .. } => "final reads".to_owned(),
            Phase::Over => "done".to_owned(),
        };
        let tallies = run.load().tallies().values();
        let (asked, ok) = tallies.fold((0, 0), |(asked, ok), tally| (asked + tally.asked, ok + tally.ok));
        self.bar.set_message(format!("{phase}: {asked} requests, {ok} ok, {} messages", run.counts().all));
        self.bar.tick();
    }
}

/// The maximum number of events in `messages.html`. Every run writes that page, so it has to be cheap.
const DRAWN_MAX: usize = 20_000;
/// The number of events on the page of a failure.
const EVENTS_DRAWN: usize = 50_000;
/// The size limit of the trace file. A larger trace would overwhelm the browser that displays it.
const TRACE_BYTES_MAX: u64 = 512 << 20;
