//! The calls that read and change the [`credentials`] of a container's thread. Outside a container,
//! the kernel has them, and a thread does not stop to read its ids.

use super::{Action, Call, Syscall};
use crate::capabilities::SETGID;
use crate::files::inode::Caller;
use crate::host::tracee::Errno;
use crate::linux::kernel::credentials::{self, Credentials, IdChange, IdSet};

#[derive(Clone, Copy)]
pub(super) enum IdKind {
    User,
    Group,
}

impl Syscall<'_> {
    /// The caller with its effective ids in place of those for files.
    pub(super) fn effective_caller(&self) -> Caller {
        let mut caller = self.kernel.interceptor.caller.clone();
        if let Some(own) = &self.kernel.task().credentials {
            (caller.user, caller.group) = (own.user.effective, own.group.effective);
        }
        caller
    }

    pub(super) fn show_real_id(&self, kind: IdKind) -> Action {
        self.kernel.shared.charge_file_call();
        Action::Return(self.own_ids(kind).real.into())
    }

    pub(super) fn show_effective_id(&self, kind: IdKind) -> Action {
        self.kernel.shared.charge_file_call();
        Action::Return(self.own_ids(kind).effective.into())
    }

    /// Stores the real, the effective and the saved id.
    pub(super) fn show_ids(&self, kind: IdKind, addresses: [u64; 3]) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        for (address, id) in addresses.into_iter().zip(self.own_ids(kind).three()) {
            write_numbers(self.call, address, &[id])?;
        }
        Ok(Action::Return(0))
    }

    pub(super) fn show_groups(&self, capacity: i32, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let groups = &self.kernel.task().credentials().other_groups;
        match capacity {
            0 => {}
            _ if capacity < groups.len() as i32 => return Err(Errno::INVAL),
            _ => write_numbers(self.call, address, groups)?,
        }
        Ok(Action::Return(groups.len() as i64))
    }

    pub(super) fn set_umask(&mut self, mask: u32) -> Action {
        self.kernel.shared.charge_file_call();
        self.kernel.storage.set_umask(self.kernel.task().process, mask);
        Action::Pass
    }

    pub(super) fn change_ids(&mut self, kind: IdKind, change: IdChange) -> Result<Action, Errno> {
        let Some(mut new) = self.begin_credentials() else { return Ok(Action::Pass) };
        let result = if let IdChange::ForFiles(_) = change { self.own_ids(kind).for_files } else { 0 };
        match kind {
            IdKind::User => new.change_user(change)?,
            IdKind::Group => new.change_group(change)?,
        }
        self.kernel.commit_credentials(new);
        Ok(Action::Return(result.into()))
    }

    pub(super) fn change_groups(&mut self, count: u32, address: u64) -> Result<Action, Errno> {
        let Some(mut new) = self.begin_credentials() else { return Ok(Action::Pass) };
        if !new.may(SETGID) {
            return Err(Errno::PERM);
        } else if count > GROUPS_MAX {
            return Err(Errno::INVAL);
        }
        let mut groups = read_numbers(self.call, address, count as usize)?;
        if groups.contains(&u32::MAX) {
            return Err(Errno::INVAL);
        }
        groups.sort_unstable();
        new.other_groups = groups.into();
        self.kernel.commit_credentials(new);
        Ok(Action::Return(0))
    }

    /// Handles the [`credentials::OPTIONS`] of `prctl`.
    pub(super) fn control_credentials(&mut self, option: i32, arguments: [u64; 4]) -> Result<Action, Errno> {
        assert!(credentials::OPTIONS.contains(&option));
        let mut new = Credentials::clone(&self.kernel.task().credentials());
        let result = new.control(option, arguments)?;
        self.kernel.commit_credentials(new);
        Ok(Action::Return(result as i64))
    }

    /// Handles `capget`. Its data has the lower halves of the three sets, and then the upper.
    pub(super) fn show_capabilities(&mut self, header: u64, data: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if !self.kernel.has_root() {
            return self.pass_capabilities(header);
        }
        let count = count_halves(self.call, header)?;
        // Without data, the call only probes the version.
        if data == 0 {
            return Ok(Action::Return(0));
        }
        let (count, id) = (count.ok_or(Errno::INVAL)?, self.thread_in_header(header)?);
        let missing = if id < 0 { Errno::INVAL } else { Errno(libc::ESRCH) };
        let target = self.kernel.tasks.values().find(|task| task.id == id).ok_or(missing)?.credentials();
        let sets = [target.effective, target.permitted, target.inheritable];
        let halves = [0, 32].map(|shift| sets.map(|set| (set >> shift) as u32));
        write_numbers(self.call, data, &halves.as_flattened()[..count]).map(|()| Action::Return(0))
    }

    /// Handles `capset`, whose data is like that of `capget`.
    pub(super) fn change_capabilities(&mut self, header: u64, data: u64) -> Result<Action, Errno> {
        let Some(mut new) = self.begin_credentials() else { return self.pass_capabilities(header) };
        let count = count_halves(self.call, header)?.ok_or(Errno::INVAL)?;
        if self.thread_in_header(header)? != self.kernel.task().id {
            return Err(Errno::PERM);
        }
        let halves = read_numbers(self.call, data, count)?;
        let half = |index: usize| halves.get(index).map_or(0, |&it| u64::from(it));
        new.set_capabilities([0, 1, 2].map(|index| half(index) | half(index + 3) << 32))?;
        self.kernel.commit_credentials(new);
        Ok(Action::Return(0))
    }

    /// Charges a call that changes credentials, and returns a copy to change. Returns `None` outside a
    /// container, where the kernel decides whether the call succeeds.
    fn begin_credentials(&mut self) -> Option<Credentials> {
        self.kernel.shared.charge_file_call();
        if !self.kernel.has_root() {
            self.kernel.storage.note_new_credentials(self.kernel.task().process);
            return None;
        }
        Some(Credentials::clone(&self.kernel.task().credentials()))
    }

    fn own_ids(&self, kind: IdKind) -> IdSet {
        let own = self.kernel.task().credentials();
        match kind {
            IdKind::User => own.user,
            IdKind::Group => own.group,
        }
    }

    fn thread_in_header(&self, header: u64) -> Result<i32, Errno> {
        Ok(match self.call.tracee.read_u32(header + 4)? as i32 {
            0 => self.kernel.task().id,
            id => id,
        })
    }
}

/// How many halves of sets the data of `capget` or `capset` has. An unknown version in the header gives
/// `None`, and is replaced by the latest.
fn count_halves(call: &Call, header: u64) -> Result<Option<usize>, Errno> {
    match VERSIONS.iter().position(|&it| Ok(it) == call.tracee.read_u32(header)) {
        Some(0) => Ok(Some(3)),
        Some(_) => Ok(Some(6)),
        None => write_numbers(call, header, &VERSIONS[2..]).map(|()| None),
    }
}

fn read_numbers(call: &Call, address: u64, count: usize) -> Result<Vec<u32>, Errno> {
    Ok(call.tracee.read(address, 4 * count)?.as_chunks().0.iter().copied().map(u32::from_ne_bytes).collect())
}

fn write_numbers(call: &Call, address: u64, numbers: &[u32]) -> Result<(), Errno> {
    call.tracee.write(address, &numbers.iter().flat_map(|it| it.to_ne_bytes()).collect::<Vec<_>>())
}

const GROUPS_MAX: u32 = 65_536;
/// Of the interface for capabilities.
const VERSIONS: [u32; 3] = [0x1998_0330, 0x2007_1026, 0x2008_0522];
