//! A schedule that additional system calls do not change.
//!
//! Calls take no time, and random choices depend only on the time. A thread runs until it waits. The
//! debugger's threads come first, and then the program's thread that ran last, so one that has waited for the
//! debugger continues as if it had not. The debugger's timers cause no steps. Only a thread that polls lets
//! time pass.

use std::collections::VecDeque;

use ovid_sorted::SortedMap;

use super::{Debuggers, Role, Stage};
use crate::debuggers::{Next, Threads};
use crate::host::call::Call;
use crate::linux::kernel::threads::{State, Task, ThreadTable, Until};
use crate::linux::kernel::watchdog::Watchdog;
use crate::shared::random::Random;
use crate::shared::{NEVER, Phase, Shared};

#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Steady {
    /// The state of the schedule's generator from before.
    schedule: u64,
    /// The debugger's source of random bytes, or the program's while the debugger runs.
    spare_entropy: Random,
    is_debugger_running: bool,
    /// How far the helpers' clocks are ahead.
    lead_ns: u64,
    /// The slots that have run at this instant, the latest first, and the id of the latest.
    order: VecDeque<usize>,
    last_thread: i32,
    /// The program's calls since it was last idle, and whether it has been preempted since then.
    calls: u64,
    is_preempted: bool,
    /// Whether the current turn is a [`Next::Turn`].
    is_suspended: bool,
    /// How many of the debugger's sleeps in a row have been cut short.
    skips: u32,
    /// Whether the person has been told that pdb is blocked.
    has_warned: bool,
}

pub(crate) enum Choice {
    /// Give this thread a turn, if there is one.
    Run(Option<usize>),
    /// Call [`Debuggers::advance`] and update the waits. Then give this thread a turn, or else choose again.
    Advance { duration_ns: u64, then: Option<usize> },
}

impl Debuggers {
    /// Begins or ends the steady schedule. Afterwards, the usual one continues where it was.
    pub(crate) fn review(&mut self, threads: ThreadTable<'_>, entropy: &mut Random) {
        let is_needed = self.is_loaded() || self.is_any_stopped();
        if is_needed && !self.is_steady() {
            self.steady = Some(Steady {
                schedule: threads.shared.schedule.0.get(),
                spare_entropy: Random::new(!entropy.0.get()),
                is_debugger_running: false,
                lead_ns: 0,
                order: VecDeque::new(),
                last_thread: 0,
                calls: 0,
                is_preempted: false,
                is_suspended: false,
                skips: 0,
                has_warned: false,
            });
        } else if let Some(steady) = self.steady.take_if(|_| !is_needed) {
            threads.shared.schedule.0.set(steady.schedule);
            if steady.is_debugger_running {
                *entropy = steady.spare_entropy;
            }
        }
        self.adopt_role(threads, entropy);
    }

    /// Gives the running thread its clocks and its random numbers, whatever the program has overwritten.
    pub(crate) fn adopt_role(&mut self, threads: ThreadTable<'_>, entropy: &mut Random) {
        let clock = &threads.shared.clock;
        clock.is_steady.set(self.is_steady());
        clock.lead_ns.set(0);
        self.price_readings(threads);
        let Some(steady) = &mut self.steady else { return };
        let role = self.roles.get(&threads.current).copied().unwrap_or_default();
        if role == Role::Helper {
            clock.lead_ns.set(steady.lead_ns);
        }
        if steady.is_debugger_running == (role == Role::Program) {
            steady.is_debugger_running = !steady.is_debugger_running;
            std::mem::swap(entropy, &mut steady.spare_entropy);
        }
        threads.shared.schedule.0.set(steady.schedule ^ clock.now());
    }

