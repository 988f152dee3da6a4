//! The host that runs one case in virtual time. It jumps from each event to the next: a deadline of the run,
//! a deadline of a node, or a line that a node has written.
//!
//! A node's clock runs slightly ahead while the node works. Its lines reach the run at the time that its
//! clock showed when it wrote them, so no node ever receives a message before it was sent.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_sim::Digest;
use ovid_stepper::{Error, Notice, Program, Step, Stepper, Stream};

use super::recording::{Entry, Recording, Tape};
use super::{Case, Session};
use crate::run::{Output, Phase, Run};

struct Host<'a> {
    session: &'a Session<'a>,
    program: &'a Path,
    seed: u64,
    folder: &'a Path,
    now: Time,
    nodes: SortedMap<u32, Node>,
    /// How often each node has been started.
    starts: SortedMap<u32, u64>,
    /// The nodes' output, ordered by time and then by sequence number.
    written: SortedMap<(Time, u64), Entry>,
    sequence: u64,
    tape: Tape,
    /// The nodes that caused each notice.
    notices: SortedMap<Notice, SortedSet<u32>>,
}

struct Node {
    stepper: Stepper,
    /// The node's own clock. It cannot take a step before this time.
    clock: Time,
    due: Option<Time>,
    is_paused: bool,
    /// The incomplete last lines of standard output and of standard error.
    partial: [Vec<u8>; 2],
}

/// Runs a case with the nodes' working directories in `folder`. The callback `goes_on` gets the virtual time
/// after each event, and can abandon the run.
pub(super) fn record(
    session: &Session<'_>,
    program: &Path,
    case: Case,
    folder: &Path,
    mut goes_on: impl FnMut(Time) -> bool,
) -> anyhow::Result<Recording> {
    let mut run = session.new_run(&case, false)?;
    let mut host = Host {
        session,
        program,
        seed: case.seed,
        folder,
        now: Time::ZERO,
        nodes: SortedMap::new(),
        starts: SortedMap::new(),
        written: SortedMap::new(),
        sequence: 0,
        tape: Tape::default(),
        notices: SortedMap::new(),
    };
    host.apply(&mut run, Entry::Timeout)?;
    while run.phase() != Phase::Over {
        if host.tape.is_full() {
            host.abandon(&mut run, "The nodes wrote more than a run in virtual time can record (512 MiB).")?;
        } else if goes_on(host.now) {
            host.next_event(&mut run)?;
        } else {
            host.apply(&mut run, Entry::Abandoned(None))?;
        }
    }
    while let Some((&node, _)) = host.nodes.first_key_value() {
        host.kill(node);
    }
    let notes = host.notices.iter().map(|(notice, nodes)| {
        let others = if nodes.len() > 1 { format!(" (and {} more)", nodes.len() - 1) } else { String::new() };
        (notice.clone(), format!("n{}{others} {notice}.", nodes.first().copied().unwrap_or_default()))
    });
    let notes = notes.collect();
    Ok(Recording::new(case, host.tape, notes, None, folder.to_owned(), &run, session.args))
}

