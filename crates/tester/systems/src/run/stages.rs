//! The stages of one case: the start, the faults, the check for progress after them, and the final checks.
//! Between the tasks' turns, it passes lines between the workload and the clients.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_checkers::history::Validity;
use ovid_cluster::hosts::CLIENTS;
use ovid_cluster::{Executor, News, Observations};
use ovid_engine::{Debugging, Engine, Notice};
use ovid_maelstrom::run::{Output, Phase, Run};
use ovid_search::{Entry, Excerpt, LONGEST_HOLD, Scope, Symptom, Tape, Threads};

use super::commands::{COMMANDS, Drivers};
use super::{Control, Recording, Tester, Trial, excerpts, reuse, verdict, workload};
use crate::file::System;
use crate::run::evidence::{self, Evidence, Traffic};
use crate::run::{machines, starts};
use crate::schedule::{self, Case, GAP_FAULT};

struct Stages<'a> {
    system: &'a System,
    executor: Executor<'a>,
    tester: Tester<'a>,
    case: Case,
    /// Whether it continues from a snapshot.
    is_restored: bool,
    workload: Option<Run>,
    stage: Stage,
    /// Whether it only looks for a failure, and is not shown if it has none.
    is_one_of_many: bool,
    /// All its faults, and the part of it that is needed, until the load begins.
    entries: Vec<schedule::Entry>,
    excerpt: Option<Excerpt>,
    drivers: Rc<Drivers>,
    now: Time,
    /// The start of the load.
    began: Option<Time>,
    /// The work up to then, which runs share through a snapshot.
    start_work: Duration,
    /// Why the servers have not all been ready since the faults ended.
    unready: Option<String>,
    /// Set if the failure of the run is that of a property.
    symptom: Option<Symptom>,
    tape: Tape,
    notes: Vec<(Notice, String)>,
    /// See [`Evidence::count_traffic`].
    marks: Vec<Traffic>,
    /// What the clients have written before the workload has begun.
    early_lines: Vec<Entry>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    StartingServers,
    StartingClients,
    Faults,
    Recovering { since: Time, until: Time },
    FinalReads,
    Checking,
    Done,
}

pub(super) fn record(
    system: &System,
    trial: &Trial<'_>,
    control: Option<&Control>,
    goes_on: &mut dyn FnMut(Time, Duration) -> bool,
) -> anyhow::Result<Recording> {
    let mut stages = Stages::start(system, trial, control)?;
    stages.run_to_end(goes_on)?;
    if stages.tester.cluster().seen.lacks_tracking {
        drop(stages);
        system.needs_tracking.store(true, Ordering::Relaxed);
        reuse::forget();
        std::fs::remove_dir_all(trial.folder).context("cannot delete the files of an abandoned run")?;
        return record(system, trial, control, goes_on);
    }
    let is_restored = stages.is_restored;
    stages.count_traffic();
    let debugging = stages.end_visit(trial)?;
    let mut threads = stages.inspect_threads()?;
    let whole_work = stages.work();
    let work = whole_work.saturating_sub(stages.start_work);
    stages.finish()?;
    let mut seen = std::mem::take(&mut stages.tester.cluster().seen);
    if system.has_test() {
        let commands = &stages.tester.log().commands;
        std::fs::write(trial.folder.join(COMMANDS), commands).context("cannot write the history")?;
    }
    let mut evidence = stages.evidence(&mut seen);
    stages.note_gaps(&mut evidence, &seen, whole_work);
    threads.failed_test = evidence.failed_tests().next().and_then(evidence::for_experiments);
    let Stages { executor, tester, tape, notes, workload, began, symptom, now, .. } = stages;
    let report = verdict::judge(system, tester.seed, workload.as_ref(), &tape, &evidence);
    let mut recording =
        Recording::new(trial.case.clone(), tape, notes, evidence, trial.folder.to_owned(), &report);
    recording.is_partial = tester.log().is_partial;
    // Of many seeds, only one that fails is shown.
    if !trial.has_successors || recording.validity != Validity::Valid && !recording.is_partial {
        executor.context.cluster().export_files().context("cannot save the hosts' files")?;
    }
    let symptom = symptom.filter(|_| recording.symptom != Some(Symptom::Sanitizer));
    // Without requests and faults there is nothing to shrink.
    recording.symptom = recording.symptom.take().filter(|_| began.is_some()).map(|it| symptom.unwrap_or(it));
    (recording.threads, recording.debugging) = (threads, debugging);
    (recording.is_restored, recording.work) = (is_restored, work);
    recording.began = began.unwrap_or(now);
    seen.faults.iter_mut().for_each(|(_, at)| *at = recording.began.max(*at));
    // The faults in gaps share their number.
    seen.faults.dedup_by_key(|&mut (number, _)| number);
    recording.happened.faults = seen.faults;
    recording.happened.requests = workload.map_or_default(|run| run.happened().requests);
    recording.happened.requests.append(&mut tester.log().requests);
    recording.happened.requests.sort_by_key(|&(_, at)| at);
    Ok(recording)
}

