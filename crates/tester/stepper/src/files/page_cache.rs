//! How the disk's version of one file differs from the one that programs see.
//!
//! The real file has what programs see. For each dirty page, this type keeps the earlier contents that the
//! disk may have instead, so its memory follows the dirty pages. A *stamp* counts the writes and syncs of the
//! host, and a *position* is one of the [`journal`](super::journal).
//!
//! A failed sync marks its pages as clean without writing them. Programs still read the new data and a second
//! sync succeeds, but the disk keeps the old data until a page is written again (Rebello et al., "Can
//! Applications Recover from fsync Failures?", ATC 2020).

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;

use ovid_sorted::SortedMap;

use super::{PAGE, SECTOR_BYTES, sparse};
use crate::shared::random::Random;

#[derive(Clone)]
pub(super) struct PageCache {
    /// The length that the disk is certain to have.
    disk_length: u64,
    /// By page number, oldest first. No list is empty.
    dirty: SortedMap<u64, Vec<Version>>,
    /// The writes that have made the file longer, or all writes if they survive in order.
    writes: Vec<Write>,
    /// What the disk has in the pages whose sync has failed.
    unwritten: SortedMap<u64, Page>,
    /// The stamp of the latest sync that has begun.
    last_sync: u64,
    is_in_order: bool,
    bytes: u64,
}

/// The contents of a page, or `None` for zeros.
#[derive(Clone, Default)]
pub(super) struct Page(Option<Rc<[u8]>>);

#[derive(Clone)]
pub(super) struct Write {
    pub(super) stamp: u64,
    pub(super) range: Range<u64>,
    /// The end of the journal at the time. Space that the write needs is allocated after that.
    pub(super) position: u64,
}

/// A page as it was before a write.
#[derive(Clone)]
struct Version {
    before: Page,
    stamp: u64,
    /// If the write needs a change to metadata, the position that this change follows.
    position: Option<u64>,
}

/// What a change of the length has replaced, from the page `first` on.
#[derive(Clone)]
pub(super) struct Cut {
    first: u64,
    length: u64,
    contents: Vec<(u64, Vec<u8>)>,
    cache: PageCache,
}

impl PageCache {
    /// For a file of this length that is all on the disk.
    pub(super) fn new(length: u64, is_in_order: bool) -> Self {
        Self {
            disk_length: length,
            dirty: SortedMap::new(),
            writes: Vec::new(),
            unwritten: SortedMap::new(),
            last_sync: 0,
            is_in_order,
            bytes: 0,
        }
    }

    /// The memory that writing the file back would free.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the disk has what programs see.
    pub(super) fn is_empty(&self) -> bool {
        self.dirty.is_empty() && self.writes.is_empty() && self.unwritten.is_empty()
    }

    /// Whether a page has been written since the latest sync began.
    pub(super) fn is_dirty(&self, page: u64) -> bool {
        self.dirty.get(&page).and_then(|versions| versions.last()).is_some_and(|it| it.stamp > self.last_sync)
    }

    /// Call this before a write to a file that has `length` bytes, and then [`Self::soil`] for its pages.
    pub(super) fn add_write(&mut self, write: &Write, length: u64) {
        if self.is_in_order || write.range.end > length {
            self.writes.push(write.clone());
            self.bytes += ENTRY_BYTES;
        }
    }

    /// Marks a page as dirty. `read` returns its contents before the write.
    pub(super) fn soil(
        &mut self,
        page: u64,
        write: &Write,
        needs_space: bool,
        read: impl FnOnce() -> io::Result<Page>,
    ) -> io::Result<()> {
        // A few of a page's states in between are enough, but a sync in progress needs the one that it
        // writes.
        if !self.is_in_order && self.is_dirty(page) && self.dirty[&page].len() >= VERSIONS_MAX {
            return Ok(());
        }
        let before = self.unwritten.remove(&page).map_or_else(read, Ok)?;
        let version = Version { before, stamp: write.stamp, position: needs_space.then_some(write.position) };
        self.bytes += version.bytes();
        self.dirty.entry(page).or_default().push(version);
        Ok(())
    }

