//! A read-only tree with which a host's folder starts. Any number of hosts, on any threads, can share it.
//!
//! It is read on demand, so a file that no program uses costs nothing. Whatever has been read once stays the
//! same for all hosts and all runs.

use std::collections::VecDeque;
use std::ffi::{CString, OsStr};
use std::fs::{self, FileType, Metadata};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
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

#[derive(Default)]
pub(super) struct Facts {
    pub(super) mode: u32,
    pub(super) length: u64,
    pub(super) modified_ns: i128,
    /// Set for a symbolic link.
    pub(super) target: Option<Vec<u8>>,
    /// The mode and the target in a container, where nothing has to be adapted to the host's paths.
    pub(super) literal_mode: u32,
    pub(super) literal_target: Option<Vec<u8>>,
    /// The user and the group, if the image has a table or shows the machine's.
    pub(super) owner: Option<(u32, u32)>,
    /// Its further names in such an image. As in overlayfs, a change affects only one of them.
    pub(super) other_links: u64,
    real_modified_ns: i128,
}

pub(super) struct Listing {
    pub(super) nodes: SortedMap<Name, Arc<Node>>,
    pub(super) folder_count: u64,
    /// The other names that have been asked for, if the folder is around a project.
    unlisted: Mutex<SortedMap<Name, Option<Arc<Node>>>>,
}

struct Origin {
    folder: PathBuf,
    /// For a project, the copies of the files that have been used.
    copies: Option<Scratch>,
    omits: Box<dyn Fn(&Path) -> bool + Send + Sync>,
    table: Option<Box<Table>>,
    /// Set if hosts see the folder at its real path.
    landmarks: Option<Landmarks>,
}

struct Landmarks {
    /// Only its files are copied before they are used.
    project: PathBuf,
    /// The folders that can be reached even through one that is omitted, or that the user may not list.
    reachable: Vec<PathBuf>,
}

type Table = dyn Fn(&Path) -> Option<FileAttributes> + Send + Sync;

impl Image {
    /// A folder that does not change while hosts use it, without the paths that `omits` selects. Its files
    /// keep their modes and their modification times, which caches of compiled code depend on.
    pub fn of_folder(folder: &Path, omits: impl Fn(&Path) -> bool + Send + Sync + 'static) -> Self {
        Self::new(Origin::new(folder.to_owned(), omits))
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
        let image = Self::new(Origin { copies, ..Origin::new(folder.canonicalize()?, omits) });
        image.0.listing()?;
        image.copy_first_files();
        Ok(image)
    }

    /// A folder that hosts see at its real path, with its real modes, owners and links, and the real times of
    /// its files. Those in `project` are copied as by [`Self::of_project`], and the others are read in place.
    /// The project and the `reachable` folders are never omitted. All paths must be canonical.
    pub fn of_machine(
        folder: &Path,
        project: &Path,
        reachable: &[PathBuf],
        temporary: &Path,
        omits: impl Fn(&Path) -> bool + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let inside = project.strip_prefix(folder).ok();
        let copies = inside.map(|_| Scratch::new(&temporary.canonicalize()?, "image-")).transpose()?;
        let reachable = [reachable, &[project.to_owned()]].concat();
        let landmarks = Some(Landmarks { project: project.to_owned(), reachable });
        let image = Self::new(Origin { copies, landmarks, ..Origin::new(folder.to_owned(), omits) });
        if let Some(inside) = inside {
            image.part(inside)?.copy_first_files();
        }
        Ok(image)
    }

