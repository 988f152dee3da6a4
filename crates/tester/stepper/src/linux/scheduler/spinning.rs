//! Preempts a thread that runs in a loop without system calls.
//!
//! The watchdog interrupts a busy thread at an arbitrary instruction. Most such threads are computing, so the
//! stepper first samples their state there, and single-steps only those that come back to one. If a thread's
//! registers and its stack repeat with some period, the thread is making no progress, and it does not matter
//! how often it has gone round. It is stepped to a point of the loop that depends only on the seed, and
//! parked there until another thread has run. Any other thread continues as if nothing had happened.
//! A loop that only keeps statistics makes no progress either; see [`counters`].
//!
//! From then on, a breakpoint at that point catches the thread without the watchdog, which is far cheaper and
//! also deterministic. The breakpoint sees too little to prove that the thread is idle, so the thread is
//! probed again if nothing wakes it for a while.
//!
//! The watchdog also samples threads that make few calls, and hands their
//! [`loops`](crate::linux::kernel::loops) over if these have a `pause`.
//!
//! A thread whose state keeps changing is preempted only when it has used the program's `stall_limit` of CPU
//! time, at an instruction that the real clock decides. The run may then not repeat, which its hash shows.
//! A thread that times ever longer computations would get there anyway, and is preempted sooner. If a
//! preempted thread leaves its loop as soon as another one has run, it was waiting, and its state shows the
//! real clock to the program. That causes [`Notice::Unrepeatable`].
//!
//! Once preempted, a computation takes as much virtual time as CPU time for another `stall_limit`. Then each
//! slice takes up to 25 times as much virtual time, so that an endless loop stays affordable.

use std::hash::{Hash as _, Hasher as _};
use std::time::Duration;

use libc::user_regs_struct;

use super::counters::{self, Counter, Instruction};
use super::switching::is_in_guest;
use crate::host::call;
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::arch;
use crate::linux::kernel::injection::TAMPERED;
use crate::linux::kernel::threads::{Parked, Siblings, Spin, State, Turn};
use crate::linux::kernel::watchdog::Busy;
use crate::{FixedHasher, IncidentKind, Notice};

/// How the running thread is being followed until its next system call.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Pursuit {
    probe: Option<Probe>,
    /// The point, and the states in which the thread has reached it.
    trap: Option<(u64, Vec<u64>)>,
    is_stepping_over: bool,
    /// How often a thread with news has reached the point at another depth of its stack.
    passes_elsewhere: u32,
    /// Whether the probe began after a number of rounds that the real clock has decided.
    was_interrupted: bool,
    /// Whether the point only serves to find out if a probe is worth its cost.
    is_sampling: bool,
    /// Whether a thread that the real clock has preempted is running for a whole slice.
    is_free: bool,
    /// The code that the breakpoint replaces while the thread runs.
    original: Option<Vec<u8>>,
}

enum Probe {
    Recording {
        states: Vec<Snapshot>,
        instructions: Vec<Instruction>,
        /// The first length at which to look for a loop.
        window: usize,
    },
    /// The thread was interrupted near what looks like `pause`. Only stepping shows where instructions begin.
    FindingPause { trace: Vec<u64> },
    /// `left` is the number of instructions up to the chosen point.
    Seeking { left: usize, period: usize, counters: Vec<Counter> },
}

/// The address of the next instruction, and a hash of the registers and the stack.
type Snapshot = (u64, u64);

impl Spin {
    fn new(tracee: Tracee, point: u64, period: usize, slices: u32) -> Self {
        Self {
            point,
            code: tracee.read_words(point).ok(),
            period,
            slices,
            parks: 0,
            misses: 0,
            stops: 0,
            has_news: false,
            stack: 0,
        }
    }

    /// The instructions after the loop may have gained or lost a breakpoint.
    fn has_same_code(&self, tracee: Tracee) -> bool {
        let bytes =
            |words: Option<[u64; 2]>| words.unwrap_or_default().into_iter().flat_map(u64::to_le_bytes);
        let mut pairs = bytes(self.code).zip(bytes(tracee.read_words(self.point).ok()));
        pairs.all(|(old, new)| old == new || arch::TRAP_OPCODES.iter().any(|it| [old, new].contains(it)))
    }
}

