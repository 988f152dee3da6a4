//! The calls that read and change [`Priorities`].

#[cfg_attr(
    not(test),
    expect(clippy::wildcard_imports, reason = "the file names the constants of scheduling")
)]
use libc::*;

use super::{Action, Call, Syscall};
use crate::host::tracee::Errno;
use crate::linux::kernel::priorities::Priorities;
use crate::linux::kernel::threads::Task;
use crate::shared::clock::Layout;

/// What a call reads or sets in each of the threads that it selects.
#[derive(Clone, Copy)]
pub(super) enum Priority {
    Nice,
    SetNice(c_int),
    Io,
    SetIo(u16),
    Cpus { size: u32, mask: u64 },
    SetCpus { size: u32, mask: u64 },
    Scheduler,
    SetScheduler { policy: c_int, address: u64 },
    Parameter { address: u64 },
    SetParameter { address: u64 },
    Attributes { address: u64, size: u32, flags: u32 },
    SetAttributes { address: u64, flags: u32 },
    Slice { address: u64 },
}

impl Syscall<'_> {
    /// These calls number the kinds of targets from 1.
    pub(super) fn access_io_priority(
        &mut self,
        kind: u32,
        id: c_int,
        priority: Priority,
    ) -> Result<Action, Errno> {
        self.access_priority(kind.wrapping_sub(1), id, priority)
    }

    /// These calls concern one thread, and reject a negative id.
    pub(super) fn access_scheduling(&mut self, id: c_int, priority: Priority) -> Result<Action, Errno> {
        if id < 0 {
            self.kernel.shared.charge_file_call();
            return Err(Errno::INVAL);
        }
        self.access_priority(PRIO_PROCESS, id, priority)
    }

    /// `kind` says whether `id` names a thread, a process group or a user.
    pub(super) fn access_priority(
        &mut self,
        kind: u32,
        id: c_int,
        priority: Priority,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if kind > PRIO_USER {
            return Err(Errno::INVAL);
        }
        let caller = &self.kernel.interceptor.caller;
        let own_id = self.kernel.task().id;
        let own_group = self.kernel.process().relations().group;
        let is_selected = |task: &&mut Task| match kind {
            PRIO_PROCESS => task.id == if id == 0 { own_id } else { id },
            PRIO_PGRP => {
                self.kernel.processes[&task.process].relations().group == if id == 0 { own_group } else { id }
            }
            _ => id == 0 || id as u32 == caller.user,
        };
        let mut targets: Vec<_> =
            self.kernel.tasks.values_mut().filter(is_selected).map(|it| &mut it.priorities).collect();
        // Init and zombies exist, but have no threads.
        let mut unused = Priorities::DEFAULT;
        if targets.is_empty()
            && kind == PRIO_PROCESS
            && (id == 1 || self.kernel.processes.relations(id).is_ok())
        {
            targets.push(&mut unused);
        }
        // Of several threads, the one with the highest priority is reported.
        targets.sort_by_key(|it| it.nice);
        let results = targets
            .into_iter()
            .map(|it| access(self.call, priority, it, caller.may(crate::capabilities::SYS_NICE)));
        results.reduce(|first, next| next.and(first)).ok_or(Errno(ESRCH))?.map(|it| Action::Return(it.into()))
    }
}

fn access(
    call: &Call,
    priority: Priority,
    own: &mut Priorities,
    is_privileged: bool,
) -> Result<c_int, Errno> {
    let tracee = call.tracee;
    let given = |address| if address == 0 { Err(Errno::INVAL) } else { Ok(address) };
    let parameter = |address| tracee.read_u32(given(address)?).map(|it| it as c_int);
    match priority {
        Priority::Nice => return Ok(20 - own.nice),
        Priority::SetNice(nice) => *own = own.with_nice(nice, is_privileged)?,
        Priority::Io => return Ok(own.io.into()),
        Priority::SetIo(value) => *own = own.with_io(value, is_privileged)?,
        Priority::Cpus { size: 0, .. } | Priority::SetCpus { size: 0, .. } => return Err(Errno::INVAL),
        Priority::Cpus { size, .. } if !size.is_multiple_of(8) => return Err(Errno::INVAL),
        Priority::Cpus { mask, .. } => {
            return tracee.write(mask, &u64::from(own.cpus).to_ne_bytes()).map(|()| 8);
        }
        Priority::SetCpus { size, mask } => {
            *own = own.with_cpus(&tracee.read(mask, size.min(32) as usize)?)?;
        }
        Priority::Scheduler => return Ok(own.scheduler()),
        Priority::SetScheduler { policy, address } => {
            *own = own.with_scheduler(policy, parameter(address)?, is_privileged)?;
        }
        Priority::Parameter { address } => tracee.write(given(address)?, &own.real_time.to_ne_bytes())?,
        Priority::SetParameter { address } => {
            *own = own.with_scheduler(own.scheduler(), parameter(address)?, is_privileged)?;
        }
        Priority::Attributes { address, size: size @ ATTRIBUTE_BYTES_MIN..=4096, flags: 0 } => {
            let size = (size as c_int).min(56);
            let nice = if own.real_time == 0 { own.nice } else { 0 };
            let fields = [size, own.policy, own.resets_on_fork.into(), 0, nice, own.real_time];
            let mut bytes = fields.map(c_int::to_ne_bytes).concat();
            bytes.resize(size as usize, 0);
            tracee.write(given(address)?, &bytes)?;
        }
        Priority::SetAttributes { address, flags: 0 } => {
            *own = with_attributes(*own, tracee.read_words(given(address)?)?, is_privileged)?;
        }
        Priority::Slice { address } => {
            let slice_ns = match own.policy {
                SCHED_FIFO => 0,
                SCHED_RR => 100_000_000,
                _ => 4_000_000,
            };
            tracee.write_words(address, &Layout::Timespec.encode(slice_ns))?;
        }
        Priority::Attributes { .. } | Priority::SetAttributes { .. } => return Err(Errno::INVAL),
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
