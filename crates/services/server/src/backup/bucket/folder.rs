//! Backup objects as files in a folder, under the same names as in S3, so that a backup can be copied between
//! a folder and a bucket.
//!
//! An object is written to the temporary file `<name>#<number>`, synced, and renamed. Listings skip temporary
//! files, so a crash never exposes half an object. Two writers of one object, such as an old and a new
//! leader, get different numbers.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context;
use bytes::Bytes;
use ovid_agent::private;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::Store;

/// The folder of one log. It exists only while it has objects.
pub(super) struct Folder {
    path: PathBuf,
    /// The folder above it.
    pub(super) destination: Identity,
}

/// Tells a folder from another that takes its place, as in a mount or unmount.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    device: u64,
    inode: u64,
}

impl Identity {
    fn of(path: &Path) -> io::Result<Self> {
        path.metadata().map(|it| Self { device: it.dev(), inode: it.ino() })
    }

    pub(super) fn is_at(self, path: &Path) -> bool {
        Self::of(path).is_ok_and(|now| now == self)
    }
}

/// The path of a log's folder.
pub(in crate::backup) fn folder_of(destination: &Path, log: &str) -> PathBuf {
    destination.join(match log {
        "." | ".." => log.replace('.', "%2E"),
        _ => utf8_percent_encode(log, ESCAPED).to_string(),
    })
}

impl Folder {
    pub(super) fn new(destination: &Path, log: &str) -> io::Result<Self> {
        Ok(Self { path: folder_of(destination, log), destination: Identity::of(destination)? })
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path.join(name);
        let (mut file, staged) = self.stage(name)?;
        let written = file.write_all(bytes).and_then(|()| file.sync_all());
        written.and_then(|()| fs::rename(&staged, &path)).inspect_err(|_| drop(fs::remove_file(&staged)))?;
        sync_parent(&path)
    }

    /// Creates an empty file that will become the object `name`.
    fn stage(&self, name: &str) -> io::Result<(File, PathBuf)> {
        let mut number = 1;
        for _ in 0..ATTEMPTS_MAX {
            if !self.path.parent().is_some_and(|parent| self.destination.is_at(parent)) {
                return Err(io::Error::other("the destination has been unmounted, moved or replaced"));
            }
            let path = self.path.join(format!("{name}#{number}"));
            match private::file().create_new(true).open(&path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                Err(error) if error.kind() == ErrorKind::NotFound => create_parents(&path)?,
                created => return Ok((created?, path)),
            }
        }
        Err(io::Error::other(format!("too many unfinished copies of {name}: delete the files {name}#*")))
    }

