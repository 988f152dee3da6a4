//! What has reached the disk, and what a power loss takes.
//!
//! The model is ext4 with `data=ordered` and delayed allocation. Changes to metadata reach the disk in order,
//! and at any time. Dirty pages do so in any order. A sync writes the dirty pages that preceded its start,
//! and commits the journal up to the last change that its file depends on. `fdatasync` of overwritten data
//! therefore commits nothing. ext4 starts to write a file that replaces another (`auto_da_alloc`), but Linux
//! does not promise that, and neither does this model.
//!
//! **Invariant.** A power loss leaves only states that Linux could leave. Wherever memory would run out, more
//! is written back, which Linux may do at any time.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use ovid_sorted::SortedMap;

use super::inode::{Caller, Kind};
use super::journal::{self, Journal, Transaction, Undo, What};
use super::page_cache::{Page, PageCache, Write, pages_of};
use super::{FileSystem, Ino, PAGE, SECTOR_BYTES, sparse, store};
use crate::PowerLoss;
use crate::errno::Errno;
use crate::shared::random::Random;

#[derive(Clone, Default)]
pub(super) struct Disk {
    model: PowerLoss,
    journal: Journal,
    caches: SortedMap<Ino, Cached>,
    /// The sum of their [`PageCache::bytes`].
    pub(super) cached_bytes: u64,
    /// The mapped files that have a shadow, each with the program that has mapped it.
    shadowed: SortedMap<Ino, u64>,
    stamp: u64,
    /// Virtual time, which unlike the calendar never jumps.
    now_ns: u64,
    next_writeback_ns: u64,
    lone_write: Option<LoneWrite>,
    /// Whether the latest power loss may have left something that it could have taken.
    pub(super) has_spared: Option<bool>,
}

/// All that is not durable is one write within a sector of this file, and nothing has been sent since.
#[derive(Clone, Copy)]
struct LoneWrite {
    inode: Ino,
    is_syncing: bool,
}

#[derive(Clone)]
struct Cached {
    cache: PageCache,
    dirty_since_ns: u64,
    /// The last one that has written to the file.
    program: u64,
}

/// What a sync covers.
#[derive(Clone, Debug)]
pub(crate) enum Scope {
    Everything,
    /// A range of a file's bytes, with all its metadata or with only what is needed to read them.
    File {
        inode: Ino,
        range: Range<u64>,
        is_data_only: bool,
    },
}

/// A sync in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Barrier {
    /// `None` for all files.
    inode: Option<Ino>,
    pages: (u64, u64),
    stamp: u64,
    position: u64,
}

impl Disk {
    pub(super) fn committed(&self) -> u64 {
        self.journal.committed()
    }

    pub(super) fn commit(&mut self) {
        self.journal.commit_all();
    }

    pub(super) fn shadowed(&self) -> impl Iterator<Item = Ino> {
        self.shadowed.keys().copied()
    }

    pub(super) fn forget(&mut self, inode: Ino) {
        self.shadowed.remove(&inode);
        self.take_cache(inode);
    }

    fn is_in_order(&self) -> bool {
        matches!(self.model, PowerLoss::InOrder | PowerLoss::Total)
    }

    fn take_cache(&mut self, inode: Ino) -> Option<Cached> {
        let cached = self.caches.remove(&inode)?;
        self.cached_bytes -= cached.cache.bytes();
        Some(cached)
    }

    /// Changes the cache of a file, which starts clean with `length` bytes if there is none.
    fn change<T>(
        &mut self,
        inode: Ino,
        length: u64,
        program: u64,
        work: impl FnOnce(&mut PageCache) -> T,
    ) -> T {
        self.lone_write = None;
        let is_in_order = self.is_in_order();
        let clean = || Cached { cache: PageCache::new(length, is_in_order), dirty_since_ns: 0, program };
        let cached = self.caches.entry(inode).or_insert_with(clean);
        if cached.cache.bytes() == 0 {
            cached.dirty_since_ns = self.now_ns;
        }
        cached.program = program;
        self.update(inode, work).expect("the cache exists")
    }

    /// Changes the cache of a file if it has one.
    fn update<T>(&mut self, inode: Ino, work: impl FnOnce(&mut PageCache) -> T) -> Option<T> {
        let cache = &mut self.caches.get_mut(&inode)?.cache;
        self.cached_bytes -= cache.bytes();
        let result = work(cache);
        self.cached_bytes += cache.bytes();
        if cache.is_empty() {
            self.take_cache(inode);
        }
        Some(result)
    }

