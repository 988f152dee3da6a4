//! Turns the arguments and the result of a call into text.

use std::fmt;
use std::hash::Hasher as _;
use std::mem::offset_of;
use std::sync::LazyLock;

use ovid_sorted::SortedMap;

use crate::host::socket::Address;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::table;

#[derive(Clone)]
pub(super) struct Decoded {
    number: i64,
    arguments: [u64; 6],
    /// The kind and the text of each argument.
    texts: Vec<(u8, String)>,
}

impl Decoded {
    /// Reads the arguments at the entry of a call.
    pub(super) fn new(tracee: Tracee, number: i64, arguments: [u64; 6]) -> Self {
        let mut texts = Vec::new();
        for (index, kind) in signature(number, arguments).bytes().enumerate() {
            let next = arguments.get(index + 1).copied().unwrap_or(0);
            let text = input(tracee, kind, arguments[index], next);
            texts.push((kind, text.unwrap_or_else(|_| ADDRESS.to_owned())));
        }
        Self { number, arguments, texts }
    }

    /// Reads what the call has stored, and returns the text of its result.
    pub(super) fn finish(&mut self, tracee: Tracee, result: i64) -> String {
        if (-4095..0).contains(&result) {
            let name = ERRORS.split_whitespace().nth(-result as usize);
            return name.map_or_else(|| format!("error {}", -result), str::to_owned);
        }
        for ((kind, text), address) in self.texts.iter_mut().zip(self.arguments) {
            let stored = match kind {
                b'o' | b'V' if is_in_proc(tracee, self.arguments[0]) => continue,
                b'o' => buffer(tracee, address, result as u64),
                b'V' => first_buffer(tracee, address, result as u64),
                b'H' => message(tracee, address, result as u64),
                b'P' => tracee.read_words(address).map(|[both]| format!("[{}, {}]", both as i32, both >> 32)),
                _ => continue,
            };
            if let Ok(stored) = stored {
                *text = stored;
            }
        }
        match self.number {
            libc::SYS_mmap | libc::SYS_mremap | libc::SYS_brk | libc::SYS_shmat => ADDRESS.to_owned(),
            _ => result.to_string(),
        }
    }

    /// Whether the result is an error other than those that healthy programs get all the time.
    pub(super) fn is_notable_failure(&self, result: i64) -> bool {
        let routine =
            [libc::EAGAIN, libc::EINTR, libc::ENOTTY, libc::ESPIPE, libc::EINPROGRESS, libc::ECHILD];
        (-4095..0).contains(&result)
            && !routine.contains(&(-result as i32))
            && !matches!(self.number, libc::SYS_rseq | libc::SYS_clone3 | libc::SYS_futex)
    }
}

impl fmt::Display for Decoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let used = self.texts.iter().filter(|(kind, _)| *kind != b'-');
        let texts: Vec<&str> = used.map(|(_, text)| text.as_str()).collect();
        write!(f, "{}({})", table::name(self.number), texts.join(", "))
    }
}

/// An argument that a command does not use holds whatever was in its register, so it must not appear.
fn signature(number: i64, [_, second, third, ..]: [u64; 6]) -> &'static str {
    static BY_NAME: LazyLock<SortedMap<&str, &str>> =
        LazyLock::new(|| SIGNATURES.split_whitespace().filter_map(|it| it.split_once(':')).collect());
    let command = second as i32;
    match table::name(number).as_str() {
        "open" if command & libc::O_CREAT == 0 => "sx",
        "openat" if third as i32 & libc::O_CREAT == 0 => "dsx",
        "fcntl" if matches!(command, libc::F_SETFD | libc::F_SETFL) => "iix",
        "fcntl" if matches!(command, libc::F_DUPFD | libc::F_DUPFD_CLOEXEC) => "iii",
        "futex" if matches!(command & libc::FUTEX_CMD_MASK, libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET) => {
            "pxit"
        }
        name => BY_NAME.get(name).copied().unwrap_or("?"),
    }
}

