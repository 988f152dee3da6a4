//! The clock and the scheduler. When all programs wait, the clock jumps to the next deadline or packet.

mod calendar;
mod collisions;
mod commands;
mod deadlocks;
pub(crate) mod debugging;
mod dialling;
mod gdb;
mod holds;
mod incidents;
mod line_log;
mod look;
mod probes;
mod serving;
mod snapshot;
mod stacks;
mod stop;

use std::cell::{RefCell, RefMut};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_stepper::{
    Discard, DiskUse, Error, Files, Notice, Output, Program, Resource, StartupCache, Step, Stepper, Stream,
    Variation,
};

use self::collisions::Collisions;
use self::debugging::Debuggers;
pub use self::dialling::Exchange;
use self::holds::Holds;
use self::incidents::Incidents;
use self::line_log::LineLog;
pub use self::look::{Look, NamedHost, Sight};
use self::probes::Probes;
pub use self::probes::{Position, Probe};
pub use self::serving::ClientEvent;
use self::serving::Serving;
pub use self::snapshot::Snapshot;
use self::stop::Stop;
use crate::call_log::CallLog;
use crate::network::{Interface, Network};
use crate::numbers::{hash, whole_microseconds};
use crate::shape::shape;

/// What differs between the users of the engine.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub seed: u64,
    /// Whether the hosts share one virtual CPU, which is sometimes busy. No clock is then ever ahead of
    /// another. Otherwise a host's clock runs ahead while it works, and its output is held back until then.
    pub shares_cpu: bool,
    /// The number of steps after which the run fails. Only programs that poll need very many.
    pub steps_max: u64,
}

/// A run. It must stay on the thread that created it, and that thread must start no other child processes.
pub struct Engine {
    settings: Settings,
    now: Time,
    /// See [`calendar`].
    time_of_day_ns: u64,
    variation: Variation,
    /// See [`Self::reseed_only`].
    second_seed: Option<(ovid_stepper::Randomness, u64)>,
    network: Rc<RefCell<Network>>,
    running: SortedMap<u32, Process>,
    /// Hosts with the same place share their files.
    files: SortedMap<Place, Files>,
    /// That of each host's latest program, with its [tree](crate::Root::tree).
    places: SortedMap<u32, (Place, u32)>,
    /// How often each host has started a program.
    starts: SortedMap<u32, u64>,
    startups: Option<StartupCache>,
    /// The stepper's digest of each program that has been started.
    digests: Vec<u64>,
    /// The host of each command that runs.
    commands: SortedMap<u64, u32>,
    commands_started: u64,
    serving: Serving,
    stalls: Rng,
    holds: Holds,
    collisions: Collisions,
    incidents: Incidents,
    debuggers: Debuggers,
    stop: Option<Stop>,
    line_log: Option<LineLog>,
    probes: Probes,
    /// After the latest step that has sent messages or used the disk.
    position: Position,
    steps: u64,
    busy_time: Duration,
    is_watching: bool,
    /// By time, and then by sequence number.
    events: SortedMap<(Time, u64), (u32, Event)>,
    sequence: u64,
    call_log: Option<CallLog>,
    /// The last failed calls of each host's latest program that has ended.
    failed_calls: SortedMap<u32, Vec<String>>,
}

/// What the program on a host has done.
#[derive(Clone, Debug)]
pub enum Event {
    /// Not necessarily whole lines.
    Output(Stream, Vec<u8>),
    /// The process with this id has written to [`Program::report_file`].
    Report(i32, Vec<u8>),
    /// The process with this id has written error output elsewhere; see [`Program::copies_errors`].
    RedirectedErrors(i32, Vec<u8>),
    /// The command with this number has used a server for the first time.
    CommandServed(u64),
    /// The program is about to rename or delete a file.
    ReplacingFile,
    /// A sync has given an error, because the host's syncs fail.
    SyncFailed,
    /// The first process has exited.
    Exited(ExitStatus),
    /// All processes have exited.
    Ended,
    /// The command with this number has printed something.
    CommandOutput(u64, Stream, Vec<u8>),
    /// Its first process has exited, or has been killed with its host. This happens once for each command.
    CommandExited(u64, ExitStatus),
    /// The news of the connection with this number to a port on which the caller [listens](Engine::listen).
    Client(u64, ClientEvent),
    Notice(Notice),
    /// While the run is watched: a step has sent messages or used the disk. The messages are still on the
    /// wire.
    Activity {
        /// The receiver and the first bytes of each.
        messages: Vec<(u32, Vec<u8>)>,
        /// A hash of the messages' first words and rough lengths. Messages of one kind mostly share it.
        shape: u64,
        disk_use: Option<DiskUse>,
        began: Position,
    },
    /// The program has exceeded the rate of messages, as the text explains.
    Flood(String),
    /// The program cannot continue, for the given reason.
    Failed(String),
    /// The program has been killed at a limit, which its process with this name has reached.
    Limit(Resource, String),
    /// [`Program::cancel`] was set.
    Cancelled,
}