impl<'a> Stages<'a> {
    fn start(system: &'a System, trial: &Trial<'_>, control: Option<&Control>) -> anyhow::Result<Self> {
        let case = &trial.case;
        let entries = schedule::entries_of(system, case);
        let skews = schedule::skews_in(&entries);
        let cluster = reuse::cluster(system, trial, &skews).context("cannot prepare the servers' hosts")?;
        let is_restored = cluster.engine.is_repeating();
        let executor = Executor::new(cluster);
        let tester = Tester::new(executor.context.clone(), system, trial, control.cloned());
        tester.skew_clocks(&skews);
        tester.spawn(tester.clone().boot());
        Ok(Self {
            system,
            executor,
            tester,
            case: case.clone(),
            is_restored,
            workload: workload::start(system, case),
            stage: Stage::StartingServers,
            is_one_of_many: trial.has_successors,
            entries,
            excerpt: trial.excerpt.filter(|_| machines::scope(system) == Scope::Suite).cloned(),
            drivers: Rc::default(),
            now: Time::ZERO,
            began: None,
            start_work: Duration::ZERO,
            unready: Some("the readiness check has not ended".to_owned()),
            tape: Tape::default(),
            notes: Vec::new(),
            symptom: None,
            marks: Vec::new(),
            early_lines: Vec::new(),
        })
    }

    /// Why the run was aborted.
    fn trouble(&self) -> Option<&str> {
        self.workload.as_ref().map_or(self.tape.failure(), Run::trouble)
    }

    fn is_cut_short(&self) -> bool {
        self.trouble().is_some() || self.tape.is_abandoned()
    }

    fn run_to_end(&mut self, goes_on: &mut dyn FnMut(Time, Duration) -> bool) -> anyhow::Result<()> {
        while self.stage != Stage::Done && !self.is_cut_short() {
            if self.tape.is_full() {
                self.apply(Entry::Abandoned(Some("The clients wrote more than 512 MiB.".to_owned())))?;
            } else if goes_on(self.now, self.now.since(self.began.unwrap_or(self.now)))
                // A run can end only from a snapshot on.
                || self.tester.cluster().engine.is_repeating()
            {
                self.turn()?;
            } else {
                self.apply(Entry::Abandoned(None))?;
            }
        }
        Ok(())
    }

