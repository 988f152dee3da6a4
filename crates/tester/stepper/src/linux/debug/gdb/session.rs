//! Carries out GDB's requests, in the present or in the past, and decides which halts are stops for GDB.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use gdbstub::common::Signal;
use gdbstub::stub::MultiThreadStopReason;
use gdbstub::target::ext::base::reverse_exec::ReplayLogPosition;
use gdbstub::target::ext::breakpoints::WatchKind;
use libc::c_int;

use super::debuggee::Debuggee;
use super::history::{History, Progress, Replay};
use super::link::Link;
use super::position::{Event, Watch};
use super::reverse::{Found, Search, Trail};
use super::scene::Scene;
use super::stub::{Request, Stub, tid_of};
use super::tap::{Arrivals, Wants};
use super::{driver, functions, stretch_number};
use crate::DebugPort;
use crate::host::call;
use crate::linux::Stepper;
use crate::linux::kernel::arch;

#[derive(Default)]
pub(super) enum Session {
    /// Only the history is recorded.
    #[default]
    Passive,
    /// The function shows a message on ovid's terminal.
    Listening(DebugPort, Box<dyn Fn(&str)>),
    Connected(Box<Client>, Box<dyn Fn(&str)>),
    Over,
}

pub(super) struct Client {
    link: Link,
    stub: Stub,
    debuggee: Debuggee,
    /// The thread of the latest stop.
    focus: i32,
    /// GDB sees the stepping thread at this address, at which it has yet to arrive. The step begins there.
    step_start: Option<u64>,
    /// How the host's latest program has exited by itself.
    exit: Option<ExitStatus>,
}

/// What GDB is told about the thread in focus.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Breakpoint,
    Access(Watch),
    Signal(c_int),
    /// A replay can go no further in this direction.
    Limit(ReplayLogPosition),
}

/// Lasts from a stop of the real program until that runs again.
struct Visit<'a> {
    client: &'a mut Client,
    live: &'a Stepper,
    history: &'a mut History,
    /// Its cursor leads to the present.
    past: Option<Replay>,
    trail: Trail,
}

impl Session {
    pub(super) fn listen(&mut self, port: DebugPort, tell: Box<dyn Fn(&str)>) {
        if matches!(self, Self::Passive) {
            *self = Self::Listening(port, tell);
        }
    }

    pub(super) fn has_connected(&self) -> bool {
        matches!(self, Self::Connected(..) | Self::Over)
    }

    pub(super) fn is_over(&self) -> bool {
        matches!(self, Self::Over)
    }

    pub(super) fn begin_program(&mut self, live: &mut Stepper) {
        if let Self::Connected(client, _) = self {
            client.link.say("the server starts again");
            client.exit = None;
            client.stub.request = Request::default();
            live.tap_mut().debuggee = client.debuggee.clone();
            live.tap_mut().wants = client.stub.wants();
        }
    }

    pub(super) fn end_program(&mut self, exit: Option<ExitStatus>) {
        if let Self::Connected(client, _) = self {
            let how = exit.map_or_else(|| "was killed".to_owned(), |status| format!("has ended ({status})"));
            client.link.say(&format!("the server {how}"));
            client.exit = exit;
        }
    }

    pub(super) fn between_steps(&mut self, live: &mut Stepper, history: &mut History) {
        history.consider_saving_present(live);
        let stops = match self {
            Self::Listening(..) => {
                live.tap_mut().debuggee = Debuggee::choose(live);
                live.tap_mut().wants.arrivals = Arrivals::FromStretch(0);
                true
            }
            Self::Connected(client, _) => client.link.is_interrupted(),
            Self::Passive | Self::Over => false,
        };
        if stops && live.tap().debuggee.tasks(live).next().is_some() {
            driver::halt_between_steps(live);
            self.stop(live, history, INTERRUPT);
        }
    }

    pub(super) fn at_halt(&mut self, live: &mut Stepper, history: &mut History) {
        let stop = match self {
            Self::Listening(..) => Some(INTERRUPT),
            Self::Connected(client, _) => client.stop_at_halt(live),
            Self::Passive | Self::Over => None,
        };
        if let Some(stop) = stop {
            self.stop(live, history, stop);
        }
    }

