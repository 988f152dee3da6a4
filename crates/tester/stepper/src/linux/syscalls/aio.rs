//! The kernel's asynchronous I/O on regular files (`io_submit(2)`).
//!
//! The stepper performs an operation when it is submitted, and reports it after a seeded time. A sync takes
//! effect only then. Events are reported by `io_getevents` and through an eventfd. The context's page lacks
//! the magic number that tells libraries to read them from memory.

use std::collections::VecDeque;
use std::os::unix::fs::FileExt as _;

use super::disk::{Regular, implied_sync};
use super::transfers::{gather_from, total, vector};
use super::{Action, Call, Syscall};
use crate::channels::Kind;
use crate::files::contents::Change;
use crate::files::durability::{Scope, WHOLE};
use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::aio::{EVENTS_MAX, Event, Operation};
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::threads::Until;
use crate::shared::clock::{Layout, TICK_NS};
use crate::sys::Descriptor;

/// The arguments of `io_getevents`.
struct Completions {
    context: u64,
    count_min: u64,
    count_max: u64,
    buffer: u64,
    timeout: u64,
}

impl Completions {
    fn of(call: &Call) -> Self {
        assert_eq!(call.number(), libc::SYS_io_getevents);
        let [context, count_min, count_max, buffer, timeout, _] = call.arguments();
        Self { context, count_min, count_max, buffer, timeout }
    }
}

