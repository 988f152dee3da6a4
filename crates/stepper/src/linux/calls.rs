//! Decides what happens to each system call at which the filter stops a thread.

pub(super) mod aio;
pub(super) mod channels;
mod container;
mod control;
mod copying;
mod disk;
pub(super) mod epoll;
pub(super) mod files;
pub(super) mod ids;
mod inotify;
mod ipc;
pub(super) mod layout;
mod limits;
mod listings;
pub(super) mod locks;
pub(super) mod machine;
mod messages;
mod names;
pub(super) mod opening;
pub(super) mod options;
mod polling;
mod priorities;
mod proc;
pub(super) mod processes;
pub(super) mod ptrace;
mod quick;
pub(super) mod requests;
pub(super) mod segments;
pub(super) mod semaphores;
pub(super) mod signalfd;
mod signals;
pub(super) mod sockets;
mod status;
mod terminals;
mod timers;
mod transfers;
pub(super) mod users;

use super::Stepper;
use super::arch::libc;
use super::open_files::File;
use super::signals::RESTART;
use super::table::{self, Policy};
use super::threads::{Action, Interest, Until, Wait, Wake};
use crate::Notice;
use crate::host;
use crate::host::call::Call;
use crate::host::tracee::Errno;
use crate::shared::Phase;
use crate::shared::clock::TICK_NS;

type Handler = fn(&mut Stepper, &Call) -> Result<Action, Errno>;

impl Stepper {
    /// The calls that have a handler without being listed as handled, or the reverse. It is public because a
    /// unit test would compile all handlers a second time.
    #[doc(hidden)]
    pub fn misclassified_calls() -> Vec<String> {
        let differs = |&number: &i64| handler(number).is_some() != (table::policy(number) == Policy::Handled);
        (0..1024).filter(differs).map(table::name).collect()
    }
}

fn handler(number: i64) -> Option<Handler> {
    #[cfg_attr(
        not(test),
        expect(clippy::wildcard_imports, reason = "the match names a hundred system calls")
    )]
    use super::arch::libc::*;
    #[expect(non_upper_case_globals, reason = "the constants have their C names")]
    let handler: Handler = match number {
        SYS_read | SYS_readv | SYS_pread64 | SYS_preadv | SYS_preadv2 | SYS_recvfrom | SYS_recvmsg
        | SYS_recvmmsg => Stepper::read,
        SYS_write | SYS_writev | SYS_pwrite64 | SYS_pwritev | SYS_pwritev2 | SYS_sendto | SYS_sendmsg
        | SYS_sendmmsg => Stepper::write,
        SYS_sendfile | SYS_splice | SYS_copy_file_range => |stepper, call| stepper.copy(call, 0),
        SYS_fsync | SYS_fdatasync | SYS_msync | SYS_sync | SYS_syncfs | SYS_sync_file_range => Stepper::sync,
        SYS_fallocate => Stepper::allocate,
        SYS_ftruncate => Stepper::truncate,
        SYS_inotify_init | SYS_inotify_init1 => Stepper::create_watcher,
        SYS_inotify_rm_watch => Stepper::remove_watch,
        SYS_fcntl => Stepper::control_file,
        SYS_flock => Stepper::lock,
        SYS_ioctl => Stepper::control_device,
        SYS_getdents | SYS_getdents64 => Stepper::list_folder,
        SYS_io_setup | SYS_io_destroy | SYS_io_submit | SYS_io_cancel | SYS_io_getevents => Stepper::aio_call,
        SYS_signalfd | SYS_signalfd4 => Stepper::open_signal_file,
        SYS_close | SYS_close_range => |stepper, call| Ok(stepper.close(call)),
        SYS_dup | SYS_dup2 | SYS_dup3 => |stepper, call| Ok(stepper.duplicate_descriptor(call)),
        SYS_open | SYS_openat | SYS_creat => Stepper::open,
        SYS_socket => Stepper::socket,
        SYS_socketpair => Stepper::create_socket_pair,
        SYS_pipe | SYS_pipe2 => Stepper::create_pipe,
        SYS_eventfd | SYS_eventfd2 => |stepper, call| Ok(stepper.create_counter(call)),
        SYS_bind | SYS_listen | SYS_connect | SYS_shutdown | SYS_getsockname | SYS_getpeername
        | SYS_getsockopt | SYS_setsockopt => Stepper::control_socket,
        SYS_mmap | SYS_mremap | SYS_brk => |stepper, call| {
            stepper.note_mapping(call)?;
            Ok(stepper.map_code(call).unwrap_or_else(|| stepper.place_memory(call)))
        },
        SYS_accept | SYS_accept4 => Stepper::accept,
        SYS_epoll_create | SYS_epoll_create1 => Stepper::create_epoll,
        SYS_epoll_ctl => Stepper::control_epoll,
        SYS_poll | SYS_ppoll | SYS_select | SYS_pselect6 | SYS_epoll_wait | SYS_epoll_pwait
        | SYS_epoll_pwait2 => Stepper::poll,
        number if host::paths::takes_path(number) || requests::ON_DESCRIPTORS.contains(&number) => {
            Stepper::name_call
        }
        _ => return handler_without_files(number),
    };
    Some(handler)
}

