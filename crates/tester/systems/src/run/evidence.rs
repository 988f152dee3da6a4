//! What a run has really tested.
//!
//! **Invariant.** A checker only says that it has seen no violation. The command reports success only if the
//! evidence has no [`Shortfall`], and blames the system only for what ovid cannot have caused.

use std::fmt;
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_checkers::history::{Finding, Validity};
use ovid_checkers::sanitizers::Reports;
use ovid_cluster::hosts::{self, CHECKER, CLIENTS};
use ovid_cluster::properties::{self, Properties};
use ovid_cluster::{Crashes, Observations, Signs};
use ovid_search::{FailedTest, Report};
use ovid_suites::{Durations, Progress, TestResult};
use serde::{Deserialize, Serialize};

use crate::file::{Role, System};
use crate::schedule::exact::ExactFault;
use crate::schedule::watchers::calls::Calls;
use crate::schedule::watchers::gaps::Gaps;
use crate::schedule::watchers::trail::Trail;

/// What the test's commands have done so far.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct TestLog {
    /// The numbers and times of their requests.
    pub(crate) requests: Vec<(u64, Time)>,
    /// The finished ones, as lines of JSON.
    pub(crate) commands: String,
    pub(crate) suite: Progress,
    /// Whether the suite has failed outside its tests, or has not ended.
    pub(crate) has_suite_trouble: bool,
    /// The host, the place and the start of the part of the suite that runs, if it counts.
    pub(crate) running_part: Option<(u32, usize, Time)>,
    pub(crate) durations: Durations,
    pub(crate) spans: Vec<(String, RangeInclusive<Time>)>,
    /// Whether the run is to be saved at a later time.
    pub(crate) awaits_snapshot: bool,
    /// See [`Recording::is_partial`](ovid_search::Recording::is_partial).
    pub(crate) is_partial: bool,
    /// Whether the suite has begun its phase before the faults.
    pub(crate) has_run_suite: bool,
    /// See the fields of [`Evidence`] with these names.
    pub(crate) isolation: Option<String>,
    pub(crate) hang: Option<String>,
    pub(crate) unavailable: usize,
    pub(crate) failed_tries: Vec<FailedTries>,
    pub(crate) answers: Answers,
    /// The work of the run up to its latest crash point, or up to the snapshot of its excerpt.
    pub(crate) work_at_point: Option<Duration>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct Evidence {
    /// The first seed whose servers start in the same way, if any server starts before the test.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) start: Option<u64>,
    /// The number of faults of each kind that hit a running server.
    pub(crate) faults_hit: SortedMap<String, usize>,
    /// How often each action of `ovid-control` has had an effect.
    #[serde(default, skip_serializing_if = "SortedMap::is_empty")]
    pub(crate) controls: SortedMap<String, usize>,
    /// Says how the test itself may have caused a failure.
    #[serde(skip)]
    pub(crate) obstruction: Option<String>,
    /// Set if a program has complained about the dates of a certificate.
    #[serde(skip)]
    pub(crate) date_hint: Option<String>,
    /// How often a server or client has exited and been restarted.
    pub(crate) restarts: usize,
    /// By the names of the services.
    #[serde(default, skip_serializing_if = "SortedMap::is_empty")]
    pub(crate) crashes: SortedMap<String, Crashes>,
    /// The number of requests of `[test]`.
    pub(crate) commands: usize,
    pub(crate) properties: Properties,
    /// The results of the suite.
    #[serde(default)]
    pub(crate) tests: Vec<TestResult>,
    #[serde(skip)]
    pub(crate) durations: Durations,
    /// When each test has run, in the order of their starts. Only a search with late lines needs them.
    #[serde(skip)]
    pub(crate) spans: Vec<(String, RangeInclusive<Time>)>,
    /// Whether the suite may have more tests than it has reported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_lack_tests: bool,
    /// Whether a runner has said that it shuffles its tests. Only in the written order is that its own
    /// choice.
    #[serde(skip)]
    pub(crate) is_shuffled: bool,
    /// See [`TestLog::has_suite_trouble`].
    #[serde(skip)]
    pub(crate) has_suite_trouble: bool,
    /// Whether a test has run that was not chosen.
    #[serde(skip)]
    pub(crate) has_run_others: bool,
    /// The number of tests that a runner has announced, but not begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) not_run: Option<NonZeroUsize>,
    /// The numbers of tests that have failed, and of requests that were unavailable, while that was allowed.
    #[serde(default)]
    pub(crate) allowed_failures: usize,
    #[serde(default)]
    pub(crate) unavailable: usize,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) failed_tries: Vec<FailedTries>,
    #[serde(skip)]
    pub(crate) answers: Answers,
    /// Says what a control run has failed to confirm.
    #[serde(skip)]
    pub(crate) doubt: Option<String>,
    /// Says that a suite has failed without reaching a server, if it has.
    #[serde(skip)]
    pub(crate) isolation: Option<String>,
    /// The stacks of a command that has not ended in time.
    #[serde(skip)]
    pub(crate) hang: Option<String>,
    /// Set if every test that has failed passes on Linux itself. It names the likely difference.
    #[serde(skip)]
    pub(crate) linux_differs: Option<String>,
    /// The traffic of all clients and test commands since the load began.
    pub(crate) bytes_to_servers: u64,
    pub(crate) bytes_from_servers: u64,
    /// The rounds of final reads, and the virtual seconds that they took.
    pub(crate) final_rounds: u32,
    pub(crate) final_seconds: f64,
    /// The number of the run's crash points, if all their faults have hit. In the summary of a search, the
    /// number of the sweep's runs that have followed this seed and given a verdict.
    #[serde(default)]
    pub(crate) crash_points_tried: usize,
    /// The work that no snapshot has saved.
    #[serde(skip)]
    pub(crate) work_after_point: Duration,
    #[serde(skip)]
    pub(crate) gaps: Arc<Gaps>,
    #[serde(skip)]
    pub(crate) trail: Arc<Trail>,
    #[serde(skip)]
    pub(crate) calls: Arc<Calls>,
    /// The faults that have begun after the start, as they were.
    #[serde(skip)]
    pub(crate) schedule: Vec<ExactFault>,
    /// The files of the first victim that were not synced at the last power loss.
    #[serde(skip)]
    pub(crate) unsynced: Vec<u64>,
    #[serde(skip)]
    pub(crate) sanitizers: Reports,
    #[serde(skip)]
    pub(crate) signs: Signs,
    /// What the run could not test or control.
    pub(crate) notes: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gap: Option<Shortfall>,
    #[serde(skip)]
    pub(crate) has_false_assertion: bool,
    /// Whether the servers and clients became ready for the load.
    #[serde(skip)]
    pub(crate) has_started: bool,
    /// Whether the servers have loopback addresses, and the run has ended before anything has worked.
    #[serde(skip)]
    pub(crate) suspects_addresses: bool,
    /// The calls that virtual time has refused, each as a sentence.
    #[serde(skip)]
    pub(crate) refusals: Vec<String>,
    /// Those of the sentences that are about the real clock instead.
    #[serde(skip)]
    pub(crate) unrepeatable_waits: SortedSet<String>,
    /// In a run that logs its system calls, a paragraph with the last failed ones of the program that failed.
    #[serde(skip)]
    pub(crate) failed_calls: Option<String>,
}

