//! Runs one case: passes lines between the run and the driver, and checks for progress after the faults.
//!
//! `master/cluster.py` describes the driver's protocol.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use ovid_agent::sorted::SortedSet;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_stepper::Notice;
use serde::Deserialize;
use serde_json::{Value, json};

use super::super::recording::{Entry, Recording, Tape};
use super::super::{Case, Session};
use super::evidence::{Evidence, Traffic};
use super::faults::{self, Fault, Kind, micros};
use super::file::System;
use crate::cli::process::last_lines;
use crate::run::{Output, Phase, Run};

/// A system, and the command that starts its driver.
pub(in crate::cli::virtual_time) struct Cluster<'a> {
    pub(super) system: &'a System,
    driver: Command,
}

struct Host<'a> {
    system: &'a System,
    driver: Driver,
    run: Run,
    stage: Stage,
    time_limit: Duration,
    faults: Vec<Fault>,
    now: Time,
    /// The start of the load.
    began: Option<Time>,
    /// Why the servers have not all been ready since the faults ended.
    unready: Option<String>,
    tape: Tape,
    notes: Vec<(Notice, String)>,
    /// The numbers of the faults that have hit a running server.
    hits: SortedSet<u64>,
    /// See [`Evidence::count_traffic`].
    marks: Vec<Traffic>,
    /// The actions for the driver's next turn.
    actions: Vec<Value>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    StartingServers,
    StartingClients,
    Faults { until: Time },
    Recovering { since: Time, until: Time },
    Finishing,
}

struct Driver {
    process: Child,
    replies: BufReader<ChildStdout>,
    errors: File,
}

#[derive(Deserialize)]
struct Reply {
    now_us: u64,
    events: Vec<Event>,
}

#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
enum Event {
    /// All servers are ready, for the first time or after the faults.
    Ready,
    Unready {
        text: String,
    },
    Line {
        node: u32,
        text: String,
    },
    Observed {
        text: String,
    },
    Fault {
        number: u64,
        is_hit: bool,
        text: String,
    },
    FaultEnded,
    Traffic {
        links: Traffic,
    },
    Failed {
        text: String,
    },
    Abandoned {
        text: String,
    },
    Refused {
        text: String,
    },
    Leak {
        text: String,
    },
    Error {
        text: String,
    },
}

impl<'a> Cluster<'a> {
    pub(super) fn new(system: &'a System, driver: Command) -> Self {
        Self { system, driver }
    }

    pub(in crate::cli::virtual_time) fn progress_timeout(&self) -> Duration {
        Duration::from_secs(self.system.progress_timeout)
    }

    /// The driver with one of its commands, for the run in `folder`.
    pub(super) fn command(&self, name: &str, folder: &Path) -> anyhow::Result<Command> {
        let mut command = Command::new(self.driver.get_program());
        command.args(self.driver.get_args()).arg(name).arg(folder);
        command.envs(self.driver.get_envs().filter_map(|(name, value)| Some((name, value?))));
        // In its own group it is spared Ctrl-C, and stops the servers in order when its input ends.
        command.env("OVID_BIN", std::env::current_exe()?).process_group(0);
        Ok(command)
    }

    /// Runs a case in `folder`. The callback `goes_on` gets the time, and the time since the start of the
    /// load, and can abandon the run.
    pub(in crate::cli::virtual_time) fn record(
        &self,
        session: &Session<'_>,
        case: Case,
        folder: &Path,
        mut goes_on: impl FnMut(Time, Duration) -> bool,
    ) -> anyhow::Result<Recording> {
        let time_limit = Duration::from_secs(case.time_limit_s);
        let mut faults = faults::plan(self.system, case.seed, time_limit);
        faults.retain(|fault| case.selection.keeps_fault(fault.number));
        let mut host = Host {
            system: self.system,
            driver: Driver::start(self.command("run", folder)?, folder)?,
            run: session.new_run(&case, false)?,
            stage: Stage::StartingServers,
            time_limit,
            faults,
            now: Time::ZERO,
            began: None,
            unready: Some("the readiness check has not ended".to_owned()),
            tape: Tape::default(),
            notes: Vec::new(),
            hits: SortedSet::new(),
            marks: Vec::new(),
            actions: Vec::new(),
        };
        let skews: Vec<_> = host.faults.iter().filter(|fault| fault.kind == Kind::ClockSkew).collect();
        let source = std::path::absolute(session.scratch.join(SNAPSHOT))?;
        let source = source.to_str().context("the path of --store is not UTF-8")?;
        host.driver
            .send(&json!({"seed": case.seed, "source": source, "system": self.system, "skews": skews}))?;
        while host.run.phase() != Phase::Over {
            if host.tape.is_full() {
                host.apply(Entry::Abandoned(Some("The clients wrote more than 512 MiB.".to_owned())));
            } else if goes_on(host.now, host.now.since(host.began.unwrap_or(host.now))) {
                host.turn()?;
            } else {
                host.apply(Entry::Abandoned(None));
            }
        }
        host.actions = vec![json!({"action": "count"}), json!({"action": "finish"})];
        host.exchange(host.now)?;
        let evidence = Some(host.evidence());
        let Host { tape, notes, run, faults, began, now, .. } = host;
        let mut recording =
            Recording::new(case, tape, notes, evidence, folder.to_owned(), &run, session.args);
        // Without requests and faults there is nothing to shrink.
        recording.symptom = recording.symptom.take().filter(|_| began.is_some());
        recording.began = began.unwrap_or(now);
        let start = |fault: &Fault| (fault.number, recording.began + Duration::from_micros(fault.at_us));
        recording.happened.faults = faults.iter().map(start).filter(|&(_, at)| at < now).collect();
        Ok(recording)
    }
}

