//! An *ambush*: a thread at a rare event waits until a rival traps, and then runs while that rival is held.

use super::{BRIEF_NS, Holds, Kind, LONG_NS, WAIT_NS_MAX};
use crate::host::call::Call;
use crate::linux::kernel::descriptors::Descriptors;
use crate::linux::kernel::threads::ThreadTable;
use crate::linux::races::visits::{Provocation, Visit};

impl Holds {
    /// How long an ambush may wait.
    pub(super) fn ambush_ns(&self, now_ns: u64) -> Option<u64> {
        let duration_ns = self.left_ns(now_ns, true).min(WAIT_NS_MAX);
        (duration_ns >= LONG_NS.start && self.held.is_empty()).then_some(duration_ns)
    }

    pub(super) fn ambushes_after(
        &mut self,
        threads: ThreadTable<'_>,
        descriptors: &Descriptors,
        call: &Call,
        result: i64,
    ) -> bool {
        let is_end = result == 0 || result == -i64::from(libc::ECONNRESET);
        let place = match call.number() {
            libc::SYS_accept | libc::SYS_accept4 if result >= 0 => "a new connection",
            libc::SYS_connect | libc::SYS_getpeername if result == 0 => "a new connection",
            libc::SYS_read | libc::SYS_recvfrom | libc::SYS_recvmsg if is_end => "the end of a connection",
            _ => return false,
        };
        if !self.has_places(threads.running().process)
            || self.focus().is_some_and(|it| it.is_exclusive && !it.covers(place))
            || descriptors.socket(call.process, call.arguments()[0] as i32).is_none()
        {
            return false;
        }
        self.connection_events += 1;
        self.pace.note_news();
        let familiarity = self.connection_events / 32;
        let duration_ns = self.ambush_ns(threads.now_ns()).filter(|_| !self.is_awaited());
        let Some(duration_ns) = duration_ns.filter(|_| self.random.below(4 + 4 * familiarity) < 3) else {
            return false;
        };
        let visit = Visit { place: place.to_owned(), is_own: true, familiarity, ..Visit::default() };
        self.begin_ambush(threads, visit, duration_ns);
        true
    }

    /// Decides whether the thread in the slot `ambush` takes the running thread's place.
    pub(super) fn consider_strike(&mut self, threads: ThreadTable<'_>, ambush: usize, visit: Visit) -> bool {
        let now_ns = threads.now_ns();
        let is_handing_over = self.held.iter().any(|(&other, it)| other != ambush && it.gil.is_some());
        let strikes = visit.is_own && !is_handing_over && self.random.one_in(3);
        if strikes {
            // More rivals may be caught meanwhile, unless this one has the GIL.
            self.shorten_hold(threads, ambush, if visit.gil.is_empty() { BRIEF_NS.end } else { 0 });
            self.begin_hold(threads, visit, self.random.spread(LONG_NS).min(self.left_ns(now_ns, true)));
        }
        strikes
    }

    pub(super) fn begin_ambush(&mut self, threads: ThreadTable<'_>, visit: Visit, duration_ns: u64) {
        self.begin_hold(threads, visit, duration_ns).kind = Kind::Ambush;
        self.provoke(threads, threads.running().process, Provocation::Ambush);
    }
}
