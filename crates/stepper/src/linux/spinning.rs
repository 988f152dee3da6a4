//! Lets other threads run when one waits for them in a loop without system calls, as Go's scheduler can.
//!
//! The watchdog interrupts a busy thread at an arbitrary instruction. The stepper then single-steps it. If
//! its registers and its stack repeat with some period, the thread is making no progress, and it does not
//! matter how often it has gone round. It is stepped to a point of the loop that depends only on the seed,
//! and stalled there. Any other thread continues as if nothing had happened.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use libc::user_regs_struct;

use super::Stepper;
use super::scheduler::Cause;
use crate::host::tracee::Tracee;

pub(super) enum Probe {
    /// The state after each instruction so far.
    Recording(Vec<Snapshot>),
    /// The number of instructions up to the chosen point.
    Seeking(usize),
}

/// The address of the next instruction, and a hash of the registers and the stack.
type Snapshot = (u64, u64);

impl Stepper {
    /// Starts to probe a thread that the watchdog has interrupted, unless that has not helped before.
    pub(super) fn begin_probe(&mut self, tracee: Tracee) -> Option<Probe> {
        let may_help = self.tasks.len() > 1 && self.spins < SPINS_MAX;
        (may_help && self.task(tracee)?.spins < CONSECUTIVE_SPINS_MAX).then(|| Probe::Recording(Vec::new()))
    }

    /// Handles the stop after one instruction. Returns whether the thread keeps running.
    pub(super) fn continue_probe(&mut self, tracee: Tracee, probe: &mut Option<Probe>) -> bool {
        *probe = match (probe.take(), tracee.registers()) {
            (Some(Probe::Recording(mut states)), Some(registers)) => {
                states.push((registers.rip, hash(tracee, &registers, self.clock.budget())));
                let count = states.len();
                if let Some((period, start)) = WINDOWS.contains(&count).then(|| find_loop(&states)).flatten()
                {
                    // A fixed point could be one at which the thread holds the lock that the others need.
                    let chosen = start + self.schedule.below(period as u64) as usize;
                    Some(Probe::Seeking((chosen + period - count % period) % period))
                } else {
                    let may_repeat = count != WINDOWS[0] || states[1..].contains(&states[0]);
                    (may_repeat && count < WINDOWS[1]).then_some(Probe::Recording(states))
                }
            }
            (Some(Probe::Seeking(0)), _) => {
                self.spins += 1;
                self.task(tracee).into_iter().for_each(|task| task.spins += 1);
                let stall = self.stall(STALL_NS, Cause::Spin);
                self.set_state(tracee, stall);
                return false;
            }
            (Some(Probe::Seeking(left)), _) => Some(Probe::Seeking(left - 1)),
            _ => None,
        };
        true
    }
}

/// The period of a sequence, and the start of its least rotation, which does not depend on the phase.
///
/// The hashes only break ties. They cover dead values, such as the inode numbers from an earlier call, which
/// differ from run to run.
fn find_loop(states: &[Snapshot]) -> Option<(usize, usize)> {
    let period =
        (1..=states.len() / 2).find(|&period| states[period..] == states[..states.len() - period])?;
    let addresses: Vec<u64> = states.iter().map(|&(address, _)| address).collect();
    Some((
        period,
        (0..period).min_by_key(|&start| (&addresses[start..][..period], &states[start..][..period]))?,
    ))
}

/// A finite loop has its counter in a register or near the top of the stack, or uses up its clock reads.
fn hash(tracee: Tracee, r: &user_regs_struct, clock_reads_left: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    clock_reads_left.hash(&mut hasher);
    [r.rip, r.rsp, r.rbp, r.rax, r.rbx, r.rcx, r.rdx, r.rsi, r.rdi].hash(&mut hasher);
    [r.r8, r.r9, r.r10, r.r11, r.r12, r.r13, r.r14, r.r15].hash(&mut hasher);
    // The 16 vector registers of SSE follow the state of the x87 unit.
    tracee.vector_registers()[20..52].hash(&mut hasher);
    tracee.read(r.rsp.wrapping_sub(128), 384).ok().hash(&mut hasher);
    hasher.finish()
}

/// The numbers of instructions after which to look for a loop, which may have half as many.
const WINDOWS: [usize; 2] = [1001, 2000];
/// Longer than the stalls and the late wake-ups that the stepper causes.
const STALL_NS: std::ops::Range<u64> = 4_000_000..8_000_000;
/// Each spin costs real time, so a program that waits in this way by design is still reported.
const CONSECUTIVE_SPINS_MAX: u32 = 3;
const SPINS_MAX: u32 = 100;

#[cfg(test)]
mod tests {
    #[test]
    fn a_loop_is_entered_at_the_same_point_whatever_the_phase_and_the_dead_values() {
        let cycle = [7, 3, 9, 3, 5];
        for (phase, garbage) in (0..cycle.len()).flat_map(|phase| (0..16).map(move |it| (phase, it))) {
            let addresses: Vec<u64> = cycle.into_iter().cycle().skip(phase).take(23).collect();
            let states: Vec<_> = addresses.iter().map(|&address| (address, address ^ garbage)).collect();
            let (period, start) = super::find_loop(&states).unwrap();
            assert_eq!(addresses[start..start + period], [3, 5, 7, 3, 9]);
        }
        assert_eq!(super::find_loop(&[1, 2, 1, 2, 1, 3].map(|hash| (0, hash))), None);
    }
}
