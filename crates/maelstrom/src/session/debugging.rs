//! The flags with which a person stops a run or attaches a debugger, and the one run that is then visited.
//!
//! **Invariant.** Only a visited run has a console, and such a run is never reported as valid.

use std::fs;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, anyhow};
use clap::Args;
use indicatif::ProgressBar;
use ovid_agent::text::{listed, print_note, print_result};
use ovid_agent::time::Time;
use ovid_engine::{Attach, Console, Debugger, Engine, Look, Moment, NamedHost};

use super::recording::{Case, Evidence, Recording};
use super::subject::Subject;
use super::{Mode, Recorded, Session};
use crate::history::Validity;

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
    site: Site,
    moment: Option<(Moment, Option<u32>)>,
    look: Look,
    agent: Option<Agent>,
    port: Option<u16>,
    cancel: Arc<AtomicBool>,
    /// What was seen at the stop.
    text: Mutex<Option<String>>,
}

impl DebugArgs {
    /// The flag that asks for a visit, if any.
    pub fn flag(&self) -> Option<&'static str> {
        self.attach.as_ref().map(|_| "--attach").or(self.stop_at.as_ref().map(|_| "--stop-at"))
    }

    fn visit(&self, site: Site, cancel: &Arc<AtomicBool>) -> anyhow::Result<Visit> {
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

    fn has_terminal(&self) -> bool {
        if self.is_for_grader {
            self.console().is_some()
        } else {
            is_foreground(&io::stdin()) && is_foreground(&io::stderr())
        }
    }

    fn say(&self, text: &str) {
        self.console().map_or_else(|| print_note(text), |console| console.say(text));
    }
}

