//! The folder that keeps unpacked images and the catalogs of archives between runs.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::catalog::Entry;
use super::stream::{self, unwritable};

/// The folder need not exist.
pub fn location() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    Some(named.or_else(|| Some(std::env::home_dir()?.join(".cache")))?.join("ovid/images"))
}

/// Remembers the catalog of an archive that is costly to open. `key` must identify its images.
pub(super) fn catalog(
    key: &str,
    read: impl Fn() -> anyhow::Result<Vec<Entry>>,
) -> anyhow::Result<Vec<Entry>> {
    // A file that is only partly written is not JSON.
    let bytes = fs::read(catalog_path(key)?).ok();
    if let Some(entries) = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
        return Ok(entries);
    }
    let entries = read()?;
    store_catalog(key, &entries).map(|()| entries)
}

pub(super) fn store_catalog(key: &str, entries: &[Entry]) -> anyhow::Result<()> {
    let path = catalog_path(key)?;
    let file = create(&path)?;
    file.lock().context("cannot lock the cache")?;
    fs::write(&path, serde_json::to_vec(entries)?).with_context(|| unwritable(&path))
}

fn catalog_path(key: &str) -> anyhow::Result<PathBuf> {
    Ok(folder()?.join(stream::hash(key.as_bytes())).with_extension("json"))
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

pub(super) fn folder() -> anyhow::Result<PathBuf> {
    let folder = location().context("there is no home folder; set XDG_CACHE_HOME")?.join(FORMAT);
    // An image may contain secrets.
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&folder);
    created.and_then(|()| folder.canonicalize()).with_context(|| unwritable(&folder))
}

/// Unpacking shares this lock, and pruning takes it alone.
pub(super) fn main_lock() -> anyhow::Result<File> {
    create(&folder()?.join("main.lock"))
}

pub(super) fn create(path: &Path) -> anyhow::Result<File> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path);
    file.with_context(|| unwritable(path))
}

/// The folder of the layers, and the files in that of an image.
pub(super) const LAYERS: &str = "layers";
pub(super) const TABLE: &str = "files.json";
pub(super) const LAYER_NAMES: &str = "layers.txt";
/// An incompatible change to the layout, to `Tree` or to [`Entry`] needs a new name here.
const FORMAT: &str = "v1";