fn input(tracee: Tracee, kind: u8, value: u64, next: u64) -> Result<String, Errno> {
    Ok(match kind {
        b'?' => "...".to_owned(),
        b'd' if value as i32 == libc::AT_FDCWD => "AT_FDCWD".to_owned(),
        b'i' | b'd' => (value as i32).to_string(),
        b'z' => (value as i64).to_string(),
        b'x' => format!("{:#x}", value as u32),
        b'm' => format!("0{:o}", value as u16),
        _ if value == 0 => "NULL".to_owned(),
        b's' => quoted(&tracee.read_string(value)?),
        b'b' => buffer(tracee, value, next)?,
        b'v' if next > 0 => first_buffer(tracee, value, u64::MAX)?,
        b'h' => message(tracee, value, u64::MAX)?,
        b'a' => socket_address(&Address(tracee.read(value, (next as u32).min(128) as usize)?)),
        b't' => {
            let [seconds, nanoseconds] = tracee.read_words(value)?;
            format!("{seconds}.{nanoseconds:09}")
        }
        _ => ADDRESS.to_owned(),
    })
}

fn socket_address(address: &Address) -> String {
    match (address.to_inet(), address.path()) {
        (Some(inet), _) => inet.to_string(),
        (_, Some(name @ [0, ..])) => quoted(name),
        // The bytes after the end of a path need not be initialised.
        (_, Some(path)) => quoted(path.split(|&byte| byte == 0).next().unwrap_or_default()),
        _ => ADDRESS.to_owned(),
    }
}

fn message(tracee: Tracee, header: u64, length_max: u64) -> Result<String, Errno> {
    match tracee.read_words(header.wrapping_add(offset_of!(libc::msghdr, msg_iov) as u64))? {
        [_, 0] => Ok("[]".to_owned()),
        [vector, _] => first_buffer(tracee, vector, length_max),
    }
}

fn first_buffer(tracee: Tracee, vector: u64, length_max: u64) -> Result<String, Errno> {
    let [address, length] = tracee.read_words(vector)?;
    Ok(format!("[{}]", buffer(tracee, address, length.min(length_max))?))
}

