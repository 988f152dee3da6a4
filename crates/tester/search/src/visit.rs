//! The flags with which a person stops a run or attaches a debugger, and what they do to that run.

use std::fs;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, anyhow};
use clap::Args;
use ovid_agent::text::{listed, print_note, print_result};
use ovid_engine::{Attach, Console, Debugger, Engine, Look, Moment, NamedHost};

use crate::lock;

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Debugging")]
pub struct DebugArgs {
    /// Stop the run and show all stacks: at a virtual time in seconds, at an event of the page, or at its
    /// `end`
    #[arg(long, value_name = "WHEN", allow_negative_numbers = true)]
    stop_at: Option<Moment>,
    /// At the stop, write a core file of each server's processes
    #[arg(long, requires = "stop_at")]
    cores: bool,
    /// The default. The grader passes this flag on from the labs, where core files are the default
    #[arg(long, hide = true, requires = "stop_at", conflicts_with = "cores")]
    no_cores: bool,
    /// At the stop, run a command on a host, in a copy of the run. Can be repeated
    #[arg(long, num_args = 2, value_names = ["HOST", "COMMAND"], requires = "stop_at")]
    exec: Vec<String>,
    /// At the stop, open a shell on a host, in a copy of the run
    #[arg(long, value_name = "HOST", requires = "stop_at")]
    shell: Option<String>,
    /// Wait for a debugger on this host, at its start or at the stop
    #[arg(long, value_name = "HOST")]
    attach: Option<String>,
    /// gdb, pdb, debugpy or jdb [default: the one for the host's program]
    #[arg(long, value_name = "NAME", requires = "attach")]
    debugger: Option<Debugger>,
    /// The port on 127.0.0.1 for the debugger, or 0 for a free one [default: 5678]
    #[arg(long, value_name = "PORT", requires = "attach")]
    debug_port: Option<u16>,
}

/// What a command knows about the run to visit.
#[derive(Clone, Default)]
pub struct Site {
    pub hosts: Vec<NamedHost>,
    /// For the files of a stop.
    pub folder: PathBuf,
    /// The user's folder, if the hosts have copies of it.
    pub sources: Option<PathBuf>,
    /// The hash that the run should have.
    pub hash: Option<u64>,
    /// The grader prints the texts, and provides the console.
    pub is_for_grader: bool,
}

/// The host whose programs get the agent of a debugger.
pub type Agent = (u32, Option<Debugger>);

/// A subject calls this at the stop of the run and at its end.
#[derive(Default)]
pub struct Visit {
    pub site: Site,
    pub moment: Option<(Moment, Option<u32>)>,
    look: Look,
    pub agent: Option<Agent>,
    port: Option<u16>,
    cancel: Arc<AtomicBool>,
    /// What was seen at the stop.
    pub text: Mutex<Option<String>>,
}

impl DebugArgs {
    /// The flag that asks for a visit, if any.
    pub fn flag(&self) -> Option<&'static str> {
        self.attach.as_ref().map(|_| "--attach").or(self.stop_at.as_ref().map(|_| "--stop-at"))
    }

    pub(crate) fn visit(&self, site: Site, cancel: &Arc<AtomicBool>) -> anyhow::Result<Visit> {
        let find = |flag, name: Option<&str>| name.map(|name| site.host(flag, name)).transpose();
        let commands = self.exec.chunks(2).map(|it| Ok((site.host("--exec", &it[0])?, it[1].clone())));
        let focus = find("--stop-at", self.stop_at.as_ref().and_then(Moment::host))?;
        Ok(Visit {
            moment: self.stop_at.clone().map(|moment| (moment, focus)),
            look: Look {
                hosts: site.hosts.clone(),
                folder: site.folder.clone(),
                writes_cores: self.cores && !self.no_cores,
                commands: commands.collect::<anyhow::Result<_>>()?,
                shell: find("--shell", self.shell.as_deref())?,
            },
            agent: find("--attach", self.attach.as_deref())?.map(|host| (host, self.debugger)),
            port: self.debug_port,
            cancel: Arc::clone(cancel),
            text: Mutex::default(),
            site,
        })
    }
}

