//! Sends [`signals`](super::signals): those of the real kernel, of timers, of channels and of terminals. The
//! scheduler delivers them later.

use libc::{SI_KERNEL, SIGHUP, SIGKILL, SIGWINCH, c_int};
use log::debug;

use super::Kernel;
use super::arch::libc;
use super::open_files::File;
use super::signals::{Effect, FAULTS, Info, bit};
use super::terminals::End;
use super::timers::{Event, Expiry, Now};
use crate::channels::{Cause, Mode, READABLE, WRITABLE};
use crate::host::ProcessIds as _;
use crate::host::tracee::Tracee;
use crate::{Notice, Resource};

impl Kernel {
    /// Sends a signal from 1 to 64 to a process, or to the thread in a slot.
    pub(crate) fn post(&mut self, id: i32, slot: Option<usize>, info: Info) {
        if info.signal() == libc::SIGCONT {
            self.continue_process(id);
        }
        let effect = self.signals.post(id, slot, info, |slot| self.shared.slot(slot).mask.get());
        debug!("stepper: signal sent process={id} signal={} effect={effect:?}", info.signal());
        match effect {
            Effect::Kills => self.kill_process(id, SIGKILL),
            Effect::Stops => {
                self.notice(Notice::Refused("stops a process other than by sending it SIGSTOP".to_owned()));
            }
            Effect::Pending | Effect::Discarded => {}
        }
    }

    /// Lets the guest answer `rt_sigaction` for the running thread.
    pub(crate) fn lend_handlers(&mut self) {
        self.signals.lend(self.task().process, &self.shared);
    }

    /// Handles a stop for one of the kernel's signals. Returns it if an instruction has caused it.
    pub(crate) fn take_kernel_signal(&mut self, tracee: Tracee) -> Option<Info> {
        let mut info = Info(*tracee.signal_info()?.first_chunk()?);
        let [signal, _, code, ..] = info.0;
        let id = self.ids.shown(tracee);
        if code > 0 && FAULTS.contains(&signal) {
            return Some(info);
        } else if code <= 0 {
            info.0[4] = self.ids.shown(Tracee(info.0[4]));
            if self.has_root() {
                info.0[5] = self.processes.get(info.0[4]).map_or(0, |sender| sender.user as i32);
            }
        }
        // The watchdog's signal may arrive late. The other two answer a call of the running thread.
        if signal != libc::SIGSTOP {
            let is_running = self.tasks.get(&self.current).is_some_and(|task| task.process == id);
            let is_answer = is_running && matches!(signal, libc::SIGPIPE | libc::SIGXFSZ);
            self.post(id, is_answer.then_some(self.current), info);
        }
        None
    }

    pub(crate) fn next_timer(&self, stays_busy: bool) -> Option<u64> {
        self.timers.next_deadline(self.now(), stays_busy)
    }

    pub(crate) fn fire_timers(&mut self) {
        loop {
            let slot_of = |process: i32, thread: Option<i32>| {
                let mut tasks = self.tasks.iter().filter(|(_, task)| task.process == process);
                tasks.find(|(_, task)| thread.is_none_or(|id| task.id == id)).map(|(&slot, _)| slot)
            };
            let can_receive = |process, event: Event| {
                slot_of(process, event.thread)
                    .is_some_and(|slot| self.signals.pending(slot) & bit(event.signal) == 0)
            };
            match self.timers.fire_next(self.now(), can_receive) {
                Some(Expiry::Signal { process, thread, info }) => {
                    let slot = thread.and(slot_of(process, thread));
                    self.post(process, slot, info);
                }
                Some(Expiry::File { file, count }) => {
                    if let Err(error) = file.set_expirations(count) {
                        self.fail(format!("cannot emulate timerfd: {error}"));
                    }
                    self.touch_files();
                }
                None => return,
            }
        }
    }

    pub(crate) fn now(&self) -> Now {
        Now { virtual_ns: self.shared.clock.now(), cpu_ns: self.shared.clock.cpu_time() }
    }

