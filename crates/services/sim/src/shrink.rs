//! Shrinks a failing plan (the parameters of a simulated run) to make it easier to debug: first fewer steps,
//! then fewer kinds of faults, then fewer servers.

use std::collections::BTreeSet;

use crate::{Plan, Violation};

/// The result of shrinking.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shrunk {
    /// The smallest failing plan that was found.
    pub plan: Plan,
    /// The violation that this plan produces.
    pub violation: Violation,
    /// The number of runs that the search took.
    pub runs: u32,
}

/// The maximum number of runs per search. Runs get shorter as the plan shrinks, but the first ones can be
/// long.
const RUNS_MAX: u32 = 300;

/// Shrinks `plan`, which ended in `violation`. Each smaller plan that passes `valid` is executed with `run`,
/// and is kept only if the same checker fails.
pub fn shrink(
    plan: &Plan,
    violation: &Violation,
    valid: impl Fn(&Plan) -> bool,
    run: impl FnMut(&Plan) -> Option<Violation>,
) -> Shrunk {
    let best = Shrunk { plan: plan.clone(), violation: violation.clone(), runs: 0 };
    let mut search = Search { best, valid, run };
    search.fewer_steps();
    loop {
        let before = search.best.plan.clone();
        search.fewer_faults();
        search.fewer_servers();
        if search.best.plan == before {
            return search.best;
        }
        search.fewer_steps();
    }
}

struct Search<V, R> {
    best: Shrunk,
    valid: V,
    run: R,
}

impl<V: Fn(&Plan) -> bool, R: FnMut(&Plan) -> Option<Violation>> Search<V, R> {
    /// Runs `plan` and keeps it if the same checker fails. Returns whether it was kept.
    fn fails(&mut self, plan: Plan) -> bool {
        if self.best.runs >= RUNS_MAX || !(self.valid)(&plan) {
            return false;
        }
        self.best.runs += 1;
        match (self.run)(&plan) {
            Some(violation) if violation.checker == self.best.violation.checker => {
                self.best.plan = plan;
                self.best.violation = violation;
                true
            }
            _ => false,
        }
    }

    /// Reduces the number of steps. First drops the steps after the violation, which cannot affect it because
    /// a shorter plan runs a prefix of the longer one. Then bisects. If failure is not monotonic in the
    /// number of steps, the result is a local minimum: the run with one step fewer passes, but an even
    /// shorter run might fail.
    fn fewer_steps(&mut self) {
        let steps = |best: &Shrunk| best.plan.steps.min(best.violation.step.saturating_add(1));
        let first = steps(&self.best);
        if first < self.best.plan.steps {
            self.fails(Plan { steps: first, ..self.best.plan.clone() });
        }
        let mut holds_below = 0;
        while holds_below < self.best.plan.steps {
            let middle = holds_below + (self.best.plan.steps - holds_below) / 2;
            if !self.fails(Plan { steps: middle, ..self.best.plan.clone() }) {
                holds_below = middle + 1;
            }
        }
    }

    fn fewer_faults(&mut self) {
        for fault in self.best.plan.faults.clone() {
            let faults: BTreeSet<_> =
                self.best.plan.faults.iter().copied().filter(|&other| other != fault).collect();
            self.fails(Plan { faults, ..self.best.plan.clone() });
        }
    }

    fn fewer_servers(&mut self) {
        loop {
            let servers = self.best.plan.servers;
            let fewer = [1, servers / 4, servers / 2, servers - servers / 4, servers.saturating_sub(1)];
            let fewer: BTreeSet<u32> =
                fewer.into_iter().filter(|&fewer| fewer > 0 && fewer < servers).collect();
            if !fewer.into_iter().any(|servers| self.fails(Plan { servers, ..self.best.plan.clone() })) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Carrier, FailureModel, Fault};

    fn plan(servers: u32, steps: u64, faults: &[Fault]) -> Plan {
        Plan {
            servers,
            seed: 9,
            faults: faults.iter().copied().collect(),
            steps,
            carrier: Carrier::Stream,
            failure_model: FailureModel::Rst,
            wire: false,
        }
    }

    fn violation(checker: &'static str, step: u64) -> Violation {
        Violation { checker, step, at_ns: step * 10, what: String::new() }
    }

    /// Fails at step 37 if the plan has pauses and at least three servers.
    fn known(plan: &Plan) -> Option<Violation> {
        let fails = plan.steps > 37 && plan.servers >= 3 && plan.faults.contains(&Fault::Pause);
        fails.then(|| violation("known", 37))
    }

    #[test]
    fn a_failure_at_a_known_step_shrinks_to_the_minimal_plan() {
        let plan = plan(100, 100_000, &Fault::ALL);
        let shrunk = shrink(&plan, &known(&plan).expect("fails"), |_| true, known);
        assert_eq!(shrunk.plan, Plan { servers: 3, steps: 38, faults: [Fault::Pause].into(), ..plan });
        assert_eq!(shrunk.violation, violation("known", 37));
        assert!(shrunk.runs < 60, "{}", shrunk.runs);
    }

    #[test]
    fn a_failure_after_healing_shrinks_to_the_step_that_causes_it() {
        // The violation appears only after the last step.
        let run = |plan: &Plan| (plan.steps >= 12_345).then(|| violation("late", plan.steps));
        let plan = plan(1, 1_000_000, &[]);
        let shrunk = shrink(&plan, &run(&plan).expect("fails"), |_| true, run);
        assert_eq!((shrunk.plan.steps, shrunk.violation.step), (12_345, 12_345));
    }

    #[test]
    fn shrinking_does_not_switch_to_a_different_failure() {
        let run = |plan: &Plan| {
            Some(if plan.steps < 50 { violation("other", 1) } else { violation("first", plan.steps) })
        };
        let plan = plan(1, 80, &[]);
        let shrunk = shrink(&plan, &run(&plan).expect("fails"), |_| true, run);
        assert_eq!((shrunk.plan.steps, shrunk.violation.checker), (50, "first"));
    }

    #[test]
    fn invalid_plans_are_not_run() {
        let plan = plan(64, 10, &[Fault::Crash, Fault::Torn]);
        let valid = |plan: &Plan| {
            plan.servers >= 5 && (plan.faults.contains(&Fault::Crash) || plan.faults.is_empty())
        };
        let run = |plan: &Plan| {
            assert!(valid(plan));
            plan.faults.contains(&Fault::Torn).then(|| violation("any", 0))
        };
        let shrunk = shrink(&plan, &violation("any", 0), valid, run);
        assert_eq!(shrunk.plan, Plan { servers: 5, steps: 0, ..plan });
    }

    #[test]
    fn the_search_terminates() {
        let plan = plan(u32::MAX, u64::MAX / 1_000, &Fault::ALL);
        // Failures are not monotonic here, so bisection does not help.
        let mut calls = 0u32;
        let run = |plan: &Plan| {
            calls += 1;
            calls.is_multiple_of(3).then(|| violation("odd", plan.steps))
        };
        assert!(shrink(&plan, &violation("odd", 5), |_| true, run).runs <= RUNS_MAX);
    }
}
