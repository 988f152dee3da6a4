//! The commands of `fcntl`, `ioctl` and `prctl` at which a thread stops. The kernel runs the others.

use libc::{F_GETLK, F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW, F_SETLK, F_SETLKW, c_int};

/// The commands of `fcntl` that set or get the receiver of SIGIO.
pub(crate) const OF_OWNERS: [c_int; 4] = [F_SETOWN, F_GETOWN, F_SETOWN_EX, F_GETOWN_EX];
/// The commands of `fcntl` that create a descriptor or change its mode.
pub(crate) const OF_DESCRIPTORS: [c_int; 3] = [libc::F_DUPFD, libc::F_DUPFD_CLOEXEC, libc::F_SETFL];
/// The commands of `fcntl` that concern locks.
pub(crate) const OF_LOCKS: [c_int; 6] = [F_GETLK, F_SETLK, F_SETLKW, F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW];
/// The commands of `fcntl` at which a thread stops only for the sake of channels.
pub(crate) const OF_CHANNELS: [c_int; 4] = [F_SETSIG, F_GETSIG, libc::F_SETPIPE_SZ, libc::F_GETPIPE_SZ];
/// The requests of `ioctl` that concern a socket or a channel.
pub(crate) const REQUESTS: [c_int; 14] = [
    FICLONE,
    FICLONERANGE,
    FS_IOC_SETFLAGS,
    FS_IOC_FSSETXATTR,
    FIONBIO,
    FIOASYNC,
    FIONREAD,
    SIOCOUTQ,
    SIOCOUTQNSD,
    SIOCATMARK,
    FIOSETOWN,
    SIOCSPGRP,
    FIOGETOWN,
    SIOCGPGRP,
];
/// The options of `prctl` that concern a thread or the tree of processes, or that would hide calls, files or
/// readings of the CPU's counter from the stepper.
pub(crate) const OPTIONS: [c_int; 11] = [
    libc::PR_SET_TSC,
    libc::PR_SET_DUMPABLE,
    libc::PR_GET_DUMPABLE,
    libc::PR_SET_SECCOMP,
    PR_SET_SYSCALL_USER_DISPATCH,
    libc::PR_SET_NAME,
    libc::PR_GET_NAME,
    libc::PR_SET_PDEATHSIG,
    libc::PR_GET_PDEATHSIG,
    libc::PR_SET_CHILD_SUBREAPER,
    libc::PR_GET_CHILD_SUBREAPER,
];

const PR_SET_SYSCALL_USER_DISPATCH: c_int = 59;
pub(crate) const F_SETOWN: c_int = 8;
pub(crate) const F_GETOWN: c_int = 9;
pub(crate) const F_SETOWN_EX: c_int = 15;
pub(crate) const F_GETOWN_EX: c_int = 16;
pub(crate) const F_SETSIG: c_int = 10;
pub(crate) const F_GETSIG: c_int = 11;
pub(crate) const FIONBIO: c_int = 0x5421;
pub(crate) const FIOASYNC: c_int = 0x5452;
pub(crate) const FIONREAD: c_int = 0x541b;
pub(crate) const SIOCOUTQ: c_int = 0x5411;
const SIOCOUTQNSD: c_int = 0x894b;
pub(crate) const FIOSETOWN: c_int = 0x8901;
pub(crate) const SIOCSPGRP: c_int = 0x8902;
pub(crate) const FIOGETOWN: c_int = 0x8903;
pub(crate) const SIOCGPGRP: c_int = 0x8904;
pub(crate) const SIOCATMARK: c_int = 0x8905;
pub(crate) const FS_IOC_SETFLAGS: c_int = 0x4008_6602;
pub(crate) const FS_IOC_FSSETXATTR: c_int = 0x401c_5820;
pub(crate) const FICLONE: c_int = 0x4004_9409;
pub(crate) const FICLONERANGE: c_int = 0x4020_940d;
