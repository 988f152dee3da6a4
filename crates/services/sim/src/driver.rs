//! Drives a simulation run of agents in a `World`. Each step may issue commands and inject a fault, and the
//! safety checkers run after every event. After the last step all faults are healed, and the liveness
//! checkers must pass. With the fault `restarts`, its phases come between the healing and those checkers.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Peer};
use ovid_trace::Event;

use crate::restarts::{self, Action, Quorum, Restarts};
use crate::rollbacks::{self, Forks, Rollbacks};
use crate::{Delay, Faults, HttpReply, Outcome, Plan, Settings, Severity, UNDECIDED, Violation, World};

/// A safety or liveness property of a service. [`Checker::check`] runs after every event, so it should
/// inspect only the agents that the event affected, not the whole world.
pub trait Checker<A: Agent> {
    /// The checker's name, as reported in violations.
    fn name(&self) -> &'static str;

    /// Checks safety. An error describes the violation. [`World::happened`] lists the changes since the last
    /// call.
    fn check(&mut self, _world: &World<A>) -> Result<(), String> {
        Ok(())
    }

    /// Checks liveness. Called repeatedly after all faults have healed, until it succeeds or the timeout
    /// given by [`Service::patience`] expires. An error describes the condition that is not yet met.
    fn settled(&mut self, _world: &World<A>) -> Result<(), String> {
        Ok(())
    }

    /// Describes anything that the checker could not decide within its work limit. Called once, after a run
    /// without violations.
    fn undecided(&self) -> Option<String> {
        None
    }
}

/// A service under simulation: its agents, workload and checkers.
pub trait Service {
    /// The agent type.
    type Agent: Agent;

    /// Creates an agent, at the start of the run and after each crash. `seed` determines the agent's random
    /// choices until its next crash.
    fn make(&mut self, peer: Peer, seed: u64) -> Self::Agent;

    /// Sets up the world: adds the agents and their routes, links and logs.
    fn build(&mut self, world: &mut World<Self::Agent>, plan: &Plan);

    /// Runs one step of the workload, usually by issuing a command. Draw random choices from `rng`, which is
    /// a separate generator for each step.
    fn act(&mut self, world: &mut World<Self::Agent>, step: u64, rng: &mut Rng);

    /// Creates the checkers for a run.
    fn checkers(&mut self) -> Vec<Box<dyn Checker<Self::Agent>>>;

    /// Lets the workload react to an HTTP reply, for example by sending another request. Called after the
    /// checkers have seen the reply.
    fn replied(&mut self, _world: &mut World<Self::Agent>, _reply: &HttpReply) {}

    /// Runs the workload's final action, after all faults have healed.
    fn last_act(&mut self, _world: &mut World<Self::Agent>) {}

    /// The time between two steps.
    fn pace(&self) -> Delay {
        Delay::uniform_ms(0, 20)
    }

    /// The frequency and duration of faults.
    fn severity(&self, plan: &Plan) -> Severity {
        Severity::of(plan)
    }

    /// Whether the given agent's disk must be exempt from disk faults for now, because too few other disks
    /// are intact.
    fn spares(&self, _world: &World<Self::Agent>, _peer: Peer) -> bool {
        false
    }

    /// For [`run_service_with_rollbacks`]: the names of the running servers that know no log ID, and that the
    /// service reports to its operator as voters without data. The checker cannot assign them to a log.
    #[doc(hidden)]
    fn reported_empty_voters(&self, _world: &World<Self::Agent>) -> Vec<String> {
        Vec::new()
    }

    /// For the fault `restarts`: the servers that stop and start, and how many of them must run. Called at
    /// the end of each phase.
    #[doc(hidden)]
    fn quorums(&self, _world: &World<Self::Agent>) -> Vec<Quorum> {
        Vec::new()
    }

    /// Called when the servers of a phase have started. In phase 0 all servers run, and the workload must end
    /// the faults that it has injected itself.
    #[doc(hidden)]
    fn begin_phase(&mut self, _world: &mut World<Self::Agent>, _phase: u64) {}

    /// Checks that the running servers have made progress in this phase, and may send requests to find out.
    /// Called repeatedly, until it succeeds or [`Service::patience`] runs out.
    #[doc(hidden)]
    fn check_phase(&mut self, _world: &mut World<Self::Agent>) -> Result<(), String> {
        Ok(())
    }

    /// The liveness timeout: how much simulated time the service gets to make progress after all faults have
    /// healed.
    fn patience(&self) -> Duration {
        Duration::from_secs(30)
    }

    /// The settings of the world. Override this if the plan's defaults are unsuitable.
    fn settings(&self, plan: &Plan) -> Settings {
        Settings::of(plan)
    }
}

/// Runs a service according to a plan, and stores the events in `trace` if one is given.
pub fn run_service<S: Service>(service: &mut S, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
    drive(service, plan, trace, false)
}

/// Like [`run_service`], but the fault `damage` also replaces disks with older copies, without any limit. The
/// agents must pass on the `about` and the `log_status` of their replicated logs.
#[doc(hidden)]
pub fn run_service_with_rollbacks<S: Service>(
    service: &mut S,
    plan: &Plan,
    trace: Option<&mut Vec<Event>>,
) -> Outcome {
    drive(service, plan, trace, true)
}

