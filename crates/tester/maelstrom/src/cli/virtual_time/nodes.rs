//! Runs the nodes of a Maelstrom test in the engine. They talk only through their standard streams, so the
//! engine's network is not used: the [`Run`] routes their messages.
//!
//! Each node has a CPU of its own. Its lines reach the run at the time that its clock showed when it wrote
//! them, so no node ever receives a message before it was sent.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_checkers::history::Validity;
use ovid_checkers::sanitizers::{Reports, Scanner};
use ovid_engine::{CallLog, Engine, Error, Event, Mount, Notice, Program, Settings, Stream};
use ovid_search::{Choices, Entry, LONGEST_HOLD, Recording, Report, Subject, Tape, Threads, Trial};

use crate::cli::args::TestArgs;
use crate::options::Options;
use crate::results::{processor_time, report};
use crate::run::{Output, Phase, Run};

/// The program of a node.
pub(super) struct Nodes<'a> {
    pub(super) path: PathBuf,
    pub(super) args: &'a TestArgs,
    pub(super) options: Options,
    /// Empty unless the nodes are graded.
    pub(super) mounts: Vec<Mount>,
}

struct Host<'a> {
    program: &'a Nodes<'a>,
    trial: Trial<'a>,
    run: Run,
    engine: Engine,
    /// The time of the last input. It may be a little ahead of the engine.
    now: Time,
    nodes: SortedMap<u32, Node>,
    /// Those of all nodes that have been started.
    folders: SortedSet<PathBuf>,
    tape: Tape,
    reports: Reports,
    /// The nodes that caused each notice.
    notices: SortedMap<Notice, SortedSet<u32>>,
}

#[derive(Default)]
struct Node {
    /// The incomplete last lines of standard output and of standard error.
    partial: [Vec<u8>; 2],
    /// Whether it has completed a line of standard output.
    has_spoken: bool,
    /// How its first process has exited.
    exit: String,
    scanner: Scanner,
}

impl Nodes<'_> {
    /// `run` has replayed the recording.
    pub(super) fn report_on(&self, run: &Run, recording: &Recording<Reports>) -> Report {
        let mut report = report::of(run, &self.options, processor_time());
        report.add_sanitizers(&recording.evidence);
        recording.annotate(&mut report);
        report
    }
}

impl Subject for Nodes<'_> {
    type Evidence = Reports;
    type Schedule = ();

    fn choices(&self) -> Choices {
        Choices { requests: true, faults: !self.options.run.faults.is_empty() }
    }

    fn report(&self, recording: &Recording<Reports>) -> Report {
        let mut run = self.options.new_run(&recording.case, false);
        run.replay(recording);
        self.report_on(&run, recording)
    }

    fn record(
        &self,
        trial: Trial<'_>,
        goes_on: &mut dyn FnMut(Time, Duration) -> bool,
    ) -> anyhow::Result<Recording<Reports>> {
        let mut engine =
            Engine::new(Settings { seed: trial.case.seed, shares_cpu: false, steps_max: u64::MAX });
        if trial.logs_calls {
            let log = fs::create_dir_all(trial.folder)
                .and_then(|()| {
                    CallLog::create(trial.folder, CallLog::LAB_BYTES_MAX, |node| format!("n{node}"))
                })
                .context("cannot create the log of system calls")?;
            engine.log_calls(log);
        }
        trial.prepare(&mut engine)?;
        engine.set_preemption(0..u32::MAX, trial.case.preemption(LONGEST_HOLD));
        let (nodes, folders, tape, notices) = Default::default();
        let reports = Reports::new(self.args.sanitizers);
        let run = self.options.new_run(&trial.case, false);
        let mut host = Host {
            program: self,
            trial,
            run,
            engine,
            now: Time::ZERO,
            nodes,
            folders,
            tape,
            reports,
            notices,
        };
        host.apply(Entry::Timeout)?;
        while host.run.phase() != Phase::Over {
            if host.tape.is_full() {
                host.abandon("The nodes wrote more than a run in virtual time can record (512 MiB).")?;
            } else if goes_on(host.now, host.now.since(Time::ZERO)) {
                host.next_event()?;
            } else {
                host.apply(Entry::Abandoned(None))?;
            }
        }
        host.trial.visit.map_or(Ok(()), |visit| visit.end(&mut host.engine))?;
        host.export_files().context("cannot save the nodes' files")?;
        let remarks = host.notices.iter().map(|(notice, nodes)| {
            let others =
                if nodes.len() > 1 { format!(" (and {} more)", nodes.len() - 1) } else { String::new() };
            (notice.clone(), format!("n{}{others} {notice}.", nodes.first().copied().unwrap_or_default()))
        });
        let Trial { case, folder, .. } = host.trial;
        let mut report = report::of(&host.run, &self.options, Duration::ZERO);
        report.add_sanitizers(&host.reports);
        let mut recording =
            Recording::new(case, host.tape, remarks.collect(), host.reports, folder.to_owned(), &report);
        recording.happened = host.run.happened();
        recording.work = ovid_search::work_of(&host.engine);
        recording.debugging = host.engine.debugging();
        let has_failed = recording.validity != Validity::Valid && recording.is_complete;
        recording.threads = Threads::of(&mut host.engine, has_failed, |node| format!("n{node}"));
        Ok(recording)
    }
}

