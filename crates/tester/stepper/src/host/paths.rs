//! The system calls that take or return a path, or the host's name.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

#[cfg_attr(not(test), expect(clippy::wildcard_imports, reason = "the tables name fifty system calls"))]
use libc::*;

use self::Access::{Create, Open, Read, Write};
use self::Follow::{Always, If, Name, Never, Unless};
use super::call::Call;
use super::filter::Rule;
use super::procfs::{self, Procfs};
use super::tracee::Errno;
use super::view::{Last, Resolved, bytes};
use super::{Interceptor, ProcessIds, Rewrite};
use crate::files::inode::{Caller, EXECUTE, Kind};
use crate::sys;
use crate::sys::DELETED;

/// A path among a call's arguments: its index, whether the argument before it is the descriptor of the folder
/// that it is relative to, and how the call uses it.
#[derive(Clone, Copy)]
struct Argument(usize, bool, Access, Follow);

#[derive(Clone, Copy)]
enum Access {
    Read,
    Write,
    /// The call fails if the file exists.
    Create,
    /// The next argument has the flags of `open`.
    Open,
}

/// Whether the call follows a symbolic link in the last component.
#[derive(Clone, Copy)]
enum Follow {
    Always,
    Never,
    /// See [`Last::Name`].
    Name,
    /// It depends on a flag in the argument at this index.
    If(usize, c_int),
    Unless(usize, c_int),
}

/// A path among a call's arguments, and where it leads. An empty one stands for the descriptor before it.
pub(crate) struct Target {
    pub(crate) name: Vec<u8>,
    pub(crate) file: Resolved,
}

impl Argument {
    /// The folder that the path is relative to, the path, and what to do with a final symbolic link.
    fn read(self, call: &Call) -> Result<(c_int, Vec<u8>, Last), Errno> {
        let (Self(index, has_folder, access, follow), values) = (self, call.arguments());
        let has = |index: usize, flag: c_int| values[index] as c_int & flag != 0;
        let may_be_null = match (access, follow) {
            (Read, Unless(flags, AT_SYMLINK_NOFOLLOW)) => has(flags, AT_EMPTY_PATH),
            _ => SETS_TIMES_AT.contains(&call.number()) && call.fd() != AT_FDCWD,
        };
        let name = if values[index] == 0 && may_be_null {
            Vec::new()
        } else {
            call.tracee.read_string(values[index])?
        };
        let creates = matches!(access, Open) && has(index + 1, O_CREAT) && !has(index + 1, O_PATH);
        let last = match follow {
            _ if creates && (has(index + 1, O_EXCL) || name.ends_with(b"/")) => Last::Name,
            Name => Last::Name,
            Always => Last::Follow,
            If(index, flag) if has(index, flag) => Last::Follow,
            Unless(index, flag) if !has(index, flag) => Last::Follow,
            Never | If(..) | Unless(..) => Last::Stay,
        };
        Ok((if has_folder { values[index - 1] as c_int } else { AT_FDCWD }, name, last))
    }
}

