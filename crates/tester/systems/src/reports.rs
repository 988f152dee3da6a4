//! The outcome of all seeds: on the [`terminal`], as [`json`] and as the [`cases`] of `JUnit` XML. The
//! JSON reports of shards can be merged. The run that is shown gets a folder of [`results`], and the seeds a
//! report of their [`coverage`]. Until then, [`notices`] name the tests that have failed.

mod cases;
pub(crate) mod coverage;
mod json;
mod junit;
pub(crate) mod notices;
pub(crate) mod results;
mod terminal;

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::mem::discriminant;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::{listed, print_result, printable};
use ovid_checkers::history::Validity;
use ovid_cluster::properties::{self, Total};
use ovid_images::image::Digests;
use ovid_search::{Choices, Shard, Symptom};
use ovid_suites::totals::{self, Sample, Verdict};
use ovid_suites::{Catalog, Detail, PackedTests};
use ovid_trace::redaction::{Format, Redaction};
use serde::{Deserialize, Serialize};
use serde_json::json;

use self::coverage::Reach;
use self::junit::Status;
use self::results::Shown;
use crate::args::SystemArgs;
use crate::args::secrets;
use crate::explanation::constant_failures::ConstantFailures;
use crate::explanation::ranking::Ranking;
use crate::file::System;
use crate::run::Recording;
use crate::run::evidence::{Evidence, Shortfall};
use crate::search::late_lines::{self, Offer};
use crate::search::saved::Check;
use crate::search::sweep::{PassedRun, Tally};

#[derive(Serialize, Deserialize)]
pub(crate) struct Outcome {
    file: String,
    plan: Plan,
    shard: Shard,
    /// What the system lets a search vary. Older reports speak of everything.
    #[serde(default = "all_choices")]
    choices: Choices,
    #[serde(rename = "seeds", skip_serializing, deserialize_with = "json::read_seeds")]
    summaries: Vec<Summary>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    saved: Vec<Check>,
    #[serde(default, rename = "not_flaky", skip_serializing_if = "ConstantFailures::is_empty")]
    pub(crate) steady: ConstantFailures,
    #[serde(default, skip_serializing_if = "Ranking::is_empty")]
    pub(crate) ranking: Ranking,
    #[serde(default, skip_serializing_if = "Tally::is_empty")]
    sweep: Tally,
    #[serde(default, skip_serializing_if = "late_lines::Tally::is_empty")]
    pub(crate) late_lines: late_lines::Tally,
    pub(crate) shown: Option<Shown>,
    #[serde(default, skip_serializing_if = "SortedMap::is_empty")]
    images: SortedMap<String, Digests>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) coverage: Option<Reach>,
}

/// What all shards of one test have in common.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// Of the file, and of the flags that change a run.
    pub(crate) hash: String,
    pub(crate) first_seed: u64,
    pub(crate) seed_count: u32,
    /// The kinds of faults that the user has asked for.
    pub(crate) faults: Vec<String>,
    /// The names after `--test`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tests: Vec<String>,
}

/// One seed, before any shrinking.
#[derive(Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) seed: u64,
    pub(crate) valid: Validity,
    hash: String,
    /// The command that repeats it, unless it has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replay: Option<String>,
    /// The flags of that command that select the run among those of the seed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    flags: Vec<String>,
    virtual_seconds: f64,
    requests: usize,
    faults: usize,
    /// What can keep the run from repeating.
    #[serde(default, skip_serializing_if = "SortedSet::is_empty")]
    leaks: SortedSet<String>,
    /// The number of reports of a race detector or a sanitizer, and the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sanitizers: Option<String>,
    /// Whether such a report or a false assertion fails the seed, whatever its tests say.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_violation: bool,
    #[serde(skip)]
    pub(crate) symptom: Option<Symptom>,
    #[serde(skip)]
    pub(crate) tests: PackedTests,
    /// Until the sweep has taken it.
    #[serde(skip)]
    pub(crate) passed: Option<PassedRun>,
    /// Until the search of late lines has taken it.
    #[serde(skip)]
    pub(crate) offer: Option<Offer>,
    /// Without its tests.
    #[serde(flatten)]
    pub(crate) evidence: Evidence,
}

