//! The course of a run of bare agents. Steps issue commands and begin faults, and checkers run after every
//! event. Then all faults end, and the service must make progress.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Peer};
use ovid_trace::Event;

use crate::{Delay, Faults, HttpReply, Outcome, Plan, Settings, Severity, UNDECIDED, Violation, World};

/// A rule that a service must keep. [`Checker::check`] runs after every event, so it should inspect only what
/// the event has touched, not the whole world.
pub trait Checker<A: Agent> {
    /// The name that violations report.
    fn name(&self) -> &'static str;

    /// Checks safety; an error describes the broken rule. [`World::happened`] holds what was touched since
    /// the last call.
    fn check(&mut self, _world: &World<A>) -> Result<(), String> {
        Ok(())
    }

    /// Checks liveness. Called repeatedly once all faults have ended, until it succeeds or
    /// [`Service::patience`] runs out. An error describes what is still missing.
    fn settled(&mut self, _world: &World<A>) -> Result<(), String> {
        Ok(())
    }

    /// What this checker could not judge within reasonable work, if anything. Called once, after a run
    /// without violations.
    fn undecided(&self) -> Option<String> {
        None
    }
}

/// A service in the simulated world: its agents, commands and checkers.
pub trait Service {
    /// The type of its agents.
    type Agent: Agent;

    /// Makes an agent, at the start of the run and after each crash. `seed` is for the agent's random choices
    /// until its next crash.
    fn make(&mut self, peer: Peer, seed: u64) -> Self::Agent;

    /// Sets the world up: adds the agents, their routes, links and logs.
    fn build(&mut self, world: &mut World<Self::Agent>, plan: &Plan);

    /// Acts as the users of the service for one step, usually by issuing a command. Random choices come from
    /// `rng`, which is new for each step.
    fn act(&mut self, world: &mut World<Self::Agent>, step: u64, rng: &mut Rng);

    /// The checkers of a run.
    fn checkers(&mut self) -> Vec<Box<dyn Checker<Self::Agent>>>;

    /// Reacts to what the client of an HTTP request has received, for example by another request. Called after the
    /// checkers have seen it.
    fn replied(&mut self, _world: &mut World<Self::Agent>, _reply: &HttpReply) {}

    /// A last action of the users, after all faults have ended.
    fn last_act(&mut self, _world: &mut World<Self::Agent>) {}

    /// The time between two steps.
    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 20)
    }

    /// How frequent and how long faults are.
    fn severity(&self, plan: &Plan) -> Severity {
        Severity::of(plan)
    }

    /// Whether the disk of this agent must stay intact now, because too few other disks are intact.
    fn spares(&self, _world: &World<Self::Agent>, _peer: Peer) -> bool {
        false
    }

    /// How much simulated time the service has to make progress after all faults have ended.
    fn patience(&self) -> Duration {
        Duration::from_secs(30)
    }

    /// The settings of the world. Override this if the defaults for a plan do not fit.
    fn settings(&self, plan: &Plan) -> Settings {
        Settings::of(plan)
    }
}

/// Runs a service according to a plan, and stores the events in `trace` if one is given.
pub fn run_service<S: Service>(service: &mut S, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
    let mut world = World::new(service.settings(plan));
    if trace.is_some() {
        world.start_trace();
    }
    // The world draws from `plan.seed`; this source must differ.
    let mut rng = Rng::new(plan.seed ^ COURSE);
    let (pace, acts, faults) = (rng.fork(), rng.fork(), rng.fork());
    let faults = Faults::new(plan, service.severity(plan), faults);
    service.build(&mut world, plan);
    let checkers = service.checkers();
    let mut course = Course { world, service, checkers, faults, pace, acts };
    let violation = course.run(plan).err().or_else(|| course.undecided(plan.steps));
    if let Some(trace) = trace {
        *trace = course.world.take_trace();
    }
    Outcome { figures: course.world.figures(), violation }
}

/// An arbitrary number that seeds are unlikely to be close to.
const COURSE: u64 = 0x6F76_6964_2E73_696D;

struct Course<'a, S: Service> {
    world: World<S::Agent>,
    service: &'a mut S,
    checkers: Vec<Box<dyn Checker<S::Agent>>>,
    faults: Faults,
    pace: Rng,
    acts: Rng,
}

