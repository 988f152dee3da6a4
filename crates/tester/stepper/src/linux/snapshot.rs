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
use std::os::fd::{AsRawFd as _, RawFd};
use std::rc::Rc;

use ovid_sorted::SortedMap;

use self::files::Copier;
use super::Stepper;
use super::debug::gdb::Replay;
use super::kernel::CopiedParts;
use super::kernel::area::{self, Area};
use super::kernel::trace_error::TraceError;
use crate::files::sparse;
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
        self.kernel.watchdog.begin(
            &self.kernel.program.cancel,
            self.kernel.program.stall_limit,
            self.kernel.shared.mapping(),
        );
        crate::Work::Copy.count();
        let copy = self.copy_with(purpose, files, network);
        self.kernel.watchdog.idle();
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
        let is_inside = !files.channels().has_names_on_machine() && self.kernel.bridges.is_empty();
        require(is_inside, "it uses a Unix socket or a named pipe outside its folders")?;
        // Until the copy owns the forks, an early return kills them.
        let (mut forks, clones, descriptors) = self.fork_processes(purpose)?;
        let sets = self.epoll_sets(&descriptors).map_err(because("its epoll sets cannot be read"))?;
        let interceptor = self.kernel.interceptor.duplicate(files.clone())?;
        let shared = Area::new()?;
        sparse::copy(&self.kernel.shared.file, &shared.file, STATE - BASE..area::BYTES)?;
        let net = Rc::new(self.kernel.net.duplicate(network, files.clone(), shared.clone()));
        let mut copier = Copier::new(purpose, [self.kernel.storage.files.clone(), files], net, shared);
        copier.tracees.clone_from(&forks.0);
        copier.sources = Rc::clone(&self.memory_files);
        copier.terminals = self.kernel.terminals.duplicate();
        copier.copy_parcels()?;
        let held = copier.descriptors(&descriptors)?;
        let mut copy = self.copy_state(&mut copier, interceptor)?;
        // This copies each whole, before the mappings refer to it.
        for segment in copy.kernel.segments.all.values_mut() {
            segment.file = Rc::new(copier.reopen(&segment.file)?);
        }
        let tracees = std::mem::take(&mut forks.0);
        copy.kernel.announce_processes();
        for (&original, &tracee) in &tracees {
            // The new descriptors arrive before they move to their numbers, which can exceed a low limit.
            copy.kernel
                .set_real_limit(tracee, libc::RLIMIT_NOFILE, [u64::MAX; 2])
                .map_err(because("its limits cannot be raised"))?;
            // This closes every descriptor, so it comes before they are replaced.
            copy.replace_mappings(original, tracee, &mut copier)?;
            let files: Vec<_> = held.range((tracee, 0)..=(tracee, RawFd::MAX)).collect();
            copy.replace_descriptors(original, tracee, &files)
                .map_err(because("its descriptors or locks cannot be replaced"))?;
        }
        if matches!(purpose, Purpose::Saving(_)) {
            copy.memory_files = Rc::new(copier.memory_files()?);
        }
        // This closes the spare ends of pipes, which must not count as an event.
        copier.finish()?;
        // An epoll set can only be filled once all processes have their descriptors.
        let mut finish = || {
            clones.iter().try_for_each(|original| copy.finish_clone(*original, tracees[original]))?;
            tracees.values().try_for_each(|&tracee| copy.kernel.enforce_limits(tracee))?;
            sets.iter().try_for_each(|set| copy.fill_epoll_set(set, &held, |process| tracees[&process]))?;
            copy.replace_owners([&descriptors, &held], &tracees)
        };
        finish().map_err(because("its copy cannot be completed"))?;
        // A program that runs must be alone in holding its files open.
        copy.kernel.descriptors.finish_copy(matches!(purpose, Purpose::Saving(_)).then_some(held));
        copy.kernel.failure.take().map_or(Ok(copy), |error| Err(io::Error::other(error)))
    }

    /// Also returns the originals that share their parent's memory, and the descriptors of all originals.
    fn fork_processes(&mut self, purpose: Purpose<'_>) -> io::Result<(Forks, Vec<Tracee>, Table)> {
        let mut forks = Forks::default();
        let mut descriptors = SortedMap::new();
        let mut clones = Vec::new();
        for id in self.kernel.processes.parents_first() {
            let tracee = self.kernel.processes[&id].tracee;
            descriptors
                .extend(self.all_descriptors(tracee).map_err(because("its files cannot be accessed"))?);
            let parent = self
                .kernel
                .processes
                .ancestors(id)
                .next()
                .map(|parent| self.kernel.processes[&parent].tracee);
            let child = match parent {
                Some(parent) if vfork::shares_memory(parent, tracee)? => {
                    let has_own_filter = self.kernel.processes[&id].stops_at_ioctl
                        != self.kernel.processes[&self.kernel.ids.shown(parent)].stops_at_ioctl;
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
        if let Some(held) = self.kernel.descriptors.held() {
            let own = held.iter().filter(|(key, _)| key.0 == tracee);
            return Ok(own.map(|(&key, it)| (key, it.clone())).collect());
        }
        let call = self.kernel.call_at_trap(tracee)?;
        let keys: Vec<_> = self.kernel.open_files().filter(|key| key.0 == tracee).collect();
        keys.into_iter()
            .map(|key| Ok((key, self.kernel.interceptor.fetch(&call, key.1).map_err(io::Error::from)?)))
            .collect()
    }

    fn fork_exactly(&mut self, tracee: Tracee) -> Result<Tracee, TraceError> {
        // The stepper may have moved to another CPU since it saved the process.
        sys::set_affinity(tracee.0, sys::affinity());
        let advice = maps::advice_against_forks(tracee.0);
        for &[start, length, kind] in &advice {
            // The opposite advice has the next number.
            self.kernel.try_inject(tracee, libc::SYS_madvise, &[start, length, kind + 1]);
        }
        let call = self.kernel.call_at_trap(tracee)?;
        let child = self
            .kernel
            .fork(&call, 0, 0)
            .map_err(|errno| TraceError::Call { number: libc::SYS_clone, errno });
        for arguments in &advice {
            self.kernel.try_inject(tracee, libc::SYS_madvise, arguments);
        }
        child
    }

    /// Everything that the stepper itself knows. The result owns the new processes.
    fn copy_state(&self, copier: &mut Copier<'_>, interceptor: Interceptor) -> io::Result<Self> {
        let parts = CopiedParts {
            files: copier.new_files.clone(),
            interceptor,
            shared: copier.shared.clone(),
            net: Rc::clone(&copier.stack),
            terminals: copier.terminals.clone(),
            tracees: copier.tracees.clone(),
        };
        Ok(Self {
            kernel: self.kernel.duplicate(copier, parts, self.kernel.observers.duplicate())?,
            scheduler: self.scheduler.duplicate(),
            memory_limit: self.memory_limit,
            memory_files: Rc::default(),
            replay: Replay::default(),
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
        let numbers = self.kernel.give_files(tracee, &given, STATE)?;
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
                self.kernel.inject(tracee, libc::SYS_fcntl, &[to, libc::F_SETFD as u64, flag.min(1)])?;
            } else {
                self.kernel.inject(tracee, libc::SYS_dup3, &[from, to, flag])?;
                self.kernel.inject(tracee, libc::SYS_close, &[from])?;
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
                return self.kernel.inject(tracee, libc::SYS_flock, &[number, operation as u64]);
            }
            "POSIX" => libc::F_SETLK,
            "OFDLCK" => libc::F_OFD_SETLK,
            _ => return Err(TraceError::Unexpected("it holds a lease or an unknown kind of lock")),
        };
        let length = end.parse::<u64>().map_or(0, |end| end - start + 1);
        tracee.write_words(STATE, &[writes.into(), start, length, 0])?;
        self.kernel.inject(tracee, libc::SYS_fcntl, &[number, command as u64, STATE])
    }

    fn close_all(&mut self, tracee: Tracee) -> Result<(), TraceError> {
        // An older kernel lacks the call.
        if self.kernel.inject(tracee, libc::SYS_close_range, &[0, u32::MAX.into()]).is_err() {
            for (_, number) in self.kernel.open_files().filter(|key| key.0 == tracee).collect::<Vec<_>>() {
                self.kernel.inject(tracee, libc::SYS_close, &[number as u64])?;
            }
        }
        Ok(())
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
