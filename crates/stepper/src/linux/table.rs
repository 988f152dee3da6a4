//! Every system call of Linux, with what virtual time does about it.

use std::sync::LazyLock;

use libc::c_long;
use ovid_sorted::SortedMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    /// The thread stops, and [`calls`](super::calls) emulates or translates the call.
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

/// A call that is newer than this table is absent.
pub(super) fn policy(number: c_long) -> Policy {
    let name = name(number);
    let group = GROUPS.iter().find(|(_, names)| names.split_whitespace().any(|other| other == name));
    group.map_or(Policy::Absent, |&(policy, _)| policy)
}

pub(super) fn passed() -> impl Iterator<Item = c_long> {
    let groups = GROUPS.iter().filter(|(policy, _)| *policy == Policy::Passed);
    let names: Vec<_> = groups.flat_map(|(_, names)| names.split_whitespace()).collect();
    numbered().filter(move |(_, name)| names.contains(name)).map(|(number, _)| number)
}

pub(super) fn name(number: c_long) -> String {
    static NAMES: LazyLock<SortedMap<c_long, &str>> = LazyLock::new(|| numbered().collect());
    NAMES.get(&number).map_or_else(|| format!("number {number}"), |&name| name.to_owned())
}

fn numbered() -> impl Iterator<Item = (c_long, &'static str)> {
    (0..).zip(super::arch::CALLS.split_whitespace()).chain((424..).zip(FROM_424.split_whitespace()))
}