    /// Returns whether writing these pages changes metadata, which the sync must then commit.
    pub(super) fn begin_sync(&mut self, stamp: u64, pages: &Range<u64>) -> bool {
        assert!(stamp > self.last_sync);
        self.last_sync = stamp;
        let needs_space = |versions: &Vec<Version>| versions.iter().any(|it| it.position.is_some());
        self.writes.iter().any(|write| write.range.end > self.disk_length)
            || self.dirty.range(pages.clone()).any(|(_, versions)| needs_space(versions))
    }

    /// Makes the writes to these pages durable that preceded the sync with this stamp.
    pub(super) fn end_sync(&mut self, stamp: u64, pages: &Range<u64>) {
        self.take_versions(pages, |version| version.stamp < stamp);
        self.finish_writes(pages, |write| write.stamp < stamp);
    }

    /// Marks the dirty ones of these pages as clean. Returns whether there were any.
    pub(super) fn fail_sync(&mut self, pages: &Range<u64>) -> bool {
        // The earlier writes belong to a sync that is still in progress.
        let last_sync = self.last_sync;
        let failed = self.take_versions(pages, |version| version.stamp > last_sync);
        self.finish_writes(pages, |write| write.stamp > last_sync);
        let has_failed = !failed.is_empty();
        self.unwritten.extend(failed);
        has_failed
    }

    /// Takes those of these pages for written whose sync has failed.
    pub(super) fn forget_failures(&mut self, pages: &Range<u64>) {
        self.unwritten.retain(|page, _| !pages.contains(page));
    }

    /// Accounts for a change of the length that is about to happen. `contents` is what the file has from the
    /// start of the page on in which the shorter length ends.
    pub(super) fn cut(&mut self, length: u64, new_length: u64, contents: Vec<(u64, Vec<u8>)>) -> Cut {
        let kept = length.min(new_length);
        let first = kept / PAGE;
        let mut cache = Self::new(self.disk_length, self.is_in_order);
        cache.dirty = self.dirty.split_off(&first);
        cache.unwritten = self.unwritten.split_off(&first);
        cache.writes = std::mem::take(&mut self.writes);
        cache.count_bytes();
        self.bytes -= cache.bytes;
        if !kept.is_multiple_of(PAGE) {
            for version in cache.dirty.get(&first).into_iter().flatten() {
                let version = Version { before: version.before.torn(kept % PAGE, &Page(None)), ..*version };
                self.bytes += version.bytes();
                self.dirty.entry(first).or_default().push(version);
            }
        }
        if self.is_in_order {
            for write in cache.writes.iter().filter(|write| write.range.start < kept) {
                self.add_write(&Write { range: write.range.start..write.range.end.min(kept), ..*write }, 0);
            }
        }
        // ext4 records the new length even if the data below it has not been written.
        let waits_for_data = self.is_in_order && new_length <= length;
        self.disk_length = if waits_for_data { self.disk_length.min(new_length) } else { new_length };
        Cut { first, length, contents, cache }
    }

    /// Undoes a change of the length, and all writes beyond the cut since then.
    pub(super) fn undo_cut(&mut self, file: &File, cut: Cut) -> io::Result<()> {
        let Cut { first, length, contents, cache } = cut;
        file.set_len(first * PAGE)?;
        file.set_len(length)?;
        for (offset, bytes) in contents {
            file.write_all_at(&bytes, offset)?;
        }
        drop(self.dirty.split_off(&first));
        self.dirty.extend(cache.dirty);
        drop(self.unwritten.split_off(&first));
        self.unwritten.extend(cache.unwritten);
        self.writes = cache.writes;
        self.disk_length = cache.disk_length;
        self.count_bytes();
        Ok(())
    }