    fn turn(&mut self) -> anyhow::Result<()> {
        let stage_end = if let Stage::Recovering { until, .. } = self.stage { Some(until) } else { None };
        let until = [stage_end, self.deadline()].into_iter().flatten().fold(self.now + TURN_MAX, Time::min);
        self.executor.run_until(ovid_engine::whole_microseconds(until.as_nanos()))?;
        self.take_news()?;
        let tester = self.tester.clone();
        let phase = self.workload.as_ref().map(Run::phase);
        let next = match (self.stage, phase) {
            (Stage::FinalReads, None | Some(Phase::Over)) if self.system.has_test() => {
                tester.share_history(self.workload.as_ref()).context("cannot write the history")?;
                tester.spawn(tester.clone().check_test(Rc::clone(&self.drivers)));
                Stage::Checking
            }
            (Stage::FinalReads, None | Some(Phase::Over)) => Stage::Done,
            _ if self.is_cut_short() => return Ok(()),
            (Stage::StartingClients, None | Some(Phase::Loading { .. })) => {
                self.count_traffic();
                self.watch_goroutines();
                self.hold_threads(self.system.longest_hold());
                let entries = std::mem::take(&mut self.entries);
                tester.spawn(tester.clone().inject_all(self.case.clone(), entries, self.is_one_of_many));
                self.drivers = tester.start_drivers(self.case.selection.clone());
                if self.system.probes_ports {
                    tester.spawn(tester.context.clone().exercise_ports());
                }
                (self.began, self.start_work) = (Some(self.now), self.work());
                Stage::Faults
            }
            (Stage::Recovering { since, until }, _) => {
                let run = self.workload.as_ref();
                let unready = || self.unready.as_ref().map(|why| format!("No progress after healing: {why}"));
                let (lack, sign) =
                    run.and_then(|run| workload::lack_of_progress(self.system, run, since)).unzip();
                match lack.or_else(unready) {
                    None if run.is_none_or(workload::has_served_all_types) || until <= self.now => {
                        self.apply(Entry::Recovered)?;
                    }
                    Some(what) if until <= self.now => {
                        tester.cluster().seen.signs.note_no_progress(sign);
                        self.apply(Entry::Failed(what))?;
                    }
                    _ => return Ok(()),
                }
                Stage::FinalReads
            }
            (stage, _) => stage,
        };
        self.stage = next;
        Ok(())
    }

    /// The workload's next timeout.
    fn deadline(&self) -> Option<Time> {
        let run = self.workload.as_ref()?;
        run.deadline().filter(|_| self.stage != Stage::StartingServers && run.phase() != Phase::Over)
    }

    /// Handles what has happened since the last call.
    fn take_news(&mut self) -> anyhow::Result<()> {
        let now = self.tester.now();
        // The last step may have run past several deadlines. Dating a request earlier than it was sent is
        // safe.
        let mut last = None;
        while let Some(due) = self.deadline().filter(|&due| last < Some(due) && due <= now) {
            (self.now, last) = (self.now.max(due), Some(due));
            self.apply(Entry::Timeout)?;
        }
        self.now = self.now.max(now);
        let all = self.tester.cluster().take_news();
        all.into_iter().try_for_each(|news| self.handle(news))
    }

    fn handle(&mut self, news: News) -> anyhow::Result<()> {
        match news {
            News::Unready(text) => self.unready = Some(text),
            News::Ready if self.began.is_some() => self.unready = None,
            News::Ready => {
                self.stage = Stage::StartingClients;
                self.apply(Entry::Timeout)?;
                std::mem::take(&mut self.early_lines).into_iter().try_for_each(|it| self.apply(it))?;
            }
            News::Line(node, line) if self.stage == Stage::StartingServers => {
                self.early_lines.push(Entry::Line { node, line });
            }
            News::Line(node, line) => self.apply(Entry::Line { node, line })?,
            News::Observed(text) => self.apply(Entry::Observed(text))?,
            News::FaultBegan => self.apply(Entry::Fault { has_ended: false })?,
            News::FaultEnded => self.apply(Entry::Fault { has_ended: true })?,
            News::Healed => {
                self.apply(Entry::Healed)?;
                self.hold_threads(self.system.longest_hold().min(LONGEST_HOLD));
                self.stage =
                    Stage::Recovering { since: self.now, until: self.now + self.system.progress_timeout };
            }
            News::Done => self.stage = Stage::Done,
            News::Refuted { text, symptom } => {
                if self.trouble().is_none() {
                    self.symptom = Some(Symptom::Trouble(symptom));
                }
                self.apply(Entry::Failed(text))?;
            }
            News::Failed(text) => self.apply(Entry::Failed(text))?,
            News::Abandoned(why) => self.apply(Entry::Abandoned(why))?,
            News::Notice(notice, text) => self.notes.push((notice, text)),
        }
        Ok(())
    }