impl Probe {
    fn new(window: usize) -> Self {
        Self::Recording { states: Vec::new(), instructions: Vec::new(), window }
    }
}

impl Pursuit {
    pub(super) fn is_probing(&self) -> bool {
        self.probe.is_some() || self.is_sampling
    }

    /// A thread that traps at a place has not been going round in the same state.
    pub(super) fn abandon_probe(&mut self) {
        self.probe = None;
        self.is_stepping_over = false;
    }

    fn record(&mut self, window: usize) {
        if self.is_sampling {
            self.is_sampling = false;
            self.trap = None;
        }
        self.was_interrupted = true;
        self.probe = Some(Probe::new(window));
    }

    /// Probes the thread as if the watchdog had interrupted it.
    #[cfg(feature = "gdb")]
    pub(crate) fn suspect_loop(&mut self) {
        if self.probe.is_none() && !self.is_stepping_over {
            self.record(WINDOW);
        }
    }

    /// Whether the thread must run for one instruction only.
    pub(crate) fn single_steps(&mut self, tracee: Tracee) -> bool {
        self.original = None;
        let code = || tracee.read_u32(*call::pc(&mut tracee.registers()?)).ok();
        if (self.probe.is_some() || self.is_stepping_over)
            && !code().is_some_and(|it| arch::can_step(it.to_le_bytes()))
        {
            if self.is_stepping_over {
                self.trap = None;
            }
            self.probe = None;
            self.is_stepping_over = false;
        }
        self.probe.is_some() || self.is_stepping_over
    }

    pub(super) fn set_breakpoint(&mut self, tracee: Tracee) {
        self.original = self.trap.as_ref().and_then(|&(point, _)| {
            tracee.read(point, BREAKPOINT.len()).ok().filter(|_| tracee.patch(point, BREAKPOINT).is_ok())
        });
    }

    /// Removes the breakpoint from a thread that has stopped.
    pub(crate) fn restore(&self, tracee: Tracee) {
        if let (Some((point, _)), Some(original)) = (&self.trap, &self.original)
            && tracee.read(*point, BREAKPOINT.len()).is_ok_and(|code| code == BREAKPOINT)
        {
            let _ = tracee.patch(*point, original);
        }
    }
}

impl Stepper {
    /// `is_due` says that the thread continues because it has been parked for long enough.
    pub(super) fn begin_pursuit(&mut self, is_parked: bool, is_due: bool) -> Pursuit {
        let tracee = self.kernel.task().tracee;
        let task = self.kernel.task_mut();
        task.spin.take_if(|spin| {
            spin.stops += 1;
            spin.stops > STOPS_MAX || !spin.has_same_code(tracee)
        });
        let Some(spin) = task.spin else { return Pursuit::default() };
        // A fixed point could be one at which the thread holds the lock that the others need.
        if spin.slices == 0 && is_parked && (is_due || spin.parks.is_multiple_of(PARKS_PER_POINT)) {
            return Pursuit { probe: Some(Probe::new(2 * spin.period + 1)), ..Pursuit::default() };
        }
        let trap = (!is_due || spin.has_news).then(|| (spin.point, Vec::new()));
        Pursuit { trap, is_free: is_due, ..Pursuit::default() }
    }

    /// Call this when the turn of a parked thread has begun.
    pub(super) fn note_unparking(&mut self, parked: Parked, is_signalled: bool) {
        // Runtimes with threads use signals to interrupt any computation, as Go's scheduler does.
        let siblings = self.siblings();
        let has_news = if is_signalled { siblings.count == 0 } else { siblings != parked.siblings };
        if let Some(spin) = &mut self.kernel.task_mut().spin {
            spin.has_news = spin.slices > 0 && has_news;
        }
    }