    /// Gives the file one of the states that the disk may have if the journal ends at `position`. Returns the
    /// number of bytes that are lost.
    pub(super) fn lose_power(
        mut self,
        file: &File,
        position: u64,
        takes_all: bool,
        random: &Random,
    ) -> io::Result<u64> {
        let length = file.metadata()?.len();
        let mut pages = std::mem::take(&mut self.unwritten);
        let disk_length = if takes_all {
            pages.extend(self.dirty.iter().map(|(&page, versions)| (page, versions[0].before.clone())));
            self.disk_length
        } else if self.is_in_order {
            self.keep_first_writes(file, random, &mut pages)?
        } else {
            self.keep_some_pages(file, position, random, &mut pages)?
        };
        // The kernel may have refused a write that was recorded.
        let disk_length = disk_length.min(length);
        let mut lost = length - disk_length;
        file.set_len(disk_length)?;
        for (&page, contents) in pages.range(..disk_length.div_ceil(PAGE)) {
            let on_disk = &contents.bytes()[..(disk_length - page * PAGE).min(PAGE) as usize];
            let cached = Page::read(file, page)?;
            lost += on_disk.iter().zip(cached.bytes()).filter(|(old, new)| old != new).count() as u64;
            file.write_all_at(on_disk, page * PAGE)?;
        }
        Ok(lost)
    }

    /// Each page survives by itself, and may be torn between two sectors. ext4 makes a file longer only up to
    /// the end of a write or of a page, and usually after it has written the data up to there. But it waits
    /// only until the last page has a block, so appended data can read as zeros.
    fn keep_some_pages(
        &self,
        file: &File,
        position: u64,
        random: &Random,
        pages: &mut SortedMap<u64, Page>,
    ) -> io::Result<u64> {
        let possible = self.writes.partition_point(|write| write.position <= position);
        let mut length = self.disk_length;
        if let Some(last) = self.writes[..random.below(possible as u64 + 1) as usize].last() {
            let tear = if random.one_in(2) { boundary_in(&last.range, PAGE, random) } else { None };
            length = length.max(tear.unwrap_or(last.range.end));
        }
        let has_all_appended = length > self.disk_length && !random.one_in(4);
        let first_written = if has_all_appended { self.disk_length / PAGE } else { u64::MAX };
        for (&page, versions) in self.dirty.range(..first_written) {
            let possible = versions.iter().take_while(|it| it.position <= Some(position)).count();
            let is_new_end = page * PAGE >= self.disk_length && page + 1 == length.div_ceil(PAGE);
            let kept = random.below(possible as u64 + 1).max(is_new_end.into()) as usize;
            let Some(first_lost) = versions.get(kept) else { continue };
            let mut contents = first_lost.before.clone();
            // A new block belongs to the file only once all of it has been written.
            if first_lost.position.is_none() && random.one_in(4) {
                let next = versions.get(kept + 1).map(|it| it.before.clone());
                let next = next.map_or_else(|| Page::read(file, page), Ok)?;
                contents = next.torn(random.below(PAGE / SECTOR_BYTES) * SECTOR_BYTES, &contents);
            }
            pages.insert(page, contents);
        }
        Ok(length)
    }

    /// The first few writes survive, and the next one up to the end of a sector. A page that has only been
    /// changed through a mapping survives by itself.
    fn keep_first_writes(
        &self,
        file: &File,
        random: &Random,
        pages: &mut SortedMap<u64, Page>,
    ) -> io::Result<u64> {
        let (kept, lost) = self.writes.split_at(random.below(self.writes.len() as u64 + 1) as usize);
        let torn_stamp = lost.first().map_or(u64::MAX, |write| write.stamp);
        let tear =
            lost.first().and_then(|write| boundary_in(&write.range, SECTOR_BYTES, random)).unwrap_or(0);
        let is_of_write = |it: &Version| self.writes.binary_search_by_key(&it.stamp, |it| it.stamp).is_ok();
        for (&page, versions) in &self.dirty {
            if !versions.iter().any(is_of_write) {
                if random.one_in(2) {
                    pages.insert(page, versions[0].before.clone());
                }
            } else if let Some(first_lost) = versions.iter().find(|it| it.stamp >= torn_stamp) {
                let next = versions.iter().find(|it| it.stamp > torn_stamp).map(|it| it.before.clone());
                let next = next.map_or_else(|| Page::read(file, page), Ok)?;
                pages.insert(page, next.torn(tear.saturating_sub(page * PAGE).min(PAGE), &first_lost.before));
            }
        }
        Ok(kept.iter().map(|write| write.range.end).fold(self.disk_length.max(tear), u64::max))
    }