    fn next_write(&mut self, range: Range<u64>) -> Write {
        self.stamp += 1;
        Write { stamp: self.stamp, range, position: self.journal.end() }
    }
}

impl FileSystem {
    /// Changes made under another model become durable.
    pub(crate) fn set_power_loss(&mut self, model: PowerLoss) {
        if self.disk.model != model {
            self.assume_durable();
            self.disk.model = model;
        }
    }

    /// Does what the kernel's threads have done by this time.
    pub(crate) fn advance_to(&mut self, now_ns: u64) {
        self.disk.now_ns = self.disk.now_ns.max(now_ns);
        if self.disk.model != PowerLoss::Ext4 {
            return;
        }
        if self.disk.journal.oldest_ns().is_some_and(|at_ns| at_ns + COMMIT_INTERVAL_NS <= now_ns) {
            self.disk.commit();
        }
        if now_ns >= self.disk.next_writeback_ns {
            self.disk.next_writeback_ns = now_ns + WRITEBACK_INTERVAL_NS;
            self.find_mapped_writes(&Scope::Everything);
            let expired = self.disk.caches.iter().filter(|(_, it)| it.dirty_since_ns + EXPIRY_NS <= now_ns);
            for inode in expired.map(|(&inode, _)| inode).collect::<Vec<_>>() {
                self.sync_now(&Scope::File { inode, range: WHOLE, is_data_only: true });
            }
        }
    }

    pub(crate) fn sync_now(&mut self, scope: &Scope) {
        let barrier = self.begin_sync(scope);
        self.end_sync(barrier);
    }

    pub(crate) fn begin_sync(&mut self, scope: &Scope) -> Barrier {
        self.find_mapped_writes(scope);
        self.disk.stamp += 1;
        let (stamp, end) = (self.disk.stamp, self.disk.journal.end());
        let &Scope::File { inode, ref range, is_data_only } = scope else {
            for cached in self.disk.caches.values_mut() {
                cached.cache.begin_sync(stamp, &(0..0));
            }
            return Barrier { inode: None, pages: (0, u64::MAX), stamp, position: end };
        };
        if let Some(lone) = self.disk.lone_write.as_mut().filter(|it| it.inode == inode && *range == WHOLE) {
            lone.is_syncing = true;
        }
        let pages = pages_of(range);
        let allocates = self.disk.update(inode, |cache| cache.begin_sync(stamp, &pages)) == Some(true);
        let file = self.inode(inode);
        let position = if file.is_in_memory {
            0
        } else if allocates || file.kind == Kind::Folder || self.disk.is_in_order() {
            end
        } else if is_data_only {
            file.data_sync_position
        } else {
            file.sync_position
        };
        Barrier { inode: Some(inode), pages: (pages.start, pages.end), stamp, position }
    }

    pub(crate) fn end_sync(&mut self, barrier: Barrier) {
        // If a length has changed during the sync, undoing that would make the synced writes dirty again.
        let resized =
            barrier.inode.map_or(u64::MAX, |it| self.inodes.get(&it).map_or(0, |it| it.data_sync_position));
        self.disk.journal.commit(barrier.position.max(resized));
        let all = || self.disk.caches.keys().copied().collect();
        for inode in barrier.inode.map_or_else(all, |inode| vec![inode]) {
            let (pages, is_mapped) =
                (barrier.pages.0..barrier.pages.1, self.disk.shadowed.contains_key(&inode));
            self.disk.update(inode, |cache| {
                cache.end_sync(barrier.stamp, &pages);
                // After a failed sync, the program may have stored the same bytes again, which nothing shows.
                if is_mapped {
                    cache.forget_failures(&pages);
                }
            });
        }
    }

    /// Lets a sync of one file fail if it has anything to write, and returns whether it had.
    pub(crate) fn fail_sync(&mut self, scope: &Scope) -> bool {
        let Scope::File { inode, range, .. } = scope else { return false };
        self.find_mapped_writes(scope);
        self.disk.update(*inode, |cache| cache.fail_sync(&pages_of(range))) == Some(true)
    }

    pub(super) fn unsynced(&self) -> impl Iterator<Item = Ino> {
        let dirty = self.disk.caches.iter().filter(|(_, it)| it.cache.bytes() > 0);
        dirty.map(|(&inode, _)| inode).filter(|&inode| !self.is_deleted(inode))
    }