impl Host<'_> {
    fn turn(&mut self) -> anyhow::Result<()> {
        let (stage_end, timeout) = match self.stage {
            Stage::StartingServers => (None, None),
            Stage::Faults { until } | Stage::Recovering { until, .. } => (Some(until), self.run.deadline()),
            Stage::StartingClients | Stage::Finishing => (None, self.run.deadline()),
        };
        let until = [stage_end, timeout].into_iter().flatten().fold(self.now + TURN_MAX, Time::min);
        self.exchange(until)?;
        let next = match (self.stage, self.run.phase()) {
            (_, Phase::Over) => return Ok(()),
            (Stage::StartingClients, Phase::Loading { .. }) => {
                self.actions.push(json!({"action": "count"}));
                let limit_us = micros(self.time_limit);
                self.actions.push(json!({"action": "inject", "faults": self.faults, "limit_us": limit_us}));
                self.began = Some(self.now);
                Stage::Faults { until: self.now + self.time_limit }
            }
            (Stage::Faults { until }, _) if until <= self.now => {
                self.apply(Entry::Healed);
                Stage::Recovering {
                    since: self.now,
                    until: self.now + Duration::from_secs(self.system.progress_timeout),
                }
            }
            (Stage::Recovering { since, until }, _) => {
                // A run would be inconclusive until each type of request has succeeded.
                let load = self.run.load();
                let has_all_types = load
                    .tallies()
                    .iter()
                    .all(|(kind, tally)| tally.ok > 0 || load.unsupported() == Some(kind));
                let unready = || self.unready.as_ref().map(|why| format!("No progress after healing: {why}"));
                match self.lack_of_progress(since).or_else(unready) {
                    None if has_all_types || until <= self.now => self.apply(Entry::Recovered),
                    Some(what) if until <= self.now => self.apply(Entry::Failed(what)),
                    _ => return Ok(()),
                }
                Stage::Finishing
            }
            (stage, _) => stage,
        };
        self.stage = next;
        Ok(())
    }

    /// Has the driver carry out the actions, and run until something happens or `until` is reached.
    fn exchange(&mut self, until: Time) -> anyhow::Result<()> {
        let actions = std::mem::take(&mut self.actions);
        self.driver.send(&json!({"actions": actions, "until_us": until.as_nanos().div_ceil(1000)}))?;
        let Reply { now_us, events } = self.driver.receive()?;
        let now = Time::from_nanos(now_us * 1000);
        // The last step may have run past several deadlines. Dating a request earlier than it was sent is
        // safe.
        let mut last = None;
        while let Some(due) = self.run.deadline().filter(|&due| last < Some(due) && due <= now)
            && self.stage != Stage::StartingServers
        {
            (self.now, last) = (self.now.max(due), Some(due));
            self.apply(Entry::Timeout);
        }
        self.now = self.now.max(now);
        for event in events {
            match event {
                Event::Unready { text } => self.unready = Some(text),
                Event::Ready if self.began.is_some() => self.unready = None,
                Event::Ready => {
                    self.stage = Stage::StartingClients;
                    self.apply(Entry::Timeout);
                }
                Event::Line { node, text } => self.apply(Entry::Line { node, line: text.into_bytes() }),
                Event::Observed { text } => self.apply(Entry::Observed(text)),
                Event::Fault { number, is_hit, text } => {
                    self.hits.extend(is_hit.then_some(number));
                    self.apply(Entry::Observed(format!("fault {number}: {text}")));
                    self.apply(Entry::Fault { has_ended: false });
                }
                Event::FaultEnded => self.apply(Entry::Fault { has_ended: true }),
                Event::Traffic { links } => self.marks.push(links),
                Event::Failed { text } => self.apply(Entry::Failed(text)),
                Event::Abandoned { text } => self.apply(Entry::Abandoned(Some(text))),
                Event::Refused { text } => self.notes.push((Notice::Refused(String::new()), text)),
                Event::Leak { text } => self.notes.push((Notice::Leak(String::new()), text)),
                Event::Error { text } => bail!(text),
            }
        }
        Ok(())
    }

    fn apply(&mut self, entry: Entry) {
        let had_final_reads = self.run.final_reads().is_some();
        let outputs = entry.apply(self.now, &mut self.run);
        if !had_final_reads && self.run.final_reads().is_some() {
            self.actions.push(json!({"action": "count"}));
        }
        for output in outputs {
            self.actions.extend(match output {
                Output::Start(node) => Some(json!({"action": "start", "node": node})),
                Output::Write { node, line } => {
                    Some(json!({"action": "write", "node": node, "text": String::from_utf8_lossy(&line)}))
                }
                _ => None,
            });
        }
        self.tape.push(self.now, entry);
    }

    fn evidence(&self) -> Evidence {
        let mut evidence = Evidence { has_started: self.began.is_some(), ..Evidence::default() };
        evidence.count_traffic(&self.run.present(), &self.marks);
        for fault in self.faults.iter().filter(|fault| self.hits.contains(&fault.number)) {
            *evidence.faults_hit.entry(fault.kind).or_default() += 1;
        }
        if let Some(reads) = self.run.final_reads() {
            (evidence.final_rounds, evidence.final_seconds) = (reads.rounds, reads.took.as_secs_f64());
        }
        let refusals = self.notes.iter().filter(|(notice, _)| matches!(notice, Notice::Refused(_)));
        let refusals: SortedSet<_> = refusals.map(|(_, text)| text.clone()).collect();
        evidence.refusals = refusals.into_iter().collect();
        evidence.notes.clone_from(&evidence.refusals);
        let unsupported = |kind| format!("The system does not support {kind}, so that was not tested.");
        evidence.notes.extend(self.run.load().unsupported().map(unsupported));
        evidence
    }

    /// A system has recovered when a request that was sent since healing has succeeded at every client, and
    /// one of them was a write.
    fn lack_of_progress(&self, healed: Time) -> Option<String> {
        let (load, mut silent) = (self.run.load(), self.run.present());
        let times = load.times();
        let recent = times.iter().enumerate().rev().take_while(|(_, timed)| timed.begun >= healed);
        let (mut lacks_write, mut failed) = (times.iter().any(|timed| !timed.is_read), Vec::new());
        for (index, timed) in recent {
            let operation = load.to_jepsen(index).expect("the history has an operation for each time");
            if timed.took.is_some() {
                silent.retain(|&node| node != operation.node);
                lacks_write &= timed.is_read;
            } else if operation.ended_ns.is_some() {
                failed.push((index, operation.node, timed.is_read));
            }
        }
        let what = match &silent[..] {
            [] if !lacks_write => return None,
            [] => "no write".to_owned(),
            nodes => format!("no request to {}", listed(nodes.iter().map(|node| format!("n{node}")))),
        };
        let last = failed
            .iter()
            .find(|&&(_, node, is_read)| silent.contains(&node) || silent.is_empty() && !is_read);
        let last =
            last.map(|&(index, ..)| format!("\n  The last was {}", load.describe(index))).unwrap_or_default();
        let timeout = self.system.progress_timeout;
        Some(format!("No progress after healing: {what} succeeded within {timeout} s.{last}"))
    }
}