/// The tries of a check before the one that has passed.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct FailedTries {
    pub(crate) command: String,
    pub(crate) count: usize,
    /// The status and the last output of the first.
    pub(crate) first: String,
    /// The time until it has passed, unless all tries have only said that they were not served.
    #[serde(skip)]
    pub(crate) passed_after: Option<Duration>,
}

/// The digests of what the servers have sent to single starts of the test's commands.
#[derive(Clone, Default)]
pub(crate) struct Answers {
    /// From before the first fault.
    pub(crate) usual: SortedSet<u64>,
    /// If each command has got only one answer after the faults and none is usual, these with their
    /// descriptions.
    pub(crate) lasting: Vec<(u64, String)>,
}

/// A reason why a history without violations proves nothing. The numbers are those of the clients' servers.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Shortfall {
    NoFault,
    /// No fault has hit, and the file has only those for datagrams.
    NoDatagram,
    SilentClients(Vec<u32>),
    CachedFinalReads(Vec<u32>),
    MalformedRecord {
        host: String,
        what: String,
    },
    /// Why the run is not that of `--hash`.
    OtherRun(String),
    /// Why the results of the suite are incomplete.
    MissingTests(String),
    /// Which wait the real clock has ended.
    RealClock(String),
}

/// The sender, the receiver and the delivered bytes of each link, at one moment.
pub(crate) type Traffic = Vec<(u32, u32, u64)>;

