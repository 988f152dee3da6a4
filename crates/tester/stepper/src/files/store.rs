//! The real files behind a host's inodes. Each is named by its inode number, so its path never changes.
//!
//! Permissions are the table's business, so the real files allow their user everything. If that user is root,
//! a program can become any other user. The files then allow everybody everything, and are protected by
//! random names in folders that only root can list.

use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::{Ino, sparse};
use crate::sys::DELETED;

/// The folder of one copy of a file system.
pub(super) struct Store {
    folder: Scratch,
    /// The parent of all copies. Landlock ties a process, and so its copies, to one folder.
    family: Rc<Scratch>,
}

/// A new folder with a random name. Dropping it deletes the folder.
#[derive(Debug)]
pub(super) struct Scratch(PathBuf);

impl Store {
    pub(super) fn new(temporary: &Path) -> io::Result<Self> {
        Self::in_family(Rc::new(Scratch::new(&temporary.canonicalize()?, "ovid-files-")?))
    }

    /// An empty store for a copy of the file system.
    pub(super) fn sibling(&self) -> io::Result<Self> {
        Self::in_family(Rc::clone(&self.family))
    }

    pub(super) fn family(&self) -> &Path {
        self.family.path()
    }

    pub(super) fn path(&self, inode: Ino) -> PathBuf {
        self.folder.path().join(inode.0.to_string())
    }

    /// Where a mapped file has a copy of its contents as they were last seen.
    pub(super) fn shadow_path(&self, inode: Ino) -> PathBuf {
        self.path(inode).with_extension("shadow")
    }

    /// A restored process may still refer to another store of the family, for example by its executable.
    pub(super) fn inode_of(&self, real: &Path) -> Option<Ino> {
        let rest = real.as_os_str().as_bytes().strip_prefix(self.family().as_os_str().as_bytes())?;
        let (_, name) = str::from_utf8(rest).ok()?.strip_prefix('/')?.split_once('/')?;
        name.trim_end_matches(DELETED).parse().ok().map(Ino)
    }

    fn in_family(family: Rc<Scratch>) -> io::Result<Self> {
        Ok(Self { folder: Scratch::new(family.path(), "")?, family })
    }
}

impl Scratch {
    pub(super) fn new(parent: &Path, prefix: &str) -> io::Result<Self> {
        let path = parent.join(format!("{prefix}{}", random_name()));
        fs::DirBuilder::new().mode(0o700).create(&path).map_err(|error| explain(&path, &error))?;
        share(&path, 0o711)?;
        Ok(Self(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

pub(super) fn random_name() -> String {
    format!("{:016x}", RandomState::new().hash_one(()))
}

pub(super) fn create_file(path: &Path) -> io::Result<File> {
    let created = File::options().write(true).create_new(true).mode(0o700).open(path);
    let file = created.map_err(|error| explain(path, &error))?;
    share(path, 0o777)?;
    Ok(file)
}

/// The folder stays empty. It only stands for an inode in descriptors and as a working directory.
pub(super) fn create_folder(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(path).map_err(|error| explain(path, &error))?;
    share(path, 0o755)
}

pub(super) fn create_pipe(path: &Path) -> io::Result<()> {
    let name = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: the name is a C string.
    if unsafe { libc::mkfifo(name.as_ptr(), 0o600) } != 0 {
        return Err(explain(path, &io::Error::last_os_error()));
    }
    share(path, 0o666)
}

/// Returns the space that the copy takes, in bytes.
pub(super) fn copy_file(from: &Path, to: &Path) -> io::Result<u64> {
    let source = File::open(from).map_err(|error| explain(from, &error))?;
    sparse::copy_all(&source, &create_file(to)?).map_err(|error| explain(to, &error))
}

/// Adds the path to an error.
pub(super) fn explain(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn share(path: &Path, mode: u32) -> io::Result<()> {
    // SAFETY: the call takes no arguments and cannot fail.
    if unsafe { libc::geteuid() } == 0 {
        fs::set_permissions(path, Permissions::from_mode(mode))
    } else {
        Ok(())
    }
}
