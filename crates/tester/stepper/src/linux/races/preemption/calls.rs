//! Holds a thread of a suite before a system call, if its process has no places.
//!
//! **Invariant.** The seed chooses only among calls that the guest never answers: those that change files.

use ovid_sorted::SortedMap;

use super::Holds;
use super::delays::Situation;
use super::suites::until_other_ns;
use crate::host::call::Call;
use crate::linux::kernel::arch::libc;
use crate::linux::kernel::delays::Delay;
use crate::linux::kernel::descriptors::Descriptors;
use crate::linux::kernel::table;
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::races::visits::Visit;

#[derive(Clone, Default)]
pub(super) struct Calls {
    /// The slot of a thread that has been held at the call that it makes now.
    pub(super) released: Option<usize>,
    /// How many calls of each process have been considered.
    pub(super) counts: SortedMap<i32, u64>,
}

impl Holds {
    /// Whether to ask [`Self::holds_before`]. Unless a thread is at its point, the call must also be
    /// observable.
    pub(crate) fn may_hold_before(
        &mut self,
        threads: ThreadTable<'_>,
        descriptors: &Descriptors,
        call: &Call,
    ) -> bool {
        let (number, file) = (call.number(), call.arguments()[0] as i32);
        let is_on_disk = || {
            descriptors.emulated(call.process, file).is_none()
                && descriptors.channel(call.process, file).is_none()
                && descriptors.socket(call.process, file).is_none()
        };
        self.calls.released.take() != Some(threads.current)
            && self.is_for_suite()
            && (self.longest_ns().is_some() || self.is_tracing())
            && (CHANGES.contains(&number)
                || WRITES.contains(&number) && (self.is_at_point() || is_on_disk())
                || LOOKS.contains(&number) && self.is_at_point())
            && threads.tasks.len() > 1
            && !self.is_held(threads.current)
            && !self.has_places(threads.running().process)
    }

    /// Decides whether the running thread is held before its call. The waits must be up to date.
    pub(crate) fn holds_before(&mut self, threads: ThreadTable<'_>, call: &Call) -> bool {
        let count = self.calls.counts.entry(threads.running().process).or_default();
        *count += 1;
        let visit = Visit {
            place: format!("a call of {}", table::name(call.number())),
            is_own: true,
            is_in_package: true,
            call: Some(call.number()),
            familiarity: count.isqrt() / FAMILIARITY_STEP,
            ..Visit::default()
        };
        let is_held = if self.is_tracing() {
            self.follow_trail(threads, visit)
        } else {
            self.delay_call(threads, visit)
        };
        if is_held {
            Delay::precede_call(threads);
        }
        is_held
    }

    fn delay_call(&mut self, threads: ThreadTable<'_>, visit: Visit) -> bool {
        let situation = Situation {
            visit: &visit,
            left_ns: self.left_ns(threads.now_ns(), visit.is_rare()),
            until_rival_ns: until_other_ns(threads),
            is_busy: false,
            is_any_held: !self.held.is_empty(),
        };
        // A call has no breakpoint that could trap ever less often.
        if situation.until_rival_ns >= situation.left_ns || !self.random.one_in(1 + visit.familiarity) {
            return false;
        }
        let duration_ns = situation.choose_delay(&self.random).filter(|&it| it > situation.until_rival_ns);
        duration_ns.map(|it| self.begin_hold(threads, visit, it)).is_some()
    }
}

#[rustfmt::skip]
const CHANGES: [i64; 14] = [
    libc::SYS_open, libc::SYS_openat, libc::SYS_ftruncate, libc::SYS_rename, libc::SYS_renameat,
    libc::SYS_renameat2, libc::SYS_unlink, libc::SYS_unlinkat, libc::SYS_mkdirat, libc::SYS_linkat,
    libc::SYS_symlinkat, libc::SYS_pwrite64, libc::SYS_pwritev, libc::SYS_flock,
];
const WRITES: [i64; 2] = [libc::SYS_write, libc::SYS_writev];
/// The further calls by which a rival can see what the held thread has left half done.
#[rustfmt::skip]
const LOOKS: [i64; 9] = [
    libc::SYS_read, libc::SYS_pread64, libc::SYS_statx, libc::SYS_newfstatat, libc::SYS_getdents64,
    libc::SYS_recvfrom, libc::SYS_sendto, libc::SYS_connect, libc::SYS_kill,
];
/// The first calls of a process, up to the square of this, count as rare.
const FAMILIARITY_STEP: u64 = 6;