impl Visit {
    pub(super) fn begin(&self, engine: &mut Engine) -> anyhow::Result<()> {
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

impl<S: Subject> Session<'_, S> {
    /// Runs a case as the flags say. There is no verdict; the result is the text for the grader.
    ///
    /// If an agent makes the case's failure vanish, `search` gets the failed run and looks for another one.
    pub fn debug(
        &self,
        (args, site): (&DebugArgs, Site),
        case: &Case,
        search: impl FnOnce(&Recorded<S>) -> anyhow::Result<Option<Recorded<S>>>,
    ) -> anyhow::Result<String> {
        let is_for_grader = site.is_for_grader;
        let mut texts = Vec::new();
        match args.visit(site, self.stop).and_then(|visit| self.debug_case(visit, case, search, &mut texts)) {
            // The grader would take a mistake in the flags for a defect of the lab.
            Err(error) if is_for_grader => texts.push(format!("{error:#}")),
            result => result?,
        }
        Ok(texts.join("\n"))
    }

    /// `texts` gets what was seen, also after an error.
    fn debug_case(
        &self,
        mut visit: Visit,
        case: &Case,
        search: impl FnOnce(&Recorded<S>) -> anyhow::Result<Option<Recorded<S>>>,
        texts: &mut Vec<String>,
    ) -> anyhow::Result<()> {
        let mut case = case.clone();
        if visit.agent.is_some() {
            let rehearsal = self.rehearse(&mut visit, &case, search)?;
            anyhow::ensure!(!self.is_stopped(), "interrupted");
            if rehearsal.debugging.agent.is_some() || visit.site.hash.is_none() {
                visit.site.hash = Some(rehearsal.hash);
            }
            case = rehearsal.case.clone();
        }
        let visit = Arc::new(visit);
        let recording = self.run_visited(&case, &visit);
        texts.extend(lock(&visit.text).take());
        let recording = recording?;
        let mut lines = Vec::new();
        if visit.agent.is_some() || texts.is_empty() {
            let mut run = self.new_run(&case, false);
            recording.replay(&mut run);
            let mut report = self.report(&run, &recording);
            "the debugged run".clone_into(&mut report.title);
            lines.push(match report.validity {
                Validity::Valid => {
                    "The run has ended without a violation. With a debugger, that is no pass.".to_owned()
                }
                _ => report.verdict(&run),
            });
            lines.extend(report.remarks.into_iter().filter(|_| !recording.is_complete));
        }
        lines.extend(
            visit.site.hash.filter(|_| recording.is_complete).map(|hash| comparison(recording.hash, hash)),
        );
        if self.options.output.logs_calls {
            fs::create_dir_all(&visit.site.folder)?;
            lines.push(recording.move_call_log(&visit.site.folder)?);
        }
        if !visit.site.is_for_grader && !lines.is_empty() {
            print_result(&lines.join("\n"))?;
        }
        texts.extend(lines);
        Ok(())
    }

    /// If there is a terminal, repeats a [`Recording::case_with_breakpoint`] with a prompt. Call this after
    /// the verdict is published, which nothing here changes.
    pub fn visit_breakpoints(&self, case: Option<Case>, is_for_grader: bool) {
        let site = Site { is_for_grader, ..Site::default() };
        let Some(case) = case.filter(|_| site.has_terminal() && !self.is_stopped()) else { return };
        site.say(&format!("Seed {} calls breakpoint(), so it runs again with a prompt.", case.seed));
        let visit = Arc::new(Visit { site, ..Visit::default() });
        if let Err(error) = self.run_visited(&case, &visit) {
            visit.site.say(&format!("The run with the prompt has ended early: {error:#}"));
        }
    }

    pub(super) fn agent(&self) -> Option<Agent> {
        *lock(&self.agent)
    }

    /// Returns the run to visit, with its agent but without a person.
    fn rehearse(
        &self,
        visit: &mut Visit,
        case: &Case,
        search: impl FnOnce(&Recorded<S>) -> anyhow::Result<Option<Recorded<S>>>,
    ) -> anyhow::Result<Recorded<S>> {
        *lock(&self.agent) = visit.agent;
        let loaded = self.run_once(case)?;
        if let Some(why) = &loaded.debugging.failure {
            anyhow::bail!("--attach: {why}");
        }
        let Some(agent) = loaded.debugging.agent else { return Ok(loaded) };
        visit.site.say(&format!(
            "The agent of {agent} runs inside the program, which changes the run and its times."
        ));
        *lock(&self.agent) = None;
        let plain = self.run_once(case)?;
        *lock(&self.agent) = visit.agent;
        if plain.validity != Validity::Invalid {
            return Ok(loaded);
        } else if loaded.fails_like(&plain) {
            visit.site.say("The run still fails with it.");
            return Ok(loaded);
        }
        visit.site.say("The failure is gone, so ovid searches for it again with the agent loaded.");
        let Some(found) = search(&plain)?.filter(|it| it.fails_like(&plain)) else {
            visit.site.say("The search has not found it. The debugger gets the run without the failure.");
            return Ok(loaded);
        };
        visit.site.say(&format!("Found it again, in a run of seed {}.", found.case.seed));
        if visit.moment.take().is_some() {
            visit.site.say(
                "The moment of --stop-at belongs to the other run, so the debugger attaches at the start.",
            );
        }
        Ok(found)
    }

    /// Tries the following seeds for a failure like that of `failed`.
    pub fn search_seeds(&self, failed: &Recorded<S>) -> anyhow::Result<Option<Recorded<S>>> {
        let case = |place| Case {
            selection: crate::run::Selection::default(),
            holds: None,
            ..self.case(failed.case.seed.wrapping_add(place as u64))
        };
        let bar = super::progress_bar("searching with the agent", SEEDS_MAX, failed.case.time_limit_s);
        let found = self.first_of(SEEDS_MAX, case, |_, run| run.fails_like(failed), &bar, None)?;
        Ok(found.map(|(_, run)| run))
    }

    fn run_visited(&self, case: &Case, visit: &Arc<Visit>) -> anyhow::Result<Recorded<S>> {
        self.workers.install(|| self.record(case, Mode::Visited(visit), &ProgressBar::hidden(), || true))
    }
}

impl<E: Evidence> Recording<E> {
    /// Its case, if it has passed a `breakpoint()`.
    pub fn case_with_breakpoint(&self) -> Option<Case> {
        self.breakpoint().map(|_| self.case.clone())
    }

    /// For a failure, what to add to the command that repeats it.
    pub fn debugging_advice(&self) -> Option<String> {
        let seconds = |at: &Time| format!("{:.6}", at.since(Time::ZERO).as_secs_f64());
        let moment = self.witnesses.first().map_or("end".to_owned(), seconds);
        (self.validity == Validity::Invalid).then(|| {
            format!(
                "To debug it, add to the command below: `--stop-at {moment}` for all stacks, with \
                 `--shell HOST` for a shell, or `--attach HOST` for a debugger."
            )
        })
    }

    fn fails_like(&self, other: &Self) -> bool {
        self.validity == Validity::Invalid && self.symptom == other.symptom
    }
}

/// Only the controlling terminal has background jobs, and `tcgetpgrp` fails on any other.
fn is_foreground(stream: &(impl AsFd + IsTerminal)) -> bool {
    stream.is_terminal()
        && !rustix::termios::tcgetpgrp(stream).is_ok_and(|it| it != rustix::process::getpgrp())
}

fn comparison(hash: u64, expected: u64) -> String {
    if hash == expected {
        format!("The whole run has the expected hash, {hash:016x}.")
    } else {
        format!(
            "This is another run: its hash is {hash:016x} instead of {expected:016x}. The programs, their \
             environment or a debugger have changed it."
        )
    }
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The folder in the store for the files of the latest stop.
pub const FOLDER: &str = "stopped";
pub const NEEDS_ONE_RUN: &str =
    "needs one run. Add it to the command that repeats a failure, or choose a run with --seed";
const SEEDS_MAX: usize = 30;
