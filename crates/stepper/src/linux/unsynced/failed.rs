//! The pages of a file that a failed sync has not written.
//!
//! Linux marks them as clean. Programs still read the new data and a second sync succeeds, but the disk keeps
//! the old data until a page is written again (Rebello et al., "Can Applications Recover from fsync
//! Failures?", ATC 2020).

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;

use super::{PAGE, Write, reopen};

#[derive(Clone, Default)]
pub(super) struct Unwritten {
    /// What the disk has, by offset. The last page of the file may be short.
    pages: BTreeMap<u64, Vec<u8>>,
    /// The process and the descriptor of the last sync.
    caller: (i32, i32),
}

impl Unwritten {
    pub(super) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Linux may report the error to another descriptor too, so a sync through one must not succeed and leave
    /// pages unwritten.
    pub(super) fn note_sync(&mut self, caller: (i32, i32)) {
        if std::mem::replace(&mut self.caller, caller) != caller {
            self.pages.clear();
        }
    }

    /// Adds the pages of the latest writes.
    pub(super) fn add(&mut self, file: &File, writes: &[Write]) -> io::Result<()> {
        let (length, mut added) = (file.metadata()?.len(), BTreeMap::new());
        for write in writes.iter().rev() {
            let end = write.end.min(length);
            for offset in pages_of(write).filter(|&offset| offset < end) {
                let page = added.entry(offset).or_insert_with(Vec::new);
                if page.is_empty() {
                    page.resize((length - offset).min(PAGE) as usize, 0);
                    file.read_exact_at(page, offset)?;
                }
                for at in write.start.max(offset)..end.min(offset + PAGE) {
                    let old = write.old_bytes.get((at - write.start) as usize);
                    page[(at - offset) as usize] = old.copied().unwrap_or(0);
                }
            }
        }
        for (offset, page) in added {
            let known = self.pages.entry(offset).or_default();
            known.extend(page.iter().skip(known.len()));
        }
        Ok(())
    }

    /// A write that reaches the disk takes its whole pages with it.
    pub(super) fn note_durable(&mut self, write: &Write) {
        if !self.is_empty() {
            pages_of(write).for_each(|offset| drop(self.pages.remove(&offset)));
        }
    }

    /// A truncation writes the page at which the file then ends.
    pub(super) fn note_length(&mut self, length: u64) {
        while self.pages.last_key_value().is_some_and(|(offset, page)| offset + page.len() as u64 > length) {
            self.pages.pop_last();
        }
    }

    /// Gives the file the contents of the disk. Returns the number of bytes that differed.
    pub(super) fn restore(&mut self, file: &File) -> io::Result<u64> {
        self.note_length(file.metadata()?.len());
        let mut lost = 0;
        for (&offset, page) in &self.pages {
            let mut cached = vec![0; page.len()];
            file.read_exact_at(&mut cached, offset)?;
            lost += page.iter().zip(cached).filter(|&(&old, new)| old != new).count() as u64;
            reopen(file, OpenOptions::new().write(true))?.write_all_at(page, offset)?;
        }
        Ok(lost)
    }
}

fn pages_of(write: &Write) -> impl Iterator<Item = u64> + use<> {
    (write.start - write.start % PAGE..write.end).step_by(PAGE as usize)
}
