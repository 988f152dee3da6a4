//! Embeds one agent in another program. The agent runs on its own thread, with real sockets and a real clock.
//!
//! The program interacts with the agent by passing it closures ([`Embedded::call`]), so no protocol is
//! needed.

use std::fmt;
use std::thread::{self, JoinHandle};

use anyhow::Context;
use crossbeam_channel::{Receiver, Sender, bounded};
use ovid_agent::time::Time;
use ovid_agent::{Agent, ErasedAgent, Input, Outbox, Output};
use thiserror::Error;

use crate::reactor::{Handle, Reactor};
use crate::server::Server;

/// A running agent.
pub struct Embedded<A: Agent> {
    calls: Sender<Call<A>>,
    handle: Handle,
    thread: Option<JoinHandle<()>>,
}

/// A closure to run on the agent's thread. It receives the current time.
type Call<A> = Box<dyn FnOnce(&mut A, Time) + Send>;

/// The agent has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the agent has stopped")]
pub struct Ended;

/// The capacity of the call queue. Further callers block until there is room.
const CALLS_MAX: usize = 1024;
/// The agent's connection limit.
const CONNECTIONS_MAX: usize = 10_000;

impl<A: Agent> fmt::Debug for Embedded<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Embedded").finish_non_exhaustive()
    }
}

impl<A: Agent + Send + 'static> Embedded<A>
where
    A::Msg: Send,
{
    /// Starts `agent` on a new thread. `on_line` receives each line that the agent prints ([`Output::Say`]),
    /// and must not block.
    pub fn start(agent: A, on_line: impl FnMut(&[u8]) + Send + 'static) -> anyhow::Result<Self> {
        let mut reactor = Reactor::embedded()?;
        let handle = reactor.handle()?;
        let (calls, waiting) = bounded(CALLS_MAX);
        let agent = <dyn ErasedAgent>::of(Called { agent, calls: waiting, on_line });
        let run = move || {
            let mut server = Server::of_agent(agent, CONNECTIONS_MAX, reactor.now());
            if let Err(error) = reactor.run(&mut server) {
                log::error!("embed: the agent has stopped why=\"{error:#}\"");
            }
        };
        let thread = thread::Builder::new()
            .name("ovid".into())
            .spawn(run)
            .context("cannot start the agent's thread")?;
        Ok(Self { calls, handle, thread: Some(thread) })
    }

    /// Runs `act` on the agent between two of its inputs, and returns the result. The agent then receives a
    /// timeout input, so that it can send any resulting messages.
    ///
    /// This method waits for the agent's thread, so it must not be called from that thread.
    pub fn call<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut A, Time) -> T + Send + 'static,
    ) -> Result<T, Ended> {
        let (result, answer) = bounded(1);
        let call = Box::new(move |agent: &mut A, now: Time| drop(result.send(act(agent, now))));
        self.calls.send(call).map_err(|_| Ended)?;
        self.handle.wake();
        answer.recv().map_err(|_| Ended)
    }
}

impl<A: Agent> Drop for Embedded<A> {
    /// Stops the agent. Pending output is flushed as far as the connections accept it without blocking.
    fn drop(&mut self) {
        self.handle.end();
        if let Some(thread) = self.thread.take() {
            // If the agent panicked, its thread has already reported that.
            let _ = thread.join();
        }
    }
}

/// Wraps an agent to run the embedding program's calls on it.
struct Called<A: Agent, F> {
    agent: A,
    calls: Receiver<Call<A>>,
    on_line: F,
}

impl<A: Agent, F: FnMut(&[u8])> Agent for Called<A, F> {
    type Msg = A::Msg;

    fn handle(&mut self, now: Time, input: Input<'_, A::Msg>, out: &mut Outbox<A::Msg>) {
        // Run only the calls queued so far, so that the network is not starved. Later calls wake the event
        // loop again.
        for call in self.calls.try_iter().take(self.calls.len()) {
            call(&mut self.agent, now);
        }
        let mut outputs = Outbox::new(out.tracing());
        self.agent.handle(now, input, &mut outputs);
        for output in outputs.drain() {
            match output {
                Output::Say { line } => (self.on_line)(&line),
                output => out.push(output),
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.agent.deadline()
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        self.agent.set_disk_space(space);
    }

    fn halted(&self) -> Option<&str> {
        self.agent.halted()
    }
}
