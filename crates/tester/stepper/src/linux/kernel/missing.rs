//! Reports what a program asks for and virtual time lacks, if [`Program::reports_missing_calls`] is set.
//!
//! Most programs only probe for a missing call and then use another, so a [`Notice::Missing`] does not put
//! their failures in doubt. A [`Notice::Refused`] does, and is kept for two cases:
//!
//! - A process sets a timer of CPU time. Nothing probes for those, and they stand still during a computation.
//! - A process asks for `io_uring` and then fails without having turned to an alternative: an epoll set, a
//!   poll, another thread or another program. Runtimes such as Node.js always have one of these.
//!
//! **Invariant.** Reporting changes no run. The stop at `io_uring_setup` takes no virtual time, and is not
//! seen by the scheduler.

use std::sync::LazyLock;

use libc::{SYS_io_uring_setup, c_int, c_long};

use super::{Kernel, table};
use crate::shared::clock;
use crate::{Incident, IncidentKind, Notice, Program};

/// Whether the filter must stop a thread at a [probed](table::Flag::Probed) call, instead of failing it.
pub(crate) fn is_watched(program: &Program, number: c_long) -> bool {
    number == SYS_io_uring_setup && program.reports_missing_calls && *HAS_IO_URING
}

impl Kernel {
    pub(crate) fn note_missing_call(&mut self, number: c_long) {
        if self.program.reports_missing_calls && !table::row(number).has(table::Flag::OftenFails) {
            self.notice(Notice::Missing(format!("tries the system call {}", table::name(number))));
        }
    }

    pub(crate) fn note_restriction(&mut self, what: String) {
        if self.program.reports_missing_calls {
            self.notice(Notice::Restricted(what));
        }
    }

    pub(crate) fn note_incident(&mut self, kind: IncidentKind) {
        const { assert!(crate::BOOT_NS == clock::BOOT_NS, "a reporter's readings are turned into times") };
        if !self.program.reports_missing_calls {
            return;
        }
        let (now_ns, task) = (self.shared.clock.between_readings(), self.tasks.get(&self.current));
        let incident =
            Incident { kind, during_ns: now_ns..=now_ns, thread: task.and_then(|it| it.name.clone()) };
        match self.incidents.iter_mut().filter(|it| it.is_like(&incident)).nth(INCIDENTS_PER_STEP_MAX - 1) {
            Some(latest) => latest.absorb(&incident),
            None => self.incidents.push(incident),
        }
    }

    pub(crate) fn note_cpu_timer(&mut self) {
        if self.program.reports_missing_calls {
            self.notice(Notice::Refused("sets a timer that measures its computations".to_owned()));
        }
    }

    /// Call this when a process has died, with the status that `wait` gives.
    pub(super) fn note_unmet_need(&mut self, id: i32, status: c_int) {
        let process = &self.processes[&id];
        let has_given_up =
            libc::WIFEXITED(status) && status != 0 || process.fatal_signal == Some(libc::SIGABRT);
        if process.needs_io_uring && has_given_up {
            self.notice(Notice::Refused("fails after it has asked for io_uring".to_owned()));
        }
    }
}

/// For each kind.
const INCIDENTS_PER_STEP_MAX: usize = 100;

/// If the machine lacks it too, virtual time is not to blame. A stop would then also let a container's filter
/// choose the error.
static HAS_IO_URING: LazyLock<bool> = LazyLock::new(|| {
    // SAFETY: the kernel rejects the null pointer, and creates nothing.
    let result = unsafe { libc::syscall(SYS_io_uring_setup, 0, 0_usize) };
    result < 0 && std::io::Error::last_os_error().raw_os_error() == Some(libc::EFAULT)
});