    fn stop(&mut self, live: &mut Stepper, history: &mut History, stop: Stop) {
        let (served, tell) = match std::mem::replace(self, Self::Over) {
            Self::Listening(port, tell) => {
                tell(&live.tap().debuggee.invitation(live, port.address()));
                (Client::accept(&port, live, history), tell)
            }
            Self::Connected(mut client, tell) => (client.visit(live, history, stop).map(|()| client), tell),
            Self::Passive | Self::Over => unreachable!("nothing stops without GDB"),
        };
        match served {
            Ok(client) => {
                live.tap_mut().wants = client.stub.wants();
                *self = Self::Connected(client, tell);
            }
            Err(error) => {
                if !matches!(error.kind(), io::ErrorKind::NotConnected | io::ErrorKind::Interrupted) {
                    tell(&format!("continues without GDB: {error}"));
                }
                live.tap_mut().wants = Wants::default();
            }
        }
    }
}

impl Client {
    /// Waits for GDB, and serves its first visit.
    fn accept(port: &DebugPort, live: &Stepper, history: &mut History) -> io::Result<Box<Self>> {
        loop {
            let mut stub = Stub::default();
            let link = Link::accept(port, &mut stub, &live.kernel.program.cancel)?;
            let debuggee = live.tap().debuggee.clone();
            let mut client = Box::new(Self { link, stub, debuggee, focus: 0, step_start: None, exit: None });
            match client.visit(live, history, INTERRUPT) {
                Err(error) if !client.link.is_established => log::debug!("gdb: a peer has left: {error}"),
                result => return result.map(|()| client),
            }
        }
    }

    fn visit(&mut self, live: &Stepper, history: &mut History, first: Stop) -> io::Result<()> {
        let mut visit = Visit { client: self, live, history, past: None, trail: Trail::default() };
        let mut next = Some(first);
        while let Some(stop) = next {
            visit.show(stop)?;
            next = if visit.client.link.is_interrupted() {
                Some(INTERRUPT)
            } else if visit.client.stub.request.is_reverse {
                Some(visit.go_back())
            } else {
                visit.go_forward()
            };
        }
        Ok(())
    }

    /// Whether the latest halt ends GDB's request to go forward.
    fn stop_at_halt(&mut self, stepper: &Stepper) -> Option<Stop> {
        let tap = stepper.tap();
        let request = &mut self.stub.request;
        if request.stepping.is_some_and(|id| tap.debuggee.tasks(stepper).all(|(_, it)| it.id != id)) {
            *request = Request::default();
        }
        let is_stepping = request.stepping == Some(tap.thread);
        // GDB fails an assertion if another thread stops while it steps over a breakpoint.
        if request.is_exclusive && !is_stepping {
            return None;
        }
        let stop = match tap.position.event()? {
            Event::Arrival(address) if is_stepping => {
                (self.step_start.take() != Some(address)).then_some(STEP)?
            }
            Event::Arrival(address) => {
                self.stub.breakpoints.contains(&address).then_some(Stop::Breakpoint)?
            }
            Event::Access(watch) => {
                self.stub.wants().watches.contains(&watch).then_some(Stop::Access(watch))?
            }
            Event::Signal(signal) => Stop::Signal(signal),
            // That breakpoint must be back before another thread runs.
            Event::TurnEnd => (request.is_exclusive && self.step_start.is_none()).then_some(STEP)?,
        };
        self.focus = tap.thread;
        Some(stop)
    }

