//! Shows a stopped run to a person: a [`listing`] of its stacks, core files, commands and a [`shell`].
//!
//! **Invariant.** Whatever makes a program run happens in a copy. Nobody drives the copy, so it gets no
//! further fault or request.

mod listing;
mod shell;

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ovid_agent::text::{listed, printable};
use ovid_agent::time::Time;
use ovid_stepper::{Command, Error, Runtime};

use super::stacks::Stacks;
use super::stop::seconds;
use super::{Engine, Event};
use crate::Console;

/// What to do at a stop.
#[derive(Clone, Debug, Default)]
pub struct Look {
    pub hosts: Vec<NamedHost>,
    /// An existing folder for the files.
    pub folder: PathBuf,
    pub writes_cores: bool,
    /// Lines for the shells of these hosts. They run one after the other in the same copy.
    pub commands: Vec<(u32, String)>,
    /// The host that then gets an interactive shell.
    pub shell: Option<u32>,
}

#[derive(Clone, Debug)]
pub struct NamedHost {
    pub number: u32,
    pub name: String,
    /// The other hosts send requests. They are paused in the copy, and their stacks are only in the file.
    pub is_server: bool,
}

/// The result of a [`Look`].
#[derive(Clone, Debug, Default)]
pub struct Sight {
    /// For a terminal. If a shell has already shown it, only its first line.
    pub text: String,
    /// Their names in the folder.
    pub files: Vec<String>,
    /// Why the rest was not done.
    pub error: Option<String>,
}

impl Engine {
    /// Only a shell needs the console. The run is not affected.
    pub fn look(&mut self, look: &Look, console: Option<&Console>, cancel: &AtomicBool) -> Sight {
        let mut sight =
            Sight { text: format!("Stopped at {} s.", seconds(self.time_of_stop())), ..Sight::default() };
        let shown = self.show_stacks(look, &mut sight);
        sight.error = shown.and_then(|()| self.run_commands(look, console, cancel, &mut sight)).err();
        sight
    }

    /// The stacks of all threads of a host, as lines for a report. They lack the frames whose place contains
    /// `hidden`, and all variables, which may hold secrets. Also returns all functions on each stack. The run
    /// is not affected.
    pub fn describe_stacks(&mut self, host: NamedHost, hidden: &str) -> (Vec<String>, Vec<Vec<String>>) {
        let mut stacks = self.stacks(&[host.number], ovid_stepper::StackScope::All);
        let lines = self.describe(host, &mut stacks, Some(hidden), None);
        let threads = stacks.into_iter().flat_map(|it| it.process.threads);
        (lines, threads.map(|thread| thread.frames.into_iter().map(|it| it.function).collect()).collect())
    }

    /// The real CPU time of the programs' processes that are alive.
    pub fn cpu_time(&self) -> Duration {
        self.running.values().map(|it| it.stepper.cpu_time()).sum()
    }

    /// Names the thread that has cost the most real time, and shows its stack in the same way. `name` gives
    /// those of the hosts.
    pub fn describe_busiest(&mut self, name: impl Fn(u32) -> String) -> Vec<String> {
        let threads =
            self.running.iter().filter_map(|(&host, it)| Some((host, it.stepper.busiest_thread()?)));
        let Some((number, busiest)) = threads.max_by_key(|(_, it)| it.real_time) else { return Vec::new() };
        let host = NamedHost { number, name: name(number), is_server: true };
        let heading = format!("The busiest is {} on {}.", printable(&busiest.name, ""), host.name);
        let mut stacks = self.stacks(&[number], ovid_stepper::StackScope::All);
        stacks.retain(|it| it.process.id == busiest.process);
        [vec![heading], self.describe(host, &mut stacks, None, Some(busiest.id))].concat()
    }

    /// Shows all threads unless the runtime tells which one has the id `only`.
    fn describe(
        &mut self,
        host: NamedHost,
        stacks: &mut Vec<Stacks>,
        hidden: Option<&str>,
        only: Option<i32>,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        if stacks.iter().any(|it| it.lacks_dump) {
            match self.scratch_copy() {
                Ok(copy) => copy.add_dumps(stacks, ovid_stepper::StackScope::All),
                Err(error) => {
                    lines.push(format!("The run cannot be copied to ask its runtimes for stacks: {error}."));
                }
            }
        }
        for threads in stacks.iter_mut().map(|it| &mut it.process.threads) {
            if only.is_some() && threads.iter().any(|it| it.id == only) {
                threads.retain(|it| it.id == only);
            }
        }
        for thread in stacks.iter_mut().flat_map(|it| &mut it.process.threads) {
            thread.frames.retain(|frame| hidden.is_none_or(|text| !frame.place.contains(text)));
            for frame in &mut thread.frames {
                frame.details.clear();
            }
        }
        if only.is_none() {
            stacks.retain_mut(Stacks::keep_javascript);
        }
        lines.extend(listing::of_one_host(&Look { hosts: vec![host], ..Look::default() }, stacks));
        lines
    }

