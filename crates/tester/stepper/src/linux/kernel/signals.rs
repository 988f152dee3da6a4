//! The handlers and the pending signals of a host. The kernel knows only one thread per process, so it cannot
//! keep them. The masks are in the shared memory, where the guest can change them. So is a copy of the
//! running process's handlers.
//!
//! **Invariants.** Every thread belongs to a known process. No signal is pending unless `may_be_pending` is
//! set, which keeps the usual case cheap.

use libc::{SIGCHLD, SIGKILL, c_int};
use ovid_sorted::SortedMap;

use super::ids::INIT;
use crate::errno::Errno;
use crate::shared::Shared;
use crate::shared::quick::UNBLOCKABLE;

#[derive(Clone, Default)]
pub(crate) struct Signals {
    /// By id, and by slot.
    processes: SortedMap<i32, OfProcess>,
    threads: SortedMap<usize, OfThread>,
    may_be_pending: bool,
    /// The process whose present handlers are in the shared memory.
    lent: Option<i32>,
    /// The blocked signals of a wait that a signal has just ended, if the call has replaced them.
    temporary_mask: Option<u64>,
    /// Whether the program has asked the kernel for SIGIO, which can follow any call.
    uses_sigio: bool,
    uses_signal_files: bool,
}

#[derive(Clone)]
struct OfProcess {
    handlers: Box<[Handler; 64]>,
    queue: Queue,
    /// Counts the wakes of its signalfds, each of which is an edge to epoll.
    wakes: u64,
}

#[derive(Clone)]
struct OfThread {
    process: i32,
    queue: Queue,
}

#[derive(Clone, Default)]
struct Queue(Vec<Info>);

/// What becomes of a signal that is sent. The last two are left to the caller.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Pending,
    Discarded,
    Kills,
    Stops,
}

/// The start of a `siginfo_t`: the number, errno, the code, padding, and what depends on the code.
#[derive(Clone, Copy)]
pub(crate) struct Info(pub(crate) [i32; 12]);

/// The kernel's `struct sigaction`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Handler {
    pub(crate) address: u64,
    pub(crate) flags: u64,
    pub(crate) restorer: u64,
    pub(crate) mask: u64,
}

/// An alternate signal stack. It is disabled if it has no size.
#[derive(Clone, Copy, Default)]
pub(crate) struct Stack {
    pub(crate) start: u64,
    pub(crate) flags: u64,
    pub(crate) bytes: u64,
}

/// What a handler finds on its stack besides the registers.
pub(crate) struct Frame {
    pub(crate) info: Info,
    pub(crate) handler: Handler,
    /// The mask and the `stack_t` that apply again after the handler.
    pub(crate) mask: u64,
    pub(crate) stack: [u64; 3],
}

impl Info {
    pub(crate) fn new(signal: c_int, code: c_int, [a, b, c, d]: [i32; 4]) -> Self {
        Self([signal, 0, code, 0, a, b, c, d, 0, 0, 0, 0])
    }

    /// A signal that comes from a process with this id and user, or concerns one.
    pub(crate) fn of_process(signal: c_int, code: c_int, (process, user): (i32, u32), status: i32) -> Self {
        Self::new(signal, code, [process, user as i32, status, 0])
    }

    pub(crate) fn signal(self) -> c_int {
        self.0[0]
    }

    /// The whole `siginfo_t`.
    pub(crate) fn words(self) -> [u64; 16] {
        let half = |index: usize| self.0.get(index).map_or(0, |&it| u64::from(it as u32));
        std::array::from_fn(|index| half(2 * index) | half(2 * index + 1) << 32)
    }
}

impl Handler {
    pub(crate) fn has(self, flag: c_int) -> bool {
        self.flags as c_int & flag != 0
    }

    pub(crate) fn is_set(self) -> bool {
        self.address > libc::SIG_IGN as u64
    }

    /// Stopping a process is not supported, so those signals do nothing either.
    fn ignores(self, signal: c_int) -> bool {
        let is_harmless = (SIGCHLD..=libc::SIGURG).contains(&signal) || signal == libc::SIGWINCH;
        self.address == libc::SIG_IGN as u64 || self.address == 0 && is_harmless
    }

    /// Init gets only the signals that it handles.
    pub(crate) fn ignores_in(self, process: i32, signal: c_int) -> bool {
        self.ignores(signal) || process == INIT && !self.is_set()
    }
}

impl Stack {
    pub(crate) fn contains(self, address: u64) -> bool {
        self.flags & AUTODISARM == 0 && address.wrapping_sub(self.start).wrapping_sub(1) < self.bytes
    }

