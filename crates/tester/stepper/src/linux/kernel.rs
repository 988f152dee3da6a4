//! The emulated Linux of one host. It knows neither the handlers of system calls nor the scheduler, and tells
//! the parts that watch a run only what an [`observer`] may hear.
//!
//! Most modules are parts that own their state, and know nothing of the [`Kernel`]:
//!
//! - [`processes`], [`threads`], [`ids`], [`credentials`], [`priorities`], [`signals`], [`timers`] and
//!   [`ipc`];
//! - [`descriptors`], [`open_files`], [`streams`], [`terminals`] and the [`network_stack`];
//! - [`storage`], the program's use of its host's [`Files`], which outlive it;
//! - the [`area`] of memory that the guest shares, and the [`table`] of all system calls.
//!
//! The methods of [`Kernel`] keep these parts consistent: [`lifecycle`] as threads come and go, [`sharing`]
//! as files change, [`signal_sources`] as signals arise, and [`waits`] as threads become ready. [`injection`]
//! makes a stopped process perform a call. A process never sleeps in the real kernel; if one does, the
//! [`watchdog`] ends the run. What depends on the architecture is in [`arch`].

pub(super) mod addresses;
pub(super) mod aio;
#[cfg_attr(target_arch = "x86_64", path = "kernel/arch/x86_64.rs")]
#[cfg_attr(target_arch = "aarch64", path = "kernel/arch/aarch64.rs")]
pub(super) mod arch;
pub(super) mod area;
mod bridges;
mod cpu_info;
pub(super) mod credentials;
pub(super) mod delays;
pub(super) mod descriptors;
pub(super) mod environment;
mod hash_seeds;
pub(super) mod ids;
pub(super) mod injection;
pub(super) mod interfaces;
pub(super) mod ipc;
mod job_control;
pub(super) mod language;
pub(super) mod layout;
mod lent_files;
mod lifecycle;
pub(super) mod limits;
#[cfg_attr(not(all(target_arch = "x86_64", feature = "preemption")), path = "kernel/loops/absent.rs")]
mod loops;
pub(super) mod mailboxes;
pub(super) mod memory_use;
pub(super) mod missing;
pub(super) mod network_stack;
pub(super) mod observer;
pub(super) mod open_files;
pub(super) mod operands;
pub(super) mod priorities;
pub(super) mod process_view;
pub(super) mod processes;
mod redials;
pub(super) mod robust;
mod served_commands;
pub(super) mod setup;
pub(super) mod shared_words;
pub(super) mod sharing;
pub(super) mod signal_sources;
pub(super) mod signals;
pub(super) mod slow_start;
pub(super) mod storage;
pub(super) mod streams;
pub(super) mod sysfs;
pub(super) mod table;
pub(super) mod terminals;
pub(super) mod test_starts;
mod threadless;
pub(super) mod threads;
pub(super) mod timers;
pub(super) mod trace_error;
pub(super) mod usage;
mod vdso;
pub(super) mod waits;
pub(super) mod watchdog;

use std::io;
use std::ops::{Deref, DerefMut};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::rc::Rc;

use ovid_sorted::{SortedMap, SortedSet};

use self::addresses::LatestSpace;
use self::aio::Aio;
use self::area::Area;
use self::bridges::Bridges;
use self::descriptors::Descriptors;
use self::ids::Ids;
use self::interfaces::Interface;
use self::ipc::{Segments, Semaphores};
use self::network_stack::NetworkStack;
use self::observer::Observer;
use self::open_files::Copies;
use self::processes::Processes;
use self::redials::Redials;
use self::served_commands::ServedCommands;
use self::setup::Private;
use self::shared_words::SharedWords;
use self::signals::Signals;
use self::slow_start::SlowStart;
use self::storage::Storage;
use self::streams::Streams;
use self::terminals::Terminals;
use self::threads::Task;
use self::timers::Timers;
use self::waits::Progress;
use self::watchdog::Watchdog;
use crate::host::Interceptor;
use crate::host::tracee::Tracee;
use crate::net::Network;
use crate::shared::random::Random;
use crate::{Error, Files, Incident, IncidentKind, Notice, Program, Resource, Root};

/// The state of one host's Linux.
///
/// The stepper owns a kernel with its concrete observers. That dereferences to a plain `Kernel`, which has
/// all the methods and is all that a handler gets. There the observers are only a `dyn Observer`.
pub(crate) struct Kernel<O: ?Sized = dyn Observer> {
    /// With the real paths of its folder and its report file.
    pub(crate) program: Rc<Program>,
    pub(crate) is_server: bool,
    pub(crate) interceptor: Interceptor,
    pub(crate) private: Rc<Private>,
    pub(crate) watchdog: Rc<Watchdog>,

