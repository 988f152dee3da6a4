//! A read-only tree with which a host's folder starts. Any number of hosts, on any threads, can share it.
//!
//! It is read on demand, so a file that no program uses costs nothing. Whatever has been read once stays the
//! same for all hosts and all runs.

use std::collections::VecDeque;
use std::fs::{self, FileType, Metadata};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use ovid_sorted::SortedMap;

use super::Name;
use super::store::{self, Scratch, explain};
use crate::FileAttributes;

/// The files with which one of a host's own folders starts.
#[derive(Clone)]
pub struct Image(Arc<Node>);

/// A regular file, a folder or a symbolic link.
pub(super) struct Node {
    origin: Arc<Origin>,
    path: PathBuf,
    is_folder: bool,
    facts: OnceLock<io::Result<Facts>>,
    listing: OnceLock<io::Result<Listing>>,
    copy: OnceLock<io::Result<PathBuf>>,
}

pub(super) struct Facts {
    pub(super) mode: u32,
    pub(super) length: u64,
    pub(super) modified_ns: i128,
    /// Set for a symbolic link.
    pub(super) target: Option<Vec<u8>>,
    /// The mode and the target in a container, where nothing has to be adapted to the host's paths.
    pub(super) literal_mode: u32,
    pub(super) literal_target: Option<Vec<u8>>,
    /// The user and the group, if the image has a table.
    pub(super) owner: Option<(u32, u32)>,
    /// Its further names in such an image. As in overlayfs, a change affects only one of them.
    pub(super) other_links: u64,
    real_modified_ns: i128,
}

pub(super) struct Listing {
    pub(super) nodes: SortedMap<Name, Arc<Node>>,
    pub(super) folder_count: u64,
}

struct Origin {
    folder: PathBuf,
    /// For a project, the copies of the files that have been used.
    copies: Option<Scratch>,
    omits: Box<dyn Fn(&Path) -> bool + Send + Sync>,
    table: Option<Box<Table>>,
}

type Table = dyn Fn(&Path) -> Option<FileAttributes> + Send + Sync;

impl Image {
    /// A folder that does not change while hosts use it, without the paths that `omits` selects. Its files
    /// keep their modes and their modification times, which caches of compiled code depend on.
    pub fn of_folder(folder: &Path, omits: impl Fn(&Path) -> bool + Send + Sync + 'static) -> Self {
        Self::new(Origin { folder: folder.to_owned(), copies: None, omits: Box::new(omits), table: None })
    }

    /// A folder that its user may edit meanwhile. Files are copied into `temporary` when they are first used,
    /// and those nearest to the top at once. Their real times are hidden, since they differ between
    /// checkouts.
    pub fn of_project(
        folder: &Path,
        temporary: &Path,
        omits: impl Fn(&Path) -> bool + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let copies = Some(Scratch::new(&temporary.canonicalize()?, "image-")?);
        let image =
            Self::new(Origin { folder: folder.canonicalize()?, copies, omits: Box::new(omits), table: None });
        image.0.listing()?;
        image.copy_first_files();
        Ok(image)
    }

    /// An unpacked container image, whose files must all be readable and executable. `table` gives the
    /// attributes for a relative path. A file that it does not know is root's, with the mode 755.
    pub fn of_root(
        folder: &Path,
        table: impl Fn(&Path) -> Option<FileAttributes> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let folder = folder.canonicalize().map_err(|error| explain(folder, &error))?;
        Ok(Self::new(Origin {
            folder,
            copies: None,
            omits: Box::new(|_| false),
            table: Some(Box::new(table)),
        }))
    }

    /// The file or folder at a relative path. No link is followed.
    pub fn part(&self, path: &Path) -> io::Result<Self> {
        let mut node = &self.0;
        for name in path.iter().filter(|&name| name != ".") {
            let next = if node.is_folder { node.listing()?.nodes.get(name.as_bytes()) } else { None };
            node = next.ok_or_else(|| explain(&self.0.path.join(path), &io::ErrorKind::NotFound.into()))?;
        }
        Ok(Self(Arc::clone(node)))
    }

