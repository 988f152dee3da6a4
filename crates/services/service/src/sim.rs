//! Deterministic simulation of a service. The state machine serves as its own specification (see `model`), so
//! the service's author only has to supply a generator of commands.

mod clients;
mod cluster;
mod counterexample;
mod layout;
mod model;
mod node;
mod observer;
#[cfg(test)]
mod tests;
mod upgrade;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::{HttpRequest, Registry};
use ovid_sim::{
    Carrier, FailureModel, Fault, Figures, Outcome, Plan, Scenario, Violation, replay_command, run_safely,
    run_service, shrink, validate,
};
use ovid_trace::Event;

use self::cluster::Cluster;
use self::layout::Layout;
use self::upgrade::Previous;
use crate::{Replica, StateMachine, watchdog};

/// The simulation test of a service.
///
/// It runs the service's configuration with crashes, partitions, lost disks, clock jumps and resharding. It
/// checks that the service is linearizable and deterministic, that its state survives serialization, that
/// every request is eventually answered, and that your invariants hold.
pub struct Simulation<S: StateMachine> {
    name: &'static str,
    configuration: String,
    workload: Workload<S>,
    previous: Option<Previous>,
    /// Set once the commands of some run have been replayed after a real delay and have given the same
    /// results. This is the check that `apply` does not read the system clock.
    ignores_clock: AtomicBool,
}

/// The generators and invariants that the service's author has supplied.
struct Workload<S: StateMachine> {
    commands: Generator<S::Command>,
    queries: Option<Generator<S::Query>>,
    invariants: Vec<(&'static str, Invariant<S>)>,
    /// Lets this crate's tests break the clients, to show that the checker notices.
    tamper: fn(HttpRequest) -> HttpRequest,
}

impl<S: StateMachine> Clone for Workload<S> {
    fn clone(&self) -> Self {
        let (commands, queries) = (Arc::clone(&self.commands), self.queries.clone());
        Self { commands, queries, invariants: self.invariants.clone(), tamper: self.tamper }
    }
}

type Generator<T> = Arc<dyn Fn(&mut Rng) -> T + Send + Sync>;
type Invariant<S> = Arc<dyn Fn(&Step<'_, S>) -> bool + Send + Sync>;

/// One call of [`StateMachine::apply`], as an invariant sees it.
#[non_exhaustive]
pub struct Step<'a, S: StateMachine> {
    /// The state before the command.
    pub before: &'a S,
    /// The command, from a client or from [`Context::schedule`](crate::Context::schedule).
    pub command: &'a S::Command,
    /// The state after the command.
    pub after: &'a S,
    /// The reply.
    pub reply: &'a S::Reply,
    /// The agreed time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

impl<S: StateMachine> Simulation<S> {
    /// Creates the test of the agent type `name`. `configuration` is the text of a JSON or TOML file with a
    /// service of that type. `commands` generates a random command; use few keys, so that commands conflict.
    pub fn new(
        name: &'static str,
        configuration: &str,
        commands: impl Fn(&mut Rng) -> S::Command + Send + Sync + 'static,
    ) -> Self {
        Self {
            name,
            configuration: configuration.to_owned(),
            workload: Workload {
                commands: Arc::new(commands),
                queries: None,
                invariants: Vec::new(),
                tamper: |request| request,
            },
            previous: None,
            ignores_clock: AtomicBool::new(false),
        }
    }

    /// Sets the generator of queries. Without one, queries are tested only if their type is `()`.
    #[must_use]
    pub fn queries(mut self, queries: impl Fn(&mut Rng) -> S::Query + Send + Sync + 'static) -> Self {
        self.workload.queries = Some(Arc::new(queries));
        self
    }

    /// Adds a property that must hold for every command.
    #[must_use]
    pub fn invariant(
        mut self,
        name: &'static str,
        holds: impl Fn(&Step<'_, S>) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.workload.invariants.push((name, Arc::new(holds)));
        self
    }

    /// Makes the runs with an odd seed start with `Old`, the previous version of the state machine, and
    /// upgrade one replica after another. They check that both versions compute the same results, that
    /// [`migrate`](StateMachine::migrate) yields the state that the new version computes, and that
    /// [`version_of`](StateMachine::version_of) keeps new commands from old replicas.
    ///
    /// # Panics
    /// Panics unless `Old` has a lower `VERSION`.
    #[must_use]
    pub fn upgrade_from<Old: StateMachine>(mut self) -> Self {
        assert!(Old::VERSION < S::VERSION, "increase `VERSION` to {} in the new version", Old::VERSION + 1);
        self.previous = Some(cluster::replica::<Old>);
        self
    }

    /// The version with which the replicas of a run start, if the run is an upgrade.
    fn previous_in(&self, plan: &Plan) -> Option<Previous> {
        self.previous.filter(|_| plan.seed % 2 == 1)
    }

    /// Runs the seeds from 1 to `runs`, in a `#[test]`.
    ///
    /// # Panics
    /// Panics at the first violation. The message includes the command line that replays the shrunk run.
    pub fn test(&self, runs: u64) {
        for seed in 1..=runs {
            let plan = Plan { seed, ..self.default_plan() };
            let Some(violation) = run_safely(self, &plan, None).violation else { continue };
            let is_valid = |plan: &Plan| validate(self, plan).is_ok();
            let shrunk = shrink(&plan, &violation, is_valid, |plan| run_safely(self, plan, None).violation);
            let Violation { checker, what, .. } = &shrunk.violation;
            panic!("{checker}: {what}\nreplay: {}", replay_command("cargo run --", self, &shrunk.plan));
        }
    }

    /// A registry with just this service.
    #[doc(hidden)]
    pub fn registry(&self) -> Registry {
        Registry::empty().with::<Replica<S>>(self.name)
    }
}

impl<S: StateMachine> Scenario for Simulation<S> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn about(&self) -> &'static str {
        "the service in its configuration, with random commands"
    }

    fn default_plan(&self) -> Plan {
        let (carrier, failure_model) = (Carrier::Stream, FailureModel::Rst);
        let (servers, faults) = (self.servers_max(), self.faults(carrier));
        Plan { servers, seed: 1, faults, steps: 200, carrier, failure_model, wire: false }
    }

    fn carriers(&self) -> &'static [Carrier] {
        &[Carrier::Stream]
    }