    // Threads and time.
    pub(crate) shared: Area,
    /// All threads by their slots, and the slot of the one that runs or ran last.
    pub(crate) tasks: SortedMap<usize, Task>,
    pub(crate) current: usize,
    pub(crate) progress: Progress,
    pub(crate) slow_start: SlowStart,
    pub(crate) served_commands: ServedCommands,

    // Processes and what they own.
    pub(crate) processes: Processes,
    pub(crate) ids: Ids,
    pub(crate) signals: Signals,
    pub(crate) timers: Timers,
    pub(crate) descriptors: Descriptors,
    pub(crate) streams: Streams,
    pub(crate) terminals: Terminals,
    pub(crate) storage: Storage,
    pub(crate) shared_words: SharedWords,
    latest_space: LatestSpace,
    /// The sites of calls on files that some process has used often: the offset in the page, and the call.
    frequent_sites: SortedSet<(u64, i64)>,
    pub(crate) aio: Aio,
    pub(crate) semaphores: Semaphores,
    pub(crate) segments: Segments,
    /// Separate from the schedule, so that a program's use of random numbers does not change that.
    pub(crate) entropy: Random,
    /// See [`test_starts`].
    tests_begun: u64,

    // The channels, and the network that only a server has.
    pub(crate) net: Rc<NetworkStack>,
    pub(crate) interfaces: Vec<Interface>,
    pub(crate) redials: Redials,
    pub(crate) bridges: Bridges,

    // What the caller is told.
    pub(crate) notices: SortedSet<Notice>,
    pub(crate) incidents: Vec<Incident>,
    pub(crate) failure: Option<Error>,
    /// Only the last field can be unsized.
    pub(crate) observers: O,
}

/// The parts of a kernel's copy that exist before it, because the copies of its open files refer to them.
pub(crate) struct CopiedParts {
    pub(crate) files: Files,
    pub(crate) interceptor: Interceptor,
    pub(crate) shared: Area,
    pub(crate) net: Rc<NetworkStack>,
    pub(crate) terminals: Terminals,
    /// The forks, by their originals.
    pub(crate) tracees: SortedMap<Tracee, Tracee>,
}

impl<O> Kernel<O> {
    /// A kernel without processes. Also returns the standard streams for the first one.
    pub(crate) fn new(
        program: &Program,
        files: Files,
        network: Option<Box<dyn Network>>,
        observers: O,
    ) -> Result<(Self, Vec<OwnedFd>), Error> {
        let unavailable = |error| Error::Start(format!("cannot prepare virtual time: {error}"));
        let private = Private::new(program).map_err(unavailable)?;
        let shared = Area::new().map_err(unavailable)?;
        shared.schedule.0.set(program.seed);
        shared.speed.random.0.set(!program.seed);
        shared.speed.slowness.set(program.variation.slowness);
        shared.speed.has_edges.set(program.variation.seconds == crate::Seconds::Ending);
        let watchdog = Watchdog::of_this_thread()?;
        watchdog.begin(&program.cancel, program.stall_limit, shared.mapping());
        let (host, unwritten) = private.host(program).map_err(unavailable)?;
        let program = setup::with_real_paths(program, &host, &files).map_err(unavailable)?;
        let interceptor = Interceptor::new(&host, false, Some(files.clone())).map_err(unavailable)?;
        interceptor.view.unwritten.replace(unwritten);
        let (streams, standard_files) = Streams::open(&program).map_err(unavailable)?;
        let first_id = match program.host.as_ref().and_then(|host| host.root.as_ref()) {
            Some(root) => 1 + i32::from(root.has_init),
            None => program.pid.clamp(2, 32_000) as i32,
        };
        // Both draw from the schedule, so another order would change every run.
        let storage = Storage::new(files.clone(), &shared.schedule);
        let entropy = Random::new(shared.schedule.number());
        match program.second_seed {
            Some((crate::Randomness::Bytes, seed)) => entropy.0.set(seed),
            Some((crate::Randomness::Turns, seed)) => shared.schedule.0.set(seed),
            None => {}
        }
        let kernel = Self {
            interceptor,
            private: Rc::new(private),
            watchdog,
            streams,
            entropy,
            tests_begun: 0,
            shared: shared.clone(),
            tasks: SortedMap::new(),
            current: 0,
            processes: Processes::default(),
            ids: Ids::new(first_id),
            descriptors: Descriptors::default(),
            is_server: network.is_some() && program.host.is_some(),
            net: Rc::new(NetworkStack::new(network, files, storage.program, shared)),
            storage,
            interfaces: interfaces::of_host(program.host.as_ref()),
            program: Rc::new(program),
            progress: Progress::default(),
            slow_start: SlowStart::default(),
            served_commands: ServedCommands::default(),
            redials: Redials::default(),
            bridges: Bridges::default(),
            signals: Signals::default(),
            shared_words: SharedWords::default(),
            latest_space: LatestSpace::default(),
            frequent_sites: SortedSet::new(),
            aio: Aio::default(),
            semaphores: Semaphores::default(),
            segments: Segments::default(),
            timers: Timers::default(),
            terminals: Terminals::default(),
            notices: SortedSet::new(),
            incidents: Vec::new(),
            failure: None,
            observers,
        };
        Ok((kernel, standard_files))
    }

