//! Process and thread ids. The program sees consecutive ones, and only its own processes exist for it.

use std::collections::BTreeMap;

use super::{Action, Call};
use crate::host::ProcessIds;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;

pub(in crate::linux) struct Ids {
    /// A process keeps its entries after its death, because it may be waited for, or name a group.
    shown: BTreeMap<Tracee, i32>,
    real: BTreeMap<i32, Tracee>,
    first: i32,
    next: i32,
}

impl Ids {
    pub(in crate::linux) fn new(first: i32) -> Self {
        Self { shown: BTreeMap::new(), real: BTreeMap::new(), first, next: first }
    }

    pub(in crate::linux) fn add(&mut self, tracee: Tracee) {
        self.remove(tracee);
        self.shown.insert(tracee, self.next);
        self.real.insert(self.next, tracee);
        self.next += 1;
    }

    pub(in crate::linux) fn remove(&mut self, tracee: Tracee) {
        self.shown.remove(&tracee).and_then(|id| self.real.remove(&id));
    }

    pub(super) fn has_assigned(&self, id: i32) -> bool {
        (self.first..self.next).contains(&id)
    }

    /// Translates an argument in which 0 and -1 are special, and other negative numbers name a group.
    pub(super) fn real_argument(&self, argument: u64) -> Option<u64> {
        let id = argument as i32;
        if matches!(id, -1 | 0) {
            return Some(argument);
        }
        Some(i64::from(self.real.get(&id.checked_abs()?)?.0 * id.signum()) as u64)
    }

    /// Translates the sender in a `siginfo_t`, and clears a child's CPU times.
    pub(in crate::linux) fn translate_signal(&self, info: &mut [i32; 32]) {
        let [signal, _, code, ..] = *info;
        let is_from_child = signal == libc::SIGCHLD && code > 0;
        if is_from_child || matches!(code, libc::SI_USER | libc::SI_TKILL) && info[4] != 0 {
            info[4] = self.shown(Tracee(info[4]));
        }
        if is_from_child {
            info[8..12].fill(0);
        }
    }

    /// Translates a `siginfo_t` that a call has stored.
    pub(super) fn translate_stored_signal(&self, tracee: Tracee, address: u64) {
        let Ok(bytes) = tracee.read(address, 128) else { return };
        let mut info = std::array::from_fn(|index| i32::from_ne_bytes(bytes.as_chunks().0[index]));
        self.translate_signal(&mut info);
        let _ = tracee.write(address, info.map(i32::to_ne_bytes).as_flattened());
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
}

/// The calls that only take or return ids, each with the number of leading arguments that are ids, and
/// whether the result is one.
pub(in crate::linux) const CALLS: [(i64, usize, bool); 14] = [
    (libc::SYS_getpid, 0, true),
    (libc::SYS_gettid, 0, true),
    (libc::SYS_getppid, 0, true),
    (libc::SYS_getpgrp, 0, true),
    (libc::SYS_setsid, 0, true),
    (libc::SYS_set_tid_address, 0, true),
    (libc::SYS_getpgid, 1, true),
    (libc::SYS_getsid, 1, true),
    (libc::SYS_setpgid, 2, false),
    (libc::SYS_pidfd_open, 1, false),
    (libc::SYS_prlimit64, 1, false),
    (libc::SYS_get_robust_list, 1, false),
    (libc::SYS_sched_getparam, 1, false),
    (libc::SYS_sched_getscheduler, 1, false),
];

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
        let real = |id| self.ids.real_argument(id).ok_or(Errno(libc::ESRCH));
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
        let Some(result) = self.complete(call) else { return Ok(Action::GONE) };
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

    /// Runs a call whose first `count` arguments are ids.
    pub(super) fn run_with_ids(
        &mut self,
        call: &Call,
        count: usize,
        returns_id: bool,
    ) -> Result<Action, Errno> {
        match call.number() {
            libc::SYS_getpid => return Ok(Action::Return(self.ids.shown(call.process).into())),
            libc::SYS_gettid => return Ok(Action::Return(self.ids.shown(call.tracee).into())),
            _ => {}
        }
        let mut arguments = call.arguments();
        for argument in &mut arguments[..count] {
            *argument = self.ids.real_argument(*argument).ok_or(Errno(libc::ESRCH))?;
        }
        call.replace(call.number(), arguments);
        let Some(result) = self.complete(call) else { return Ok(Action::GONE) };
        call.finish(if returns_id && result >= 0 {
            self.ids.shown(Tracee(result as i32)).into()
        } else {
            result
        });
        Ok(Action::Pass)
    }

    /// Replaces the id of a new thread wherever `clone` has stored it, and in the call's result.
    pub(in crate::linux) fn translate_clone(&mut self, call: &Call, child: Tracee) {
        let id = self.ids.shown(child);
        let [flags, in_child, in_parent] = match (call.number(), call.arguments()) {
            (libc::SYS_clone, [flags, _, in_parent, in_child, ..]) => [flags, in_child, in_parent],
            (libc::SYS_clone3, [address, ..]) => call
                .tracee
                .read_words(address)
                .map_or([0; 3], |[flags, _, child, parent]| [flags, child, parent]),
            _ => [0; 3],
        };
        for (flag, tracee, address) in
            [(libc::CLONE_PARENT_SETTID, call.tracee, in_parent), (libc::CLONE_CHILD_SETTID, child, in_child)]
        {
            if flags & flag as u64 != 0 {
                let _ = tracee.write(address, &id.to_ne_bytes());
            }
        }
        self.host.change_result(call, id.into());
    }
}
