//! The system calls that take or return a path, or the host's name.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

#[cfg_attr(not(test), expect(clippy::wildcard_imports, reason = "the tables name fifty system calls"))]
use libc::*;

use self::Access::{Create, Open, Read, Write};
use self::Follow::{Always, If, Never, Unless};
use super::call::Call;
use super::filter::Rule;
use super::procfs::{self, Procfs};
use super::tracee::Errno;
use super::view::{Resolved, bytes};
use super::{Interceptor, ProcessIds, Rewrite, sys};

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
    /// It depends on a flag in the argument at this index.
    If(usize, c_int),
    Unless(usize, c_int),
}

impl Argument {
    /// The folder that the path is relative to, the path, and whether a final symbolic link is followed.
    fn read(self, call: &Call) -> Result<(c_int, Vec<u8>, bool), Errno> {
        let (Self(index, has_folder, _, follow), values) = (self, call.arguments());
        let name = if values[index] == 0 { Vec::new() } else { call.tracee.read_string(values[index])? };
        let follows = match follow {
            Always => true,
            Never => false,
            If(index, flag) => values[index] as c_int & flag != 0,
            Unless(index, flag) => values[index] as c_int & flag == 0,
        };
        Ok((if has_folder { values[index - 1] as c_int } else { AT_FDCWD }, name, follows))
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
        SYS_mkdirat | SYS_mknodat => &[Argument(1, true, Create, Never)],
        SYS_symlinkat => &[Argument(2, true, Create, Never)],
        SYS_unlinkat => &[Argument(1, true, Write, Never)],
        RENAMEAT | SYS_renameat2 => &[Argument(1, true, Write, Never), Argument(3, true, Write, Never)],
        SYS_linkat => &[Argument(1, true, Read, If(4, AT_SYMLINK_FOLLOW)), Argument(3, true, Create, Never)],
        SYS_fchmodat => &[Argument(1, true, Write, Always)],
        FCHMODAT2 | SYS_utimensat => &[Argument(1, true, Write, Unless(3, NO_FOLLOW))],
        SYS_fchownat => &[Argument(1, true, Write, Unless(4, NO_FOLLOW))],
        SYS_execve | SYS_chdir | SYS_statfs | SYS_getxattr | SYS_listxattr => {
            &[Argument(0, false, Read, Always)]
        }
        SYS_lgetxattr | SYS_llistxattr => &[Argument(0, false, Read, Never)],
        SYS_truncate | SYS_setxattr | SYS_removexattr => &[Argument(0, false, Write, Always)],
        SYS_lsetxattr | SYS_lremovexattr => &[Argument(0, false, Write, Never)],
        SYS_inotify_add_watch => &[Argument(1, false, Read, Always)],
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
        SYS_mkdir | SYS_mknod => &[Argument(0, false, Create, Never)],
        SYS_symlink => &[Argument(1, false, Create, Never)],
        SYS_unlink | SYS_rmdir | SYS_lchown => &[Argument(0, false, Write, Never)],
        SYS_creat | SYS_chmod | SYS_chown | SYS_utime | SYS_utimes => &[Argument(0, false, Write, Always)],
        SYS_futimesat => &[Argument(1, true, Write, Always)],
        SYS_rename => &[Argument(0, false, Write, Never), Argument(1, false, Write, Never)],
        SYS_link => &[Argument(0, false, Read, Never), Argument(1, false, Create, Never)],
        _ => &[],
    }
}

pub(crate) fn is_handled(number: c_long) -> bool {
    number == SYS_getcwd || number == SYS_uname || !arguments(number).is_empty()
}

