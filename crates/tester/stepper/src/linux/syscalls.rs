//! Decides what happens to each system call at which the [`filter`] stops a thread.
//!
//! A call's row in the [`table`] names its handler, a method of [`Syscall`]. The handler reads and changes
//! the [`Kernel`], and returns an [`Action`] for the scheduler to carry out. It never blocks: it returns a
//! wait instead, and [`end_wait`] continues the call later.
//!
//! **Invariant.** [`Syscall`] is private, so the layers above enter only through the functions of this file.

mod aio;
mod channels;
mod container;
mod control;
mod copying;
mod disk;
mod epoll;
mod figures;
mod files;
pub(super) mod filter;
mod handlers;
mod ids;
mod inotify;
mod ipc;
mod layout;
mod limits;
mod listings;
mod locks;
mod machine;
mod messages;
mod names;
pub(super) mod opening;
mod options;
mod owners;
mod polling;
mod priorities;
mod proc;
mod processes;
mod ptrace;
mod quick;
mod read_only;
mod refused_options;
pub(super) mod requests;
mod segments;
mod semaphores;
mod signalfd;
mod signals;
mod sockets;
mod status;
mod terminals;
mod timers;
mod transfers;
mod users;

pub(super) use self::quick::interrupt_quick_wait;
use super::kernel::Kernel;
use super::kernel::arch::libc;
use super::kernel::open_files::File;
use super::kernel::signals::RESTART;
use super::kernel::table::{self, Flag, commands};
use super::kernel::threads::{Action, Interest, Until, Wait, Wake};
use crate::host::call::Call;
use crate::host::tracee::Errno;
use crate::shared::Phase;
use crate::shared::clock::TICK_NS;
use crate::shared::costs::Price;
use crate::shared::quick::is_worth_patching;
use crate::{Notice, host};

/// A call of the running thread, with all that its handler can reach. There is no path to the scheduler, the
/// tracer or the snapshots.
struct Syscall<'a> {
    kernel: &'a mut Kernel,
    call: &'a Call,
}

/// Decides about a call of the running thread, whose process is at the seccomp stop.
pub(super) fn dispatch(kernel: &mut Kernel, call: &Call) -> Result<Action, Errno> {
    Syscall { kernel, call }.dispatch()
}

/// Completes a call whose wait is over. If it has to wait again, it keeps its deadline.
pub(super) fn end_wait(kernel: &mut Kernel, wait: Wait, wake: Wake) -> Result<Action, Errno> {
    assert_eq!(wait.call.tracee, kernel.task().tracee, "only the running thread's wait can end");
    let call = wait.call;
    Syscall { kernel, call: &call }.end_wait(wait, wake)
}

/// Makes the last changes to a call that the real kernel is about to run.
pub(super) fn pass(kernel: &mut Kernel, call: &Call) {
    Syscall { kernel, call }.pass();
}

/// Whether no other thread or server can tell that a call has happened: bookkeeping, reading a file, and
/// logging.
pub(super) fn is_unobservable(kernel: &mut Kernel, call: &Call) -> bool {
    Syscall { kernel, call }.is_unobservable()
}

/// Whether [`dispatch`] adds a call to the host's [backlog](crate::shared::costs), whatever its handler does.
#[allow(dead_code, reason = "only some builds record the starts of programs")]
pub(super) fn has_price_of_stop(kernel: &mut Kernel, call: &Call) -> bool {
    Syscall { kernel, call }.has_price_of_stop()
}

/// The address of a result that a call cannot do without. Writing words to a null pointer would succeed.
fn required(address: u64) -> Result<u64, Errno> {
    if address == 0 { Err(Errno::FAULT) } else { Ok(address) }
}

impl Call {
    fn wait(&self, until: Until, deadline_ns: Option<u64>) -> Action {
        Action::Wait(Box::new(Wait::new(self, until, deadline_ns)))
    }
}

