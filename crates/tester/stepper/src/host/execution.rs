//! Decides which file the kernel executes. It would look for the interpreter of a script, and for the loader
//! of a container's program, among the machine's files.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use libc::{AT_FDCWD, ELOOP};

use super::elf::Elf;
use super::paths::Target;
use super::procfs::Procfs;
use super::tracee::Errno;
use super::view::{Last, Resolved, bytes};
use super::{Interceptor, ProcessIds, Rewrite};
use crate::Work;
use crate::files::Ino;
use crate::files::inode::Attributes;

/// What remains to be done when an `execve` in a container has succeeded.
#[derive(Default)]
pub(crate) struct Execution {
    /// The program, if the kernel has only started its loader.
    pub(crate) program: Option<Elf>,
    /// The program's file if it is in the table, and its attributes, which may have set-id bits.
    pub(crate) inode: Option<Ino>,
    pub(crate) attributes: Option<Attributes>,
}

impl Interceptor {
    /// Rewrites an `execve` or `execveat` whose path is the argument at `index`.
    pub(super) fn execute_in_root(
        &mut self,
        rewrite: &mut Rewrite,
        index: usize,
        Target { mut name, mut file }: Target,
        ids: &dyn ProcessIds,
    ) -> Result<(), Errno> {
        let call = rewrite.call;
        let [folder, .., flags, _] = call.arguments().map(|argument| argument as i32);
        if name.is_empty() && (index == 0 || flags & libc::AT_EMPTY_PATH == 0) {
            return Err(Errno::NOENT);
        } else if name.is_empty() {
            file.real = format!("/proc/self/fd/{folder}").into();
            name = format!("/dev/fd/{folder}").into_bytes();
        } else if index > 0 && folder != AT_FDCWD && !name.starts_with(b"/") {
            name.splice(0..0, format!("/dev/fd/{folder}/").into_bytes());
        }
        self.find_contents(&call, &mut file)?;
        file.is_native = false;
        let mut file = self.rewrite_script(rewrite, &name, file, ids)?;
        let open = |file: &Resolved| Elf::open(&Procfs { call: &call, ids }.for_supervisor(&file.real));
        let program = open(&file)?;
        let mut execution = Execution::default();
        if let (Some(inode), Some(files)) = (file.entry.as_ref().and_then(|it| it.inode), &self.view.files) {
            execution.inode = Some(inode);
            execution.attributes = Some(files.table().status(inode)?.attributes);
        }
        if let Some(loader) = program.loader()? {
            file = self.locate(&call, AT_FDCWD, &loader, Last::Follow, ids)?;
            self.find_contents(&call, &mut file)?;
            if open(&file).and_then(|it| it.loader()) != Ok(None) {
                return Err(Errno(libc::ELIBBAD));
            }
            execution.program = Some(program);
        }
        self.execution = Some(execution);
        rewrite.arguments[index] = self.stash_executed_path(rewrite, &file.real, name)?;
        Ok(())
    }

    /// The path goes onto the new stack, so its length must not depend on the machine. `name` replaces it
    /// there.
    pub(super) fn stash_executed_path(
        &mut self,
        rewrite: &mut Rewrite,
        real: &Path,
        name: Vec<u8>,
    ) -> Result<u64, Errno> {
        let mut real = bytes(real).to_vec();
        let length = real.len().max(name.len()).next_multiple_of(EXECUTED_PATH_BYTES);
        let slash = real.iter().position(|&byte| byte == b'/').unwrap_or(0);
        real.splice(slash..slash, vec![b'/'; length - real.len()]);
        self.executed_name = Some(name);
        self.stash_string(rewrite, &real)
    }

    /// Starts a script's interpreter directly. The kernel would look for it outside the view, and would pass
    /// it the script's real path. Returns the file that the kernel must execute.
    pub(super) fn rewrite_script(
        &mut self,
        rewrite: &mut Rewrite,
        name: &[u8],
        mut file: Resolved,
        ids: &dyn ProcessIds,
    ) -> Result<Resolved, Errno> {
        let (call, mut words, mut scripts) = (rewrite.call, vec![name.to_vec()], 0);
        // An interpreter can be a script too.
        while let Some(line) = shebang(&file.real) {
            scripts += 1;
            if scripts > SCRIPTS_MAX {
                return Err(Errno(ELOOP));
            }
            let mut interpreter = self.locate(&call, AT_FDCWD, &line[0], Last::Follow, ids)?;
            self.find_contents(&call, &mut interpreter)?;
            interpreter.is_native &= file.is_native;
            file = interpreter;
            words.splice(0..0, line);
        }
        if scripts > 0 && is_named_like_python(name) {
            Work::Wrapper.count();
        }
        if scripts == 0 || file.is_native {
            return Ok(file);
        }
        let mut vector = Vec::new();
        for word in words {
            vector.extend(self.stash_string(rewrite, &word)?.to_ne_bytes());
        }
        let place = if call.number() == libc::SYS_execve { 1 } else { 2 };
        let given = call.arguments()[place];
        for index in 0.. {
            let [pointer] = if given == 0 { [0] } else { call.tracee.read_words(given + 8 * index)? };
            if index > 0 || pointer == 0 {
                vector.extend(pointer.to_ne_bytes());
            }
            if pointer == 0 {
                break;
            }
        }
        rewrite.arguments[place] = self.stash(rewrite, &vector)?;
        Ok(file)
    }
}

/// As `python`, `python3` and `python3.12` are.
fn is_named_like_python(path: &[u8]) -> bool {
    let version = path.rsplit(|&byte| byte == b'/').next().and_then(|name| name.strip_prefix(b"python"));
    version.is_some_and(|it| it.iter().all(|&byte| byte == b'.' || byte.is_ascii_digit()))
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

const EXECUTED_PATH_BYTES: usize = 1023;
/// As in Linux.
const SCRIPTS_MAX: usize = 5;