/// Whether a call other than `open` creates, changes or deletes a file that it names.
pub(crate) fn changes_files(number: c_long) -> bool {
    arguments(number).iter().any(|Argument(_, _, access, _)| matches!(access, Write | Create))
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
            return self.working_directory(&call).map(Some);
        }
        if let Some(name) = self.name.as_ref().filter(|_| call.number() == SYS_uname) {
            return call.tracee.write(values[0], &sys::describe_system(name)).map(|()| Some(0));
        }
        let mut mount = None;
        for argument @ &Argument(index, _, access, _) in arguments(call.number()) {
            let (folder, name, follows) = argument.read(&call)?;
            if name.is_empty() {
                continue;
            }
            let file = self.locate(&call, folder, &name, follows, ids)?;
            check_access(&file, access, values[index + 1] as c_int)?;
            if *mount.get_or_insert(file.mount) != file.mount {
                return Err(Errno(EXDEV));
            }
            if READLINK.contains(&call.number()) && file.real.starts_with("/proc") {
                return self.read_proc_link(&call, &file.real, [values[index + 1], values[index + 2]], ids);
            }
            if call.number() == SYS_execve && self.rewrite_script(rewrite, &name, &file, ids)? {
                break;
            }
            if !file.is_native {
                rewrite.arguments[index] = self.stash_string(rewrite, bytes(&file.real))?;
            }
        }
        Ok(None)
    }

    /// The path under which the program sees one of its open folders, or its working directory.
    pub(crate) fn shown_folder(&self, call: &Call, folder: c_int) -> PathBuf {
        self.view.shown(&real_folder(call, folder).unwrap_or_default())
    }

    /// The real folders that belong to this host alone.
    pub(crate) fn own_folders(&self) -> impl Iterator<Item = &Path> {
        self.view.own_folders()
    }

    /// The real paths among a call's arguments. An empty path stands for the descriptor before it.
    pub(crate) fn real_paths(&self, call: &Call, ids: &dyn ProcessIds) -> Result<Vec<PathBuf>, Errno> {
        let real_path = |argument: &Argument| {
            let (folder, name, follows) = argument.read(call)?;
            if name.is_empty() {
                return real_folder(call, folder);
            }
            Ok(self.locate(call, folder, &name, follows, ids)?.real)
        };
        arguments(call.number()).iter().map(real_path).collect()
    }

    /// Arranges for a call at its seccomp stop to use `real` as its first path.
    pub(crate) fn redirect(&mut self, call: &Call, real: &Path) -> Result<(), Errno> {
        let (mut rewrite, Argument(index, ..)) = (self.rewrite(call), arguments(call.number())[0]);
        rewrite.arguments[index] = self.stash_string(&mut rewrite, bytes(real))?;
        self.run(rewrite);
        Ok(())
    }

    pub(super) fn locate(
        &self,
        call: &Call,
        folder: c_int,
        name: &[u8],
        follows: bool,
        ids: &dyn ProcessIds,
    ) -> Result<Resolved, Errno> {
        let base = if name.starts_with(b"/") {
            PathBuf::new()
        } else {
            procfs::with_shown_ids(real_folder(call, folder)?, ids)
        };
        self.view.resolve(&base, name, follows, &Procfs { call, ids })
    }

    fn stash_string(&mut self, rewrite: &mut Rewrite, text: &[u8]) -> Result<u64, Errno> {
        self.stash(rewrite, &[text, b"\0"].concat())
    }

    fn working_directory(&self, call: &Call) -> Result<i64, Errno> {
        let [buffer, capacity, ..] = call.arguments();
        let real = real_folder(call, AT_FDCWD)?;
        if bytes(&real).ends_with(b" (deleted)") {
            return Err(Errno(ENOENT));
        }
        let text = [bytes(&self.view.shown(&real)), b"\0"].concat();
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
            _ => self.view.shown(&fs::read_link(Procfs { call, ids }.for_supervisor(link))?),
        };
        let text = &bytes(&target)[..bytes(&target).len().min(capacity as usize)];
        call.tracee.write(buffer, text).map(|()| Some(text.len() as i64))
    }

    /// Starts a script's interpreter directly. The kernel would look for it outside the view, and would pass
    /// it the script's real path. Returns whether the call has been rewritten.
    fn rewrite_script(
        &mut self,
        rewrite: &mut Rewrite,
        name: &[u8],
        script: &Resolved,
        ids: &dyn ProcessIds,
    ) -> Result<bool, Errno> {
        let call = rewrite.call;
        let Some(words) = shebang(&script.real) else { return Ok(false) };
        let interpreter = self.locate(&call, AT_FDCWD, &words[0], true, ids)?;
        if script.is_native && interpreter.is_native {
            return Ok(false);
        }
        let mut vector = Vec::new();
        for word in words.iter().map(Vec::as_slice).chain([name]) {
            vector.extend(self.stash_string(rewrite, word)?.to_ne_bytes());
        }
        let given = call.arguments()[1];
        for index in 0.. {
            let [pointer] = if given == 0 { [0] } else { call.tracee.read_words(given + 8 * index)? };
            if index > 0 || pointer == 0 {
                vector.extend(pointer.to_ne_bytes());
            }
            if pointer == 0 {
                break;
            }
        }
        rewrite.arguments[0] = self.stash_string(rewrite, bytes(&interpreter.real))?;
        rewrite.arguments[1] = self.stash(rewrite, &vector)?;
        Ok(true)
    }
}

