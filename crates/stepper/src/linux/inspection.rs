//! Shows a person what a program is doing between two steps.

use std::io;
use std::path::{Path, PathBuf};

use super::open_files::File;
use super::scheduler::{Cause, Interest, State, Until, Wait};
use super::{Stepper, core_file};
use crate::host::ProcessIds as _;
use crate::host::tracee::Tracee;
use crate::net::Protocol;

impl Stepper {
    /// What each thread waits for, oldest first. Each text completes the sentence "The thread ...". The run
    /// is not affected.
    pub fn waits(&self) -> Vec<String> {
        let texts = self.tasks.iter().map(|task| match &task.state {
            State::Waiting(wait) => describe_wait(wait),
            State::Stalled(stall) if matches!(stall.cause, Cause::Sync(_)) => "syncs a file".to_owned(),
            State::Parked(_) => "runs in a loop without system calls".to_owned(),
            State::Vforked(_) => "starts a child process".to_owned(),
            State::Exiting => "has exited".to_owned(),
            State::Ready | State::Preempted(_) | State::Stalled(_) => "is running".to_owned(),
        });
        texts.collect()
    }

    /// Writes `<prefix>-<k>.core` and a copy of the executable, `<prefix>-<k>.exe`, for the k-th process that
    /// does more than wait for a child. Returns the paths of the core files.
    pub fn write_cores(&self, prefix: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for (number, process) in (1..).zip(self.working_processes()) {
            let path = |ending| PathBuf::from(format!("{}-{number}.{ending}", prefix.display()));
            let threads = self.tasks.iter().filter(|task| task.process == process);
            let threads: Vec<_> = threads.map(|task| (task.tracee, self.ids.shown(task.tracee))).collect();
            core_file::write(&threads, &path("core"))?;
            std::fs::copy(process.proc_path("exe"), path("exe"))?;
            paths.push(path("core"));
        }
        Ok(paths)
    }

    /// Makes the runtimes print their stacks in the next steps, after which most of them exit. Go and Java do
    /// so on SIGQUIT, and Python's `faulthandler` on SIGABRT.
    pub fn request_stacks(&mut self) {
        for process in self.working_processes() {
            let caught = process.status().signals("SigCgt:");
            let signal = [libc::SIGQUIT, libc::SIGABRT].into_iter().find(|it| caught >> (it - 1) & 1 == 1);
            signal.inspect(|&signal| process.signal(signal));
        }
        self.may_have_signals = true;
    }

    /// The processes, without wrappers such as a shell that has started the server.
    fn working_processes(&self) -> Vec<Tracee> {
        let waits_for_child =
            |state: &State| matches!(state, State::Waiting(wait) if matches!(wait.until, Until::Exit(_)));
        let first_threads = self.tasks.iter().filter(|task| task.tracee == task.process);
        first_threads
            .filter(|task| self.threads_of(task.process) > 1 || !waits_for_child(&task.state))
            .map(|task| task.process)
            .collect()
    }
}

fn describe_wait(wait: &Wait) -> String {
    let transfer = |events: i16, file: &str| match wait.call.number() {
        libc::SYS_accept | libc::SYS_accept4 => format!("waits to accept {file}"),
        libc::SYS_connect => format!("waits to open {file}"),
        _ if events & libc::POLLIN != 0 => format!("waits to read from {file}"),
        _ => format!("waits to write to {file}"),
    };
    let what = match &wait.until {
        Until::Deadline => return "sleeps".to_owned(),
        Until::Lock(_) => return "waits for a lock on a file".to_owned(),
        Until::Futex(_) => "waits for a lock, a queue or another thread".to_owned(),
        Until::Files(_) => "waits in select, poll or epoll".to_owned(),
        Until::Exit(_) => "waits for a child process".to_owned(),
        Until::Signal(_) => "waits for a signal".to_owned(),
        Until::Change(_) => "waits for a semaphore or for asynchronous I/O".to_owned(),
        Until::Pipe(_) => "waits for the other end of a named pipe".to_owned(),
        Until::Socket { interest: Interest { file: File::Socket(socket), events }, .. } => {
            // A socket is named after the lower of its two ports, since the other one is ephemeral.
            let status = socket.status();
            let port = status.peer.map_or(u16::MAX, |peer| peer.port()).min(status.local.port());
            let kind = if status.protocol == Protocol::Tcp { "a connection on" } else { "UDP" };
            transfer(*events, &format!("{kind} port {port}"))
        }
        Until::Transfer { events, .. }
        | Until::Retry(Interest { events, .. })
        | Until::Socket { interest: Interest { events, .. }, .. } => transfer(*events, OTHER_FILE),
        Until::Written { .. } => transfer(libc::POLLOUT, OTHER_FILE),
    };
    what + if wait.deadline_ns.is_some() { ", with a timeout" } else { "" }
}

const OTHER_FILE: &str = "a pipe or a similar file";
