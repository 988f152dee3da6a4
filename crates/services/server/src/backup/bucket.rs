//! The backup objects of one log, in S3-compatible object storage or in a folder.

mod folder;
#[cfg_attr(not(feature = "s3"), path = "bucket/s3/absent.rs")]
pub(super) mod s3;

use std::path::PathBuf;

use anyhow::Context;
use bytes::Bytes;

pub(super) use self::folder::folder_of;
use self::folder::{Folder, Identity};
use crate::config::BackupDestination;

/// Blocking access to the objects of one log. Object names are relative to the log's folder.
pub struct Bucket {
    store: Box<dyn Store>,
    /// If the backup is in a folder: the configured path, and the folder that was there when the bucket
    /// was opened.
    folder: Option<(PathBuf, Identity)>,
    /// Fault injection: how many more writes and deletions will succeed.
    #[cfg(test)]
    pub(super) changes_left: std::cell::Cell<usize>,
}

/// A storage backend: S3 or a folder. The operations are documented on the methods of [`Bucket`].
pub(super) trait Store: Send + Sync {
    fn put(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<()>;
    /// Returns one result for each name.
    fn get(&self, names: &[String]) -> Vec<anyhow::Result<Option<Bytes>>>;
    fn has_all(&self, names: &[String]) -> anyhow::Result<bool>;
    fn folders(&self) -> anyhow::Result<Vec<String>>;
    /// Visits objects in any order. Both bounds are exclusive.
    fn list(
        &self,
        folder: &str,
        after: Option<&str>,
        before: Option<&str>,
        visit: &mut dyn FnMut(&str, u64),
    ) -> anyhow::Result<()>;
    fn delete(&self, names: Vec<String>) -> anyhow::Result<()>;
}

impl Bucket {
    /// Opens the bucket without sending a request. `env_var` looks up an environment variable.
    pub(crate) fn open(
        place: &BackupDestination,
        log: &str,
        env_var: impl Fn(&str) -> Option<String>,
    ) -> anyhow::Result<Self> {
        match place {
            BackupDestination::Folder(path) => {
                let store = path.read_dir().and_then(|_| Folder::new(&path.canonicalize()?, log));
                let store = store.with_context(|| format!("cannot read the folder {place}"))?;
                Ok(Self { folder: Some((path.clone(), store.destination)), ..Self::of(Box::new(store)) })
            }
            BackupDestination::S3 { bucket, prefix } => s3::open(bucket, prefix, log, env_var)
                .map(Self::of)
                .with_context(|| format!("cannot use {place}")),
        }
    }

    pub(super) fn of(store: Box<dyn Store>) -> Self {
        Self {
            store,
            folder: None,
            #[cfg(test)]
            changes_left: usize::MAX.into(),
        }
    }

    /// Writes an object atomically.
    pub(super) fn put(&self, name: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        #[cfg(test)]
        self.changes_left.set(self.changes_left.get().checked_sub(1).context("the store is down")?);
        self.store.put(name, bytes)
    }

    /// Reads an object; `None` if it is missing.
    pub(super) fn get(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        self.store.get(&[name.to_owned()]).remove(0)
    }

    /// Whether all these objects exist.
    pub(super) fn has_all(&self, names: &[String]) -> anyhow::Result<bool> {
        self.store.has_all(names)
    }

    pub(super) fn is_folder(&self) -> bool {
        self.folder.is_some()
    }

    /// Whether the configured path no longer leads to the folder that was opened.
    pub(super) fn has_moved(&self) -> bool {
        self.folder.as_ref().is_some_and(|(path, identity)| !identity.is_at(path))
    }

    /// Reads objects in order, prefetching a few at a time.
    pub(super) fn get_all(&self, names: &[String]) -> impl Iterator<Item = anyhow::Result<Option<Bytes>>> {
        names.chunks(READS_MAX).flat_map(|names| self.store.get(names))
    }

    /// Lists the top-level folders.
    pub(super) fn folders(&self) -> anyhow::Result<Vec<String>> {
        self.store.folders()
    }

    /// Lists the objects in `folder` whose names lie between `after` and `before`. Passes each object's name
    /// and size to `parse`, and sorts the results.
    pub(super) fn list<T: Ord>(
        &self,
        folder: &str,
        (after, before): (Option<String>, Option<String>),
        parse: impl Fn(&str, u64) -> Option<T>,
    ) -> anyhow::Result<Vec<T>> {
        let mut all = Vec::new();
        self.store.list(folder, after.as_deref(), before.as_deref(), &mut |name, bytes| {
            all.extend(parse(name, bytes));
        })?;
        all.sort();
        Ok(all)
    }

    /// Deletes objects, in any order.
    pub(super) fn delete(&self, names: impl IntoIterator<Item = String>) -> anyhow::Result<()> {
        let names: Vec<_> = names.into_iter().collect();
        #[cfg(test)]
        self.changes_left.set(self.changes_left.get().checked_sub(names.len()).context("the store is down")?);
        self.store.delete(names)
    }
}

/// The number of concurrent reads.
const READS_MAX: usize = 8;
