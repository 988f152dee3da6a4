//! Background work for agents: long computations, operating system commands and outgoing HTTP requests.
//!
//! Each agent has one worker, which runs its computations sequentially. Commands and HTTP requests run
//! concurrently. All durations are random.

use std::collections::VecDeque;

use ovid_agent::compute::compute;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{CommandExit, CommandResult, Done, Fetch, HostCommand, HttpResponse, Input, Peer, Work};
use ovid_trace::What;

use super::{Agent, Event, World, mark};
use crate::host_work::HostWork;

/// The background work of all agents.
#[derive(Debug)]
pub(super) struct Workers {
    /// The random number generator for durations.
    rng: Rng,
    of: SortedMap<Peer, Worker>,
    host_work: HostWork<Peer>,
    /// The commands and HTTP requests in progress, each with its token and result.
    running: SortedMap<(Peer, u64), (u64, Done)>,
    started: u64,
}

#[derive(Debug)]
struct Worker {
    works: VecDeque<(u64, Work)>,
    /// When the worker will have finished all queued computations.
    free_at: Time,
}

impl Workers {
    pub(super) fn new(rng: Rng) -> Self {
        let (host_work, running) = (HostWork::default(), SortedMap::new());
        Self { rng, of: SortedMap::new(), host_work, running, started: 0 }
    }
}

impl<A: Agent> World<A> {
    /// Stubs the commands that agents run ([`Work::Run`]). `run` receives the agent and its command, and
    /// returns the result. By default, every command exits with status 0 and no output.
    ///
    /// A command's duration is drawn from `Settings::computing`, but a command that times out takes its full
    /// time limit.
    pub fn run_commands_by(
        &mut self,
        run: impl FnMut(Peer, &HostCommand) -> CommandResult + Send + Sync + 'static,
    ) {
        self.workers.host_work.run_by(run);
    }

    /// Stubs the HTTP servers that agents call ([`Work::Fetch`]). `answer` receives the agent and its
    /// request, and returns a response or an error message. By default, every connection is refused.
    pub fn answer_fetches_by(
        &mut self,
        answer: impl FnMut(Peer, &Fetch) -> Result<HttpResponse, String> + Send + Sync + 'static,
    ) {
        self.workers.host_work.answer_by(answer);
    }

    /// Applies [`Output::Compute`](ovid_agent::Output::Compute).
    pub(super) fn start_work(&mut self, peer: Peer, token: u64, work: Work) {
        self.digest(mark::COMPUTE, peer, token);
        let incarnation = self.node(peer).incarnation;
        let takes = self.settings.computing.draw(&mut self.workers.rng);
        if let Some(done) = self.workers.host_work.result(peer, &work) {
            let killed_after = match (&work, &done) {
                (Work::Run(command), Done::Ran(result)) if result.exit == CommandExit::TimedOut => {
                    command.time_max
                }
                _ => None,
            };
            self.workers.started += 1;
            let number = self.workers.started;
            self.workers.running.insert((peer, number), (token, done));
            return self.push(self.now + killed_after.unwrap_or(takes), Event::Ran { peer, number });
        }
        let idle = Worker { works: VecDeque::new(), free_at: self.now };
        let worker = self.workers.of.entry(peer).or_insert(idle);
        worker.works.push_back((token, work));
        worker.free_at = worker.free_at.max(self.now) + takes;
        let at = worker.free_at;
        self.push(at, Event::Computed { peer, incarnation });
    }

    pub(super) fn computed(&mut self, peer: Peer, incarnation: u32) {
        let event = Event::Computed { peer, incarnation };
        if self.node(peer).incarnation != incarnation || self.hold(peer, event) {
            return;
        }
        let Some((token, work)) = self.workers.of.get_mut(&peer).and_then(|worker| worker.works.pop_front())
        else {
            return;
        };
        let done = compute(&work);
        self.digest(mark::COMPUTED, peer, token);
        if let Done::Hash(text) | Done::Failed(text) = &done {
            self.digest.bytes(text.as_bytes());
        }
        self.trace_event(peer, |_| What::Note { text: format!("work {token} is done") });
        self.apply_input(peer, Input::Computed { token, done });
    }

    pub(super) fn ran(&mut self, peer: Peer, number: u64) {
        let is_held = self.hold(peer, Event::Ran { peer, number });
        if is_held {
            return;
        }
        // The entry is gone if the agent has crashed in the meantime.
        let Some((token, done)) = self.workers.running.remove(&(peer, number)) else { return };
        self.digest(mark::COMPUTED, peer, token);
        let text = match &done {
            Done::Ran(result) => {
                self.digest.bytes(&result.output);
                format!("command {token}: {}", result.exit)
            }
            Done::Fetched(response) => {
                self.digest.bytes(&response.body);
                format!("request {token}: status {}", response.status)
            }
            Done::Failed(why) => {
                self.digest.bytes(why.as_bytes());
                format!("request {token}: {why}")
            }
            Done::Selected(_) => unreachable!("the simulated world has no database"),
            Done::Hash(_) | Done::Matches(_) => unreachable!("computations have a worker"),
        };
        self.trace_event(peer, |_| What::Note { text });
        self.apply_input(peer, Input::Computed { token, done });
    }

    /// Drops the computations, commands and requests of a crashed agent.
    pub(super) fn crash_worker(&mut self, peer: Peer) {
        self.workers.of.remove(&peer);
        self.workers.running.retain(|(of, _), _| *of != peer);
    }
}