    /// The state for a snapshot. Only a cache may be left out, since the copy must continue as the original.
    pub(crate) fn duplicate(
        &self,
        copies: &mut impl Copies,
        CopiedParts { files, interceptor, shared, net, terminals, tracees }: CopiedParts,
        observers: O,
    ) -> io::Result<Self> {
        let tasks = self.tasks.iter().map(|(&slot, task)| Ok((slot, task.duplicate(copies)?)));
        Ok(Self {
            tasks: tasks.collect::<io::Result<_>>()?,
            streams: self.streams.duplicate(copies)?,
            descriptors: self.descriptors.duplicate(copies)?,
            // A timerfd has a copy only once the descriptors have theirs.
            timers: self.timers.duplicate(|file| copies.timer_file(file)),
            storage: self.storage.duplicate(files),
            ids: self.ids.duplicate(&tracees),
            aio: self.aio.duplicate(copies),
            processes: self.processes.duplicate(&tracees),
            interceptor,
            shared,
            net,
            terminals,
            observers,
            is_server: self.is_server,
            current: self.current,
            progress: self.progress,
            shared_words: SharedWords::default(),
            latest_space: LatestSpace::default(),
            frequent_sites: self.frequent_sites.clone(),
            redials: self.redials.clone(),
            slow_start: self.slow_start.clone(),
            served_commands: self.served_commands.clone(),
            bridges: Bridges::default(),
            private: Rc::clone(&self.private),
            watchdog: Rc::clone(&self.watchdog),
            program: Rc::clone(&self.program),
            entropy: self.entropy.clone(),
            tests_begun: self.tests_begun,
            interfaces: self.interfaces.clone(),
            signals: self.signals.clone(),
            semaphores: self.semaphores.clone(),
            segments: self.segments.clone(),
            notices: self.notices.clone(),
            incidents: self.incidents.clone(),
            failure: None,
        })
    }
}

impl<O: Observer + 'static> Deref for Kernel<O> {
    type Target = Kernel;

    fn deref(&self) -> &Kernel {
        self
    }
}

impl<O: Observer + 'static> DerefMut for Kernel<O> {
    fn deref_mut(&mut self) -> &mut Kernel {
        self
    }
}

impl Kernel {
    pub(crate) fn root(&self) -> Option<&Root> {
        self.program.host.as_ref()?.root.as_ref()
    }

    pub(crate) fn has_root(&self) -> bool {
        self.root().is_some()
    }

    /// The working directory with which the program starts, as it sees it.
    pub(crate) fn first_directory(&self) -> PathBuf {
        self.root()
            .map_or_else(|| self.interceptor.shown(&self.program.folder), |root| root.directory.clone())
    }

    pub(crate) fn notice(&mut self, notice: Notice) {
        log::debug!("stepper: the program {notice}");
        if matches!(notice, Notice::Refused(_) | Notice::Unrepeatable(_)) || notice.is_probe() {
            self.note_incident(IncidentKind::Call(notice.clone()));
        }
        // Probes must not crowd out the notices that matter.
        if self.notices.iter().filter(|it| it.is_probe() == notice.is_probe()).count() < NOTICES_MAX {
            self.notices.insert(notice);
        }
    }

    pub(crate) fn fail(&mut self, why: impl std::fmt::Display) {
        log::debug!("stepper: control lost: {why}");
        self.failure.get_or_insert_with(|| Error::Lost(why.to_string()));
    }

    pub(crate) fn exceed(&mut self, resource: Resource, process: Option<Tracee>) {
        let name = process.map_or_default(|process| process.proc_file("comm"));
        self.failure.get_or_insert(Error::Limit(resource, name.trim_end().to_owned()));
    }
}

const NOTICES_MAX: usize = 32;
