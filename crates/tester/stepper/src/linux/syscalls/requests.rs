//! Decodes the many calls on names and attributes into a few requests.

use std::os::unix::fs::MetadataExt as _;

use super::Call;
use crate::files::attributes::NewTime;
use crate::files::inode::Kind;
use crate::files::names::Rename;
use crate::host::paths::FCHMODAT2;
use crate::host::tracee::Errno;
#[cfg_attr(not(test), expect(clippy::wildcard_imports, reason = "the match names sixty system calls"))]
use crate::linux::kernel::arch::libc::*;
use crate::linux::kernel::table::{self, Flag};

/// What a call wants, apart from its files. A pair of numbers is the address and the size of a buffer.
pub(crate) enum Request {
    Status {
        buffer: u64,
        is_extended: bool,
    },
    DiskStatus(u64),
    Access(u32),
    ReadLink(u64, u64),
    Create(Kind, u32),
    CreateLink(Vec<u8>),
    Link,
    Unlink,
    RemoveFolder,
    Rename(Rename),
    Truncate(u64),
    SetMode(u32),
    SetOwner(Option<u32>, Option<u32>),
    SetTimes([NewTime; 2]),
    Attribute(Vec<u8>, u64, u64),
    ListAttributes(u64, u64),
    SetAttribute(Vec<u8>, Option<Vec<u8>>, i32),
    Watch(i32, u32),
    /// The kernel enters or executes the real file.
    Use,
}

impl Request {
    pub(super) fn is_change(&self) -> bool {
        !matches!(
            self,
            Self::Status { .. }
                | Self::DiskStatus(_)
                | Self::Access(_)
                | Self::ReadLink(..)
                | Self::Attribute(..)
                | Self::ListAttributes(..)
                | Self::Watch(..)
                | Self::Use
        )
    }
}

/// Also returns the call's `AT_` flags, with `AT_EMPTY_PATH` wherever a descriptor may stand for the file.
#[expect(non_upper_case_globals, reason = "the constants have their C names")]
pub(crate) fn decode(call: &Call) -> Result<(Request, i32), Errno> {
    const OF_PATH: i32 = AT_EMPTY_PATH | AT_SYMLINK_NOFOLLOW;
    const OF_STAT: i32 = OF_PATH | AT_NO_AUTOMOUNT | AT_STATX_SYNC_TYPE;
    let [first, second, third, fourth, fifth, _] = call.arguments();
    let flags = |given: u64, known: i32| Some(given as i32).filter(|it| it & !known == 0).ok_or(Errno::INVAL);
    let plain = if table::row(call.number()).has(Flag::OnDescriptor) { AT_EMPTY_PATH } else { 0 };
    let without_path = if second == 0 { AT_EMPTY_PATH } else { 0 };
    let status = |buffer| Request::Status { buffer, is_extended: call.number() == SYS_statx };
    let access = |mode| flags(mode, 7).map(|mode| Request::Access(mode as u32));
    let owner = |ids: [u64; 2]| {
        let [user, group] = ids.map(|id| Some(id as u32).filter(|&id| id != u32::MAX));
        Request::SetOwner(user, group)
    };
    Ok(match call.number() {
        SYS_stat | SYS_fstat => (status(second), plain),
        SYS_lstat => (status(second), AT_SYMLINK_NOFOLLOW),
        SYS_newfstatat => (status(third), flags(fourth, OF_STAT)?),
        SYS_statx
            if third as i32 & AT_STATX_SYNC_TYPE == AT_STATX_SYNC_TYPE
                || fourth as i32 & STATX__RESERVED != 0 =>
        {
            return Err(Errno::INVAL);
        }
        SYS_statx => (status(fifth), flags(third, OF_STAT)?),
        SYS_statfs | SYS_fstatfs => (Request::DiskStatus(second), plain),
        SYS_access => (access(second)?, 0),
        SYS_faccessat => (access(third)?, 0),
        SYS_faccessat2 => (access(third)?, flags(fourth, OF_PATH | AT_EACCESS)?),
        SYS_readlink => (Request::ReadLink(second, third), 0),
        SYS_readlinkat => (Request::ReadLink(third, fourth), AT_EMPTY_PATH),
        SYS_mkdir => (Request::Create(Kind::Folder, second as u32), 0),
        SYS_mkdirat => (Request::Create(Kind::Folder, third as u32), 0),
        SYS_mknod => (node(second as u32)?, 0),
        SYS_mknodat => (node(third as u32)?, 0),
        SYS_symlink | SYS_symlinkat => (Request::CreateLink(link_target(call, first)?), 0),
        SYS_link => (Request::Link, 0),
        SYS_linkat => (Request::Link, flags(fifth, AT_EMPTY_PATH | AT_SYMLINK_FOLLOW)?),
        SYS_unlinkat if flags(third, AT_REMOVEDIR)? == 0 => (Request::Unlink, 0),
        SYS_unlink => (Request::Unlink, 0),
        SYS_rmdir | SYS_unlinkat => (Request::RemoveFolder, 0),
        SYS_rename | SYS_renameat => (Request::Rename(Rename::Replace), 0),
        SYS_renameat2 => (rename(fifth as u32)?, 0),
        SYS_truncate => (Request::Truncate(second), 0),
        SYS_chmod | SYS_fchmod => (Request::SetMode(second as u32), plain),
        SYS_fchmodat => (Request::SetMode(third as u32), 0),
        FCHMODAT2 => (Request::SetMode(third as u32), flags(fourth, OF_PATH)?),
        SYS_chown | SYS_lchown | SYS_fchown => (owner([second, third]), plain),
        SYS_fchownat => (owner([third, fourth]), flags(fifth, OF_PATH)?),
        SYS_utime | SYS_utimes => (times(call, second)?, 0),
        SYS_futimesat => (times(call, third)?, without_path),
        SYS_utimensat => (times(call, third)?, flags(fourth, OF_PATH)? | without_path),
        SYS_getxattr | SYS_lgetxattr | SYS_fgetxattr => {
            (Request::Attribute(name(call, second)?, third, fourth), plain)
        }
        SYS_listxattr | SYS_llistxattr | SYS_flistxattr => (Request::ListAttributes(second, third), plain),
        SYS_setxattr | SYS_lsetxattr | SYS_fsetxattr => {
            let how = flags(fifth, XATTR_CREATE | XATTR_REPLACE)?;
            let length = Some(fourth as usize).filter(|&it| it <= VALUE_BYTES_MAX).ok_or(Errno(E2BIG))?;
            (Request::SetAttribute(name(call, second)?, Some(call.tracee.read(third, length)?), how), plain)
        }
        SYS_removexattr | SYS_lremovexattr | SYS_fremovexattr => {
            (Request::SetAttribute(name(call, second)?, None, 0), plain)
        }
        SYS_inotify_add_watch => (watch(first as i32, third as u32)?, 0),
        SYS_execve | SYS_chdir => (Request::Use, 0),
        SYS_execveat => (Request::Use, fifth as i32),
        number => unreachable!("system call {number} names no file"),
    })
}

