//! Answers calls on files from what the stepper has lent.
//!
//! All these calls are unobservable and take no time, so the thread keeps its turn. If an access to the
//! program's memory faults, the stepper makes the call fail with `EFAULT`.

#![expect(clippy::cast_possible_truncation, reason = "the kernel truncates these arguments in the same way")]

use core::sync::atomic::{Ordering, compiler_fence};

use crate::errno::Errno;
use crate::shared::costs::Price;
use crate::shared::lent_files::{CLOSED_MAX, EMPTY_PATH, Key, Lookup, Purpose, RealFile, Status};
use crate::shared::number;
use crate::{own_call, shared};

/// Whether a call is unobservable and worth an [`attempt`], which must follow at once.
pub(crate) fn is_candidate(call: i64, arguments: [u64; 6]) -> bool {
    let files = &shared().lent_files;
    let is_lent = |status: &Status| status.is_file() && files.file(status.identity()).is_some();
    files.are_usable.get()
        && shared().is_file_call_free()
        && match call {
            number::READ | number::PREAD64 => lent_file(arguments[0])
                .is_some_and(|(file, status)| status.is_file() && (file.inode == 0 || note_read(file.inode))),
            number::CLOSE => {
                let is_noticed = files.are_watched.get() || files.is_close_awaited.get();
                let may_close = !is_noticed && files.closed_count.get() < CLOSED_MAX;
                status_of(arguments[0])
                    .map_or_else(|errno| errno == Errno::BADF, |it| may_close && is_lent(&it))
            }
            number::FSTAT => true,
            _ => Lookup::of(call, arguments).is_some(),
        }
}

/// The result of a candidate, or `None` if it needs the stepper.
pub(crate) fn attempt(call: i64, arguments: [u64; 6]) -> Option<i64> {
    // Daemons close every possible descriptor, of which there can be a million.
    if call == number::CLOSE && status_of(arguments[0]).is_err() {
        shared().add_file_backlog(Price::Trivial);
        return Some(-i64::from(Errno::BADF.0));
    }
    // A call that faults is charged too.
    let thread = shared().thread();
    let (calls, backlog_end_ns) = (thread.file_calls.get(), thread.file_backlog_end_ns.get());
    shared().charge_file_call();
    compiler_fence(Ordering::SeqCst);
    let result = answer(call, arguments);
    if result.is_none() {
        thread.file_calls.set(calls);
        thread.file_backlog_end_ns.set(backlog_end_ns);
    }
    result
}

fn answer(call: i64, arguments @ [first, second, third, fourth, ..]: [u64; 6]) -> Option<i64> {
    let files = &shared().lent_files;
    match call {
        number::READ | number::PREAD64 => Some(own_call(call, [first, second, third, fourth])),
        number::CLOSE => {
            let count = files.closed_count.get();
            files.closed[count % CLOSED_MAX].set(first as u32);
            // The watchdog can stop the process here. The stepper then sees some entries twice, but misses
            // none.
            compiler_fence(Ordering::SeqCst);
            files.closed_count.set(count + 1);
            Some(own_call(call, [first, 0, 0, 0]))
        }
        number::FSTAT => store(second, &shown_status(first)?),
        number::NEWFSTATAT if fourth as u32 & EMPTY_PATH != 0 && byte_at(second) == 0 => {
            store(third, &shown_status(first)?)
        }
        _ => look_up(Lookup::of(call, arguments)?),
    }
}

fn look_up(Lookup { path, follows, purpose }: Lookup) -> Option<i64> {
    let files = &shared().lent_files;
    let status = files.status(&Key::of_path((path..).map(byte_at), follows)?)?;
    let Errno(errno) = match purpose {
        // The kernel finds a descriptor before it looks at the path.
        Purpose::Open if status.exists() || status_of(files.spare_descriptor.get()).is_ok() => {
            return None;
        }
        _ if !status.exists() => Errno::NOENT,
        Purpose::Status(address) => return store(address, &status),
        Purpose::ReadLink if !status.is_link() => Errno::INVAL,
        _ => return None,
    };
    Some(-i64::from(errno))
}

/// Leaves it to the stepper to set the time of the last access. Returns false if there is no room for that.
fn note_read(inode: u64) -> bool {
    let (files, now_ns) = (&shared().lent_files, shared().clock.now());
    if files.read_inode.get() == 0 && !files.are_watched.get() {
        files.read_at_ns.set(now_ns);
        files.read_inode.set(inode);
    }
    files.read_inode.get() == inode && files.read_at_ns.get() == now_ns
}

/// The status of a descriptor as the program sees it.
fn shown_status(descriptor: u64) -> Option<Status> {
    let (file, status) = lent_file(descriptor)?;
    if file.inode == 0 { Some(status) } else { shared().lent_files.status(&Key::of_inode(file.inode)) }
}

fn lent_file(descriptor: u64) -> Option<(RealFile, Status)> {
    let status = status_of(descriptor).ok()?;
    Some((shared().lent_files.file(status.identity())?, status))
}

fn status_of(descriptor: u64) -> Result<Status, Errno> {
    let mut status = Status::MISSING;
    match own_call(number::FSTAT, [descriptor, &raw mut status as u64, 0, 0]) {
        0 => Ok(status),
        error => Err(Errno(-error as i32)),
    }
}

fn byte_at(address: u64) -> u8 {
    // SAFETY: the program has asked for this access.
    unsafe { (address as *const u8).read_volatile() }
}

fn store(address: u64, status: &Status) -> Option<i64> {
    // SAFETY: the program has asked for this access.
    (address != 0).then(|| unsafe { (address as *mut Status).write_unaligned(*status) }).map(|()| 0)
}