    fn faults(&self, carrier: Carrier) -> BTreeSet<Fault> {
        carrier.faults().into_iter().chain([Fault::Damage, Fault::DiskError]).collect()
    }

    fn servers_max(&self) -> u32 {
        Layout::boxes(self)
    }

    fn supports_restarts(&self) -> bool {
        true
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        let (seed, replay) = (plan.seed, replay_command("cargo run --", self, plan));
        // A thread cannot be stopped, so the process has to end. `eprintln` would be captured in a test.
        let on_hang = move |command: &str| {
            let what = format!("`apply` has not returned after {APPLY_TIME_MAX:?} for the command {command}");
            let _ = writeln!(std::io::stderr(), "seed {seed} failed: {what}\nreplay: {replay}");
            std::process::exit(1);
        };
        watchdog::watch(APPLY_TIME_MAX, on_hang, || self.run_unwatched(plan, trace))
    }
}

/// The limit for one call of `apply`, in real time.
const APPLY_TIME_MAX: Duration = Duration::from_secs(10);

impl<S: StateMachine> Simulation<S> {
    #[expect(
        clippy::disallowed_methods,
        reason = "only real time can reveal that `apply` reads a real clock"
    )]
    fn run_unwatched(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        let violation = |checker, what| Some(Violation { checker, step: plan.steps, at_ns: 0, what });
        let mut cluster = match Layout::new(self, plan) {
            Ok(layout) => Cluster::new(self, layout, plan),
            Err(what) => {
                return Outcome { figures: Figures::default(), violation: violation("configuration", what) };
            }
        };
        let mut outcome = run_service(&mut cluster, plan, trace);
        if let Some(violation) = &mut outcome.violation {
            violation.what.extend(cluster.counterexample(violation.checker));
        }
        // Check that `apply` does not read the system clock. Simulated replicas all apply a command within
        // microseconds of real time, so they would still agree if they read the clock in whole seconds. So
        // wait a second, and apply the commands again.
        if outcome.violation.is_none() && cluster.has_history() && !self.ignores_clock.load(Ordering::Relaxed)
        {
            std::thread::sleep(Duration::from_secs(1));
            match cluster.apply_again() {
                Ok(()) => self.ignores_clock.store(true, Ordering::Relaxed),
                Err((checker, what)) => outcome.violation = violation(checker, what),
            }
        }
        outcome
    }
}
