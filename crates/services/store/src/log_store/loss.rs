//! Remembers what an unreplicated log has lost, until the operator accepts the loss by deleting its notice.
//!
//! Damaged bytes stay in the log and are found at every start, so a second file lists the losses that have
//! had a notice. A lost end is found only once, so it leaves a marker until it has had its notice.
//!
//! An empty file beside the log's folder says that the log exists, so that the loss of the whole folder is
//! noticed too.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ovid_agent::{Recovered, private};

use super::{FileError, Files, Folder, LogStore, Opened, StoreError};
use crate::files::sync_parent;
use crate::segments::{UNREPORTED, numbers};

impl LogStore {
    /// Opens an unreplicated log as [`Self::open_importing_old_log`] does, and notes its losses. Also returns
    /// the path of their notice, if there is one.
    #[doc(hidden)]
    pub fn open_unreplicated(path: &Path, former: &Path) -> Result<(Opened, Option<PathBuf>), StoreError> {
        let witness = witness_of(path);
        let failed = |doing, path: &Path| {
            let path = path.to_owned();
            move |source| StoreError::Io { doing, path, source }
        };
        let was_known = witness.try_exists().map_err(failed("read", &witness))?;
        if was_known && !former.exists() {
            let folder = Folder::open(path)?;
            if numbers(&folder.list().map_err(failed("read", path))?).is_empty() {
                write_text(&folder, NOTICE, WHOLE).map_err(failed("write to", path))?;
            }
        }
        let opened = Self::open_importing_old_log(path, former)?;
        if !was_known {
            private::file().create(true).truncate(true).open(&witness).map_err(failed("create", &witness))?;
            sync_parent(&witness)?;
        }
        let notice = opened.store.note_losses(&opened.recovered)?;
        Ok((opened, notice))
    }

    /// Call this before a log's folder is deleted on purpose.
    #[doc(hidden)]
    pub fn forget(path: &Path) -> io::Result<()> {
        match fs::remove_file(witness_of(path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| sync_parent(path).map_err(io::Error::other)),
        }
    }
}

impl<F: Files> LogStore<F> {
    /// Adds the new losses of a log that has just been opened to its notice. Returns the notice's path, if
    /// there is one.
    #[doc(hidden)]
    pub(crate) fn note_losses(&self, recovered: &Recovered) -> Result<Option<PathBuf>, StoreError> {
        let exists = self.update_notice(recovered).map_err(|source| {
            FileError { doing: "write to", name: NOTICE.to_owned(), source }.at(&self.path)
        })?;
        Ok(exists.then(|| self.path.join(NOTICE)))
    }

    fn update_notice(&self, recovered: &Recovered) -> io::Result<bool> {
        let (mut notice, noted) = (self.read_text(NOTICE)?, self.read_text(NOTED)?.unwrap_or_default());
        let ranges = recovered.damaged.iter().map(|(first, last)| format!("records {first} to {last}\n"));
        let superseded = self.superseding.iter().map(|segment| {
            format!("records that were put back before segment {segment}, or those that had replaced them\n")
        });
        let new: String = ranges.chain(superseded).filter(|line| !noted.contains(line)).collect();
        let has_lost_end = self.read_text(UNREPORTED)?.is_some();
        if has_lost_end || !new.is_empty() {
            let text = notice.get_or_insert_default();
            text.push_str(&new);
            text.extend(has_lost_end.then_some(UNKNOWN));
            write_text(&self.files, NOTICE, text)?;
            write_text(&self.files, NOTED, &(noted + &new))?;
        }
        if has_lost_end {
            self.files.remove(UNREPORTED)?;
            self.files.sync_folder()?;
        }
        Ok(notice.is_some())
    }

    fn read_text(&self, name: &str) -> io::Result<Option<String>> {
        let file = match self.files.open(name) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let mut bytes = vec![0; usize::try_from(self.files.len(&file)?).map_err(io::Error::other)?];
        self.files.read_at(&file, &mut bytes, 0)?;
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }
}

fn write_text(files: &impl Files, name: &str, text: &str) -> io::Result<()> {
    let file = files.create(UNFINISHED)?;
    files.write_at(&file, text.as_bytes(), 0)?;
    files.sync(&file)?;
    files.rename(UNFINISHED, name)?;
    files.sync_folder()
}

fn witness_of(path: &Path) -> PathBuf {
    let mut name = path.components().as_path().as_os_str().to_owned();
    name.push(".exists");
    name.into()
}

const NOTICE: &str = "lost";
const NOTED: &str = "reported";
const UNFINISHED: &str = "lost.unfinished";
const WHOLE: &str = "all records: the log's folder was missing or empty\n";
const UNKNOWN: &str = "an unknown number of records at the end of the log, possibly none\n";
