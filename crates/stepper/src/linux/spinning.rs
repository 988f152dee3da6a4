//! Preempts a thread that runs in a loop without system calls.
//!
//! The watchdog interrupts a busy thread at an arbitrary instruction, and the stepper then single-steps it.
//! If its registers and its stack repeat with some period, the thread is making no progress, and it does not
//! matter how often it has gone round. It is stepped to a point of the loop that depends only on the seed,
//! and parked there until another thread has run. Any other thread continues as if nothing had happened.
//!
//! From then on, a breakpoint at that point catches the thread without the watchdog, which is far cheaper and
//! also deterministic. The breakpoint sees too little to prove that the thread is idle, so the thread is
//! probed again if nothing wakes it for a while.
//!
//! A thread whose state keeps changing is preempted only when it has used the program's `stall_limit` of CPU
//! time, at an instruction that the real clock decides. The run may then not repeat, which its hash shows.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use libc::user_regs_struct;

use super::Stepper;
use super::scheduler::{Parked, Spin, State};
use crate::Notice;
use crate::host::tracee::Tracee;

/// How the running thread is being followed until its next system call.
#[derive(Default)]
pub(super) struct Pursuit {
    probe: Option<Probe>,
    /// The point, and the states in which the thread has reached it.
    trap: Option<(u64, Vec<u64>)>,
    is_stepping_over: bool,
    /// Whether a thread that the real clock has preempted is running for a whole slice.
    is_free: bool,
    /// The byte that the breakpoint replaces while the thread runs.
    original: Option<u8>,
}

enum Probe {
    /// The state after each instruction so far, and the first length at which to look for a loop.
    Recording(Vec<Snapshot>, usize),
    /// The number of instructions up to the chosen point, and the period.
    Seeking(usize, usize),
}

/// The address of the next instruction, and a hash of the registers and the stack.
type Snapshot = (u64, u64);

impl Spin {
    fn new(tracee: Tracee, point: u64, period: usize, slices: u32) -> Self {
        Self { point, code: tracee.read_words(point).ok(), period, slices, parks: 0, misses: 0, stops: 0 }
    }
}

impl Pursuit {
    /// Resumes the thread for one instruction if it is being followed that closely, and says so.
    pub(super) fn single_steps(&mut self, tracee: Tracee) -> bool {
        const PUSHF: u8 = 0x9c;
        self.original = None;
        // A stepped `pushf` would save the trap flag, which the program would later set for itself.
        let is_at_pushf =
            || tracee.registers().and_then(|it| tracee.read(it.rip, 1).ok()) == Some(vec![PUSHF]);
        if (self.probe.is_some() || self.is_stepping_over) && is_at_pushf() {
            self.trap.take_if(|_| self.is_stepping_over);
            (self.probe, self.is_stepping_over) = (None, false);
        }
        (self.probe.is_some() || self.is_stepping_over).then(|| tracee.single_step()).is_some()
    }

    pub(super) fn set_breakpoint(&mut self, tracee: Tracee) {
        self.original = self.trap.as_ref().and_then(|&(point, _)| tracee.patch_byte(point, BREAKPOINT));
    }

    /// Removes the breakpoint from a thread that has stopped, or from a copy of its process.
    pub(super) fn restore(&self, tracee: Tracee) {
        if let (Some((point, _)), Some(original)) = (&self.trap, self.original)
            && tracee.read(*point, 1).is_ok_and(|byte| byte == [BREAKPOINT])
        {
            tracee.patch_byte(*point, original);
        }
    }
}