    /// Takes the files as they are for the contents of the disk.
    pub(super) fn assume_durable(&mut self) {
        self.disk.commit();
        self.disk.caches.clear();
        self.disk.cached_bytes = 0;
    }

    /// Undoes some or all of the changes that are not durable, and describes them. If several hosts share the
    /// files, the changes of the programs that still run stay, and so does all that a running container has
    /// mounted: it may have read those changes.
    pub(super) fn lose_power(&mut self, random: &Random, takes_all: bool) -> io::Result<Vec<String>> {
        // Losing it would be the same as a crash just before the write, which needs no power loss.
        if self.disk.model == PowerLoss::InOrder && self.disk.lone_write.is_some_and(|it| it.is_syncing) {
            self.assume_durable();
        }
        let is_total = takes_all || self.disk.model == PowerLoss::Total;
        let (exposed, orphans) =
            (self.storages_without(|tree| self.orphans.is_in_use(tree)), self.orphans.clone());
        let stays = |program: u64, storage: Option<Ino>| {
            orphans.is_running(program) || storage.is_some_and(|it| !exposed.contains(&it))
        };
        let journal = &mut self.disk.journal;
        journal.commit(journal.end_of(|it| stays(it.program, it.storage)));
        let position = match random.below(4) {
            _ if is_total => journal.committed(),
            0 => journal.end(),
            1 => journal.committed() + random.below(journal.end() - journal.committed() + 1),
            _ => journal.committed(),
        };
        let mut has_spared = position > journal.committed();
        journal.commit(position);
        let lost = journal.abort();
        let descriptions: Vec<_> = lost.iter().map(|transaction| transaction.what.to_string()).collect();
        for undo in lost.into_iter().flat_map(|transaction| transaction.undo).rev() {
            self.undo(undo)?;
        }
        let mut losses = Vec::new();
        let stopped =
            self.disk.caches.iter().filter(|&(&inode, it)| !stays(it.program, self.inode(inode).storage));
        for inode in stopped.map(|(&inode, _)| inode).collect::<Vec<_>>() {
            let cached = self.disk.take_cache(inode).expect("it has just been listed");
            if self.is_deleted(inode) {
                continue;
            }
            let file = self.open_own(inode)?;
            let length = file.metadata()?.len();
            let takes_all = is_total || random.one_in(2);
            has_spared |= !takes_all && cached.cache.bytes() > 0;
            let bytes = cached.cache.lose_power(&file, position, takes_all, random)?;
            self.release_pages(inode, file.metadata()?.len().div_ceil(PAGE)..length.div_ceil(PAGE));
            if bytes > 0 {
                let unit = if bytes == 1 { "byte" } else { "bytes" };
                losses.push(format!("{bytes} {unit} of {}", self.shown_path(inode).display()));
            }
        }
        losses.extend(descriptions);
        self.disk.has_spared = (self.disk.model != PowerLoss::Harmless).then_some(has_spared);
        Ok(losses)
    }

    /// Call this when a program sends something.
    pub(crate) fn note_message(&mut self) {
        self.disk.lone_write = None;
    }

    /// Whether a power loss can take changes to a file.
    pub(super) fn is_volatile(&self, inode: Ino) -> bool {
        self.disk.model != PowerLoss::Harmless && !self.inode(inode).is_in_memory
    }

    /// Adds a change that has just been made to these inodes to the journal.
    pub(super) fn record(&mut self, caller: &Caller, inodes: &[Ino], what: What, undo: Vec<Undo>) {
        if !self.is_volatile(inodes[0]) {
            return;
        }
        self.disk.lone_write = None;
        if self.disk.is_in_order() {
            self.disk.commit();
            if !matches!(what, What::Rename(..)) || self.kind(inodes[0]) != Kind::Regular {
                return;
            }
        }
        let is_needed_for_data = match what {
            // `fdatasync` does not wait for a further hard link.
            What::Creation(_) => self.inode(inodes[0]).names.len() == 1,
            What::Length(_) => true,
            _ => false,
        };
        let (program, storage) = (caller.program, self.inode(inodes[0]).storage);
        self.disk.journal.push(Transaction { what, undo, at_ns: self.disk.now_ns, program, storage });
        let position = self.disk.journal.end();
        for &inode in inodes {
            self.inode_mut(inode).sync_position = position;
        }
        if is_needed_for_data {
            self.inode_mut(inodes[0]).data_sync_position = position;
        }
    }