fn handler_without_files(number: i64) -> Option<Handler> {
    #[cfg_attr(
        not(test),
        expect(clippy::wildcard_imports, reason = "the match names fifty system calls")
    )]
    use super::arch::libc::*;
    #[expect(non_upper_case_globals, reason = "the constants have their C names")]
    let handler: Handler = match number {
        SYS_shmget | SYS_shmat | SYS_shmdt | SYS_shmctl => Stepper::segment_call,
        SYS_semget | SYS_semop | SYS_semtimedop | SYS_semctl => Stepper::semaphore_call,
        number if number == SYS_futex || crate::shared::quick::is_quick(number, [0; 6]) => {
            Stepper::answer_quickly
        }
        SYS_gettimeofday | SYS_time => |stepper, call| stepper.read_calendar(call),
        SYS_alarm | SYS_setitimer | SYS_getitimer | SYS_timer_create | SYS_timer_settime
        | SYS_timer_gettime | SYS_timer_getoverrun | SYS_timer_delete | SYS_timerfd_settime
        | SYS_timerfd_gettime | SYS_timerfd_create => Stepper::timer_call,
        SYS_kill
        | SYS_tkill
        | SYS_tgkill
        | SYS_rt_sigqueueinfo
        | SYS_rt_tgsigqueueinfo
        | SYS_pidfd_send_signal => Stepper::send_signal,
        SYS_pause | SYS_rt_sigsuspend | SYS_rt_sigtimedwait => Stepper::wait_for_signal,
        SYS_rt_sigaction => Stepper::set_handler,
        SYS_sigaltstack => Stepper::set_signal_stack,
        SYS_rt_sigpending => |stepper, call| stepper.list_pending_signals(call),
        SYS_rt_sigreturn => |stepper, call| Ok(stepper.leave_handler(call)),
        SYS_clone | SYS_fork | SYS_vfork => Stepper::create,
        SYS_prctl | SYS_set_tid_address => Stepper::configure,
        SYS_pidfd_open => Stepper::open_pidfd,
        number if RELATIONS.contains(&number) => Stepper::relate,
        SYS_ptrace => Stepper::trace_parent,
        SYS_wait4 => Stepper::wait_for_stop_or_child,
        SYS_waitid => Stepper::wait_for_child,
        SYS_exit => |stepper, call| Ok(stepper.exit_thread(call)),
        SYS_exit_group => |stepper, _| Ok(stepper.exit_process()),
        SYS_set_robust_list => Stepper::set_robust_list,
        SYS_get_robust_list => Stepper::show_robust_list,
        SYS_capget | SYS_capset => Stepper::access_capabilities,
        SYS_prlimit64 | limits::GETRLIMIT | limits::SETRLIMIT => Stepper::access_limit,
        number if priorities::CALLS.contains(&number) => Stepper::priority_call,
        number if machine::CALLS.contains(&number) => Stepper::describe_machine,
        number if ids::CREDENTIALS.contains(&number) => Stepper::change_credentials,
        number if users::QUERIES.contains(&number) => Stepper::show_credentials,
        // The interceptor answers these when they are passed.
        SYS_getcwd | SYS_uname => |stepper, _| {
            stepper.shared.charge_file_call();
            Ok(Action::Pass)
        },
        _ => return None,
    };
    Some(handler)
}