/// Whether a call works on the open file itself, so that it refuses a descriptor with `O_PATH`.
pub(super) fn needs_open_file(call: &Call) -> bool {
    let sets_times = [SYS_utimensat, SYS_futimesat].contains(&call.number()) && call.arguments()[1] == 0;
    sets_times
        || table::row(call.number()).has(Flag::OnDescriptor)
            && ![SYS_fstat, SYS_fstatfs].contains(&call.number())
}

/// Whether a descriptor has `O_PATH`. Its link in /proc then permits nothing.
pub(super) fn is_only_path(call: &Call, fd: i32) -> bool {
    let link = call.tracee.proc_path(&format!("fd/{fd}"));
    link.symlink_metadata().is_ok_and(|it| it.mode() & S_IRWXU == 0)
}

/// The error for a descriptor that is not of the kind that a call needs: `errno` if it is an open file at
/// all.
pub(super) fn of_wrong_kind(call: &Call, fd: i32, errno: Errno) -> Errno {
    if call.tracee.inode(fd).is_none() || is_only_path(call, fd) { Errno(EBADF) } else { errno }
}

fn node(mode: u32) -> Result<Request, Errno> {
    match mode & S_IFMT {
        0 | S_IFREG => Ok(Request::Create(Kind::Regular, mode)),
        S_IFIFO => Ok(Request::Create(Kind::Pipe, mode)),
        S_IFSOCK => Ok(Request::Create(Kind::Socket, mode)),
        S_IFCHR | S_IFBLK | S_IFDIR => Err(Errno::PERM),
        _ => Err(Errno::INVAL),
    }
}

fn rename(flags: u32) -> Result<Request, Errno> {
    match flags {
        0 => Ok(Request::Rename(Rename::Replace)),
        RENAME_NOREPLACE => Ok(Request::Rename(Rename::NoReplace)),
        RENAME_EXCHANGE => Ok(Request::Rename(Rename::Exchange)),
        _ => Err(Errno::INVAL),
    }
}

fn watch(watcher: i32, mask: u32) -> Result<Request, Errno> {
    let contradicts_itself = mask & IN_MASK_ADD != 0 && mask & IN_MASK_CREATE != 0;
    if mask == 0 || contradicts_itself { Err(Errno::INVAL) } else { Ok(Request::Watch(watcher, mask)) }
}

fn link_target(call: &Call, address: u64) -> Result<Vec<u8>, Errno> {
    match call.tracee.read_string(address)? {
        target if target.is_empty() => Err(Errno::NOENT),
        target if target.len() >= PATH_MAX as usize => Err(Errno(ENAMETOOLONG)),
        target => Ok(target),
    }
}

/// The name of an extended attribute.
fn name(call: &Call, address: u64) -> Result<Vec<u8>, Errno> {
    let name = call.tracee.read_string(address)?;
    if (1..=255).contains(&name.len()) { Ok(name) } else { Err(Errno(ERANGE)) }
}

/// `utime` takes seconds, `utimensat` also nanoseconds, and the other calls microseconds.
fn times(call: &Call, address: u64) -> Result<Request, Errno> {
    if address == 0 {
        return Ok(Request::SetTimes([NewTime::Now; 2]));
    }
    let words = if call.number() == SYS_utime {
        let [accessed, modified] = call.tracee.read_words(address)?;
        [accessed, 0, modified, 0]
    } else {
        call.tracee.read_words(address)?
    };
    let unit_ns = if call.number() == SYS_utimensat { 1 } else { 1000 };
    let time = |seconds: u64, fraction: u64| match fraction as i64 {
        UTIME_NOW if unit_ns == 1 => Ok(NewTime::Now),
        UTIME_OMIT if unit_ns == 1 => Ok(NewTime::Unchanged),
        _ if fraction >= 1_000_000_000 / unit_ns => Err(Errno::INVAL),
        _ => Ok(NewTime::At(i128::from(seconds as i64) * 1_000_000_000 + i128::from(fraction * unit_ns))),
    };
    Ok(Request::SetTimes([time(words[0], words[1])?, time(words[2], words[3])?]))
}

const VALUE_BYTES_MAX: usize = 65_536;