    /// Decides whether the running thread keeps its turn at the entry of a call. It must yield if the output
    /// `is_full`.
    pub(crate) fn admit(&mut self, threads: ThreadTable<'_>, call: &Call, is_full: bool) -> bool {
        threads.shared.count_call();
        let (slot, now_ns, polls) = (threads.current, threads.now_ns(), threads.shared.thread().polls.get());
        let yields = call.number() == libc::SYS_sched_yield;
        let may_be_waiting = yields || polls % POLLS_PER_TURN == POLLS_PER_TURN - 1;
        let mut due_ns = is_full.then_some(0);
        match self.role(slot) {
            Role::Helper if may_be_waiting => due_ns = Some(now_ns + POLL_NS),
            Role::Helper | Role::Stopped { .. } => {}
            Role::Program => {
                let steady = self.steady();
                steady.calls += u64::from(!steady.is_suspended);
                let is_busy = polls > FREE_POLLS || steady.calls > FREE_CALLS;
                steady.is_preempted |= is_busy || yields;
                if is_busy || yields {
                    steady.order.retain(|&other| other != slot);
                }
                if is_busy && !steady.is_suspended {
                    due_ns = Some(now_ns + POLL_NS);
                } else if is_busy || may_be_waiting {
                    due_ns = Some(0);
                }
            }
        }
        due_ns.inspect(|&due_ns| threads.shared.end_turn(Phase::ENTERING, 0, due_ns)).is_none()
    }

    /// Chooses what happens next. This is where the host waits while a person has suspended the program.
    pub(crate) fn choose(&mut self, threads: ThreadTable<'_>, watchdog: &Watchdog) -> Choice {
        if let Some(slot) = self.ready_threads(threads).find(|&slot| self.role(slot) != Role::Program) {
            return Choice::Run(Some(slot));
        } else if let Some(due_ns) =
            self.end_of_short_sleep(threads).filter(|_| self.steady().skips < SKIPS_MAX)
        {
            self.steady().skips += 1;
            return Choice::Advance { duration_ns: due_ns - threads.now_ns(), then: None };
        }
        self.steady().skips = 0;
        let mut ready: Vec<_> = self.ready_threads(threads).collect();
        let order = &self.steady().order;
        ready.sort_by_key(|slot| order.iter().position(|other| other == slot).unwrap_or(usize::MAX));
        if ready.is_empty()
            && !self.is_loaded()
            && !std::mem::replace(&mut self.steady().has_warned, true)
            && let Some(terminal) = &self.terminal
        {
            terminal.write(BLOCKED.as_bytes());
        }
        let next = self.exchange(watchdog, !ready.is_empty());
        self.steady().is_suspended = !matches!(next, Next::Run);
        let first = ready.first().copied();
        match next {
            Next::Run if self.is_serving => Choice::Run(None),
            Next::Run => Choice::Run(self.promote(threads, first)),
            Next::Serve(time) => Choice::Advance { duration_ns: time.as_nanos() as u64, then: None },
            Next::Turn(time) => Choice::Advance { duration_ns: time.as_nanos() as u64, then: first },
        }
    }

    /// When the next thread is due. The helpers' timers wait for a regular step.
    pub(crate) fn next_due(&self, threads: ThreadTable<'_>) -> u64 {
        let regular_ns = (threads.now_ns() + 1).next_multiple_of(HELPER_PERIOD_NS);
        let own = threads.tasks.iter().filter(|&(&slot, _)| self.role(slot) != Role::Helper);
        let due = own.map(|(&slot, _)| threads.shared.slot(slot).due_ns.get());
        due.chain(self.end_of_short_sleep(threads)).fold(regular_ns, u64::min)
    }

    fn steady(&mut self) -> &mut Steady {
        self.steady.as_mut().expect("the schedule is steady")
    }

    fn is_any_stopped(&self) -> bool {
        self.roles.values().any(|role| matches!(role, Role::Stopped { .. }))
    }

    /// By age, in a circle that ends with the program's thread that ran last. Slots depend on the debugger.
    fn ready_threads(&self, threads: ThreadTable<'_>) -> impl Iterator<Item = usize> + use<> {
        let is_ready = |&slot: &usize| threads.shared.slot(slot).due_ns.get() <= threads.now_ns();
        let mut slots: Vec<_> = threads.tasks.keys().copied().filter(is_ready).collect();
        let last = self.steady.as_ref().map_or(0, |steady| steady.last_thread);
        slots.sort_by_key(|&slot| (threads[slot].id <= last, threads[slot].id));
        slots.into_iter()
    }

