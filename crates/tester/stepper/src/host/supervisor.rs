//! Runs a program on its host in real time.
//!
//! With a control socket, the supervisor lives as long as any process of the program. It answers the start
//! with the line `started`, or with `unavailable TEXT`, `unstartable TEXT` or `failed TEXT`. It writes
//! `status N` when the first process exits with status N, or by signal -N. It takes the requests `pause` and
//! `resume`, answers each with `done`, and kills the program when the requests end.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use libc::{c_int, c_long};
use ovid_sorted::SortedMap;

use super::call::{self, Call};
use super::filter::{self, Rule};
use super::injection::BOUNDARY;
use super::launch::Launch;
use super::tracee::Tracee;
use super::{Interceptor, ProcessIds, paths, sockets};
use crate::sys;
use crate::{Error, Program};

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The process of each thread.
    threads: SortedMap<Tracee, Tracee>,
    is_paused: bool,
    is_ending: bool,
}

/// Runs `program` in real time, and returns the status of its first process. Without `control`, the
/// program inherits standard input, and its other processes are killed when the first one exits.
pub fn supervise(program: &Program, control: Option<&File>) -> Result<ExitStatus, Error> {
    let report = |line: &str| drop(control.map(|mut control| control.write_all(line.as_bytes())));
    let (mut interceptor, first) =
        start(program, control.is_some()).inspect_err(|error| report(&failure(error)))?;
    let shared = Arc::new(Shared::default());
    shared.lock().adopt(first, &mut interceptor);
    report("started\n");
    if let Some(control) = control {
        let (control, shared) = (control.try_clone(), Arc::clone(&shared));
        let serve = |control| std::thread::Builder::new().spawn(move || shared.serve(&control));
        control.and_then(serve).map_err(|error| Error::Lost(error.to_string()))?;
    }
    first.resume(0);
    let mut first_status = None;
    while let Ok((tracee, status)) = interceptor.next_event() {
        let mut state = shared.lock();
        if libc::WIFSTOPPED(status) {
            let signal = state.handle_stop(&mut interceptor, tracee, status);
            state =
                shared.changed.wait_while(state, |it| it.is_paused).unwrap_or_else(PoisonError::into_inner);
            if state.is_ending {
                tracee.kill();
            }
            interceptor.resume(tracee, signal);
            continue;
        }
        state.threads.remove(&tracee);
        interceptor.forget(tracee);
        if tracee == first && first_status.is_none() {
            report(&status_line(*first_status.insert(ExitStatus::from_raw(status))));
            if control.is_none() {
                state.end();
            }
        }
    }
    first_status.ok_or_else(|| Error::Lost("its first process has disappeared".to_owned()))
}

fn start(program: &Program, is_controlled: bool) -> Result<(Interceptor, Tracee), Error> {
    let cannot_start = |error| Error::Unavailable(format!("cannot set up the host: {error}"));
    sys::hide_this_process();
    let host = program.host.clone().unwrap_or_default();
    let mut interceptor = Interceptor::new(&host, host.network.is_some(), None).map_err(cannot_start)?;
    let signals = SIGNALS.into_iter().map(|number| (number, Rule::Stop));
    let rules = paths::rules().chain(sockets::rules()).chain(signals).chain(filter::escapes());
    let launch = Launch {
        paths: Vec::new(),
        streams: if is_controlled {
            vec![File::open("/dev/null").map_err(cannot_start)?.into()]
        } else {
            Vec::new()
        },
        environment: std::env::vars_os().collect(),
        filter: filter::assemble(rules, Rule::Allow),
        landlock: None,
        prepare: || {},
    };
    let first = interceptor.launch(program, launch)?;
    Ok((interceptor, first))
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A pause stops each thread with a signal. The main loop holds the first thread that reports, and with
    /// it all others. This needs neither `PTRACE_INTERRUPT` nor `PTRACE_LISTEN`, which gVisor lacks.
    fn serve(&self, mut control: &File) {
        for request in BufReader::new(control).lines().map_while(Result::ok) {
            let mut state = self.lock();
            state.is_paused = request == "pause";
            for (thread, process) in state.threads.iter().filter(|_| state.is_paused) {
                sys::signal_thread(process.0, thread.0, libc::SIGSTOP);
            }
            self.changed.notify_one();
            let _ = control.write_all(b"done\n");
        }
        self.lock().end();
        self.changed.notify_one();
    }
}