    /// Call this before a range of a file with `length` bytes changes.
    pub(super) fn record_write(
        &mut self,
        caller: &Caller,
        inode: Ino,
        range: Range<u64>,
        length: u64,
    ) -> io::Result<()> {
        if !self.is_volatile(inode) {
            return Ok(());
        }
        // The new modification time is a change to metadata, which only `fsync` waits for.
        self.inode_mut(inode).sync_position = self.disk.journal.end();
        self.compare_with_shadow(inode, &range)?;
        if self.disk.cached_bytes > CACHED_BYTES_MAX {
            self.sync_now(&Scope::Everything);
        }
        let is_lone = self.disk.caches.is_empty()
            && self.disk.journal.committed() == self.disk.journal.end()
            && range.start / SECTOR_BYTES == range.end.saturating_sub(1) / SECTOR_BYTES;
        let write = self.disk.next_write(range.clone());
        let (path, written) = (self.store.path(inode), &self.inodes[&inode].written);
        let mut file = None;
        let mut read = |page: u64| match &file {
            _ if page * PAGE >= length => Ok(Page::default()),
            Some(file) => Page::read(file, page),
            None => Page::read(file.insert(File::open(&path).inspect(sparse::disable_readahead)?), page),
        };
        self.disk.change(inode, length, caller.program, |cache| {
            cache.add_write(&write, length);
            // The start of a huge write has reached the disk when the call returns.
            for page in pages_of(&(range.start.max(range.end.saturating_sub(CACHED_BYTES_MAX))..range.end)) {
                let needs_space = !written.contains(page) || range.end.min((page + 1) * PAGE) > length;
                cache.soil(page, &write, needs_space, || read(page))?;
            }
            io::Result::Ok(())
        })?;
        self.disk.lone_write = is_lone.then_some(LoneWrite { inode, is_syncing: false });
        Ok(())
    }

    /// The same for a range that becomes a hole, which a comparison with the shadow would skip.
    pub(super) fn record_hole(
        &mut self,
        caller: &Caller,
        inode: Ino,
        range: Range<u64>,
        length: u64,
    ) -> io::Result<()> {
        self.record_write(caller, inode, range.clone(), length)?;
        if self.disk.shadowed.contains_key(&inode) {
            let shadow = File::options().write(true).open(self.store.shadow_path(inode))?;
            for piece in sparse::pieces(&shadow, range) {
                shadow.write_all_at(&vec![0; (piece.end - piece.start) as usize], piece.start)?;
            }
        }
        Ok(())
    }

    /// Call this before the length of a file changes by other means than a write.
    pub(super) fn record_length(
        &mut self,
        caller: &Caller,
        inode: Ino,
        file: &File,
        new_length: u64,
    ) -> io::Result<()> {
        if !self.is_volatile(inode) {
            return Ok(());
        }
        let length = file.metadata()?.len();
        let range = length.min(new_length) / PAGE * PAGE..length;
        if self.disk.shadowed.contains_key(&inode) {
            self.compare_with_shadow(inode, &range)?;
            File::options()
                .write(true)
                .open(self.store.shadow_path(inode))?
                .set_len(length.min(new_length))?;
        }
        let (mut contents, mut bytes) = (Vec::new(), 0);
        for piece in sparse::pieces(file, range) {
            let data = sparse::read(file, &piece)?;
            for (offset, page) in (piece.start..).step_by(PAGE as usize).zip(data.chunks(PAGE as usize)) {
                if !sparse::is_zero(page) {
                    bytes += page.len() as u64;
                    contents.push((offset, page.to_vec()));
                }
            }
            // The journal commits such a transaction at once.
            if bytes > journal::BYTES_MAX {
                break;
            }
        }
        let cut = self.disk.change(inode, length, caller.program, |it| it.cut(length, new_length, contents));
        let (allocated, written) = (self.inode(inode).allocated.clone(), self.inode(inode).written.clone());
        let undo = Undo::Length { inode, cut: Box::new(cut), allocated, written };
        self.record(caller, &[inode], What::Length(self.shown_path(inode)), vec![undo]);
        Ok(())
    }

