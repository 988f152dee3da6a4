//! The outcome of all seeds: on the terminal, as [`json`] and as the [`cases`] of `JUnit` XML. The JSON
//! reports of shards can be merged. The run that is shown gets a folder of [`results`], and the seeds a
//! report of their [`coverage`]. Until then, [`notices`] name the tests that have failed.

mod cases;
pub(crate) mod coverage;
mod json;
mod junit;
pub(crate) mod notices;
pub(crate) mod results;

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::mem::discriminant;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::{listed, plural, print_result, printable};
use ovid_checkers::history::Validity;
use ovid_cluster::properties::{self, Total};
use ovid_images::image::Digests;
use ovid_search::{Choices, Shard, leak_notes, table, verdict_word};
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
    pub(crate) tests: PackedTests,
    /// Until the sweep has taken it.
    #[serde(skip)]
    pub(crate) passed: Option<PassedRun>,
    /// Without its tests.
    #[serde(flatten)]
    pub(crate) evidence: Evidence,
}

impl Summary {
    pub(crate) fn of(args: &SystemArgs, system: &System, catalog: &Catalog, run: &Recording) -> Self {
        let mut evidence = Evidence { gaps: Arc::default(), ..run.evidence.clone() };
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
            tests,
            passed: (system.is_swept && has_passed).then(|| PassedRun::of(run)),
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
            all.summaries.extend(shard.summaries);
            let rank = |shown: &Shown| {
                let is_failure = |it: &Summary| it.seed == shown.seed && it.valid == Validity::Invalid;
                (!all.summaries.iter().any(is_failure), shown.seed)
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
        if has(Validity::Invalid) {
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
        let lines = [
            self.verdict(),
            Check::table(&self.saved),
            self.coverage.iter().flat_map(Reach::notes).collect(),
            self.property_table(),
            self.failed_tries(),
            self.crashes(),
            totals::table(&tests),
            self.tests_not_run(),
            self.steady.table(self.summaries.len()),
            self.last_line(),
        ]
        .concat();
        Ok(print_result(&printable(&secrets::for_terminal(redaction, args).text(&lines.join("\n")), "\n"))?)
    }

    fn tests(&self) -> Vec<totals::Total<'_>> {
        let samples = self.summaries.iter().map(|it| Sample {
            seed: it.seed,
            validity: it.valid,
            replay: it.replay.as_deref(),
            tests: it.tests.shared(),
        });
        let mut tests = totals::totals(samples, &self.plan.tests, |name| Some(&self.ranking.get(name)?.rank));
        let passing = self.steady.passing_on_linux();
        for test in tests.iter_mut().filter(|it| it.verdict == Verdict::Failed) {
            if passing.contains(test.name.as_str()) {
                test.verdict = Verdict::Unknown;
            }
        }
        tests.sort_by_key(|test| test.verdict);
        tests
    }

    fn tests_not_run(&self) -> Vec<String> {
        let counts: Vec<_> =
            self.summaries.iter().filter_map(|it| Some(it.evidence.not_run?.get())).collect();
        let Some(&most) = counts.iter().max() else { return Vec::new() };
        let bound = if counts.iter().all(|&count| count == most) { "" } else { "up to " };
        vec![format!(
            "In {} of {}, the suite ended early, and {bound}{} did not run.",
            counts.len(),
            plural(self.summaries.len(), "seed"),
            plural(most, "test")
        )]
    }

    /// The table of tests ends with those that have passed, which must not be the last word on a failure.
    fn last_line(&self) -> Vec<String> {
        let validity = self.validity();
        if validity == Validity::Valid || self.summaries.iter().all(|it| it.tests.is_empty()) {
            return Vec::new();
        }
        let count = self.summaries.iter().filter(|it| it.valid == validity).count();
        let (seeds, word) = (plural(self.summaries.len(), "seed"), verdict_word(validity));
        vec![match validity {
            _ if count == 0 => format!("Result: {word}."),
            Validity::Invalid => format!("Result: {word}, with a failure in {count} of {seeds}."),
            _ => format!("Result: {word}, without a verdict in {count} of {seeds}."),
        }]
    }

    /// A note on each check that has passed only when it was repeated.
    fn failed_tries(&self) -> Vec<String> {
        let mut checks = SortedMap::<_, Vec<_>>::new();
        for summary in &self.summaries {
            for tries in &summary.evidence.failed_tries {
                checks.entry(&tries.command).or_default().push((summary.seed, tries));
            }
        }
        let mut notes = Vec::new();
        for (command, all) in checks {
            let times = plural(all.iter().map(|(_, tries)| tries.count).sum(), "time");
            let seeds = plural(all.iter().map(|(seed, _)| seed).collect::<SortedSet<_>>().len(), "seed");
            let (seed, tries) = all[0];
            notes.push(format!(
                "Note: `{command}` failed {times} in {seeds} before it passed (`check-once` allows no second \
                 try). In seed {seed}, it first gave {}",
                tries.first
            ));
        }
        notes
    }

    /// A note on each service whose crashes were hidden by restarts.
    fn crashes(&self) -> Vec<String> {
        let mut services = SortedMap::<_, Vec<_>>::new();
        for summary in &self.summaries {
            for (name, crashes) in &summary.evidence.crashes {
                services.entry(name).or_default().push((summary.seed, crashes));
            }
        }
        let mut notes = Vec::new();
        for (name, all) in services {
            let times = plural(all.iter().map(|(_, crashes)| crashes.count).sum(), "time");
            let (seeds, (seed, crashes)) = (plural(all.len(), "seed"), all[0]);
            notes.push(format!(
                "Note: {name} crashed {times} in {seeds}, and was restarted. The first time in seed {seed}: {}",
                crashes.first
            ));
        }
        notes
    }

    /// The number of different starts of the servers.
    fn starts(&self) -> usize {
        self.summaries.iter().filter_map(|it| it.evidence.start).collect::<SortedSet<_>>().len()
    }

    fn totals(&self) -> Vec<Total> {
        properties::totals(self.summaries.iter().map(|summary| &summary.evidence.properties))
    }

    /// Only all seeds together can show that a property never holds.
    fn gap_of(&self, total: &Total) -> Option<String> {
        total.gap().filter(|_| self.shard.count == 1 && self.summaries.iter().all(Summary::has_passed_checks))
    }

    fn property_table(&self) -> Vec<String> {
        let totals = self.totals();
        let rows = totals.iter().map(|total| format!("  {}", total.row(self.summaries.len())));
        let mut lines: Vec<_> =
            (!totals.is_empty()).then(|| "Properties:".to_owned()).into_iter().chain(rows).collect();
        if self.shard.count > 1 && !totals.is_empty() {
            lines.push("Note: Only `ovid test --merge`, with the --json of all shards, checks that each was reached.".to_owned());
        }
        lines
    }

    fn verdict(&self) -> Vec<String> {
        let count = self.summaries.len();
        if count == 0 {
            let failures = plural(self.saved.len(), "saved failure");
            return vec![format!("{}: {failures} of {}", verdict_word(self.validity()), self.file)];
        }
        let passed = self.summaries.iter().filter(|summary| summary.valid == Validity::Valid).count();
        let has_failed = |shown: &&Shown| {
            // A ranking may have found the least failure in another seed.
            self.validity() == Validity::Invalid && !shown.findings.is_empty()
                || self.summaries.iter().any(|it| it.seed == shown.seed && it.valid != Validity::Valid)
        };
        let mut lines = match self.shown.as_ref().filter(|shown| count == 1 || has_failed(shown)) {
            Some(shown) if count > 1 => {
                // The user may have interrupted a long search.
                let rows =
                    if self.validity() == Validity::Invalid { Vec::new() } else { self.evidence_table() };
                return shown.around([vec![self.before_failure(passed)], rows, self.leaks()].concat());
            }
            Some(shown) if self.validity() != Validity::Valid => return vec![shown.text.clone()],
            Some(shown) => vec![shown.text.clone()],
            None => vec![self.headline()],
        };
        lines.extend(self.gaps().iter().map(|gap| format!("- {gap}")));
        lines.extend(self.evidence_table());
        if self.validity() != Validity::Invalid {
            lines.extend(self.sweep.list_left());
        }
        let notes: SortedSet<_> = self.summaries.iter().flat_map(|summary| &summary.evidence.notes).collect();
        // The report of a single run has its own notes.
        let notes = notes.iter().filter(|note| !lines[0].contains(note.as_str()));
        let notes: Vec<_> = notes.map(|note| format!("Note: {note}")).collect();
        let first = self.summaries.iter().find_map(|it| Some((it.seed, it.sanitizers.as_ref()?)));
        let first = first.filter(|(_, text)| !lines[0].contains(*text));
        lines.extend(first.map(|(seed, text)| format!("Note on seed {seed}: {text}")));
        [lines, notes, self.leaks()].concat()
    }

    fn before_failure(&self, passed: usize) -> String {
        let mut failed = self.summaries.iter().filter(|it| !it.has_passed_checks()).peekable();
        if self.sweep.runs == 0 || failed.peek().is_none() || !failed.all(Summary::is_swept) {
            return format!("{} passed.", plural(passed, "seed"));
        }
        format!(
            "The seeds passed. Trying each fault in each gap between two calls took {} to fail.",
            plural(self.sweep.runs, "run")
        )
    }

    fn headline(&self) -> String {
        let all = || self.summaries.iter();
        let requests = all().map(|summary| summary.requests).sum();
        let faults = all().flat_map(|summary| summary.evidence.faults_hit.values()).sum();
        let choices = self.choices.describe(requests, faults).map(|it| format!(" with {it}"));
        format!(
            "{}: {} of {},{} in {:.0} virtual seconds",
            verdict_word(self.validity()),
            plural(self.summaries.len(), "seed"),
            self.file,
            choices.unwrap_or_default(),
            all().map(|summary| summary.virtual_seconds).sum::<f64>()
        )
    }

    /// The report of a single run has its own notes.
    fn leaks(&self) -> Vec<String> {
        let summaries = self.summaries.iter().filter(|_| self.summaries.len() > 1 || self.shown.is_none());
        leak_notes(summaries.flat_map(|it| it.leaks.iter().map(|leak| (it.seed, leak.as_str()))))
    }

    fn evidence_table(&self) -> Vec<String> {
        let all = || self.summaries.iter().filter(|it| it.has_passed_checks()).map(|it| &it.evidence);
        let hits = |kind| all().filter_map(|evidence| evidence.faults_hit.get(kind)).sum::<usize>();
        let faults = self.plan.faults.iter().map(|kind| format!("{} {kind}", hits(kind))).collect::<Vec<_>>();
        let sum = |bytes: fn(&Evidence) -> u64| all().map(bytes).sum::<u64>();
        let (sent, received) = (sum(|it| it.bytes_to_servers), sum(|it| it.bytes_from_servers));
        let mut rows = Vec::new();
        if self.choices.faults {
            let faults = if faults.is_empty() { "none".to_owned() } else { faults.join(", ") };
            rows.push(("faults that hit a running server", faults));
        }
        if self.choices.requests {
            rows.push(("the clients' traffic", format!("{sent} bytes to the servers, {received} from them")));
        }
        let actions: SortedSet<_> = all().flat_map(|it| it.controls.keys()).collect();
        let uses = |action| all().filter_map(|it| it.controls.get(action)).sum::<usize>();
        for (title, is_docker) in [("actions of ovid-control", false), ("actions of docker", true)] {
            let own = actions.iter().filter(|it| it.starts_with("docker ") == is_docker);
            let own: Vec<_> =
                own.map(|&it| format!("{} {}", uses(it), it.trim_start_matches("docker "))).collect();
            rows.extend((!own.is_empty()).then(|| (title, own.join(", "))));
        }
        let starts = self.starts();
        rows.extend(
            (starts > 0 && self.summaries.len() > 1).then(|| ("starts of the cluster", starts.to_string())),
        );
        rows.extend((!self.sweep.is_empty()).then(|| ("gaps between calls tried", self.sweep.summary())));
        rows.extend(self.sweep.summary_of_overlapping().map(|text| ("gaps tried during a fault", text)));
        let restarts = all().map(|it| it.restarts).sum::<usize>();
        rows.extend((restarts > 0).then(|| ("restarts after an exit", restarts.to_string())));
        let allowed = all().map(|it| it.allowed_failures).sum::<usize>();
        rows.extend((allowed > 0).then(|| ("allowed failures of tests", allowed.to_string())));
        let unavailable = all().map(|it| it.unavailable).sum::<usize>();
        rows.extend((unavailable > 0).then(|| ("unavailable requests", unavailable.to_string())));
        let slowest = all().filter(|it| it.final_rounds > 0).map(|it| it.final_seconds).reduce(f64::max);
        let slowest = slowest.filter(|_| self.shown.is_none() && self.validity() == Validity::Valid);
        rows.extend(slowest.map(|seconds| ("final reads", format!("passed within {seconds:.2} s"))));
        let seeds: Vec<_> = self.summaries.iter().map(|it| it.seed).collect();
        rows.extend(self.coverage.as_ref().map(|it| (it.title(), it.describe(&seeds))));
        let rows: Vec<_> = rows.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        table(&rows).iter().map(|row| format!("  {row}")).collect()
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