impl Host<'_> {
    fn next_event(&mut self) -> anyhow::Result<()> {
        if let Some((at, node, event)) = self.engine.take_event() {
            self.now = self.now.max(at);
            return self.handle(node, event);
        }
        let timeout = self.run.deadline().map(|deadline| deadline.max(self.now));
        if timeout.is_some_and(|timeout| timeout <= self.engine.now()) {
            self.now = self.now.max(self.engine.now());
            self.apply(self.silence().map_or(Entry::Timeout, Entry::Failed))?;
            // Time moves on even if the run asks for the same deadline again.
            self.now = self.now + Duration::from_nanos(1);
            return Ok(());
        }
        let after_next = || Some(self.engine.next_due()? + Duration::from_nanos(1));
        let end =
            timeout.or_else(after_next).context("the run has no deadline, although it has not ended")?;
        self.engine.advance(end);
        if let Some(pace) = &self.trial.pace {
            pace.check(&mut self.engine, |node| format!("n{node}"));
        }
        if let Some(visit) = self.trial.visit.filter(|_| self.engine.is_stopped())
            && !visit.look(&mut self.engine)?
        {
            self.apply(Entry::Abandoned(None))?;
        }
        Ok(())
    }

    /// Describes an overdue node that has never completed a line. The run itself sees only whole lines.
    fn silence(&self) -> Option<String> {
        let (number, text) = self.run.overdue(self.now)?;
        let unended = &self.nodes.get(&number).filter(|node| !node.has_spoken)?.partial[0];
        let shown = String::from_utf8_lossy(&unended[..unended.len().min(UNENDED_BYTES_SHOWN)]);
        Some(if shown.is_empty() {
            format!("{text}, and wrote nothing to standard output")
        } else {
            format!("{text}, and its standard output lacks a newline after: {shown}")
        })
    }

    fn handle(&mut self, number: u32, event: Event) -> anyhow::Result<()> {
        let Some(node) = self.nodes.get_mut(&number) else { return Ok(()) };
        let mut entries = Vec::new();
        match event {
            Event::Output(stream, bytes) => {
                // The grader reads the logs itself.
                if stream == Stream::Error && self.program.args.for_grader.is_none() {
                    self.reports.scan(&format!("n{number}"), &mut node.scanner, &bytes);
                }
                let partial = &mut node.partial[usize::from(stream == Stream::Error)];
                for piece in bytes.split_inclusive(|&byte| byte == b'\n') {
                    partial.extend_from_slice(piece);
                    let Some(line) = partial.pop_if(|byte| *byte == b'\n').map(|_| std::mem::take(partial))
                    else {
                        continue;
                    };
                    node.has_spoken |= stream == Stream::Out;
                    entries.push(match stream {
                        Stream::Out => Entry::Line { node: number, line },
                        Stream::Error => Entry::Log { node: number, line },
                    });
                }
                let what =
                    || format!("n{number} wrote more than {} MiB without a newline", LINE_BYTES_MAX >> 20);
                entries.extend((partial.len() > LINE_BYTES_MAX).then(|| Entry::Failed(what())));
            }
            Event::Exited(status) => node.exit = status.to_string(),
            Event::Ended => {
                let Node { partial: [_, line], exit: how, .. } = std::mem::take(node);
                entries.extend((!line.is_empty()).then_some(Entry::Log { node: number, line }));
                entries.push(Entry::Exit { node: number, how });
            }
            Event::Notice(notice) => drop(self.notices.entry(notice).or_default().insert(number)),
            Event::Failed(why) => self.abandon(&format!("n{number} cannot continue, because {why}."))?,
            Event::Cancelled => entries.push(Entry::Abandoned(None)),
            Event::Activity { .. }
            | Event::Client(..)
            | Event::Flood(_)
            | Event::Limit(..)
            | Event::Report(..)
            | Event::RedirectedErrors(..)
            | Event::CommandServed(_)
            | Event::SyncFailed
            | Event::CommandOutput(..)
            | Event::CommandExited(..)
            | Event::ReplacingFile => {}
        }
        entries.into_iter().try_for_each(|entry| self.apply(entry))
    }

    /// Records an input, gives it to the run, and carries out the outputs.
    fn apply(&mut self, entry: Entry) -> anyhow::Result<()> {
        let outputs = self.run.apply(self.now, &entry);
        self.tape.push(self.now, entry);
        for output in outputs {
            match output {
                Output::Start(node) => self.start(node)?,
                Output::Write { node, mut line } => {
                    line.push(b'\n');
                    self.engine.write(node, &line);
                }
                Output::Kill(node) => {
                    self.engine.kill(node);
                    self.nodes.remove(&node);
                }
                Output::Pause(node) => self.engine.set_paused(node, true),
                Output::Resume(node) => self.engine.set_paused(node, false),
                Output::Event(_) => {}
            }
        }
        Ok(())
    }

    /// Leaves each node's files in its real folder, which has been empty so far.
    fn export_files(&mut self) -> std::io::Result<()> {
        self.folders.iter().try_for_each(|folder| self.engine.files(folder, None)?.export(folder, folder))
    }

    fn abandon(&mut self, why: &str) -> anyhow::Result<()> {
        let advice = "Without --virtual-time, this limit does not apply.";
        self.apply(Entry::Abandoned(Some(format!("{why} {advice}"))))
    }

    fn start(&mut self, number: u32) -> anyhow::Result<()> {
        let Trial { folder, stop, .. } = self.trial;
        let args = self.program.args;
        let folder = folder.join(format!("n{number}"));
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let folder = folder.canonicalize()?;
        self.folders.insert(folder.clone());
        let mut program = Program::new(&self.program.path, folder, 0);
        program.arguments.clone_from(&args.arguments);
        program.mounts.clone_from(&self.program.mounts);
        program.stall_limit = Duration::from_secs(args.stepping.spin_limit.into());
        program.cancel = Arc::clone(stop);
        self.nodes.insert(number, Node::default());
        self.engine.start(number, program).map_err(|error| match error {
            Error::Unavailable(_) => {
                anyhow::anyhow!("{error}. Leave out --virtual-time to test in real time")
            }
            _ => error.into(),
        })
    }
}

const LINE_BYTES_MAX: usize = 64 << 20;
const UNENDED_BYTES_SHOWN: usize = 200;