impl Site {
    fn host(&self, flag: &str, name: &str) -> anyhow::Result<u32> {
        // The page calls a server with the name `master` `master(n1)`.
        let number = name.trim_start_matches("master(").trim_matches(['n', ')']).parse();
        let by_number = || self.hosts.iter().find(|it| it.is_server && number == Ok(it.number));
        let found = self.hosts.iter().find(|it| it.name == name).or_else(by_number);
        let names = || listed(self.hosts.iter().map(|it| &it.name));
        found
            .map(|it| it.number)
            .with_context(|| format!("{flag}: there is no host `{name}`. The hosts are {}", names()))
    }

    fn console(&self) -> Option<Console> {
        if self.is_for_grader { Console::inherited() } else { Console::standard() }
    }

    pub(crate) fn has_terminal(&self) -> bool {
        if self.is_for_grader {
            self.console().is_some()
        } else {
            is_foreground(&io::stdin()) && is_foreground(&io::stderr())
        }
    }

    pub(crate) fn say(&self, text: &str) {
        self.console().map_or_else(|| print_note(text), |console| console.say(text));
    }
}

impl Visit {
    /// A visit that only gives `breakpoint()` a prompt.
    pub(crate) fn with_prompt(site: Site) -> Self {
        Self { site, ..Self::default() }
    }

    pub fn begin(&self, engine: &mut Engine) -> anyhow::Result<()> {
        if self.agent.is_some() || self.moment.is_none() {
            engine.set_console(self.site.console().context("a debugger needs a terminal")?);
        }
        if let Some((moment, host)) = &self.moment {
            engine.stop_at(moment, *host);
            return Ok(());
        }
        self.attach(engine)
    }

    /// Call this when the engine has stopped. Returns whether the run continues.
    pub fn look(&self, engine: &mut Engine) -> anyhow::Result<bool> {
        let folder = &self.look.folder;
        clear(folder).with_context(|| format!("cannot prepare {}", folder.display()))?;
        if !self.site.is_for_grader {
            crate::store::ignore_in_git(folder)?;
        }
        let sight = engine.look(&self.look, self.site.console().as_ref(), &self.cancel);
        if !self.site.is_for_grader {
            print_result(&format!("{}\nFiles: {}", sight.text, folder.display()))?;
        }
        *lock(&self.text) = Some(sight.text);
        sight.error.map_or(Ok(()), |why| Err(anyhow!(why)))?;
        engine.resume();
        self.attach(engine)?;
        Ok(self.agent.is_some() || self.site.hash.is_some())
    }

    /// Call this before a program that hangs is killed, if the run fails for that. Its true end would not
    /// show the program.
    pub fn look_if_at_end(&self, engine: &mut Engine) -> anyhow::Result<()> {
        let is_at_end = self.moment.as_ref().is_some_and(|(it, _)| "end".parse().as_ref() == Ok(it));
        if is_at_end && lock(&self.text).is_none() && !self.cancel.load(Ordering::Relaxed) {
            engine.stop_at_end().map_err(|why| anyhow!(why))?;
            self.look(engine)?;
        }
        Ok(())
    }

    /// Call this at the end of the run, before its programs are killed.
    pub fn end(&self, engine: &mut Engine) -> anyhow::Result<()> {
        if self.cancel.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.moment.is_some() && lock(&self.text).is_none() {
            engine.stop_at_end().map_err(|why| anyhow!(why))?;
            self.look(engine)?;
        }
        if self.agent.is_some() && !engine.debugging().was_used {
            self.site.say("No debugger was attached, because the host ran no program for it.");
        }
        Ok(())
    }

    fn attach(&self, engine: &mut Engine) -> anyhow::Result<()> {
        let Some((host, debugger)) = self.agent else { return Ok(()) };
        let attach = Attach { debugger, port: self.port, sources: self.site.sources.clone() };
        engine.attach(host, &attach).map_err(|why| anyhow!("--attach: {why}"))
    }
}

/// Only the controlling terminal has background jobs, and `tcgetpgrp` fails on any other.
fn is_foreground(stream: &(impl AsFd + IsTerminal)) -> bool {
    stream.is_terminal()
        && !rustix::termios::tcgetpgrp(stream).is_ok_and(|it| it != rustix::process::getpgrp())
}

/// Makes a folder without the files of an earlier stop.
fn clear(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(Look::writes) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// The folder in the store for the files of the latest stop.
pub const STOP_FOLDER: &str = "stopped";
pub const NEEDS_ONE_RUN: &str =
    "needs one run. Add it to the command that repeats a failure, or choose a run with --seed";