    /// The `stack_t`, for a thread whose stack pointer is at `address`.
    pub(crate) fn words(self, address: u64) -> [u64; 3] {
        let state = if self.bytes == 0 { libc::SS_DISABLE } else { self.contains(address).into() };
        [self.start, self.flags | state as u64, self.bytes]
    }

    pub(crate) fn of([start, flags, bytes]: [u64; 3]) -> Self {
        let is_disabled = flags as c_int & libc::SS_DISABLE != 0;
        if is_disabled { Self::default() } else { Self { start, flags: flags & AUTODISARM, bytes } }
    }
}

pub(crate) fn bit(signal: c_int) -> u64 {
    1 << ((signal - 1) & 63)
}

impl Signals {
    /// A child inherits the handlers of its creator, but no pending signal.
    pub(crate) fn add_process(&mut self, id: i32, creator: Option<i32>) {
        let handlers = creator.map_or([Handler::default(); 64], |it| *self.processes[&it].handlers);
        let previous = self
            .processes
            .insert(id, OfProcess { handlers: Box::new(handlers), queue: Queue::default(), wakes: 0 });
        assert!(previous.is_none(), "process {id} exists already");
    }

    pub(super) fn remove_process(&mut self, id: i32) {
        assert!(self.threads.values().all(|thread| thread.process != id), "process {id} still has threads");
        self.processes.remove(&id);
        self.lent = None;
    }

    pub(crate) fn add_thread(&mut self, slot: usize, process: i32) {
        assert!(self.processes.contains_key(&process), "a thread belongs to a process");
        let previous = self.threads.insert(slot, OfThread { process, queue: Queue::default() });
        assert!(previous.is_none(), "slot {slot} is in use");
    }

    pub(crate) fn remove_thread(&mut self, slot: usize) {
        self.threads.remove(&slot);
    }

    pub(crate) fn handler(&self, process: i32, signal: c_int) -> Handler {
        self.processes[&process].handlers[signal as usize - 1]
    }

    /// Ignoring a signal discards its pending instances, even blocked ones.
    pub(crate) fn set_handler(&mut self, process: i32, signal: c_int, handler: Handler) {
        self.handlers_mut(process)[signal as usize - 1] = handler;
        if handler.ignores(signal) {
            self.process_mut(process).queue.discard(signal);
            for thread in self.threads.values_mut().filter(|thread| thread.process == process) {
                thread.queue.discard(signal);
            }
        }
    }

    /// Copies a process's handlers to the shared memory, unless they are there.
    pub(super) fn lend(&mut self, process: i32, shared: &Shared) {
        if self.lent.replace(process) != Some(process) {
            for (action, it) in shared.dispositions.actions.iter().zip(&*self.processes[&process].handlers) {
                action.set([it.address, it.flags, it.restorer, it.mask]);
            }
        }
    }

    /// Applies the changes to the handlers in the shared memory.
    pub(crate) fn take_back(&mut self, shared: &Shared) {
        let changed = shared.dispositions.changed.replace(0) & !UNBLOCKABLE;
        let Some(process) = self.lent.filter(|_| changed != 0) else { return };
        for signal in (1..=64).filter(|&signal| changed & bit(signal) != 0) {
            let [address, flags, restorer, mask] = shared.dispositions.actions[signal as usize - 1].get();
            self.set_handler(process, signal, Handler { address, flags, restorer, mask });
        }
        self.lent = Some(process);
    }

    /// `SA_RESETHAND` keeps the flags and the mask.
    pub(crate) fn reset_handler(&mut self, process: i32, signal: c_int) {
        self.handlers_mut(process)[signal as usize - 1].address = 0;
    }

    /// Ignored signals stay ignored after `execve`, and pending ones stay pending.
    pub(crate) fn executed(&mut self, process: i32) {
        for handler in self.handlers_mut(process).iter_mut().filter(|it| it.is_set()) {
            *handler = Handler::default();
        }
    }

    /// Whether a process has declared that it will not wait for its children.
    pub(super) fn discards_zombies(&self, process: i32) -> bool {
        let handler = self.handler(process, SIGCHLD);
        handler.address == libc::SIG_IGN as u64 || handler.has(libc::SA_NOCLDWAIT)
    }

    /// Whether a process has as many signals queued as `RLIMIT_SIGPENDING` or a queue's size allows.
    pub(crate) fn is_full(&self, id: i32, limit: u64) -> bool {
        let of_threads = self.threads.values().filter(|it| it.process == id).map(|it| it.queue.0.len());
        let count = of_threads.sum::<usize>() + self.processes.get(&id).map_or(0, |it| it.queue.0.len());
        count as u64 >= limit.min(QUEUED_MAX as u64)
    }