/// Whether a call stops a thread only so that the stepper can translate or track something.
fn is_bookkeeping(call: &Call) -> bool {
    let number = call.number();
    host::paths::is_handled(number) && !opening::CALLS.contains(&number)
        || priorities::CALLS.contains(&number)
        || RELATIONS.contains(&number)
        || matches!(number, libc::SYS_prlimit64 | limits::GETRLIMIT | limits::SETRLIMIT)
        || matches!(number, libc::SYS_set_robust_list | libc::SYS_get_robust_list | libc::SYS_exit_group)
        || matches!(number, libc::SYS_capget | libc::SYS_capset)
        || crate::shared::quick::is_unobservable(number)
        || matches!(
            number,
            libc::SYS_sigaltstack | libc::SYS_rt_sigreturn | libc::SYS_prctl | libc::SYS_set_tid_address
        )
        || matches!(number, libc::SYS_mmap | libc::SYS_mremap | libc::SYS_brk | libc::SYS_rt_sigaction)
        || matches!(number, libc::SYS_fallocate | libc::SYS_getdents64 | libc::SYS_ioctl | libc::SYS_dup)
        || matches!(number, libc::SYS_epoll_create | libc::SYS_epoll_create1 | libc::SYS_epoll_ctl)
        || number == libc::SYS_fcntl && files::COMMANDS.contains(&(call.arguments()[1] as i32))
        || matches!(number, libc::SYS_pipe | libc::SYS_pipe2 | libc::SYS_eventfd | libc::SYS_eventfd2)
        || requests::ON_DESCRIPTORS.contains(&number)
        || ids::CREDENTIALS.contains(&number)
        || users::QUERIES.contains(&number)
}

impl Call {
    fn wait(&self, until: Until, deadline_ns: Option<u64>) -> Action {
        Action::Wait(Box::new(Wait::new(self, until, deadline_ns)))
    }
}

impl Stepper {
    /// Whether no other thread or server can tell that a call has happened: bookkeeping, reading a file, and
    /// logging.
    pub(super) fn is_unobservable(&mut self, call: &Call) -> bool {
        let [first, second, third, ..] = call.arguments().map(|argument| argument as i32);
        match call.number() {
            libc::SYS_open => second & libc::O_ACCMODE == libc::O_RDONLY,
            libc::SYS_openat => third & libc::O_ACCMODE == libc::O_RDONLY,
            libc::SYS_read | libc::SYS_pread64 | libc::SYS_close => {
                self.descriptors.is_untracked_file(call.process, first)
            }
            libc::SYS_write | libc::SYS_writev
                if matches!(first, 1 | 2) && self.channel_of(call).is_none() =>
            {
                let metadata = self.descriptor(call, first).ok().and_then(|it| it.metadata().ok());
                metadata
                    .and_then(|it| self.streams.output_stream(&it))
                    .is_some_and(|stream| self.streams.is_log(stream))
            }
            _ => is_bookkeeping(call),
        }
    }

    pub(super) fn dispatch(&mut self, call: &Call) -> Result<Action, Errno> {
        if self.touches_kernel(call) {
            self.catch_up_with_kernel();
            self.touch_files();
            self.prepare_files();
        }
        let action = match handler(call.number()) {
            Some(handler) => handler(self, call),
            None => self.reject(call.number()),
        };
        self.descriptors.note_use(call.process, call.arguments()[0] as i32);
        self.check_files();
        self.report_hangups();
        self.settle_channels();
        action
    }