fn drive<S: Service>(
    service: &mut S,
    plan: &Plan,
    trace: Option<&mut Vec<Event>>,
    rolls_back: bool,
) -> Outcome {
    let mut world = World::new(service.settings(plan));
    if trace.is_some() {
        world.start_trace();
    }
    // The world is seeded with `plan.seed`, so this generator needs a different seed.
    let mut rng = Rng::new(plan.seed ^ SEED_SALT);
    let (pace, acts, faults) = (rng.fork(), rng.fork(), rng.fork());
    let faults = Faults::new(plan, service.severity(plan), faults);
    service.build(&mut world, plan);
    let checkers = service.checkers();
    let rollbacks = Rollbacks::of(plan, rng.fork()).filter(|_| rolls_back);
    let mut driver = Driver {
        world,
        service,
        checkers,
        faults,
        rollbacks,
        forks: Forks::default(),
        is_healed: false,
        pace,
        acts,
    };
    let violation = driver.run(plan).err().or_else(|| driver.undecided(plan.steps));
    if let Some(trace) = trace {
        *trace = driver.world.take_trace();
    }
    Outcome { figures: driver.world.figures(), violation }
}

/// An arbitrary constant that makes this generator's seed differ from the world's seed.
const SEED_SALT: u64 = 0x6F76_6964_2E73_696D;

struct Driver<'a, S: Service> {
    world: World<S::Agent>,
    service: &'a mut S,
    checkers: Vec<Box<dyn Checker<S::Agent>>>,
    faults: Faults,
    rollbacks: Option<Rollbacks>,
    forks: Forks,
    is_healed: bool,
    pace: Rng,
    acts: Rng,
}

