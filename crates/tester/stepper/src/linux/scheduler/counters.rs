//! The statistics that a [spinning](super::spinning) thread keeps, such as how often it has taken a mutex.
//!
//! A counter cannot end a loop that only adds to it in place and never looks at it or at the flags of the
//! addition. Such a loop is idle although its state does not repeat. But the counter tells how often the
//! thread went round before the real clock interrupted it. So the stepper skips ahead to a round that does
//! not depend on that: the next in which one counter reaches a fixed target. All counters advance by the
//! same number of rounds, which gives the state that the loop itself would have reached.

use libc::user_regs_struct;

use crate::host::call;
use crate::host::tracee::Tracee;
use crate::linux::kernel::arch;
use crate::linux::kernel::operands::{Access, Flags, Operand};

/// The instruction that a thread is about to execute.
pub(crate) struct Instruction {
    operand: Option<Operand>,
    /// The value of the operand, unless its access is [`Access::Other`].
    value: Option<i64>,
    flags: Flags,
}

pub(crate) struct Counter {
    operand: Operand,
    /// The change in one round, which is not 0.
    step: i64,
}

impl Instruction {
    pub(crate) fn next(tracee: Tracee, registers: &user_regs_struct) -> Self {
        let code = tracee.read(*call::pc(&mut { *registers }), 16).unwrap_or_default();
        let operand = arch::operand(&code, registers);
        let value = operand.filter(|it| it.access != Access::Other).and_then(|it| it.read(tracee));
        Self { operand, value, flags: arch::flags(&code) }
    }

    /// The memory that belongs to the thread's state here, although no register shows it.
    pub(super) fn hidden_state(&self) -> Option<i64> {
        self.value.filter(|_| self.operand.is_some_and(|it| it.access == Access::Computes))
    }
}

/// The counters of a loop whose other state repeats, or `None` if one of them may end it. `trace` has at
/// least two rounds.
pub(super) fn of_idle_loop(trace: &[Instruction], period: usize) -> Option<Vec<Counter>> {
    let trace = &trace[trace.len() - 2 * period..];
    let mut counters: Vec<Counter> = Vec::new();
    for (place, (first, second)) in trace.iter().zip(&trace[period..]).enumerate() {
        let Some(operand) =
            first.operand.filter(|it| it.access == Access::Counts && first.value != second.value)
        else {
            continue;
        };
        let is_used =
            trace.iter().filter_map(|it| it.operand).any(|it| it != operand && it.overlaps(operand));
        let flags = trace[place + 1..].iter().map(|it| it.flags).find(|&it| it != Flags::Kept);
        if is_used || flags.unwrap_or(Flags::Replaced) == Flags::Read {
            return None;
        }
        if counters.iter().all(|it| it.operand != operand) {
            counters.push(Counter { operand, step: operand.wrap(second.value?.wrapping_sub(first.value?)) });
        }
    }
    // Skipping rounds must not make a counter overflow.
    counters.iter().all(|it| it.operand.bytes == 8 && it.step.unsigned_abs() <= STEP_MAX).then_some(counters)
}

/// Advances the counters of a thread that is at the chosen point of its loop.
///
/// If the real clock has interrupted the thread, the distance must exceed the rounds that it can have made.
/// Otherwise a short one serves the threads that wait for a counter to grow.
pub(super) fn skip_rounds(tracee: Tracee, counters: &[Counter], was_interrupted: bool) {
    let leader = counters.iter().min_by_key(|it| it.operand.address);
    let Some((leader, value)) = leader.and_then(|it| Some((it, it.operand.read(tracee)?))) else { return };
    let distance: i64 = if was_interrupted { 1 << 32 } else { 1 << 16 };
    // The targets lie a little before the multiples, so that none is close to a counter that starts near 0.
    let rounds =
        distance - value.wrapping_div_euclid(leader.step).wrapping_add(distance / 16).rem_euclid(distance);
    for Counter { operand, step } in counters {
        if let Some(value) = operand.read(tracee) {
            let bytes = value.wrapping_add(step.wrapping_mul(rounds)).to_le_bytes();
            // The thread has just written there, so this fails only if it has died.
            let _ = tracee.write(operand.address, &bytes[..operand.bytes]);
        }
    }
}

impl Operand {
    fn read(self, tracee: Tracee) -> Option<i64> {
        let mut bytes = [0; 8];
        bytes[..self.bytes].copy_from_slice(&tracee.read(self.address, self.bytes).ok()?);
        Some(self.wrap(i64::from_le_bytes(bytes)))
    }

    /// Reduces a number to a signed one of this width.
    fn wrap(self, value: i64) -> i64 {
        let unused_bits = 64 - 8 * self.bytes;
        value << unused_bits >> unused_bits
    }

    fn overlaps(self, other: Self) -> bool {
        other.address.wrapping_sub(self.address) < self.bytes as u64
            || self.address.wrapping_sub(other.address) < other.bytes as u64
    }
}

const STEP_MAX: u64 = 256;