    /// Sends a signal from 1 to 64 to a process, or to the thread in a slot. `blocked` gives a slot's mask.
    pub(crate) fn post(
        &mut self,
        id: i32,
        slot: Option<usize>,
        info: Info,
        blocked: impl Fn(usize) -> u64,
    ) -> Effect {
        let signal = info.signal();
        let Some(process) = self.processes.get_mut(&id) else { return Effect::Discarded };
        let handler = process.handlers[signal as usize - 1];
        if signal == SIGKILL && id != INIT {
            return Effect::Kills;
        }
        if (libc::SIGSTOP..=libc::SIGTTOU).contains(&signal) && handler.address == 0 && id != INIT {
            return Effect::Stops;
        }
        // A blocked signal is kept even if it is ignored, because `sigwait` or a later handler may take it.
        let mut receivers = self
            .threads
            .iter()
            .filter(|&(&other, it)| it.process == id && slot.is_none_or(|slot| slot == other));
        if handler.ignores_in(id, signal) && receivers.all(|(&slot, _)| blocked(slot) & bit(signal) == 0) {
            return Effect::Discarded;
        }
        let is_queued = match slot {
            Some(slot) => self.thread_mut(slot).queue.push(info),
            None => process.queue.push(info),
        };
        self.process_mut(id).wakes += u64::from(is_queued);
        self.may_be_pending = true;
        Effect::Pending
    }

    /// Queues the signal for a fault, to which no limit applies.
    pub(crate) fn force(&mut self, slot: usize, info: Info) {
        self.thread_mut(slot).queue.0.push(info);
        self.may_be_pending = true;
    }

    /// The signals that wait for a thread or for its process.
    pub(crate) fn pending(&self, slot: usize) -> u64 {
        if !self.may_be_pending {
            return 0;
        }
        self.threads.get(&slot).map_or(0, |it| it.queue.set() | self.pending_for_process(it.process))
    }

    pub(crate) fn pending_for_thread(&self, slot: usize) -> u64 {
        self.threads[&slot].queue.set()
    }

    pub(crate) fn pending_for_process(&self, id: i32) -> u64 {
        self.processes[&id].queue.set()
    }

    /// Whether a signal would end a wait of a thread.
    pub(crate) fn interrupts(&self, slot: usize, blocked: u64) -> bool {
        self.may_be_pending
            && self
                .deliverable(slot, blocked)
                .any(|(signal, handler)| !handler.ignores_in(self.threads[&slot].process, signal))
    }

    /// Whether an interrupted call starts again. The first handler that runs decides.
    pub(crate) fn restarts_call(&self, slot: usize, blocked: u64) -> bool {
        let first = self.deliverable(slot, blocked).find(|(_, handler)| handler.is_set());
        first.is_none_or(|(_, handler)| handler.has(libc::SA_RESTART))
    }

    /// Removes a thread's next signal out of a set. Its own signals come before those of its process.
    pub(crate) fn take(&mut self, slot: usize, set: u64) -> Option<Info> {
        if !self.may_be_pending {
            return None;
        }
        let thread = self.threads.get_mut(&slot)?;
        let process = thread.process;
        thread.queue.take(set).or_else(|| self.process_mut(process).queue.take(set))
    }

    /// This stays true after the last signal has gone, until [`Self::refresh`].
    pub(crate) fn may_be_pending(&self) -> bool {
        self.may_be_pending
    }

    pub(super) fn refresh(&mut self) {
        self.may_be_pending = self.threads.keys().any(|&slot| self.pending(slot) != 0);
    }

    pub(crate) fn temporary_mask(&self) -> Option<u64> {
        self.temporary_mask
    }

    pub(crate) fn set_temporary_mask(&mut self, mask: Option<u64>) {
        self.temporary_mask = mask;
    }

    pub(crate) fn uses_sigio(&self) -> bool {
        self.uses_sigio
    }

    pub(crate) fn expect_sigio(&mut self) {
        self.uses_sigio = true;
    }

    pub(super) fn uses_signal_files(&self) -> bool {
        self.uses_signal_files
    }

    /// A process has created a signalfd, or changed the mask of one.
    pub(crate) fn note_signal_file(&mut self, process: i32) {
        self.uses_signal_files = true;
        self.process_mut(process).wakes += 1;
    }

    pub(crate) fn wakes(&self, process: i32) -> u64 {
        self.processes[&process].wakes
    }