fn real_folder(call: &Call, folder: c_int) -> Result<PathBuf, Errno> {
    let link = if folder == AT_FDCWD { "cwd".to_owned() } else { format!("fd/{folder}") };
    let path = fs::read_link(call.tracee.proc_path(&link)).map_err(|_| Errno(EBADF))?;
    if path.is_absolute() { Ok(path) } else { Err(Errno(ENOTDIR)) }
}

fn check_access(file: &Resolved, access: Access, flags: c_int) -> Result<(), Errno> {
    let exists = || file.real.symlink_metadata().is_ok();
    let changes_data = matches!(access, Open) && flags & (O_ACCMODE | O_TRUNC) != O_RDONLY;
    let is_refused = match access {
        _ if file.is_writable => false,
        Read => false,
        Write => true,
        Create => !exists(),
        Open => changes_data || flags & O_CREAT != 0 && !exists(),
    };
    if is_refused {
        return Err(Errno(EROFS));
    }
    if changes_data && file.mount != 0 {
        unshare(&file.real)?;
    }
    Ok(())
}

/// Hosts share the large files of a submission through hard links. A host gets its own copy before it writes.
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

/// The interpreter of an executable script, and its argument if it has one.
fn shebang(path: &Path) -> Option<Vec<Vec<u8>>> {
    let is_program = |found: fs::Metadata| found.is_file() && found.mode() & 0o111 != 0;
    if path.starts_with("/proc") || !path.metadata().is_ok_and(is_program) {
        return None;
    }
    let mut head = [0; 256];
    let length = File::open(path).and_then(|mut file| file.read(&mut head)).ok()?;
    let line = head[..length].strip_prefix(b"#!")?.split(|&byte| byte == b'\n').next()?;
    // Unlike `trim`, the kernel keeps a carriage return.
    let blank = [' ', '\t'];
    let line = OsStr::from_bytes(line).to_str()?.trim_matches(blank);
    let words = line.splitn(2, blank).map(|word| word.trim_matches(blank).as_bytes().to_vec());
    (!line.is_empty()).then(|| words.collect())
}

/// `COPY_BYTES_MAX` in the master's hosts.py.
pub(crate) const SHARED_BYTES_MIN: u64 = 1 << 18;
const FCHMODAT2: c_long = 452;
#[cfg(target_arch = "x86_64")]
const RENAMEAT: c_long = SYS_renameat;
#[cfg(target_arch = "aarch64")]
const RENAMEAT: c_long = 38;
#[cfg(target_arch = "x86_64")]
const READLINK: [c_long; 2] = [SYS_readlinkat, SYS_readlink];
#[cfg(target_arch = "aarch64")]
const READLINK: [c_long; 1] = [SYS_readlinkat];