fn buffer(tracee: Tracee, address: u64, length: u64) -> Result<String, Errno> {
    let start = tracee.read(address, length.min(SHOWN_BYTES_MAX) as usize)?;
    if length <= SHOWN_BYTES_MAX {
        return Ok(quoted(&start));
    }
    // With a hash of the rest, a comparison of two logs finds the very call.
    let mut hasher = crate::FixedHasher::default();
    hasher.write(&tracee.read(address, length.min(HASHED_BYTES_MAX) as usize)?);
    Ok(format!("{}...#{:08x}", quoted(&start), hasher.finish() as u32))
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

/// Runtimes look for their stack in /proc, whose files list addresses. The stepper generates some of them.
fn is_in_proc(tracee: Tracee, descriptor: u64) -> bool {
    let path = std::fs::read_link(tracee.proc_path(&format!("fd/{descriptor}"))).unwrap_or_default();
    path.starts_with("/proc") || crate::linux::setup::is_generated(&path)
}

const ADDRESS: &str = "*";
const HASHED_BYTES_MAX: u64 = 1 << 20;
const SHOWN_BYTES_MAX: u64 = 48;

/// The calls with a letter for each argument. Most of those that always fail are left out.
///
/// - Numbers: `i` has 32 bits and `z` 64, `x` is flags, `m` a mode, `d` a folder's descriptor, `-` unused.
/// - Inputs: `s` is a string, `t` a `timespec` and `h` a `msghdr`. A buffer `b`, an array of `iovec` `v` and
///   a socket address `a` are followed by their lengths.
/// - Outputs: `o` is a buffer, `V` an array of `iovec`, `H` a `msghdr`, and `P` a pair of descriptors.
/// - `p` is any other pointer.
const SIGNATURES: &str = "
    read:ioz write:ibz open:sxm close:i stat:sp fstat:ip lstat:sp poll:pii lseek:izi mmap:pzxxiz
    mprotect:pzx munmap:pz brk:p rt_sigaction:ippz rt_sigprocmask:ippz rt_sigreturn: ioctl:ix pread64:iozz
    pwrite64:ibzz readv:iVi writev:ivi access:sx pipe:P select:ipppp sched_yield: mremap:pzzx msync:pzx
    mincore:pzp madvise:pzi shmget:izx shmat:ipx shmctl:ii dup:i dup2:ii pause: nanosleep:tp getitimer:ip
    alarm:i setitimer:ipp getpid: sendfile:iipz socket:ixi connect:iai accept:ipp sendto:ibzxai
    recvfrom:iozxpp sendmsg:ihx recvmsg:iHx shutdown:ii bind:iai listen:ii getsockname:ipp getpeername:ipp
    socketpair:ixiP setsockopt:iiipi getsockopt:iiipp clone:xp fork: vfork: execve:spp exit:i wait4:ipxp
    kill:ii uname:p semget:iix semop:ipz semctl:iii shmdt:p fcntl:ii flock:ix fsync:i fdatasync:i
    truncate:sz ftruncate:iz getdents:ipi getcwd:oz chdir:s fchdir:i rename:ss mkdir:sm rmdir:s creat:sm
    link:ss unlink:s symlink:ss readlink:spz chmod:sm fchmod:im chown:sii fchown:iii lchown:sii umask:m
    gettimeofday:pp getrlimit:ip getrusage:ip sysinfo:p times:p getuid: getgid: setuid:i setgid:i geteuid:
    getegid: setpgid:ii getppid: getpgrp: setsid: setreuid:ii setregid:ii getgroups:ip setgroups:ip
    setresuid:iii getresuid:ppp setresgid:iii getresgid:ppp getpgid:i setfsuid:i setfsgid:i getsid:i
    capget:pp capset:pp rt_sigpending:pz rt_sigtimedwait:pptz rt_sigqueueinfo:iip rt_sigsuspend:pz
    sigaltstack:pp utime:sp mknod:smx personality:x statfs:sp fstatfs:ip getpriority:ii setpriority:iii
    sched_setparam:ip sched_getparam:ip sched_setscheduler:iip sched_getscheduler:i sched_get_priority_max:i
    sched_get_priority_min:i mlock:pz munlock:pz mlockall:x munlockall: modify_ldt:ipz prctl:i arch_prctl:xp
    adjtimex:p setrlimit:ip chroot:s sync: mount:sssxp gettid: readahead:izz setxattr:ssbzx lsetxattr:ssbzx
    fsetxattr:isbzx getxattr:sspz lgetxattr:sspz fgetxattr:ispz listxattr:spz llistxattr:spz flistxattr:ipz
    removexattr:ss lremovexattr:ss fremovexattr:is tkill:ii time:p futex:pxi sched_setaffinity:iip
    sched_getaffinity:iip set_thread_area:p get_thread_area:p io_setup:ip io_destroy:p io_getevents:pzzpt
    io_submit:pzp io_cancel:ppp epoll_create:i remap_file_pages:pzxzx getdents64:ipi set_tid_address:p
    restart_syscall: semtimedop:ipzt fadvise64:izzi timer_create:ipp timer_settime:ixpp timer_gettime:ip
    timer_getoverrun:i timer_delete:i clock_gettime:ip clock_getres:ip clock_nanosleep:ixtp exit_group:i
    epoll_wait:ipii epoll_ctl:iiip tgkill:iii utimes:sp mbind:pzipzx set_mempolicy:ipz get_mempolicy:ppzpx
    waitid:iipxp ioprio_set:iii ioprio_get:ii inotify_init: inotify_add_watch:isx inotify_rm_watch:ii
    openat:dsxm mkdirat:dsm mknodat:dsmx fchownat:dsiix futimesat:dsp newfstatat:dspx unlinkat:dsx
    renameat:dsds linkat:dsdsx symlinkat:sds readlinkat:dspz fchmodat:dsm faccessat:dsx pselect6:ippptp
    ppoll:pitp unshare:x set_robust_list:pz get_robust_list:ipp splice:ipipzx sync_file_range:izzx
    utimensat:dspx epoll_pwait:ipiip signalfd:ipz timerfd_create:ix eventfd:i fallocate:ixzz
    timerfd_settime:ixpp timerfd_gettime:ip accept4:ippx signalfd4:ipzx eventfd2:ix epoll_create1:x dup3:iix
    pipe2:Px inotify_init1:x preadv:iViz pwritev:iviz rt_tgsigqueueinfo:iiip recvmmsg:ipixt prlimit64:iipp
    clock_adjtime:ip syncfs:i sendmmsg:ihix getcpu:pp sched_setattr:ipx renameat2:dsdsx getrandom:ozx
    sched_getattr:ipix sched_rr_get_interval:ip
    memfd_create:sx execveat:dsppx membarrier:ix mlock2:pzx copy_file_range:ipipzx preadv2:iViz-x
    pwritev2:iviz-x pkey_mprotect:pzxi pkey_free:i statx:dsxxp rseq:pixx pidfd_send_signal:iipx
    pidfd_open:ix clone3:pz close_range:iix openat2:dspz faccessat2:dsxx epoll_pwait2:ipitp ptrace:iipp
    set_mempolicy_home_node:pzzx fchmodat2:dsmx map_shadow_stack:pzx mseal:pzx";

/// The names of the error numbers from 0 on.
const ERRORS: &str = "
    - EPERM ENOENT ESRCH EINTR EIO ENXIO E2BIG ENOEXEC EBADF ECHILD EAGAIN ENOMEM EACCES EFAULT ENOTBLK
    EBUSY EEXIST EXDEV ENODEV ENOTDIR EISDIR EINVAL ENFILE EMFILE ENOTTY ETXTBSY EFBIG ENOSPC ESPIPE EROFS
    EMLINK EPIPE EDOM ERANGE EDEADLK ENAMETOOLONG ENOLCK ENOSYS ENOTEMPTY ELOOP - ENOMSG EIDRM ECHRNG
    EL2NSYNC EL3HLT EL3RST ELNRNG EUNATCH ENOCSI EL2HLT EBADE EBADR EXFULL ENOANO EBADRQC EBADSLT - EBFONT
    ENOSTR ENODATA ETIME ENOSR ENONET ENOPKG EREMOTE ENOLINK EADV ESRMNT ECOMM EPROTO EMULTIHOP EDOTDOT
    EBADMSG EOVERFLOW ENOTUNIQ EBADFD EREMCHG ELIBACC ELIBBAD ELIBSCN ELIBMAX ELIBEXEC EILSEQ ERESTART
    ESTRPIPE EUSERS ENOTSOCK EDESTADDRREQ EMSGSIZE EPROTOTYPE ENOPROTOOPT EPROTONOSUPPORT ESOCKTNOSUPPORT
    EOPNOTSUPP EPFNOSUPPORT EAFNOSUPPORT EADDRINUSE EADDRNOTAVAIL ENETDOWN ENETUNREACH ENETRESET
    ECONNABORTED ECONNRESET ENOBUFS EISCONN ENOTCONN ESHUTDOWN ETOOMANYREFS ETIMEDOUT ECONNREFUSED EHOSTDOWN
    EHOSTUNREACH EALREADY EINPROGRESS ESTALE EUCLEAN ENOTNAM ENAVAIL EISNAM EREMOTEIO EDQUOT ENOMEDIUM
    EMEDIUMTYPE ECANCELED ENOKEY EKEYEXPIRED EKEYREVOKED EKEYREJECTED EOWNERDEAD ENOTRECOVERABLE";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linux::table::Policy;

    #[test]
    fn every_call_that_can_succeed_has_a_signature() {
        for number in (0..1024).filter(|&it| matches!(table::policy(it), Policy::Handled | Policy::Passed)) {
            assert_ne!(signature(number, [0; 6]), "?", "{}", table::name(number));
        }
    }
}