impl Host<'_> {
    fn next_event(&mut self, run: &mut Run) -> anyhow::Result<()> {
        let line = self.written.first_key_value().map(|(&(at, _), _)| at);
        let running = self.nodes.iter().filter(|(_, node)| !node.is_paused);
        let step = running.filter_map(|(&number, node)| Some((node.due?, number))).min();
        let timeout = run.deadline();
        let Some(next) = [line, timeout, step.map(|(at, _)| at)].into_iter().flatten().min() else {
            bail!("the run has no deadline, although it has not ended");
        };
        self.now = self.now.max(next);
        if line == Some(next) {
            let (_, entry) = self.written.pop_first().expect("the line was seen above");
            self.apply(run, entry)
        } else if let Some((_, node)) = step.filter(|_| timeout != Some(next)) {
            self.step(run, node)
        } else {
            self.apply(run, Entry::Timeout)?;
            // Time moves on even if the run asks for the same deadline again.
            self.now = self.now + Duration::from_nanos(1);
            Ok(())
        }
    }

    /// Records an input, gives it to the run, and carries out the outputs.
    fn apply(&mut self, run: &mut Run, entry: Entry) -> anyhow::Result<()> {
        let outputs = entry.apply(self.now, run);
        self.tape.push(self.now, entry);
        for output in outputs {
            match output {
                Output::Start(node) => self.start(node)?,
                Output::Write { node, mut line } => {
                    let Some(node) = self.nodes.get_mut(&node) else { continue };
                    line.push(b'\n');
                    node.stepper.push_input(&line);
                    node.due = Some(self.now.max(node.clock));
                }
                Output::Kill(node) => self.kill(node),
                Output::Pause(number) | Output::Resume(number) => {
                    if let Some(node) = self.nodes.get_mut(&number) {
                        node.is_paused = matches!(output, Output::Pause(_));
                    }
                }
                Output::Event(_) => {}
            }
        }
        Ok(())
    }

    fn abandon(&mut self, run: &mut Run, why: &str) -> anyhow::Result<()> {
        let advice = "Without --virtual-time, this limit does not apply.";
        self.apply(run, Entry::Abandoned(Some(format!("{why} {advice}"))))
    }

    fn start(&mut self, number: u32) -> anyhow::Result<()> {
        self.kill(number);
        let folder = self.folder.join(format!("n{number}"));
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let hash = |words: &[u64]| {
            let mut digest = Digest::default();
            for &word in words {
                digest.word(word);
            }
            digest.value()
        };
        let earlier_starts: u64 = self.starts.values().sum();
        let starts = self.starts.entry(number).or_default();
        *starts += 1;
        let seed = hash(&[self.seed, number.into(), *starts]);
        let mut program = Program::new(self.program, folder, seed);
        program.arguments.clone_from(&self.session.args.arguments);
        // Nodes build unique ids and random seeds from their process id and their start time, so both differ
        // between nodes, as they do on a real machine.
        program.pid = u32::try_from(1000 + (hash(&[self.seed]) % PIDS + 211 * earlier_starts) % PIDS)?;
        program.stall_limit = Duration::from_secs(self.session.args.stepping.spin_limit.into());
        program.cancel = Arc::clone(self.session.stop);
        let stepper = Stepper::start(&program).map_err(|error| match error {
            Error::Unavailable(_) => {
                anyhow::anyhow!("{error}. Leave out --virtual-time to test in real time")
            }
            _ => error.into(),
        })?;
        let clock = self.now + Duration::from_nanos(seed % START_DELAY_NS_MAX);
        let node = Node { stepper, clock, due: Some(clock), is_paused: false, partial: Default::default() };
        self.nodes.insert(number, node);
        Ok(())
    }

    fn kill(&mut self, number: u32) {
        let Some(node) = self.nodes.remove(&number) else { return };
        self.written.retain(|_, entry| entry.node() != Some(number));
        for notice in node.stepper.notices() {
            self.notices.entry(notice.clone()).or_default().insert(number);
        }
    }

    fn step(&mut self, run: &mut Run, number: u32) -> anyhow::Result<()> {
        let node = self.nodes.get_mut(&number).expect("only running nodes are due");
        let step = match node.stepper.step(self.now.as_nanos()) {
            Ok(step) => step,
            Err(Error::Cancelled) => return self.apply(run, Entry::Abandoned(None)),
            Err(error) => return self.abandon(run, &format!("n{number} cannot continue, because {error}.")),
        };
        for (at, entry) in node.absorb(number, step) {
            self.sequence += 1;
            self.written.insert((at, self.sequence), entry);
        }
        if node.partial.iter().any(|partial| partial.len() > LINE_BYTES_MAX) {
            let what = format!("n{number} wrote more than {} MiB without a newline", LINE_BYTES_MAX >> 20);
            return self.apply(run, Entry::Failed(what));
        }
        Ok(())
    }
}

impl Node {
    /// Processes the result of a step. Returns the lines that the node completed and its exit, if any, with
    /// their times.
    fn absorb(&mut self, node: u32, step: Step) -> Vec<(Time, Entry)> {
        self.clock = Time::from_nanos(step.now_ns);
        self.due = step.deadline_ns.map(Time::from_nanos);
        let entry = |stream, line| match stream {
            Stream::Out => Entry::Line { node, line },
            Stream::Error => Entry::Log { node, line },
        };
        let mut entries = Vec::new();
        for output in step.output {
            let partial = &mut self.partial[usize::from(output.stream == Stream::Error)];
            for piece in output.bytes.split_inclusive(|&byte| byte == b'\n') {
                partial.extend_from_slice(piece);
                if partial.pop_if(|byte| *byte == b'\n').is_some() {
                    entries.push((
                        Time::from_nanos(output.at_ns),
                        entry(output.stream, std::mem::take(partial)),
                    ));
                }
            }
        }
        if let Some(status) = step.exit {
            let last_words = std::mem::take(&mut self.partial[1]);
            entries.extend((!last_words.is_empty()).then(|| (self.clock, entry(Stream::Error, last_words))));
            entries.push((self.clock, Entry::Exit { node, how: status.to_string() }));
        }
        entries
    }
}

/// A prime, so that steps of 211 visit every process id.
const PIDS: u64 = 29_989;
const START_DELAY_NS_MAX: u64 = 20_000_000;
const LINE_BYTES_MAX: usize = 64 << 20;