#[expect(non_upper_case_globals, reason = "the constants have their C names")]
fn arguments(number: c_long) -> &'static [Argument] {
    const NO_FOLLOW: c_int = AT_SYMLINK_NOFOLLOW;
    match number {
        SYS_openat => &[Argument(1, true, Open, Unless(2, O_NOFOLLOW))],
        SYS_newfstatat | SYS_faccessat2 => &[Argument(1, true, Read, Unless(3, NO_FOLLOW))],
        SYS_statx => &[Argument(1, true, Read, Unless(2, NO_FOLLOW))],
        SYS_faccessat | SYS_execveat => &[Argument(1, true, Read, Always)],
        SYS_readlinkat => &[Argument(1, true, Read, Never)],
        SYS_mkdirat | SYS_mknodat => &[Argument(1, true, Create, Name)],
        SYS_symlinkat => &[Argument(2, true, Create, Name)],
        SYS_unlinkat => &[Argument(1, true, Write, Name)],
        RENAMEAT | SYS_renameat2 => &[Argument(1, true, Write, Name), Argument(3, true, Write, Name)],
        SYS_linkat => &[Argument(1, true, Read, If(4, AT_SYMLINK_FOLLOW)), Argument(3, true, Create, Name)],
        SYS_fchmodat => &[Argument(1, true, Write, Always)],
        FCHMODAT2 | SYS_utimensat => &[Argument(1, true, Write, Unless(3, NO_FOLLOW))],
        SYS_fchownat => &[Argument(1, true, Write, Unless(4, NO_FOLLOW))],
        SYS_execve | SYS_chdir | SYS_statfs | SYS_getxattr | SYS_listxattr => {
            &[Argument(0, false, Read, Always)]
        }
        SYS_lgetxattr | SYS_llistxattr => &[Argument(0, false, Read, Never)],
        SYS_truncate | SYS_setxattr | SYS_removexattr => &[Argument(0, false, Write, Always)],
        SYS_lsetxattr | SYS_lremovexattr => &[Argument(0, false, Write, Never)],
        SYS_inotify_add_watch => &[Argument(1, false, Read, Unless(2, IN_DONT_FOLLOW as c_int))],
        #[cfg(target_arch = "x86_64")]
        _ => older_arguments(number),
        #[cfg(not(target_arch = "x86_64"))]
        _ => &[],
    }
}

#[cfg(target_arch = "x86_64")]
#[expect(non_upper_case_globals, reason = "the constants have their C names")]
fn older_arguments(number: c_long) -> &'static [Argument] {
    match number {
        SYS_open => &[Argument(0, false, Open, Unless(1, O_NOFOLLOW))],
        SYS_stat | SYS_access => &[Argument(0, false, Read, Always)],
        SYS_lstat | SYS_readlink => &[Argument(0, false, Read, Never)],
        SYS_mkdir | SYS_mknod => &[Argument(0, false, Create, Name)],
        SYS_symlink => &[Argument(1, false, Create, Name)],
        SYS_unlink | SYS_rmdir => &[Argument(0, false, Write, Name)],
        SYS_lchown => &[Argument(0, false, Write, Never)],
        SYS_creat | SYS_chmod | SYS_chown | SYS_utime | SYS_utimes => &[Argument(0, false, Write, Always)],
        SYS_futimesat => &[Argument(1, true, Write, Always)],
        SYS_rename => &[Argument(0, false, Write, Name), Argument(1, false, Write, Name)],
        SYS_link => &[Argument(0, false, Read, Never), Argument(1, false, Create, Name)],
        _ => &[],
    }
}

pub(crate) fn is_handled(number: c_long) -> bool {
    number == SYS_getcwd || number == SYS_uname || takes_path(number)
}

pub(crate) fn takes_path(number: c_long) -> bool {
    !arguments(number).is_empty()
}

/// Whether a call other than `open` creates, changes or deletes a file that it names.
pub(crate) fn changes_files(number: c_long) -> bool {
    arguments(number).iter().any(|Argument(_, _, access, _)| matches!(access, Write | Create))
}

/// The last path that a call names, as the program has written it.
pub(crate) fn last_path(call: &Call) -> Option<Vec<u8>> {
    arguments(call.number()).last()?.read(call).ok().map(|(_, path, _)| path)
}

pub(crate) fn rules() -> impl Iterator<Item = (c_long, Rule<'static>)> {
    // This includes glibc's `fstat`: a filter sees `AT_EMPTY_PATH`, but not whether the path is empty.
    (0..=FCHMODAT2).filter(|&number| is_handled(number)).map(|number| (number, Rule::Stop))
}