#[rustfmt::skip]
const GROUPS: [(Policy, &str); 13] = [
    // Files, paths, and the user who accesses them.
    (Policy::Handled, "
        read write open close stat fstat lstat pread64 pwrite64 readv writev access dup dup2 sendfile fcntl
        flock fsync fdatasync truncate ftruncate getcwd chdir rename mkdir rmdir creat link unlink symlink
        readlink chmod chown lchown utime mknod statfs fstatfs sync setxattr lsetxattr getxattr lgetxattr
        listxattr llistxattr removexattr lremovexattr getdents64 utimes inotify_add_watch openat mkdirat
        mknodat fchownat futimesat newfstatat unlinkat renameat linkat symlinkat readlinkat fchmodat
        faccessat splice sync_file_range utimensat fallocate dup3 preadv pwritev syncfs renameat2
        copy_file_range preadv2 pwritev2 statx close_range faccessat2 fchmodat2 msync ioctl io_setup
        io_destroy io_getevents io_submit io_cancel getdents fchmod fchown fsetxattr fgetxattr flistxattr
        fremovexattr inotify_init inotify_init1 inotify_rm_watch umask setuid setgid setreuid setregid
        setresuid setresgid setgroups setfsuid setfsgid getuid geteuid getgid getegid getresuid getresgid
        getgroups"),
    // Sockets, channels, and waiting for files.
    (Policy::Handled, "
        socket socketpair pipe pipe2 eventfd eventfd2 connect accept sendto recvfrom sendmsg recvmsg shutdown
        bind listen getsockname getpeername setsockopt getsockopt accept4 recvmmsg sendmmsg poll select
        epoll_create epoll_wait epoll_ctl pselect6 ppoll epoll_pwait epoll_create1 epoll_pwait2"),
    // Time, randomness and the machine.
    (Policy::Handled, "
        timerfd_create nanosleep getitimer alarm setitimer gettimeofday time timer_create timer_settime
        timer_gettime timer_getoverrun timer_delete clock_gettime clock_getres clock_nanosleep timerfd_settime
        timerfd_gettime getrandom uname getrusage sysinfo times getcpu adjtimex clock_adjtime mmap mremap brk
        mincore"),
    // Processes, threads, signals and their synchronisation.
    (Policy::Handled, "
        execve execveat exit wait4 waitid kill tkill tgkill rt_sigaction rt_sigtimedwait rt_sigqueueinfo
        rt_tgsigqueueinfo rt_sigsuspend pause signalfd signalfd4 pidfd_send_signal pidfd_open getpid gettid
        clone fork vfork prctl rt_sigprocmask rt_sigreturn rt_sigpending sigaltstack
        getppid getpgrp setpgid getpgid setsid getsid set_tid_address get_robust_list prlimit64 futex
        sched_yield getpriority setpriority sched_setparam sched_getparam sched_setscheduler
        sched_getscheduler sched_setaffinity sched_getaffinity sched_setattr ioprio_set ioprio_get shmget
        shmat shmctl shmdt semget semop semctl semtimedop exit_group set_robust_list capget capset
        getrlimit setrlimit ptrace sched_getattr sched_rr_get_interval"),
    // Memory belongs to the process.
    (Policy::Passed, "
        munmap mprotect madvise mlock munlock mlock2 mlockall munlockall membarrier memfd_create
        get_mempolicy set_mempolicy mbind set_mempolicy_home_node pkey_free pkey_mprotect
        remap_file_pages map_shadow_stack mseal modify_ldt set_thread_area get_thread_area"),
    // These concern an open file, never wait, and change no inode.
    (Policy::Passed, "
        lseek fchdir fadvise64 readahead"),
    // These are attributes of the process, or constants.
    (Policy::Passed, "
        restart_syscall arch_prctl personality sched_get_priority_min sched_get_priority_max"),
    // Libraries fall back to other calls.
    (Policy::Absent, "
        rseq io_uring_setup io_uring_enter io_uring_register io_pgetevents openat2 futex_waitv futex_wake
        futex_wait futex_requeue name_to_handle_at cachestat statmount listmount setxattrat getxattrat
        listxattrat removexattrat open_tree_attr file_getattr file_setattr memfd_secret process_madvise
        process_mrelease migrate_pages move_pages kcmp clone3 pkey_alloc"),
    // A program's own sandbox would hide its calls from the stepper, or forbid those that the stepper
    // injects.
    (Policy::Absent, "
        seccomp landlock_create_ruleset landlock_add_rule landlock_restrict_self lsm_get_self_attr
        lsm_set_self_attr lsm_list_modules"),
    // Linux has removed these, or never had them.
    (Policy::Absent, "
        uselib ustat sysfs _sysctl create_module get_kernel_syms query_module nfsservctl getpmsg putpmsg
        afs_syscall tuxcall security lookup_dcookie epoll_ctl_old epoll_wait_old vserver uretprobe"),
    // These administer or inspect the machine. A default container forbids them too.
    (Policy::Forbidden, "
        syslog vhangup settimeofday clock_settime acct swapon swapoff reboot sethostname setdomainname iopl
        ioperm init_module finit_module delete_module quotactl quotactl_fd kexec_load kexec_file_load
        add_key request_key keyctl perf_event_open bpf userfaultfd fanotify_init fanotify_mark
        open_by_handle_at"),
    // These would lead out of the host.
    (Policy::Refused, "
        process_vm_readv process_vm_writev pidfd_getfd chroot pivot_root mount umount2 unshare setns
        open_tree move_mount fsopen fsconfig fsmount fspick mount_setattr"),
    // Not implemented.
    (Policy::Refused, "
        tee vmsplice msgget msgsnd msgrcv msgctl mq_open mq_unlink mq_timedsend mq_timedreceive mq_notify
        mq_getsetattr"),
];

const FROM_424: &str = "
    pidfd_send_signal io_uring_setup io_uring_enter io_uring_register open_tree move_mount fsopen fsconfig
    fsmount fspick pidfd_open clone3 close_range openat2 pidfd_getfd faccessat2 process_madvise epoll_pwait2
    mount_setattr quotactl_fd landlock_create_ruleset landlock_add_rule landlock_restrict_self memfd_secret
    process_mrelease futex_waitv set_mempolicy_home_node cachestat fchmodat2 map_shadow_stack futex_wake
    futex_wait futex_requeue statmount listmount lsm_get_self_attr lsm_set_self_attr lsm_list_modules mseal
    setxattrat getxattrat listxattrat removexattrat open_tree_attr file_getattr file_setattr";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_is_in_exactly_one_group() {
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.split_whitespace()).collect();
        let mut all: Vec<_> = numbered().map(|(_, name)| name).collect();
        grouped.sort_unstable();
        all.sort_unstable();
        // aarch64 lacks the older calls.
        grouped.retain(|name| cfg!(target_arch = "x86_64") || all.contains(name));
        all.retain(|&name| name != "-");
        assert_eq!(grouped, all);
        let names =
            [libc::SYS_read, libc::SYS_futex, libc::SYS_rseq, libc::SYS_clone3, libc::SYS_mseal].map(name);
        assert_eq!(names, ["read", "futex", "rseq", "clone3", "mseal"]);
    }
}