    fn show_stacks(&mut self, look: &Look, sight: &mut Sight) -> Result<(), String> {
        let mut stacks = self.stacks(
            &look.hosts.iter().map(|it| it.number).collect::<Vec<_>>(),
            ovid_stepper::StackScope::All,
        );
        if stacks.iter().any(|it| it.lacks_dump) {
            match self.scratch_copy() {
                Ok(copy) => copy.add_dumps(&mut stacks, ovid_stepper::StackScope::All),
                Err(error) => {
                    sight.add(&format!("The run cannot be copied to ask its runtimes for stacks: {error}."));
                }
            }
        }
        sight.write(look, STACKS_FILE, listing::whole(look, &stacks).as_bytes())?;
        // Stacks would push the answer to a command off the screen.
        if look.commands.is_empty() && look.shell.is_none() {
            let is_paused = |host| self.running.get(&host).is_some_and(|it| it.is_paused);
            sight.add(&listing::summary(look, &stacks, self.stop.and_then(|it| it.host), is_paused));
        }
        sight.add(&format!("All threads and frames are in {STACKS_FILE}."));
        if look.writes_cores {
            for of_host in stacks.chunk_by(|one, other| one.host == other.host) {
                self.write_cores(look, of_host, sight)?;
            }
        }
        Ok(())
    }

    fn write_cores(&self, look: &Look, stacks: &[Stacks], sight: &mut Sight) -> Result<(), String> {
        let (host, name) = (stacks[0].host, look.name(stacks[0].host));
        if !look.features(host, self.stop.and_then(|it| it.host)) {
            return Ok(());
        }
        let written =
            self.running[&host].stepper.write_cores(&look.folder.join(name.replace([' ', '/'], "-")));
        let paths = written.map_err(|error| format!("cannot write the core files of {name}: {error}"))?;
        for (path, Stacks { process, .. }) in paths.iter().zip(stacks) {
            let stem = path.file_stem().unwrap_or_default().to_string_lossy();
            let tool = if process.runtime == Runtime::Go { "dlv core" } else { "gdb" };
            sight.add(&format!("The memory of `{}` on {name}: {tool} {stem}.exe {stem}.core", process.name));
            sight.files.extend([format!("{stem}.core"), format!("{stem}.exe")]);
        }
        Ok(())
    }

    fn run_commands(
        &mut self,
        look: &Look,
        console: Option<&Console>,
        cancel: &AtomicBool,
        sight: &mut Sight,
    ) -> Result<(), String> {
        let targets: Vec<u32> = look.commands.iter().map(|it| it.0).chain(look.shell).collect();
        if targets.is_empty() {
            return Ok(());
        }
        let mut copy = self.copy_for(look, &targets, sight)?;
        for (count, (host, line)) in (1..).zip(&look.commands) {
            let (name, file) = (look.name(*host), format!("exec-{count}.txt"));
            let mut output = Vec::new();
            let ending = copy.run_line(*host, line, cancel, &mut output);
            sight.write(look, &file, &output)?;
            sight.add(&format!("\n{name}$ {line}{}", listing::excerpt(&output, &file)));
            if let Some(remark) = ending.map_err(|why| format!("`{line}` cannot run on {name}: {why}"))? {
                sight.add(&format!("({remark})"));
            }
        }
        let Some(host) = look.shell else { return Ok(()) };
        let console = console.ok_or("--shell needs a terminal; use --exec instead")?;
        console.say(&sight.text);
        sight.text.truncate(sight.text.find('\n').unwrap_or(sight.text.len()));
        let name = look.name(host);
        shell::run(&mut copy, (host, &name), console, cancel)
            .map_err(|why| format!("the shell on {name} has failed: {why}"))
    }

