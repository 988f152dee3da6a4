//! The state of a host's scheduler, in memory that the stepper shares with all processes of the host.
//!
//! This module is compiled twice: into the stepper, and into the guest that runs inside the program. Either
//! can choose the next thread ([`turns`]) and answer the most frequent calls ([`quick`], [`epolls`]), with
//! the same result. It may therefore use nothing but `core`.
//!
//! **Invariant.** The program can overwrite all of this memory. Every bit pattern is valid, every index is
//! checked, and nothing here decides what the program may access.

#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    reason = "registers hold C integers of every width and sign, which the kernel truncates in the same way"
)]
#![cfg_attr(target_arch = "aarch64", allow(dead_code, reason = "the guest takes no calls there"))]

pub(crate) mod clock;
pub(crate) mod costs;
mod dispositions;
pub(crate) mod epolls;
pub(crate) mod idling;
pub(crate) mod lent_files;
pub(crate) mod mailboxes;
pub(crate) mod number;
pub(crate) mod quick;
pub(crate) mod random;
pub(crate) mod speed;
mod turns;

use core::cell::Cell;
use core::sync::atomic::AtomicU64;

use self::clock::Clock;
use self::dispositions::Dispositions;
use self::epolls::Epolls;
use self::lent_files::LentFiles;
use self::mailboxes::Mailboxes;
use self::random::Random;
use self::speed::Speed;

#[repr(C)]
pub(crate) struct Shared {
    pub(crate) guest_stack: [Cell<u64>; 2048],
    /// The address of the running thread's context, or 0 if the guest must leave every call to the stepper.
    pub(crate) context_address: Cell<u64>,
    /// Whether the guest may use `xsave`, and `rdfsbase`.
    pub(crate) has_xsave: Flag,
    pub(crate) has_fs_base: Flag,
    pub(crate) clock: Clock,
    /// When the host will have worked off its backlog; see [`costs`].
    backlog_end_ns: Cell<u64>,
    pub(crate) speed: Speed,
    /// The host's CPU time when the running thread's turn began.
    turn_start_ns: Cell<u64>,
    pub(crate) schedule: Random,
    /// Until then, the threads' priorities decide which of them runs.
    priorities_end_ns: Cell<u64>,
    /// Whether the call at the next stop has already passed [`Self::admit`] in the guest.
    pub(crate) is_admitted: Flag,
    /// While the guest attempts a call on sockets: the [`Self::charges`] before that. Otherwise 0.
    pub(crate) charges_before_attempt: Cell<u64>,
    /// The slot of the running thread.
    pub(crate) current: Cell<usize>,
    /// A slot that the guest has chosen and cannot run. Otherwise it is out of range.
    pub(crate) chosen: Cell<usize>,
    pub(crate) step_end_ns: Cell<u64>,
    /// From this time on, only the stepper knows which threads can run.
    pub(crate) limit_ns: Cell<u64>,
    /// Whether a short wait passes within the step.
    pub(crate) may_skip: Flag,
    /// Whether a signal is pending anywhere on the host.
    pub(crate) has_signals: Flag,
    /// How many turns have begun, and how many calls. The watchdog reads the latter at any time.
    pub(crate) turns: Cell<u64>,
    pub(crate) calls: AtomicU64,
    /// The number of threads, and the number of slots up to the last one in use.
    pub(crate) alive: Cell<usize>,
    pub(crate) slots_used: Cell<usize>,
    pub(crate) lent_files: LentFiles,
    pub(crate) dispositions: Dispositions,
    pub(crate) mailboxes: Mailboxes,
    pub(crate) epolls: Epolls,
    /// For [`entry::SWITCH_VECTORS`]: the address of the next context, and the thread's rax, rcx, rdx and
    /// rip.
    pub(crate) detour: [Cell<u64>; 5],
    threads: [Thread; THREADS_MAX],
    contexts: [Context; THREADS_MAX],
}

#[repr(C)]
#[derive(Default)]
pub(crate) struct Thread {
    /// It can run from this time on.
    pub(crate) due_ns: Cell<u64>,
    pub(crate) phase: Cell<Phase>,
    pub(crate) priority: Cell<u64>,
    /// The ids that the program sees.
    pub(crate) id: Cell<i32>,
    pub(crate) process: Cell<i32>,
    /// The process whose memory it uses, which is another one after `CLONE_VM`.
    pub(crate) memory: Cell<i32>,
    /// How often it has slept or waited on a futex.
    pub(crate) waits: Cell<u32>,
    /// What its call returns, unless something wakes it first.
    pub(crate) result: Cell<i64>,
    pub(crate) futex: Cell<Futex>,
    /// The blocked signals.
    pub(crate) mask: Cell<u64>,
    /// The number of polling calls since the thread last waited or transferred data. `file_calls` counts file
    /// operations over the same period.
    pub(crate) polls: Cell<u64>,
    pub(crate) file_calls: Cell<u64>,
    /// When it will have worked off its backlog of file operations; see [`costs`].
    pub(crate) file_backlog_end_ns: Cell<u64>,
    /// The polls that have found ready files over that period, and since it last woke a thread.
    pub(crate) ready_polls: Cell<u64>,
    /// A digest of its registers when it last read the CPU's counter.
    pub(crate) state_at_counter: Cell<u64>,
    /// Its CPU time before the current turn.
    pub(crate) cpu_ns: Cell<u64>,
    /// That of the ended threads of its process, which it keeps for them.
    pub(crate) inherited_cpu_ns: Cell<u64>,
    /// The time that its work has taken, and that has not passed yet; see [`speed`].
    pub(crate) debt_ns: Cell<u64>,
    /// Whether its runtime may read a monotonic [`clock`] in order to print.
    pub(crate) is_interpreted: Flag<u8>,
    /// Whether it has already stalled before its current call.
    pub(crate) has_stalled: Flag<u8>,
    /// Whether the guest has saved its context. It can resume no other.
    pub(crate) is_in_guest: Flag<u8>,
}

