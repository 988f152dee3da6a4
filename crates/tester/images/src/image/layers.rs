//! Merges the layers of an image, after "Image Layer Filesystem Changeset" in the OCI's specification.
//!
//! **Invariant.** The kernel never follows a link of an image. The tree is built in memory, with the contents
//! in numbered files, and gets its real folders only when it is complete.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use data_encoding::BASE64;
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::layer::{Item, Layer};
use super::node::{ENTRIES_MAX, Kind, Node, PATH_BYTES_MAX};

/// The files of an image by their relative paths. Each has its parent folder in the tree.
#[derive(Debug)]
pub(super) struct Tree(SortedMap<OsString, Node>);

pub(super) struct Merger {
    tree: Tree,
    /// Those with the numbered files of each layer so far.
    folders: Vec<PathBuf>,
    /// The paths at which whiteouts have left only files of this layer.
    cleared: SortedSet<PathBuf>,
    /// What all layers have had so far.
    entries: u64,
}

impl Tree {
    pub(super) fn get(&self, path: &Path) -> Option<&Node> {
        self.0.get(path.as_os_str())
    }

    pub(super) fn list(&self, folder: &Path) -> Vec<(String, u32)> {
        let Ok(folder) = self.resolve(folder) else { return Vec::new() };
        let paths = self.below(&folder).map(|(path, _)| Path::new(path));
        let describe = |path: &Path| {
            let node = self.get(&self.resolve(path).ok()?)?;
            let kind = if node.kind == Kind::Folder { 0o040_000 } else { 0o100_000 };
            Some((path.file_name()?.to_string_lossy().into_owned(), kind | node.mode))
        };
        paths.filter(|path| path.parent() == Some(&folder)).filter_map(describe).collect()
    }

    /// Whether a real folder still has every file with its length.
    pub(super) fn is_in(&self, root: &Path) -> bool {
        self.0.iter().all(|(path, node)| {
            root.join(path).symlink_metadata().is_ok_and(|real| match node.kind {
                Kind::Folder => real.is_dir(),
                Kind::File(_, length) => real.is_file() && real.len() == length,
                Kind::Link(_) => real.is_symlink(),
            })
        })
    }

    /// A name need not be UTF-8.
    pub(super) fn encode(&self) -> Vec<u8> {
        let rows: Vec<_> = self.0.iter().map(|(path, node)| (BASE64.encode(path.as_bytes()), node)).collect();
        serde_json::to_vec(&rows).expect("the rows have no maps")
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let row = |(path, node): (&str, Node)| {
            Some((OsStr::from_bytes(&BASE64.decode(path.as_bytes()).ok()?).to_owned(), node))
        };
        let rows = serde_json::from_slice::<Vec<_>>(bytes).ok()?.into_iter().map(row);
        let mut rows = rows.collect::<Option<Vec<_>>>()?;
        let number = |node: &Node| if let Kind::File(number, _) = node.kind { Some(number) } else { None };
        let mut numbers: Vec<_> = rows.iter().filter_map(|(_, node)| number(node)).collect();
        numbers.sort_unstable();
        for (_, node) in &mut rows {
            let names = number(node).map_or(1, |own| {
                numbers.partition_point(|&it| it <= own) - numbers.partition_point(|&it| it < own)
            });
            node.other_links = names as u64 - 1;
        }
        Some(Self(rows.into_iter().collect()))
    }

    /// Follows all links in a path as a process with this root would.
    pub(super) fn resolve(&self, path: &Path) -> anyhow::Result<PathBuf> {
        let (mut done, mut links) = (PathBuf::new(), 0);
        let mut rest: Vec<_> = path.components().rev().collect();
        while let Some(part) = rest.pop() {
            match part {
                Component::RootDir => done.clear(),
                Component::ParentDir => drop(done.pop()),
                Component::Normal(name) => done.push(name),
                _ => {}
            }
            ensure!(done.as_os_str().len() <= PATH_BYTES_MAX, "its links lead to a path that is too long");
            if let Some(Kind::Link(target)) = self.get(&done).map(|node| &node.kind) {
                links += 1;
                ensure!(links <= LINKS_MAX, "its links form a loop");
                done.pop();
                rest.extend(Path::new(target).components().rev());
            }
        }
        Ok(done)
    }

    fn below(&self, folder: &Path) -> impl Iterator<Item = (&OsString, &Node)> {
        let prefix = folder.join("").into_os_string();
        let later = self.0.range(prefix.clone()..).filter(|(path, _)| !path.is_empty());
        later.take_while(move |(path, _)| path.as_bytes().starts_with(prefix.as_bytes()))
    }

