//! The virtual time that calls take.
//!
//! A call itself takes one tick. But on Linux the kernel and the program spend far longer on each message, so
//! a client without pauses would do many times its real work per second. Work therefore also adds its usual
//! price to the host's *backlog*, which drains as time passes. A short backlog delays nothing, as on a
//! machine with idle CPUs. Beyond [`BACKLOG_NS_MAX`], the clock advances by the full price.
//!
//! Calls on files take no tick, so that a run depends neither on its log nor on whether a runtime has cached
//! its compiled code. Each thread has a second backlog for them, which is long enough for a program's start.
//!
//! **Invariant.** Every call has a price. A loop that ends at a time therefore makes about as many calls as
//! on Linux, once it has filled its backlog.

use super::clock::{FOREVER_NS, TICK_NS};
use super::mailboxes::Mailbox;
use super::{Phase, Shared};

/// What some work costs a busy host, including the program's usual share, in nanoseconds.
#[derive(Clone, Copy)]
pub(crate) enum Price {
    /// The kernel only finds that a descriptor is not open.
    Trivial = 250,
    Call = 3_000,
    /// A call on a file, or any other at which the process must stop for the stepper.
    Stop = 10_000,
    Transfer = 20_000,
    /// A file is opened for writing, which may create or empty it.
    Creation = 40_000,
    /// A thread waits, and is woken later.
    Switch = 50_000,
    Thread = 60_000,
    /// A `fork` or an `execve`.
    Process = 600_000,
}

impl Shared {
    pub(crate) fn add_backlog(&self, price: Price) {
        self.add_backlog_ns(price as u64);
    }

    /// The price is that of a whole message, which a program may read or write byte by byte.
    pub(crate) fn note_transfer(&self, bytes: usize) {
        self.add_backlog_ns((bytes as u64).saturating_mul(TICK_NS).min(Price::Transfer as u64));
        self.note_progress();
    }

    pub(crate) fn charge_transfer(&self, bytes: usize) {
        self.clock.spend(TICK_NS);
        self.note_transfer(bytes);
    }

    /// Charges for a read that has got data. `flags` are those of the file's mailbox. An event loop that
    /// keeps waking itself through an eventfd is polling.
    pub(crate) fn charge_read(&self, flags: u16, bytes: usize) {
        if flags & Mailbox::COUNTER == 0 {
            self.charge_transfer(bytes);
        } else if flags & Mailbox::BLOCKING == 0 {
            self.charge_poll();
        } else {
            self.clock.spend(TICK_NS);
        }
    }

    /// Charges for a write to a channel. The reader is on the same host, and pays for the transfer.
    pub(crate) fn charge_write(&self, flags: u16) {
        self.clock.spend(TICK_NS);
        if flags & Mailbox::UNIX != 0 {
            self.note_progress();
        }
    }

    fn add_backlog_ns(&self, price_ns: u64) {
        // The price is that of a busy host.
        self.owe(price_ns / 2);
        self.lengthen_backlog(price_ns);
    }

    /// Charges for an observable call that the guest cannot answer. A slow machine already charges for calls.
    pub(crate) fn charge_stop(&self, price: Price) {
        self.lengthen_backlog(price as u64);
    }

    fn lengthen_backlog(&self, price_ns: u64) {
        if self.clock.is_steady.get() {
            return;
        }
        let now_ns = self.clock.now();
        let end_ns = self.backlog_end_ns.get().min(FOREVER_NS).max(now_ns) + price_ns;
        self.backlog_end_ns.set(end_ns);
        self.clock.spend(end_ns.saturating_sub(now_ns + BACKLOG_NS_MAX));
    }

    pub(crate) fn charge_call(&self) {
        self.clock.spend(TICK_NS);
        self.add_backlog(Price::Call);
    }

    /// Charges virtual time for a call that makes progress. Unlike polling, repeated calls do not get more
    /// expensive.
    pub(crate) fn charge_work(&self) {
        self.charge_transfer(usize::MAX);
    }

    /// Adds to the running thread's backlog of calls on files. The clock stays where it is.
    pub(crate) fn add_file_backlog(&self, price: Price) {
        if !self.clock.is_steady.get() {
            let end_ns = self.clock.now() + self.file_backlog_ns() + price as u64;
            self.thread().file_backlog_end_ns.set(end_ns);
        }
    }

    pub(super) fn is_file_backlog_full(&self) -> bool {
        self.file_backlog_ns() > FILE_BACKLOG_NS_MAX
    }

    /// Holds the running thread at the entry of its call if that backlog is full. Other threads run
    /// meanwhile.
    pub(super) fn stalls_for_files(&self) -> bool {
        let is_full = self.is_file_backlog_full();
        if is_full {
            let excess_ns = self.file_backlog_ns() - FILE_BACKLOG_NS_MAX;
            self.thread().has_stalled.set(true);
            self.end_turn(Phase::ENTERING, 0, self.clock.now() + excess_ns + FILE_STALL_NS);
        }
        is_full
    }

    /// Whether both backlogs can take so many further calls at once without a delay.
    #[allow(dead_code, reason = "only the stepper replays calls, and only in some builds")]
    pub(crate) fn has_room_for(&self, stops: u64, file_calls: u64) -> bool {
        let backlog_ns = self.backlog_end_ns.get().min(FOREVER_NS).saturating_sub(self.clock.now());
        backlog_ns + stops * Price::Stop as u64 <= BACKLOG_NS_MAX
            && self.file_backlog_ns() + file_calls * Price::Stop as u64 <= FILE_BACKLOG_NS_MAX
    }

    fn file_backlog_ns(&self) -> u64 {
        self.thread().file_backlog_end_ns.get().min(FOREVER_NS).saturating_sub(self.clock.now())
    }
}

const BACKLOG_NS_MAX: u64 = 20_000_000;
const FILE_BACKLOG_NS_MAX: u64 = 200_000_000;
/// Each stall ends a step, so one makes room for many calls.
const FILE_STALL_NS: u64 = 1_000_000;