    /// Notes that a thread of the program runs next, or that none can.
    fn promote(&mut self, threads: ThreadTable<'_>, chosen: Option<usize>) -> Option<usize> {
        let is_idle =
            threads.tasks.keys().all(|&slot| threads.shared.slot(slot).phase.get() != Phase::ENTERING);
        let id = chosen.map(|slot| threads[slot].id);
        let steady = self.steady();
        steady.last_thread = id.unwrap_or(0);
        if let Some(slot) = chosen {
            steady.order.retain(|&other| other != slot);
            steady.order.push_front(slot);
        } else {
            steady.order.clear();
            if is_idle {
                steady.calls = 0;
                steady.is_preempted = false;
            }
        }
        chosen
    }

    fn exchange(&mut self, watchdog: &Watchdog, is_any_ready: bool) -> Next {
        let is_any_preempted = self.steady().is_preempted;
        let threads = Threads { is_any_stopped: self.is_any_stopped(), is_any_ready, is_any_preempted };
        let owner = self.owner.as_ref().filter(|owner| owner.stage == Stage::Serving);
        let (Some(client), Some(owner)) = (&self.client, owner) else { return Next::Run };
        watchdog.idle();
        client.exchange(&owner.loaded, threads)
    }

    /// Runtimes sleep briefly while they wait for another thread. At pdb's prompt, every sleep is short.
    fn end_of_short_sleep(&self, threads: ThreadTable<'_>) -> Option<u64> {
        let limit_ns = if self.is_loaded() { threads.now_ns() + SHORT_SLEEP_NS } else { NEVER };
        let sleeping = threads.tasks.iter().filter(|&(&slot, task)| {
            self.role(slot) != Role::Program
                && match &task.state {
                    // Python sleeps in `select` before 3.11.
                    State::Waiting(wait) => matches!(&wait.until, Until::Files(files) if files.is_empty()),
                    _ => threads.shared.slot(slot).phase.get() != Phase::ON_FUTEX,
                }
        });
        sleeping.map(|(&slot, _)| threads.shared.slot(slot).due_ns.get()).filter(|&it| it < limit_ns).min()
    }

    /// Lets time pass for the debugger's threads alone.
    pub(crate) fn advance(&mut self, shared: &Shared, tasks: &mut SortedMap<usize, Task>, duration_ns: u64) {
        self.steady().lead_ns = self.steady().lead_ns.saturating_add(duration_ns);
        let earlier = |due_ns: u64| if due_ns == NEVER { NEVER } else { due_ns.saturating_sub(duration_ns) };
        for (&slot, task) in tasks.iter_mut().filter(|&(&slot, _)| self.role(slot) != Role::Program) {
            shared.slot(slot).due_ns.update(earlier);
            match &mut task.state {
                State::Waiting(wait) => wait.deadline_ns = wait.deadline_ns.map(earlier),
                State::Parked(parked) => {
                    parked.earliest_ns = earlier(parked.earliest_ns);
                    parked.deadline_ns = parked.deadline_ns.map(earlier);
                }
                _ => {}
            }
        }
    }
}

const BLOCKED: &str = "pdb waits for a lock or for input, so time passes until it can continue.\n";
/// A thread that polls may be waiting for another one.
const POLLS_PER_TURN: u64 = 16;
/// After so many polls of a thread or calls of the program without a pause, each call takes [`POLL_NS`].
const FREE_POLLS: u64 = 256;
const FREE_CALLS: u64 = 50_000;
const POLL_NS: u64 = 100_000;
const SHORT_SLEEP_NS: u64 = 1_100_000;
const SKIPS_MAX: u32 = 64;
const HELPER_PERIOD_NS: u64 = 100_000_000;