    /// Removes what the layers below `layer` have at a path and inside it.
    fn remove(&mut self, path: &Path, layer: usize) {
        let all = self.below(path).chain(self.0.get_key_value(path.as_os_str()));
        let lower: Vec<_> = all.filter(|(_, it)| it.layer < layer).map(|(path, _)| path.clone()).collect();
        for path in lower {
            self.0.remove(&path);
        }
    }
}

impl Merger {
    pub(super) fn new() -> Self {
        let tree = Tree([(OsString::new(), IMPLIED_FOLDER)].into());
        Self { tree, folders: Vec::new(), cleared: SortedSet::new(), entries: 0 }
    }

    /// Applies the next layer, whose contents are in `folder`.
    pub(super) fn apply(&mut self, layer: Layer, folder: PathBuf) -> anyhow::Result<()> {
        self.folders.push(folder);
        self.cleared.clear();
        for entry in layer.into_entries() {
            self.entries += 1;
            ensure!(
                self.entries.max(self.tree.0.len() as u64) <= ENTRIES_MAX,
                "the image has more than {ENTRIES_MAX} files"
            );
            let (path, item) = entry?;
            self.add(&path, item).with_context(|| format!("cannot unpack /{}", path.display()))?;
        }
        Ok(())
    }

    /// Creates the folder `root` with the merged files.
    pub(super) fn finish(self, root: &Path) -> anyhow::Result<Tree> {
        for (path, node) in &self.tree.0 {
            let real = root.join(path);
            let result = match &node.kind {
                Kind::Folder => fs::create_dir(real),
                Kind::File(number, _) => {
                    let folder = &self.folders[usize::try_from(number / ENTRIES_MAX)?];
                    fs::hard_link(folder.join((number % ENTRIES_MAX).to_string()), real)
                }
                Kind::Link(target) => symlink(target, real),
            };
            result.with_context(|| format!("cannot create /{} in {}", path.display(), root.display()))?;
        }
        Ok(self.tree)
    }

    fn add(&mut self, path: &Path, item: Item) -> anyhow::Result<()> {
        let Some(name) = path.file_name() else {
            ensure!(matches!(item, Item::Node(Node { kind: Kind::Folder, .. })), "the root must be a folder");
            return Ok(());
        };
        let folder = self.make_folder(path.parent().expect("it has a name"))?;
        match name.as_bytes().strip_prefix(b".wh.") {
            Some(b".wh..opq") => self.white_out(folder),
            Some(b"" | b"." | b"..") => bail!("this whiteout names no file"),
            Some(hidden) => self.white_out(folder.join(OsStr::from_bytes(hidden))),
            None => {
                let (path, node) = (folder.join(name), self.node_of(item)?);
                if node.as_ref().is_none_or(|node| node.kind != Kind::Folder) {
                    self.tree.remove(&path, usize::MAX);
                }
                self.tree
                    .0
                    .extend(node.map(|node| (path.into(), Node { layer: self.folders.len(), ..node })));
            }
        }
        Ok(())
    }

    /// A repeated whiteout has no effect, and must not scan the layer's files again.
    fn white_out(&mut self, path: PathBuf) {
        if self.tree.get(&path).is_some() && !self.cleared.contains(&path) {
            self.tree.remove(&path, self.folders.len());
            self.cleared.insert(path);
        }
    }

    /// Returns the folder's path without links.
    fn make_folder(&mut self, path: &Path) -> anyhow::Result<PathBuf> {
        let folder = self.tree.resolve(path)?;
        for path in folder.ancestors() {
            let node = self.tree.0.entry(path.into()).or_insert(IMPLIED_FOLDER);
            ensure!(node.kind == Kind::Folder, "/{} is not a folder", path.display());
            node.layer = self.folders.len();
        }
        Ok(folder)
    }

    fn node_of(&self, item: Item) -> anyhow::Result<Option<Node>> {
        match item {
            Item::Omitted => Ok(None),
            Item::Node(mut node) => {
                if let Kind::File(number, _) = &mut node.kind {
                    *number += (self.folders.len() as u64 - 1) * ENTRIES_MAX;
                }
                Ok(Some(node))
            }
            Item::HardLink(target) => {
                let target = Path::new(&target);
                let folder = self.tree.resolve(target.parent().unwrap_or(target))?;
                let first = self.tree.get(&folder.join(target.file_name().unwrap_or_default()));
                let first = first.filter(|node| node.kind != Kind::Folder).with_context(|| {
                    format!("it is a hard link to /{}, which is no file of the image", target.display())
                })?;
                Ok(Some(first.clone()))
            }
        }
    }
}

const IMPLIED_FOLDER: Node = Node {
    kind: Kind::Folder,
    mode: 0o755,
    user: 0,
    group: 0,
    modified_seconds: 0,
    layer: 0,
    other_links: 0,
};
const LINKS_MAX: u32 = 40;
