//! Copies a stopped program. A snapshot is a copy that never runs, and restoring it makes a copy of that.
//!
//! `fork` copies a process with all the program's threads. What it leaves shared is then replaced: the
//! [`files`] behind the descriptors, and those behind the [`mappings`]. The kernel has no call that copies
//! its [`pipes`] or [`epoll`] sets, so these are inspected and built again.
//!
//! **Invariant.** The copy continues exactly as the original does, and neither affects the other. A state
//! that cannot be copied exactly is refused.

mod epoll;
mod files;
mod mappings;
mod owners;
mod pipes;
mod vfork;

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;

use ovid_sorted::SortedMap;

use self::files::Copier;
use super::Stepper;
use super::kernel::addresses::LatestSpace;
use super::kernel::area::{self, Area};
use super::kernel::open_files::Copies as _;
use super::kernel::shared_words::SharedWords;
use super::kernel::threads::{Blocked, Interest, State, Task, Until, Wait};
use super::kernel::trace_error::TraceError;
use super::scheduler::Progress;
use crate::files::sparse;
use crate::host::call::Call;
use crate::host::tracee::Tracee;
use crate::host::{Interceptor, ProcessIds as _};
use crate::net::Network;
use crate::shared::{BASE, STATE};
use crate::sys::{self, Descriptor};
use crate::{Files, Purpose, maps};

/// Duplicates of the descriptors of all processes.
type Table = SortedMap<(Tracee, RawFd), Descriptor>;

/// New processes, which die unless a stepper takes them over.
#[derive(Default)]
struct Forks(SortedMap<Tracee, Tracee>);

impl Stepper {
    /// Copies the program between two steps. `files` and `network` must be copies of its own.
    /// A failure leaves the original as it was.
    pub fn duplicate(
        &mut self,
        purpose: Purpose<'_>,
        files: Files,
        network: Option<Box<dyn Network>>,
    ) -> io::Result<Self> {
        self.watchdog.begin(&self.program.cancel, self.program.stall_limit, self.shared.mapping());
        let copy = self.copy_with(purpose, files, network);
        self.watchdog.idle();
        if let Err(error) = &copy {
            log::debug!("stepper: snapshot refused: {error}");
        }
        copy
    }

    fn copy_with(
        &mut self,
        purpose: Purpose<'_>,
        files: Files,
        network: Option<Box<dyn Network>>,
    ) -> io::Result<Self> {
        let is_inside = !files.channels().has_names_on_machine() && self.bridges.is_empty();
        require(is_inside, "it uses a Unix socket or a named pipe outside its folders")?;
        let (mut forks, clones, descriptors) = self.fork_processes(purpose)?;
        let sets = self.epoll_sets(&descriptors).map_err(because("its epoll sets cannot be read"))?;
        let host = self.host.duplicate(files.clone())?;
        let shared = Area::new()?;
        sparse::copy(&self.shared.file, &shared.file, STATE - BASE..area::BYTES)?;
        let stack = Rc::new(self.stack.duplicate(network, files.clone(), shared.clone()));
        let mut copier = Copier::new(purpose, [self.storage.files.clone(), files], stack, shared);
        copier.tracees.clone_from(&forks.0);
        copier.sources = Rc::clone(&self.memory_files);
        copier.terminals = self.terminals.duplicate();
        copier.copy_parcels()?;
        let held = copier.descriptors(&descriptors)?;
        let mut copy = self.copy_state(&mut copier, host)?;
        let tracees = std::mem::take(&mut forks.0);
        copy.announce_processes();
        for (&original, &tracee) in &tracees {
            copy.set_real_limit(tracee, libc::RLIMIT_NOFILE, [u64::MAX; 2])
                .map_err(because("its limits cannot be raised"))?;
            copy.replace_mappings(original, tracee, &mut copier)?;
            let files: Vec<_> = held.range((tracee, 0)..=(tracee, RawFd::MAX)).collect();
            copy.replace_descriptors(original, tracee, &files)
                .map_err(because("its descriptors or locks cannot be replaced"))?;
        }
        for segment in &mut copy.segments {
            segment.inode = segment.inode.map(|it| copier.inode(it));
        }
        if matches!(purpose, Purpose::Saving(_)) {
            copy.memory_files = Rc::new(copier.memory_files()?);
        }
        // This closes the spare ends of pipes, which must not count as an event.
        copier.finish()?;
        let mut finish = || {
            clones.iter().try_for_each(|original| copy.finish_clone(*original, tracees[original]))?;
            tracees.values().try_for_each(|&tracee| copy.enforce_limits(tracee))?;
            sets.iter().try_for_each(|set| copy.fill_epoll_set(set, &held, |process| tracees[&process]))?;
            copy.replace_owners([&descriptors, &held], &tracees)
        };
        finish().map_err(because("its copy cannot be completed"))?;
        // A program that runs must be alone in holding its files open.
        copy.descriptors.finish_copy(matches!(purpose, Purpose::Saving(_)).then_some(held));
        copy.failure.take().map_or(Ok(copy), |error| Err(io::Error::other(error)))
    }