impl Interceptor {
    /// Returns the call's result if it has been emulated.
    pub(super) fn rewrite_paths(
        &mut self,
        rewrite: &mut Rewrite,
        ids: &dyn ProcessIds,
    ) -> Result<Option<i64>, Errno> {
        let call = rewrite.call;
        let values = call.arguments();
        if call.number() == SYS_getcwd {
            return self.working_directory(&call, ids).map(Some);
        }
        if let Some(name) = self.name.as_ref().filter(|_| call.number() == SYS_uname) {
            return call.tracee.write(values[0], &sys::describe_system(name)).map(|()| Some(0));
        }
        let targets = self.targets(&call, ids)?;
        self.rewrite_targets(rewrite, targets, ids)
    }

    /// Resolves the paths among a call's arguments.
    pub(crate) fn targets(&self, call: &Call, ids: &dyn ProcessIds) -> Result<Vec<Target>, Errno> {
        let mut targets = Vec::new();
        for argument in arguments(call.number()) {
            let (folder, name, last) = argument.read(call)?;
            let file = if name.is_empty() {
                self.view.of_descriptor(real_file(call, folder)?, ids)
            } else {
                self.locate(call, folder, &name, last, ids)?
            };
            // A link looks for its source before it looks at its new name.
            if matches!(arguments(call.number()), [Argument(_, _, Read, _), _])
                && targets.is_empty()
                && !name.is_empty()
            {
                match (&file.entry, &self.view.files) {
                    (Some(entry), Some(files)) => drop(files.table().existing(entry)?),
                    // The stepper looks for it with the caller's rights.
                    (None, Some(_)) if !file.is_writable && !self.view.has_root() => {}
                    _ => Procfs { call, ids }.for_supervisor(&file.real).symlink_metadata().map(drop)?,
                }
            }
            targets.push(Target { name, file });
        }
        Ok(targets)
    }

    /// The file of one of the caller's descriptors.
    pub(crate) fn target_of(
        &self,
        call: &Call,
        number: c_int,
        ids: &dyn ProcessIds,
    ) -> Result<Target, Errno> {
        if number < 0 {
            return Err(Errno(EBADF));
        }
        Ok(Target { name: Vec::new(), file: self.view.of_descriptor(real_file(call, number)?, ids) })
    }

    /// Like [`Interceptor::enter`], for a call whose [`Interceptor::targets`] are known. Returns its result
    /// if it has been emulated.
    pub(crate) fn enter_with(
        &mut self,
        call: &Call,
        targets: Vec<Target>,
        ids: &dyn ProcessIds,
    ) -> Result<Option<i64>, Errno> {
        let mut rewrite = self.rewrite(call);
        let result = self.rewrite_targets(&mut rewrite, targets, ids)?;
        if result.is_none() {
            self.run(rewrite);
        }
        Ok(result)
    }

    /// The arguments of an `openat` with which the caller opens an existing real file.
    ///
    /// `scratch` has room for a path. It is written through the caller, which may have mapped anything there.
    pub(crate) fn opening(
        &self,
        call: &Call,
        real: &Path,
        flags: c_int,
        scratch: u64,
    ) -> Result<[u64; 6], Errno> {
        let path = [bytes(&self.reachable(call, real)), b"\0"].concat();
        if path.len() > PATH_MAX as usize {
            return Err(Errno(ENAMETOOLONG));
        }
        call.tracee.write(scratch, &path)?;
        Ok([i64::from(AT_FDCWD) as u64, scratch, flags as u64, 0, 0, 0])
    }

    /// The path that the latest `execve` was given, if the kernel has got another.
    pub(crate) fn take_executed_name(&mut self) -> Option<Vec<u8>> {
        self.executed_name.take()
    }

    pub(crate) fn locate(
        &self,
        call: &Call,
        folder: c_int,
        name: &[u8],
        last: Last,
        ids: &dyn ProcessIds,
    ) -> Result<Resolved, Errno> {
        let base = if name.starts_with(b"/") {
            PathBuf::new()
        } else {
            procfs::with_shown_ids(real_folder(call, folder)?, ids)
        };
        self.view.resolve(&base, name, last, (&Procfs { call, ids }, &self.caller))
    }