    fn apply(&mut self, entry: Entry) -> anyhow::Result<()> {
        let Some(run) = &mut self.workload else {
            assert!(!matches!(entry, Entry::Line { .. }), "only the clients of a workload write lines");
            self.tape.push(self.now, entry);
            return Ok(());
        };
        let (had_final_reads, before) = (run.final_reads().is_some(), workload::successes(run));
        let outputs = run.apply(self.now, &entry);
        let (after, is_starting) = (workload::successes(run), run.phase() == Phase::Starting);
        let begins_final_reads = !had_final_reads && run.final_reads().is_some();
        if let Entry::Line { node, .. } = entry
            && after != before
        {
            self.tester.cluster().note_service();
            if after.1 > before.1 {
                self.tester.cluster().note_acknowledgement(self.now, node);
            }
        }
        self.tape.push(self.now, entry);
        if begins_final_reads {
            self.count_traffic();
        }
        let mut cluster = self.tester.cluster();
        for output in outputs {
            match output {
                Output::Start(id) if !cluster.is_serving(CLIENTS + id) => {
                    cluster.start_service(CLIENTS + id)?;
                }
                Output::Write { node, line } => cluster.write(node, line, is_starting),
                _ => {}
            }
        }
        Ok(())
    }

    /// Call this while the programs still run.
    fn end_visit(&self, trial: &Trial<'_>) -> anyhow::Result<Debugging> {
        let (engine, visit) = (self.tester.cluster().engine.clone(), trial.visit.cloned());
        engine.leave()?;
        engine.try_call((), move |engine| {
            visit.as_ref().map_or(Ok(()), |visit| visit.end(engine))?;
            Ok(engine.debugging())
        })
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        if let Some(why) = self.trouble() {
            self.tester.abort_suite(why).context("cannot read the results of the suite")?;
        }
        self.tester.cluster().finish().context("cannot save the run's files")?;
        self.take_news()
    }

    /// Goroutines that a test leaves behind only get a note, so one seed in ten is enough.
    fn watch_goroutines(&self) {
        let is_experiment = self.system.hang_limits.get().is_some() || self.excerpt.is_some();
        if !is_experiment && (!self.is_one_of_many || self.case.seed % 10 == 1) {
            self.tester.cluster().engine.call((), Engine::watch_goroutines);
        }
    }

    /// Without servers, the test's own programs are what is tested.
    fn hold_threads(&mut self, longest: Duration) {
        let end = if self.system.has_servers() { CLIENTS } else { u32::MAX };
        let mut preemption = self.case.preemption(longest);
        if let Some(preemption) = preemption.as_mut().filter(|_| self.system.is_plain_suite()) {
            preemption.is_for_suite = true;
            preemption.has_stalls = self.system.may_stall(self.case.seed);
        }
        if let (Some(preemption), Some(attempt)) = (&mut preemption, &self.case.schedule.attempt) {
            preemption.focus = attempt.focus;
            preemption.strategy = attempt.strategy;
        }
        if let Some(excerpt) = self.excerpt.take() {
            let common = preemption.and_then(|own| excerpts::common_start(&excerpt, own));
            let own = common.map(|(at, _)| at).zip(preemption);
            self.tester.spawn(self.tester.clone().run_excerpt(own, excerpt.test));
            preemption = common.map(|(_, common)| common).or(preemption);
        }
        // Collisions take holds from other races, so only some seeds have them.
        let collides = self.case.seed.is_multiple_of(4);
        self.tester.cluster().engine.call((preemption, collides), move |engine| {
            engine.set_preemption(0..end, preemption);
            engine.set_colliding(collides);
        });
    }

