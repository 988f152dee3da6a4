//! Saves a whole run, so that it can continue several times.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_stepper::{Files, Purpose};

use super::{Debuggers, Engine, Process, calendar};
use crate::network::Interface;
use crate::numbers::hash;

/// A run at one moment. Like an [`Engine`], it must stay on its thread. Dropping it deletes its files.
pub struct Snapshot {
    frozen: Engine,
    /// Its memory and its files.
    pub(crate) bytes: u64,
}

impl Engine {
    /// Saves the programs, the network, and the hosts' files.
    /// The record is left out. The run is not affected, even if this fails.
    ///
    /// A snapshot may have 4 GiB of memory and 1 GiB of changed files. A few states are refused, such as a
    /// Unix socket or a named pipe outside its host's folders, or a lease on a file.
    pub fn save(&mut self) -> io::Result<Snapshot> {
        let (mut disk_room, memory_room) = (DISK_BYTES_MAX, Cell::new(MEMORY_BYTES_MAX));
        let copy = self.duplicate(Purpose::Saving(&memory_room), |files| files.save(&mut disk_room));
        let frozen = copy.map_err(|error| match error.kind() {
            _ if error.raw_os_error().is_some() => error,
            io::ErrorKind::QuotaExceeded => io::Error::other("it has more than 1 GiB of files"),
            io::ErrorKind::OutOfMemory => io::Error::other("it has more than 4 GiB of memory"),
            _ => error,
        })?;
        let bytes = DISK_BYTES_MAX - disk_room + MEMORY_BYTES_MAX - memory_room.get();
        Ok(Snapshot { frozen, bytes: bytes.max(self.running.len() as u64 * PROGRAM_BYTES_MIN) })
    }

    /// Makes all further choices as `seed` decides.
    pub fn reseed(&mut self, seed: u64) {
        self.settings.seed = seed;
        // A running program would see its clock jump. Files may exist already, so the clock only advances.
        if self.running.is_empty() {
            self.time_of_day_ns += calendar::time_of_day_ns(seed);
        }
        self.stalls = Rng::new(hash(&(seed, "stalls")));
        self.network().reseed(seed);
        for host in self.running.keys().copied().collect::<Vec<_>>() {
            if let Some(stepper) = self.stepper(host) {
                stepper.reseed(hash(&(seed, host)));
            }
        }
    }

    /// Makes one kind of further choices as `seed` decides, also in the programs that start later. The other
    /// choices stay as they are.
    pub fn reseed_only(&mut self, randomness: ovid_stepper::Randomness, seed: u64) {
        self.second_seed = Some((randomness, seed));
        for host in self.running.keys().copied().collect::<Vec<_>>() {
            if let Some(stepper) = self.stepper(host) {
                stepper.reseed_only(randomness, hash(&(seed, host)));
            }
        }
    }

    fn duplicate(
        &mut self,
        purpose: Purpose<'_>,
        mut copy_files: impl FnMut(&Files) -> io::Result<Files>,
    ) -> io::Result<Self> {
        let files = self.files.iter().map(|(place, files)| Ok((place.clone(), copy_files(files)?)));
        let network = Rc::new(RefCell::new(self.network().clone()));
        let mut copy = Self {
            network: Rc::clone(&network),
            running: SortedMap::new(),
            files: files.collect::<io::Result<_>>()?,
            places: self.places.clone(),
            starts: self.starts.clone(),
            startups: self.startups.clone(),
            digests: self.digests.clone(),
            commands: self.commands.clone(),
            serving: self.serving.clone(),
            stalls: self.stalls.clone(),
            events: self.events.clone(),
            holds: self.holds.clone(),
            collisions: self.collisions.clone(),
            incidents: self.incidents.clone(),
            debuggers: Debuggers::default(),
            stop: None,
            line_log: None,
            probes: self.probes.clone(),
            call_log: None,
            failed_calls: self.failed_calls.clone(),
            ..*self
        };
        for host in self.running.keys().copied().collect::<Vec<_>>() {
            let process = self.running.get_mut(&host).expect("it is running");
            let interface = process.has_network.then(|| Box::new(Interface::of_copy(&network, host)) as _);
            let files = copy.files_of(host).expect("a running program has files");
            let stepper = process.stepper.duplicate(purpose, files, interface)?;
            copy.running.insert(host, Process { stepper, notices: process.notices.clone(), ..*process });
        }
        self.copy_debuggers_to(&mut copy);
        Ok(copy)
    }
}

impl Snapshot {
    /// Continues the run, exactly as the saved engine would have.
    pub fn restore(&mut self) -> io::Result<Engine> {
        self.frozen.duplicate(Purpose::Restoring, Files::restore)
    }
}

const DISK_BYTES_MAX: u64 = 1 << 30;
const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// Even a tiny program counts for this much, so that a limit on bytes also limits the number of processes.
const PROGRAM_BYTES_MIN: u64 = 3 << 20;
