//! Stores the bytes that a failed sync has left in the page cache.
//!
//! Linux keeps such pages but counts them as clean, so another sync alone would succeed without storing them.
//! They have to be written again, which takes new space on a copy-on-write file system. A failed sync
//! therefore leaves an empty file whose name says where they begin. That file need not outlast the cache.

use std::io;

use super::{FileError, Files, READ_BYTES, Segment, file_error, name_of};
use crate::reserve::is_no_space;

impl<H> Segment<H> {
    pub(super) fn sync(&mut self, files: &impl Files<File = H>) -> Result<(), FileError> {
        if let Err(error) = files.sync(&self.file) {
            // The sync's error is the one to report, and `sync_again` allows for a missing marker.
            let _ = files.create(&format!("{PREFIX}{}", self.synced));
            return Err(file_error("sync", &name_of(self.number))(error));
        }
        self.synced = self.used;
        Ok(())
    }

    /// Makes the last segment of a log that is being opened durable.
    pub(super) fn sync_again(&mut self, files: &impl Files<File = H>) -> Result<(), FileError> {
        let mut markers = files.list().map_err(file_error("list the files of", "the folder"))?;
        markers.retain(|name| offset_in(name).is_some());
        let marked = markers.iter().filter_map(|name| offset_in(name)).min();
        let failed = || file_error("write to", &name_of(self.number));
        // A process can die before it leaves its marker, so all bytes are written if there is room to spare.
        if files.capacity().is_none_or(|capacity| capacity.free_bytes / 2 >= self.used)
            && let Err(error) = self.rewrite(files, 0)
            && !is_no_space(&error)
        {
            return Err(failed()(error));
        }
        self.rewrite(files, marked.unwrap_or(self.used)).map_err(failed())?;
        self.synced = marked.unwrap_or(0);
        self.sync(files)?;
        markers.iter().try_for_each(|name| files.remove(name).map_err(file_error("remove", name)))
    }

    fn rewrite(&self, files: &impl Files<File = H>, from: u64) -> io::Result<()> {
        let mut bytes = Vec::new();
        for at in (from..self.used).step_by(READ_BYTES) {
            bytes.resize(usize::try_from(self.used - at).unwrap_or(usize::MAX).min(READ_BYTES), 0);
            let read = files.read_at(&self.file, &mut bytes, at)?;
            files.write_at(&self.file, &bytes[..read], at)?;
        }
        Ok(())
    }
}

fn offset_in(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

const PREFIX: &str = "unsynced-";
