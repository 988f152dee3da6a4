//! Debuggers that run inside the program: pdb, debugpy and the JVM's agent.
//!
//! Such an agent makes system calls whenever a person does something. Calls normally take virtual time and
//! draw from the seed, so each keystroke would give another run. The host therefore has a [`steady`] schedule
//! while pdb prompts, and for as long as another agent is loaded. [`arguments`] loads an agent into a new
//! process, and [`python`] answers the module that adapts pdb and debugpy.
//!
//! **Invariant.** Without a [`Terminal`] or a [`Client`] from the caller, a program can only cause a notice.

mod arguments;
mod python;
mod steady;

use std::rc::Rc;

use ovid_sorted::SortedMap;

use self::python::Import;
pub(super) use self::python::is_request;
use self::steady::Steady;
use super::Stepper;
use crate::agents::{Agent, Client, Loaded, Terminal};
use crate::{Error, Step};

#[derive(Clone, Default)]
pub(super) struct Agents {
    terminal: Option<Rc<dyn Terminal>>,
    client: Option<Rc<dyn Client>>,
    /// Those that a new process may get.
    wanted: Vec<Agent>,
    owner: Option<Owner>,
    loads: u64,
    /// By thread id.
    imports: SortedMap<i32, Import>,
    steady: Option<Steady>,
    /// Whether the step is for the agent alone.
    pub(super) is_serving: bool,
}

/// The one process that has an agent.
#[derive(Clone)]
struct Owner {
    process: i32,
    loaded: Loaded,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The process has the arguments for it. pdb needs no more.
    Requested,
    Starting,
    Serving,
}

/// For whom a thread works.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    Program,
    /// A thread of the program that runs the debugger's code, with its counts of calls from before.
    Stopped { polls: u64, file_calls: u64 },
    /// A thread of the agent or of the runtime. Its clocks keep running while the program is suspended.
    Helper,
}

impl Agents {
    /// No person is connected to a copy.
    pub(super) fn duplicate(&self) -> Self {
        Self { terminal: None, client: None, ..self.clone() }
    }

    pub(super) fn is_steady(&self) -> bool {
        self.steady.is_some()
    }

    /// Whether there is an agent with threads and a port.
    pub(super) fn is_loaded(&self) -> bool {
        self.owner.as_ref().is_some_and(|owner| owner.stage >= Stage::Starting)
    }
}

impl Stepper {
    /// Lets pdb prompt. That alone does not change the run.
    pub fn set_terminal(&mut self, terminal: Rc<dyn Terminal>) {
        self.agents.terminal = Some(terminal);
    }

    /// Connects the program's agents, which need a network. A copy of the program needs its own client.
    pub fn set_client(&mut self, client: Rc<dyn Client>) {
        self.agents.client = Some(client);
    }

    /// Call this before the first step. One process at a time gets that of the agents which suits it.
    pub fn load_agent(&mut self, agents: &[Agent]) {
        self.agents.wanted = agents.to_vec();
        self.offer_agent();
    }

    /// A step in which no time passes, and which ends as soon as the client lets the program run.
    pub fn serve_client(&mut self) -> Result<Step, Error> {
        assert!(self.has_agent(), "only an agent can serve a client");
        self.agents.is_serving = true;
        let step = self.step(0);
        self.agents.is_serving = false;
        step
    }

    /// Whether a process has debugpy or the JVM's agent.
    pub fn has_agent(&self) -> bool {
        self.agents.is_loaded()
    }

    /// The role of a thread that the running one creates.
    pub(super) fn role_of_new_thread(&self) -> Role {
        if self.agents.is_loaded() && self.task().role != Role::Program {
            Role::Helper
        } else {
            Role::Program
        }
    }

    /// Call this when the running thread has named itself.
    pub(super) fn recognize_helper(&mut self) {
        let task = self.task();
        let is_in_jvm = |it: &Owner| it.process == task.process && it.loaded.agent == Agent::Jdwp;
        if self.agents.owner.as_ref().is_some_and(is_in_jvm)
            && JVM_THREADS.iter().any(|prefix| task.name().starts_with(prefix))
        {
            self.task_mut().role = Role::Helper;
            self.adopt_role();
        }
    }

    /// Call this when a process has died or executed a program.
    pub(super) fn forget_agent(&mut self, process: i32) {
        self.agents.owner.take_if(|owner| owner.process == process);
        self.review_steadiness();
    }
}

/// The threads whose work or timers depend on what a debugger does.
const JVM_THREADS: [&str; 10] = [
    "JDWP ",
    "VM Thread",
    "VM Periodic",
    "GC Thread",
    "G1 ",
    "C1 Compiler",
    "C2 Compiler",
    "Sweeper thread",
    "Service Thread",
    "Monitor Deflati",
];
