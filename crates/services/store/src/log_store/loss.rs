//! Remembers what a log has lost, in a *notice*, until the operator accepts the loss by deleting that file.
//!
//! **An unreplicated log** serves nothing while it has a notice that begins with [`BLOCKING`]. A notice
//! without that line is only reported. It lists damage to writes that are not known to have been
//! acknowledged, or a loss after which 0.7.0 or earlier has already continued.
//!
//! Damaged bytes stay in the log and are found at every start, so a second file lists the losses that have
//! had a notice. A lost end is found only once, so it leaves a marker until it has had its notice.
//!
//! **A replicated log** records damage in its own state, and recovers from the other members. It gets a
//! notice only for the loss of its whole folder, and withdraws it once it has entries again.
//!
//! An empty file beside the log's folder says that the log exists, so that the loss of the whole folder is
//! noticed.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use ovid_agent::{Index, Recovered, private};

use super::{FileError, Files, Folder, LogStore, Opened, StoreError};
use crate::files::sync_parent;
use crate::reserve::is_no_space;
use crate::segments::{UNREPORTED, numbers};

/// The file that lists a log's losses.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub path: PathBuf,
    /// Whether the log must wait for the operator. [`Recovered::loss`] then says so.
    pub is_blocking: bool,
}

impl LogStore {
    /// Opens an unreplicated log as [`Self::open_importing_old_log`] does, and notes its losses.
    #[doc(hidden)]
    pub fn open_unreplicated(path: &Path, former: &Path) -> Result<(Opened, Option<Notice>), StoreError> {
        let mut opened =
            open_witnessed(path, former.exists(), || Self::open_importing_old_log(path, former))?;
        let notice = opened.store.note_losses(&opened.recovered)?;
        opened.recovered.loss = notice.as_ref().filter(|notice| notice.is_blocking).map(|notice| {
            format!(
                "it has lost the records listed in {}: restore that folder from a backup, or delete that \
                 file to accept the loss",
                notice.path.display()
            )
        });
        Ok((opened, notice))
    }

    /// Opens a member's copy of a replicated log, and notes the loss of its folder.
    #[doc(hidden)]
    pub fn open_replicated(path: &Path) -> Result<(Opened, Option<Notice>), StoreError> {
        let mut opened = open_witnessed(path, false, || Self::open(path))?;
        let notice = opened.store.notice(true);
        if !notice.path.exists() || opened.store.withdraw_notice() {
            return Ok((opened, None));
        }
        opened.recovered.loss = Some(format!(
            "it has lost its folder, and has found no other copy: start a server that has one, restore a \
             backup, or delete {} to accept the loss",
            notice.path.display()
        ));
        Ok((opened, Some(notice)))
    }

    /// Deletes the notice of a replicated log if the log has entries again. Returns whether it has.
    #[doc(hidden)]
    pub fn withdraw_notice(&self) -> bool {
        let has_entries = self.log.map().next() > Index(1);
        if has_entries {
            // A notice that stays is ignored, and the next start tries again.
            let _ = self.files.remove(NOTICE);
        }
        has_entries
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

/// Calls `open`. If the log has existed and has no segments, writes a notice first, unless the log is about
/// to be imported.
fn open_witnessed(
    path: &Path,
    is_imported: bool,
    open: impl FnOnce() -> Result<Opened, StoreError>,
) -> Result<Opened, StoreError> {
    let witness = witness_of(path);
    let failed = |doing, path: &Path| {
        let path = path.to_owned();
        move |source| StoreError::Io { doing, path, source }
    };
    let was_known = witness.try_exists().map_err(failed("read", &witness))?;
    if was_known && !is_imported {
        let folder = Folder::open(path)?;
        if numbers(&folder.list().map_err(failed("read", path))?).is_empty() {
            write_text(&folder, NOTICE, &[BLOCKING, WHOLE].concat()).map_err(failed("write to", path))?;
        }
    }
    let opened = open()?;
    if !was_known {
        match private::file().create(true).truncate(true).open(&witness) {
            Ok(_) => sync_parent(&witness)?,
            // The log must open, so that it can free space. The next start tries again.
            Err(error) if is_no_space(&error) => {}
            Err(error) => return Err(failed("create", &witness)(error)),
        }
    }
    Ok(opened)
}

impl<F: Files> LogStore<F> {
    /// Adds the new losses of a log that has just been opened to its notice. Returns the notice, if there is
    /// one.
    pub(crate) fn note_losses(&self, recovered: &Recovered) -> Result<Option<Notice>, StoreError> {
        let text = self.update_notice(recovered).map_err(|source| {
            FileError { doing: "write to", name: NOTICE.to_owned(), source }.at(&self.path)
        })?;
        Ok(text.map(|text| self.notice(text.starts_with(BLOCKING))))
    }

    fn notice(&self, is_blocking: bool) -> Notice {
        // The operator's working folder is not the server's.
        let path = self.path.join(NOTICE);
        Notice { path: std::path::absolute(&path).unwrap_or(path), is_blocking }
    }

    fn update_notice(&self, recovered: &Recovered) -> io::Result<Option<String>> {
        let (mut notice, noted) = (self.read_text(NOTICE)?, self.read_text(NOTED)?.unwrap_or_default());
        let was_durable = |index| self.unsynced_from.is_none_or(|from| index < from);
        let ranges = recovered.damaged.iter();
        let ranges =
            ranges.map(|(first, last)| (format!("records {first} to {last}\n"), was_durable(*first)));
        let superseded = self.superseding.iter().map(|segment| {
            let what = "or those that had replaced them";
            (format!("records that were put back before segment {segment}, {what}\n"), true)
        });
        let (new, were_durable): (String, Vec<bool>) =
            ranges.chain(superseded).filter(|(line, _)| !noted.contains(line)).unzip();
        let has_lost_end = self.read_text(UNREPORTED)?.is_some();
        if has_lost_end || !new.is_empty() {
            let text = notice.get_or_insert_default();
            let is_blocking = were_durable.contains(&true) || has_lost_end && self.unsynced_from.is_none();
            if is_blocking && !text.starts_with(BLOCKING) {
                text.insert_str(0, BLOCKING);
            }
            text.push_str(&new);
            text.extend(has_lost_end.then_some(UNKNOWN));
            write_text(&self.files, NOTICE, text)?;
            write_text(&self.files, NOTED, &(noted + &new))?;
        }
        if has_lost_end {
            self.files.remove(UNREPORTED)?;
            self.files.sync_folder()?;
        }
        Ok(notice)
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
const BLOCKING: &str = "Deleting this file accepts the loss of:\n";
const WHOLE: &str = "all records: the log's folder was missing or empty\n";
const UNKNOWN: &str = "an unknown number of records at the end of the log, possibly none\n";