    fn rewrite_targets(
        &mut self,
        rewrite: &mut Rewrite,
        targets: Vec<Target>,
        ids: &dyn ProcessIds,
    ) -> Result<Option<i64>, Errno> {
        let (call, mut mount) = (rewrite.call, None);
        let values = call.arguments();
        self.executed_name = None;
        for (&Argument(index, _, access, _), Target { name, mut file }) in
            arguments(call.number()).iter().zip(targets)
        {
            if self.view.has_root() && [SYS_execve, SYS_execveat].contains(&call.number()) {
                return self.execute_in_root(rewrite, index, Target { name, file }, ids).map(|()| None);
            } else if name.is_empty() {
                continue;
            }
            self.find_contents(&call, &mut file)?;
            check_access(&file, access, values[index + 1] as c_int)?;
            if *mount.get_or_insert(file.mount) != file.mount {
                return Err(Errno(EXDEV));
            }
            if self.view.files.is_none()
                && file.mount != 0
                && changes_data(access, values[index + 1] as c_int)
            {
                unshare(&file.real)?;
            }
            if READLINK.contains(&call.number()) && file.real.starts_with("/proc") {
                return self.read_proc_link(&call, &file.real, [values[index + 1], values[index + 2]], ids);
            }
            if call.number() == SYS_execve {
                file = self.rewrite_script(rewrite, &name, file, ids)?;
            }
            if file.is_native {
                continue;
            }
            let real = if file.entry.is_some() { self.reachable(&call, &file.real) } else { file.real };
            rewrite.arguments[index] =
                if self.view.files.is_some() && [SYS_execve, SYS_execveat].contains(&call.number()) {
                    self.stash_executed_path(rewrite, &real, name)?
                } else {
                    self.stash_string(rewrite, bytes(&real))?
                };
        }
        Ok(None)
    }

    /// Replaces the nominal path of a file in the table by a real one. The stepper emulates all calls on such
    /// a path, except those that enter or execute it.
    pub(super) fn find_contents(&self, call: &Call, file: &mut Resolved) -> Result<(), Errno> {
        let (Some(entry), Some(files)) = (&file.entry, &self.view.files) else { return Ok(()) };
        assert!([SYS_chdir, SYS_execve, SYS_execveat].contains(&call.number()), "the call is emulated");
        let mut table = files.table();
        let inode = table.existing(entry)?;
        if call.number() == SYS_chdir {
            table.enter(&self.caller, Some(inode))?;
        } else if table.kind(inode) == Kind::Regular {
            table.check_access(&self.caller, inode, EXECUTE)?;
        } else {
            return Err(Errno::ACCES);
        }
        table.note_use(entry);
        file.real = table.readable_path(inode)?;
        Ok(())
    }

    /// A process that has become another user may be unable to pass through the folders above the host's
    /// files, so it gets there from its working directory if that is one of them.
    fn reachable(&self, call: &Call, real: &Path) -> PathBuf {
        static OWN_USER: LazyLock<u32> = LazyLock::new(|| Caller::operator(0).user);
        if self.caller.user == *OWN_USER || self.view.has_root() {
            real.to_owned()
        } else {
            relative(call, real)
        }
    }

    pub(super) fn stash_string(&mut self, rewrite: &mut Rewrite, text: &[u8]) -> Result<u64, Errno> {
        self.stash(rewrite, &[text, b"\0"].concat())
    }

    fn working_directory(&self, call: &Call, ids: &dyn ProcessIds) -> Result<i64, Errno> {
        let [buffer, capacity, ..] = call.arguments();
        let shown = self.view.shown(&procfs::with_shown_ids(real_folder(call, AT_FDCWD)?, ids));
        if bytes(&shown).ends_with(DELETED.as_bytes()) {
            return Err(Errno(ENOENT));
        }
        let text = [bytes(&shown), b"\0"].concat();
        if text.len() as u64 > capacity {
            return Err(Errno(ERANGE));
        }
        call.tracee.write(buffer, &text).map(|()| text.len() as i64)
    }