    /// Call this before a file gets a shared, writable mapping. Changes through it need no system call, so
    /// they are found by comparing the file with a *shadow*, which is a sparse copy in the store.
    pub(crate) fn note_mapping(&mut self, caller: &Caller, inode: Ino) -> Result<(), Errno> {
        if self.kind(inode) != Kind::Regular {
            // The kernel will refuse the mapping.
            return Ok(());
        }
        let path = self.own_path(inode)?;
        self.mapped.insert(inode);
        self.inode_mut(inode).version += 1;
        if self.is_volatile(inode) && self.disk.shadowed.insert(inode, caller.program).is_none() {
            self.or_trouble(store::copy_file(&path, &self.store.shadow_path(inode)))?;
        }
        Ok(())
    }

    /// Call this when a program has ended, and with it its mappings.
    pub(super) fn drop_shadows(&mut self, program: u64) {
        let own = self.disk.shadowed.iter().filter(|&(_, &owner)| owner == program);
        for inode in own.map(|(&inode, _)| inode).collect::<Vec<_>>() {
            self.find_mapped_writes(&Scope::File { inode, range: WHOLE, is_data_only: true });
            self.disk.shadowed.remove(&inode);
            let _ = self.or_trouble(fs::remove_file(self.store.shadow_path(inode)));
        }
    }

    fn find_mapped_writes(&mut self, scope: &Scope) {
        let result = if let Scope::File { inode, range, .. } = scope {
            self.compare_with_shadow(*inode, range)
        } else {
            let all: Vec<_> = self.disk.shadowed().collect();
            all.into_iter().try_for_each(|inode| self.compare_with_shadow(inode, &WHOLE))
        };
        let _ = self.or_trouble(result);
    }

    /// Marks the pages of a range as dirty that differ from the file's shadow, and updates the shadow.
    fn compare_with_shadow(&mut self, inode: Ino, range: &Range<u64>) -> io::Result<()> {
        let Some(&program) = self.disk.shadowed.get(&inode) else { return Ok(()) };
        let file = File::open(self.readable_path(inode)?)?;
        let shadow = File::options().read(true).write(true).open(self.store.shadow_path(inode))?;
        let length = file.metadata()?.len();
        let write = self.disk.next_write(0..0);
        for piece in sparse::pieces(&file, range.start / PAGE * PAGE..range.end.min(length)) {
            let pages = pages_of(&piece);
            let bytes = pages.start * PAGE..pages.end * PAGE;
            let (new, old) = (sparse::read(&file, &bytes)?, sparse::read(&shadow, &bytes)?);
            for (page, (new, old)) in pages.zip(new.chunks(PAGE as usize).zip(old.chunks(PAGE as usize))) {
                if new == old {
                    continue;
                }
                shadow.write_all_at(new, page * PAGE)?;
                let needs_space = !self.inode(inode).written.contains(page);
                self.inode_mut(inode).written.insert(page..page + 1);
                if self.disk.cached_bytes > 2 * CACHED_BYTES_MAX {
                    continue;
                }
                self.disk.change(inode, length, program, |cache| {
                    // The shadow lacks the page's last ordinary write, and its state before that is known.
                    if cache.is_dirty(page) {
                        return Ok(());
                    }
                    cache.soil(page, &write, needs_space, || Ok(Page::new(old)))
                })?;
            }
        }
        Ok(())
    }

    fn undo(&mut self, undo: Undo) -> io::Result<()> {
        match undo {
            Undo::Entry { folder, name, inode } => {
                self.set_entry(folder, &name, inode);
            }
            Undo::Attributes(inode, attributes) => self.inode_mut(inode).attributes = *attributes,
            Undo::Length { inode, cut, allocated, written } => {
                let file = self.open_own(inode)?;
                self.disk.change(inode, 0, 0, |cache| cache.undo_cut(&file, *cut))?;
                self.inode_mut(inode).allocated = allocated;
                self.inode_mut(inode).written = written;
                self.charge(inode);
            }
        }
        Ok(())
    }
}

pub(crate) const WHOLE: Range<u64> = 0..u64::MAX;
/// The defaults of ext4's `commit`, `vm.dirty_writeback_centisecs` and `vm.dirty_expire_centisecs`.
const COMMIT_INTERVAL_NS: u64 = 5_000_000_000;
const WRITEBACK_INTERVAL_NS: u64 = 5_000_000_000;
const EXPIRY_NS: u64 = 30_000_000_000;
const CACHED_BYTES_MAX: u64 = 64 << 20;