    fn reject(&mut self, number: i64) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        log::debug!("stepper: call rejected name={}", table::name(number));
        let what = || format!("uses the system call {}", table::name(number));
        // The C library tries these calls for every thread, so they skip the search in the table.
        let is_routine = matches!(number, libc::SYS_rseq | libc::SYS_clone3);
        match if is_routine { Policy::Absent } else { table::policy(number) } {
            Policy::Absent => Err(Errno(libc::ENOSYS)),
            Policy::Forbidden => Err(Errno(libc::EPERM)),
            Policy::Refused | Policy::Handled | Policy::Passed => self.refuse(&what(), libc::ENOSYS),
        }
    }

    /// Makes the last changes to a call that the kernel is about to run.
    pub(super) fn pass(&mut self, call: &Call) {
        let number = call.number();
        if host::paths::is_handled(number) || host::sockets::is_handled(number) {
            self.host.enter(call, &self.ids);
        }
    }

    /// Whether a call may change what a `poll` of the kernel's files finds.
    fn touches_kernel(&self, call: &Call) -> bool {
        let is_transfer =
            [libc::SYS_read, libc::SYS_write, libc::SYS_writev, libc::SYS_recvfrom, libc::SYS_sendto]
                .contains(&call.number());
        !(is_transfer && (self.socket_of(call).is_some() || self.channel_of(call).is_some())
            || polling::EPOLL.contains(&call.number())
            || matches!(
                call.number(),
                libc::SYS_poll | libc::SYS_ppoll | libc::SYS_select | libc::SYS_pselect6
            )
            || crate::shared::quick::is_quick(call.number(), call.arguments()))
    }

    /// Ends the thread's turn until `due_ns`, when its call returns `result`.
    fn suspend(&self, phase: Phase, result: i64, due_ns: u64) -> Action {
        self.shared.end_turn(phase, result, due_ns);
        Action::Yield
    }

    /// Completes a call whose wait is over. If it has to wait again, it keeps its deadline.
    pub(super) fn end_wait(&mut self, wait: Wait, wake: Wake) -> Result<Action, Errno> {
        let deadline_ns = wait.deadline_ns;
        let is_lock = matches!(wait.until, Until::Lock(_));
        if self.touches_kernel(&wait.call) {
            self.prepare_files();
            self.touch_files();
        }
        self.signals.set_temporary_mask(wait.mask.filter(|_| wake == Wake::Signal));
        let mut action = self.continue_call(wait, wake);
        self.settle_channels();
        if let Ok(Action::Wait(next)) = &mut action {
            next.is_retry = true;
            if !is_lock {
                next.deadline_ns = deadline_ns;
            }
        }
        action
    }

    /// `signal(7)` says which calls a signal lets restart.
    fn continue_call(&mut self, wait: Wait, wake: Wake) -> Result<Action, Errno> {
        let Wait { call, until, deadline_ns, closes, .. } = wait;
        // Another thread may have closed a descriptor of the call, and its number may be in use again.
        let may_be_stale = closes != self.descriptors.closes();
        let is_aio = call.number() == libc::SYS_io_getevents;
        match (until, wake) {
            (Until::Files(_), _) => self.end_poll(&call, wake, deadline_ns),
            (Until::Socket { interest: Interest { file: File::Socket(socket), .. }, done, .. }, _) => {
                self.end_socket_wait(&call, (socket, done), wake, deadline_ns.is_some())
            }
            (Until::Channel(blocked), _) => {
                self.end_channel_wait(&call, blocked, wake, deadline_ns.is_some())
            }
            (Until::Retry(_) | Until::Change(_), Wake::Ready)
            | (Until::Lock(_), Wake::Ready | Wake::Timeout) => self.dispatch(&call),
            (Until::Change(_), Wake::Timeout) if is_aio => self.take_completions(&call),
            (Until::Retry(Interest { file: File::Terminal(_), .. }), Wake::Timeout) => Ok(Action::Return(0)),
            (Until::Change(_), Wake::Signal) => Err(Errno(libc::EINTR)),
            (Until::Retry(_) | Until::Change(_), Wake::Timeout) => Err(Errno::AGAIN),
            (Until::Input(file), Wake::Ready) if may_be_stale => self.finish_transfer(&call, &file),
            (Until::Input(_), Wake::Ready) => Ok(Action::Pass),
            (Until::Exit(_), Wake::Ready) => self.wait_for_child(&call),
            (Until::Signal(set), Wake::Ready | Wake::Timeout) => self.accept_signal(&call, set),
            (Until::Signal(_), _) => Err(Errno::INTR),
            (Until::Retry(_), _) if deadline_ns.is_some() => Err(Errno::INTR),
            _ => Err(RESTART),
        }
    }

    pub(super) fn refuse<T>(&mut self, what: &str, errno: i32) -> Result<T, Errno> {
        self.shared.clock.spend(TICK_NS);
        self.notice(Notice::Refused(what.to_owned()));
        Err(Errno(errno))
    }

    fn deadline_after(&self, duration_ns: u64) -> Option<u64> {
        self.shared.deadline(self.shared.clock.now() + duration_ns)
    }
}

const RELATIONS: [i64; 6] = [
    libc::SYS_getppid,
    libc::SYS_getpgrp,
    libc::SYS_getpgid,
    libc::SYS_setpgid,
    libc::SYS_getsid,
    libc::SYS_setsid,
];