impl Syscall<'_> {
    fn is_unobservable(&mut self) -> bool {
        let [first, second, third, ..] = self.call.arguments().map(|argument| argument as i32);
        match self.call.number() {
            libc::SYS_open => second & libc::O_ACCMODE == libc::O_RDONLY,
            libc::SYS_openat => third & libc::O_ACCMODE == libc::O_RDONLY,
            libc::SYS_read | libc::SYS_pread64 => {
                self.kernel.descriptors.is_untracked_file(self.call.process, first)
            }
            // Python lists folders to find a module, such as pdb, unless it still has their listings.
            libc::SYS_close => {
                self.kernel.descriptors.is_untracked_file(self.call.process, first)
                    || self.kernel.descriptors.is_unused(self.call.process, first)
                    || self.kernel.process().language == super::kernel::language::Language::Python
                        && self.kernel.descriptors.is_folder(self.call.process, first)
            }
            libc::SYS_write | libc::SYS_writev
                if matches!(first, 1 | 2)
                    && self.kernel.descriptors.channel(self.call.process, first).is_none() =>
            {
                let metadata = self.descriptor(first).ok().and_then(|it| it.metadata().ok());
                metadata
                    .and_then(|it| self.kernel.streams.output_stream(&it))
                    .is_some_and(|stream| self.kernel.streams.is_log(stream))
            }
            libc::SYS_fcntl => commands::OF_DESCRIPTORS.contains(&second),
            number => table::row(number).has(Flag::Bookkeeping),
        }
    }

    /// The calls that the guest may answer are left out, because a shortcut must not change a price.
    fn has_price_of_stop(&mut self) -> bool {
        !is_worth_patching(self.call.number(), self.call.arguments()) && !self.is_unobservable()
    }

    fn dispatch(&mut self) -> Result<Action, Errno> {
        // A paused call is dispatched again, so the pause must precede all of its effects.
        if let Some(pause) = self.kernel.pause_start(self.call) {
            return Ok(pause);
        }
        if self.has_price_of_stop() {
            let is_opening = table::row(self.call.number()).has(Flag::Opening);
            self.kernel.shared.charge_stop(if is_opening { Price::Creation } else { Price::Stop });
        }
        if self.touches_kernel() {
            // The previous call's changes must be polled before this call marks the files as stale again.
            self.kernel.catch_up_with_kernel();
            self.kernel.touch_files();
            self.kernel.prepare_files();
        }
        let action = match handlers::of(self.call.number()) {
            Some(handler) => handler(self),
            None => self.reject(self.call.number()),
        };
        // Even a call that fails can have filled the disk, closed a terminal or woken a channel. Checking
        // here spares each handler from doing so.
        self.kernel.descriptors.note_use(self.call.process, self.call.arguments()[0] as i32);
        self.kernel.check_files();
        self.kernel.report_hangups();
        self.kernel.settle_channels();
        action
    }

    fn reject(&mut self, number: i64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        log::debug!("stepper: call rejected name={}", table::name(number));
        match table::row(number).error() {
            Some(errno) => {
                self.kernel.note_missing_call(number);
                Err(errno)
            }
            None => self.refuse(&format!("uses the system call {}", table::name(number)), libc::ENOSYS),
        }
    }

    /// Handles `getcwd` and `uname`, which the interceptor answers when they are passed.
    fn pass_to_interceptor(&self) -> Action {
        self.kernel.shared.charge_file_call();
        Action::Pass
    }

    fn pass(&mut self) {
        let number = self.call.number();
        if host::paths::is_handled(number) || host::sockets::is_handled(number) {
            self.kernel.interceptor.enter(self.call, &self.kernel.ids);
        }
    }

    /// Whether a call may change what a `poll` of the kernel's files finds.
    fn touches_kernel(&self) -> bool {
        let (row, arguments) = (table::row(self.call.number()), self.call.arguments());
        if row.has(Flag::Streaming) {
            let file = self.kernel.descriptors.emulated(self.call.process, arguments[0] as i32);
            !matches!(file, Some(File::Socket(_) | File::Channel(_)))
        } else if row.has(Flag::Quick) {
            !crate::shared::quick::is_quick(self.call.number(), arguments)
        } else {
            !row.has(Flag::Polling)
        }
    }

    /// Ends the thread's turn until `due_ns`, when its call returns `result`.
    fn suspend(&self, phase: Phase, result: i64, due_ns: u64) -> Action {
        self.kernel.shared.end_turn(phase, result, due_ns);
        Action::Yield
    }

    fn end_wait(&mut self, wait: Wait, wake: Wake) -> Result<Action, Errno> {
        let deadline_ns = wait.deadline_ns;
        let is_lock = matches!(wait.until, Until::Lock(_));
        if self.touches_kernel() {
            self.kernel.prepare_files();
            self.kernel.touch_files();
        }
        // As in `ppoll`, the call's own mask stays in force until the signal that has ended it is delivered.
        self.kernel.signals.set_temporary_mask(wait.mask.filter(|_| wake == Wake::Signal));
        let mut action = self.continue_call(wait, wake);
        self.kernel.settle_channels();
        if let Ok(Action::Wait(next)) = &mut action {
            next.is_retry = true;
            // A timeout counts from the call's first attempt. A lock's deadline is only the time of its next
            // one.
            if !is_lock {
                next.deadline_ns = deadline_ns;
            }
        }
        action
    }

    /// `signal(7)` says which calls a signal lets restart.
    fn continue_call(&mut self, wait: Wait, wake: Wake) -> Result<Action, Errno> {
        let Wait { until, deadline_ns, closes, .. } = wait;
        // Another thread may have closed a descriptor of the call, and its number may be in use again.
        let may_be_stale = closes != self.kernel.descriptors.closes();
        let is_aio = self.call.number() == libc::SYS_io_getevents;
        match (until, wake) {
            (Until::Files(_), _) => self.end_poll(wake, deadline_ns),
            (Until::Socket { interest: Interest { file: File::Socket(socket), .. }, done, .. }, _) => {
                self.end_socket_wait((socket, done), wake, deadline_ns.is_some())
            }
            (Until::Channel(blocked), _) => self.end_channel_wait(blocked, wake, deadline_ns.is_some()),
            (Until::Retry(_) | Until::Change(_), Wake::Ready)
            | (Until::Lock(_), Wake::Ready | Wake::Timeout) => self.dispatch(),
            (Until::Change(_), Wake::Timeout) if is_aio => self.take_completions(),
            (Until::Retry(Interest { file: File::Terminal(_), .. }), Wake::Timeout) => Ok(Action::Return(0)),
            (Until::Change(_), Wake::Signal) => Err(Errno(libc::EINTR)),
            (Until::Retry(_) | Until::Change(_), Wake::Timeout) => Err(Errno::AGAIN),
            (Until::Input(file), Wake::Ready) if may_be_stale => self.finish_transfer(&file),
            (Until::Input(_), Wake::Ready) => Ok(Action::Pass),
            (Until::Exit(_), Wake::Ready) => self.wait_for_child(),
            (Until::Signal(set), Wake::Ready | Wake::Timeout) => self.accept_signal(set),
            (Until::Signal(_), _) => Err(Errno::INTR),
            (Until::Retry(_), _) if deadline_ns.is_some() => Err(Errno::INTR),
            _ => Err(RESTART),
        }
    }

    fn refuse<T>(&mut self, what: &str, errno: i32) -> Result<T, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        self.kernel.notice(Notice::Refused(what.to_owned()));
        Err(Errno(errno))
    }

    fn deadline_after(&self, duration_ns: u64) -> Option<u64> {
        self.kernel.shared.deadline(self.kernel.shared.clock.now() + duration_ns)
    }
}
