//! The capabilities that decide a call, each as its bit in a set. See `capabilities(7)`.

pub(crate) const CHOWN: u64 = 1;
pub(crate) const DAC_OVERRIDE: u64 = 1 << 1;
pub(crate) const DAC_READ_SEARCH: u64 = 1 << 2;
pub(crate) const FOWNER: u64 = 1 << 3;
pub(crate) const FSETID: u64 = 1 << 4;
pub(crate) const KILL: u64 = 1 << 5;
pub(crate) const SETGID: u64 = 1 << 6;
pub(crate) const SETUID: u64 = 1 << 7;
pub(crate) const SETPCAP: u64 = 1 << 8;
pub(crate) const IPC_OWNER: u64 = 1 << 15;
pub(crate) const SYS_PTRACE: u64 = 1 << 19;
pub(crate) const SYS_ADMIN: u64 = 1 << 21;
pub(crate) const SYS_NICE: u64 = 1 << 23;
pub(crate) const SYS_RESOURCE: u64 = 1 << 24;
pub(crate) const SETFCAP: u64 = 1 << 31;

/// The number of the last one, since Linux 5.9.
pub(crate) const LAST: u64 = 40;
pub(crate) const ALL: u64 = (2 << LAST) - 1;
/// `CAP_FS_SET`: those that follow the user for files.
pub(crate) const OF_FILES: u64 = 0x1_0800_021f;