impl Syscall<'_> {
    /// `address` receives the new context.
    pub(super) fn create_aio_context(&mut self, capacity: u32, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        if capacity == 0 || self.call.tracee.read_words(address)? != [0] {
            return Err(Errno::INVAL);
        }
        let taken: usize = self.kernel.aio.capacities.values().map(|&it| it as usize).sum();
        if taken + capacity as usize > EVENTS_MAX {
            self.kernel.note_restriction(format!(
                "asks for more than {EVENTS_MAX} events of asynchronous I/O, which is a host's limit and Linux's default"
            ));
            return Err(Errno::AGAIN);
        }
        let Some(context @ 0..) = self.map_instead(4096, libc::MAP_PRIVATE) else {
            return Ok(Action::Resume);
        };
        self.kernel.aio.contexts.insert((self.call.process, context as u64), VecDeque::new());
        self.kernel.aio.capacities.insert((self.call.process, context as u64), capacity);
        self.call.finish(
            self.call.tracee.write_words(address, &[context as u64]).map_or(-i64::from(libc::EFAULT), |()| 0),
        );
        Ok(Action::Resume)
    }

    pub(super) fn destroy_aio_context(&mut self, context: u64) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        self.kernel.aio.contexts.remove(&(self.call.process, context)).ok_or(Errno::INVAL)?;
        self.kernel.aio.capacities.remove(&(self.call.process, context));
        self.kernel.progress.changes += 1;
        self.kernel.run_instead(self.call, libc::SYS_munmap, [context, 4096, 0, 0, 0, 0]);
        Ok(Action::Resume)
    }

    /// `blocks` is the address of `count` pointers to a `struct iocb`.
    pub(super) fn submit_operations(
        &mut self,
        context: u64,
        count: u64,
        blocks: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        self.kernel.aio.contexts.get(&(self.call.process, context)).ok_or(Errno::INVAL)?;
        if let Some(stall) = self.stall_before_change(|it| it.disk_use("write", None, 0)) {
            return Ok(stall);
        }
        self.kernel.shared.note_progress();
        for index in 0..count {
            let block = self.call.tracee.read_words(blocks.wrapping_add(8 * index));
            if let Err(errno) = block.and_then(|[block]| self.submit(context, block)) {
                return if index == 0 { Err(errno) } else { Ok(Action::Return(index as i64)) };
            }
        }
        Ok(Action::Return(count as i64))
    }

    /// Linux cannot cancel operations on files either.
    pub(super) fn cancel_operation(&self) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        Err(Errno::INVAL)
    }

    pub(super) fn await_completions(&mut self) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let Completions { context, count_min, timeout, .. } = Completions::of(self.call);
        if self.kernel.aio.contexts.get(&(self.call.process, context)).ok_or(Errno::INVAL)?.len() as u64
            >= count_min
        {
            return self.take_completions();
        }
        let timeout_ns =
            (timeout != 0).then(|| Layout::Timespec.decode(self.call.tracee.read_words(timeout)?));
        let deadline_ns = timeout_ns.transpose()?.and_then(|it| self.deadline_after(it));
        Ok(self.call.wait(Until::Change(self.kernel.progress.changes), deadline_ns))
    }

    pub(super) fn take_completions(&mut self) -> Result<Action, Errno> {
        let Completions { context, count_max, buffer, .. } = Completions::of(self.call);
        let events = self.kernel.aio.contexts.get_mut(&(self.call.process, context)).ok_or(Errno::INVAL)?;
        let taken: Vec<Event> = events.drain(..events.len().min(count_max as usize)).collect();
        if taken.is_empty() {
            self.kernel.shared.charge_poll();
        } else {
            self.call.tracee.write_words(buffer, taken.as_flattened())?;
        }
        Ok(Action::Return(taken.len() as i64))
    }

    /// Starts the operation whose `struct iocb` is at the address `block`.
    fn submit(&mut self, context: u64, block: u64) -> Result<(), Errno> {
        let [data, key_and_flags, command, buffer, length, offset, _, notification] =
            self.call.tracee.read_words(block)?;
        let operation = command as u16;
        let number = (command >> 32) as i32;
        let file = self.descriptor(number)?;
        let metadata = file.metadata()?;
        if operation == POLL || !metadata.is_file() && !metadata.is_dir() {
            return self.refuse("uses asynchronous I/O on something other than a file", libc::EINVAL);
        } else if self.kernel.aio.running.len() >= EVENTS_MAX {
            return Err(Errno::AGAIN);
        }
        let eventfd = (notification & 1 == 1)
            .then(|| match self.file((notification >> 32) as i32)? {
                File::Channel(channel) if channel.kind == Kind::Counter => Ok(channel),
                _ => Err(Errno::INVAL),
            })
            .transpose()?;
        let buffers = match operation {
            READ_VECTOR | WRITE_VECTOR => vector(self.call.tracee, buffer, length)?,
            _ => vec![(buffer, length)],
        };
        let flags = (key_and_flags >> 32) as i32;
        let inode = self.kernel.inode_of(&file);
        let (mut result, scope) = match operation {
            READ | READ_VECTOR => (read(self.call.tracee, &file, &buffers, offset), None),
            WRITE | WRITE_VECTOR if file.flags() & libc::O_ACCMODE == libc::O_RDONLY => {
                return Err(Errno(libc::EBADF));
            }
            WRITE | WRITE_VECTOR => {
                let bytes = gather_from(self.call.tracee, &buffers, 0, usize::MAX)?;
                let appends = file.flags() & libc::O_APPEND != 0;
                let start = if appends { metadata.len() } else { offset };
                let change = Change::Write(start..start.saturating_add(bytes.len() as u64));
                let write = |memory: &mut [u8]| {
                    memory.copy_from_slice(&bytes);
                    Ok(file.file.write_at(memory, offset)?)
                };
                let target = Regular { number, file: &file, metadata: &metadata };
                let result = self.record_change(target, &change).and_then(|_| aligned(bytes.len(), write));
                (result, inode.and_then(|inode| implied_sync(inode, &change, file.flags(), flags)))
            }
            SYNC | DATA_SYNC => (
                Ok(0),
                inode.map(|inode| Scope::File { inode, range: WHOLE, is_data_only: operation == DATA_SYNC }),
            ),
            _ => return Err(Errno::INVAL),
        };
        let (mut sync, mut duration_ns) = (None, self.kernel.shared.schedule.spread(TRANSFER_NS));
        match scope.map(|scope| self.begin_sync(&scope, Some(number))) {
            Some(Ok((barrier, sync_ns))) => {
                sync = Some(barrier);
                duration_ns = sync_ns;
            }
            Some(Err(errno)) => result = Err(errno),
            None => {}
        }
        let result = result.map_or_else(|Errno(errno)| -i64::from(errno) as u64, |count| count as u64);
        self.kernel.aio.running.push(Operation {
            context: (self.call.process, context),
            due_ns: self.kernel.shared.clock.now() + duration_ns,
            event: [data, block, result, 0],
            sync,
            eventfd,
        });
        Ok(())
    }
}

fn read(tracee: Tracee, file: &Descriptor, buffers: &[(u64, u64)], offset: u64) -> Result<usize, Errno> {
    aligned(total(buffers).min(READ_BYTES_MAX), |memory| {
        let count = file.file.read_at(memory, offset)?;
        let mut rest = &memory[..count];
        for &(address, length) in buffers {
            let part;
            (part, rest) = rest.split_at(rest.len().min(length as usize));
            tracee.write(address, part)?;
        }
        Ok(count)
    })
}

/// Provides memory that suits `O_DIRECT`.
fn aligned(length: usize, work: impl FnOnce(&mut [u8]) -> Result<usize, Errno>) -> Result<usize, Errno> {
    let mut memory = vec![0; length + 4096];
    let start = memory.as_ptr().align_offset(4096);
    work(&mut memory[start..start + length])
}

// The values of `aio_lio_opcode`.
const READ: u16 = 0;
const WRITE: u16 = 1;
const SYNC: u16 = 2;
const DATA_SYNC: u16 = 3;
const POLL: u16 = 5;
const READ_VECTOR: u16 = 7;
const WRITE_VECTOR: u16 = 8;
const TRANSFER_NS: std::ops::Range<u64> = 20_000..200_000;
const READ_BYTES_MAX: usize = 128 << 20;
