//! Debuggers that run inside the program: pdb, debugpy and the JVM's debugger.
//!
//! Such a debugger makes system calls whenever a person does something. Calls normally take virtual time and
//! draw from the seed, so each keystroke would give another run. The host therefore has a [`steady`] schedule
//! while pdb prompts, and for as long as another debugger is loaded. [`arguments`] loads a debugger into a
//! new process, and [`python`] answers the module that adapts pdb and debugpy.
//!
//! **Invariant.** Without a [`Terminal`] or a [`Client`] from the caller, a program can only cause a notice,
//! and make readings of its clock free. Its calls take time as usual.

mod arguments;
mod python;
mod steady;

use std::rc::Rc;

use ovid_sorted::SortedMap;

use self::python::Import;
pub(crate) use self::python::{Answer, is_request};
pub(crate) use self::steady::Choice;
use self::steady::Steady;
use crate::debuggers::{Client, EmbeddedDebugger, Loaded, Terminal};
use crate::linux::kernel::threads::ThreadTable;

#[derive(Clone, Default)]
pub(crate) struct Debuggers {
    terminal: Option<Rc<dyn Terminal>>,
    client: Option<Rc<dyn Client>>,
    /// Those that a new process may get.
    wanted: Vec<EmbeddedDebugger>,
    owner: Option<Owner>,
    loads: u64,
    /// By slot.
    imports: SortedMap<usize, Import>,
    /// By slot. A thread without an entry works for the program.
    roles: SortedMap<usize, Role>,
    steady: Option<Steady>,
    /// Whether the step is for the debugger alone.
    is_serving: bool,
}

/// The one process that has a debugger.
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
enum Role {
    #[default]
    Program,
    /// A thread of the program that runs the debugger's code, with its counts of calls from before.
    Stopped { polls: u64, file_calls: u64, file_backlog_end_ns: u64 },
    /// A thread of the debugger or of the runtime. Its clocks keep running while the program is suspended.
    Helper,
}

impl Debuggers {
    /// No person is connected to a copy.
    pub(crate) fn duplicate(&self) -> Self {
        Self { terminal: None, client: None, ..self.clone() }
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.terminal.is_some() || !self.wanted.is_empty()
    }

    pub(crate) fn is_steady(&self) -> bool {
        self.steady.is_some()
    }

    /// Whether there is a debugger with threads and a port.
    pub(crate) fn is_loaded(&self) -> bool {
        self.owner.as_ref().is_some_and(|owner| owner.stage >= Stage::Starting)
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.is_serving
    }

    /// Whether a thread belongs to a debugger or its runtime, so that its output depends on what a person
    /// does.
    pub(crate) fn is_helper(&self, slot: usize) -> bool {
        self.is_steady() && self.role(slot) == Role::Helper
    }

    pub(crate) fn set_terminal(&mut self, terminal: Rc<dyn Terminal>) {
        self.terminal = Some(terminal);
    }

    pub(crate) fn set_client(&mut self, client: Rc<dyn Client>) {
        self.client = Some(client);
    }

    pub(crate) fn set_wanted(&mut self, debuggers: &[EmbeddedDebugger]) {
        self.wanted = debuggers.to_vec();
    }

    pub(crate) fn set_serving(&mut self, is_serving: bool) {
        assert!(!is_serving || self.is_loaded(), "only a debugger can serve a client");
        self.is_serving = is_serving;
    }

    /// The threads that the debugger's code creates are its helpers.
    pub(crate) fn add_thread(&mut self, creator: usize, slot: usize) {
        assert!(!self.roles.contains_key(&slot), "a role ends with its thread");
        if self.is_loaded() && self.role(creator) != Role::Program {
            self.roles.insert(slot, Role::Helper);
        }
    }

    pub(crate) fn remove_thread(&mut self, slot: usize) {
        self.roles.remove(&slot);
        self.imports.remove(&slot);
    }

    /// Call this when the running thread has named itself. Returns whether that makes it a helper.
    pub(crate) fn recognize_helper(&mut self, threads: ThreadTable<'_>) -> bool {
        let task = threads.running();
        let is_in_jvm =
            |it: &Owner| it.process == task.process && it.loaded.debugger == EmbeddedDebugger::Jdwp;
        let is_helper = self.owner.as_ref().is_some_and(is_in_jvm)
            && JVM_THREADS.iter().any(|prefix| task.name().starts_with(prefix));
        if is_helper {
            self.roles.insert(threads.current, Role::Helper);
        }
        is_helper
    }

    /// Call this when a process has died or executed a program, and then [`Self::review`].
    pub(crate) fn forget_program(&mut self, threads: ThreadTable<'_>, process: i32) {
        self.owner.take_if(|owner| owner.process == process);
        for slot in threads.slots_of(process) {
            self.remove_thread(slot);
        }
    }

    fn role(&self, slot: usize) -> Role {
        self.roles.get(&slot).copied().unwrap_or_default()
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
