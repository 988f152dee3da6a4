//! The virtual time that calls take.
//!
//! A call itself takes one tick. But on Linux the kernel and the program spend far longer on each message, so
//! a client without pauses would do many times its real work per second. Work therefore also adds its usual
//! price to the host's *backlog*, which drains as time passes. A short backlog delays nothing, as on a
//! machine with idle CPUs. Beyond [`BACKLOG_NS_MAX`], the clock advances by the full price.

use super::Shared;
use super::clock::{FOREVER_NS, TICK_NS};
use super::mailboxes::Mailbox;

/// What some work costs a busy host, including the program's usual share, in nanoseconds.
#[derive(Clone, Copy)]
pub(crate) enum Price {
    Call = 3_000,
    Transfer = 20_000,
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
        if self.clock.is_steady.get() {
            return;
        }
        // The price is that of a busy host.
        self.owe(price_ns / 2);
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
}

const BACKLOG_NS_MAX: u64 = 20_000_000;
