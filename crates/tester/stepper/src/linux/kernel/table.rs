//! Every system call of Linux, with what virtual time does about it. The facts are in [`rows`].

pub(crate) mod commands;
mod rows;

use libc::c_long;

pub(crate) use self::rows::with_rows;
use crate::errno::Errno;

/// The facts about one call.
#[derive(Clone, Copy)]
pub(crate) struct Row {
    /// Empty if no call has the number.
    pub(crate) name: &'static str,
    /// A letter for each argument, as [`rows`] explains.
    pub(crate) signature: &'static str,
    pub(crate) policy: Policy,
    flags: &'static [Flag],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    /// The thread stops, and [`syscalls`](crate::linux::syscalls) emulates or translates the call.
    Handled,
    /// The kernel runs the call, since its result depends only on the program and its files.
    Passed,
    /// The call fails with `ENOSYS`, as on many kernels and in many containers. Programs expect that.
    Absent,
    /// The call fails with `EPERM`, as for a process without privileges.
    Forbidden,
    /// The call fails with `ENOSYS`, and the user is told.
    Refused,
}

/// A call touches the kernel's files, which means that it may change what a `poll` of them finds, unless it
/// is `Quick`, `Polling` or `Streaming`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flag {
    /// It stops a thread only so that the stepper can translate or track something.
    Bookkeeping,
    /// It touches no file if [`is_quick`](crate::shared::quick::is_quick) holds for its arguments.
    Quick,
    /// It waits for files, and touches none.
    Polling,
    /// It touches none of the kernel's files if its first argument is a socket or a channel.
    Streaming,
    /// It opens a file by its path.
    Opening,
    /// It concerns the attributes of the descriptor in its first argument, and has no path.
    OnDescriptor,
    /// It is handled in a container, and passed elsewhere.
    ContainerOnly,
    /// It is absent or forbidden, and runtimes try it. A container's filter fails it without a stop, so ours
    /// must too, or it would take time only outside a container. If calls are logged, it fails at the log's
    /// stop, and if it is [reported](super::missing), at a stop that takes no time either.
    Probed,
    /// Its result is an address, which the log hides.
    GivesAddress,
    /// It fails all the time in healthy programs, so neither the log nor a notice points that out.
    OftenFails,
}

impl Row {
    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// The error of a call that fails without being refused.
    pub(crate) fn error(&self) -> Option<Errno> {
        match self.policy {
            Policy::Absent => Some(Errno(libc::ENOSYS)),
            Policy::Forbidden => Some(Errno::PERM),
            Policy::Handled | Policy::Passed | Policy::Refused => None,
        }
    }

    /// The error of a call that is [`Flag::Probed`].
    pub(crate) fn probe_error(&self) -> Option<Errno> {
        self.error().filter(|_| self.has(Flag::Probed))
    }
}

/// A call that is newer than this table is absent.
pub(crate) fn row(number: c_long) -> &'static Row {
    ROWS.get(number as usize).unwrap_or(&UNKNOWN)
}

/// The calls of this architecture, in the order of their numbers.
pub(crate) fn all() -> impl Iterator<Item = (c_long, &'static Row)> {
    (0..).zip(&ROWS).filter(|(_, row)| !row.name.is_empty())
}

pub(crate) fn name(number: c_long) -> String {
    match row(number).name {
        "" => format!("number {number}"),
        name => name.to_owned(),
    }
}

/// Selects this architecture's number among those of a row.
macro_rules! number {
    (_) => {
        None
    };
    ($number:literal) => {
        Some::<usize>($number)
    };
    ($x86_64:tt $aarch64:tt) => {
        [number!($x86_64), number!($aarch64)][cfg!(target_arch = "aarch64") as usize]
    };
}
pub(crate) use number;

macro_rules! facts {
    ($(
        $name:ident $x86_64:tt $aarch64:tt $signature:literal
        $policy:ident $(($($handler:tt)*))? $($flag:ident)*;
    )*) => {
        &[$((
            number!($x86_64 $aarch64),
            Row {
                name: stringify!($name),
                signature: $signature,
                policy: Policy::$policy,
                flags: &[$(Flag::$flag),*],
            },
        )),*]
    };
}

static ROWS: [Row; NUMBERS] = {
    let listed: &[(Option<usize>, Row)] = with_rows!(facts);
    let (mut rows, mut index) = ([UNKNOWN; NUMBERS], 0);
    while index < listed.len() {
        if let (Some(number), row) = listed[index] {
            assert!(rows[number].name.is_empty(), "two calls have the same number");
            rows[number] = row;
        }
        index += 1;
    }
    rows
};