    fn serve(&mut self, stop: Stop) -> io::Result<()> {
        if stop == INTERRUPT {
            self.link.clear_interrupt();
        }
        let tid = tid_of(self.focus);
        let reason = match stop {
            Stop::Breakpoint => MultiThreadStopReason::SwBreak(tid),
            Stop::Access(Watch { address, includes_reads, .. }) => {
                let kind = if includes_reads { WatchKind::ReadWrite } else { WatchKind::Write };
                MultiThreadStopReason::Watch { tid, kind, addr: address }
            }
            Stop::Signal(signal) => {
                MultiThreadStopReason::SignalWithThread { tid, signal: signal_of(signal) }
            }
            Stop::Limit(pos) => MultiThreadStopReason::ReplayLog { tid: Some(tid), pos },
        };
        self.link.serve(&mut self.stub, reason)
    }

    /// Tells the user why a request has failed, and returns the stop that takes its place.
    fn explain(&mut self, what: &str, error: &io::Error, stop: Stop) -> Stop {
        if error.kind() == io::ErrorKind::Interrupted {
            return INTERRUPT;
        }
        self.link.say(&format!("{what}: {error}"));
        stop
    }

    /// The registers of the thread in which GDB now wants to run a function.
    fn pending_call(&self) -> Option<Vec<u64>> {
        let thread = self.stub.scene.as_ref()?.threads.iter().find(|it| it.is_calling())?;
        (!self.stub.request.is_reverse).then(|| arch::values(&thread.registers.general))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.link.say("the run is over");
        let status = self.exit.unwrap_or(ExitStatus::from_raw(libc::SIGKILL));
        let reason = match status.signal() {
            Some(signal) => MultiThreadStopReason::Terminated(signal_of(signal)),
            None => MultiThreadStopReason::Exited(crate::exit_code(status) as u8),
        };
        self.link.finish(&mut self.stub, reason);
    }
}