    fn inspect_threads(&self) -> anyhow::Result<Threads> {
        // A partial run is never shown.
        let has_failed = self.trouble().is_some() && !self.tester.log().is_partial;
        let engine = self.tester.cluster().engine.clone();
        engine.leave()?;
        let layout = self.system.layout.clone();
        Ok(engine.call((), move |engine| Threads::of(engine, has_failed, |host| layout.name(host))))
    }

    fn work(&self) -> Duration {
        self.tester.cluster().engine.call((), |engine| ovid_search::work_of(engine))
    }

    fn count_traffic(&mut self) {
        self.marks.push(self.tester.cluster().engine.call((), |engine| engine.network().traffic()));
    }

    fn evidence(&self, seen: &mut Observations) -> Evidence {
        let mut evidence = Evidence { has_started: self.began.is_some(), ..Evidence::default() };
        evidence.start = starts::start_of(self.system, self.case.seed);
        let run = self.workload.as_ref();
        evidence.count_traffic(&run.map_or_default(Run::present), &self.marks);
        evidence.add(self.system, seen, &mut self.tester.log(), &self.marks);
        evidence.calls = self.tester.watchers().calls.take().unwrap_or_default().into();
        evidence.schedule = std::mem::take(&mut self.tester.watchers().begun);
        evidence.unsynced = std::mem::take(&mut seen.unsynced);
        evidence.trail = self.tester.watchers().trail.take().unwrap_or_default().into();
        if let Some(reads) = run.and_then(Run::final_reads) {
            (evidence.final_rounds, evidence.final_seconds) = (reads.rounds, reads.took.as_secs_f64());
        }
        let refusals = self.notes.iter().filter(|(notice, _)| matches!(notice, Notice::Refused(_)));
        let refusals: SortedSet<_> = refusals.map(|(_, text)| text.clone()).collect();
        evidence.refusals = refusals.into_iter().collect();
        evidence.notes.extend_from_slice(&evidence.refusals);
        let waits = self.notes.iter().filter(|(notice, _)| matches!(notice, Notice::Unrepeatable(_)));
        evidence.add_unrepeatable_waits(waits.map(|(_, text)| text.clone()).collect());
        let ignored = self.notes.iter().filter(|(notice, _)| {
            matches!(notice, Notice::Ignored(_) | Notice::Slowed(_) | Notice::Unpreempted(_))
        });
        evidence.notes.extend(ignored.map(|(_, text)| text.clone()).collect::<SortedSet<_>>());
        let unsupported = |kind| format!("The system does not support {kind}, so that was not tested.");
        evidence.notes.extend(run.and_then(|run| run.load().unsupported()).map(unsupported));
        evidence
    }

    /// Adds what the sweep needs. `work` is that of the whole run.
    fn note_gaps(&self, evidence: &mut Evidence, seen: &Observations, work: Duration) {
        let (log, is_saved) = (self.tester.log(), self.tester.cluster().engine.is_saved());
        evidence.work_after_point =
            if is_saved { work.saturating_sub(log.work_at_point.unwrap_or_default()) } else { work };
        let Some(survey) = self.tester.watchers().survey.take() else { return };
        evidence.gaps = survey.gaps.into();
        // A fault for datagrams may have met none.
        let hits = seen.hits.iter().filter(|&&(number, _)| number == GAP_FAULT).count();
        evidence.crash_points_tried = if hits == self.case.schedule.gaps().count() { hits } else { 0 };
    }
}

/// The longest that the cluster runs without a chance to abandon the run.
const TURN_MAX: Duration = Duration::from_millis(500);
