//! One program's use of its host's [`Files`]: the users of its processes, and the faults of the disk.

use std::ops::{Range, RangeBounds};
use std::os::fd::RawFd;

use ovid_sorted::{SortedMap, SortedSet};

use super::lent_files::Role;
use crate::DiskUse;
use crate::capabilities::{ALL, DAC_OVERRIDE};
use crate::files::inode::Caller;
use crate::files::{Files, Ino};
use crate::shared::random::Random;

#[derive(Clone)]
pub(crate) struct Storage {
    pub(crate) files: Files,
    /// The number by which the files know the program.
    pub(crate) program: u64,
    /// By process id.
    users: SortedMap<i32, User>,
    pub(crate) is_full: bool,
    pub(crate) are_syncs_failing: bool,
    pub(crate) activity: Activity,
    /// The usual duration of a sync.
    sync_ns: u64,
    /// The open files that have yet to be told of a failed sync, each as its processes and descriptors.
    untold: Vec<SortedSet<(i32, RawFd)>>,
    /// How many of the superseded files have been dealt with.
    superseded: usize,
    /// Whether descriptors have closed since the watchers of files were last told.
    has_closed: bool,
    /// Of the real files outside the store that have been opened, by device and inode.
    pub(super) roles: SortedMap<[u64; 2], Role>,
}

/// What the program has done in this step. [`Step`](crate::Step) describes the fields.
#[derive(Clone, Default)]
pub(crate) struct Activity {
    pub(crate) disk_use: Option<DiskUse>,
    pub(crate) is_replacing_file: bool,
    pub(crate) has_failed_sync: bool,
}

/// What a call does with a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileUse {
    Read,
    Change,
    SharedMapping,
    Lock,
}

#[derive(Clone)]
struct User {
    caller: Caller,
    /// Whether the ids must be read from the kernel again.
    is_stale: bool,
    /// Whether the process or an ancestor has changed them, after which `execve` can change them too.
    has_changed: bool,
}

impl Storage {
    pub(crate) fn new(files: Files, random: &Random) -> Self {
        let program = files.table().attach();
        let superseded = files.table().superseded().len();
        Self {
            files,
            program,
            users: SortedMap::new(),
            is_full: false,
            are_syncs_failing: false,
            activity: Activity::default(),
            sync_ns: random.spread(SYNC_NS),
            untold: Vec::new(),
            superseded,
            has_closed: false,
            roles: SortedMap::new(),
        }
    }

    pub(crate) fn duplicate(&self, files: Files) -> Self {
        Self { files, ..self.clone() }
    }

    /// Call this when all processes are gone, unless the files go too.
    pub(crate) fn detach(&self) {
        self.files.table().detach(self.program);
    }

    pub(crate) fn set_processes(&self, real_ids: Vec<i32>) {
        self.files.table().set_processes(self.program, real_ids);
    }

    pub(crate) fn reseed(&mut self, random: &Random) {
        self.sync_ns = random.spread(SYNC_NS);
    }

    /// How long the next sync takes.
    pub(crate) fn sync_duration_ns(&self, random: &Random) -> u64 {
        let factor = if random.one_in(32) { SLOW_SYNC_FACTOR } else { 2 };
        random.spread(self.sync_ns / 2..self.sync_ns * factor)
    }

    pub(crate) fn add_process(&mut self, id: i32, parent: Option<i32>) {
        let first = || User {
            caller: Caller { program: self.program, ..Caller::operator(0) },
            is_stale: true,
            has_changed: false,
        };
        let user = parent.map_or_else(first, |parent| self.users[&parent].clone());
        let previous = self.users.insert(id, user);
        assert!(previous.is_none(), "process ids are not reused");
    }

    pub(super) fn remove_process(&mut self, id: i32) {
        self.users.remove(&id);
    }

    /// `status` reads the process's file of that name in /proc.
    pub(crate) fn caller(&mut self, id: i32, now_ns: i128, status: impl FnOnce() -> String) -> Caller {
        let user = self.user(id);
        if user.is_stale {
            user.is_stale = false;
            read_credentials(&status(), &mut user.caller);
        }
        Caller { now_ns, ..user.caller.clone() }
    }

    pub(crate) fn set_umask(&mut self, id: i32, umask: u32) {
        self.user(id).caller.umask = umask & 0o777;
    }