    /// The file or folder of the machine that it shows.
    pub(super) fn source(&self) -> &Path {
        &self.0.path
    }

    pub(super) fn root(&self) -> Arc<Node> {
        Arc::clone(&self.0)
    }

    /// The folder that has the real files which programs get.
    pub(super) fn real_folder(&self) -> &Path {
        let origin = &self.0.origin;
        origin.copies.as_ref().map_or(&origin.folder, Scratch::path)
    }

    fn new(origin: Origin) -> Self {
        let path = origin.folder.clone();
        Self(Node::new(Arc::new(origin), path, true))
    }

    /// The regular files that are nearest to the top.
    pub fn first_files(&self) -> Vec<PathBuf> {
        self.first_nodes().iter().map(|node| node.path.clone()).collect()
    }

    /// A node keeps its error, which matters only if a program uses that file.
    fn copy_first_files(&self) {
        for node in self.first_nodes() {
            if node.facts().is_ok_and(|facts| facts.length <= FIRST_FILE_BYTES_MAX) {
                let _ = node.real_path();
            }
        }
    }

    fn first_nodes(&self) -> Vec<Arc<Node>> {
        let (mut queue, mut files) = (VecDeque::from([self.root()]), Vec::new());
        for _ in 0..FIRST_FILES {
            let Some(node) = queue.pop_front() else { break };
            let Ok(facts) = node.facts() else { continue };
            if node.is_folder && facts.length <= FIRST_FILE_BYTES_MAX {
                let children = node.listing().into_iter().flat_map(|listing| listing.nodes.values());
                queue.extend(children.take(FIRST_FILES).cloned());
            } else if !node.is_folder && facts.target.is_none() {
                files.push(node);
            }
        }
        files
    }
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Image").field(&self.0.path).finish()
    }
}

impl Node {
    pub(super) fn is_folder(&self) -> bool {
        self.is_folder
    }

    pub(super) fn facts(&self) -> io::Result<&Facts> {
        self.facts.get_or_init(|| self.read_facts()).as_ref().map_err(|error| explain(&self.path, error))
    }

    pub(super) fn listing(&self) -> io::Result<&Listing> {
        assert!(self.is_folder);
        self.listing.get_or_init(|| self.read_listing()).as_ref().map_err(|error| explain(&self.path, error))
    }

    /// Where the contents of a regular file are.
    pub(super) fn real_path(&self) -> io::Result<&Path> {
        let Some(copies) = &self.origin.copies else { return Ok(&self.path) };
        let copy = self.copy.get_or_init(|| self.copy_into(copies.path()));
        copy.as_deref().map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }

    fn new(origin: Arc<Origin>, path: PathBuf, is_folder: bool) -> Arc<Self> {
        let (facts, listing, copy) = (OnceLock::new(), OnceLock::new(), OnceLock::new());
        Arc::new(Self { origin, path, is_folder, facts, listing, copy })
    }

