//! The commands of `fcntl`, `ioctl` and `prctl` at which a thread stops. The kernel runs the others.

use libc::{F_GETLK, F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW, F_SETLK, F_SETLKW, c_int};

/// The commands of `fcntl` that set or get the receiver of SIGIO.
pub(in crate::linux) const OF_OWNERS: [c_int; 4] = [F_SETOWN, F_GETOWN, F_SETOWN_EX, F_GETOWN_EX];
/// The commands of `fcntl` that create a descriptor or change its mode.
pub(in crate::linux) const OF_DESCRIPTORS: [c_int; 3] = [libc::F_DUPFD, libc::F_DUPFD_CLOEXEC, libc::F_SETFL];
/// The commands of `fcntl` that concern locks.
pub(in crate::linux) const OF_LOCKS: [c_int; 6] =
    [F_GETLK, F_SETLK, F_SETLKW, F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW];
/// The commands of `fcntl` at which a thread stops only for the sake of channels.
pub(in crate::linux) const OF_CHANNELS: [c_int; 4] =
    [F_SETSIG, F_GETSIG, libc::F_SETPIPE_SZ, libc::F_GETPIPE_SZ];
/// The requests of `ioctl` that concern a socket or a channel.
pub(in crate::linux) const REQUESTS: [c_int; 14] = [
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
/// The options of `prctl` that concern a thread or the tree of processes, or that would hide calls or files
/// from the stepper.
pub(in crate::linux) const OPTIONS: [c_int; 10] = [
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
pub(in crate::linux) const F_SETOWN: c_int = 8;
pub(in crate::linux) const F_GETOWN: c_int = 9;
pub(in crate::linux) const F_SETOWN_EX: c_int = 15;
pub(in crate::linux) const F_GETOWN_EX: c_int = 16;
pub(in crate::linux) const F_SETSIG: c_int = 10;
pub(in crate::linux) const F_GETSIG: c_int = 11;
pub(in crate::linux) const FIONBIO: c_int = 0x5421;
pub(in crate::linux) const FIOASYNC: c_int = 0x5452;
pub(in crate::linux) const FIONREAD: c_int = 0x541b;
pub(in crate::linux) const SIOCOUTQ: c_int = 0x5411;
const SIOCOUTQNSD: c_int = 0x894b;
pub(in crate::linux) const FIOSETOWN: c_int = 0x8901;
pub(in crate::linux) const SIOCSPGRP: c_int = 0x8902;
pub(in crate::linux) const FIOGETOWN: c_int = 0x8903;
pub(in crate::linux) const SIOCGPGRP: c_int = 0x8904;
pub(in crate::linux) const SIOCATMARK: c_int = 0x8905;
pub(in crate::linux) const FS_IOC_SETFLAGS: c_int = 0x4008_6602;
pub(in crate::linux) const FS_IOC_FSSETXATTR: c_int = 0x401c_5820;
pub(in crate::linux) const FICLONE: c_int = 0x4004_9409;
pub(in crate::linux) const FICLONERANGE: c_int = 0x4020_940d;
