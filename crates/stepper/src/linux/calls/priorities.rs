//! The calls that read and change [`Priorities`].

#[cfg_attr(
    not(test),
    expect(clippy::wildcard_imports, reason = "the file names all calls on scheduling")
)]
use libc::*;

use super::{Action, Call};
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::linux::priorities::Priorities;
use crate::linux::threads::Task;
use crate::shared::clock::Layout;

#[expect(non_upper_case_globals, reason = "the constants have their C names")]
impl Stepper {
    pub(super) fn priority_call(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        let [first, second, ..] = call.arguments().map(|argument| argument as c_int);
        let (kind, id) = match call.number() {
            SYS_getpriority | SYS_setpriority => (first as u32, second),
            // Their kinds of targets are numbered from 1.
            SYS_ioprio_get | SYS_ioprio_set => (first.wrapping_sub(1) as u32, second),
            SYS_sched_getaffinity | SYS_sched_setaffinity => (PRIO_PROCESS, first),
            _ if first < 0 => return Err(Errno::INVAL),
            _ => (PRIO_PROCESS, first),
        };
        if kind > PRIO_USER {
            return Err(Errno::INVAL);
        }
        let caller = &self.host.caller;
        let own_id = self.task().id;
        let own_group = self.process().relations().group;
        let is_selected = |task: &&mut Task| match kind {
            PRIO_PROCESS => task.id == if id == 0 { own_id } else { id },
            PRIO_PGRP => {
                self.processes[&task.process].relations().group == if id == 0 { own_group } else { id }
            }
            _ => id == 0 || id as u32 == caller.user,
        };
        let mut targets: Vec<_> =
            self.tasks.values_mut().filter(is_selected).map(|it| &mut it.priorities).collect();
        // Init and zombies exist, but have no threads.
        let mut unused = Priorities::DEFAULT;
        if targets.is_empty() && kind == PRIO_PROCESS && (id == 1 || self.processes.relations(id).is_ok()) {
            targets.push(&mut unused);
        }
        // Of several threads, the one with the highest priority is reported.
        targets.sort_by_key(|it| it.nice);
        let results =
            targets.into_iter().map(|it| access(call, it, caller.may(crate::capabilities::SYS_NICE)));
        results.reduce(|first, next| next.and(first)).ok_or(Errno(ESRCH))?.map(|it| Action::Return(it.into()))
    }
}

#[expect(non_upper_case_globals, reason = "the constants have their C names")]
fn access(call: &Call, own: &mut Priorities, is_privileged: bool) -> Result<c_int, Errno> {
    let tracee = call.tracee;
    let [_, second, third, fourth, ..] = call.arguments();
    let given = |address| if address == 0 { Err(Errno::INVAL) } else { Ok(address) };
    let parameter = |address| tracee.read_u32(given(address)?).map(|it| it as c_int);
    match call.number() {
        SYS_getpriority => return Ok(20 - own.nice),
        SYS_setpriority => *own = own.with_nice(third as c_int, is_privileged)?,
        SYS_ioprio_get => return Ok(own.io.into()),
        SYS_ioprio_set => *own = own.with_io(third as u16, is_privileged)?,
        SYS_sched_getaffinity | SYS_sched_setaffinity if second as u32 == 0 => return Err(Errno::INVAL),
        SYS_sched_getaffinity if !second.is_multiple_of(8) => return Err(Errno::INVAL),
        SYS_sched_getaffinity => return tracee.write(third, &u64::from(own.cpus).to_ne_bytes()).map(|()| 8),
        SYS_sched_setaffinity => {
            *own = own.with_cpus(&tracee.read(third, (second as u32).min(32) as usize)?)?;
        }
        SYS_sched_getscheduler => return Ok(own.scheduler()),
        SYS_sched_setscheduler => {
            *own = own.with_scheduler(second as c_int, parameter(third)?, is_privileged)?;
        }
        SYS_sched_getparam => tracee.write(given(second)?, &own.real_time.to_ne_bytes())?,
        SYS_sched_setparam => {
            *own = own.with_scheduler(own.scheduler(), parameter(second)?, is_privileged)?;
        }
        SYS_sched_getattr if fourth as u32 == 0 && (ATTRIBUTE_BYTES_MIN..=4096).contains(&(third as u32)) => {
            let size = (third as c_int).min(56);
            let nice = if own.real_time == 0 { own.nice } else { 0 };
            let fields = [size, own.policy, own.resets_on_fork.into(), 0, nice, own.real_time];
            let mut bytes = fields.map(c_int::to_ne_bytes).concat();
            bytes.resize(size as usize, 0);
            tracee.write(given(second)?, &bytes)?;
        }
        SYS_sched_setattr if third as u32 == 0 => {
            *own = with_attributes(*own, tracee.read_words(given(second)?)?, is_privileged)?;
        }
        SYS_sched_rr_get_interval => {
            let slice_ns = match own.policy {
                SCHED_FIFO => 0,
                SCHED_RR => 100_000_000,
                _ => 4_000_000,
            };
            tracee.write_words(second, &Layout::Timespec.encode(slice_ns))?;
        }
        _ => return Err(Errno::INVAL),
    }
    Ok(0)
}

/// Applies the first words of a `struct sched_attr`.
fn with_attributes(old: Priorities, words: [u64; 3], is_privileged: bool) -> Result<Priorities, Errno> {
    let [[size, policy], [flags, _], [nice, real_time]] = words.map(|it| [it as c_int, (it >> 32) as c_int]);
    if (1..ATTRIBUTE_BYTES_MIN).contains(&(size as u32)) {
        return Err(Errno(E2BIG));
    } else if flags & !SCHED_FLAG_ALL != 0 {
        return Err(Errno::INVAL);
    }
    let scheduler = match policy {
        _ if flags & SCHED_FLAG_KEEP_POLICY != 0 => old.scheduler(),
        // As in a container.
        SCHED_DEADLINE => return Err(Errno::PERM),
        _ if flags & SCHED_FLAG_RESET_ON_FORK != 0 => policy | SCHED_RESET_ON_FORK,
        _ => policy,
    };
    if flags & SCHED_FLAG_KEEP_PARAMS != 0 {
        return old.with_scheduler(scheduler, old.real_time, is_privileged);
    }
    let new = old.with_scheduler(scheduler, real_time, is_privileged)?;
    match new.policy {
        SCHED_OTHER | SCHED_BATCH => new.with_nice(nice, is_privileged).map_err(|_| Errno::PERM),
        _ => Ok(new),
    }
}

const ATTRIBUTE_BYTES_MIN: u32 = 48;
