//! The members of a folder or of an uncompressed tar file, by their names.

use std::cell::Cell;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom, Take};
use std::path::PathBuf;

use anyhow::{Context as _, anyhow, ensure};
use ovid_agent::sorted::SortedMap;
use tar::EntryType;

use super::node::inside;
use super::stream::{HEADER_BYTES_MAX, Rationed};

#[derive(Debug)]
pub(super) enum Contents {
    Folder(PathBuf),
    /// With the offset and the length of each member.
    Tar(File, SortedMap<PathBuf, (u64, u64)>),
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

    pub(super) fn of_tar(mut file: File) -> anyhow::Result<Self> {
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

const MEMBERS_MAX: usize = 100_000;