impl Visit<'_> {
    fn shown(&self) -> &Stepper {
        self.past.as_ref().map_or(self.live, |it| &it.stepper)
    }

    /// Serves GDB until it wants to leave this position.
    fn show(&mut self, stop: Stop) -> io::Result<()> {
        let scene = Scene::of(self.shown(), self.client.focus)
            .ok_or_else(|| io::Error::other("it has no threads"))?;
        self.client.focus = scene.threads[0].id;
        self.client.stub.scene = Some(scene);
        self.client.serve(stop)?;
        let (mut copy, mut failed_call) = (None, None);
        // Continuing a function that has failed abandons it.
        while self.client.pending_call().is_some_and(|call| Some(call) != failed_call) {
            let stop = self.call_function(&mut copy).unwrap_or_else(|error| {
                self.client.explain("cannot call a function", &error, Stop::Signal(libc::SIGSYS))
            });
            failed_call = self.client.pending_call().filter(|_| stop != STEP && stop != Stop::Breakpoint);
            self.client.serve(stop)?;
        }
        let scene = self.client.stub.scene.take().expect("it was set above");
        if scene.is_changed() {
            self.client.link.say("the run continues without your changes to memory and registers");
        }
        let tap = self.shown().tap();
        let has_arrived =
            |id: i32| id == tap.thread && matches!(tap.position.event(), Some(Event::Arrival(_)));
        let waiting = self.client.stub.request.stepping.filter(|&id| !has_arrived(id));
        self.client.step_start =
            waiting.and_then(|id| scene.thread(id)).map(|it| *call::pc(&mut { it.original }));
        Ok(())
    }

    fn call_function(&mut self, copy: &mut Option<Replay>) -> io::Result<Stop> {
        let here = self.shown().tap().position.clone();
        let copy = match copy {
            Some(copy) => copy,
            None => copy.insert(self.search(|search| search.seek(&here, &here))?),
        };
        driver::remove_tap(&mut copy.stepper);
        let Client { link, stub, focus, .. } = &mut *self.client;
        let scene = stub.scene.as_mut().expect("a call is pending");
        scene.move_to(&copy.stepper)?;
        let thread = scene.threads.iter_mut().find(|it| it.is_calling()).expect("a call is pending");
        *focus = thread.id;
        let steps = stub.request.stepping == Some(thread.id);
        match functions::run(&mut copy.stepper, thread, &stub.breakpoints, steps, link) {
            Ok(libc::SIGTRAP)
                if !steps && stub.breakpoints.contains(call::pc(&mut thread.registers.general)) =>
            {
                Ok(Stop::Breakpoint)
            }
            Ok(signal) => Ok(Stop::Signal(signal)),
            Err(error) => Err(io::Error::other(error.to_string())),
        }
    }

    fn go_back(&mut self) -> Stop {
        let (from, present) = (self.shown().tap().position.clone(), &self.live.tap().position);
        let (wants, stepping) = (self.client.stub.wants(), self.client.stub.request.stepping);
        let result = self.search(|search| {
            let found = match stepping {
                Some(thread) => search.previous_instruction(&from, thread, &wants.watches)?,
                None => search.previous_hit(&from, &wants)?,
            };
            let (position, stop) = match found {
                Found::Instruction(position) => {
                    (position, if stepping.is_some() { STEP } else { Stop::Breakpoint })
                }
                Found::Access(position, watch) => (position, Stop::Access(watch)),
                Found::Beginning(position) => (position, BEGINNING),
            };
            Ok((search.seek(&position, present)?, stop))
        });
        match result {
            Ok((replay, stop)) => {
                if let Some(why) = self.history.why_forgotten().filter(|_| stop == BEGINNING) {
                    self.client.link.say(&format!("the server cannot go back further, because {why}"));
                }
                self.client.focus = stepping.unwrap_or(replay.stepper.tap().thread);
                self.past = Some(replay).filter(|it| !it.stepper.tap().cursors[0].is_reached());
                stop
            }
            Err(error) => self.client.explain("cannot take the server back", &error, BEGINNING),
        }
    }

    /// Replays the past up to the next stop. `None` if there is none up to and including the present.
    fn go_forward(&mut self) -> Option<Stop> {
        let mut replay = self.past.take()?;
        replay.stepper.tap_mut().wants = self.client.stub.wants();
        let stop = loop {
            let progress = self.history.advance(&mut replay);
            let (stepper, present) = (&replay.stepper, &replay.stepper.tap().cursors[0]);
            if progress.is_ok()
                && (present.is_reached() || present.is_missed(stretch_number(&stepper.kernel)))
            {
                return self.client.stop_at_halt(self.live);
            }
            match progress {
                Ok(Progress::Halted) => {
                    if let Some(stop) = self.client.stop_at_halt(stepper) {
                        break stop;
                    }
                }
                Ok(Progress::BetweenSteps) => {
                    if self.client.link.is_interrupted()
                        && stepper.tap().debuggee.tasks(stepper).next().is_some()
                    {
                        driver::halt_between_steps(&mut replay.stepper);
                        break INTERRUPT;
                    }
                }
                Err(error) => {
                    let end = Stop::Limit(ReplayLogPosition::End);
                    return Some(self.client.explain("the server is back in the present", &error, end));
                }
            }
        };
        self.past = Some(replay);
        Some(stop)
    }

    fn search<T>(&mut self, work: impl FnOnce(&mut Search<'_>) -> io::Result<T>) -> io::Result<T> {
        work(&mut Search {
            history: self.history,
            debuggee: self.client.debuggee.clone(),
            trail: &mut self.trail,
            is_interrupted: &mut || self.client.link.is_interrupted(),
        })
    }
}

/// GDB has its own numbers, which agree with those of Linux only in part.
fn signal_of(signal: c_int) -> Signal {
    match signal {
        libc::SIGBUS => Signal::SIGBUS,
        libc::SIGUSR1 => Signal::SIGUSR1,
        libc::SIGUSR2 => Signal::SIGUSR2,
        libc::SIGIO => Signal::SIGIO,
        libc::SIGPWR => Signal::SIGPWR,
        libc::SIGSYS => Signal::SIGSYS,
        1..=15 | 24..=28 => Signal(signal as u8),
        _ => Signal::UNKNOWN,
    }
}

const STEP: Stop = Stop::Signal(libc::SIGTRAP);
const INTERRUPT: Stop = Stop::Signal(libc::SIGINT);
const BEGINNING: Stop = Stop::Limit(ReplayLogPosition::Begin);
