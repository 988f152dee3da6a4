//! Decides what happens to each system call at which the filter stops a thread.

pub(super) mod aio;
pub(super) mod attributes;
mod copying;
mod disk;
pub(super) mod epoll;
pub(super) mod files;
mod futex;
pub(super) mod ids;
pub(super) mod layout;
pub(super) mod locks;
pub(super) mod machine;
mod messages;
pub(super) mod options;
mod polling;
mod proc;
mod processes;
pub(super) mod segments;
pub(super) mod semaphores;
pub(super) mod signalfd;
pub(super) mod sockets;
mod time;
mod transfers;

use super::Stepper;
use super::clock::{FOREVER_NS, TICK_NS};
use super::open_files::File;
use super::scheduler::{Interest, State, Until, Wait, Wake};
use super::table::{self, Policy};
use crate::Notice;
use crate::host;
use crate::host::call::Call;
use crate::host::tracee::Errno;

pub(super) enum Action {
    /// Resume the thread. If it is still at the entry of the call, the kernel runs it without blocking.
    Pass,
    /// Resume the thread. The call needs no further changes.
    Resume,
    /// Skip the call and return this value.
    Return(i64),
    Wait(Box<Wait>),
    /// End the thread's turn and leave it in this state.
    Suspend(State),
}

impl Action {
    /// The thread died during the call.
    const GONE: Self = Self::Suspend(State::Ready);
}

/// Whether a call stops a thread only so that the stepper can translate or track something.
fn is_bookkeeping(call: &Call) -> bool {
    let number = call.number();
    host::paths::is_handled(number) && !files::OPEN.contains(&number)
        || ids::CALLS.iter().any(|&(other, ..)| other == number)
        || matches!(number, libc::SYS_mmap | libc::SYS_mremap | libc::SYS_brk | libc::SYS_rt_sigaction)
        || matches!(number, libc::SYS_fallocate | libc::SYS_getdents64 | libc::SYS_ioctl | libc::SYS_dup)
        || matches!(number, libc::SYS_epoll_create | libc::SYS_epoll_create1 | libc::SYS_epoll_ctl)
        || number == libc::SYS_fcntl && files::COMMANDS.contains(&(call.arguments()[1] as i32))
        || attributes::CALLS.contains(&number)
}

impl Call {
    fn wait(&self, until: Until, deadline_ns: Option<u64>) -> Action {
        Action::Wait(Box::new(Wait::new(self, until, deadline_ns)))
    }
}

impl Stepper {
    /// Whether no other thread or server can tell that a call has happened: bookkeeping, reading a file, and
    /// logging. Such a call is no occasion to switch threads, because how many there are depends on the
    /// machine's libraries and on the program's print statements.
    pub(super) fn is_unobservable(&mut self, call: &Call) -> bool {
        let [first, second, third, ..] = call.arguments().map(|argument| argument as i32);
        let is_unobservable = match call.number() {
            libc::SYS_open => second & libc::O_ACCMODE == libc::O_RDONLY,
            libc::SYS_openat => third & libc::O_ACCMODE == libc::O_RDONLY,
            libc::SYS_read | libc::SYS_pread64 | libc::SYS_close => self.is_untracked_file(call),
            libc::SYS_write | libc::SYS_writev if matches!(first, 1 | 2) => {
                let metadata = self.descriptor(call, first).ok().and_then(|it| it.metadata().ok());
                metadata.and_then(|it| self.output_stream(&it)).is_some_and(|stream| self.is_log(stream))
            }
            _ => is_bookkeeping(call),
        };
        // A thread that makes very many is polling, and must let the others run.
        is_unobservable && self.task(call.tracee).is_some_and(|task| task.file_calls < FREE_FILE_CALLS)
    }