    /// An unpacked container image, whose files must all be readable and executable. `table` gives the
    /// attributes for a relative path. A file that it does not know is root's, with the mode 755.
    pub fn of_root(
        folder: &Path,
        table: impl Fn(&Path) -> Option<FileAttributes> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let folder = folder.canonicalize().map_err(|error| explain(folder, &error))?;
        Ok(Self::new(Origin { table: Some(Box::new(table)), ..Origin::new(folder, |_| false) }))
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

    /// The folders that have the real files which programs get.
    pub(super) fn real_folders(&self) -> Vec<PathBuf> {
        let Origin { folder, copies, landmarks, .. } = &*self.0.origin;
        let in_place = (copies.is_none() || landmarks.is_some()).then(|| folder.clone());
        copies.iter().map(|it| it.path().to_owned()).chain(in_place).collect()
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

impl Origin {
    fn new(folder: PathBuf, omits: impl Fn(&Path) -> bool + Send + Sync + 'static) -> Self {
        Self { folder, copies: None, omits: Box::new(omits), table: None, landmarks: None }
    }

    fn shows(&self, path: &Path, kind: FileType) -> bool {
        (kind.is_file() || kind.is_dir() || kind.is_symlink()) && !(self.omits)(path)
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

    /// An entry of a folder. Around a project, its listing may lack some: /home often has the mode 711, or
    /// mounts its entries on demand.
    pub(super) fn find(&self, name: &[u8]) -> io::Result<Option<Arc<Self>>> {
        let listing = self.listing()?;
        let listed = listing.nodes.get(name).cloned();
        if listed.is_some() || !self.is_around_project() {
            return Ok(listed);
        }
        let mut unlisted = listing.unlisted.lock().expect("no look-up panics");
        let found = unlisted.entry(name.to_vec()).or_insert_with(|| {
            let path = self.path.join(OsStr::from_bytes(name));
            let kind = path.symlink_metadata().ok()?.file_type();
            self.origin.shows(&path, kind).then(|| Self::new(Arc::clone(&self.origin), path, kind.is_dir()))
        });
        Ok(found.clone())
    }

    /// Where the contents of a regular file are.
    pub(super) fn real_path(&self) -> io::Result<&Path> {
        let Some(copies) = self.origin.copies.as_ref().filter(|_| !self.is_around_project()) else {
            return Ok(&self.path);
        };
        let copy = self.copy.get_or_init(|| self.copy_into(copies.path()));
        copy.as_deref().map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }

    fn new(origin: Arc<Origin>, path: PathBuf, is_folder: bool) -> Arc<Self> {
        let (facts, listing, copy) = (OnceLock::new(), OnceLock::new(), OnceLock::new());
        Arc::new(Self { origin, path, is_folder, facts, listing, copy })
    }

    /// Other programs use such files meanwhile, so a file that has gone is no reason to end a run.
    fn is_around_project(&self) -> bool {
        self.origin.landmarks.as_ref().is_some_and(|it| !self.path.starts_with(&it.project))
    }

    /// Only such a folder keeps its time, since it can be a target of `make`. The time of the top folder
    /// changes with each result that ovid writes there, and those around a project are used by others.
    fn is_subfolder(&self) -> bool {
        let top = self.origin.landmarks.as_ref().map_or(&self.origin.folder, |it| &it.project);
        self.path != *top && self.path.starts_with(top)
    }

    fn read_facts(&self) -> io::Result<Facts> {
        let metadata = match self.path.symlink_metadata() {
            Err(_) if self.is_around_project() => {
                return Ok(Facts { modified_ns: MODIFIED_NS, ..Facts::default() });
            }
            metadata => metadata?,
        };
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
            facts.other_links = given.other_links;
            facts.owner = Some((given.user, given.group));
            facts.modified_ns = i128::from(given.modified_seconds) * 1_000_000_000;
            facts.target.clone_from(&facts.literal_target);
        } else if self.origin.landmarks.is_some() {
            facts.mode = metadata.mode() & 0o7777 | granted_bits(&self.path, &metadata);
            facts.owner = Some((metadata.uid(), metadata.gid()));
            facts.target.clone_from(&facts.literal_target);
            if !self.is_folder || self.is_subfolder() {
                facts.modified_ns = facts.real_modified_ns;
            }
        } else if self.is_folder {
            facts.mode = if self.is_closed() { 0 } else { 0o755 };
            if self.is_subfolder() {
                facts.modified_ns = if is_project { disguised_ns(&metadata) } else { facts.real_modified_ns };
            }
        } else if let Some(target) = target {
            let target = if is_project { self.portable(target) } else { target };
            facts.target = Some(target.into_os_string().into_vec());
        } else {
            if is_project {
                facts.mode |= 0o600;
                facts.modified_ns = disguised_ns(&metadata);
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
        let mut listing = Listing { nodes: SortedMap::new(), folder_count: 0, unlisted: Mutex::default() };
        let entries = match fs::read_dir(&self.path) {
            Err(_) if self.is_around_project() || self.is_closed() => None,
            entries => Some(entries?),
        };
        let mut add = |name: &OsStr, is_folder| {
            let node = Self::new(Arc::clone(&self.origin), self.path.join(name), is_folder);
            let is_new = listing.nodes.insert(name.as_bytes().to_vec(), node).is_none();
            listing.folder_count += u64::from(is_new && is_folder);
        };
        for entry in entries.into_iter().flatten() {
            let (kind, entry) = match entry.and_then(|it| Ok((it.file_type()?, it))) {
                Err(_) if self.is_around_project() => continue,
                found => found?,
            };
            if self.origin.shows(&entry.path(), kind) {
                add(&entry.file_name(), kind.is_dir());
            }
        }
        let reachable = self.origin.landmarks.iter().flat_map(|it| &it.reachable);
        for name in reachable.filter_map(|it| it.strip_prefix(&self.path).ok()?.iter().next()) {
            add(name, true);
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

/// The table has no ACLs. So what an ACL allows the user becomes a permission of the group and of others.
fn granted_bits(path: &Path, metadata: &Metadata) -> u32 {
    // SAFETY: the call takes no arguments and cannot fail.
    if [0, metadata.uid()].contains(&unsafe { libc::geteuid() }) || metadata.is_symlink() {
        return 0;
    }
    let Ok(name) = CString::new(path.as_os_str().as_bytes()) else { return 0 };
    // SAFETY: the name is a C string.
    let is_granted = |&bit: &u32| unsafe { libc::access(name.as_ptr(), bit as i32) } == 0;
    let missing = [libc::R_OK, libc::W_OK, libc::X_OK]
        .map(i32::unsigned_abs)
        .into_iter()
        .filter(|bit| metadata.mode() & bit == 0);
    missing.filter(is_granted).map(|bit| bit << 3 | bit).sum()
}

/// `make` must see that a source is newer than its product, so the nanoseconds keep the order.
fn disguised_ns(metadata: &Metadata) -> i128 {
    MODIFIED_NS + i128::from(metadata.mtime() - OLDEST_SECONDS).clamp(0, 999_999_999)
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
