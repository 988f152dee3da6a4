//! Frees the files that have no name any more.
//!
//! Such a file lives on while a process has it open or mapped, or while a power loss can undo its deletion.
//! The kernel has the descriptors, so instead of counting references, the table looks through /proc whenever
//! enough orphans have collected.

use std::fs;
use std::path::PathBuf;

use ovid_sorted::{SortedMap, SortedSet};

use super::inode::{Content, Kind};
use super::{FileSystem, Ino};
use crate::maps;

#[derive(Clone, Default)]
pub(super) struct Orphans {
    inodes: SortedSet<Ino>,
    /// How many have stayed at the last sweep, and the space of those that have come since.
    survivors: usize,
    new_pages: u64,
    /// The real ids of the processes of each running program.
    processes: SortedMap<u64, Vec<i32>>,
    programs_started: u64,
}

impl Orphans {
    pub(super) fn insert(&mut self, inode: Ino, pages: u64) {
        self.inodes.insert(inode);
        self.new_pages += pages;
    }

    pub(super) fn remove(&mut self, inode: Ino) {
        self.inodes.remove(&inode);
    }

    pub(super) fn is_running(&self, program: u64) -> bool {
        self.processes.contains_key(&program)
    }
}

impl FileSystem {
    /// Returns the number of a new program, which is not 0.
    pub(crate) fn attach(&mut self) -> u64 {
        self.orphans.programs_started += 1;
        self.set_processes(self.orphans.programs_started, Vec::new());
        self.orphans.programs_started
    }

    /// Call this whenever a program's processes have changed.
    pub(crate) fn set_processes(&mut self, program: u64, real_ids: Vec<i32>) {
        self.orphans.processes.insert(program, real_ids);
    }

    /// Call this when all processes of a program are gone.
    pub(crate) fn detach(&mut self, program: u64) {
        self.orphans.processes.remove(&program);
        self.drop_shadows(program);
        self.notify_closed();
        if self.orphans.processes.is_empty() {
            self.empty_memory_mounts();
        }
        self.free_orphans();
    }

    pub(crate) fn free_orphans_if_many(&mut self) {
        let Orphans { inodes, survivors, new_pages, .. } = &self.orphans;
        if inodes.len() > 2 * survivors + SWEEP_INODES || *new_pages > SWEEP_PAGES {
            self.free_orphans();
        }
    }

    pub(super) fn free_orphans(&mut self) {
        let is_final = |inode: &Ino| self.inode(*inode).sync_position <= self.disk.committed();
        let mut unused: SortedSet<Ino> = self.orphans.inodes.iter().copied().filter(is_final).collect();
        if !unused.is_empty() {
            let used = self.used_inodes();
            unused.retain(|inode| !used.contains(inode));
        }
        for inode in unused {
            self.free(inode);
        }
        self.orphans.survivors = self.orphans.inodes.len();
        self.orphans.new_pages = 0;
    }

    /// The descriptors of the host's files in all programs, each as its link in /proc.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = (Ino, PathBuf)> {
        let entries = self.process_folders().flat_map(|folder| fs::read_dir(folder.join("fd"))).flatten();
        entries.filter_map(|entry| {
            let link = entry.ok()?.path();
            Some((self.inode_of(&fs::read_link(&link).ok()?)?, link))
        })
    }

    fn process_folders(&self) -> impl Iterator<Item = PathBuf> {
        self.orphans.processes.values().flatten().map(|id| PathBuf::from(format!("/proc/{id}")))
    }

    fn used_inodes(&self) -> SortedSet<Ino> {
        let mut used: SortedSet<Ino> = self.descriptors().map(|(inode, _)| inode).collect();
        for folder in self.process_folders() {
            used.extend(fs::read_link(folder.join("cwd")).ok().and_then(|real| self.inode_of(&real)));
        }
        let mappings = self.orphans.processes.values().flatten().flat_map(|&id| maps::of(id));
        used.extend(mappings.filter(|it| it.path.is_absolute()).filter_map(|it| self.inode_of(&it.path)));
        // The path of a deleted file leads through its former folders.
        let mut unvisited: Vec<Ino> = used.iter().copied().collect();
        while let Some(inode) = unvisited.pop() {
            if used.insert(self.parent(inode)) {
                unvisited.push(self.parent(inode));
            }
        }
        used
    }

    pub(super) fn free(&mut self, number: Ino) {
        let inode = self.inodes.remove(&number).expect("an orphan is in the table");
        assert!(inode.names.is_empty() && inode.entries.starting_at(0).next().is_none());
        self.orphans.remove(number);
        self.used_pages -= inode.charged_pages;
        self.disk.forget(number);
        self.watches.forget(number);
        if self.mapped.remove(&number) {
            // Only a file that a power loss can affect has a shadow.
            let _ = fs::remove_file(self.store.shadow_path(number));
        }
        if matches!(inode.content, Content::Own) {
            let path = self.store.path(number);
            let removed =
                if inode.kind == Kind::Folder { fs::remove_dir(path) } else { fs::remove_file(path) };
            let _ = self.or_trouble(removed);
        }
    }
}

const SWEEP_INODES: usize = 256;
const SWEEP_PAGES: u64 = 2048;
