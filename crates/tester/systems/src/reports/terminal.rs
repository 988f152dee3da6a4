//! The outcome as the terminal shows it.

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::plural;
use ovid_checkers::history::Validity;
use ovid_search::{leak_notes, table, verdict_word};
use ovid_suites::totals;

use super::coverage::Reach;
use super::results::Shown;
use super::{Outcome, Summary};
use crate::run::evidence::Evidence;
use crate::search::saved::Check;

impl Outcome {
    pub(super) fn lines(&self, tests: &[totals::Total<'_>]) -> Vec<String> {
        [
            self.verdict(),
            Check::table(&self.saved),
            self.coverage.iter().flat_map(Reach::notes).collect(),
            self.property_table(),
            self.failed_tries(),
            self.crashes(),
            self.late_lines.table(),
            totals::table(tests),
            self.tests_not_run(),
            self.steady.table(self.summaries.len()),
            self.last_line(),
        ]
        .concat()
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
    pub(super) fn starts(&self) -> usize {
        self.summaries.iter().filter_map(|it| it.evidence.start).collect::<SortedSet<_>>().len()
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
        rows.extend(
            (!self.late_lines.is_empty())
                .then(|| ("lines tried with a late thread", self.late_lines.summary())),
        );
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