    /// A copy in which commands can run on these hosts.
    fn copy_for(&mut self, look: &Look, targets: &[u32], sight: &mut Sight) -> Result<Self, String> {
        if let Some(&down) = targets.iter().find(|host| !self.running.contains_key(host)) {
            let up = listed(self.running.keys().map(|&host| look.name(host)));
            return Err(format!(
                "{} is down at this moment, so it cannot run a command. Hosts that are up: {up}",
                look.name(down)
            ));
        }
        let mut copy = self.scratch_copy().map_err(|error| format!("the run cannot be copied: {error}"))?;
        copy.now = self.time_of_stop();
        copy.set_steps_max(u64::MAX);
        for NamedHost { number, name, is_server } in &look.hosts {
            let Some(process) = copy.running.get_mut(number) else { continue };
            if !targets.contains(number) {
                process.is_paused |= !is_server;
            } else if std::mem::take(&mut process.is_paused) {
                sight.add(&format!("{name} is paused in the run, but continues in the copy."));
            }
        }
        Ok(copy)
    }

    /// Says how the command has ended, unless it has succeeded.
    fn run_line(
        &mut self,
        host: u32,
        line: &str,
        cancel: &AtomicBool,
        output: &mut Vec<u8>,
    ) -> Result<Option<String>, String> {
        let started = match (self.execute(host, &shell_command(line)), shlex::split(line)) {
            // An image may have no shell.
            (Err(Error::Start(_)), Some(words)) => {
                self.execute(host, &Command::new(words.into_iter().map(Into::into).collect()))
            }
            (started, _) => started,
        };
        let number = started.map_err(|error| error.to_string())?;
        let end = self.now + COMMAND_TIME_MAX;
        while self.now < end && output.len() < OUTPUT_BYTES_MAX {
            if let Some(code) = self.follow_command((host, number), end, cancel, output)? {
                return Ok(match code {
                    0 => None,
                    1.. => Some(format!("exit status {code}")),
                    _ => Some(format!("killed by signal {}", -code)),
                });
            }
        }
        self.kill_command(host, number);
        Ok(Some(if self.now < end {
            format!("killed after {} MiB of output", OUTPUT_BYTES_MAX >> 20)
        } else {
            format!("killed after {} virtual seconds", COMMAND_TIME_MAX.as_secs())
        }))
    }

    /// Advances once. Returns the exit code of a host's command when it has ended.
    fn follow_command(
        &mut self,
        (host, number): (u32, u64),
        end: Time,
        cancel: &AtomicBool,
        output: &mut Vec<u8>,
    ) -> Result<Option<i32>, String> {
        if cancel.load(Ordering::Relaxed) {
            return Err(Error::Cancelled.to_string());
        }
        self.advance(end);
        let mut code = None;
        while let Some((_, at, event)) = self.take_event() {
            match event {
                Event::CommandOutput(of, _, bytes) if of == number => output.extend(bytes),
                Event::CommandExited(of, status) if of == number => {
                    code = Some(ovid_stepper::exit_code(status));
                }
                Event::Failed(why) if at == host => return Err(why),
                Event::Limit(resource, name) if at == host => {
                    return Err(Error::Limit(resource, name).to_string());
                }
                _ => {}
            }
        }
        Ok(code)
    }
}

impl Look {
    /// Whether a look could have written a file with this name.
    pub fn writes(name: &str) -> bool {
        let (stem, ending) = name.rsplit_once('.').unwrap_or_default();
        name == STACKS_FILE
            || matches!(ending, "core" | "exe")
            || ending == "txt" && stem.starts_with("exec-")
    }

    fn name(&self, host: u32) -> String {
        self.hosts
            .iter()
            .find(|it| it.number == host)
            .map_or_else(|| format!("host {host}"), |it| it.name.clone())
    }

    /// Whether a host is among those under test, or that of the event. A suite has no servers.
    fn features(&self, host: u32, focus: Option<u32>) -> bool {
        let mut servers = self.hosts.iter().filter(|it| it.is_server).peekable();
        focus == Some(host) || servers.peek().is_none() || servers.any(|it| it.number == host)
    }
}

impl Sight {
    fn add(&mut self, lines: &str) {
        self.text.push('\n');
        self.text.push_str(&printable(lines, "\n\t"));
    }

    fn write(&mut self, look: &Look, name: &str, bytes: &[u8]) -> Result<(), String> {
        let path = look.folder.join(name);
        fs::write(&path, bytes).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        self.files.push(name.to_owned());
        Ok(())
    }
}

fn shell_command(line: &str) -> Command {
    Command::new(["/bin/sh", "-c", line].map(Into::into).into())
}

const STACKS_FILE: &str = "stacks.txt";
const COMMAND_TIME_MAX: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: usize = 16 << 20;
