//! What a seed tells the tries: which tests have threads, and how much work the seed has done.

use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_engine::SourceLine;
use ovid_suites::Suite;

use super::Selected;
use crate::file::System;
use crate::run::Recording;

pub(crate) struct Offer {
    pub(super) work: Duration,
    pub(super) host: u32,
    pub(super) tests: SortedSet<Selected>,
    pub(super) is_python: bool,
}

impl Offer {
    /// A seed holds a thread only if another one can run meanwhile, so its holds show where there are
    /// threads. Tests that run at the same time may race with each other, and are tried together.
    pub(crate) fn of(system: &System, run: &Recording) -> Option<Self> {
        let (host, _) = run.threads.last_hold().filter(|_| system.tries_lines)?;
        let holds = run.threads.holds().filter(|it| SourceLine::of(&it.place).line > 0);
        let mut times: Vec<_> = holds.map(|it| Time::from_nanos(it.during_ns.start)).collect();
        times.sort();
        let is_python = run.threads.holds().any(|it| it.place.contains(".py:"));
        let spans = &run.evidence.spans;
        let can_select = spans.len() > 1 && system.test.suite.as_ref().is_some_and(Suite::is_plain);
        let mut tests = SortedSet::new();
        if !can_select {
            tests.extend((!times.is_empty()).then_some(None));
            return Some(Self { work: run.work, host, tests, is_python });
        }
        let mut busy_until = Time::ZERO;
        for (test, during) in spans {
            let first = times.get(times.partition_point(|at| at < during.start()));
            if first.is_some_and(|at| during.contains(at)) {
                tests.insert(Some(test.clone()));
                tests.extend((*during.start() < busy_until).then_some(None));
            }
            busy_until = busy_until.max(*during.end());
        }
        Some(Self { work: run.work, host, tests, is_python })
    }
}