    /// Removes an object, and any parent folders that become empty.
    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path.join(name);
        if unless_missing(fs::remove_file(&path))?.is_some() {
            sync_parent(&path)?;
            for folder in path.ancestors().skip(1).take_while(|folder| folder.starts_with(&self.path)) {
                if fs::remove_dir(folder).is_err() {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl Store for Folder {
    fn put(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        self.write(name, &bytes).context("cannot write objects")
    }

    fn get(&self, names: &[String]) -> Vec<anyhow::Result<Option<Bytes>>> {
        let read = |name| unless_missing(fs::read(self.path.join(name)).map(Bytes::from));
        names.iter().map(|name| read(name).context("cannot read objects")).collect()
    }

    fn has_all(&self, names: &[String]) -> anyhow::Result<bool> {
        for name in names {
            // Open the file, which forces an NFS client to contact the server. A `stat` could be answered
            // from the client's cache.
            if unless_missing(File::open(self.path.join(name))).context("cannot read objects")?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn folders(&self) -> anyhow::Result<Vec<String>> {
        let found = entries(&self.path, |_| true).context("cannot list objects")?;
        let mut names: Vec<_> =
            found.into_iter().filter(|(_, it)| it.is_dir()).map(|(name, _)| name).collect();
        names.sort();
        Ok(names)
    }

    fn list(
        &self,
        folder: &str,
        after: Option<&str>,
        before: Option<&str>,
        visit: &mut dyn FnMut(&str, u64),
    ) -> anyhow::Result<()> {
        let is_wanted = |name: &str| {
            !name.contains('#')
                && after.is_none_or(|after| after < name)
                && before.is_none_or(|before| name < before)
        };
        for (name, metadata) in entries(&self.path.join(folder), is_wanted).context("cannot list objects")? {
            if metadata.is_file() {
                visit(&name, metadata.len());
            }
        }
        Ok(())
    }

    fn delete(&self, names: Vec<String>) -> anyhow::Result<()> {
        names.iter().try_for_each(|name| self.remove(name)).context("cannot delete objects")
    }
}

/// Lists the entries of `folder` that match `is_wanted`, following symbolic links. A missing folder counts as
/// empty.
fn entries(folder: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<(String, Metadata)>> {
    let mut found = Vec::new();
    for entry in unless_missing(folder.read_dir())?.into_iter().flatten() {
        if let Ok(name) = entry?.file_name().into_string()
            && is_wanted(&name)
            && let Some(metadata) = unless_missing(folder.join(&name).metadata())?
        {
            found.push((name, metadata));
        }
    }
    Ok(found)
}

/// Creates the missing folders above `path`, durably.
fn create_parents(path: &Path) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().skip(1).take_while(|folder| !folder.exists()).collect();
    missing
        .iter()
        .rev()
        .try_for_each(|folder| private::create_folders(folder).and_then(|()| sync_parent(folder)))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The characters that are escaped in a log's name. Existing backups depend on this set.
const ESCAPED: &AsciiSet = &{
    let (mut set, mut rest) = (CONTROLS.add(b'/'), br#"\{}^%`[]<>"~#|*?"#.as_slice());
    while let [first, others @ ..] = rest {
        (set, rest) = (set.add(*first), others);
    }
    set
};
/// The limit on attempts to find a free name for an unfinished object. Each crash can leave one name taken.
const ATTEMPTS_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use object_store::local::LocalFileSystem;
    use object_store::path::{Path as ObjectPath, PathPart};
    use object_store::prefix::PrefixStore;

    use super::*;
    use crate::backup::bucket::s3::S3;

    fn list(store: &dyn Store, after: Option<&str>, before: Option<&str>) -> Vec<(String, u64)> {
        let mut all = Vec::new();
        store
            .list("h/entries", after, before, &mut |name, bytes| all.push((name.to_owned(), bytes)))
            .unwrap();
        all.sort();
        all
    }

    #[test]
    fn the_files_are_those_of_earlier_versions() {
        let ascii: String = (1..128).map(char::from).collect();
        for log in ["store.s2", ".", "..", "../é", &ascii[..64], &ascii[64..]] {
            let root = tempfile::tempdir().unwrap();
            let files = LocalFileSystem::new_with_prefix(root.path()).unwrap();
            let former =
                S3::new(PrefixStore::new(files, ObjectPath::from_iter([PathPart::from(log)]))).unwrap();
            let folder = Folder::new(root.path(), log).unwrap();
            let names = ["h/entries/1", "h/entries/2"].map(str::to_owned);
            former.put(&names[0], b"old".into()).unwrap();
            folder.put(&names[1], b"newer".into()).unwrap();
            for store in [&former as &dyn Store, &folder] {
                let found: Vec<_> = store.get(&names).into_iter().map(|it| it.unwrap().unwrap()).collect();
                assert_eq!(found, ["old", "newer"], "{log:?}");
                assert_eq!(store.folders().unwrap(), ["h"]);
                assert_eq!(list(store, Some("1"), None), [("2".to_owned(), 5)]);
            }
            assert_eq!(list(&folder, None, Some("2")), [("1".to_owned(), 3)]);
            assert!(folder.has_all(&names).unwrap());
            folder.delete([names.clone(), names.clone()].concat()).unwrap();
            assert!(!folder.has_all(&names).unwrap() && folder.folders().unwrap().is_empty());
            assert_eq!(root.path().read_dir().unwrap().count(), 0, "only the destination itself stays");
        }
    }

    #[test]
    fn an_unfinished_object_is_neither_listed_nor_overwritten() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder::new(root.path(), "log").unwrap();
        let (mut file, staged) = folder.stage("h/entries/1").unwrap();
        file.write_all(b"ha").unwrap();
        assert_eq!(list(&folder, None, None), []);
        folder.put("h/entries/1", b"whole".into()).unwrap();
        assert_eq!(list(&folder, None, None), [("1".to_owned(), 5)]);
        assert_eq!(fs::read(staged).unwrap(), b"ha");
    }
}
