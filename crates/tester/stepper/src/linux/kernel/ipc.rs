//! The System V objects of a host: semaphores and shared memory. See `sysvipc(7)`.

use std::fs::File;
use std::rc::Rc;

use libc::{IPC_CREAT, IPC_EXCL, IPC_PRIVATE};
use ovid_sorted::SortedMap;

use crate::capabilities::{IPC_OWNER, SYS_ADMIN};
use crate::errno::Errno;
use crate::files::inode::Caller;

#[derive(Clone, Copy)]
pub(crate) struct Permissions {
    /// Each is a user and a group.
    pub(crate) owner: [u32; 2],
    pub(crate) creator: [u32; 2],
    pub(crate) mode: u32,
}

impl Permissions {
    /// `wanted` may have its bits in any of the three places of a mode.
    pub(crate) fn check(self, caller: &Caller, wanted: u32) -> Result<(), Errno> {
        let user = if caller.user == self.creator[0] { caller.user } else { self.owner[0] };
        let group = if caller.is_in_group(self.creator[1]) { self.creator[1] } else { self.owner[1] };
        let missing = (wanted | wanted >> 3 | wanted >> 6) & 7 & !caller.share_of(self.mode, user, group);
        if missing == 0 || caller.may(IPC_OWNER) { Ok(()) } else { Err(Errno::ACCES) }
    }

    pub(crate) fn check_control(self, caller: &Caller) -> Result<(), Errno> {
        let is_owner = [self.owner[0], self.creator[0]].contains(&caller.user);
        if is_owner || caller.may(SYS_ADMIN) { Ok(()) } else { Err(Errno::PERM) }
    }

    /// The start of a `struct ipc64_perm`.
    pub(crate) fn encode(self, key: i32) -> [u64; 3] {
        let pairs =
            [[key as u32, self.owner[0]], [self.owner[1], self.creator[0]], [self.creator[1], self.mode]];
        pairs.map(|[low, high]| u64::from(low) | u64::from(high) << 32)
    }

    /// `IPC_SET`, with the start of that struct.
    pub(crate) fn set(&mut self, words: [u64; 3]) {
        self.owner = [(words[0] >> 32) as u32, words[1] as u32];
        self.mode = (words[2] >> 32) as u32 & 0o777;
    }
}

#[derive(Clone, Default)]
pub(crate) struct Segments {
    pub(crate) all: SortedMap<i32, Segment>,
    /// Ids are not reused.
    pub(crate) next_id: i32,
}

#[derive(Clone)]
pub(crate) struct Segment {
    /// `None` once it has been removed.
    pub(crate) key: Option<i32>,
    pub(crate) permissions: Permissions,
    pub(crate) bytes: u64,
    pub(crate) file: Rc<File>,
}

#[derive(Clone, Default)]
pub(crate) struct Semaphores {
    pub(crate) sets: SortedMap<i32, Set>,
    /// Ids are not reused.
    pub(crate) next_id: i32,
}

#[derive(Clone)]
pub(crate) struct Set {
    pub(crate) key: i32,
    pub(crate) permissions: Permissions,
    pub(crate) values: Vec<i32>,
    /// For each semaphore, the id of the process that last changed it.
    pub(crate) changers: Vec<i32>,
    /// What to add when a process exits, by process and semaphore.
    pub(crate) undo: SortedMap<(i32, usize), i32>,
}

impl Semaphores {
    pub(crate) fn undo(&mut self, process: i32) {
        for Set { values, undo, .. } in self.sets.values_mut() {
            undo.retain(|&(owner, index), amount| {
                if owner == process {
                    values[index] = (values[index] + *amount).clamp(0, VALUE_MAX);
                }
                owner != process
            });
        }
    }

    /// `permissions` are those of a new set.
    pub(crate) fn get(
        &mut self,
        caller: &Caller,
        permissions: Permissions,
        key: i32,
        count: usize,
        flags: i32,
    ) -> Result<i32, Errno> {
        match self.sets.iter().find(|(_, set)| key != IPC_PRIVATE && set.key == key) {
            Some(_) if flags & (IPC_CREAT | IPC_EXCL) == IPC_CREAT | IPC_EXCL => Err(Errno(libc::EEXIST)),
            Some((&id, set)) if count <= set.values.len() => {
                set.permissions.check(caller, flags as u32).map(|()| id)
            }
            None if key != IPC_PRIVATE && flags & IPC_CREAT == 0 => Err(Errno(libc::ENOENT)),
            None if self.sets.len() >= SETS_MAX => Err(Errno(libc::ENOSPC)),
            None if (1..=COUNT_MAX).contains(&count) => {
                assert!(!self.sets.contains_key(&self.next_id), "ids are not reused");
                let values = vec![0; count];
                self.sets.insert(
                    self.next_id,
                    Set { key, permissions, changers: values.clone(), values, undo: SortedMap::new() },
                );
                self.next_id += 1;
                Ok(self.next_id - 1)
            }
            _ => Err(Errno::INVAL),
        }
    }
}

// The defaults of Linux.
pub(crate) const VALUE_MAX: i32 = 32_767;

const COUNT_MAX: usize = 32_000;

const SETS_MAX: usize = 4096;