    /// Also returns the originals that share their parent's memory, and the descriptors of all originals.
    fn fork_processes(&mut self, purpose: Purpose<'_>) -> io::Result<(Forks, Vec<Tracee>, Table)> {
        let mut forks = Forks::default();
        let mut descriptors = SortedMap::new();
        let mut clones = Vec::new();
        for id in self.processes.ids().collect::<Vec<_>>() {
            let tracee = self.processes[&id].tracee;
            descriptors
                .extend(self.all_descriptors(tracee).map_err(because("its files cannot be accessed"))?);
            let parent = self.processes.ancestors(id).next().map(|parent| self.processes[&parent].tracee);
            let child = match parent {
                Some(parent) if vfork::shares_memory(parent, tracee)? => {
                    let has_own_filter = self.processes[&id].stops_at_ioctl
                        != self.processes[&self.ids.shown(parent)].stops_at_ioctl;
                    require(!has_own_filter, "it is starting a process on a terminal")?;
                    clones.push(tracee);
                    vfork::clone_of(forks.0[&parent])
                }
                _ => {
                    spend_memory(purpose, tracee.status().kilobytes("RssAnon:") << 10)?;
                    self.fork_exactly(tracee)
                }
            };
            forks.0.insert(tracee, child.map_err(because("a process cannot be forked"))?);
        }
        Ok((forks, clones, descriptors))
    }

    fn all_descriptors(&mut self, tracee: Tracee) -> Result<Table, TraceError> {
        if let Some(held) = self.descriptors.held() {
            let own = held.iter().filter(|(key, _)| key.0 == tracee);
            return Ok(own.map(|(&key, it)| (key, it.clone())).collect());
        }
        let call = self.call_at_trap(tracee)?;
        let keys: Vec<_> = self.open_files().filter(|key| key.0 == tracee).collect();
        keys.into_iter()
            .map(|key| Ok((key, self.host.fetch(&call, key.1).map_err(io::Error::from)?)))
            .collect()
    }

    fn fork_exactly(&mut self, tracee: Tracee) -> Result<Tracee, TraceError> {
        // The stepper may have moved to another CPU since it saved the process.
        sys::set_affinity(tracee.0, sys::affinity());
        let advice = maps::advice_against_forks(tracee.0);
        for &[start, length, kind] in &advice {
            // The opposite advice has the next number.
            self.try_inject(tracee, libc::SYS_madvise, &[start, length, kind + 1]);
        }
        let call = self.call_at_trap(tracee)?;
        let child =
            self.fork(&call, 0, 0).map_err(|errno| TraceError::Call { number: libc::SYS_clone, errno });
        for arguments in &advice {
            self.try_inject(tracee, libc::SYS_madvise, arguments);
        }
        child
    }

