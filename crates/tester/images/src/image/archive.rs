//! The files of saved images: a folder, a tar file that may be compressed, or the output of `docker save`.

use std::cell::OnceCell;
use std::fmt;
use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use ovid_agent::text::print_note;

use super::cache;
use super::catalog::{self, Entry};
use super::contents::Contents;
use super::stream::{self, Compression, Hashing};
use crate::tools;

#[derive(Debug)]
pub(super) struct Archive {
    pub(super) origin: Origin,
    pub(super) entries: Vec<Entry>,
    pub(super) bytes_max: u64,
    /// Not needed if the cache has the catalog and the images.
    contents: OnceCell<Contents>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Path(PathBuf),
    Engine {
        program: &'static str,
        id: String,
    },
    /// What the cache remembers of the image with this name.
    Cache(String),
}

impl Archive {
    pub(super) fn open(origin: Origin, bytes_max: u64) -> anyhow::Result<Self> {
        let archive = Self { origin, entries: Vec::new(), bytes_max, contents: OnceCell::new() };
        let entries = archive.catalog().with_context(|| format!("cannot read {}", archive.origin))?;
        Ok(Self { entries, ..archive })
    }

    pub(super) fn contents(&self) -> anyhow::Result<&Contents> {
        if let Some(contents) = self.contents.get() {
            return Ok(contents);
        }
        let contents = match &self.origin {
            Origin::Path(path) if path.is_dir() => Contents::Folder(path.clone()),
            Origin::Path(path) if !is_compressed(path)? => Contents::of_tar(File::open(path)?)?,
            Origin::Path(path) => {
                print_note(&format!("decompressing {}", self.origin));
                let mut file = cache::temporary_file()?;
                let mut source = stream::decompressed(File::open(path)?)?.take(self.bytes_max + 1);
                let length = io::copy(&mut source, &mut file).context("cannot decompress it")?;
                ensure!(length <= self.bytes_max, stream::too_large(self.bytes_max));
                Contents::of_tar(file)?
            }
            Origin::Engine { program, id } => {
                print_note(&format!("running {}", self.origin));
                let file = cache::temporary_file()?;
                tools::write_output(&[program, "save", id], &file)?;
                Contents::of_tar(file)?
            }
            Origin::Cache(_) => bail!("it has been pruned"),
        };
        Ok(self.contents.get_or_init(|| contents))
    }

    fn catalog(&self) -> anyhow::Result<Vec<Entry>> {
        match &self.origin {
            Origin::Path(path) => {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let stem = name.split(".tar").next().unwrap_or_default();
                let read = || catalog::read(self.contents()?, stem);
                if path.is_dir() || !is_compressed(path)? {
                    return read();
                }
                cache::catalog(&(Hashing::new(File::open(path)?).finish()? + stem), read)
            }
            Origin::Engine { .. } | Origin::Cache(_) => {
                cache::catalog(&self.origin.to_string(), || catalog::read(self.contents()?, ""))
            }
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => write!(f, "{}", path.display()),
            Self::Engine { program, id } => write!(f, "`{program} save {id}`"),
            Self::Cache(name) => write!(f, "the cached image {name}"),
        }
    }
}

fn is_compressed(path: &Path) -> anyhow::Result<bool> {
    ensure!(path.metadata()?.is_file(), "it is neither a file nor a folder");
    Ok(Compression::of(&mut BufReader::new(File::open(path)?))? != Compression::None)
}
