//! Further commands inside a running server: health checks, hooks, and the tests inside a service.
//!
//! Such a test still has a host of its own, which has its process, its logs and its row on the page.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_engine::{Command as Exec, Error, Event, Stream};
use ovid_shell::{Command, describe_exit};

use super::Cluster;
use super::tasks::Context;

/// What a command has done.
#[derive(Default)]
pub(crate) struct Execution {
    /// `None` if it has not ended in time. It is 127 if the command could not start.
    pub(crate) status: Option<ExitStatus>,
    /// The first 16 MiB of its standard output and of its standard error.
    pub(crate) output: [Vec<u8>; 2],
}

impl Context<'_> {
    /// Runs a command inside a server. Returns `None` if the server does not run, or stops meanwhile.
    pub(crate) async fn exec(
        &self,
        id: u32,
        command: &Exec,
        limit: Duration,
    ) -> anyhow::Result<Option<Execution>> {
        let start = self.cluster().node(id).starts;
        if !self.cluster().still_runs(id, start) {
            return Ok(None);
        }
        let started = self.cluster().execute(id, command.clone())?;
        let number = match started {
            Ok(number) => number,
            Err(why) => {
                return Ok(Some(Execution { status: Some(not_found()), output: [Vec::new(), why.into()] }));
            }
        };
        self.cluster().executions.insert(number, Execution::default());
        self.wait(self.now() + limit, |it| {
            it.executions[&number].status.is_some() || !it.still_runs(id, start)
        })
        .await;
        let mut cluster = self.cluster();
        let execution = cluster.executions.remove(&number).expect("only this task removes it");
        if execution.status.is_none() {
            cluster.engine.call((id, number), move |engine| engine.kill_command(id, number));
        }
        let has_exited = execution.status.is_some_and(|status| status.code().is_some());
        Ok((has_exited || cluster.still_runs(id, start)).then_some(execution))
    }
}

impl Execution {
    /// How it has failed, with its last lines.
    pub(crate) fn failure(&self) -> Option<String> {
        if self.status.is_some_and(|status| status.success()) {
            return None;
        }
        let output = ovid_shell::excerpt(&String::from_utf8_lossy(&self.output.join(&b'\n')));
        Some(self.status.map_or("no end in time".to_owned(), describe_exit) + &ovid_shell::quotation(&output))
    }
}

impl Cluster<'_> {
    /// Whether a server's process is still that of the start with this number.
    pub(crate) fn still_runs(&self, id: u32, start: u32) -> bool {
        self.nodes[&id].starts == start && self.is_serving(id) && self.is_running(id)
    }

    /// Starts the new process of a test's `host` in the server `id`.
    pub(super) fn start_inside(
        &mut self,
        (host, id): (u32, u32),
        command: &Command,
        environment: Vec<(OsString, OsString)>,
    ) -> anyhow::Result<()> {
        if !self.is_serving(id) || !self.is_running(id) {
            self.kill_command(host);
            let exit = self.nodes[&id].process.as_ref().and_then(|it| it.exit);
            self.node(host).process.iter_mut().for_each(|it| it.service_exit = exit);
            return Ok(());
        }
        let container = self.container(id).expect("the file allows tests only in containers");
        let mut exec = Exec::new(container.shell_words(&command.text).into_iter().map(Into::into).collect());
        exec.environment = environment;
        match self.execute(id, exec)? {
            Ok(number) => self.node(host).process.iter_mut().for_each(|it| it.inside = Some((id, number))),
            Err(why) => {
                self.handle(self.engine.now(), host, Event::Output(Stream::Error, why.into()))?;
                self.handle(self.engine.now(), host, Event::Exited(not_found()))?;
            }
        }
        Ok(())
    }

    /// Takes the output or the exit of the command with this number.
    pub(super) fn handle_command(
        &mut self,
        at: Time,
        (id, number): (u32, u64),
        event: Event,
    ) -> anyhow::Result<()> {
        match (self.executions.get_mut(&number), event) {
            (Some(execution), Event::Output(stream, bytes)) => {
                let kept = &mut execution.output[usize::from(stream == Stream::Error)];
                kept.extend(&bytes[..bytes.len().min(OUTPUT_BYTES_MAX - kept.len())]);
            }
            (Some(execution), Event::Exited(status)) => {
                execution.status = Some(status);
                self.has_changed = true;
            }
            (_, event) => {
                if let Some(&(host, _)) = self.guests(id).iter().find(|guest| guest.1 == number) {
                    self.handle(at, host, event)?;
                }
            }
        }
        Ok(())
    }

    /// The test's hosts whose processes are in a server, with the numbers of their commands.
    pub(super) fn guests(&self, id: u32) -> Vec<(u32, u64)> {
        let all = self.nodes.iter().filter_map(|(&host, node)| Some((host, node.process.as_ref()?.inside?)));
        all.filter(|(_, inside)| inside.0 == id).map(|(host, (_, number))| (host, number)).collect()
    }

    /// Call this when a server has stopped, with its exit if no fault excuses that.
    pub(super) fn evict_guests(&mut self, id: u32, exit: Option<ExitStatus>) {
        for (host, _) in self.guests(id) {
            let process = self.node(host).process.as_mut().expect("a guest has a process");
            if !process.is_killed && process.exit.is_none_or(|status| status.signal() == Some(SIGKILL)) {
                process.is_killed = true;
                process.service_exit = exit;
            }
        }
    }

    /// The number of the command, or why it cannot start.
    fn execute(&self, id: u32, command: Exec) -> Result<Result<u64, String>, Error> {
        // An error would end the journal's recording.
        let result = self.engine.try_call((id, command.clone()), move |engine| {
            match engine.execute(id, &command) {
                Ok(number) => Ok(Some(Ok(number))),
                Err(Error::Start(why)) => Ok(Some(Err(why + "\n"))),
                Err(error) => Err(error),
            }
        })?;
        Ok(result.unwrap_or(Err(String::new())))
    }
}

fn not_found() -> ExitStatus {
    ExitStatus::from_raw(127 << 8)
}

const OUTPUT_BYTES_MAX: usize = 16 << 20;
const SIGKILL: i32 = 9;
