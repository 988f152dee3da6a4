//! What the [`places`](super::places) and the [holds](super::preemption) tell each other.

#![cfg_attr(
    not(all(target_arch = "x86_64", feature = "preemption")),
    expect(dead_code, reason = "there are no places")
)]

use std::hash::{Hash as _, Hasher as _};
use std::ops::Range;

use crate::{FixedHasher, Focus, Notice, Strategy, Synchronisation};

/// What the stepper must do for the places of a process, which cannot run it or reach the user themselves.
pub(crate) enum Request {
    Notice(Notice),
    /// Map memory for code and data at exactly these addresses.
    Map(Range<u64>),
}

/// The places that should trap at every visit.
#[derive(Clone, Copy)]
pub(crate) struct Interest {
    pub(crate) strategy: Strategy,
    pub(crate) seed: u64,
    /// A place is among them with a chance of its weight in so many.
    pub(crate) odds: u64,
    /// They are watched for so many visits. A large program would spend them all on its start, so it gets as
    /// many again once `second_start` of its functions have run.
    pub(crate) visits: u64,
    pub(super) second_start: u64,
}

/// The places that trap while the seed chooses no holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tracing {
    /// All, each at so many visits.
    All { visits: u8 },
    /// Those of one line at every visit, and perhaps all locks at their first few.
    Line { focus: Focus, has_locks: bool },
}

impl Tracing {
    /// Of a trail. An interpreter finds a late line with as many, and so finds each line of a trail.
    pub(super) const VISITS: u8 = 8;

    pub(super) fn visits(self) -> u8 {
        match self {
            Self::All { visits } => visits,
            Self::Line { has_locks: true, .. } => 2 * Self::VISITS,
            Self::Line { .. } => Self::VISITS,
        }
    }
}

/// Why places on the paths that have run lately should trap at once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Provocation {
    /// A held thread waits for any rival.
    Ambush,
    /// The caller waits for a hold.
    Awaited,
    /// Several threads get work in one step.
    Collision,
    /// The same, but the caller has arranged it, and will seldom repeat it.
    ArrangedCollision,
    Request,
    /// A test of a suite may have started a thread.
    Thread,
}

impl Provocation {
    /// Requests are frequent, and the budget suffices for only a few holds in each.
    pub(super) fn share_of(self, places: u64) -> u64 {
        match self {
            Self::Request => places / 2,
            Self::Thread => places / 8,
            Self::ArrangedCollision => 4 * places,
            _ => places,
        }
    }
}

/// What a stop for SIGTRAP means.
pub(crate) enum Trap {
    /// It has nothing to do with the places.
    Other,
    /// The thread simply continues.
    Passed,
    Place(Visit),
}

/// A thread at a place where it can be held.
#[derive(Clone, Default)]
pub(crate) struct Visit {
    /// The source line, if it is known.
    pub(crate) place: String,
    /// Of the instruction or the bytecode, if it is known.
    pub(super) address: u64,
    /// Whether it counts as the program's own code. A library's gets fewer holds.
    pub(crate) is_own: bool,
    /// Whether it is in an installed package of Python, which counts as own code for the schedule. While
    /// places are traced, so is compiled code that the author has not written.
    pub(crate) is_in_package: bool,
    /// 0 for a rare place. It grows with the square root of the earlier visits.
    pub(super) familiarity: u64,
    /// If the place is one of an [`Interest`], the strategy and the address.
    pub(crate) watched: Option<(Strategy, u64)>,
    /// Whether it has trapped only because a strategy has chosen to watch it.
    pub(super) is_incidental: bool,
    /// At a watched place, the memory that the instruction uses, or the first argument of its call.
    pub(crate) target: Option<u64>,
    /// The address and the value of the memory that the next instruction updates without a lock.
    pub(crate) update: Option<(u64, Vec<u8>)>,
    /// The memory that contains the GIL, if the thread has one.
    pub(super) gil: Range<u64>,
    /// How often the thread has woken another one since it was at the place.
    pub(crate) wakes: u8,
    /// While places are traced: the address of the goroutine, what it does, and which lock or channel it
    /// takes.
    pub(super) goroutine: Option<u64>,
    pub(super) synchronisation: Option<Synchronisation>,
    pub(super) lock: Option<u64>,
    /// The system call at whose entry the thread is, if it is at no place.
    pub(super) call: Option<i64>,
}

impl Visit {
    /// Whether the place is in the program's own code, and has hardly ever been reached.
    pub(super) fn is_rare(&self) -> bool {
        self.is_own && self.familiarity == 0
    }

    /// See [`Sighting::actor`](crate::Sighting::actor).
    pub(super) fn actor(&self, thread_id: i32) -> u64 {
        self.goroutine.unwrap_or(thread_id.unsigned_abs().into())
    }

    /// Names the instruction wherever its file is loaded.
    pub(super) fn site(&self) -> u64 {
        let mut hasher = FixedHasher::default();
        (&self.place, self.address % 4096).hash(&mut hasher);
        hasher.finish()
    }
}