    /// Everything that the stepper itself knows. The result owns the new processes.
    fn copy_state(&self, copier: &mut Copier<'_>, host: Interceptor) -> io::Result<Self> {
        let tasks = self.tasks.iter().map(|(&slot, task)| Ok((slot, copier.task(task)?)));
        let tasks = tasks.collect::<io::Result<_>>()?;
        Ok(Self {
            streams: self.streams.duplicate(copier)?,
            descriptors: self.descriptors.duplicate(copier)?,
            timers: self
                .timers
                .duplicate(|file| copier.timer(file.as_ptr()).map(Rc::downgrade).unwrap_or_default()),
            storage: self.storage.duplicate(copier.new_files.clone()),
            stack: Rc::clone(&copier.stack),
            ids: self.ids.duplicate(&copier.tracees),
            aio: self.aio.duplicate(copier),
            host,
            shared: copier.shared.clone(),
            progress: Progress { cpu: None, ..self.progress },
            shared_words: SharedWords::default(),
            memory_files: Rc::default(),
            latest_space: LatestSpace::default(),
            observers: self.observers.duplicate(),
            redials: self.redials.clone(),
            slow_start: self.slow_start.clone(),
            bridges: super::Bridges::default(),
            tasks,
            processes: self.processes.duplicate(&copier.tracees),
            private: Rc::clone(&self.private),
            watchdog: Rc::clone(&self.watchdog),
            program: Rc::clone(&self.program),
            entropy: self.entropy.clone(),
            interfaces: self.interfaces.clone(),
            signals: self.signals.clone(),
            terminals: copier.terminals.clone(),
            semaphores: self.semaphores.clone(),
            segments: self.segments.clone(),
            notices: self.notices.clone(),
            incidents: self.incidents.clone(),
            failure: None,
            ..*self
        })
    }

    /// Gives a process without descriptors these ones, with the original's flags and locks.
    fn replace_descriptors(
        &mut self,
        original: Tracee,
        tracee: Tracee,
        files: &[(&(Tracee, RawFd), &Descriptor)],
    ) -> Result<(), TraceError> {
        let given: Vec<_> = files.iter().map(|(_, it)| it.file.as_raw_fd()).collect();
        let infos: Vec<_> =
            files.iter().map(|(key, _)| original.proc_file(&format!("fdinfo/{}", key.1))).collect();
        let numbers = self.give_files(tracee, &given, STATE)?;
        let moves = numbers
            .into_iter()
            .zip(files)
            .zip(&infos)
            .map(|((from, (key, _)), info)| (from, key.1 as u64, info));
        // In this order, no descriptor is moved onto one that is still needed.
        let (down, up): (Vec<_>, Vec<_>) = moves.partition(|(from, to, _)| to < from);
        for (from, to, info) in down.into_iter().chain(up.into_iter().rev()) {
            let flag = number_in(info, "flags:", 8)? & libc::O_CLOEXEC as u64;
            if from == to {
                self.inject(tracee, libc::SYS_fcntl, &[to, libc::F_SETFD as u64, flag.min(1)])?;
            } else {
                self.inject(tracee, libc::SYS_dup3, &[from, to, flag])?;
                self.inject(tracee, libc::SYS_close, &[from])?;
            }
        }
        for (&(&(_, number), _), info) in files.iter().zip(&infos) {
            for lock in info.lines().filter_map(|line| line.strip_prefix("lock:")) {
                self.replace_lock(tracee, number as u64, lock)?;
            }
        }
        Ok(())
    }

