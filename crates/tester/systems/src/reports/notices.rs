//! Names failed tests as soon as their seed has ended. The report comes only after the other seeds, the
//! ranking, shrinking and saving, which can take minutes.

use std::sync::{Mutex, PoisonError};

use ovid_agent::sorted::SortedSet;
use ovid_agent::text::{plural, print_note, printable};
use ovid_checkers::history::Validity;
use ovid_shell::quotation;

use crate::args::SystemArgs;
use crate::file::System;
use crate::run::Recording;

#[derive(Default)]
pub(crate) struct Notices {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    count: usize,
    /// The tests that have failed in the seeds with a notice.
    tests: SortedSet<String>,
}

impl Notices {
    /// Prints the first test of a run that has not failed before. Several are worth showing, because the
    /// ranking may excuse the first.
    pub(crate) fn announce(&self, args: &SystemArgs, system: &System, run: &Recording) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if args.for_grader || run.validity != Validity::Invalid || state.count == NOTICES_MAX {
            return;
        }
        let failed = run.evidence.failed_tests().filter(|test| test.refusal.is_none());
        let new: Vec<_> = failed.filter(|test| state.tests.insert(test.name.clone())).collect();
        let [test, others @ ..] = &new[..] else { return };
        state.count += 1;
        let others = if others.is_empty() {
            String::new()
        } else {
            format!(" and {}", plural(others.len(), "other test"))
        };
        let notice =
            format!("seed {} fails in {}{others}{}", run.case.seed, test.name, quotation(&test.message));
        let mut redaction = system.redaction.clone();
        redaction.except_name(&test.name);
        print_note(&printable(&redaction.text(&notice), "\n\t"));
    }
}

const NOTICES_MAX: usize = 5;