    /// Call this before a call that may change the user, the groups or the capabilities of a process.
    pub(crate) fn note_new_credentials(&mut self, id: i32) {
        let user = self.user(id);
        user.is_stale = true;
        user.has_changed = true;
    }

    /// Whether a process may have other credentials than the stepper.
    pub(super) fn has_other_credentials(&self, id: i32) -> bool {
        self.users[&id].has_changed
    }

    pub(super) fn note_execution(&mut self, id: i32) {
        let user = self.user(id);
        user.is_stale |= user.has_changed;
    }

    /// Linux reports a failed sync once to each open file of that moment, whichever descriptor asks.
    pub(crate) fn add_untold(&mut self, descriptors: SortedSet<(i32, RawFd)>) {
        self.untold.retain(|other| other.intersection(&descriptors).next().is_none());
        self.untold.push(descriptors);
    }

    /// Whether a sync through this descriptor must report an earlier failure.
    pub(crate) fn tell(&mut self, id: i32, number: RawFd) -> bool {
        self.untold.extract_if(.., |descriptors| descriptors.contains(&(id, number))).count() > 0
    }

    pub(super) fn note_closing(&mut self, id: i32, numbers: &impl RangeBounds<u32>) {
        self.has_closed = true;
        self.untold.retain_mut(|descriptors| {
            descriptors.retain(|&(owner, number)| owner != id || !numbers.contains(&(number as u32)));
            !descriptors.is_empty()
        });
    }

    /// Whether [`Self::report_closes`] may have something to do.
    pub(crate) fn has_closes_to_report(&self) -> bool {
        self.has_closed && self.files.table().has_watchers()
    }

    /// Call this once the kernel has closed those descriptors.
    pub(crate) fn report_closes(&mut self) {
        self.has_closed = false;
        self.files.table().notify_closed();
    }

    /// The files that have been copied for writing since the last call, while they may have been open.
    pub(super) fn take_superseded(&mut self) -> Vec<Ino> {
        let new = self.files.table().superseded()[self.superseded..].to_vec();
        self.superseded += new.len();
        new
    }

    fn user(&mut self, id: i32) -> &mut User {
        self.users.get_mut(&id).expect("every process has a user")
    }
}

/// The last of the four ids in a line is the one for files.
fn read_credentials(status: &str, caller: &mut Caller) {
    for (name, value) in status.lines().filter_map(|line| line.split_once(':')) {
        let mut ids = value.split_whitespace().filter_map(|word| word.parse::<u32>().ok());
        match name {
            "Uid" => caller.user = ids.next_back().unwrap_or(caller.user),
            "Gid" => caller.group = ids.next_back().unwrap_or(caller.group),
            "Groups" => caller.other_groups = ids.collect(),
            "CapEff" => {
                // Root has the same run whichever capabilities its own container has.
                let is_root = u64::from_str_radix(value.trim(), 16).is_ok_and(|it| it & DAC_OVERRIDE != 0);
                caller.capabilities = if is_root { ALL } else { 0 };
            }
            _ => {}
        }
    }
}

const SYNC_NS: Range<u64> = 100_000..2_000_000;
const SLOW_SYNC_FACTOR: u64 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn storage() -> Storage {
        Storage::new(Files::new(&std::env::temp_dir()).unwrap(), &Random::new(0))
    }

    #[test]
    fn a_child_inherits_the_user_and_the_umask() {
        let mut storage = storage();
        storage.add_process(2, None);
        storage.caller(2, 0, || "Uid:\t0\t0\t0\t7\nGroups:\t4 5 \nCapEff:\t0000000000000000\n".to_owned());
        storage.set_umask(2, 0o77);
        storage.add_process(3, Some(2));
        storage.note_execution(3);
        let caller = storage.caller(3, 0, || unreachable!());
        assert_eq!((caller.user, &*caller.other_groups, caller.umask), (7, &[4, 5][..], 0o77));
        assert_eq!(caller.capabilities, 0);
    }

    #[test]
    fn each_open_file_is_told_of_a_failed_sync_once() {
        let mut storage = storage();
        storage.add_untold([(2, 3), (2, 4)].into());
        storage.add_untold([(2, 5)].into());
        storage.note_closing(2, &(5..=5));
        assert_eq!([4, 3, 5].map(|number| storage.tell(2, number)), [true, false, false]);
    }
}