impl Stepper {
    /// `is_due` says that the thread continues because it has been parked for long enough.
    pub(super) fn begin_pursuit(&mut self, tracee: Tracee, is_parked: bool, is_due: bool) -> Pursuit {
        let Some(task) = self.task(tracee) else { return Pursuit::default() };
        task.spin.take_if(|spin| {
            spin.stops += 1;
            spin.stops > STOPS_MAX || tracee.read_words(spin.point).ok() != spin.code
        });
        let Some(spin) = task.spin else { return Pursuit::default() };
        // A fixed point could be one at which the thread holds the lock that the others need.
        if spin.slices == 0 && is_parked && (is_due || spin.parks.is_multiple_of(PARKS_PER_POINT)) {
            return Pursuit {
                probe: Some(Probe::Recording(Vec::new(), 2 * spin.period + 1)),
                ..Pursuit::default()
            };
        }
        Pursuit { trap: (!is_due).then(|| (spin.point, Vec::new())), is_free: is_due, ..Pursuit::default() }
    }

    /// Notes that a thread has made a call. If it did so within its slice, it is probably done computing.
    pub(super) fn end_pursuit(&mut self, tracee: Tracee, pursuit: &Pursuit) {
        if let Some(task) = self.task(tracee).filter(|_| pursuit.is_free) {
            task.spin.take_if(|spin| {
                spin.misses += MISSES_MAX / 2;
                spin.misses >= MISSES_MAX
            });
        }
    }

    /// The CPU time after which the real clock preempts a thread.
    pub(super) fn slice_of(&self, spin: Option<Spin>) -> Duration {
        if spin.is_some_and(|spin| spin.slices > 0) { SLICE } else { self.stall_limit }
    }

    /// Handles a stop for SIGTRAP, unless it is the program's own. Returns whether the thread keeps running.
    pub(super) fn trapped(&mut self, tracee: Tracee, pursuit: &mut Pursuit) -> Option<bool> {
        if std::mem::take(&mut pursuit.is_stepping_over) {
            return Some(true);
        }
        let mut registers = tracee.registers()?;
        if let Some(probe) = pursuit.probe.take() {
            // When the watchdog's probe began must not decide how often the breakpoint is reached.
            let is_at_trap = pursuit.trap.as_ref().is_some_and(|(point, _)| *point == registers.rip);
            return Some(is_at_trap || self.continue_probe(tracee, &registers, probe, pursuit));
        }
        let (point, states) = pursuit.trap.as_mut().filter(|(point, _)| *point + 1 == registers.rip)?;
        registers.rip = *point;
        tracee.set_registers(&registers);
        let state = hash(tracee, &registers, self.clock.budget());
        let spin = self.task(tracee)?.spin.as_mut()?;
        if states.contains(&state) || spin.slices > 0 && states.len() == HITS_MAX {
            spin.misses = if spin.slices == 0 { 0 } else { spin.misses };
            self.park(tracee, Some(UNPROVEN_NS));
            return Some(false);
        }
        states.push(state);
        pursuit.is_stepping_over = states.len() <= HITS_MAX;
        if !pursuit.is_stepping_over {
            (pursuit.trap, spin.misses) = (None, spin.misses + 1);
            self.task(tracee)?.spin.take_if(|spin| spin.misses >= MISSES_MAX);
        }
        Some(true)
    }

    /// Handles a stop that the watchdog has caused. Returns whether the thread keeps running.
    pub(super) fn interrupted(&mut self, tracee: Tracee, pursuit: &mut Pursuit, is_overdue: bool) -> bool {
        if !is_overdue || pursuit.probe.is_some() || pursuit.is_stepping_over {
            // A second probe of the same loop would draw a second random number.
            pursuit.probe.get_or_insert_with(|| Probe::Recording(Vec::new(), WINDOWS[0]));
            return true;
        }
        let (Some(registers), limit) = (tracee.registers(), self.stall_limit) else { return true };
        let Some(task) = self.task(tracee) else { return true };
        let slices = task.spin.map_or(0, |spin| spin.slices) + 1;
        task.spin = Some(Spin::new(tracee, registers.rip, 0, slices));
        if slices == 1 {
            let what = format!("used {} s of CPU time without a system call", limit.as_secs_f64());
            self.notice(Notice::Leak(format!(
                "was preempted by the real clock when {} {what}",
                super::watchdog::describe(tracee)
            )));
        }
        // A long computation first takes as much virtual time as real time. An endless one must get cheaper.
        let excess = slices.saturating_sub((limit.as_millis() / SLICE.as_millis()) as u32);
        self.park(tracee, Some(SLICE.as_nanos() as u64 * u64::from(excess.clamp(1, SLICE_FACTOR_MAX))));
        false
    }