impl<S: Service> Driver<'_, S> {
    fn run(&mut self, plan: &Plan) -> Result<(), Violation> {
        let pace = self.service.pace();
        for step in 0..plan.steps {
            let until = self.world.now() + pace.draw(&mut self.pace);
            self.run_until(until, step)?;
            let service = &*self.service;
            self.faults.step(&mut self.world, |world, peer| service.spares(world, peer));
            self.check(step)?;
            if let Some(rollbacks) = &mut self.rollbacks {
                let make = |peer, seed| self.service.make(peer, seed);
                self.forks.has_rolled_back |= rollbacks.step(&mut self.world, make);
                self.check(step)?;
            }
            let mut rng = self.acts.fork();
            self.service.act(&mut self.world, step, &mut rng);
            self.check(step)?;
        }
        self.is_healed = true;
        self.rollbacks.iter_mut().for_each(|rollbacks| rollbacks.heal(&mut self.world));
        let service = &mut *self.service;
        self.faults.heal(&mut self.world, |peer, seed| service.make(peer, seed));
        self.check(plan.steps)?;
        // A log promises no progress after a rollback.
        if let Some(restarts) = Restarts::of(plan).filter(|_| !self.forks.has_rolled_back) {
            self.run_phases(restarts, plan.steps)?;
        }
        self.service.last_act(&mut self.world);
        self.check(plan.steps)?;
        self.settle(plan.steps, Self::unsettled)?;
        if !self.is_excused() {
            return Ok(());
        }
        self.run_until(self.world.now() + ELECTIONS_AFTER_ROLLBACK, plan.steps)?;
        self.settle(plan.steps, |it| {
            let empty = it.service.reported_empty_voters(&it.world);
            it.forks.settled(&it.world, &empty).err().map(|what| (rollbacks::NAME, what))
        })
    }

    /// Runs the phases of the fault `restarts`, and then starts all servers again.
    fn run_phases(&mut self, mut restarts: Restarts, step: u64) -> Result<(), Violation> {
        self.await_progress(0, step)?;
        let running: Vec<Peer> = self.world.peers().filter(|peer| self.world.is_alive(*peer)).collect();
        for phase in 1..=restarts.phases {
            for action in restarts.next(&self.service.quorums(&self.world)) {
                self.apply(action, step)?;
            }
            self.await_progress(phase, step)?;
        }
        running.into_iter().try_for_each(|peer| self.apply(Action::Start(peer), step))?;
        // The final requests must succeed at their first attempt, so they must not meet a cold start.
        self.await_progress(restarts.phases + 1, step)
    }

    fn apply(&mut self, action: Action, step: u64) -> Result<(), Violation> {
        match action {
            Action::Crash(peer) => self.world.crash(peer),
            Action::Stop(peer) => self.world.stop(peer),
            Action::Start(peer) if self.world.is_alive(peer) => {}
            Action::Start(peer) => {
                let agent = self.service.make(peer, self.world.seed_for(peer));
                self.world.restart(peer, agent);
            }
            Action::Wait(time) => self.run_until(self.world.now() + time, step)?,
        }
        self.check(step)
    }

    fn await_progress(&mut self, phase: u64, step: u64) -> Result<(), Violation> {
        let (began_at, timeout) = (self.world.now(), self.service.patience());
        self.service.begin_phase(&mut self.world, phase);
        self.check(step)?;
        loop {
            let progress = self.service.check_phase(&mut self.world);
            self.check(step)?;
            let progress = progress.and_then(|()| if phase == 0 { self.check_repaired() } else { Ok(()) });
            let Err(what) = progress else { return Ok(()) };
            if self.world.now() >= began_at.max(self.world.edited_until()) + timeout {
                let down = self.world.peers().filter(|peer| !self.world.is_alive(*peer));
                let down: Vec<u32> = down.map(|peer| peer.0).collect();
                let what = format!("{timeout:?} into phase {phase}, in which {down:?} are down: {what}");
                return Err(self.violation(restarts::NAME, step, what));
            }
            self.run_until(self.world.now() + PHASE_CHECK_INTERVAL, step)?;
        }
    }

    /// A member whose disk was damaged counts for no majority until it has been repaired.
    fn check_repaired(&self) -> Result<(), String> {
        let quorums = self.service.quorums(&self.world);
        let is_damaged =
            |peer: &&Peer| self.world.durable(**peer).is_some() && !self.world.is_sound_member(**peer);
        let damaged = quorums.iter().flat_map(Quorum::essential).find(is_damaged);
        damaged.map_or(Ok(()), |peer| Err(format!("server {peer} does not take part in its log")))
    }

    /// Whether rollbacks have done more harm than the scenario's checkers allow for.
    fn is_excused(&self) -> bool {
        let empty = || self.service.reported_empty_voters(&self.world);
        self.forks.has_lost() || self.is_healed && self.forks.explains_outage(&self.world, &empty())
    }

    /// Advances simulated time, healing each fault when its duration ends.
    fn run_until(&mut self, until: Time, step: u64) -> Result<(), Violation> {
        loop {
            let repair = self.faults.next_mend().filter(|&at| at <= until);
            let limit = repair.unwrap_or(until);
            while self.world.step(limit) {
                self.check(step)?;
            }
            self.world.run_until(limit);
            if repair.is_none() {
                return Ok(());
            }
            let service = &mut *self.service;
            self.faults.mend(&mut self.world, |peer, seed| service.make(peer, seed));
            self.check(step)?;
        }
    }

    /// Runs the checkers, then lets the workload react to HTTP replies. Repeats until no new replies appear,
    /// so that the effects of the reactions are checked too.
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
        if self.rollbacks.is_some() {
            self.forks.check(&self.world).map_err(|what| self.violation(rollbacks::NAME, step, what))?;
        }
        for position in 0..self.checkers.len() {
            // The checkers keep running after a loss, because some of them drive the workload.
            if let Err(what) = self.checkers[position].check(&self.world)
                && !self.is_excused()
            {
                return Err(self.violation(self.checkers[position].name(), step, what));
            }
        }
        Ok(())
    }

    fn undecided(&self, step: u64) -> Option<Violation> {
        let mut checkers = self.checkers.iter().filter(|_| !self.forks.has_lost());
        let (name, what) = checkers.find_map(|checker| Some((checker.name(), checker.undecided()?)))?;
        Some(self.violation(UNDECIDED, step, format!("{name}: {what}")))
    }

    fn violation(&self, checker: &'static str, step: u64, what: String) -> Violation {
        Violation { checker, step, at_ns: self.world.now().as_nanos(), what }
    }

    /// Runs until all liveness checkers pass. Checks may be expensive, so the interval between them doubles
    /// each time, up to a limit.
    fn settle(
        &mut self,
        step: u64,
        unsettled: fn(&mut Self) -> Option<(&'static str, String)>,
    ) -> Result<(), Violation> {
        let (healed_at, timeout) = (self.world.now(), self.service.patience());
        let mut wait = FIRST_SETTLED_CHECK;
        loop {
            // A user who steps through the run can edit it by dropping or delaying messages. Edits count as
            // faults, so the timeout starts only after the last one.
            let edited_until = self.world.edited_until();
            let give_up = healed_at.max(edited_until) + timeout;
            let unsettled = unsettled(self);
            if unsettled.is_none() && self.world.now() >= edited_until {
                return Ok(());
            }
            if let Some((checker, what)) = unsettled
                && self.world.now() >= give_up
            {
                let what = format!("{timeout:?} after healing: {what}");
                return Err(self.violation(checker, step, what));
            }
            let until = give_up.min(self.world.now() + wait);
            self.run_until(until, step)?;
            wait = wait.saturating_mul(2).min(SETTLED_CHECK_INTERVAL_MAX);
        }
    }

    fn unsettled(&mut self) -> Option<(&'static str, String)> {
        if self.is_excused() {
            return None;
        }
        let world = &self.world;
        self.checkers.iter_mut().find_map(|checker| {
            let name = checker.name();
            checker.settled(world).err().map(|what| (name, what))
        })
    }
}

/// The sides of a fork need time to meet and to elect a leader. Until then, any outcome would be provisional.
const ELECTIONS_AFTER_ROLLBACK: Duration = Duration::from_secs(3);
const FIRST_SETTLED_CHECK: Duration = Duration::from_millis(20);
const SETTLED_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(2);
const PHASE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
