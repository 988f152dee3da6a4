//! Flips a bit in a server's file, or cuts off its end, and repairs that for a server that has noticed.

use std::hash::Hasher as _;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_engine::{Files, FixedHasher};

use crate::fault::log_uniform;

/// A hash of each file that a host has changed, and that is not empty.
#[derive(Clone, Default)]
pub(crate) struct Inventory(SortedMap<PathBuf, u64>);

#[derive(Clone)]
pub(crate) struct Damage {
    pub(crate) path: PathBuf,
    offset: u64,
    original: Vec<u8>,
    /// The byte that has replaced the original, or `None` after a truncation.
    flipped: Option<u8>,
    /// The [`series`] of the file when it was damaged.
    series: SortedSet<PathBuf>,
}

impl Inventory {
    /// Very large files are left out.
    pub(crate) fn of(files: &Files, folders: &[PathBuf]) -> io::Result<Self> {
        let mut hashes = SortedMap::new();
        for folder in folders {
            for path in files.changed_files(folder)? {
                let (mut file, mut bytes) = (files.open(&path)?, Vec::new());
                if (1..=FILE_BYTES_MAX).contains(&file.metadata()?.len()) {
                    file.read_to_end(&mut bytes)?;
                    let mut state = FixedHasher::default();
                    state.write(&bytes);
                    hashes.insert(path, state.finish());
                }
            }
        }
        Ok(Self(hashes))
    }

    /// Damages one of the files that differ from an `earlier` inventory, if there is one.
    pub(crate) fn damage(&self, files: &Files, earlier: &Self, truncates: bool, seed: u64) -> Option<Damage> {
        let changed = self.0.iter().filter(|&(path, hash)| earlier.0.get(path) != Some(hash));
        let (mut paths, mut rng): (Vec<_>, _) = (changed.map(|(path, _)| path).collect(), Rng::new(seed));
        rng.shuffle(&mut paths);
        paths.into_iter().find_map(|path| Damage::new(files, path, truncates, &mut rng))
    }
}

impl Damage {
    fn new(files: &Files, path: &Path, truncates: bool, rng: &mut Rng) -> Option<Self> {
        let (mut file, mut bytes) = (files.open_on_disk(path).ok()?, Vec::new());
        file.read_to_end(&mut bytes).ok()?;
        // The zeros at the end of a preallocated log do not matter.
        let used = bytes.iter().rposition(|&byte| byte != 0)? + 1;
        // The last records have the fewest copies, and their damage is easily taken for a torn write.
        let offset = if truncates || rng.below(2) == 0 {
            used - usize::try_from(log_uniform(1, used as u64, rng)).ok()?
        } else {
            rng.index(used)
        };
        let flipped = (!truncates).then(|| bytes[offset] ^ 1 << rng.below(8));
        let original = if truncates { &bytes[offset..] } else { &bytes[offset..=offset] }.to_vec();
        let (offset, series) = (offset as u64, series(files, path).ok()?);
        flipped.map_or_else(|| file.set_len(offset), |byte| file.write_all_at(&[byte], offset)).ok()?;
        Some(Self { path: path.to_owned(), offset, original, flipped, series })
    }

    /// `shown` is the file's path on its host.
    pub(crate) fn describe(&self, shown: &Path) -> String {
        match self.flipped {
            Some(_) => format!("has a flipped bit in byte {} of {}", self.offset, shown.display()),
            None => format!("lost the last {} bytes of {}", self.original.len(), shown.display()),
        }
    }

    /// Undoes the damage, unless the server has changed that part of the file since, or has continued in a
    /// new file, whose records a restored end would contradict. Returns whether it did.
    pub(crate) fn repair(&self, files: &Files) -> io::Result<bool> {
        let Ok(file) = files.open_on_disk(&self.path) else { return Ok(false) };
        let mut byte = [0];
        let is_unchanged = match self.flipped {
            Some(flipped) => file.read_exact_at(&mut byte, self.offset).is_ok() && byte == [flipped],
            None => {
                file.metadata()?.len() == self.offset && series(files, &self.path)?.is_subset(&self.series)
            }
        };
        is_unchanged.then(|| file.write_all_at(&self.original, self.offset)).transpose()?;
        Ok(is_unchanged)
    }
}

/// The files beside `path` whose names differ from its name only in a number, like the segments of a log.
fn series(files: &Files, path: &Path) -> io::Result<SortedSet<PathBuf>> {
    let pattern = |path: &Path| path.to_string_lossy().replace(|it: char| it.is_ascii_hexdigit(), "");
    let beside = files.changed_files(path.parent().unwrap_or(path))?;
    Ok(beside.into_iter().filter(|other| pattern(other) == pattern(path)).collect())
}

const FILE_BYTES_MAX: u64 = 256 << 20;
