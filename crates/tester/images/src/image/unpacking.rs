//! Unpacks an image into the [`cache`](super::cache), in a folder that is named after its layers' digests.
//!
//! **Invariant.** Only the holder of an entry's lock writes to it, and the table of its files comes last. An
//! entry that lacks its table or one of those files, for example after a crash, is unpacked again.

use std::fs::{self, File, TryLockError};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Context as _;
use ovid_agent::text::{print_note, printable};

use super::archive::Archive;
use super::cache::{self, LAYER_NAMES, LAYERS, TABLE, create, folder};
use super::catalog::{self, Entry};
use super::layer::Layer;
use super::layers::{Merger, Tree};
use super::stream::{self, unwritable};

/// An image in the cache.
pub(super) struct Unpacked {
    /// The folder with its files.
    pub(super) root: PathBuf,
    /// Their owners and modes.
    pub(super) tree: Tree,
    /// While this is open, the image is not [pruned](super::pruning).
    pub(super) claim: File,
}

pub(super) fn root(name: &str, archive: &Archive, entry: &Entry) -> anyhow::Result<Unpacked> {
    let digests: Vec<_> = entry.layers.iter().map(|layer| &layer.digest).collect();
    let home = folder()?.join(stream::hash(&serde_json::to_vec(&digests)?));
    if let Some(unpacked) = load(&home) {
        return Ok(unpacked);
    }
    let name = printable(name, "").to_string();
    let whole = cache::main_lock()?;
    whole.lock_shared().context("cannot lock the cache")?;
    let _lock = lock(&home, &name)?;
    if let Some(unpacked) = load(&home) {
        return Ok(unpacked);
    }
    refill(&home, || merge(&name, archive, entry, &home))?;
    load(&home).with_context(|| format!("{} has changed meanwhile", home.display()))
}

fn load(home: &Path) -> Option<Unpacked> {
    let (root, mut claim, mut bytes) = (home.join(ROOT), File::open(home.join(TABLE)).ok()?, Vec::new());
    // A cache may be read-only, or on a file system without locks.
    let _ = claim.lock_shared();
    #[expect(clippy::disallowed_methods, reason = "only pruning reads this time")]
    let _ = claim.set_modified(SystemTime::now());
    claim.read_to_end(&mut bytes).ok()?;
    let tree = Tree::decode(&bytes).filter(|tree| tree.is_in(&root))?;
    Some(Unpacked { root, tree, claim })
}

fn merge(name: &str, archive: &Archive, entry: &Entry, home: &Path) -> anyhow::Result<()> {
    let (mut merger, mut names, mut bytes) = (Merger::new(), Vec::new(), 0);
    for (place, catalog::Layer { digest, .. }) in entry.layers.iter().enumerate() {
        let what = format!("layer {} of {}", place + 1, entry.layers.len());
        names.push(stream::hash(digest.as_bytes()));
        let folder = folder()?.join(LAYERS).join(&names[place]);
        let _lock = lock(&folder, name)?;
        let cached = Layer::load(&folder).filter(|layer| bytes + layer.bytes <= archive.bytes_max);
        let layer = if let Some(layer) = cached {
            print_note(&format!("unpacking {name}: {what}, from the cache"));
            layer
        } else {
            let contents = archive.contents()?;
            // A newer Docker may save the same image under other paths than those that are remembered.
            let current = catalog::read(contents, "")?.into_iter().find(|it| it.id == entry.id);
            let member =
                contents.open(&current.context("the archive has changed meanwhile")?.layers[place].member)?;
            print_note(&format!("unpacking {name}: {what}, {} MiB", member.limit().div_ceil(1 << 20)));
            let unpack = || Layer::unpack(member, digest, &folder, [bytes, archive.bytes_max]);
            refill(&folder, unpack).with_context(|| what.clone())?
        };
        bytes += layer.bytes;
        merger.apply(layer, folder).context(what)?;
    }
    let tree = merger.finish(&home.join(ROOT))?;
    fs::write(home.join(LAYER_NAMES), names.join("\n"))
        .and_then(|()| fs::write(home.join(TABLE), tree.encode()))
        .with_context(|| unwritable(home))
}

/// Gives the caller a folder of the cache to itself.
fn lock(folder: &Path, image: &str) -> anyhow::Result<File> {
    fs::create_dir_all(ovid_shell::parent(folder)).with_context(|| unwritable(folder))?;
    let lock = create(&folder.with_extension("lock"))?;
    if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
        print_note(&format!("waiting for another run that unpacks {image}"));
    }
    lock.lock().context("cannot lock the cache")?;
    Ok(lock)
}

/// Empties a folder before it is filled, and removes it if that fails.
fn refill<T>(folder: &Path, fill: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| unwritable(folder))?;
    }
    fs::create_dir(folder).with_context(|| unwritable(folder))?;
    fill().inspect_err(|_| drop(fs::remove_dir_all(folder)))
}

const ROOT: &str = "root";