    fn siblings(&self) -> Siblings {
        let slots = self.kernel.slots_of(self.kernel.task().process).filter(|&it| it != self.kernel.current);
        let times_ns: Vec<_> = slots.map(|slot| self.kernel.shared.slot(slot).cpu_ns.get()).collect();
        Siblings { count: times_ns.len(), cpu_ns: times_ns.into_iter().fold(0, u64::wrapping_add) }
    }

    /// Notes that a thread has made a call. If it did so within its slice, it is probably done computing.
    pub(super) fn end_pursuit(&mut self, pursuit: &Pursuit, call: Option<i64>) {
        if call.is_none_or(|number| !CALLS_INSIDE_LOOPS.contains(&number))
            && self.kernel.task_mut().spin.as_mut().is_some_and(|spin| std::mem::take(&mut spin.has_news))
        {
            let thread = self.describe_thread(self.kernel.task());
            let what = format!("had {thread} wait in a loop that computes and makes no system call");
            self.kernel.notice(Notice::Unrepeatable(what));
        }
        if pursuit.is_free {
            self.kernel.task_mut().spin.take_if(|spin| {
                spin.misses += MISSES_MAX / 2;
                spin.misses >= MISSES_MAX
            });
        }
    }

    /// The CPU time after which the real clock preempts a thread.
    pub(crate) fn slice_of(&self, spin: Option<Spin>) -> Duration {
        if spin.is_some_and(|spin| spin.slices > 0) { SLICE } else { self.kernel.program.stall_limit }
    }

    /// Handles a stop for SIGTRAP, if the pursuit has caused it.
    pub(super) fn trapped(&mut self, tracee: Tracee, pursuit: &mut Pursuit) -> Option<Turn> {
        let mut registers = tracee.registers()?;
        let is_probed = pursuit.is_stepping_over
            || pursuit.probe.as_ref().is_some_and(|it| !matches!(it, Probe::FindingPause { .. }));
        if self.kernel.skips_countdown(tracee, &mut registers, is_probed) {
            pursuit.probe = None;
            return Some(Turn::Continues);
        } else if std::mem::take(&mut pursuit.is_stepping_over) {
            return Some(Turn::Continues);
        }
        let address = *call::pc(&mut registers);
        if let Some(probe) = pursuit.probe.take() {
            // When the watchdog's probe began must not decide how often the breakpoint is reached.
            let is_at_trap = pursuit.trap.as_ref().is_some_and(|(point, _)| *point == address);
            if is_at_trap {
                return Some(Turn::Continues);
            }
            return Some(self.continue_probe(tracee, &registers, probe, pursuit));
        }
        let (point, states) =
            pursuit.trap.as_mut().filter(|(point, _)| *point + arch::BREAKPOINT.1 == address)?;
        *call::pc(&mut registers) = *point;
        tracee.set_registers(&registers);
        let instruction = Instruction::next(tracee, &registers);
        let state = hash(tracee, &registers, &instruction, self.kernel.shared.clock.budget.get());
        if pursuit.is_sampling {
            if states.contains(&state) {
                pursuit.record(WINDOW);
            } else if states.len() < SAMPLES_MAX {
                states.push(state);
                pursuit.is_stepping_over = true;
            } else {
                pursuit.trap = None;
            }
            return Some(Turn::Continues);
        }
        let spin = self.kernel.task_mut().spin.as_mut()?;
        // The code after an interpreter's loop uses the same instructions as the loop.
        if spin.has_news
            && spin.stack != *call::sp(&mut registers)
            && pursuit.passes_elsewhere < PASSES_ELSEWHERE_MAX
        {
            pursuit.passes_elsewhere += 1;
            pursuit.is_stepping_over = true;
            return Some(Turn::Continues);
        }
        // An interpreter may pass the point several times before it next looks for the news.
        spin.has_news &= states.len() < HITS_MAX / 2;
        if pursuit.is_free && !spin.has_news {
            pursuit.trap = None;
            return Some(Turn::Continues);
        } else if states.contains(&state) || spin.slices > 0 && states.len() == HITS_MAX {
            spin.misses = if spin.slices == 0 { 0 } else { spin.misses };
            self.park(&registers, Some(UNPROVEN_NS));
            return Some(Turn::Ends);
        }
        states.push(state);
        pursuit.is_stepping_over = states.len() <= HITS_MAX;
        if !pursuit.is_stepping_over {
            pursuit.trap = None;
            spin.misses += 1;
            self.kernel.task_mut().spin.take_if(|spin| spin.misses >= MISSES_MAX);
        }
        Some(Turn::Continues)
    }