/// The arguments of [`Engine::files`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    folder: PathBuf,
    temporary: Option<PathBuf>,
}

struct Process {
    stepper: Stepper,
    has_network: bool,
    /// Its place in `Engine::digests`.
    number: usize,
    due: Option<Time>,
    /// When its own timers make it due.
    deadline: Option<Time>,
    /// It takes no step before this time.
    free_at: Time,
    /// Its offset in each period of [`WAKE_NS`].
    phase_ns: u64,
    is_paused: bool,
    has_exited: bool,
    steps: u64,
    notices: SortedSet<Notice>,
}

impl Engine {
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            now: Time::ZERO,
            time_of_day_ns: calendar::time_of_day_ns(settings.seed),
            variation: Variation::default(),
            second_seed: None,
            network: Rc::new(RefCell::new(Network::new(settings.seed))),
            running: SortedMap::new(),
            files: SortedMap::new(),
            places: SortedMap::new(),
            starts: SortedMap::new(),
            startups: None,
            digests: Vec::new(),
            commands: SortedMap::new(),
            commands_started: 0,
            serving: Serving::default(),
            stalls: Rng::new(hash(&(settings.seed, "stalls"))),
            holds: Holds::default(),
            collisions: Collisions::default(),
            incidents: Incidents::default(),
            debuggers: Debuggers::default(),
            stop: None,
            line_log: None,
            probes: Probes::new(),
            position: Position::default(),
            steps: 0,
            busy_time: Duration::ZERO,
            is_watching: false,
            events: SortedMap::new(),
            sequence: 0,
            call_log: None,
            failed_calls: SortedMap::new(),
        }
    }

    pub fn now(&self) -> Time {
        self.now
    }

    pub fn network(&self) -> RefMut<'_, Network> {
        self.network.borrow_mut()
    }

    /// Chooses the machine of the network, and of the programs that start from now on.
    pub fn vary(&mut self, variation: Variation) {
        self.variation = variation;
        self.network().vary(variation);
    }

    /// Logs the system calls of the programs that start from now on. A snapshot leaves the log out.
    pub fn log_calls(&mut self, log: CallLog) {
        self.call_log = Some(log);
    }

    /// Lets Python programs start from snapshots of earlier starts, also those of other runs. For that, each
    /// host has only two hash seeds, which it uses in turn, and the run's seed decides which comes first.
    /// Apart from this, the cache never changes a run.
    pub fn share_startups(&mut self, cache: StartupCache) {
        self.startups = Some(cache);
    }

    /// The last failed system calls of a host's latest program, even if it has ended. Without a log, there
    /// are none.
    pub fn failed_calls(&self, host: u32) -> Vec<String> {
        match self.running.get(&host) {
            Some(process) => process.stepper.failed_calls(),
            None => self.failed_calls.get(&host).cloned().unwrap_or_default(),
        }
    }

    /// Starts a program in place of the host's current one, and chooses its seed, its process id and the
    /// time of day. If the program has a [`Host`](crate::Host), the network must know the host.
    pub fn start(&mut self, host: u32, mut program: Program) -> Result<(), Error> {
        self.kill(host);
        self.network().power_on(host);
        let starts = self.starts.entry(host).or_default();
        *starts += 1;
        program.seed = hash(&(self.settings.seed, host, *starts));
        program.second_seed = self.second_seed.map(|(kind, seed)| (kind, hash(&(seed, host, *starts))));
        if self.startups.is_some() {
            let turn = (hash(&(self.settings.seed, host)) ^ *starts) % 2;
            program.hash_seed = Some(hash(&("hashes", host, turn)));
        }
        program.epoch_ns = self.epoch_for(program.epoch_ns);
        program.variation = self.variation;
        program.logs_calls |= self.call_log.is_some();
        // Programs build unique ids and random seeds from their process id and their start time, so both
        // differ between hosts, as they do on real machines.
        let pid = 1000 + (hash(&self.settings.seed) % PIDS + 211 * self.digests.len() as u64) % PIDS;
        program.pid = u32::try_from(pid).expect("it is less than 32,000");
        let has_network = self.reserve_agent_port(host) || program.host.is_some();
        let interface = has_network.then(|| Box::new(Interface::of_program(&self.network, host)) as _);
        let delay_ns = if self.settings.shares_cpu { 0 } else { program.seed % START_DELAY_NS_MAX };
        let temporary = program.host.as_ref().and_then(|host| host.temporary.as_deref());
        let files = self.files(&program.folder, temporary).map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => Error::Unavailable(error.to_string()),
            _ => Error::Files(error.to_string()),
        })?;
        // A start that fails may have changed the files, so `wipe` must find them.
        let place = Place { folder: program.folder.clone(), temporary: temporary.map(Into::into) };
        let tree = program.host.as_ref().and_then(|host| host.root.as_ref()).map_or(0, |root| root.tree);
        self.places.insert(host, (place, tree));
        let mut stepper = Stepper::start(&program, files.of_tree(tree), interface)?;
        stepper.set_preemption(self.holds.preemption_of(host));
        if let Some(cache) = &self.startups {
            stepper.set_startup_cache(cache.clone());
        }
        self.debuggers.equip(host, &program, &mut stepper);
        let process = Process {
            stepper,
            has_network,
            number: self.digests.len(),
            due: Some(self.now),
            deadline: None,
            free_at: self.now + Duration::from_nanos(delay_ns),
            phase_ns: program.seed % WAKE_NS,
            is_paused: false,
            has_exited: false,
            steps: 0,
            notices: SortedSet::new(),
        };
        self.digests.push(0);
        self.running.insert(host, process);
        self.network().set_running(host, true);
        Ok(())
    }

    /// Kills all processes of a host, and closes their sockets. What they have not synced stays unsynced.
    pub fn kill(&mut self, host: u32) {
        let now = self.now;
        self.events.retain(|&(at, _), (other, event)| {
            let stays = *other != host || at <= now;
            if !stays && let Event::CommandExited(number, _) = event {
                // The kill comes first after all.
                self.commands.insert(*number, host);
            }
            stays
        });
        self.remove(host);
    }

    /// Kills all processes of a host, and describes the unsynced changes that are lost.
    pub fn lose_power(&mut self, host: u32) -> Vec<String> {
        self.cut_power(host, false)
    }

    /// Like [`Engine::lose_power`]. With `takes_all`, no unsynced change is spared.
    pub fn cut_power(&mut self, host: u32, takes_all: bool) -> Vec<String> {
        self.kill(host);
        let Some(files) = self.files_of(host) else { return Vec::new() };
        let seed = hash(&(self.settings.seed, host, self.now.as_nanos(), "power"));
        let now_ns = self.now.as_nanos();
        let losses = if takes_all { files.lose_all_unsynced(now_ns) } else { files.lose_power(now_ns, seed) };
        losses.unwrap_or_else(|error| {
            let what = format!("left unsynced writes that could not be discarded ({error})");
            self.emit(self.now, host, Event::Notice(Notice::Refused(what)));
            Vec::new()
        })
    }

    /// Makes everything that a host has written durable, unless its sync has failed.
    pub fn sync(&mut self, host: u32) {
        if let Some(files) = self.files_of(host) {
            files.sync();
        }
    }

    /// The files of the programs with this [`Program::folder`] and this [`Host::temporary`](crate::Host).
    /// Without the latter, their contents are kept beside the folder.
    pub fn files(&mut self, folder: &Path, temporary: Option<&Path>) -> io::Result<Files> {
        let place = Place { folder: folder.to_owned(), temporary: temporary.map(Into::into) };
        if let Some(files) = self.files.get(&place) {
            return Ok(files.clone());
        }
        let files = Files::new(temporary.or(folder.parent()).unwrap_or(folder))?;
        self.files.insert(place, files.clone());
        Ok(files)
    }

    /// Kills all processes of a host, and discards all changes to its files that no other container has.
    pub fn wipe(&mut self, host: u32) {
        self.discard(host, Discard::Everything);
    }

    /// Asks a host's program to shut down, with SIGTERM.
    pub fn terminate(&mut self, host: u32) {
        if let Some(stepper) = self.wake(host) {
            stepper.terminate();
        }
    }

    /// The program that runs on a host, for faults of its clock or disk, and for inspection.
    pub fn stepper(&mut self, host: u32) -> Option<&mut Stepper> {
        self.running.get_mut(&host).map(|process| &mut process.stepper)
    }

    /// Appends to the standard input of a host's program, if it has one.
    pub fn write(&mut self, host: u32, bytes: &[u8]) {
        self.expect_message(None, host);
        if let Some(stepper) = self.wake(host) {
            stepper.push_input(bytes);
        }
    }

    /// A paused program gets no steps.
    pub fn set_paused(&mut self, host: u32, is_paused: bool) {
        if let Some(process) = self.running.get_mut(&host) {
            process.is_paused = is_paused;
        }
    }

    /// Takes back the last messages of a host that is about to crash, if they have gone to these receivers.
    /// They stay if the host has mapped files, which may already record them as sent.
    pub fn retract(&mut self, host: u32, receivers: &[u32]) {
        if !self.files_of(host).is_some_and(|files| files.has_mappings()) {
            self.network().retract(host, receivers);
        }
    }

    /// Whether to report [`Event::Activity`].
    pub fn set_watching(&mut self, is_watching: bool) {
        self.is_watching = is_watching;
    }

    /// A hash of everything that the programs have sent so far, and of when they sent it.
    pub fn fingerprint(&self) -> String {
        format!("{:012x}", self.digest() >> 16)
    }

    /// When [`Engine::advance`] next has something to do.
    pub fn next_due(&mut self) -> Option<Time> {
        self.settle();
        let event = self.events.first_key_value().map(|(&(at, _), _)| at).filter(|&at| at > self.now);
        [event, self.network().next_due(), self.next_step().map(|(at, _)| at)].into_iter().flatten().min()
    }

    /// Carries out the next step or moves the next packet. If nothing is due before `end`, moves the clock
    /// there and returns `false`. A step can take the clock past `end`. It also returns `false` if
    /// the run [has stopped](Engine::is_stopped) instead.
    pub fn advance(&mut self, end: Time) -> bool {
        self.serve_gdb();
        if self.serve_clients() {
            return true;
        }
        let next = self.next_due().map_or(end, |due| due.min(end));
        if self.stops_before(next) {
            return false;
        }
        self.now = self.now.max(next);
        if self.now >= end {
            self.network().set_time(self.now);
            return false;
        }
        if !self.network.borrow_mut().run(self.now)
            && let Some((_, host)) = self.next_step().filter(|&(at, _)| at <= self.now)
        {
            return self.step_or_stop(host);
        }
        true
    }

    /// The next event that has happened, with its time and its host.
    pub fn take_event(&mut self) -> Option<(Time, u32, Event)> {
        let ((at, _), (host, event)) = self.events.pop_first_if(|&(at, _)| at <= self.now)?;
        Some((at, host, event))
    }

    /// The files that are kept in a folder of the caller's, and not in the machine's temporary one.
    pub(crate) fn files_in_own_folders(&self) -> Vec<Files> {
        let is_own = |place: &Place| place.temporary.as_ref().is_some_and(|it| *it != std::env::temp_dir());
        self.files.iter().filter(|(place, _)| is_own(place)).map(|(_, files)| files.clone()).collect()
    }

    pub(crate) fn digest(&self) -> u64 {
        hash(&self.digests)
    }

    /// The cost of the run so far, in steps.
    pub fn work(&self) -> u64 {
        self.steps + START_STEPS * self.digests.len() as u64
    }

    /// The virtual time that those steps have taken, which grows with the number of their system calls.
    pub fn busy_time(&self) -> Duration {
        self.busy_time
    }

    pub(crate) fn set_steps_max(&mut self, steps: u64) {
        self.settings.steps_max = steps;
    }

    pub(crate) fn interface_for_master(&self, host: u32) -> Interface {
        Interface::of_master(&self.network, host)
    }

    pub(crate) fn files_of(&self, host: u32) -> Option<Files> {
        let (place, tree) = self.places.get(&host)?;
        Some(self.files.get(place)?.of_tree(*tree))
    }

    fn next_step(&self) -> Option<(Time, u32)> {
        let running = self.running.iter().filter(|(_, process)| !process.is_paused);
        let free_at = |host, process: &Process| process.free_at.max(self.collisions.lingers_until(host));
        running.filter_map(|(&host, process)| Some((process.due?.max(free_at(host, process)), host))).min()
    }

    /// Puts what has been sent on the wire, and schedules the programs whose sockets have news.
    fn settle(&mut self) {
        self.network().launch(self.now);
        loop {
            let Some(host) = self.network().take_woken_host() else { return };
            self.consider_lingering(host);
            let Some(process) = self.running.get_mut(&host) else { continue };
            let delay_ns = 1 + (process.phase_ns + WAKE_NS - self.now.as_nanos() % WAKE_NS) % WAKE_NS;
            let wake = whole_microseconds(self.now.as_nanos() + delay_ns);
            process.due = Some(process.due.map_or(wake, |due| due.min(wake)));
        }
    }

    fn step(&mut self, host: u32) {
        self.steps += 1;
        if self.steps > self.settings.steps_max {
            let (&host, busiest) = self.running.iter().max_by_key(|(_, it)| it.steps).expect("one is due");
            let (steps, seconds) = (busiest.steps, self.now.since(Time::ZERO).as_secs_f64());
            let why =
                format!("it woke up {steps} times in {seconds:.0} s, probably because it polls in a loop");
            return self.fail(host, Event::Failed(why));
        }
        self.renew_line_log();
        self.aim_at_collision(host);
        let process = self.running.get_mut(&host).expect("only running programs are due");
        process.steps += 1;
        process.stepper.set_hold_count(self.holds.count);
        self.probe(host);
        let process = self.running.get_mut(&host).expect("a probe leaves the run alone");
        let result = process.stepper.step(self.now.as_nanos());
        self.extend_line_log(host);
        self.conclude_step(host, result);
        self.take_held_stacks(host);
    }

    fn conclude_step(&mut self, host: u32, result: Result<Step, Error>) {
        let process = self.running.get_mut(&host).expect("it has just taken a step");
        let notices = process.stepper.notices().iter();
        let new: Vec<_> = notices.filter(|&it| !process.notices.contains(it)).cloned().collect();
        process.notices.extend(new.iter().cloned());
        for notice in new {
            self.emit(self.now, host, Event::Notice(notice));
        }
        match result {
            Ok(step) => self.absorb(host, step),
            Err(Error::Limit(resource, name)) => self.fail(host, Event::Limit(resource, name)),
            Err(Error::Cancelled) => self.fail(host, Event::Cancelled),
            Err(error) => self.fail(host, Event::Failed(error.to_string())),
        }
    }

    fn emit_outputs(&mut self, host: u32, outputs: Vec<Output>) {
        for output in outputs {
            let event = match output.command {
                Some(number) => Event::CommandOutput(number, output.stream, output.bytes),
                None => Event::Output(output.stream, output.bytes),
            };
            self.emit(Time::from_nanos(output.at_ns), host, event);
        }
    }

    fn absorb(&mut self, host: u32, step: Step) {
        if let Some(log) = &mut self.call_log
            && let Err(error) = log.append_step(host, &step, self.digests[self.running[&host].number])
        {
            let why = format!("its calls cannot be written to {}: {error}", CallLog::FILE);
            return self.fail(host, Event::Failed(why));
        }
        let process = self.running.get_mut(&host).expect("it has just taken a step");
        let (began, end) = (self.position.at(self.now), whole_microseconds(step.now_ns).max(self.now));
        self.busy_time += end.since(self.now);
        (process.due, process.free_at) = (step.deadline_ns.map(whole_microseconds), end);
        process.deadline = process.due;
        self.digests[process.number] = step.digest;
        self.holds.count = step.hold_count;
        self.holds.add(host, step.holds);
        self.holds.extend_trail(step.sightings, step.shown_threads);
        self.incidents.add(host, step.incidents);
        if self.settings.shares_cpu {
            self.now = end;
            if self.stalls.below(STALL_STEPS) == 0 {
                process.free_at = end + Duration::from_micros(self.stalls.below(STALL_US_MAX));
            }
        }
        let status = step.first_exit.filter(|_| !std::mem::replace(&mut process.has_exited, true));
        self.emit_outputs(host, step.output);
        for (process, bytes) in step.redirected_errors {
            self.emit(end, host, Event::RedirectedErrors(process, bytes));
        }
        for number in step.served_commands {
            self.emit(end, host, Event::CommandServed(number));
        }
        for (number, status) in step.command_exits {
            self.end_command(end, number, status);
        }
        for (process, bytes) in step.reports {
            self.emit(end, host, Event::Report(process, bytes));
        }
        if step.has_file_events {
            self.wake_neighbours(host, end);
        }
        if step.is_replacing_file {
            self.emit(end, host, Event::ReplacingFile);
        }
        if step.has_failed_sync {
            self.emit(end, host, Event::SyncFailed);
        }
        if step.exit.is_some() {
            self.remove(host);
        }
        let (messages, flood) = self.network().finish_step(host, self.now);
        self.collisions.note_messages(host, &messages);
        for &(receiver, _) in &messages {
            self.expect_message(Some(host), receiver);
        }
        let is_active = step.disk_use.is_some() || !messages.is_empty();
        if is_active {
            self.position = began.after_step(end);
        }
        if is_active && self.is_watching {
            let shape = shape(messages.iter().map(|(_, bytes)| &bytes[..]));
            self.emit(end, host, Event::Activity { messages, shape, disk_use: step.disk_use, began });
        }
        let events = [status.map(Event::Exited), step.exit.map(|_| Event::Ended), flood.map(Event::Flood)];
        for event in events.into_iter().flatten() {
            self.emit(end, host, event);
        }
        if let Some(process) = step.ending_go_test {
            self.note_blocked_goroutines(host, process);
        }
    }

    fn fail(&mut self, host: u32, event: Event) {
        self.remove(host);
        self.emit(self.now, host, event);
    }

    fn remove(&mut self, host: u32) {
        self.end_commands_of(host);
        let Some(process) = self.running.remove(&host) else { return };
        self.failed_calls.insert(host, process.stepper.failed_calls());
        self.holds.add(host, process.stepper.unreported_holds());
        process.stepper.kill();
        self.debuggers.release(host);
        self.network().set_running(host, false);
        if self.files_of(host).is_some_and(|files| files.take_hangups()) {
            self.wake_neighbours(host, self.now);
        }
    }

    /// Schedules the other programs that have the same files.
    fn wake_neighbours(&mut self, host: u32, at: Time) {
        let place = |host: u32| self.places.get(&host).map(|(place, _)| place);
        for (&other, process) in &mut self.running {
            if other != host && place(other) == place(host) {
                process.due = Some(process.due.map_or(at, |due| due.min(at)));
            }
        }
    }

    fn emit(&mut self, at: Time, host: u32, event: Event) {
        self.sequence += 1;
        self.events.insert((at, self.sequence), (host, event));
    }
}

/// A program notices a packet within this time, so that one step can handle several.
const WAKE_NS: u64 = 500_000;
/// On a shared CPU, a program stalls after one step in so many.
const STALL_STEPS: u64 = 400;
const STALL_US_MAX: u64 = 8000;
/// A prime, so that steps of 211 visit every process id.
const PIDS: u64 = 29_989;
const START_DELAY_NS_MAX: u64 = 20_000_000;
/// A start of Python costs about as much as so many steps.
const START_STEPS: u64 = 500;
