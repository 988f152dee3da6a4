//! Remembers what an unreplicated log has lost, until the operator accepts the loss by deleting its notice.
//!
//! Damaged bytes stay in the log and are found at every start, so a second file lists the losses that have
//! had a notice.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use ovid_agent::Recovered;

use super::{FileError, Files, LogStore, StoreError};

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
        let mut new: String = ranges.filter(|line| !noted.contains(line)).collect();
        if self.has_lost_end || recovered.suspect && !noted.contains(UNKNOWN) {
            new.push_str(UNKNOWN);
        }
        if new.is_empty() {
            return Ok(notice.is_some());
        }
        // An agent that lacks its rows does not continue, and lacks nothing once they are back.
        let lacks_rows = recovered.first.0 > recovered.applied.index.0 + 1;
        if !lacks_rows || self.has_lost_end || !recovered.damaged.is_empty() {
            let text = notice.get_or_insert_default();
            text.push_str(&new);
            self.write_text(NOTICE, text)?;
        }
        self.write_text(NOTED, &(noted + &new))?;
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
