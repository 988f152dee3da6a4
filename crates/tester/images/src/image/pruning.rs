//! Removes the images that have not been used lately from the [`cache`](super::cache), and the layers that no
//! other image has.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use ovid_agent::sorted::SortedSet;
use ovid_agent::text::{print_note, print_result};

use super::cache::{self, LAYER_NAMES, LAYERS, TABLE};
use super::stream::unwritable;

/// An image that a run is using stays, whatever its age.
pub fn prune(unused_for: Duration) -> anyhow::Result<()> {
    let (folder, lock) = (cache::folder()?, cache::main_lock()?);
    if lock.try_lock().is_err() {
        print_note("waiting for the runs that unpack images");
    }
    lock.lock().context("cannot lock the cache")?;
    let is_recent = |path: &Path| {
        let modified = path.metadata().and_then(|it| it.modified());
        modified.is_ok_and(|time| time.elapsed().unwrap_or_default() < unused_for)
    };
    let (mut kept_layers, mut kept, mut removed) = (SortedSet::new(), 0, 0);
    for path in entries(&folder)?.into_iter().filter(|path| !path.ends_with(LAYERS)) {
        if !path.is_dir() {
            if path.extension().is_some_and(|it| it == "json") && !is_recent(&path) {
                fs::remove_file(&path).with_context(|| unwritable(&path))?;
            }
            continue;
        }
        let table = File::open(path.join(TABLE)).ok();
        let is_in_use =
            table.as_ref().is_some_and(|it| matches!(it.try_lock(), Err(TryLockError::WouldBlock)));
        if is_in_use || is_recent(&path.join(TABLE)) {
            let names = fs::read_to_string(path.join(LAYER_NAMES)).unwrap_or_default();
            kept_layers.extend(names.lines().map(|name| folder.join(LAYERS).join(name)));
            kept += 1;
        } else {
            remove(&path)?;
            removed += 1;
        }
    }
    let layers = entries(&folder.join(LAYERS))?;
    layers.iter().filter(|it| it.is_dir() && !kept_layers.contains(*it)).try_for_each(|it| remove(it))?;
    Ok(print_result(&format!("Removed {removed} of {} images from {}.", kept + removed, folder.display()))?)
}

fn entries(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    match fs::read_dir(folder).and_then(|all| all.map(|entry| Ok(entry?.path())).collect()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        result => result.with_context(|| format!("cannot read {}", folder.display())),
    }
}

fn remove(folder: &Path) -> anyhow::Result<()> {
    // A folder that was copied here has no lock.
    let _ = fs::remove_file(folder.with_extension("lock"));
    fs::remove_dir_all(folder).with_context(|| unwritable(folder))
}
