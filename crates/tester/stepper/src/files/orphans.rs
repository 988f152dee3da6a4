//! Frees the files that have no name any more.
//!
//! Such a file lives on while a process has it open or mapped, or while a power loss can undo its deletion.
//! The kernel has the descriptors, so instead of counting references, the table looks through /proc whenever
//! enough orphans have collected.

use std::fs;
use std::path::PathBuf;

use ovid_sorted::{SortedMap, SortedSet};

use super::inode::{Content, Kind};
use super::tree::Tree;
use super::{FileSystem, Ino};
use crate::maps;

#[derive(Clone, Default)]
pub(super) struct Orphans {
    inodes: SortedSet<Ino>,
    /// How many have stayed at the last sweep, and the space of those that have come since.
    survivors: usize,
    new_pages: u64,
    /// The tree of each running program, and the real ids of its processes.
    processes: SortedMap<u64, (u32, Vec<i32>)>,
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

    pub(super) fn is_in_use(&self, tree: u32) -> bool {
        self.processes.values().any(|(other, _)| *other == tree)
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
        self.orphans.processes.insert(program, (self.viewer, real_ids));
    }

    /// Call this when all processes of a program are gone.
    pub(crate) fn detach(&mut self, program: u64) {
        self.orphans.processes.remove(&program);
        self.drop_shadows(program);
        self.notify_closed();
        if !self.orphans.is_in_use(self.viewer) {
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
        self.processes().flat_map(move |(tree, id)| {
            fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten().filter_map(move |entry| {
                let link = entry.ok()?.path();
                Some((self.inode_in(tree, &fs::read_link(&link).ok()?)?, link))
            })
        })
    }

    /// The real id of each, after its tree.
    fn processes(&self) -> impl Iterator<Item = (u32, i32)> {
        self.orphans.processes.values().flat_map(|(tree, ids)| ids.iter().map(move |&id| (*tree, id)))
    }

    fn used_inodes(&self) -> SortedSet<Ino> {
        let mut used: SortedSet<Ino> = self.descriptors().map(|(inode, _)| inode).collect();
        for (tree, id) in self.processes() {
            let mapped = maps::of(id).into_iter().map(|it| it.path).filter(|path| path.is_absolute());
            let paths = mapped.chain(fs::read_link(format!("/proc/{id}/cwd")));
            used.extend(paths.filter_map(|real| self.inode_in(tree, &real)));
        }
        // Another container can delete a file that is mounted, or is covered by a mount.
        used.extend(self.trees.values().flat_map(Tree::all_mounts).flat_map(|it| [it.point, it.top]));
        // The path of a deleted file leads through its former folders.
        let mut unvisited: Vec<Ino> = used.iter().copied().collect();
        while let Some(inode) = unvisited.pop() {
            let folder = self.inodes.get(&inode).and_then(|it| it.place.as_ref()).map(|place| place.0);
            unvisited.extend(folder.filter(|&folder| used.insert(folder)));
        }
        used
    }

    pub(super) fn free(&mut self, number: Ino) {
        let inode = self.inodes.remove(&number).expect("an orphan is in the table");
        assert!(inode.names.is_empty() && inode.entries.all().next().is_none());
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
