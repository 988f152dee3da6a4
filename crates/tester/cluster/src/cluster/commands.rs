//! Runs the commands that are meant to end, on the hosts beside the servers.

use std::path::PathBuf;
use std::process::ExitStatus;

use ovid_agent::time::Time;
use ovid_shell::Command;

use super::Cluster;

/// What is left of a command.
pub struct Finished {
    /// `None` if it has not exited.
    pub exit: Option<ExitStatus>,
    /// Whether a fault has killed it, or it has died with its service.
    pub is_killed: bool,
    /// The exit of that service, unless a fault excuses it.
    pub service_exit: Option<ExitStatus>,
    /// The end of its standard output and of its standard error.
    pub tails: Vec<String>,
    /// The last lines of those, to append to a message.
    pub output: String,
}

impl Cluster<'_> {
    /// Starts a command that is meant to end, with one more variable if it is given.
    pub fn start_command(
        &mut self,
        host: u32,
        command: &Command,
        variable: Option<(&str, String)>,
    ) -> anyhow::Result<()> {
        self.start(host, std::slice::from_ref(command), false, variable)
    }

    /// Kills the command on a host if it still runs, which frees the host for the next one.
    pub fn end_command(&mut self, host: u32) -> Finished {
        let process = self.nodes[&host].process.as_ref();
        let finished = Finished {
            exit: process.and_then(|it| it.exit),
            is_killed: process.is_none_or(|it| it.is_killed),
            service_exit: process.and_then(|it| it.service_exit),
            tails: self.tails(host),
            output: self.last_output(host),
        };
        self.stop(host);
        finished
    }

    /// How often a host's processes have printed.
    pub fn writes(&self, host: u32) -> u64 {
        self.nodes[&host].writes
    }

    /// Whether they have printed so often. If not, the tasks are polled when they have.
    pub fn await_writes(&mut self, host: u32, count: u64) -> bool {
        let node = self.node(host);
        node.awaited_writes = count;
        node.writes >= count
    }

    /// When a line of the standard output of a host's latest command was complete. They count from 0.
    pub fn time_of_line(&self, host: u32, line: usize) -> Option<Time> {
        self.nodes[&host].line_times.get(self.write_of_line(host, line)).map(|&(_, at)| at)
    }

    /// A number that such a line shares with the others that the same write has completed.
    pub fn write_of_line(&self, host: u32, line: usize) -> usize {
        self.nodes[&host].line_times.partition_point(|&(count, _)| count <= line)
    }

    /// The files with the standard output and the standard error of a host's latest process.
    pub fn logs(&self, host: u32) -> [PathBuf; 2] {
        self.nodes[&host].logs(&self.folder)
    }
}
