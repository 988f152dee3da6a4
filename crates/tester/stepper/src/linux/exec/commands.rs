//! Starts the processes that have no parent in their host: the program's first one, and those of further
//! commands.

use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::accounts;
use super::launch::launch;
use crate::files::inode::Caller;
use crate::host::launch::Launch;
use crate::linux::Stepper;
use crate::linux::kernel::arch;
use crate::linux::kernel::credentials::Credentials;
use crate::linux::kernel::signals::Info;
use crate::linux::kernel::threads::Task;
use crate::{Command, Error, Program};

impl Stepper {
    /// Starts a command between two steps. Its output and its exit have this `number`. After
    /// [`Error::Start`], the program can continue.
    pub fn execute(&mut self, number: u64, command: &Command) -> Result<(), Error> {
        let command = command.clone();
        self.input(move |stepper| stepper.start_command(number, &command))
    }

    fn start_command(&mut self, number: u64, command: &Command) -> Result<(), Error> {
        let Some((name, arguments)) = command.words.split_first() else {
            return Err(Error::Start("the command is empty".to_owned()));
        };
        let refusal = |why: &str| Error::Start(format!("cannot start {}: {why}", name.display()));
        if self.kernel.tasks.is_empty() {
            return Err(refusal("its host is not running"));
        } else if !self.kernel.has_free_slot() {
            return Err(refusal("its host has too many threads"));
        }
        let mut program =
            Program { path: name.into(), arguments: arguments.to_vec(), ..(*self.kernel.program).clone() };
        program
            .environment
            .get_or_insert_with(|| std::env::vars_os().collect())
            .extend(command.environment.clone());
        let streams = self
            .kernel
            .streams
            .open_for(number, &command.input)
            .map_err(|error| refusal(&error.to_string()))?;
        self.share_cpu();
        self.kernel.watchdog.begin(
            &self.kernel.program.cancel,
            self.kernel.program.stall_limit,
            self.kernel.shared.mapping(),
        );
        let started = self.spawn(program, Some((number, command)), streams);
        self.kernel.watchdog.idle();
        started
    }

    /// Kills the first process of a command and its group, if it still runs.
    pub fn kill_command(&mut self, number: u64) {
        self.input(move |stepper| {
            let first = stepper
                .kernel
                .processes
                .ids()
                .find(|id| stepper.kernel.processes[id].command == Some(number));
            for id in
                first.iter().flat_map(|&group| stepper.kernel.processes.members(group)).collect::<Vec<_>>()
            {
                stepper.kernel.kill_process(id, libc::SIGKILL);
            }
        });
    }

    /// Sends a signal from 1 to 64 to the program's first process, from outside its host.
    pub fn signal(&mut self, signal: i32) {
        self.input(move |stepper| {
            assert!((1..=64).contains(&signal), "there is no signal {signal}");
            let Some(first) = stepper.kernel.processes.first() else { return };
            if signal == libc::SIGKILL {
                stepper.kernel.kill_process(first, signal);
            } else {
                stepper.kernel.post(first, None, Info::of_process(signal, libc::SI_USER, (0, 0), 0));
            }
        });
    }

    /// Leaves the new process stopped before its first instruction.
    pub(crate) fn spawn(
        &mut self,
        mut program: Program,
        command: Option<(u64, &Command)>,
        streams: Vec<OwnedFd>,
    ) -> Result<(), Error> {
        let (number, command) = command.unzip();
        let mut launch = launch(&program, &self.kernel.storage.files, streams)
            .map_err(|error| Error::Start(format!("cannot prepare virtual time: {error}")))?;
        self.kernel.interceptor.caller = Caller::operator(0);
        let credentials = self.log_in(command, &mut launch)?;
        program.folder = self.real_directory(command)?;
        if self.kernel.has_root() || command.is_some() {
            launch.paths = search_paths(&program.path, &launch);
        }
        let tracee = self.kernel.interceptor.launch(&program, launch)?;
        let id = self.kernel.ids.add(tracee, None);
        self.kernel.processes.add_leader(id, tracee, number);
        self.kernel.signals.add_process(id, None);
        self.kernel.storage.add_process(id, None);
        self.kernel.streams.set_owner(number, self.kernel.interceptor.caller.user);
        self.kernel.announce_processes();
        self.kernel.current = self.kernel.add_task(Task { credentials, ..Task::new(id, id, tracee) }, 0);
        if command.is_none() {
            arch::describe_cpu(tracee, &self.kernel.shared);
        }
        self.prepare_program(tracee);
        // The stepper has set the process up by now, which a low limit could have prevented.
        if let Some(limits) = &program.limits
            && self.kernel.failure.is_none()
        {
            self.kernel.process_mut().limits.inherit(limits);
            self.kernel
                .enforce_limits(tracee)
                .map_err(|error| Error::Start(format!("cannot set its limits: {error}")))?;
        }
        self.kernel.failure.clone().map_or(Ok(()), Err)
    }

