//! Copies the folders of hosts.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CString, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use super::require;
use crate::host::paths::SHARED_BYTES_MIN;
use crate::host::sys;

/// Where the files of a snapshot have gone, and how much room is left for it.
pub struct Relocation {
    pairs: Vec<(PathBuf, PathBuf)>,
    pub(super) is_saving: bool,
    /// The original and the copy of each file, by the inode of the original.
    pub(in crate::linux) files: BTreeMap<u64, (Metadata, PathBuf)>,
    /// The number of names in the folders, for each inode.
    names: BTreeMap<u64, u64>,
    disk_bytes: Cell<u64>,
    memory_bytes: Cell<u64>,
}

impl Relocation {
    /// Copies each of the folders into `store`.
    pub fn save(folders: &[PathBuf], store: &Path) -> io::Result<Self> {
        Self::new(
            (0..).zip(folders).map(|(number, it)| (it.clone(), store.join(format!("{number}")))).collect(),
            true,
        )
    }

    /// Gives the folders their saved contents. Landlock has tied the saved processes to these very folders.
    pub fn restore(folders: &[PathBuf], store: &Path) -> io::Result<Self> {
        Self::new(
            (0..).zip(folders).map(|(number, it)| (store.join(format!("{number}")), it.clone())).collect(),
            false,
        )
    }

    fn new(pairs: Vec<(PathBuf, PathBuf)>, is_saving: bool) -> io::Result<Self> {
        let (files, names, disk_bytes, memory_bytes) = Default::default();
        let mut this = Self { pairs, is_saving, files, names, disk_bytes, memory_bytes };
        let pairs = this.pairs.clone();
        pairs.iter().try_for_each(|(from, _)| this.count_names(from))?;
        pairs.iter().try_for_each(|(from, to)| this.copy(from, to)).map(|()| this)
    }

    /// The memory and the disk space that the copy has taken so far.
    pub fn bytes(&self) -> u64 {
        self.memory_bytes.get() + self.disk_bytes.get()
    }

    /// The path of the copy, if the file is in one of the folders.
    pub(in crate::linux) fn path(&self, original: &Path) -> Option<PathBuf> {
        self.pairs
            .iter()
            .find_map(|(from, to)| Some(to.iter().chain(original.strip_prefix(from).ok()?).collect()))
    }

    pub(super) fn spend_memory(&self, bytes: u64) -> io::Result<()> {
        self.memory_bytes.set(self.memory_bytes.get() + bytes);
        require(
            !self.is_saving || self.memory_bytes.get() <= MEMORY_BYTES_MAX,
            "it has more than 4 GiB of memory",
        )
    }

    fn count_names(&mut self, folder: &Path) -> io::Result<()> {
        for entry in fs::read_dir(folder)? {
            let (path, metadata) = entry.and_then(|it| Ok((it.path(), it.metadata()?)))?;
            *self.names.entry(metadata.ino()).or_default() += 1;
            metadata.is_dir().then(|| self.count_names(&path)).transpose()?;
        }
        Ok(())
    }