impl Summary {
    pub(crate) fn of(args: &SystemArgs, system: &System, catalog: &Catalog, run: &Recording) -> Self {
        let mut evidence = Evidence { gaps: Arc::default(), spans: Vec::new(), ..run.evidence.clone() };
        evidence.gap.take_if(|_| run.validity != Validity::Valid);
        let detail =
            Detail { messages: args.json.is_some() || args.junit.is_some(), order: args.json.is_some() };
        let tests = catalog.pack(std::mem::take(&mut evidence.tests), detail);
        let has_passed = run.validity == Validity::Valid;
        Self {
            seed: run.case.seed,
            valid: run.validity,
            hash: format!("{:016x}", run.hash),
            replay: (!has_passed).then(|| crate::run::replay::of(args, system, run)),
            flags: if has_passed { Vec::new() } else { crate::run::replay::flags(system, &run.case) },
            virtual_seconds: run.seconds(),
            requests: run.happened.requests.len(),
            faults: run.happened.faults.len(),
            leaks: run.leaks().map(str::to_owned).collect(),
            sanitizers: evidence.sanitizers.text(),
            has_violation: evidence.sanitizers.is_failure() || evidence.has_false_assertion,
            symptom: run.symptom.clone(),
            tests,
            passed: (system.is_swept && has_passed).then(|| PassedRun::of(run)),
            offer: Offer::of(system, run),
            evidence,
        }
    }

    /// Whether nothing has failed but tests that do not fail the run.
    pub(crate) fn is_excused(&self, ranking: &Ranking) -> bool {
        let has_more = self.has_violation || self.evidence.has_suite_trouble;
        self.valid == Validity::Invalid && !has_more && ranking.excuses(&self.tests)
    }

    /// Whether it is a failure of the sweep.
    fn is_swept(&self) -> bool {
        self.flags.iter().any(|flag| flag.starts_with("--crash-point"))
    }

    fn has_faults(&self) -> bool {
        !self.evidence.faults_hit.is_empty() || self.evidence.crash_points_tried > 0
    }

    /// Only such a seed has a gap.
    fn has_passed_checks(&self) -> bool {
        self.valid == Validity::Valid || self.evidence.gap.is_some()
    }
}

