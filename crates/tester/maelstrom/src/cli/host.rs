//! The *host*, which runs the nodes of a workload as processes. A single thread reads and writes all pipes,
//! so forwarding a message between nodes never has to wake another thread.

use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::Signal;

use super::clock::Clock;
use super::process::{Launch, Lines, Process};
use crate::results::store::Observer;
use crate::run::{Input, Output, Phase, Run};

pub(super) struct Host<'a> {
    launch: &'a Launch,
    clock: Clock,
    processes: SortedMap<u32, Process>,
    buffer: Vec<u8>,
}

impl<'a> Host<'a> {
    pub(super) fn new(launch: &'a Launch) -> Self {
        let (processes, buffer) = (SortedMap::new(), vec![0; READ_BYTES]);
        Self { launch, clock: Clock::start(), processes, buffer }
    }

    fn now(&self) -> Time {
        self.clock.now()
    }

    /// Runs the test until the workload finishes, the run fails, or `stop` is set. Then kills all nodes.
    pub(super) fn run(
        &mut self,
        run: &mut Run,
        observer: &mut dyn Observer,
        stop: &AtomicBool,
    ) -> anyhow::Result<()> {
        let mut next_progress = self.now();
        let outputs = run.handle(self.now(), Input::Timeout);
        self.carry_out(outputs, observer)?;
        while run.phase() != Phase::Over && !stop.load(Ordering::Relaxed) {
            if next_progress <= self.now() {
                observer.progress(self.now(), run);
                next_progress = self.now() + PROGRESS_EVERY;
            }
            let deadline = run.deadline().map_or(next_progress, |deadline| deadline.min(next_progress));
            for (node, pipe) in self.wait(deadline.since(self.now()))? {
                self.read(run, node, pipe, observer)?;
            }
            if run.deadline().is_some_and(|deadline| deadline <= self.now()) {
                let outputs = run.handle(self.now(), Input::Timeout);
                self.carry_out(outputs, observer)?;
            }
            for process in self.processes.values_mut() {
                if let Err(what) = process.flush() {
                    run.fail(what);
                }
            }
        }
        self.processes.clear();
        Ok(())
    }

    /// Waits until a node has output or can accept more input. Returns the readable pipes.
    fn wait(&self, limit: Duration) -> anyhow::Result<Vec<(u32, Pipe)>> {
        let mut polled = Vec::with_capacity(3 * self.processes.len());
        let mut pipes = Vec::with_capacity(polled.capacity());
        for (&node, process) in &self.processes {
            polled.push(PollFd::from_borrowed_fd(process.output.as_fd(), PollFlags::IN));
            pipes.push(Some((node, Pipe::Output)));
            if let Some(errors) = &process.errors {
                polled.push(PollFd::from_borrowed_fd(errors.as_fd(), PollFlags::IN));
                pipes.push(Some((node, Pipe::Errors)));
            }
            if process.has_unread() {
                polled.push(PollFd::from_borrowed_fd(process.input.as_fd(), PollFlags::OUT));
                pipes.push(None);
            }
        }
        let timeout = Timespec::try_from(limit)?;
        match self.clock.waiting(limit, || poll(&mut polled, Some(&timeout))) {
            Ok(_) => {}
            // A signal arrived, and its handler has set `stop`.
            Err(Errno::INTR) => return Ok(Vec::new()),
            Err(error) => return Err(error.into()),
        }
        let ready = polled.iter().zip(pipes).filter(|(fd, _)| !fd.revents().is_empty());
        Ok(ready.filter_map(|(_, pipe)| pipe).collect())
    }

    fn read(
        &mut self,
        run: &mut Run,
        node: u32,
        pipe: Pipe,
        observer: &mut dyn Observer,
    ) -> anyhow::Result<()> {
        // The node may have been killed while an earlier line of output was handled.
        let Some(process) = self.processes.get_mut(&node) else { return Ok(()) };
        if pipe == Pipe::Errors {
            return Ok(process.copy_errors(&mut self.buffer)?);
        }
        match process.read(&mut self.buffer) {
            Ok(Lines::Some(lines)) => {
                for line in lines.split(|&byte| byte == b'\n').filter(|line| !line.trim_ascii().is_empty()) {
                    let outputs = run.handle(self.now(), Input::Line { node, line });
                    self.carry_out(outputs, observer)?;
                }
            }
            Ok(Lines::Ended) => {
                let process = self.processes.remove(&node).expect("the process was looked up above");
                let how = process.end(&mut self.buffer);
                let outputs = run.handle(self.now(), Input::Ended { node, how });
                self.carry_out(outputs, observer)?;
            }
            Err(what) => run.fail(what),
        }
        Ok(())
    }

    fn carry_out(&mut self, outputs: Vec<Output>, observer: &mut dyn Observer) -> anyhow::Result<()> {
        for output in outputs {
            match output {
                Output::Start(node) => {
                    // Kill any previous process of this node first.
                    self.processes.remove(&node);
                    self.processes.insert(node, Process::start(self.launch, node)?);
                }
                Output::Write { node, line } => {
                    if let Some(process) = self.processes.get_mut(&node) {
                        process.push(&line);
                    }
                }
                Output::Kill(node) => drop(self.processes.remove(&node)),
                Output::Pause(node) => self.signal(node, Signal::STOP),
                Output::Resume(node) => self.signal(node, Signal::CONT),
                Output::Event(event) => observer.event(&event),
            }
        }
        Ok(())
    }

    fn signal(&self, node: u32, signal: Signal) {
        if let Some(process) = self.processes.get(&node) {
            process.signal(signal);
        }
    }
}

/// An output stream of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pipe {
    Output,
    Errors,
}

const READ_BYTES: usize = 64 * 1024;
const PROGRESS_EVERY: Duration = Duration::from_millis(250);