    /// Handles a stop that the watchdog has caused.
    pub(super) fn interrupted(&mut self, tracee: Tracee, pursuit: &mut Pursuit) -> Turn {
        let (Some(busy), Some(mut registers)) = (self.kernel.watchdog.interruption(), tracee.registers())
        else {
            return Turn::Continues;
        };
        if is_in_guest(registers) && matches!(busy, Busy::Overdue) && self.kernel.task().spin.is_none() {
            self.kernel.fail(TAMPERED);
        }
        // A second probe of the same loop would draw a second random number.
        if is_in_guest(registers) || pursuit.probe.is_some() || pursuit.is_stepping_over {
            return Turn::Continues;
        } else if let Busy::Briefly = busy {
            if self.kernel.is_near_pause(tracee, *call::pc(&mut registers)) {
                pursuit.probe = Some(Probe::FindingPause { trace: Vec::new() });
            }
            return Turn::Continues;
        } else if let Busy::For(busy) = busy {
            self.kernel.note_incident(IncidentKind::Computation);
            if busy < THOROUGH_AFTER && (pursuit.trap.is_none() || pursuit.is_sampling) {
                pursuit.trap = Some((*call::pc(&mut registers), Vec::new()));
                pursuit.is_sampling = true;
            } else {
                pursuit.record(if busy < LONG_WINDOW_AFTER { WINDOW } else { LONG_WINDOW });
            }
            return Turn::Continues;
        }
        let limit = self.kernel.program.stall_limit;
        let task = self.kernel.task_mut();
        let slices = task.spin.map_or(0, |spin| spin.slices) + 1;
        let stack = *call::sp(&mut registers);
        task.spin = Some(Spin { stack, ..Spin::new(tracee, *call::pc(&mut registers), 0, slices) });
        if slices == 1 {
            let what = if let Busy::Calibrating = busy {
                "timed ever longer computations".to_owned()
            } else {
                format!("used {} s of CPU time without a system call", limit.as_secs_f64())
            };
            let thread = self.describe_thread(self.kernel.task());
            self.kernel.notice(Notice::Leak(format!("was preempted by the real clock when {thread} {what}")));
        }
        // A long computation first takes as much virtual time as real time. An endless one must get cheaper.
        let excess = slices.saturating_sub((limit.as_millis() / SLICE.as_millis()) as u32);
        self.park(&registers, Some(SLICE.as_nanos() as u64 * u64::from(excess.clamp(1, SLICE_FACTOR_MAX))));
        Turn::Ends
    }

    fn continue_probe(
        &mut self,
        tracee: Tracee,
        registers: &user_regs_struct,
        probe: Probe,
        pursuit: &mut Pursuit,
    ) -> Turn {
        let address = *call::pc(&mut { *registers });
        pursuit.probe = match probe {
            Probe::Recording { mut states, mut instructions, window } => {
                let instruction = Instruction::next(tracee, registers);
                states.push((
                    address,
                    hash(tracee, registers, &instruction, self.kernel.shared.clock.budget.get()),
                ));
                instructions.push(instruction);
                let count = states.len();
                let count_max = 2 * (window.max(WINDOW) - 1);
                if [window, count_max].contains(&count)
                    && let Some((period, start)) = find_loop(&states)
                    && let Some(counters) = counters::of_idle_loop(&instructions, period)
                {
                    let chosen = start + self.kernel.shared.schedule.below(period as u64) as usize;
                    Some(Probe::Seeking {
                        left: (chosen + period - count % period) % period,
                        period,
                        counters,
                    })
                } else {
                    let may_repeat = count != window || states[1..].contains(&states[0]);
                    (may_repeat && count < count_max).then_some(Probe::Recording {
                        states,
                        instructions,
                        window,
                    })
                }
            }
            Probe::FindingPause { mut trace } => {
                trace.push(address);
                let goes_on = !self.kernel.speed_up_loop(tracee, &trace) && trace.len() < 2 * PAUSE_LOOP_MAX;
                goes_on.then_some(Probe::FindingPause { trace })
            }
            Probe::Seeking { left: 0, period, counters } => {
                counters::skip_rounds(tracee, &counters, pursuit.was_interrupted);
                let spin = Spin::new(tracee, address, period, 0);
                self.kernel.task_mut().spin = Some(spin);
                self.park(registers, None);
                return Turn::Ends;
            }
            Probe::Seeking { left, period, counters } => {
                Some(Probe::Seeking { left: left - 1, period, counters })
            }
        };
        Turn::Continues
    }