/// One more than the highest number of a call.
pub(crate) const NUMBERS: usize = 470;
const UNKNOWN: Row = Row { name: "", signature: "?", policy: Policy::Absent, flags: &[] };

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::paths;
    use crate::shared::quick;

    #[test]
    fn every_number_of_linux_has_a_row_with_a_name_of_its_own() {
        let older = if cfg!(target_arch = "x86_64") { [0..336, 0..0] } else { [0..244, 260..295] };
        let expected = older.into_iter().flatten().chain(424..NUMBERS as c_long);
        assert_eq!(all().map(|(number, _)| number).collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        for (number, row) in all() {
            assert_eq!(all().find(|it| it.1.name == row.name).map(|it| it.0), Some(number), "{}", row.name);
        }
    }

    #[test]
    fn an_unknown_call_is_absent() {
        for number in [-1, 400, NUMBERS as c_long, c_long::MAX] {
            assert_eq!((row(number).policy, name(number)), (Policy::Absent, format!("number {number}")));
        }
    }

    #[test]
    fn the_numbers_agree_with_the_c_library() {
        macro_rules! check {
            ($($constant:ident)*) => {
                $(assert_eq!(format!("SYS_{}", name(libc::$constant)), stringify!($constant));)*
            };
        }
        check!(
            SYS_read SYS_write SYS_openat SYS_close SYS_fstat SYS_mmap SYS_brk SYS_ioctl SYS_fcntl SYS_fsync
            SYS_socket SYS_accept4 SYS_recvmmsg SYS_pselect6 SYS_epoll_ctl SYS_futex SYS_clone SYS_execve
            SYS_wait4 SYS_tgkill SYS_rt_sigaction SYS_timerfd_create SYS_semctl SYS_shmat SYS_io_submit
            SYS_setresuid SYS_prlimit64 SYS_sched_setattr SYS_getrandom SYS_statx SYS_rseq SYS_clone3
            SYS_mseal
        );
    }

    #[test]
    fn the_guest_agrees_with_the_table() {
        macro_rules! check {
            ($($constant:ident)*) => {
                $(if crate::shared::number::$constant >= 0 {
                    assert_eq!(name(crate::shared::number::$constant).to_uppercase(), stringify!($constant));
                })*
            };
        }
        check!(
            READ WRITE POLL RT_SIGPROCMASK WRITEV SCHED_YIELD NANOSLEEP GETPID SENDTO RECVFROM SENDMSG GETTID
            RT_SIGACTION FUTEX CLOCK_GETTIME CLOCK_NANOSLEEP EPOLL_WAIT EPOLL_CTL PPOLL EPOLL_PWAIT
        );
        check!(OPEN OPENAT CLOSE STAT FSTAT LSTAT NEWFSTATAT PREAD64 ACCESS READLINK);
        for (number, row) in all() {
            let is_quick = row.has(Flag::Quick);
            assert_eq!(quick::is_quick(number, [0; 6]), is_quick, "{}", row.name);
            assert_eq!(
                quick::is_unobservable(number),
                is_quick && row.has(Flag::Bookkeeping),
                "{}",
                row.name
            );
            assert!(
                !quick::is_worth_patching(number, [0; 6]) || row.policy == Policy::Handled,
                "{}",
                row.name
            );
            assert!(!row.has(Flag::Streaming) || quick::uses_mailboxes(number), "{}", row.name);
        }
    }

    #[test]
    fn every_call_whose_paths_the_host_translates_is_handled() {
        for (_, row) in all().filter(|&(number, _)| paths::is_handled(number)) {
            assert_eq!(row.policy, Policy::Handled, "{}", row.name);
            assert_ne!(row.has(Flag::Opening), row.has(Flag::Bookkeeping), "{}", row.name);
        }
    }

    #[test]
    fn every_call_that_can_succeed_has_a_signature() {
        for (_, row) in all().filter(|(_, row)| matches!(row.policy, Policy::Handled | Policy::Passed)) {
            assert!(row.signature != "?" && row.signature.len() <= 6, "{}", row.name);
        }
    }

    #[test]
    fn flags_suit_the_policy() {
        for (_, row) in all() {
            for flag in row.flags {
                let suits = match flag {
                    Flag::Probed => row.error().is_some(),
                    Flag::OftenFails => true,
                    _ => row.policy == Policy::Handled,
                };
                assert!(suits, "{} is {flag:?}", row.name);
            }
        }
    }
}