    fn continue_probe(
        &mut self,
        tracee: Tracee,
        registers: &user_regs_struct,
        probe: Probe,
        pursuit: &mut Pursuit,
    ) -> bool {
        pursuit.probe = match probe {
            Probe::Recording(mut states, window) => {
                states.push((registers.rip, hash(tracee, registers, self.clock.budget())));
                let count = states.len();
                if let Some((period, start)) =
                    [window, WINDOWS[1]].contains(&count).then(|| find_loop(&states)).flatten()
                {
                    let chosen = start + self.schedule.below(period as u64) as usize;
                    Some(Probe::Seeking((chosen + period - count % period) % period, period))
                } else {
                    let may_repeat = count != window || states[1..].contains(&states[0]);
                    (may_repeat && count < WINDOWS[1]).then_some(Probe::Recording(states, window))
                }
            }
            Probe::Seeking(0, period) => {
                let spin = Spin::new(tracee, registers.rip, period, 0);
                self.task(tracee).into_iter().for_each(|task| task.spin = Some(spin));
                self.park(tracee, None);
                return false;
            }
            Probe::Seeking(left, period) => Some(Probe::Seeking(left - 1, period)),
        };
        true
    }

    fn park(&mut self, tracee: Tracee, limit_ns: Option<u64>) {
        // Threads that spin for each other must let time pass.
        let pause_ns = PAUSE_NS_MIN << self.parks_without_call.min(PAUSE_DOUBLINGS_MAX);
        self.parks_without_call += 1;
        let (now_ns, turns) = (self.clock.now(), self.turns);
        let Some(task) = self.task(tracee) else { return };
        task.spin.iter_mut().for_each(|spin| (spin.parks, spin.stops) = (spin.parks + 1, 0));
        let deadline_ns = limit_ns.map(|limit_ns| now_ns + limit_ns);
        task.state = State::Parked(Parked { turns, earliest_ns: now_ns + pause_ns, deadline_ns });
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

/// A finite loop has its counter in a register or in the memory that an instruction updates, or uses up its
/// clock reads.
fn hash(tracee: Tracee, r: &user_regs_struct, clock_reads_left: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    clock_reads_left.hash(&mut hasher);
    [r.rip, r.rsp, r.rbp, r.rax, r.rbx, r.rcx, r.rdx, r.rsi, r.rdi].hash(&mut hasher);
    [r.r8, r.r9, r.r10, r.r11, r.r12, r.r13, r.r14, r.r15].hash(&mut hasher);
    // The registers of the x87 unit, and then the 16 of SSE.
    tracee.vector_registers()[4..52].hash(&mut hasher);
    let updated = tracee.read(r.rip, 16).ok().and_then(|code| super::operand::updated_address(&code, r));
    updated.and_then(|address| tracee.read_u32(address).ok()).hash(&mut hasher);
    tracee.read(r.rsp.wrapping_sub(128), 384).ok().hash(&mut hasher);
    hasher.finish()
}

/// The numbers of instructions after which to look for a loop, which may have half as many.
const WINDOWS: [usize; 2] = [1001, 2000];
const BREAKPOINT: u8 = 0xcc;
/// A thread that passes its point this often in different states is making progress.
const HITS_MAX: usize = 16;
const MISSES_MAX: u32 = 8;
/// A thread that stops this often without being parked has left its loop for good.
const STOPS_MAX: u32 = 200;
const PARKS_PER_POINT: u32 = 16;
const UNPROVEN_NS: u64 = 10_000_000;
const PAUSE_NS_MIN: u64 = 20_000;
const PAUSE_DOUBLINGS_MAX: u32 = 12;
const SLICE: Duration = Duration::from_millis(20);
const SLICE_FACTOR_MAX: u32 = 25;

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