    /// A file stays if it can, because a process may have been started from it, or have mapped it privately.
    fn copy(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let (original, present) = (from.symlink_metadata()?, to.symlink_metadata().ok());
        let link = self.files.get(&original.ino()).map(|(_, first)| first.clone());
        // Hosts share large files that also have a name elsewhere, and get a copy before they write to one.
        let names = self.names.get(&original.ino()).copied().unwrap_or(1);
        let is_shared = original.is_file() && original.nlink() > names && original.len() > SHARED_BYTES_MIN;
        let is_right = present.as_ref().is_some_and(|it| {
            it.file_type() == original.file_type()
                && (it.is_dir()
                    || it.ino() == original.ino()
                    || it.is_file()
                        && link.is_none()
                        && (are_equal(from, to) || it.nlink() == 1 && overwrite(from, to).is_ok()))
        });
        if !is_right {
            present.map_or(
                Ok(()),
                |it| if it.is_dir() { fs::remove_dir_all(to) } else { fs::remove_file(to) },
            )?;
            match link.as_deref().or(is_shared.then_some(from)) {
                Some(first) => fs::hard_link(first, to)?,
                None => self.create(from, &original, to)?,
            }
        }
        if original.is_dir() {
            let names = |folder| fs::read_dir(folder)?.map(|it| Ok(it?.file_name())).collect();
            let [wanted, present]: [io::Result<BTreeSet<OsString>>; 2] = [from, to].map(names);
            let wanted = wanted?;
            for path in present?.difference(&wanted).map(|name| to.join(name)) {
                fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))?;
            }
            wanted.iter().try_for_each(|name| self.copy(&from.join(name), &to.join(name)))?;
        }
        if original.is_dir() || original.is_file() {
            File::open(to)?.set_modified(original.modified()?)?;
            let _ = std::os::unix::fs::chown(to, Some(original.uid()), Some(original.gid()));
            fs::set_permissions(to, original.permissions())?;
        }
        self.files.entry(original.ino()).or_insert((original, to.to_owned()));
        Ok(())
    }

    fn create(&self, from: &Path, original: &Metadata, to: &Path) -> io::Result<()> {
        if original.is_dir() {
            fs::create_dir_all(to)
        } else if original.is_symlink() {
            symlink(fs::read_link(from)?, to)
        } else if original.is_file() {
            let (source, copy) = (File::open(from)?, File::create_new(to)?);
            let bytes: u64 = extents(&source, 0..original.len()).map(|it| it.end - it.start).sum();
            self.disk_bytes.set(self.disk_bytes.get() + bytes);
            require(
                !self.is_saving || self.disk_bytes.get() <= DISK_BYTES_MAX,
                "it has more than 1 GiB of files",
            )?;
            copy.set_len(original.len())?;
            copy_data(&source, &copy, 0..original.len())
        } else {
            let path = CString::new(to.as_os_str().as_bytes())?;
            // SAFETY: the path is a C string.
            sys::check(unsafe {
                libc::syscall(libc::SYS_mknodat, libc::AT_FDCWD, path.as_ptr(), original.mode(), 0)
            })
            .map(drop)
        }
    }
}

/// Makes `to` a copy of the folder `from`, with its holes and links.
pub fn mirror(from: &Path, to: &Path) -> io::Result<()> {
    Relocation::new(vec![(from.to_owned(), to.to_owned())], false).map(drop)
}

/// `to` must have only zeros in the range.
pub(super) fn copy_data(from: &File, to: &File, range: Range<u64>) -> io::Result<()> {
    extents(from, range).try_for_each(|extent| {
        let bytes = read(from, &extent)?;
        if bytes == ZEROS[..bytes.len()] { Ok(()) } else { to.write_all_at(&bytes, extent.start) }
    })
}

/// Truncating the file would also discard the private pages of its mappings.
fn overwrite(from: &Path, to: &Path) -> io::Result<()> {
    let (source, copy) = (File::open(from)?, File::options().write(true).open(to)?);
    let (length, mode) = (source.metadata()?.len(), libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE);
    copy.set_len(length)?;
    // SAFETY: the call takes no pointers.
    sys::check(unsafe { libc::fallocate(copy.as_raw_fd(), mode, 0, length as i64) }.into())?;
    copy_data(&source, &copy, 0..length)
}

fn are_equal(one: &Path, other: &Path) -> bool {
    let compare = || {
        let (one, other) = (File::open(one).ok()?, File::open(other).ok()?);
        let length = Some(one.metadata().ok()?.len())
            .filter(|&it| other.metadata().is_ok_and(|other| other.len() == it))?;
        let mut both = extents(&one, 0..length).chain(extents(&other, 0..length));
        Some(both.all(|it| read(&one, &it).is_ok_and(|bytes| read(&other, &it).is_ok_and(|it| it == bytes))))
    };
    compare() == Some(true)
}

fn read(file: &File, range: &Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start).map(|()| bytes)
}

/// The parts of a range that are not in holes, in pieces. This moves the file's position.
fn extents(file: &File, mut range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    sys::disable_readahead(file);
    std::iter::from_fn(move || {
        let start = sys::seek(file, range.start, libc::SEEK_DATA).filter(|&start| start < range.end)?;
        let hole = sys::seek(file, start, libc::SEEK_HOLE).filter(|&hole| hole > start).unwrap_or(range.end);
        range.start = hole.min(range.end).min(start + PIECE_BYTES);
        Some(start..range.start)
    })
}

const PIECE_BYTES: u64 = 1 << 16;
static ZEROS: [u8; PIECE_BYTES as usize] = [0; PIECE_BYTES as usize];
const DISK_BYTES_MAX: u64 = 1 << 30;
const MEMORY_BYTES_MAX: u64 = 4 << 30;
