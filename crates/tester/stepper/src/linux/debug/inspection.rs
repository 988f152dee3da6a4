//! Shows a person what a program is doing between two steps.

use std::io;
use std::path::{Path, PathBuf};

use super::core_file;
use crate::BusyThread;
use crate::channels::Side;
use crate::linux::Stepper;
use crate::linux::kernel::language::Language;
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::table::{self, Flag};
use crate::linux::kernel::threads::{Interest, State, Task, Until, Wait};
use crate::net::Protocol;
use crate::shared::{NEVER, Phase};

impl Stepper {
    /// What each thread waits for, oldest first. Each text completes the sentence "The thread ...". The run
    /// is not affected.
    pub fn waits(&self) -> Vec<String> {
        self.by_age(|_| true).into_iter().map(|(slot, _)| self.describe_state(slot)).collect()
    }

    pub(super) fn describe_state(&self, slot: usize) -> String {
        let thread = self.kernel.shared.slot(slot);
        let timeout = if thread.due_ns.get() == NEVER { "" } else { WITH_TIMEOUT };
        match (&self.kernel.tasks[&slot].state, thread.phase.get()) {
            (State::Waiting(wait), _) => describe_wait(wait),
            (State::Syncing(_), _) => "syncs a file".to_owned(),
            (State::Parked(_), _) => "runs in a loop without system calls".to_owned(),
            (State::Vforked(_), _) => "starts a child process".to_owned(),
            (_, Phase::SLEEPING) => "sleeps".to_owned(),
            (_, Phase::ON_FUTEX) => format!("waits for a lock, a queue or another thread{timeout}"),
            _ => "is running".to_owned(),
        }
    }

    /// How many threads wait for a lock or for each other without a timeout.
    pub fn endless_waits(&self) -> usize {
        self.kernel.tasks.keys().filter(|&&slot| self.waits_endlessly(slot)).count()
    }

    pub(super) fn waits_endlessly(&self, slot: usize) -> bool {
        let thread = self.kernel.shared.slot(slot);
        thread.phase.get() == Phase::ON_FUTEX && thread.due_ns.get() == NEVER
    }

    /// The thread whose turns have taken the most real time.
    pub fn busiest_thread(&self) -> Option<BusyThread> {
        let task = self.kernel.tasks.values().max_by_key(|task| task.real_time)?;
        let &Task { id, process, real_time, .. } = task;
        Some(BusyThread { id, process, name: self.describe_thread(task), real_time })
    }

    /// The real CPU time of the processes that are alive.
    pub fn cpu_time(&self) -> std::time::Duration {
        self.kernel.processes.tracees().filter_map(crate::host::tracee::Tracee::cpu_time).sum()
    }

    /// Names a thread as the program's author would. Some runtimes, such as Java's, give each thread a name.
    pub(crate) fn describe_thread(&self, task: &Task) -> String {
        let comm = task.tracee.proc_file("comm");
        let name = task.name();
        let program = comm.trim_end();
        match self.kernel.slots_of(task.process).filter(|slot| self.kernel.tasks[slot].id < task.id).count() {
            _ if task.id == task.process => format!("the main thread of `{program}`"),
            // Java's launcher runs `main` in the first thread that it starts.
            1 if Language::of(Path::new(program)) == Language::Java => "the main thread of `java`".to_owned(),
            older if name == program => format!("thread {} of `{program}` (counted by age)", older + 1),
            _ => format!("the thread `{name}` of `{program}`"),
        }
    }

    pub(super) fn by_age(&self, selects: impl Fn(&Task) -> bool) -> Vec<(usize, &Task)> {
        let mut tasks: Vec<_> =
            self.kernel.tasks.iter().map(|(&slot, task)| (slot, task)).filter(|it| selects(it.1)).collect();
        tasks.sort_by_key(|(_, task)| task.id);
        tasks
    }

    /// Writes `<prefix>-<k>.core` and a copy of the executable, `<prefix>-<k>.exe`, for the k-th process that
    /// does more than wait for a child. Returns the paths of the core files.
    pub fn write_cores(&self, prefix: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for (number, process) in (1..).zip(self.working_processes()) {
            let path = |ending| PathBuf::from(format!("{}-{number}.{ending}", prefix.display()));
            let tracee = self.kernel.processes[&process].tracee;
            let threads = self.by_age(|it| it.process == process);
            let threads: Vec<_> =
                threads.iter().map(|(slot, task)| (task.id, self.kernel.saved_registers(*slot))).collect();
            core_file::write(tracee, &threads, &path("core"))?;
            std::fs::copy(self.kernel.executable_of(tracee).0, path("exe"))?;
            paths.push(path("core"));
        }
        Ok(paths)
    }

    /// The processes, without wrappers such as a shell that has started the server.
    pub(super) fn working_processes(&self) -> Vec<i32> {
        let waits_for_child = |slot| matches!(&self.kernel.tasks[&slot].state, State::Waiting(wait) if matches!(wait.until, Until::Exit(_)));
        self.kernel.processes.ids().filter(|&id| !self.kernel.slots_of(id).all(waits_for_child)).collect()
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
        Until::Lock(_) => return "waits for a lock on a file".to_owned(),
        Until::Files(_) => "waits in select, poll or epoll".to_owned(),
        Until::Exit(_) => "waits for a child process".to_owned(),
        Until::Signal(_) => "waits for a signal".to_owned(),
        Until::Change(_) => "waits for a semaphore or for asynchronous I/O".to_owned(),
        Until::Channel(_) if table::row(wait.call.number()).has(Flag::Opening) => {
            "waits for the other end of a named pipe".to_owned()
        }
        Until::Socket { interest: Interest { file: File::Socket(socket), events }, .. } => {
            // A socket is named after the lower of its two ports, since the other one is ephemeral.
            let status = socket.status();
            let port = status.peer.map_or(u16::MAX, |peer| peer.port()).min(status.local.port());
            let kind = if status.protocol == Protocol::Tcp { "a connection on" } else { "UDP" };
            transfer(*events, &format!("{kind} port {port}"))
        }
        Until::Retry(Interest { events, .. }) | Until::Socket { interest: Interest { events, .. }, .. } => {
            transfer(*events, OTHER_FILE)
        }
        Until::Channel(it) if it.side == Side::Writing => transfer(libc::POLLOUT, OTHER_FILE),
        Until::Channel(_) | Until::Input(_) => transfer(libc::POLLIN, OTHER_FILE),
    };
    what + if wait.deadline_ns.is_some() { WITH_TIMEOUT } else { "" }
}

const WITH_TIMEOUT: &str = ", with a timeout";
const OTHER_FILE: &str = "a pipe or a similar file";
