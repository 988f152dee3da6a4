//! The seccomp filter. It lets the listed calls through and stops the thread at all others, so an
//! unanticipated call is reported instead of silently introducing nondeterminism.

#[cfg_attr(not(test), expect(clippy::wildcard_imports, reason = "the lists name most system calls"))]
use libc::*;

use super::calls::ids;
use super::layout;
use crate::host::filter::{self, Rule};

pub(super) fn program(is_server: bool) -> Vec<sock_filter> {
    let mut allowed = DETERMINISTIC.to_vec();
    allowed.extend(if is_server { &[] } else { WATCHED_IN_SERVERS });
    allowed.extend(if *layout::IS_RANDOM { &[] } else { PLACE_MEMORY });
    let mut rules = vec![
        (SYS_fcntl, Rule::StopIfAny(1, &ids::OWNER_COMMANDS)),
        (SYS_rt_sigaction, Rule::StopIfAny(0, &[SIGSEGV])),
    ];
    if is_server && !*layout::IS_RANDOM {
        rules.push((SYS_mmap, Rule::StopWith(3, MAP_SHARED)));
    }
    filter::assemble(rules.into_iter().chain(allowed.into_iter().map(|call| (call, Rule::Allow))), Rule::Stop)
}

/// The name of a call that may appear in a message to the user.
pub(super) fn name(number: c_long) -> String {
    macro_rules! names {
        ($($call:ident)*) => { [$(($call, stringify!($call))),*] };
    }
    let names = names!(
        SYS_read SYS_write SYS_readv SYS_writev SYS_open SYS_openat SYS_openat2 SYS_flock SYS_fcntl SYS_ioctl
        SYS_poll SYS_ppoll SYS_select SYS_pselect6 SYS_sendto SYS_sendmsg SYS_sendmmsg SYS_recvfrom SYS_recvmsg
        SYS_recvmmsg SYS_connect SYS_bind SYS_listen SYS_accept SYS_accept4 SYS_tee SYS_vmsplice
        SYS_inotify_init SYS_inotify_init1 SYS_fanotify_init SYS_mincore SYS_adjtimex SYS_clock_adjtime
        SYS_clock_settime SYS_settimeofday SYS_syslog SYS_ptrace SYS_perf_event_open SYS_bpf SYS_userfaultfd
        SYS_semget SYS_semop SYS_semtimedop SYS_semctl SYS_msgget
        SYS_msgsnd SYS_msgrcv SYS_msgctl SYS_mq_open SYS_mq_timedsend SYS_mq_timedreceive SYS_io_setup
        SYS_io_submit SYS_io_getevents SYS_mount SYS_umount2 SYS_unshare SYS_setns SYS_chroot SYS_seccomp
        SYS_keyctl SYS_add_key SYS_process_vm_readv SYS_process_vm_writev SYS_futex_waitv SYS_getpriority
    );
    let name = names.iter().find(|(call, _)| *call == number);
    name.map_or_else(|| format!("number {number}"), |(_, name)| name["SYS_".len()..].to_owned())
}

/// Calls that give the same result if the program and its files are the same. The creation of threads and
/// processes is here because ptrace reports it anyway.
#[rustfmt::skip]
const DETERMINISTIC: &[c_long] = &[
    // Memory.
    SYS_munmap, SYS_mprotect, SYS_madvise, SYS_mlock, SYS_munlock, SYS_mlock2, SYS_mlockall,
    SYS_munlockall, SYS_membarrier, SYS_memfd_create, SYS_get_mempolicy, SYS_set_mempolicy, SYS_mbind,
    SYS_pkey_alloc, SYS_pkey_free, SYS_pkey_mprotect,
    // Descriptors.
    SYS_dup, SYS_ioctl, SYS_flock, SYS_pipe, SYS_pipe2, SYS_eventfd, SYS_eventfd2,
    SYS_timerfd_create, SYS_epoll_create, SYS_epoll_create1, SYS_epoll_ctl, SYS_socketpair,
    // Open files.
    SYS_lseek, SYS_getdents, SYS_getdents64, SYS_fchdir,
    SYS_fadvise64, SYS_readahead, SYS_fchmod, SYS_fchown, SYS_umask, SYS_fgetxattr, SYS_flistxattr,
    // Signals, except sending them and waiting for them.
    SYS_rt_sigprocmask, SYS_rt_sigreturn, SYS_rt_sigpending, SYS_sigaltstack,
    // Processes and threads.
    SYS_clone, SYS_clone3, SYS_fork, SYS_vfork, SYS_exit_group, SYS_set_robust_list, SYS_arch_prctl,
    SYS_prctl, SYS_personality, SYS_getuid, SYS_geteuid, SYS_getgid, SYS_getegid, SYS_getresuid,
    SYS_getresgid, SYS_getgroups, SYS_setuid, SYS_setgid, SYS_setresuid, SYS_setresgid, SYS_capget,
    SYS_getrlimit, SYS_setrlimit, SYS_sched_get_priority_min, SYS_sched_get_priority_max,
];

/// Deterministic calls that can leave an unsynced write or concern a TCP socket.
const WATCHED_IN_SERVERS: &[c_long] = &[
    SYS_pwrite64,
    SYS_pwritev,
    SYS_ftruncate,
    SYS_fallocate,
    SYS_msync,
    SYS_shutdown,
    SYS_getsockname,
    SYS_getpeername,
    SYS_setsockopt,
];

const PLACE_MEMORY: &[c_long] = &[SYS_mmap, SYS_mremap, SYS_brk];
