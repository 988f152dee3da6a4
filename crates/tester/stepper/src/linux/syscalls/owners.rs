//! The owner of a socket or a channel, who gets its SIGIO and SIGURG. The kernel has those of other files.

use libc::c_int;

use super::{Action, Syscall};
use crate::channels::Kind;
use crate::host::ProcessIds as _;
use crate::host::tracee::Errno;
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::signal_sources::{F_OWNER_PGRP, F_OWNER_PID, F_OWNER_TID};
use crate::linux::kernel::table::commands::{F_GETOWN, F_SETOWN, F_SETOWN_EX};

impl Syscall<'_> {
    /// Handles the commands of `fcntl` that set or get an owner.
    pub(super) fn control_owner(
        &mut self,
        fd: c_int,
        command: c_int,
        argument: u64,
    ) -> Result<Action, Errno> {
        let file = self.kernel.descriptors.emulated(self.call.process, fd).cloned();
        let Some(file @ (File::Socket(_) | File::Channel(_))) = file else {
            return self.control_real_owner(command, argument);
        };
        self.kernel.shared.charge_file_call();
        let owner = file.owner().unwrap_or([F_OWNER_TID, 0]);
        match command {
            F_SETOWN => self.set_owner(&file, decode(argument as c_int))?,
            F_SETOWN_EX => {
                let [fields] = self.call.tracee.read_words(argument)?;
                self.set_owner(&file, [fields as c_int, (fields >> 32) as c_int])?;
            }
            F_GETOWN => return Ok(Action::Return(encode(owner).into())),
            _ => self.call.tracee.write(argument, owner.map(c_int::to_ne_bytes).as_flattened())?,
        }
        Ok(Action::Return(0))
    }

    /// Handles the requests of `ioctl` that are a socket's `F_SETOWN` and `F_GETOWN`.
    pub(super) fn control_socket_owner(
        &mut self,
        fd: c_int,
        address: u64,
        sets: bool,
    ) -> Result<Action, Errno> {
        let file = self.file(fd)?;
        match &file {
            File::Socket(_) => {}
            File::Channel(channel) if matches!(channel.kind, Kind::Socket(_)) => {}
            _ => return Err(Errno(libc::ENOTTY)),
        }
        if sets {
            self.set_owner(&file, decode(self.call.tracee.read_u32(address)? as c_int))?;
        } else {
            self.call.tracee.write(address, &file.owner().map_or(0, encode).to_ne_bytes())?;
        }
        Ok(Action::Return(0))
    }

    fn set_owner(&self, file: &File, owner @ [kind, id]: [c_int; 2]) -> Result<(), Errno> {
        if !(F_OWNER_TID..=F_OWNER_PGRP).contains(&kind) {
            return Err(Errno::INVAL);
        } else if id != 0
            && self.kernel.ids.real(id).is_none()
            && self.kernel.processes.members(id).next().is_none()
        {
            return Err(Errno(libc::ESRCH));
        }
        match file {
            File::Socket(socket) => self.kernel.net.set_receiver(socket.id, owner),
            File::Channel(channel) => {
                channel.change_mode(|mode| mode.owner = Some((self.kernel.net.program, owner)));
            }
            _ => unreachable!("the kernel has the owners of other files"),
        }
        Ok(())
    }
}

/// A negative id stands for a process group.
fn decode(id: c_int) -> [c_int; 2] {
    if id < 0 { [F_OWNER_PGRP, id.wrapping_neg()] } else { [F_OWNER_PID, id] }
}

fn encode([kind, id]: [c_int; 2]) -> c_int {
    if kind == F_OWNER_PGRP { -id } else { id }
}