impl<S: Service> Course<'_, S> {
    fn run(&mut self, plan: &Plan) -> Result<(), Violation> {
        let pace = self.service.pace();
        for step in 0..plan.steps {
            let until = self.world.now() + pace.draw(&mut self.pace);
            self.run_until(until, step)?;
            let service = &*self.service;
            self.faults.step(&mut self.world, |world, peer| service.spares(world, peer));
            self.check(step)?;
            let mut rng = self.acts.fork();
            self.service.act(&mut self.world, step, &mut rng);
            self.check(step)?;
        }
        let service = &mut *self.service;
        self.faults.heal(&mut self.world, |peer, seed| service.make(peer, seed));
        self.check(plan.steps)?;
        self.service.last_act(&mut self.world);
        self.check(plan.steps)?;
        self.settle(plan.steps)
    }

    /// Advances the simulated time, and ends the faults that are due on the way.
    fn run_until(&mut self, until: Time, step: u64) -> Result<(), Violation> {
        loop {
            let mend = self.faults.next_mend().filter(|&at| at <= until);
            let limit = mend.unwrap_or(until);
            while self.world.step(limit) {
                self.check(step)?;
            }
            self.world.run_until(limit);
            if mend.is_none() {
                return Ok(());
            }
            let service = &mut *self.service;
            self.faults.mend(&mut self.world, |peer, seed| service.make(peer, seed));
            self.check(step)?;
        }
    }

    /// Lets the checkers see what has happened, and then the users. What the users do is checked as well.
    fn check(&mut self, step: u64) -> Result<(), Violation> {
        loop {
            self.check_once(step)?;
            if self.world.happened().replies.is_empty() {
                self.world.forget_happened();
                return Ok(());
            }
            for reply in self.world.take_happened().replies {
                self.service.replied(&mut self.world, &reply);
            }
        }
    }

    fn check_once(&mut self, step: u64) -> Result<(), Violation> {
        if let Some(wrong) = self.world.wrong() {
            return Err(self.violation(wrong.law, step, wrong.what.clone()));
        }
        for place in 0..self.checkers.len() {
            let checker = &mut self.checkers[place];
            if let Err(what) = checker.check(&self.world) {
                let name = checker.name();
                return Err(self.violation(name, step, what));
            }
        }
        Ok(())
    }

    fn undecided(&self, step: u64) -> Option<Violation> {
        let mut checkers = self.checkers.iter();
        let (name, what) = checkers.find_map(|checker| Some((checker.name(), checker.undecided()?)))?;
        Some(self.violation(UNDECIDED, step, format!("{name}: {what}")))
    }

    fn violation(&self, checker: &'static str, step: u64, what: String) -> Violation {
        Violation { checker, step, at_ns: self.world.now().as_nanos(), what }
    }

    /// Waits until all checkers are satisfied. The intervals between two checks double, since a check may be
    /// expensive.
    fn settle(&mut self, step: u64) -> Result<(), Violation> {
        let (healed_at, patience) = (self.world.now(), self.service.patience());
        let mut wait = FIRST_SETTLED_CHECK;
        loop {
            // People who step through the run may have caused faults of their own.
            let edited_until = self.world.edited_until();
            let give_up = healed_at.max(edited_until) + patience;
            let unsettled = self.unsettled();
            if unsettled.is_none() && self.world.now() >= edited_until {
                return Ok(());
            }
            if let Some((checker, what)) = unsettled
                && self.world.now() >= give_up
            {
                let what = format!("{patience:?} after healing: {what}");
                return Err(self.violation(checker, step, what));
            }
            let until = give_up.min(self.world.now() + wait);
            self.run_until(until, step)?;
            wait = wait.saturating_mul(2).min(SETTLED_CHECK_INTERVAL_MAX);
        }
    }

    fn unsettled(&mut self) -> Option<(&'static str, String)> {
        let world = &self.world;
        self.checkers.iter_mut().find_map(|checker| {
            let name = checker.name();
            checker.settled(world).err().map(|what| (name, what))
        })
    }
}

const FIRST_SETTLED_CHECK: Duration = Duration::from_millis(20);
const SETTLED_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(2);
