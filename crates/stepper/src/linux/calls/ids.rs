//! Process and thread ids. The program sees consecutive ones, and only its own processes exist for it.

use std::collections::BTreeMap;

use super::{Action, Call};
use crate::host::ProcessIds;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;

pub(in crate::linux) struct Ids {
    /// The id of each process, and the process of each id.
    shown: BTreeMap<Tracee, i32>,
    real: BTreeMap<i32, Tracee>,
    first: i32,
    next: i32,
    /// The thread whose call is being handled.
    pub(in crate::linux) caller: i32,
}

impl Ids {
    pub(in crate::linux) fn new(first: i32) -> Self {
        Self { shown: BTreeMap::new(), real: BTreeMap::new(), first, next: first, caller: first }
    }

    pub(in crate::linux) fn duplicate(&self, copies: &BTreeMap<Tracee, Tracee>) -> Self {
        let shown = self.shown.iter().map(|(tracee, &id)| (copies[tracee], id)).collect();
        Self { shown, real: self.real.iter().map(|(&id, tracee)| (id, copies[tracee])).collect(), ..*self }
    }

    /// Returns the id of a new process, or of another thread of a known one.
    pub(in crate::linux) fn add(&mut self, tracee: Tracee) -> i32 {
        self.shown.entry(tracee).or_insert(self.next);
        self.real.insert(self.next, tracee);
        self.next += 1;
        self.next - 1
    }

    pub(in crate::linux) fn remove(&mut self, id: i32) {
        self.real
            .remove(&id)
            .filter(|it| self.shown(*it) == id)
            .and_then(|tracee| self.shown.remove(&tracee));
    }

    pub(super) fn has_assigned(&self, id: i32) -> bool {
        (self.first..self.next).contains(&id)
    }

    /// Translates an argument in which 0 is special. The leader of a group stands for the whole group.
    fn real_argument(&self, argument: u64) -> Result<u64, Errno> {
        let id = (argument as i32).wrapping_abs();
        if id == 0 { Ok(0) } else { self.real(id).map(|it| it.0 as u64).ok_or(Errno(libc::ESRCH)) }
    }
}

impl ProcessIds for Ids {
    fn real(&self, id: i32) -> Option<Tracee> {
        self.real.get(&id).copied()
    }

    /// All other processes appear as init.
    fn shown(&self, tracee: Tracee) -> i32 {
        self.shown.get(&tracee).copied().unwrap_or(1)
    }

    fn caller(&self, _: &Call) -> i32 {
        self.caller
    }
}

/// The calls that the kernel runs once their first argument is a real id.
pub(super) const CALLS: [i64; 4] =
    [libc::SYS_prlimit64, libc::SYS_get_robust_list, libc::SYS_sched_getparam, libc::SYS_sched_getscheduler];

/// The commands of `fcntl` that set or get the receiver of SIGIO.
pub(in crate::linux) const OWNER_COMMANDS: [i32; 4] = [F_SETOWN, F_GETOWN, F_SETOWN_EX, F_GETOWN_EX];
const F_SETOWN: i32 = 8;
const F_GETOWN: i32 = 9;
const F_SETOWN_EX: i32 = 15;
const F_GETOWN_EX: i32 = 16;

impl Stepper {
    /// Runs one of the [`OWNER_COMMANDS`].
    pub(super) fn control_owner(&mut self, call: &Call) -> Result<Action, Errno> {
        let mut arguments = call.arguments();
        // The extended commands take a struct whose second field is the id.
        let (command, field) = (arguments[1] as i32, arguments[2].wrapping_add(4));
        let real = |id| self.ids.real_argument(id);
        match command {
            F_SETOWN => arguments[2] = real(arguments[2])?,
            F_SETOWN_EX => {
                call.tracee
                    .write(field, &(real(call.tracee.read_u32(field)?.into())? as i32).to_ne_bytes())?;
            }
            _ => {}
        }
        self.uses_io_signals |= matches!(command, F_SETOWN | F_SETOWN_EX);
        call.replace(call.number(), arguments);
        let Some(result) = self.complete(call) else { return Ok(Action::Yield) };
        if command == F_SETOWN_EX || command == F_GETOWN_EX && result == 0 {
            self.translate_stored_id(call, field);
        }
        call.finish(if result > 0 { self.ids.shown(Tracee(result as i32)).into() } else { result });
        Ok(Action::Resume)
    }

    /// Translates an id that a call has stored. The stepper's id appears where it acted for the caller.
    pub(super) fn translate_stored_id(&self, call: &Call, address: u64) {
        if let Ok(id @ 1..) = call.tracee.read_u32(address) {
            let real = if id == std::process::id() { call.process } else { Tracee(id as i32) };
            let _ = call.tracee.write(address, &self.ids.shown(real).to_ne_bytes());
        }
    }

    pub(super) fn run_with_id(&mut self, call: &Call) -> Result<Action, Errno> {
        let mut arguments = call.arguments();
        arguments[0] = self.ids.real_argument(arguments[0])?;
        self.host.change(call, arguments, crate::host::After::Nothing);
        Ok(Action::Resume)
    }
}