    pub(super) fn dispatch(&mut self, call: &Call) -> Result<Action, Errno> {
        #[cfg_attr(
            not(test),
            expect(clippy::wildcard_imports, reason = "the match names a hundred system calls")
        )]
        use libc::*;
        #[expect(non_upper_case_globals, reason = "the constants have their C names")]
        match call.number() {
            SYS_read | SYS_readv | SYS_pread64 | SYS_preadv | SYS_preadv2 | SYS_recvfrom | SYS_recvmsg
            | SYS_recvmmsg => self.read(call),
            SYS_write | SYS_writev | SYS_pwrite64 | SYS_pwritev | SYS_pwritev2 | SYS_sendto | SYS_sendmsg
            | SYS_sendmmsg => self.write(call),
            SYS_sendfile | SYS_splice | SYS_copy_file_range => self.copy(call, 0),
            SYS_fsync | SYS_fdatasync | SYS_msync | SYS_sync | SYS_syncfs | SYS_sync_file_range => {
                self.sync(call)
            }
            number if host::paths::changes_files(number) && number != SYS_creat => Ok(self.change_name(call)),
            number if attributes::CALLS.contains(&number) => Ok(self.stat(call)),
            SYS_fallocate | SYS_ftruncate => self.resize(call),
            SYS_fcntl => self.control_file(call),
            SYS_flock => self.lock(call),
            SYS_ioctl => self.control_device(call),
            SYS_getdents64 => self.list_folder(call),
            SYS_readlink | SYS_readlinkat => self.read_link(call),
            SYS_io_setup | SYS_io_destroy | SYS_io_submit | SYS_io_cancel | SYS_io_getevents => {
                self.aio_call(call)
            }
            SYS_rt_sigaction => Ok(self.set_fault_handler(call)),
            SYS_signalfd | SYS_signalfd4 => self.open_signal_file(call),
            SYS_close | SYS_close_range => Ok(self.close(call)),
            SYS_dup | SYS_dup2 | SYS_dup3 => Ok(self.duplicate(call)),
            SYS_open | SYS_openat | SYS_creat => self.open(call),
            SYS_socket => self.socket(call),
            SYS_bind | SYS_listen | SYS_connect | SYS_shutdown | SYS_getsockname | SYS_getpeername
            | SYS_getsockopt | SYS_setsockopt => self.control_socket(call),
            SYS_mmap | SYS_mremap | SYS_brk => {
                self.note_mapping(call);
                match self.map_code(call) {
                    None if *layout::IS_RANDOM => self.place_memory(call),
                    action => Ok(action.unwrap_or(Action::Pass)),
                }
            }
            SYS_accept | SYS_accept4 => self.accept(call),
            SYS_epoll_create | SYS_epoll_create1 => Ok(self.create_epoll(call)),
            SYS_epoll_ctl => self.control_epoll(call),
            SYS_poll | SYS_ppoll | SYS_select | SYS_pselect6 | SYS_epoll_wait | SYS_epoll_pwait
            | SYS_epoll_pwait2 => self.poll(call),
            _ => self.dispatch_without_files(call),
        }
    }

    fn dispatch_without_files(&mut self, call: &Call) -> Result<Action, Errno> {
        #[cfg_attr(
            not(test),
            expect(clippy::wildcard_imports, reason = "the match names fifty system calls")
        )]
        use libc::*;
        #[expect(non_upper_case_globals, reason = "the constants have their C names")]
        match call.number() {
            SYS_shmget | SYS_shmat | SYS_shmdt | SYS_shmctl => self.segment_call(call),
            SYS_semget | SYS_semop | SYS_semtimedop | SYS_semctl => self.semaphore_call(call),
            SYS_futex => self.futex(call),
            SYS_clock_gettime | SYS_gettimeofday | SYS_time => self.read_clock(call),
            SYS_nanosleep | SYS_clock_nanosleep => self.sleep(call),
            SYS_sched_yield => Ok(self.yield_turn(call)),
            SYS_alarm | SYS_setitimer | SYS_getitimer | SYS_timer_create | SYS_timer_settime
            | SYS_timer_gettime | SYS_timer_getoverrun | SYS_timer_delete | SYS_timerfd_settime
            | SYS_timerfd_gettime | SYS_timerfd_create => {
                self.clock.spend(TICK_NS);
                self.timer_call(call)
            }
            SYS_kill
            | SYS_tkill
            | SYS_tgkill
            | SYS_rt_sigqueueinfo
            | SYS_rt_tgsigqueueinfo
            | SYS_pidfd_send_signal => self.send_signal(call),
            SYS_pause | SYS_rt_sigsuspend | SYS_rt_sigtimedwait => self.wait_for_signal(call),
            SYS_wait4 | SYS_waitid => Ok(self.wait_for_child(call)),
            SYS_exit => Ok(self.exit_thread(call)),
            number if machine::CALLS.contains(&number) => self.describe_machine(call),
            SYS_sched_setaffinity
            | SYS_sched_setscheduler
            | SYS_sched_setparam
            | SYS_sched_setattr
            | SYS_setpriority
            | SYS_ioprio_set
            | SYS_ioprio_get => {
                self.clock.spend(TICK_NS);
                Ok(Action::Return(0))
            }
            _ => self.dispatch_other(call),
        }
    }

    fn dispatch_other(&mut self, call: &Call) -> Result<Action, Errno> {
        let number = call.number();
        if is_bookkeeping(call) {
            self.charge_file_call(call);
            return match ids::CALLS.iter().find(|&&(other, ..)| other == number) {
                Some(&(_, count, returns_id)) => self.run_with_ids(call, count, returns_id),
                None => Ok(Action::Pass),
            };
        }
        self.charge_file_call(call);
        let what = || format!("uses the system call {}", table::name(number));
        // The C library makes this call for every thread, so it skips the search in the table.
        match if number == libc::SYS_rseq { Policy::Absent } else { table::policy(number) } {
            Policy::Absent => Err(Errno(libc::ENOSYS)),
            Policy::Forbidden => Err(Errno(libc::EPERM)),
            Policy::Refused | Policy::Handled | Policy::Passed => self.refuse(&what(), libc::ENOSYS),
        }
    }

    /// Makes the last changes to a call that the kernel is about to run.
    pub(super) fn pass(&mut self, call: &Call) {
        let (number, [_, second, ..]) = (call.number(), call.arguments());
        if number == libc::SYS_rt_sigtimedwait
            && second != 0
            && self.complete(call).is_some_and(|signal| signal > 0)
        {
            self.ids.translate_stored_signal(call.tracee, second);
        } else if matches!(number, libc::SYS_sendmsg | libc::SYS_recvmsg) {
            self.pass_descriptors(call);
        } else if host::paths::is_handled(number) || host::sockets::is_handled(number) {
            self.host.enter(call, &self.ids);
        }
    }

    /// Ends an emulated call for a pending signal. The kernel restarts it if the handler asks for that.
    fn restart_after_signal(&mut self, call: &Call) -> Action {
        const ERESTARTSYS: i64 = 512;
        self.run_instead(call, libc::SYS_pause, [0; 6]);
        call.finish(-ERESTARTSYS);
        Action::Resume
    }

    fn yield_turn(&mut self, call: &Call) -> Action {
        self.charge_poll(call);
        call.skip(0);
        Action::Suspend(State::Ready)
    }

    /// Completes a call whose wait is over. If it has to wait again, it keeps its deadline.
    pub(super) fn end_wait(&mut self, wait: Wait, wake: Wake) -> Result<Action, Errno> {
        let (deadline_ns, is_lock) = (wait.deadline_ns, matches!(wait.until, Until::Lock(_)));
        let mut action = self.continue_call(wait, wake)?;
        if let (Action::Wait(next), false) = (&mut action, is_lock) {
            next.deadline_ns = deadline_ns;
        }
        Ok(action)
    }

    /// After a signal, a call on one of the kernel's files is passed to the kernel, which interrupts it at
    /// once and applies its own rules for restarting it.
    fn continue_call(&mut self, wait: Wait, wake: Wake) -> Result<Action, Errno> {
        let Wait { call, until, deadline_ns, closes, .. } = wait;
        // Another thread may have closed a descriptor of the call, and its number may be in use again.
        let may_be_stale = closes != self.closes;
        let remaining_ns = deadline_ns.map(|deadline| deadline.saturating_sub(self.clock.now()));
        let is_aio = call.number() == libc::SYS_io_getevents;
        match (until, wake) {
            (Until::Deadline, _) => time::end_sleep(&call, wake, remaining_ns.unwrap_or(FOREVER_NS)),
            (Until::Futex(futex), _) => futex::end_wait(&futex, wake, deadline_ns.is_some()),
            (Until::Files(_), _) => self.end_poll(&call, wake, deadline_ns),
            (Until::Socket { interest: Interest { file: File::Socket(socket), .. }, done, .. }, _) => {
                self.end_socket_wait(&call, (socket, done), wake, deadline_ns.is_some())
            }
            (Until::Pipe(opening), _) if opening.both_ends.is_some() => {
                Ok(self.finish_opening(&call, opening))
            }
            (Until::Retry(_) | Until::Change(_), Wake::Ready)
            | (Until::Lock(_), Wake::Ready | Wake::Timeout) => self.dispatch(&call),
            (Until::Change(_), Wake::Timeout) if is_aio => self.take_completions(&call),
            (Until::Change(_), Wake::Signal) => Err(Errno(libc::EINTR)),
            (Until::Transfer { .. } | Until::Retry(_) | Until::Change(_), Wake::Timeout) => Err(Errno::AGAIN),
            (Until::Retry(_) | Until::Lock(_) | Until::Pipe(_) | Until::Socket { .. }, _) => {
                Ok(self.restart_after_signal(&call))
            }
            (Until::Transfer { file, .. }, Wake::Ready) if may_be_stale => self.finish_transfer(&call, &file),
            (Until::Written { file, bytes, done }, _) => {
                transfers::continue_write(&call, wake, file, bytes, done, deadline_ns)
            }
            (Until::Exit(_), Wake::Ready) => Ok(self.wait_for_child(&call)),
            (Until::Exit(_), _) => Ok(self.reap_child(&call, true)),
            (Until::Signal(_), Wake::Timeout) => processes::end_timed_signal_wait(&call),
            (Until::Signal(_) | Until::Transfer { .. }, _) => Ok(Action::Pass),
        }
    }

    pub(super) fn refuse<T>(&mut self, what: &str, errno: i32) -> Result<T, Errno> {
        self.clock.spend(TICK_NS);
        self.notice(Notice::Refused(what.to_owned()));
        Err(Errno(errno))
    }

    /// The deadline of a wait that should end at `due_ns`. Like a real kernel, the stepper wakes threads a
    /// little late, and sometimes by milliseconds, so that the seed decides the order of close timers.
    fn deadline(&mut self, due_ns: u64) -> Option<u64> {
        if due_ns <= self.clock.now() {
            return Some(due_ns);
        }
        let lateness_ns_max = if self.schedule.one_in(6) { LATENESS_NS_MAX } else { SLACK_NS_MAX };
        (due_ns < FOREVER_NS).then(|| due_ns + self.schedule.below(lateness_ns_max))
    }

    /// Charges virtual time for a call that only polls. The longer a thread polls, the more time each call
    /// takes, so that a busy loop needs only thousands of stops per virtual second.
    pub(super) fn charge_poll(&mut self, call: &Call) {
        let Some(task) = self.task(call.tracee) else { return };
        task.polls += 1;
        let ticks = task.polls.saturating_sub(POLLS_AT_FULL_SPEED).clamp(1, POLL_TICKS_MAX);
        self.clock.spend(ticks * TICK_NS);
    }

    /// Charges virtual time for a file operation. File operations are normally free, so that a run's timing
    /// does not depend on whether a runtime has cached its compiled code. A thread that makes very many is
    /// assumed to be polling, and is charged for that.
    fn charge_file_call(&mut self, call: &Call) {
        let Some(task) = self.task(call.tracee) else { return };
        task.file_calls += 1;
        if task.file_calls > FREE_FILE_CALLS {
            self.charge_poll(call);
        }
    }

    /// Charges virtual time for a call that makes progress. Unlike polling, repeated calls do not get more
    /// expensive.
    fn charge_work(&mut self, call: &Call) {
        self.clock.spend(TICK_NS);
        self.note_progress(call);
    }

    pub(super) fn note_progress(&mut self, call: &Call) {
        if let Some(task) = self.task(call.tracee) {
            (task.polls, task.file_calls) = (0, 0);
        }
    }
}

const SLACK_NS_MAX: u64 = 50_000;
const LATENESS_NS_MAX: u64 = 3_000_000;
const POLLS_AT_FULL_SPEED: u64 = 32;
const POLL_TICKS_MAX: u64 = 250;
const FREE_FILE_CALLS: u64 = 20_000;