impl Evidence {
    /// `marks` are from the start of the load, from the start of the final reads if there were any, and from
    /// the end.
    pub(crate) fn count_traffic(&mut self, clients: &[u32], marks: &[Traffic]) {
        let [first, middle @ .., last] = marks else {
            self.gap = Some(Shortfall::SilentClients(clients.to_vec()));
            return;
        };
        let since = |mark: &Traffic, client: u32| {
            let [[sent, received], before] =
                [last, mark].map(|it| exchanged(it, |host| host == CLIENTS + client));
            [sent - before[0], received - before[1]]
        };
        self.bytes_to_servers = clients.iter().map(|&client| since(first, client)[0]).sum();
        self.bytes_from_servers = clients.iter().map(|&client| since(first, client)[1]).sum();
        let find = |is_silent: &dyn Fn(u32) -> bool| {
            Some(clients.iter().copied().filter(|&client| is_silent(client)).collect::<Vec<_>>())
                .filter(|found| !found.is_empty())
        };
        self.gap =
            find(&|client| since(first, client).contains(&0)).map(Shortfall::SilentClients).or_else(|| {
                find(&|client| middle.iter().any(|mark| since(mark, client)[1] == 0))
                    .map(Shortfall::CachedFinalReads)
            });
    }

    /// Call this after [`Self::count_traffic`], with the same marks.
    pub(crate) fn add(
        &mut self,
        system: &System,
        seen: &mut Observations,
        log: &mut TestLog,
        marks: &[Traffic],
    ) {
        for &(_, kind) in &seen.hits {
            *self.faults_hit.entry(system.fault_name(kind)).or_default() += 1;
        }
        (self.restarts, self.has_false_assertion) = (seen.restarts, seen.has_false_assertion);
        (self.commands, self.properties) = (log.requests.len(), std::mem::take(&mut seen.properties));
        self.sanitizers = std::mem::take(&mut seen.sanitizers);
        self.signs = std::mem::take(&mut seen.signs);
        self.crashes = std::mem::take(&mut seen.crashes);
        self.controls = std::mem::take(&mut seen.controls);
        (self.obstruction, self.date_hint) = (seen.obstruction.take(), seen.date_hint.take());
        self.failed_calls = seen.failed_calls.take();
        self.has_started |= seen.depends_on_order;
        self.notes.append(&mut seen.notes);
        let is_first_command =
            !system.has_workload() && seen.faults.is_empty() && log.commands.lines().nth(1).is_none();
        self.suspects_addresses = (!self.has_started || is_first_command)
            && system.servers.iter().any(|server| system.address(server.id).is_loopback());
        let malformed = seen.malformed.take().map(|(host, what)| Shortfall::MalformedRecord { host, what });
        self.gap = self.gap.take().or(malformed);
        self.add_tests(system, log);
        let Some(last) = marks.last().filter(|_| system.has_test() && system.has_servers()) else {
            return;
        };
        let [sent, received] = exchanged(last, |host| host >= CHECKER || system.test_hosts.runs_in(host));
        (self.bytes_to_servers, self.bytes_from_servers) =
            (self.bytes_to_servers + sent, self.bytes_from_servers + received);
        // A lone image outside a project is only the place in which its test runs.
        if let [only] = &system.servers[..]
            && only.service.is_none()
            && system.test_hosts.runs_in(only.id)
        {
            return;
        }
        let has_data = |is_counted: fn(u32) -> bool| {
            exchanged(last, is_counted)[1] > 0 || seen.served_inside.iter().any(|&host| is_counted(host))
        };
        // A check may judge the history alone, and servers may test themselves.
        let drivers = [Role::Run, Role::Once, Role::Parallel, Role::Serial, Role::Singleton, Role::Anytime];
        let (name, is_heard) = if !system.test.with(&drivers).is_empty() || system.test.drives_suite() {
            ("a command gets data from a server before the checks", has_data(|host| host > CHECKER))
        } else if system.has_workload() {
            return;
        } else {
            (
                "a check gets data from a server, or a server asserts",
                seen.has_asserting_server || has_data(|host| host >= CHECKER),
            )
        };
        properties::observe(
            &mut self.properties,
            name,
            properties::Kind::Sometimes,
            (is_heard || seen.has_container_output).then_some(true),
        );
    }

