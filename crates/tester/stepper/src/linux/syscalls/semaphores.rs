//! System V semaphores (`semop(2)`). The kernel's would be shared with other hosts and outlive the run.

use ovid_sorted::SortedMap;

use super::{Action, Syscall};
use crate::files::inode::{READ, WRITE};
use crate::host::ProcessIds as _;
use crate::host::tracee::Errno;
use crate::linux::kernel::arch::TIME_PADDING;
use crate::linux::kernel::ipc::VALUE_MAX;
use crate::linux::kernel::threads::Until;
use crate::shared::clock::{Layout, TICK_NS};

impl Syscall<'_> {
    pub(super) fn get_semaphores(&mut self, key: i32, count: i32, flags: i32) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let id = self.kernel.semaphores.get(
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
        id: i32,
        index: u32,
        command: i32,
        argument: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let result = self.run_semaphore_command(id, index as usize, command & !IPC_64, argument)?;
        Ok(Action::Return(result.into()))
    }

    /// Applies all operations of a `semop`, or none.
    pub(super) fn change_semaphores(
        &mut self,
        id: i32,
        address: u64,
        count: u64,
        timeout: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let was_removed = (0..self.kernel.semaphores.next_id).contains(&id);
        let missing = Errno(if was_removed { libc::EIDRM } else { libc::EINVAL });
        let caller = self.ipc_caller();
        let set = self.kernel.semaphores.sets.get_mut(&id).ok_or(missing)?;
        if !(1..=OPERATIONS_MAX).contains(&count) {
            return Err(Errno(if count == 0 { libc::EINVAL } else { libc::E2BIG }));
        }
        let bytes = self.call.tracee.read(address, 6 * count as usize)?;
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
                self.kernel.shared.charge_poll();
                return Err(Errno::AGAIN);
            } else {
                let timeout_ns =
                    (timeout != 0).then(|| Layout::Timespec.decode(self.call.tracee.read_words(timeout)?));
                let deadline_ns = timeout_ns.transpose()?.and_then(|it| self.deadline_after(it));
                return Ok(self.call.wait(Until::Change(self.kernel.progress.changes), deadline_ns));
            }
        }
        for (index, value) in changed {
            assert!((0..=VALUE_MAX).contains(&value));
            set.values[index] = value;
            set.changers[index] = self.kernel.ids.shown(self.call.process);
        }
        for &[index, amount, _] in operations.iter().filter(|[.., flags]| flags & SEM_UNDO != 0) {
            *set.undo.entry((self.kernel.ids.shown(self.call.process), index as usize)).or_default() -=
                amount;
        }
        self.kernel.progress.changes += 1;
        Ok(Action::Return(0))
    }

    fn run_semaphore_command(
        &mut self,
        id: i32,
        index: usize,
        command: i32,
        argument: u64,
    ) -> Result<i32, Errno> {
        let caller = self.ipc_caller();
        let set = self.kernel.semaphores.sets.get_mut(&id).ok_or(Errno::INVAL)?;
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
                return self.call.tracee.write(argument, &bytes).map(|()| 0);
            }
            libc::IPC_STAT => {
                // Two times and the number of semaphores follow.
                let owners = set.permissions.encode(set.key);
                let has_changed = set.changers.iter().any(|&changer| changer != 0);
                let rest =
                    [&[0, 0, 0, has_changed.into()], TIME_PADDING, &[1], TIME_PADDING, &[count as u64, 0, 0]]
                        .concat();
                return self.call.tracee.write_words(argument, &[&owners[..], &rest].concat()).map(|()| 0);
            }
            libc::IPC_SET => {
                set.permissions.set(self.call.tracee.read_words(argument)?);
                return Ok(0);
            }
            libc::IPC_RMID => {
                self.kernel.semaphores.sets.remove(&id);
                self.kernel.progress.changes += 1;
                return Ok(0);
            }
            libc::SETVAL if index < count => vec![(index, argument as i32)],
            libc::SETVAL => return Err(Errno::INVAL),
            libc::SETALL => {
                let bytes = self.call.tracee.read(argument, 2 * count)?;
                bytes.as_chunks().0.iter().map(|&it| u16::from_ne_bytes(it).into()).enumerate().collect()
            }
            other => return self.refuse(&format!("uses command {other} of semctl"), libc::EINVAL),
        };
        if values.iter().any(|(_, value)| !(0..=VALUE_MAX).contains(value)) {
            return Err(Errno(libc::ERANGE));
        }
        for (index, value) in values {
            set.values[index] = value;
            set.changers[index] = self.kernel.ids.shown(self.call.process);
            set.undo.retain(|&(_, other), _| other != index);
        }
        self.kernel.progress.changes += 1;
        Ok(0)
    }
}

const SEM_UNDO: i32 = 0x1000;
const IPC_64: i32 = 0x100;
const OPERATIONS_MAX: u64 = 500;