/// Empties the reports. That finds an unwritable path early, and an error leaves no earlier success behind.
pub(crate) fn clear(args: &SystemArgs) -> anyhow::Result<()> {
    for path in args.reports() {
        for input in args.merge.iter().chain([&args.file]) {
            let is_input =
                path.canonicalize().is_ok_and(|path| input.canonicalize().is_ok_and(|it| it == path));
            ensure!(!is_input, "a report would overwrite {}", input.display());
        }
        fs::create_dir_all(path.parent().unwrap_or(path))
            .and_then(|()| fs::write(path, ""))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Fills a `JUnit` report that is still empty, since a CI server would not show why it is.
pub(crate) fn write_error(args: &SystemArgs, error: &anyhow::Error) {
    let Some(path) = args.junit.as_ref().filter(|it| it.metadata().is_ok_and(|it| it.len() == 0)) else {
        return;
    };
    let (title, details) = (args.title(), format!("{error:#}"));
    let message = details.lines().next().unwrap_or_default().to_owned();
    let cases = vec![junit::Case { name: "start".to_owned(), status: Status::Error, message, details }];
    let suites = vec![junit::Suite { name: title.clone(), cases }];
    // The error itself is printed anyway.
    let _ = fs::write(
        path,
        junit::Report { class: title, suites }.redacted(&secrets::redaction(args, None)).to_string(),
    );
}

/// Gives the grader a report with only an error. Without one, it shows our standard error.
pub(crate) fn tell_grader(args: &SystemArgs, error: &anyhow::Error) {
    if let Some(path) = args.json.as_ref().filter(|_| args.for_grader) {
        let report = json!({
            "error": format!("{error:#}"),
            "build_failed": error.is::<ovid_suites::BuildFailure>(),
            "start_failed": matches!(error.downcast_ref(), Some(ovid_engine::Error::Start(_))),
        });
        let _ = fs::write(path, report.to_string());
    }
}

impl Outcome {
    /// A seed stays valid only if its evidence has no gap. One seed may miss the faults, but not all.
    pub(crate) fn new(
        args: &SystemArgs,
        system: &System,
        plan: Plan,
        mut summaries: Vec<Summary>,
        saved: Vec<Check>,
        sweep: Tally,
    ) -> Self {
        let lacks_faults = !plan.faults.is_empty() && !summaries.iter().any(Summary::has_faults);
        let needs_datagrams = system.faults().iter().all(|kind| kind.hits_datagrams());
        let lack = if needs_datagrams { Shortfall::NoDatagram } else { Shortfall::NoFault };
        for summary in summaries.iter_mut().filter(|summary| summary.valid == Validity::Valid) {
            let gap = &mut summary.evidence.gap;
            *gap = gap.take().or(lacks_faults.then(|| lack.clone()));
            if gap.is_some() {
                summary.valid = Validity::Unknown;
            }
        }
        Self {
            file: args.title(),
            plan,
            shard: args.shard,
            choices: system.choices(),
            summaries,
            saved,
            steady: ConstantFailures::default(),
            ranking: Ranking::default(),
            sweep,
            late_lines: late_lines::Tally::default(),
            shown: None,
            images: system.images.digests(),
            coverage: None,
        }
    }

    /// Reads the JSON reports of all shards of one test.
    pub(crate) fn merge(paths: &[PathBuf]) -> anyhow::Result<Self> {
        let catalog = Catalog::default();
        let read = |path: &PathBuf| {
            let mut shard = json::read(path)?;
            for summary in &mut shard.summaries {
                summary.tests = catalog.pack(summary.tests.unpack(), Detail::ALL);
                if summary.valid == Validity::Invalid {
                    shard.ranking.note_unranked(&summary.tests);
                }
            }
            anyhow::Ok(shard)
        };
        let mut all = read(&paths[0])?;
        let mut missing: SortedSet<_> = (0..all.shard.count.min(SHARDS_MAX)).collect();
        missing.remove(&all.shard.index);
        for path in &paths[1..] {
            let (shard, name) = (read(path)?, path.display());
            let is_same = shard.plan == all.plan && shard.shard.count == all.shard.count;
            ensure!(
                is_same,
                "{name} is from another file, or other seeds or flags, than {}",
                paths[0].display()
            );
            ensure!(missing.remove(&shard.shard.index), "{name} repeats shard {}", shard.shard.index + 1);
            all.images.extend(shard.images);
            if all.coverage.is_some() || shard.coverage.is_some() {
                all.coverage.get_or_insert_default().merge(shard.coverage.unwrap_or_default());
            }
            all.saved.extend(shard.saved);
            all.steady.merge(&shard.steady);
            all.ranking.merge(shard.ranking);
            all.sweep.merge(shard.sweep);
            all.late_lines.merge(shard.late_lines);
            all.summaries.extend(shard.summaries);
            let rank = |shown: &Shown| {
                let is_failure = |it: &Summary| it.seed == shown.seed && it.valid == Validity::Invalid;
                (!all.summaries.iter().any(is_failure), shown.findings.is_empty(), shown.seed)
            };
            all.shown = all.shown.take().into_iter().chain(shard.shown).min_by_key(rank);
        }
        let numbers = listed(missing.iter().take(10).map(|index| index + 1));
        ensure!(missing.is_empty(), "these of the {} shards are missing: {numbers}", all.shard.count);
        if all.summaries.iter().any(Summary::has_faults) {
            for summary in &mut all.summaries {
                if summary
                    .evidence
                    .gap
                    .take_if(|gap| matches!(gap, Shortfall::NoFault | Shortfall::NoDatagram))
                    .is_some()
                {
                    summary.valid = Validity::Valid;
                }
            }
        }
        // One shard's sweep may have failed in the seed of another.
        let swept: SortedSet<_> = all.summaries.iter().filter(|it| it.is_swept()).map(|it| it.seed).collect();
        all.summaries.retain(|it| it.valid != Validity::Valid || !swept.contains(&it.seed));
        all.summaries.sort_by_key(|summary| summary.seed);
        Ok(Self { shard: Shard::ONLY, ..all })
    }

    pub(crate) fn validity(&self) -> Validity {
        let all =
            || self.summaries.iter().map(|it| it.valid).chain(self.saved.iter().filter_map(Check::validity));
        let has = |validity| all().any(|other| other == validity);
        if has(Validity::Invalid) || self.late_lines.has_failed() {
            Validity::Invalid
        } else if has(Validity::Unknown) || !has(Validity::Valid) || !self.gaps().is_empty() {
            Validity::Unknown
        } else {
            Validity::Valid
        }
    }

    /// The first gap of each kind, and those of the properties.
    pub(crate) fn gaps(&self) -> Vec<String> {
        let mut gaps: Vec<&Shortfall> = Vec::new();
        for gap in self.summaries.iter().filter_map(|summary| summary.evidence.gap.as_ref()) {
            gaps.extend(gaps.iter().all(|other| discriminant(*other) != discriminant(gap)).then_some(gap));
        }
        let totals = self.totals();
        let gaps = gaps.iter().map(ToString::to_string).chain(totals.iter().filter_map(|it| self.gap_of(it)));
        gaps.chain(self.saved.iter().filter_map(Check::gap)).collect()
    }

    pub(crate) fn publish(&mut self, args: &SystemArgs, mut redaction: Redaction) -> anyhow::Result<()> {
        if let Some(path) = &args.coverage {
            let reach = self.coverage.as_ref().filter(|it| it.is_whole());
            let reach = reach.context("--coverage needs the reports of shards that have all run with it")?;
            fs::write(path, reach.lcov()).with_context(|| format!("cannot write {}", path.display()))?;
        } else if let Some(reach) = self.coverage.as_mut().filter(|_| self.shard.count == 1) {
            reach.forget_files();
        }
        let tests = self.tests();
        for test in &tests {
            redaction.except_name(&test.name);
        }
        if let Some(path) = &args.json {
            write_file(path, |file| {
                let mut writer = redaction.writer(Format::Json, file);
                json::write(self, &tests, &mut writer).and_then(|()| writer.finish())
            })?;
        }
        if let Some(path) = &args.junit {
            write_file(path, |file| write!(file, "{}", self.junit(&tests).redacted(&redaction)))?;
        }
        let lines = self.lines(&tests);
        Ok(print_result(&printable(&secrets::for_terminal(redaction, args).text(&lines.join("\n")), "\n"))?)
    }

    fn tests(&self) -> Vec<totals::Total<'_>> {
        let samples = self.summaries.iter().map(|it| Sample {
            seed: it.seed,
            validity: it.valid,
            replay: it.replay.as_deref(),
            tests: it.tests.shared(),
        });
        let samples = samples.chain(self.late_lines.samples(self.plan.first_seed));
        // No rank of a seed's failure excuses that of a try.
        let rank_of = |name: &str| {
            let rank = &self.ranking.get(name)?.rank;
            (rank.likelihood.fails_run() || !self.late_lines.blames(name)).then_some(rank)
        };
        let mut tests = totals::totals(samples, &self.plan.tests, rank_of);
        let passing = self.steady.passing_on_linux();
        for test in tests.iter_mut().filter(|it| it.verdict == Verdict::Failed) {
            if passing.contains(test.name.as_str()) {
                test.verdict = Verdict::Unknown;
            }
        }
        tests.sort_by_key(|test| test.verdict);
        tests
    }

    fn totals(&self) -> Vec<Total> {
        properties::totals(self.summaries.iter().map(|summary| &summary.evidence.properties))
    }

    /// Only all seeds together can show that a property never holds.
    fn gap_of(&self, total: &Total) -> Option<String> {
        total.gap().filter(|_| self.shard.count == 1 && self.summaries.iter().all(Summary::has_passed_checks))
    }
}

fn all_choices() -> Choices {
    Choices::ALL
}

fn write_file(path: &Path, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> anyhow::Result<()> {
    let written = File::create(path).map(BufWriter::new).and_then(|mut file| {
        write(&mut file)?;
        file.flush()
    });
    written.with_context(|| format!("cannot write {}", path.display()))
}

const SHARDS_MAX: u32 = 100_000;
