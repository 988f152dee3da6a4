//! The calls that read and change the [`credentials`] of a container's thread.

use std::rc::Rc;

use super::{Action, Call};
use crate::capabilities::SETGID;
use crate::files::inode::Caller;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::credentials::{self, Credentials, IdChange};

impl Stepper {
    /// Those of a process's oldest thread.
    pub(in crate::linux) fn credentials_of(&self, process: Tracee) -> Rc<Credentials> {
        let oldest = self.tasks.values().filter(|task| task.tracee == process).min_by_key(|task| task.id);
        oldest.map(crate::linux::threads::Task::credentials).unwrap_or_default()
    }

    /// The caller with its effective ids in place of those for files.
    pub(super) fn effective_caller(&self) -> Caller {
        let mut caller = self.host.caller.clone();
        if let Some(own) = &self.task().credentials {
            (caller.user, caller.group) = (own.user.effective, own.group.effective);
        }
        caller
    }

    /// Gives the running thread new credentials.
    pub(in crate::linux) fn commit_credentials(&mut self, new: Credentials) {
        assert_eq!(new.effective & !new.permitted, 0, "only a permitted capability is effective");
        if new.is_other_identity_than(&self.task().credentials()) {
            self.process_mut().is_dumpable = false;
            self.process_mut().orphan_signal = 0;
        }
        self.process_mut().user = new.user.real;
        self.task_mut().credentials = Some(Rc::new(new));
    }

    /// Only a container's threads stop at the calls that read their ids.
    pub(super) fn show_credentials(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        let (own, arguments) = (self.task().credentials(), call.arguments());
        let result = match call.number() {
            libc::SYS_getuid => own.user.real,
            libc::SYS_geteuid => own.user.effective,
            libc::SYS_getgid => own.group.real,
            libc::SYS_getegid => own.group.effective,
            libc::SYS_getgroups => {
                match arguments[0] as i32 {
                    0 => {}
                    room if room < own.other_groups.len() as i32 => return Err(Errno::INVAL),
                    _ => write_numbers(call, arguments[1], &own.other_groups)?,
                }
                own.other_groups.len() as u32
            }
            number => {
                let ids = if number == libc::SYS_getresuid { own.user } else { own.group };
                for (address, id) in arguments.into_iter().zip(ids.three()) {
                    write_numbers(call, address, &[id])?;
                }
                0
            }
        };
        Ok(Action::Return(result.into()))
    }

    /// Handles the calls that set ids, and the [`credentials::OPTIONS`] of `prctl`.
    pub(super) fn change_virtual_credentials(&mut self, call: &Call) -> Result<Action, Errno> {
        let mut new = Credentials::clone(&self.task().credentials());
        let [first, second, third, ..] =
            call.arguments().map(|id| Some(id as u32).filter(|&id| id != u32::MAX));
        let mut result = 0;
        match call.number() {
            libc::SYS_setuid => new.change_user(IdChange::One(first))?,
            libc::SYS_setgid => new.change_group(IdChange::One(first))?,
            libc::SYS_setreuid => new.change_user(IdChange::Two([first, second]))?,
            libc::SYS_setregid => new.change_group(IdChange::Two([first, second]))?,
            libc::SYS_setresuid => new.change_user(IdChange::Three([first, second, third]))?,
            libc::SYS_setresgid => new.change_group(IdChange::Three([first, second, third]))?,
            libc::SYS_setfsuid => {
                result = new.user.for_files.into();
                new.change_user(IdChange::ForFiles(first))?;
            }
            libc::SYS_setfsgid => {
                result = new.group.for_files.into();
                new.change_group(IdChange::ForFiles(first))?;
            }
            libc::SYS_setgroups if !new.may(SETGID) => return Err(Errno::PERM),
            libc::SYS_setgroups => {
                let count = first.filter(|&count| count <= GROUPS_MAX).ok_or(Errno::INVAL)?;
                let mut groups = read_numbers(call, call.arguments()[1], count as usize)?;
                if groups.contains(&u32::MAX) {
                    return Err(Errno::INVAL);
                }
                groups.sort_unstable();
                new.other_groups = groups.into();
            }
            _ => {
                let [option, arguments @ .., _] = call.arguments();
                assert!(credentials::OPTIONS.contains(&(option as i32)));
                result = new.control(option as i32, arguments)?;
            }
        }
        self.commit_credentials(new);
        Ok(Action::Return(result as i64))
    }

    /// Handles `capget` and `capset`. Their data has the lower halves of the three sets, and then the upper.
    pub(super) fn access_virtual_capabilities(&mut self, call: &Call) -> Result<Action, Errno> {
        let [header, data, ..] = call.arguments();
        let is_probe = call.number() == libc::SYS_capget && data == 0;
        let version = VERSIONS.iter().position(|&it| Ok(it) == call.tracee.read_u32(header));
        if version.is_none() {
            write_numbers(call, header, &VERSIONS[2..])?;
        }
        if is_probe {
            return Ok(Action::Return(0));
        }
        let count = if version.ok_or(Errno::INVAL)? == 0 { 3 } else { 6 };
        let id = match call.tracee.read_u32(header + 4)? as i32 {
            0 => self.task().id,
            id => id,
        };
        if call.number() == libc::SYS_capget {
            let missing = if id < 0 { Errno::INVAL } else { Errno(libc::ESRCH) };
            let target = self.tasks.values().find(|task| task.id == id).ok_or(missing)?.credentials();
            let sets = [target.effective, target.permitted, target.inheritable];
            let halves = [0, 32].map(|shift| sets.map(|set| (set >> shift) as u32));
            write_numbers(call, data, &halves.as_flattened()[..count])?;
        } else if id == self.task().id {
            let halves = read_numbers(call, data, count)?;
            let half = |index: usize| halves.get(index).map_or(0, |&it| u64::from(it));
            let mut new = Credentials::clone(&self.task().credentials());
            new.set_capabilities([0, 1, 2].map(|index| half(index) | half(index + 3) << 32))?;
            self.commit_credentials(new);
        } else {
            return Err(Errno::PERM);
        }
        Ok(Action::Return(0))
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
