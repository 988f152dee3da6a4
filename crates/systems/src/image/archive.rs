//! The files of saved images: a folder, a tar file that may be compressed, or the output of `docker save`.

use std::cell::{Cell, OnceCell};
use std::fmt;
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom, Take};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::print_note;
use tar::EntryType;

use super::cache;
use super::catalog::{self, Entry};
use super::layers::inside;
use super::stream::{self, Compression, HEADER_BYTES_MAX, Hashing, Rationed};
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
    Engine { program: &'static str, id: String },
}

#[derive(Debug)]
pub(super) enum Contents {
    Folder(PathBuf),
    /// With the offset and the length of each member.
    Tar(File, SortedMap<PathBuf, (u64, u64)>),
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
            Origin::Engine { .. } => {
                cache::catalog(&self.origin.to_string(), || catalog::read(self.contents()?, ""))
            }
        }
    }
}

impl Contents {
    pub(super) fn has(&self, name: &str) -> bool {
        inside(name.as_ref()).is_ok_and(|name| match self {
            Self::Folder(folder) => folder.join(name).is_file(),
            Self::Tar(_, members) => members.contains_key(&name),
        })
    }

    /// Only one member can be read at a time.
    pub(super) fn open(&self, name: &str) -> anyhow::Result<Take<File>> {
        let path = inside(name.as_ref())?;
        ensure!(self.has(name), "it is incomplete: {name} is missing");
        match self {
            Self::Folder(folder) => {
                let file = File::open(folder.join(path)).with_context(|| format!("cannot open {name}"))?;
                let length = file.metadata()?.len();
                Ok(file.take(length))
            }
            Self::Tar(file, members) => {
                let (mut file, (offset, length)) = (file.try_clone()?, members[&path]);
                file.seek(SeekFrom::Start(offset))?;
                Ok(file.take(length))
            }
        }
    }

    fn of_tar(mut file: File) -> anyhow::Result<Self> {
        file.rewind()?;
        let (room, end) = (Cell::new(HEADER_BYTES_MAX), file.metadata()?.len());
        let (mut members, mut links) = (SortedMap::new(), Vec::new());
        let mut tar = tar::Archive::new(Rationed { inner: &file, room: &room });
        for (count, entry) in tar.entries_with_seek()?.enumerate() {
            ensure!(
                count < MEMBERS_MAX,
                "it has more than {MEMBERS_MAX} files, so it is not from `docker save`"
            );
            // The library's message quotes the bytes that it has taken for a header.
            let entry = entry.map_err(|error| match count {
                0 if error.raw_os_error().is_none() => anyhow!("it is not a tar file"),
                _ => anyhow!(error).context("it is damaged"),
            })?;
            room.set(HEADER_BYTES_MAX);
            let (path, offset) = (inside(&entry.path()?)?, entry.raw_file_position());
            ensure!(offset.saturating_add(entry.size()) <= end, "it is cut off in {}", path.display());
            match (entry.header().entry_type(), entry.link_name()?) {
                (EntryType::Regular, _) => drop(members.insert(path, (offset, entry.size()))),
                // A layer that occurs twice is saved once.
                (EntryType::Symlink, Some(target)) => {
                    links.push((inside(&path.with_file_name(&*target))?, path));
                }
                (EntryType::Link, Some(target)) => links.push((inside(&target)?, path)),
                _ => {}
            }
        }
        for (target, path) in links {
            members.extend(members.get(&target).map(|&place| (path, place)));
        }
        Ok(Self::Tar(file, members))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => write!(f, "{}", path.display()),
            Self::Engine { program, id } => write!(f, "`{program} save {id}`"),
        }
    }
}

fn is_compressed(path: &Path) -> anyhow::Result<bool> {
    ensure!(path.metadata()?.is_file(), "it is neither a file nor a folder");
    Ok(Compression::of(&mut BufReader::new(File::open(path)?))? != Compression::None)
}

const MEMBERS_MAX: usize = 100_000;
