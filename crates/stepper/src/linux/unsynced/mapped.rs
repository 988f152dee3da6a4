//! The durable contents of a file that a program changes through a shared mapping.
//!
//! Such changes need no system call, so they are found by comparing the file with a copy. A sync reads only
//! the data in its range, skips holes, and copies only the pages that differ.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use crate::host::sys;

#[derive(Clone, Default)]
pub(super) struct Durable {
    /// By offset. A missing page holds zeros.
    pages: BTreeMap<u64, Page>,
    /// The pages that the sync in progress writes.
    syncing: Vec<(u64, Page)>,
}

type Page = Box<[u8]>;

impl Durable {
    /// Starts to sync a range of the file.
    pub(super) fn capture(&mut self, file: &File, range: Range<u64>) -> io::Result<()> {
        let mut changed = self.changed_pages(file, range)?;
        self.syncing.append(&mut changed);
        Ok(())
    }

    /// Completes the sync in progress.
    pub(super) fn commit(&mut self) {
        self.pages.extend(self.syncing.drain(..));
    }

    /// Accounts for a truncation.
    pub(super) fn note_length(&mut self, length: u64) {
        self.syncing.retain(|&(offset, _)| offset < length);
        self.pages.split_off(&length);
        let (last, used) = (length - length % PAGE, (length % PAGE) as usize);
        let syncing = self.syncing.iter_mut().filter(|(offset, _)| *offset == last).map(|(_, page)| page);
        syncing.chain(self.pages.get_mut(&last)).for_each(|page| page[used..].fill(0));
    }

    /// Restores the changed pages for which `is_lost` holds. Returns the number of bytes that differed.
    pub(super) fn restore(
        &self,
        file: &File,
        mut is_lost: impl FnMut(Range<u64>) -> bool,
    ) -> io::Result<u64> {
        let (length, mut lost) = (file.metadata()?.len(), 0);
        for (offset, changed) in self.changed_pages(file, 0..length)? {
            if is_lost(offset..offset + PAGE) {
                let durable = &self.page(offset)[..(length - offset).min(PAGE) as usize];
                lost += durable.iter().zip(&changed).filter(|(old, new)| old != new).count() as u64;
                file.write_all_at(durable, offset)?;
            }
        }
        Ok(lost)
    }

    fn changed_pages(&self, file: &File, range: Range<u64>) -> io::Result<Vec<(u64, Page)>> {
        let length = file.metadata()?.len();
        let (mut at, end) = (range.start - range.start % PAGE, range.end.min(length).next_multiple_of(PAGE));
        let (mut changed, mut buffer) = (Vec::new(), Vec::new());
        while at < end {
            let data = sys::seek(file, at, libc::SEEK_DATA).map_or(end, |data| (data - data % PAGE).min(end));
            let punched = self.pages.range(at..data).filter(|(_, page)| ***page != ZEROS);
            changed.extend(punched.map(|(&offset, _)| (offset, ZEROS.into())));
            at = (data + CHUNK).min(end);
            buffer.resize((at - data) as usize, 0);
            let (stored, padding) = buffer.split_at_mut(at.min(length).saturating_sub(data) as usize);
            file.read_exact_at(stored, data)?;
            padding.fill(0);
            let pages = (data..).step_by(ZEROS.len()).zip(buffer.chunks(ZEROS.len()));
            let pages = pages.filter(|&(offset, page)| page != self.page(offset));
            changed.extend(pages.map(|(offset, page)| (offset, page.into())));
        }
        Ok(changed)
    }

    fn page(&self, offset: u64) -> &[u8] {
        self.pages.get(&offset).map_or(&ZEROS, |page| page)
    }
}

pub(in crate::linux) const PAGE: u64 = 4096;
const CHUNK: u64 = 32 * PAGE;
static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];