    /// Carries out what changes to channels and sockets mean for the rest of the program.
    pub(crate) fn settle_channels(&mut self) {
        self.descriptors.retain_in_flight(|parcel| self.net.channels().parcel(parcel).is_some());
        let signals = self.net.channels().take_signals(self.net.program);
        for (mode, cause) in signals {
            self.signal_owner_of_channel(mode, cause);
        }
        for owner in self.net.take_urged() {
            self.signal_owner(owner, Info::new(libc::SIGURG, SI_KERNEL, [0; 4]));
        }
        if self.net.channels().is_over_limit() {
            self.exceed(Resource::Memory, self.tasks.get(&self.current).map(|it| it.tracee));
        }
    }

    fn signal_owner_of_channel(&mut self, mode: Mode, cause: Cause) {
        let (_, owner) = mode.owner.expect("only a channel with an owner sends signals");
        let band = match cause {
            Cause::Urgent => return self.signal_owner(owner, Info::new(libc::SIGURG, SI_KERNEL, [0; 4])),
            Cause::Input => READABLE,
            Cause::Room => WRITABLE,
            Cause::Hangup => libc::POLLHUP | libc::POLLERR,
        };
        let number = mode.async_number.expect("only a channel with `O_ASYNC` sends SIGIO");
        let info = match mode.signal {
            0 => Info::new(libc::SIGIO, SI_KERNEL, [0; 4]),
            signal => Info::new(signal, cause as c_int, [band.into(), 0, number, 0]),
        };
        self.signal_owner(owner, info);
    }

    /// The owner is a `struct f_owner_ex`.
    fn signal_owner(&mut self, [kind, id]: [c_int; 2], info: Info) {
        let receivers: Vec<_> = match kind {
            F_OWNER_PID => vec![(id, None)],
            F_OWNER_PGRP => self.processes.members(id).map(|member| (member, None)).collect(),
            _ => {
                let threads = self.tasks.iter().filter(|(_, task)| task.id == id);
                threads.map(|(&slot, task)| (task.process, Some(slot))).collect()
            }
        };
        for (process, slot) in receivers {
            self.post(process, slot, info);
        }
    }

    /// Signals the sessions that have lost their terminal or their leader.
    pub(crate) fn report_hangups(&mut self) {
        if self.terminals.is_empty() {
            return;
        }
        for control in self.terminals.take_hangups(|id| self.processes.get(id).is_some()) {
            if let Some(leader) = self.processes.get_mut(control.session) {
                leader.hung_up_group = Some(control.foreground);
                self.post(control.session, None, Info::new(SIGHUP, SI_KERNEL, [0; 4]));
            } else {
                self.signal_group(control.foreground, SIGHUP);
            }
        }
    }

    /// `size` is a `struct winsize`.
    pub(crate) fn resize_terminal(&mut self, end: &End, size: u64) {
        let old = std::mem::replace(&mut end.terminal().size, size);
        if old != size {
            self.signal_foreground(end, SIGWINCH);
        }
    }

    pub(crate) fn signal_foreground(&mut self, end: &End, signal: c_int) {
        let control = end.terminal().control;
        if let Some(control) = control {
            self.signal_group(control.foreground, signal);
        }
    }

    fn signal_group(&mut self, group: i32, signal: c_int) {
        for id in self.processes.members(group).collect::<Vec<_>>() {
            self.post(id, None, Info::new(signal, SI_KERNEL, [0; 4]));
        }
    }

    pub(crate) fn update_signal_files(&self) {
        if !self.signals.uses_signal_files() {
            return;
        }
        for process in self.processes.tracees() {
            for (_, file) in self.descriptors.of(process) {
                let File::Signals(signals) = file else { continue };
                let id = self.ids.shown(process);
                if self.slots_of(id).any(|slot| self.signals.pending(slot) & signals.mask.get() != 0) {
                    signals.readers.borrow_mut().insert(process, self.signals.wakes(id));
                } else {
                    signals.readers.borrow_mut().remove(&process);
                }
            }
        }
    }
}

pub(crate) const F_OWNER_TID: c_int = 0;

pub(crate) const F_OWNER_PID: c_int = 1;

pub(crate) const F_OWNER_PGRP: c_int = 2;
