//! Remembers what an unreplicated log has lost, until the operator accepts the loss by deleting its notice.
//!
//! Damaged bytes stay in the log and are found at every start, so a second file lists the losses that have
//! had a notice. A lost end is found only once, so it leaves a marker until it has had its notice.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use ovid_agent::Recovered;

use super::{FileError, Files, LogStore, StoreError};
use crate::segments::UNREPORTED;

impl<F: Files> LogStore<F> {
    /// Adds the new losses of a log that has just been opened to its notice. Returns the notice's path, if
    /// there is one.
    #[doc(hidden)]
    pub fn note_losses(&self, recovered: &Recovered) -> Result<Option<PathBuf>, StoreError> {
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
            self.write_text(NOTICE, text)?;
            self.write_text(NOTED, &(noted + &new))?;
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

    fn write_text(&self, name: &str, text: &str) -> io::Result<()> {
        let file = self.files.create(UNFINISHED)?;
        self.files.write_at(&file, text.as_bytes(), 0)?;
        self.files.sync(&file)?;
        self.files.rename(UNFINISHED, name)?;
        self.files.sync_folder()
    }
}

const NOTICE: &str = "lost";
const NOTED: &str = "reported";
const UNFINISHED: &str = "lost.unfinished";
const UNKNOWN: &str = "an unknown number of records at the end of the log, possibly none\n";
