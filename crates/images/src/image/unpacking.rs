//! Unpacks an image into the [`cache`](super::cache), in a folder that is named after its layers' digests.
//!
//! **Invariant.** Only the holder of an entry's lock writes to it, and the table of its files comes last. An
//! entry that lacks its table or one of those files, for example after a crash, is unpacked again.

use std::fs::{self, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use ovid_agent::text::{print_note, printable};

use super::archive::Archive;
use super::cache::{create, folder, unwritable};
use super::catalog::{self, Entry};
use super::layers::{Merger, Tree};
use super::stream;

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

const ROOT: &str = "root";

const TABLE: &str = "files.json";