    /// In a container, finds the user, and adds the variables that Docker adds.
    fn log_in(
        &mut self,
        command: Option<&Command>,
        launch: &mut Launch,
    ) -> Result<Option<Rc<Credentials>>, Error> {
        let Some(root) = self.kernel.root() else { return Ok(None) };
        let user = command.and_then(|it| it.user.as_ref()).unwrap_or(&root.user);
        let (credentials, home) = accounts::log_in(&self.kernel.storage.files, root, user)?;
        credentials.apply_to(&mut self.kernel.interceptor.caller);
        for (name, value) in [
            ("HOME", Some(&*home)),
            ("HOSTNAME", self.kernel.interceptor.name.as_deref()),
            ("PATH", Some(PATH)),
        ] {
            if launch.environment.iter().all(|(other, _)| other != name) {
                launch.environment.extend(value.map(|value| (name.into(), value.into())));
            }
        }
        Ok(Some(Rc::new(credentials)))
    }

    fn real_directory(&self, command: Option<&Command>) -> Result<PathBuf, Error> {
        let first = self.kernel.first_directory();
        let shown = match command {
            Some(command) => first.join(command.directory.clone().unwrap_or_default()).components().collect(),
            None if self.kernel.has_root() => first,
            None => return Ok(self.kernel.program.folder.clone()),
        };
        let real = self.kernel.interceptor.real_folder(&shown);
        real.map_err(|error| Error::Start(format!("cannot enter {}: {error}", shown.display())))
    }

    /// Sends SIGTERM to the program's main processes, which are left to stop their children. A shell without
    /// a trap would not do that, so its children get the signal too. In a container, only the first process
    /// gets it.
    pub fn terminate(&mut self) {
        self.input(Self::send_termination);
    }

    fn send_termination(&mut self) {
        if self.kernel.has_root() {
            return self.signal(libc::SIGTERM);
        }
        let is_wrapper = |id: i32| {
            let process = &self.kernel.processes[&id];
            let program = std::fs::read_link(process.tracee.proc_path("exe")).unwrap_or_default();
            SHELLS.iter().any(|shell| program.ends_with(shell))
                && !self.kernel.signals.handler(id, libc::SIGTERM).is_set()
        };
        let is_main = |id: &i32| self.kernel.processes.ancestors(*id).all(is_wrapper);
        for id in self.kernel.processes.ids().filter(is_main).collect::<Vec<_>>() {
            let info =
                Info::of_process(libc::SIGTERM, libc::SI_USER, (1, self.kernel.processes[&id].user), 0);
            self.kernel.post(id, None, info);
        }
    }
}

fn search_paths(name: &Path, launch: &Launch) -> Vec<PathBuf> {
    if name.as_os_str().as_encoded_bytes().contains(&b'/') {
        return vec![name.to_owned()];
    }
    let variable = launch.environment.iter().find(|(name, _)| name == "PATH");
    std::env::split_paths(variable.map_or(OsStr::new(PATH), |(_, value)| value))
        .map(|folder| folder.join(name))
        .collect()
}

/// Docker's default.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const SHELLS: [&str; 4] = ["sh", "dash", "bash", "busybox"];