    /// Links such as /proc/self/exe contain real paths.
    fn read_proc_link(
        &self,
        call: &Call,
        link: &Path,
        [buffer, capacity]: [u64; 2],
        ids: &dyn ProcessIds,
    ) -> Result<Option<i64>, Errno> {
        let (process, thread) = (ids.shown(call.process), ids.caller(call));
        let target = match link.to_str() {
            Some("/proc/self") => process.to_string().into(),
            Some("/proc/thread-self") => format!("{process}/task/{thread}").into(),
            _ => {
                let real = fs::read_link(Procfs { call, ids }.for_supervisor(link))?;
                self.view.shown(&procfs::with_shown_ids(real, ids))
            }
        };
        let text = &bytes(&target)[..bytes(&target).len().min(capacity as usize)];
        call.tracee.write(buffer, text).map(|()| Some(text.len() as i64))
    }
}

/// A path from the caller's working directory to a real file.
pub(super) fn relative(call: &Call, real: &Path) -> PathBuf {
    let folder = real_folder(call, AT_FDCWD).unwrap_or_default();
    let from_above =
        |(depth, above)| Some(Path::new(".").join("../".repeat(depth)).join(real.strip_prefix(above).ok()?));
    folder.ancestors().enumerate().find_map(from_above).unwrap_or_else(|| real.to_owned())
}

/// The target of a descriptor's link in /proc, which is no path for a pipe or a socket.
fn real_file(call: &Call, number: c_int) -> Result<PathBuf, Errno> {
    let link = if number == AT_FDCWD { "cwd".to_owned() } else { format!("fd/{number}") };
    fs::read_link(call.tracee.proc_path(&link)).map_err(|_| Errno(EBADF))
}

fn real_folder(call: &Call, folder: c_int) -> Result<PathBuf, Errno> {
    let path = real_file(call, folder)?;
    if path.is_absolute() { Ok(path) } else { Err(Errno(ENOTDIR)) }
}

fn changes_data(access: Access, flags: c_int) -> bool {
    matches!(access, Open) && flags & (O_ACCMODE | O_TRUNC) != O_RDONLY
}

fn check_access(file: &Resolved, access: Access, flags: c_int) -> Result<(), Errno> {
    let exists = || file.real.symlink_metadata().is_ok();
    let is_refused = match access {
        _ if file.is_writable => false,
        Read => false,
        Write => true,
        Create => !exists(),
        Open => changes_data(access, flags) || flags & O_CREAT != 0 && !exists(),
    };
    if is_refused { Err(Errno(EROFS)) } else { Ok(()) }
}

/// In real time, hosts share the large files of a submission through hard links. A host gets its own copy
/// before it writes.
fn unshare(file: &Path) -> std::io::Result<()> {
    let is_shared =
        |found: fs::Metadata| found.is_file() && found.nlink() > 1 && found.len() > SHARED_BYTES_MIN;
    if file.symlink_metadata().is_ok_and(is_shared) {
        let copy = file.with_file_name(".ovid-copy");
        fs::copy(file, &copy)?;
        fs::rename(copy, file)?;
    }
    Ok(())
}

/// `COPY_BYTES_MAX` in the master's hosts.py.
const SHARED_BYTES_MIN: u64 = 1 << 18;
pub(crate) const FCHMODAT2: c_long = 452;
#[cfg(target_arch = "x86_64")]
const RENAMEAT: c_long = SYS_renameat;
#[cfg(target_arch = "aarch64")]
const RENAMEAT: c_long = 38;
#[cfg(target_arch = "x86_64")]
const SETS_TIMES_AT: [c_long; 2] = [SYS_utimensat, SYS_futimesat];
#[cfg(target_arch = "aarch64")]
const SETS_TIMES_AT: [c_long; 1] = [SYS_utimensat];
#[cfg(target_arch = "x86_64")]
const READLINK: [c_long; 2] = [SYS_readlinkat, SYS_readlink];
#[cfg(target_arch = "aarch64")]
const READLINK: [c_long; 1] = [SYS_readlinkat];