pub(crate) mod priority {
    /// Of a thread that has not been given another one, so that it runs until it is.
    pub(crate) const FIRST: u64 = u64::MAX;
    /// Of a thread that has yielded.
    pub(crate) const LAST: u64 = 0;
}

/// How a thread continues. It is no enum, because the program can store any number.
#[repr(transparent)]
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Phase(u64);

impl Phase {
    /// With its saved registers. If the stepper holds the thread, it knows better.
    pub(crate) const READY: Self = Self(0);
    /// With a call that has not been handled yet.
    pub(crate) const ENTERING: Self = Self(1);
    /// With the result of its call. A signal interrupts the last two.
    pub(crate) const RETURNING: Self = Self(2);
    pub(crate) const SLEEPING: Self = Self(3);
    pub(crate) const ON_FUTEX: Self = Self(4);
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(crate) struct Futex {
    pub(crate) address: u64,
    pub(crate) value: u32,
    pub(crate) bits: u32,
    pub(crate) operation: u64,
}

/// The registers of a thread that is not running, in the formats of ptrace.
#[repr(C, align(64))]
pub(crate) struct Context {
    pub(crate) vectors: [Cell<u64>; VECTOR_WORDS],
    pub(crate) registers: [Cell<u64>; 34],
}

#[repr(transparent)]
#[derive(Default)]
pub(crate) struct Flag<T = u64>(Cell<T>);

impl<T: Copy + PartialEq + From<bool>> Flag<T> {
    pub(crate) fn get(&self) -> bool {
        self.0.get() != T::from(false)
    }

    pub(crate) fn set(&self, value: bool) {
        self.0.set(value.into());
    }
}

impl Shared {
    pub(crate) fn threads(&self) -> &[Thread] {
        &self.threads[..self.slots_used.get().min(THREADS_MAX)]
    }

    pub(crate) fn slot(&self, slot: usize) -> &Thread {
        &self.threads[slot % THREADS_MAX]
    }

    /// The running thread.
    pub(crate) fn thread(&self) -> &Thread {
        self.slot(self.current.get())
    }

    pub(crate) fn context(&self, slot: usize) -> &Context {
        &self.contexts[slot % THREADS_MAX]
    }

    /// Lets the guest take the calls of the running thread.
    pub(crate) fn enable_guest(&self) {
        self.context_address.set(Self::address_of_context(self.current.get()));
    }

    /// Where the program's processes have a thread's context.
    pub(crate) fn address_of_context(slot: usize) -> u64 {
        STATE + (core::mem::offset_of!(Self, contexts) + slot % THREADS_MAX * size_of::<Context>()) as u64
    }
}

pub(crate) const THREADS_MAX: usize = 4096;
/// On x86-64, the state that `xsave` stores up to that of AVX-512.
pub(crate) const VECTOR_WORDS: usize = if cfg!(target_arch = "x86_64") { 336 } else { 67 };
/// The components of that state: x87, SSE, AVX, AVX-512 and APX.
#[cfg(target_arch = "x86_64")]
pub(crate) const XSAVE_MASK: u64 = 0x8_00e7;
pub(crate) const NEVER: u64 = u64::MAX;

/// Every process has the vDSO, the guest's code and [`Shared`] at these addresses.
pub(crate) const BASE: u64 = 0x7000_0000;
pub(crate) const CODE: u64 = BASE + 0x1_0000;
pub(crate) const STATE: u64 = BASE + 0x2_0000;

/// The offsets of the guest's entry points in its code.
pub(crate) mod entry {
    /// Makes a system call at which the thread stops, again and again. A register has the previous result.
    pub(crate) const TRAP: u64 = 0;
    /// The functions of the vDSO.
    pub(crate) const CLOCK_GETTIME: u64 = 16;
    pub(crate) const GETTIMEOFDAY: u64 = 32;
    /// `time` on x86-64, and the return from a signal handler on aarch64.
    pub(crate) const THIRD: u64 = 48;
    /// Takes a call from a patched site.
    pub(crate) const CALL: u64 = 64;
    /// A `syscall` from which the filter passes a few calls on descriptors.
    pub(crate) const OWN_CALL: u64 = 76;
    /// Stops at a harmless system call when the guest has saved all threads and can run none. If the process
    /// continues from there, the guest loads the context of the thread that is then the running one.
    pub(crate) const WAIT: u64 = 96;
    pub(crate) const AFTER_WAIT: u64 = WAIT + 7;
    /// Saves the vector registers in the context at rcx, unless that is 0, and continues as
    /// [`Shared::detour`](super::Shared::detour) says. It needs the mask for `xsave` in edx and eax.
    pub(crate) const SWITCH_VECTORS: u64 = 128;
}