    /// After a wait that the real clock has ended, the same seed may pass in one run and fail in the next. So
    /// a pass proves nothing, and such a wait excuses a failure as a refused call does.
    pub(crate) fn add_unrepeatable_waits(&mut self, waits: SortedSet<String>) {
        self.gap = self.gap.take().or(waits.first().cloned().map(Shortfall::RealClock));
        self.refusals.extend(waits.iter().cloned());
        self.unrepeatable_waits = waits;
    }

    /// The tests of the suite that have failed, with the inconclusive ones last.
    pub(crate) fn failed_tests(&self) -> impl Iterator<Item = &TestResult> {
        ovid_suites::failed_tests(&self.tests)
    }

    /// The refused calls that may have caused the run's failure. One excuses only the tests that it concerns.
    pub(crate) fn excusing_refusals(&self) -> Vec<&str> {
        let of_tests: Option<SortedSet<_>> = self.failed_tests().map(|it| it.refusal.as_deref()).collect();
        match of_tests {
            None => Vec::new(),
            Some(none) if none.is_empty() => self.refusals.iter().map(String::as_str).collect(),
            Some(refusals) => refusals.into_iter().collect(),
        }
    }

    fn add_tests(&mut self, system: &System, log: &mut TestLog) {
        self.has_started |= log.has_run_suite;
        self.isolation = log.isolation.take();
        self.hang = log.hang.take();
        self.unavailable = log.unavailable;
        self.allowed_failures = log.suite.allowed_failures;
        self.failed_tries = std::mem::take(&mut log.failed_tries);
        self.answers = std::mem::take(&mut log.answers);
        let Some(suite) = &system.test.suite else { return };
        self.suspects_addresses &= !log.suite.has_results();
        self.notes.extend(log.suite.notes.iter().cloned());
        self.may_lack_tests = log.suite.may_lack_tests;
        self.durations = std::mem::take(&mut log.durations);
        self.spans = std::mem::take(&mut log.spans);
        self.spans.sort_by_key(|(_, during)| *during.start());
        self.has_suite_trouble = log.has_suite_trouble;
        (self.is_shuffled, self.has_run_others) = (log.suite.is_shuffled, log.suite.has_run_others);
        self.not_run = NonZeroUsize::new(log.suite.not_run);
        let (tests, gap) = std::mem::take(&mut log.suite).finish(suite);
        self.tests = tests;
        self.gap = self.gap.take().or(gap.map(Shortfall::MissingTests));
    }
}

impl Evidence {
    /// Adds its own findings to a report, and corrects a failure that may not be the program's fault.
    pub(crate) fn assign_blame(&self, report: &mut Report) {
        report.remarks.extend(self.date_hint.clone().filter(|_| report.validity != Validity::Valid));
        report.remarks.extend(self.hang.clone().filter(|_| report.validity != Validity::Valid));
        if !self.sanitizers.is_failure() {
            self.excuse(report);
        }
        report.add_sanitizers(&self.sanitizers);
        if let Some(doubt) = &self.doubt {
            report.doubt(doubt.clone());
        }
    }

