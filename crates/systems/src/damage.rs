//! Flips a bit in a server's file, or cuts off its end, and repairs that for a server that has noticed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher as _};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ovid_agent::rng::Rng;

use crate::faults::log_uniform;
use crate::machine::is_plain_file;

/// A hash of each file that is not empty.
#[derive(Clone, Default)]
pub(crate) struct Inventory(BTreeMap<PathBuf, u64>);

#[derive(Clone)]
pub(crate) struct Damage {
    pub(crate) path: PathBuf,
    offset: u64,
    original: Vec<u8>,
    /// The byte that has replaced the original, or `None` after a truncation.
    flipped: Option<u8>,
}

impl Inventory {
    /// Links, and files that cannot be read or are very large, are left out.
    pub(crate) fn of(folders: &[PathBuf]) -> Self {
        let (mut files, mut paths) = (BTreeMap::new(), folders.to_vec());
        while let Some(path) = paths.pop() {
            let Ok(metadata) = path.symlink_metadata() else { continue };
            if metadata.is_dir() {
                paths.extend(fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()));
            } else if metadata.is_file()
                && (1..=FILE_BYTES_MAX).contains(&metadata.len())
                && let Ok(bytes) = fs::read(&path)
            {
                let mut hasher = DefaultHasher::new();
                hasher.write(&bytes);
                files.insert(path, hasher.finish());
            }
        }
        Self(files)
    }

    /// Damages one of the files that differ from an `earlier` inventory, if there is one.
    pub(crate) fn damage(&self, earlier: &Self, truncates: bool, seed: u64) -> Option<Damage> {
        let changed = self.0.iter().filter(|&(path, hash)| earlier.0.get(path) != Some(hash));
        let (mut paths, mut rng): (Vec<_>, _) = (changed.map(|(path, _)| path).collect(), Rng::new(seed));
        rng.shuffle(&mut paths);
        paths.into_iter().find_map(|path| Damage::new(path, truncates, &mut rng))
    }
}

impl Damage {
    fn new(path: &Path, truncates: bool, rng: &mut Rng) -> Option<Self> {
        let (bytes, file) = (fs::read(path).ok()?, File::options().write(true).open(path).ok()?);
        // The zeros at the end of a preallocated log do not matter.
        let used = bytes.iter().rposition(|&byte| byte != 0)? + 1;
        let offset = if truncates {
            used - usize::try_from(log_uniform(1, used as u64, rng)).ok()?
        } else {
            rng.index(used)
        };
        let flipped = (!truncates).then(|| bytes[offset] ^ 1 << rng.below(8));
        let original = if truncates { &bytes[offset..] } else { &bytes[offset..=offset] }.to_vec();
        let offset = offset as u64;
        flipped.map_or_else(|| file.set_len(offset), |byte| file.write_all_at(&[byte], offset)).ok()?;
        Some(Self { path: path.to_owned(), offset, original, flipped })
    }

    /// `shown` is the file's path on its host.
    pub(crate) fn describe(&self, shown: &Path) -> String {
        match self.flipped {
            Some(_) => format!("has a flipped bit in byte {} of {}", self.offset, shown.display()),
            None => format!("lost the last {} bytes of {}", self.original.len(), shown.display()),
        }
    }

    /// Undoes the damage, unless the server has changed that part of the file since. Returns whether it did.
    pub(crate) fn repair(&self) -> io::Result<bool> {
        if !is_plain_file(&self.path) {
            return Ok(false);
        }
        let (file, mut byte) = (File::options().read(true).write(true).open(&self.path)?, [0]);
        let is_unchanged = match self.flipped {
            Some(flipped) => file.read_exact_at(&mut byte, self.offset).is_ok() && byte == [flipped],
            None => file.metadata()?.len() == self.offset,
        };
        is_unchanged.then(|| file.write_all_at(&self.original, self.offset)).transpose()?;
        Ok(is_unchanged)
    }
}

const FILE_BYTES_MAX: u64 = 256 << 20;