    fn deliverable(&self, slot: usize, blocked: u64) -> impl Iterator<Item = (c_int, Handler)> {
        let set = self.pending(slot) & !blocked;
        let highest = set.bit_width() as c_int;
        let signals = (1..=highest).filter(move |&signal| set & bit(signal) != 0);
        signals.map(move |signal| (signal, self.handler(self.threads[&slot].process, signal)))
    }

    fn handlers_mut(&mut self, process: i32) -> &mut [Handler; 64] {
        self.lent = None;
        &mut self.process_mut(process).handlers
    }

    fn process_mut(&mut self, id: i32) -> &mut OfProcess {
        self.processes.get_mut(&id).expect("the process is alive")
    }

    fn thread_mut(&mut self, slot: usize) -> &mut OfThread {
        self.threads.get_mut(&slot).expect("the thread is alive")
    }
}

impl Queue {
    /// Returns whether the signal is added. Only real-time signals queue up.
    fn push(&mut self, info: Info) -> bool {
        let is_added =
            self.0.len() < QUEUED_MAX && (info.signal() >= 32 || self.set() & bit(info.signal()) == 0);
        self.0.extend(is_added.then_some(info));
        is_added
    }

    fn set(&self) -> u64 {
        self.0.iter().fold(0, |set, info| set | bit(info.signal()))
    }

    /// The signals that a fault can cause come first, and then the lowest number.
    fn take(&mut self, set: u64) -> Option<Info> {
        let wanted = self.0.iter().enumerate().filter(|(_, info)| set & bit(info.signal()) != 0);
        let (place, _) = wanted.min_by_key(|(_, info)| (!FAULTS.contains(&info.signal()), info.signal()))?;
        Some(self.0.remove(place))
    }

    fn discard(&mut self, signal: c_int) {
        self.0.retain(|info| info.signal() != signal);
    }
}

/// The result of an interrupted call that may be restarted. The program never sees it.
pub(crate) const RESTART: Errno = Errno(512);
pub(crate) const AUTODISARM: u64 = 1 << 31;
pub(super) const FAULTS: [c_int; 6] =
    [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE, libc::SIGTRAP, libc::SIGSYS];
const QUEUED_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use libc::{SIGUSR1, SIGUSR2};

    use super::*;

    const CAUGHT: Handler = Handler { address: 0x1000, flags: 0, restorer: 0, mask: 0 };
    const IGNORED: Handler = Handler { address: 1, ..CAUGHT };

    fn two_threads() -> Signals {
        let mut signals = Signals::default();
        signals.add_process(10, None);
        signals.add_thread(0, 10);
        signals.add_thread(1, 10);
        signals
    }

    fn info(signal: c_int) -> Info {
        Info::new(signal, libc::SI_USER, [0; 4])
    }

    #[test]
    fn own_signals_come_first_and_only_real_time_signals_queue_up() {
        let mut signals = two_threads();
        for signal in [40, SIGUSR1, 40, SIGUSR1] {
            signals.post(10, None, info(signal), |_| 0);
        }
        signals.post(10, Some(1), info(SIGUSR2), |_| 0);
        assert_eq!(signals.pending(0), bit(SIGUSR1) | bit(40));
        let taken: Vec<_> = std::iter::from_fn(|| signals.take(1, u64::MAX)).map(Info::signal).collect();
        assert_eq!(taken, [SIGUSR2, SIGUSR1, 40, 40]);
        signals.refresh();
        assert!(!signals.may_be_pending());
    }

    #[test]
    fn an_ignored_signal_is_kept_only_while_it_is_blocked() {
        let mut signals = two_threads();
        assert_eq!(signals.post(10, None, info(SIGCHLD), |_| 0), Effect::Discarded);
        assert_eq!(signals.post(10, None, info(SIGCHLD), |_| u64::MAX), Effect::Pending);
        assert!(!signals.interrupts(0, 0));
        signals.set_handler(10, SIGCHLD, CAUGHT);
        assert!(signals.interrupts(0, 0));
        assert!(!signals.restarts_call(0, 0));
        signals.set_handler(10, SIGCHLD, IGNORED);
        assert_eq!(signals.pending(0), 0);
    }

    #[test]
    fn fork_keeps_all_handlers_and_execve_only_the_ignored_signals() {
        let mut signals = two_threads();
        signals.set_handler(10, SIGUSR1, CAUGHT);
        signals.set_handler(10, SIGUSR2, IGNORED);
        signals.add_process(11, Some(10));
        assert!(signals.handler(11, SIGUSR1).is_set());
        signals.executed(11);
        assert!(!signals.handler(11, SIGUSR1).is_set());
        assert!(signals.handler(11, SIGUSR2).ignores(SIGUSR2));
    }
}
