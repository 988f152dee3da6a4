//! Runs one case: passes lines between the workload and the clients, and checks for progress after the
//! faults.

use std::time::Duration;

use anyhow::Context as _;
use ovid_agent::sorted::SortedSet;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_engine::Notice;
use ovid_maelstrom::cli::virtual_time::recording::{self, Entry, Tape};
use ovid_maelstrom::cli::virtual_time::session;
use ovid_maelstrom::cli::virtual_time::subject::{Subject, Trial};
use ovid_maelstrom::run::{Output, Phase, Run};

use crate::cluster::{Cluster, News};
use crate::evidence::{Evidence, Traffic};
use crate::faults::{self, Fault};
use crate::file::{CLIENT_HOSTS, System};
use crate::tasks::Executor;

pub(crate) type Session<'a> = session::Session<'a, &'a System>;
pub(crate) type Recording = recording::Recording<Evidence>;

struct Host<'a> {
    system: &'a System,
    executor: Executor<'a>,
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
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    StartingServers,
    StartingClients,
    Faults { until: Time },
    Recovering { since: Time, until: Time },
    Finishing,
}

impl Subject for &System {
    type Evidence = Evidence;

    fn progress_timeout(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.progress_timeout))
    }

    fn record(
        &self,
        trial: Trial<'_>,
        goes_on: &mut dyn FnMut(Time, Duration) -> bool,
    ) -> anyhow::Result<Recording> {
        let Trial { args, case, run, folder, scratch, stop } = trial;
        let time_limit = Duration::from_secs(case.time_limit_s);
        let mut faults = faults::plan(self, case.seed, time_limit);
        faults.retain(|fault| case.selection.keeps_fault(fault.number));
        let cluster = Cluster::new(self, case.seed, [&scratch.join(SNAPSHOT), folder], stop);
        let executor = Executor::new(cluster.context("cannot prepare the servers' hosts")?);
        executor.context.skew_clocks(&faults);
        executor.context.spawn(executor.context.clone().boot());
        let mut host = Host {
            system: self,
            executor,
            run,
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
        };
        while host.run.phase() != Phase::Over {
            if host.tape.is_full() {
                host.apply(Entry::Abandoned(Some("The clients wrote more than 512 MiB.".to_owned())))?;
            } else if goes_on(host.now, host.now.since(host.began.unwrap_or(host.now))) {
                host.turn()?;
            } else {
                host.apply(Entry::Abandoned(None))?;
            }
        }
        host.count_traffic();
        host.executor.context.cluster().finish().context("cannot save the run's files")?;
        host.take_news()?;
        let evidence = host.evidence();
        let Host { tape, notes, run, faults, began, now, .. } = host;
        let mut recording = Recording::new(case, tape, notes, evidence, folder.to_owned(), &run, args);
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
        self.executor.run_until(ovid_engine::whole_microseconds(until.as_nanos()))?;
        self.take_news()?;
        let next = match (self.stage, self.run.phase()) {
            (_, Phase::Over) => return Ok(()),
            (Stage::StartingClients, Phase::Loading { .. }) => {
                self.count_traffic();
                let context = &self.executor.context;
                context.spawn(context.clone().inject(
                    self.faults.clone(),
                    self.now,
                    self.now + self.time_limit,
                ));
                self.began = Some(self.now);
                Stage::Faults { until: self.now + self.time_limit }
            }
            (Stage::Faults { until }, _) if until <= self.now => {
                self.apply(Entry::Healed)?;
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
                    None if has_all_types || until <= self.now => self.apply(Entry::Recovered)?,
                    Some(what) if until <= self.now => self.apply(Entry::Failed(what))?,
                    _ => return Ok(()),
                }
                Stage::Finishing
            }
            (stage, _) => stage,
        };
        self.stage = next;
        Ok(())
    }

    /// Handles what has happened since the last call.
    fn take_news(&mut self) -> anyhow::Result<()> {
        let now = self.executor.context.now();
        // The last step may have run past several deadlines. Dating a request earlier than it was sent is
        // safe.
        let mut last = None;
        while let Some(due) = self.run.deadline().filter(|&due| last < Some(due) && due <= now)
            && self.stage != Stage::StartingServers
        {
            (self.now, last) = (self.now.max(due), Some(due));
            self.apply(Entry::Timeout)?;
        }
        self.now = self.now.max(now);
        let all = std::mem::take(&mut self.executor.context.cluster().news);
        for news in all {
            match news {
                News::Unready(text) => self.unready = Some(text),
                News::Ready if self.began.is_some() => self.unready = None,
                News::Ready => {
                    self.stage = Stage::StartingClients;
                    self.apply(Entry::Timeout)?;
                }
                News::Line(node, line) => self.apply(Entry::Line { node, line })?,
                News::Observed(text) => self.apply(Entry::Observed(text))?,
                News::Fault { number, is_hit, text } => {
                    self.hits.extend(is_hit.then_some(number));
                    self.apply(Entry::Observed(format!("fault {number}: {text}")))?;
                    self.apply(Entry::Fault { has_ended: false })?;
                }
                News::FaultEnded => self.apply(Entry::Fault { has_ended: true })?,
                News::Failed(text) => self.apply(Entry::Failed(text))?,
                News::Abandoned(why) => self.apply(Entry::Abandoned(why))?,
                News::Notice(notice, text) => self.notes.push((notice, text)),
            }
        }
        Ok(())
    }

    fn apply(&mut self, entry: Entry) -> anyhow::Result<()> {
        let had_final_reads = self.run.final_reads().is_some();
        let outputs = entry.apply(self.now, &mut self.run);
        self.tape.push(self.now, entry);
        if !had_final_reads && self.run.final_reads().is_some() {
            self.count_traffic();
        }
        let mut cluster = self.executor.context.cluster();
        for output in outputs {
            match output {
                Output::Start(id) => {
                    cluster.start(CLIENT_HOSTS + id, self.system.server(id).client.as_slice())?;
                }
                Output::Write { node, line } => cluster.write(node, line),
                _ => {}
            }
        }
        Ok(())
    }

    fn count_traffic(&mut self) {
        self.marks.push(self.executor.context.cluster().engine.network().traffic());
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

/// The copy of the user's folder, in the session's scratch folder.
pub(crate) const SNAPSHOT: &str = "source";
/// The longest that the cluster runs without a chance to abandon the run.
const TURN_MAX: Duration = Duration::from_millis(500);