    /// A violation in the history and a false assertion always count. Any other failure is inconclusive if
    /// the test never began, or if a refused call may have caused it.
    fn excuse(&self, report: &mut Report) {
        if report.validity != Validity::Invalid || report.has_violation || self.has_false_assertion {
            return;
        }
        if self.suspects_addresses && self.date_hint.is_none() {
            report.remarks.push(
                "The hosts have addresses in 127.0.0.0/8, which some programs take for their own. If that may be \
                 the cause, set `network = \"10.0.0.0/16\"`."
                    .to_owned(),
            );
        }
        let refusals = self.excusing_refusals();
        let what = if let Some(difference) = &self.linux_differs {
            difference.clone()
        } else if let Some(wait) = self.unrepeatable_waits.iter().find(|it| refusals.contains(&it.as_str())) {
            wait.clone()
        } else if !refusals.is_empty() {
            format!("Virtual time has refused a call, which may be the cause: {}", refusals.join(" "))
        } else if let Some(obstruction) = &self.obstruction {
            obstruction.clone()
        } else if !self.has_started {
            "The system did not start, so nothing was tested. If it starts without ovid, it may need something \
             that a host in virtual time lacks: see \"Differences from a real host\" in docs/build/systems.md."
                .to_owned()
        } else if let Some(isolation) = &self.isolation {
            isolation.clone()
        } else {
            return;
        };
        report.remarks.retain(|remark| !refusals.contains(&remark.as_str()));
        report.validity = Validity::Unknown;
        report.findings.push(Finding { what, operations: Vec::new() });
    }
}

/// What the experiments on holds need to know of a failed test.
pub(crate) fn for_experiments(test: &TestResult) -> Option<FailedTest> {
    Some(FailedTest { name: test.has_run_once().then(|| test.name.clone()), during: test.span()? })
}

/// The bytes that some hosts have sent to servers, and received from them.
pub(crate) fn exchanged(traffic: &Traffic, is_counted: impl Fn(u32) -> bool) -> [u64; 2] {
    let sum = |ends: fn(u32, u32) -> (u32, u32)| {
        let is_wanted = |(own, other)| is_counted(own) && hosts::is_server(other);
        traffic.iter().filter(|&&(from, to, _)| is_wanted(ends(from, to))).map(|&(.., bytes)| bytes).sum()
    };
    [sum(|from, to| (from, to)), sum(|from, to| (to, from))]
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clients = |nodes: &[u32]| {
            let plural = if nodes.len() == 1 { "" } else { "s" };
            format!("The client{plural} of {}", listed(nodes.iter().map(|node| format!("n{node}"))))
        };
        match self {
            Self::OtherRun(why) | Self::MissingTests(why) | Self::RealClock(why) => f.write_str(why),
            Self::NoFault => f.write_str(
                "No fault hit a running server. Raise `time-limit` or --seeds, or lower `fault-interval`.",
            ),
            Self::NoDatagram => f.write_str(
                "`drop` and `duplicate` affect only UDP, and no server has sent or got a datagram during one. For \
                 TCP, list `reset`, `delay` or `partition` in `faults`.",
            ),
            Self::MalformedRecord { host, what } => {
                write!(f, "A record of {host} cannot be read, and may be a false assertion: {what}")
            }
            Self::SilentClients(nodes) => write!(
                f,
                "{} exchanged no data with any server, so the replies say nothing about the servers. Check \
                 the client's address, and turn off any cache or mock.",
                clients(nodes)
            ),
            Self::CachedFinalReads(nodes) => write!(
                f,
                "{} answered the final reads without data from any server, so a loss would go unseen. Turn \
                 off the client's cache.",
                clients(nodes)
            ),
        }
    }
}