impl State {
    /// Returns the signal to deliver.
    fn handle_stop(&mut self, interceptor: &mut Interceptor, tracee: Tracee, status: c_int) -> c_int {
        let process = self.adopt(tracee, interceptor).unwrap_or(tracee);
        match status >> 16 {
            libc::PTRACE_EVENT_SECCOMP => {
                let Some(registers) = tracee.registers() else { return 0 };
                let call = Call { tracee, process, registers };
                if SIGNALS.contains(&call.number()) {
                    self.confine_signal(&call);
                } else {
                    interceptor.enter(&call, self);
                }
            }
            libc::PTRACE_EVENT_EXEC => {
                // The thread that called `execve` has taken the id of its process.
                if let Some(caller) = tracee.event_subject().filter(|&caller| caller != tracee) {
                    self.threads.remove(&caller);
                    interceptor.forget(caller);
                }
                interceptor.forget(tracee);
            }
            libc::PTRACE_EVENT_CLONE | libc::PTRACE_EVENT_FORK | libc::PTRACE_EVENT_VFORK => {
                tracee.event_subject().and_then(|child| self.adopt(child, interceptor));
            }
            0 => match status >> 8 {
                BOUNDARY => interceptor.leave(tracee),
                libc::SIGSTOP => {}
                signal => {
                    call::restart_if(tracee, || tracee.status().ignored_signals() >> (signal - 1) & 1 == 1);
                    return signal;
                }
            },
            _ => {}
        }
        0
    }

    /// Registers a thread, unless it has already died. Returns its process.
    fn adopt(&mut self, tracee: Tracee, interceptor: &mut Interceptor) -> Option<Tracee> {
        if let Some(&process) = self.threads.get(&tracee) {
            return Some(process);
        }
        let status = tracee.status();
        let process = Tracee(status.id("Tgid:").filter(|_| status.id("TracerPid:") != Some(0))?);
        self.threads.insert(tracee, process);
        if let Some(network) = interceptor.network.as_mut().filter(|_| process == tracee) {
            network.announce_process(process);
        }
        Some(process)
    }

    /// Keeps signals among the program's own processes.
    fn confine_signal(&self, call: &Call) {
        let [target, signal, ..] = call.arguments().map(|argument| argument as i32);
        let mut processes = self.threads.iter().filter(|(thread, process)| thread == process).map(|it| *it.1);
        let is_own = match (call.number(), target) {
            (libc::SYS_kill, -1) => {
                processes.filter(|&other| other != call.process).for_each(|other| other.signal(signal));
                return call.skip(0);
            }
            (libc::SYS_kill, 0) => true,
            (libc::SYS_kill, ..0) => processes.any(|process| process.group() == target.checked_neg()),
            _ => self.real(target).is_some(),
        };
        if !is_own {
            call.skip(-i64::from(libc::ESRCH));
        }
    }

    fn end(&mut self) {
        (self.is_ending, self.is_paused) = (true, false);
        self.threads.values().for_each(|process| process.kill());
    }
}

impl ProcessIds for State {
    fn real(&self, id: i32) -> Option<Tracee> {
        let awaits_parent = || {
            let status = Tracee(id).status();
            status.is_zombie()
                && status.id("PPid:").is_some_and(|parent| self.threads.contains_key(&Tracee(parent)))
        };
        (self.threads.contains_key(&Tracee(id)) || awaits_parent()).then_some(Tracee(id))
    }

    fn shown(&self, tracee: Tracee) -> i32 {
        tracee.0
    }
}

fn status_line(status: ExitStatus) -> String {
    line("status", crate::exit_code(status))
}

fn failure(error: &Error) -> String {
    match error {
        Error::Unavailable(why) => line("unavailable", why),
        Error::Start(_) => line("unstartable", error),
        _ => line("failed", error),
    }
}

/// Formats one line of a reply. The text may contain a path that the program chose, and a newline in that
/// path must not start another line.
fn line(kind: &str, text: impl std::fmt::Display) -> String {
    format!("{kind} {}\n", text.to_string().replace(char::is_control, "?"))
}

/// The calls whose first argument is the target of a signal.
const SIGNALS: [c_long; 6] = [
    libc::SYS_kill,
    libc::SYS_tkill,
    libc::SYS_tgkill,
    libc::SYS_rt_sigqueueinfo,
    libc::SYS_rt_tgsigqueueinfo,
    libc::SYS_pidfd_open,
];
