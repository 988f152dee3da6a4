//! Keeps unpacked images between runs, in folders that are named after the digests of their layers.
//!
//! **Invariant.** Only the holder of an entry's lock writes to it, and the table of its files comes last. An
//! entry that lacks its table or one of those files, for example after a crash, is unpacked again.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use ovid_agent::text::{print_note, printable};

use super::archive::Archive;
use super::catalog::{self, Entry};
use super::layers::{Merger, Tree};
use super::stream;

/// The folder need not exist.
pub(crate) fn location() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    Some(named.or_else(|| Some(std::env::home_dir()?.join(".cache")))?.join("ovid/images"))
}

/// The folder with an image's files, and their owners and modes.
pub(super) fn root(name: &str, archive: &Archive, entry: &Entry) -> anyhow::Result<(PathBuf, Tree)> {
    let digests: Vec<_> = entry.layers.iter().map(|layer| &layer.digest).collect();
    let home = folder()?.join(stream::hash(&serde_json::to_vec(&digests)?));
    let root = home.join(ROOT);
    let load = || Tree::decode(&fs::read(home.join(TABLE)).ok()?).filter(|tree| tree.is_in(&root));
    if let Some(tree) = load() {
        return Ok((root, tree));
    }
    let name = printable(name, "").to_string();
    let lock = create(&home.with_extension("lock"))?;
    if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
        print_note(&format!("waiting for another run that unpacks {name}"));
    }
    lock.lock().context("cannot lock the cache")?;
    let tree = match load() {
        Some(tree) => tree,
        None => unpack(&name, archive, entry, &home).inspect_err(|_| drop(fs::remove_dir_all(&home)))?,
    };
    Ok((root, tree))
}

/// Remembers the catalog of an archive that is costly to open. `key` must identify its images.
pub(super) fn catalog(
    key: &str,
    read: impl Fn() -> anyhow::Result<Vec<Entry>>,
) -> anyhow::Result<Vec<Entry>> {
    let path = folder()?.join(stream::hash(key.as_bytes())).with_extension("json");
    // A file that is only partly written is not JSON.
    if let Some(entries) = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
        return Ok(entries);
    }
    let entries = read()?;
    let file = create(&path)?;
    file.lock().context("cannot lock the cache")?;
    fs::write(&path, serde_json::to_vec(&entries)?).with_context(|| unwritable(&path))?;
    Ok(entries)
}

/// A file without a name, so that a run which is killed leaves nothing behind.
pub(super) fn temporary_file() -> anyhow::Result<File> {
    let path = folder()?.join("temporary");
    let lock = create(&path.with_extension("lock"))?;
    lock.lock().context("cannot lock the cache")?;
    let file = create(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}

fn unpack(name: &str, archive: &Archive, entry: &Entry, home: &Path) -> anyhow::Result<Tree> {
    if home.exists() {
        fs::remove_dir_all(home).with_context(|| unwritable(home))?;
    }
    fs::create_dir(home).with_context(|| unwritable(home))?;
    let contents = archive.contents()?;
    // A newer Docker may save the same image under other paths than those that are remembered.
    let current = catalog::read(contents, "")?.into_iter().find(|it| it.id == entry.id);
    let layers = current.context("the archive has changed meanwhile")?.layers;
    let mut merger = Merger::new(home.join("contents"), archive.bytes_max)?;
    for (number, layer) in (1..).zip(&layers) {
        let (member, place) = (contents.open(&layer.member)?, format!("layer {number} of {}", layers.len()));
        print_note(&format!("unpacking {name}: {place}, {} MiB", member.limit().div_ceil(1 << 20)));
        merger.apply(member, &layer.digest).context(place)?;
    }
    let tree = merger.finish(&home.join(ROOT))?;
    fs::write(home.join(TABLE), tree.encode()).with_context(|| unwritable(home))?;
    Ok(tree)
}

fn folder() -> anyhow::Result<PathBuf> {
    let folder = location().context("there is no home folder; set XDG_CACHE_HOME")?.join(FORMAT);
    // An image may contain secrets.
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&folder);
    created.and_then(|()| folder.canonicalize()).with_context(|| unwritable(&folder))
}

fn create(path: &Path) -> anyhow::Result<File> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path);
    file.with_context(|| unwritable(path))
}

fn unwritable(path: &Path) -> String {
    format!("cannot write {} (XDG_CACHE_HOME names another folder for the cache)", path.display())
}

/// A change to the layout, to [`Tree`] or to [`Entry`] needs a new name here.
const FORMAT: &str = "v1";
const ROOT: &str = "root";
const TABLE: &str = "files.json";