    /// Removes the selected versions, and returns the oldest one of each page.
    fn take_versions(&mut self, pages: &Range<u64>, selects: impl Fn(&Version) -> bool) -> Vec<(u64, Page)> {
        let mut oldest = Vec::new();
        for (&page, versions) in self.dirty.range_mut(pages.clone()) {
            for (place, version) in versions.extract_if(.., |version| selects(version)).enumerate() {
                self.bytes -= version.bytes();
                if place == 0 {
                    oldest.push((page, version.before));
                }
            }
        }
        for (page, _) in &oldest {
            if self.dirty[page].is_empty() {
                self.dirty.remove(page);
            }
        }
        oldest
    }

    /// Moves the disk's length past the selected writes, as far as they are in these pages.
    fn finish_writes(&mut self, pages: &Range<u64>, selects: impl Fn(&Write) -> bool) {
        let bytes = pages.start * PAGE..pages.end.saturating_mul(PAGE);
        self.writes.retain(|write| {
            if !selects(write) || write.range.end <= bytes.start || write.range.start >= bytes.end {
                return true;
            }
            self.disk_length = self.disk_length.max(write.range.end.min(bytes.end));
            let is_finished = write.range.end <= bytes.end;
            if is_finished {
                self.bytes -= ENTRY_BYTES;
            }
            !is_finished
        });
    }

    fn count_bytes(&mut self) {
        let versions: u64 = self.dirty.values().flatten().map(Version::bytes).sum();
        self.bytes = versions + ENTRY_BYTES * self.writes.len() as u64;
    }
}

impl Page {
    pub(super) fn new(bytes: &[u8]) -> Self {
        assert_eq!(bytes.len() as u64, PAGE);
        Self((!sparse::is_zero(bytes)).then(|| bytes.into()))
    }

    pub(super) fn read(file: &File, page: u64) -> io::Result<Self> {
        Ok(Self::new(&sparse::read(file, &(page * PAGE..(page + 1) * PAGE))?))
    }

    fn bytes(&self) -> &[u8] {
        self.0.as_deref().unwrap_or(&[0; PAGE as usize])
    }

    /// This page up to `offset`, and `rest` from there on.
    fn torn(&self, offset: u64, rest: &Self) -> Self {
        Self::new(&[&self.bytes()[..offset as usize], &rest.bytes()[offset as usize..]].concat())
    }
}

impl Version {
    fn bytes(&self) -> u64 {
        ENTRY_BYTES + if self.before.0.is_some() { PAGE } else { 0 }
    }
}

impl Cut {
    pub(super) fn bytes(&self) -> u64 {
        self.cache.bytes + self.contents.iter().map(|(_, bytes)| bytes.len() as u64).sum::<u64>()
    }
}

/// The pages that a range of bytes touches.
pub(super) fn pages_of(range: &Range<u64>) -> Range<u64> {
    range.start / PAGE..range.end.div_ceil(PAGE)
}

/// A random multiple of `unit` that splits a range.
fn boundary_in(range: &Range<u64>, unit: u64, random: &Random) -> Option<u64> {
    let boundaries = range.start / unit + 1..range.end.div_ceil(unit);
    (!boundaries.is_empty())
        .then(|| (boundaries.start + random.below(boundaries.end - boundaries.start)) * unit)
}

const VERSIONS_MAX: usize = 3;
/// Roughly what a version or a write takes apart from its data.
const ENTRY_BYTES: u64 = 128;
