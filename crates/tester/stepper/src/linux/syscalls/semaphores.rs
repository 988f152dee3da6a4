//! System V semaphores (`semop(2)`). The kernel's would be shared with other hosts and outlive the run.

use libc::{IPC_CREAT, IPC_EXCL, IPC_PRIVATE};
use ovid_sorted::SortedMap;

use super::ipc::Permissions;
use super::{Action, Call};
use crate::files::inode::{Caller, READ, WRITE};
use crate::host::ProcessIds as _;
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::linux::kernel::arch::TIME_PADDING;
use crate::linux::kernel::threads::Until;
use crate::shared::clock::{Layout, TICK_NS};

#[derive(Clone, Default)]
pub(crate) struct Semaphores {
    sets: SortedMap<i32, Set>,
    /// Ids are not reused.
    next_id: i32,
}

#[derive(Clone)]
struct Set {
    key: i32,
    permissions: Permissions,
    values: Vec<i32>,
    /// For each semaphore, the id of the process that last changed it.
    changers: Vec<i32>,
    /// What to add when a process exits, by process and semaphore.
    undo: SortedMap<(i32, usize), i32>,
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
    fn get(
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

impl Stepper {
    pub(super) fn get_semaphores(
        &mut self,
        _: &Call,
        key: i32,
        count: i32,
        flags: i32,
    ) -> Result<Action, Errno> {
        self.shared.clock.spend(TICK_NS);
        let id = self.semaphores.get(
            &self.ipc_caller(),
            self.new_permissions(flags),
            key,
            count as usize,
            flags,
        )?;
        Ok(Action::Return(id.into()))
    }

    pub(super) fn control_semaphores(
        &mut self,
        call: &Call,
        id: i32,
        index: u32,
        command: i32,
        argument: u64,
    ) -> Result<Action, Errno> {
        self.shared.clock.spend(TICK_NS);
        let result = self.run_semaphore_command(call, id, index as usize, command & !IPC_64, argument)?;
        Ok(Action::Return(result.into()))
    }

    /// Applies all operations of a `semop`, or none.
    pub(super) fn change_semaphores(
        &mut self,
        call: &Call,
        id: i32,
        address: u64,
        count: u64,
        timeout: u64,
    ) -> Result<Action, Errno> {
        self.shared.clock.spend(TICK_NS);
        let was_removed = (0..self.semaphores.next_id).contains(&id);
        let missing = Errno(if was_removed { libc::EIDRM } else { libc::EINVAL });
        let caller = self.ipc_caller();
        let set = self.semaphores.sets.get_mut(&id).ok_or(missing)?;
        if !(1..=OPERATIONS_MAX).contains(&count) {
            return Err(Errno(if count == 0 { libc::EINVAL } else { libc::E2BIG }));
        }
        let bytes = call.tracee.read(address, 6 * count as usize)?;
        let numbers: Vec<i32> = bytes.as_chunks().0.iter().map(|&it| i16::from_ne_bytes(it).into()).collect();
        let operations = numbers.as_chunks::<3>().0;
        set.permissions.check(&caller, if operations.iter().any(|it| it[1] != 0) { WRITE } else { READ })?;
        let mut changed = SortedMap::new();
        for &[index, amount, flags] in operations {
            let before = *set.values.get(index as usize).ok_or(Errno(libc::EFBIG))?;
            let value = changed.entry(index as usize).or_insert(before);
            if *value + amount > VALUE_MAX {
                return Err(Errno(libc::ERANGE));
            } else if *value + amount >= 0 && (amount != 0 || *value == 0) {
                *value += amount;
            } else if flags & libc::IPC_NOWAIT != 0 {
                self.shared.charge_poll();
                return Err(Errno::AGAIN);
            } else {
                let timeout_ns =
                    (timeout != 0).then(|| Layout::Timespec.decode(call.tracee.read_words(timeout)?));
                let deadline_ns = timeout_ns.transpose()?.and_then(|it| self.deadline_after(it));
                return Ok(call.wait(Until::Change(self.progress.changes), deadline_ns));
            }
        }
        for (index, value) in changed {
            assert!((0..=VALUE_MAX).contains(&value));
            set.values[index] = value;
            set.changers[index] = self.ids.shown(call.process);
        }
        for &[index, amount, _] in operations.iter().filter(|[.., flags]| flags & SEM_UNDO != 0) {
            *set.undo.entry((self.ids.shown(call.process), index as usize)).or_default() -= amount;
        }
        self.progress.changes += 1;
        Ok(Action::Return(0))
    }

    fn run_semaphore_command(
        &mut self,
        call: &Call,
        id: i32,
        index: usize,
        command: i32,
        argument: u64,
    ) -> Result<i32, Errno> {
        let caller = self.ipc_caller();
        let set = self.semaphores.sets.get_mut(&id).ok_or(Errno::INVAL)?;
        let count = set.values.len();
        assert_eq!(set.changers.len(), count);
        match command {
            libc::IPC_SET | libc::IPC_RMID => set.permissions.check_control(&caller)?,
            libc::SETVAL | libc::SETALL => set.permissions.check(&caller, WRITE)?,
            _ => set.permissions.check(&caller, READ)?,
        }
        let values = match command {
            libc::GETVAL => return set.values.get(index).copied().ok_or(Errno::INVAL),
            libc::GETPID => return set.changers.get(index).copied().ok_or(Errno::INVAL),
            libc::GETALL => {
                let bytes: Vec<u8> =
                    set.values.iter().flat_map(|&value| (value as u16).to_ne_bytes()).collect();
                return call.tracee.write(argument, &bytes).map(|()| 0);
            }
            libc::IPC_STAT => {
                // Two times and the number of semaphores follow.
                let owners = set.permissions.encode(set.key);
                let has_changed = set.changers.iter().any(|&changer| changer != 0);
                let rest =
                    [&[0, 0, 0, has_changed.into()], TIME_PADDING, &[1], TIME_PADDING, &[count as u64, 0, 0]]
                        .concat();
                return call.tracee.write_words(argument, &[&owners[..], &rest].concat()).map(|()| 0);
            }
            libc::IPC_SET => {
                set.permissions.set(call.tracee.read_words(argument)?);
                return Ok(0);
            }
            libc::IPC_RMID => {
                self.semaphores.sets.remove(&id);
                self.progress.changes += 1;
                return Ok(0);
            }
            libc::SETVAL if index < count => vec![(index, argument as i32)],
            libc::SETVAL => return Err(Errno::INVAL),
            libc::SETALL => {
                let bytes = call.tracee.read(argument, 2 * count)?;
                bytes.as_chunks().0.iter().map(|&it| u16::from_ne_bytes(it).into()).enumerate().collect()
            }
            other => return self.refuse(&format!("uses command {other} of semctl"), libc::EINVAL),
        };
        if values.iter().any(|(_, value)| !(0..=VALUE_MAX).contains(value)) {
            return Err(Errno(libc::ERANGE));
        }
        for (index, value) in values {
            set.values[index] = value;
            set.changers[index] = self.ids.shown(call.process);
            set.undo.retain(|&(_, other), _| other != index);
        }
        self.progress.changes += 1;
        Ok(0)
    }
}

const SEM_UNDO: i32 = 0x1000;
const IPC_64: i32 = 0x100;
// The defaults of Linux.
const VALUE_MAX: i32 = 32_767;
const COUNT_MAX: usize = 32_000;
const OPERATIONS_MAX: u64 = 500;
const SETS_MAX: usize = 4096;
