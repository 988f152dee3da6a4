//! Further commands in a running host, and the other things that a container's runtime does to it.

use std::process::ExitStatus;

use ovid_agent::time::Time;
use ovid_stepper::{Command, Discard, Error, Stepper};

use super::{Engine, Event};

impl Engine {
    /// Starts a command beside a host's program, and returns the number that its events have. After
    /// [`Error::Start`], the host is as it was.
    pub fn execute(&mut self, host: u32, command: &Command) -> Result<u64, Error> {
        self.commands_started += 1;
        let number = self.commands_started;
        let stepper = self.wake(host).ok_or_else(|| Error::Start("its host is not running".to_owned()))?;
        stepper.execute(number, command)?;
        self.commands.insert(number, host);
        Ok(number)
    }

    /// Kills a command with its process group.
    pub fn kill_command(&mut self, host: u32, number: u64) {
        if let Some(stepper) = self.wake(host) {
            stepper.kill_command(number);
        }
    }

    /// Sends a signal from 1 to 64 to the first process of a host's program.
    pub fn signal(&mut self, host: u32, signal: i32) {
        if let Some(stepper) = self.wake(host) {
            stepper.signal(signal);
        }
    }

    /// Like [`Engine::wipe`], but a container keeps its volumes and its copies of the machine's files. Its
    /// next program may have another root.
    pub fn recreate(&mut self, host: u32) {
        self.discard(host, Discard::Container);
    }

    /// Kills all processes of a host, and discards so much of its files. Only a container can keep any.
    pub fn discard(&mut self, host: u32, discard: Discard) {
        self.kill(host);
        let is_used = self.files_of(host).is_some_and(|files| files.remove_root(discard));
        if is_used && discard == Discard::Container {
            return;
        }
        if let Some((place, _)) = self.places.remove(&host).filter(|_| !is_used) {
            self.files.remove(&place);
        }
    }

    pub(super) fn end_command(&mut self, at: Time, number: u64, status: ExitStatus) {
        let host = self.commands.remove(&number).expect("a command ends once");
        self.emit(at, host, Event::CommandExited(number, status));
    }

    /// Call this when a host's processes have been killed.
    pub(super) fn end_commands_of(&mut self, host: u32) {
        let own = self.commands.iter().filter(|&(_, &other)| other == host);
        for number in own.map(|(&number, _)| number).collect::<Vec<_>>() {
            self.end_command(self.now, number, killed());
        }
    }

    /// A host's program, which gets a step now.
    pub(super) fn wake(&mut self, host: u32) -> Option<&mut Stepper> {
        let process = self.running.get_mut(&host)?;
        process.due = Some(self.now);
        Some(&mut process.stepper)
    }
}

#[cfg(unix)]
fn killed() -> ExitStatus {
    std::os::unix::process::ExitStatusExt::from_raw(9)
}

#[cfg(not(unix))]
fn killed() -> ExitStatus {
    unreachable!("no command starts on this platform")
}