    fn read_facts(&self) -> io::Result<Facts> {
        let metadata = self.path.symlink_metadata()?;
        let is_project = self.origin.copies.is_some();
        let target = metadata.is_symlink().then(|| fs::read_link(&self.path)).transpose()?;
        let mut facts = Facts {
            mode: metadata.mode() & 0o777,
            length: metadata.len(),
            modified_ns: MODIFIED_NS,
            target: None,
            literal_mode: metadata.mode() & 0o1777,
            literal_target: target.clone().map(|it| it.into_os_string().into_vec()),
            owner: None,
            other_links: 0,
            real_modified_ns: modified_ns(&metadata),
        };
        if let Some(table) = &self.origin.table {
            let given = self.path.strip_prefix(&self.origin.folder).ok().and_then(table);
            let given = given.unwrap_or(FileAttributes::new(0o755, 0, 0, 0));
            facts.literal_mode = if target.is_some() { 0o777 } else { given.mode & 0o7777 };
            facts.other_links = metadata.nlink().saturating_sub(1);
            facts.owner = Some((given.user, given.group));
            facts.modified_ns = i128::from(given.modified_seconds) * 1_000_000_000;
            facts.target.clone_from(&facts.literal_target);
        } else if self.is_folder {
            facts.mode = if self.is_closed() { 0 } else { 0o755 };
        } else if let Some(target) = target {
            let target = if is_project { self.portable(target) } else { target };
            facts.target = Some(target.into_os_string().into_vec());
        } else {
            if is_project {
                facts.mode |= 0o600;
                // `make` must see that a source is newer than its product, so the nanoseconds keep the order.
                facts.modified_ns += i128::from(metadata.mtime() - OLDEST_SECONDS).clamp(0, 999_999_999);
            }
            if !is_project || self.has_bytecode() {
                facts.modified_ns = facts.real_modified_ns;
            }
        }
        Ok(facts)
    }

    /// Hosts see a project elsewhere, so a link must be relative if it leads to one of its files, and
    /// absolute otherwise.
    fn portable(&self, target: PathBuf) -> PathBuf {
        let Ok(real) = self.path.canonicalize() else { return target };
        let Ok(inside) = real.strip_prefix(&self.origin.folder) else { return real };
        let depth = self.path.iter().count() - self.origin.folder.iter().count() - 1;
        if target.is_relative() && target.iter().filter(|&name| name == "..").count() <= depth {
            return target;
        }
        Path::new(".").join("../".repeat(depth)).join(inside)
    }

    /// Whether this is a subfolder that the user may not read.
    fn is_closed(&self) -> bool {
        self.path != self.origin.folder
            && fs::read_dir(&self.path).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    }

    /// Python ignores the bytecode of a module whose time differs from the one that it has recorded.
    fn has_bytecode(&self) -> bool {
        self.path.extension().is_some_and(|it| it == "py") && self.path.with_file_name("__pycache__").is_dir()
    }

    fn read_listing(&self) -> io::Result<Listing> {
        let is_portable = |kind: FileType| kind.is_file() || kind.is_dir() || kind.is_symlink();
        let mut listing = Listing { nodes: SortedMap::new(), folder_count: 0 };
        let entries = match fs::read_dir(&self.path) {
            Err(_) if self.is_closed() => return Ok(listing),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let (path, kind) = (entry.path(), entry.file_type()?);
            if is_portable(kind) && !(self.origin.omits)(&path) {
                listing.folder_count += u64::from(kind.is_dir());
                let node = Self::new(Arc::clone(&self.origin), path, kind.is_dir());
                listing.nodes.insert(entry.file_name().into_vec(), node);
            }
        }
        Ok(listing)
    }

    fn copy_into(&self, folder: &Path) -> io::Result<PathBuf> {
        let (facts, copy) = (self.facts()?, folder.join(store::random_name()));
        store::copy_file(&self.path, &copy)?;
        let now = self.path.symlink_metadata()?;
        if now.len() != facts.length || modified_ns(&now) != facts.real_modified_ns {
            return Err(io::Error::other(format!("{} has changed during the test", self.path.display())));
        }
        Ok(copy)
    }
}

fn modified_ns(metadata: &Metadata) -> i128 {
    i128::from(metadata.mtime()) * 1_000_000_000 + i128::from(metadata.mtime_nsec())
}

/// Shortly before the virtual calendar starts.
const MODIFIED_NS: i128 = 1_700_000_000 * 1_000_000_000;
/// A real time in 2017.
const OLDEST_SECONDS: i64 = 1_500_000_000;
const FIRST_FILES: usize = 500;
const FIRST_FILE_BYTES_MAX: u64 = 1 << 20;