    fn park(&mut self, registers: &user_regs_struct, limit_ns: Option<u64>) {
        let calls = self.kernel.shared.mapping().calls();
        let (calls_before, parks) = self.scheduler.parks_without_call;
        let parks = if calls == calls_before { parks } else { 0 };
        self.scheduler.parks_without_call = (calls, parks + 1);
        // Threads that spin for each other must let time pass.
        let pause_ns = PAUSE_NS_MIN << parks.min(PAUSE_DOUBLINGS_MAX);
        let now_ns = self.kernel.shared.clock.now();
        let (turns, siblings) = (self.kernel.shared.turns.get(), self.siblings());
        self.kernel.save_registers(self.kernel.current, registers);
        let task = self.kernel.task_mut();
        log::debug!("stepper: spinning thread parked id={} pause_ns={pause_ns}", task.id);
        if let Some(spin) = &mut task.spin {
            spin.parks += 1;
            spin.stops = 0;
        }
        let deadline_ns = limit_ns.map(|limit_ns| now_ns + limit_ns);
        assert!(matches!(task.state, State::Free), "only a thread that runs can spin");
        task.state = State::Parked(Parked { turns, earliest_ns: now_ns + pause_ns, deadline_ns, siblings });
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
/// clock reads. Plain additions to memory are left to [`counters`].
fn hash(tracee: Tracee, r: &user_regs_struct, instruction: &Instruction, clock_reads_left: u64) -> u64 {
    let mut hasher = FixedHasher::default();
    clock_reads_left.hash(&mut hasher);
    (arch::values(r), arch::vector_values(tracee)).hash(&mut hasher);
    instruction.hidden_state().hash(&mut hasher);
    let stack = *call::sp(&mut { *r });
    tracee.read(stack.wrapping_sub(128), 384).ok().hash(&mut hasher);
    hasher.finish()
}

/// These do not show that a thread has left its loop. It reads what a signal's handler has set only after
/// that has returned, and any computation may allocate memory or wake a thread.
const CALLS_INSIDE_LOOPS: [i64; 7] = [
    libc::SYS_rt_sigreturn,
    libc::SYS_futex,
    libc::SYS_brk,
    libc::SYS_mmap,
    libc::SYS_mprotect,
    libc::SYS_munmap,
    libc::SYS_madvise,
];
/// A probe finds the loops that have fewer instructions than its window.
const WINDOW: usize = 1001;
const LONG_WINDOW: usize = 5001;
const LONG_WINDOW_AFTER: Duration = Duration::from_secs(1);
/// A sample misses a loop that passes its point more often than this in one round.
const SAMPLES_MAX: usize = 40;
const PAUSE_LOOP_MAX: usize = 32;
const THOROUGH_AFTER: Duration = Duration::from_millis(200);
const BREAKPOINT: &[u8] = arch::BREAKPOINT.0;
/// A thread that passes its point this often in different states is making progress.
const HITS_MAX: usize = 16;
/// Enough for a thread of Python to end.
const PASSES_ELSEWHERE_MAX: u32 = 200;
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