impl Driver {
    fn start(mut command: Command, folder: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let path = folder.join("driver.err");
        let errors = File::options().read(true).append(true).create(true).open(&path)?;
        fs::remove_file(path)?;
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.try_clone()?);
        let mut process = command.spawn().context("cannot start Python")?;
        let replies = BufReader::new(process.stdout.take().expect("it is piped"));
        Ok(Self { process, replies, errors })
    }

    fn send(&mut self, request: &Value) -> anyhow::Result<()> {
        let requests = self.process.stdin.as_mut().expect("it is piped");
        requests.write_all(format!("{request}\n").as_bytes()).map_err(|_| self.failure())
    }

    fn receive(&mut self) -> anyhow::Result<Reply> {
        let mut line = String::new();
        self.replies.read_line(&mut line)?;
        serde_json::from_str(&line).map_err(|_| self.failure())
    }

    fn failure(&mut self) -> anyhow::Error {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
        anyhow!(
            "the process that runs the servers has failed:\n{}",
            last_lines(&mut self.errors).unwrap_or_default()
        )
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // `wait` closes its input first.
        let _ = self.process.wait();
    }
}

/// The copy of the user's folder, in the session's scratch folder.
pub(super) const SNAPSHOT: &str = "source";
/// The longest that the driver runs without a chance to abandon the run.
const TURN_MAX: Duration = Duration::from_millis(500);