    /// `line` is as in `/proc/locks`.
    fn replace_lock(&mut self, tracee: Tracee, number: u64, line: &str) -> Result<u64, TraceError> {
        let &[_, kind, _, access, _, _, start, end] = &line.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(UNKNOWN_FORMAT);
        };
        let writes = access == "WRITE";
        let start = start.parse::<u64>().map_err(|_| UNKNOWN_FORMAT)?;
        let command = match kind {
            "FLOCK" => {
                let operation = if writes { libc::LOCK_EX } else { libc::LOCK_SH } | libc::LOCK_NB;
                return self.inject(tracee, libc::SYS_flock, &[number, operation as u64]);
            }
            "POSIX" => libc::F_SETLK,
            "OFDLCK" => libc::F_OFD_SETLK,
            _ => return Err(TraceError::Unexpected("it holds a lease or an unknown kind of lock")),
        };
        let length = end.parse::<u64>().map_or(0, |end| end - start + 1);
        tracee.write_words(STATE, &[writes.into(), start, length, 0])?;
        self.inject(tracee, libc::SYS_fcntl, &[number, command as u64, STATE])
    }

    fn close_all(&mut self, tracee: Tracee) -> Result<(), TraceError> {
        // An older kernel lacks the call.
        if self.inject(tracee, libc::SYS_close_range, &[0, u32::MAX.into()]).is_err() {
            for (_, number) in self.open_files().filter(|key| key.0 == tracee).collect::<Vec<_>>() {
                self.inject(tracee, libc::SYS_close, &[number as u64])?;
            }
        }
        Ok(())
    }
}

impl Copier<'_> {
    fn task(&mut self, task: &Task) -> io::Result<Task> {
        let tracee = self.tracees[&task.tracee];
        Ok(Task {
            tracee,
            state: self.state(&task.state, tracee)?,
            name: task.name.clone(),
            credentials: task.credentials.clone(),
            ..*task
        })
    }

    fn state(&mut self, state: &State, tracee: Tracee) -> io::Result<State> {
        Ok(match state {
            State::Attached(it, before) => State::Attached(*it, Box::new(self.state(before, tracee)?)),
            State::Waiting(wait) => {
                let call = Call { tracee, process: tracee, ..wait.call };
                State::Waiting(Box::new(Wait { call, until: self.until(&wait.until)?, ..**wait }))
            }
            &State::Syncing(barrier) => State::Syncing(barrier),
            &State::Parked(parked) => State::Parked(parked),
            &State::Vforked(child) => State::Vforked(child),
            State::Free => State::Free,
        })
    }

    fn until(&mut self, until: &Until) -> io::Result<Until> {
        let mut interest = |it: &Interest| io::Result::Ok(Interest { file: self.file(&it.file)?, ..*it });
        Ok(match *until {
            Until::Files(ref all) => Until::Files(all.iter().map(interest).collect::<io::Result<_>>()?),
            Until::Retry(ref it) => Until::Retry(interest(it)?),
            Until::Socket { interest: ref it, done, unread_min } => {
                Until::Socket { interest: interest(it)?, done, unread_min }
            }
            Until::Input(ref file) => Until::Input(self.descriptor(file)?),
            Until::Change(count) => Until::Change(count),
            Until::Lock(count) => Until::Lock(count),
            Until::Exit(count) => Until::Exit(count),
            Until::Signal(set) => Until::Signal(set),
            Until::Channel(ref it) => Until::Channel(Blocked { channel: self.channel(&it.channel), ..*it }),
        })
    }
}

impl Drop for Forks {
    fn drop(&mut self) {
        for tracee in self.0.values() {
            tracee.kill();
            let _ = sys::wait(tracee.0);
        }
    }
}

fn spend_memory(purpose: Purpose<'_>, bytes: u64) -> io::Result<()> {
    if let Purpose::Saving(room_bytes) = purpose {
        room_bytes.set(room_bytes.get().checked_sub(bytes).ok_or(io::ErrorKind::OutOfMemory)?);
    }
    Ok(())
}

fn require(condition: bool, otherwise: &str) -> io::Result<()> {
    if condition { Ok(()) } else { Err(refusal(otherwise)) }
}

/// A number in `/proc/<id>/fdinfo`.
fn number_in(info: &str, name: &str, radix: u32) -> Result<u64, TraceError> {
    let digits = files::field(info, name).ok_or(UNKNOWN_FORMAT)?;
    u64::from_str_radix(digits, radix).map_err(|_| UNKNOWN_FORMAT)
}

fn because(what: &str) -> impl Fn(TraceError) -> io::Error {
    move |cause| refusal(&format!("{what}: {cause}"))
}

fn refusal(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, why)
}

const UNKNOWN_FORMAT: TraceError = TraceError::Unexpected("/proc describes a file in an unknown format");
