//! Lets a person debug the programs of a run. All waiting happens within a step, so no other host runs.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ovid_agent::sorted::SortedMap;
use ovid_stepper::debuggers::{DEBUGGER_PORT, EmbeddedDebugger, Terminal};
use ovid_stepper::{Program, Stepper};

use super::Engine;
use super::gdb::Offer;
use crate::Console;
use crate::debug_client::{DebugClient, Person, SharedClient};
use crate::debugger::{Attach, DEBUG_PORT, Debugger};

/// What debugging has done to a run.
#[derive(Clone, Debug, Default)]
pub struct Debugging {
    /// The debugger whose agent has been loaded, so that the run differs from the usual one.
    pub agent: Option<Debugger>,
    /// Whether a person has had a prompt or a connection.
    pub was_used: bool,
    /// Why the agent could not be loaded.
    pub failure: Option<String>,
}

#[derive(Default)]
pub(super) struct Debuggers {
    prompts: Option<Rc<Prompts>>,
    target: Option<Target>,
    /// The name and the [`Program::cancel`] of each host that has started.
    hosts: SortedMap<u32, (String, Arc<AtomicBool>)>,
}

/// The host to which a debugger can attach.
struct Target {
    host: u32,
    debugger: Option<Debugger>,
    client: Rc<SharedClient>,
    gdb: Offer,
}

/// What the hosts' terminals share.
struct Prompts {
    console: Console,
    is_closed: Cell<bool>,
    /// The heading of the latest prompt.
    heading: RefCell<Option<String>>,
}

struct HostTerminal {
    prompts: Rc<Prompts>,
    name: String,
    cancel: Arc<AtomicBool>,
}

impl Engine {
    /// From now on, pdb prompts there. A snapshot has no console.
    pub fn set_console(&mut self, console: Console) {
        let prompts = Prompts { console, is_closed: Cell::new(false), heading: RefCell::default() };
        self.debuggers.prompts = Some(Rc::new(prompts));
        for (&host, process) in &mut self.running {
            self.debuggers.offer_terminal(host, &mut process.stepper);
        }
    }

    pub fn console(&self) -> Option<&Console> {
        self.debuggers.prompts.as_ref().map(|prompts| &prompts.console)
    }

    /// Prepares one host for [`Engine::attach`], before its first start. An agent changes the run, but in the
    /// same way whether or not a person attaches.
    pub fn load_agent(&mut self, host: u32, debugger: Option<Debugger>) {
        let client = Rc::new(SharedClient(RefCell::new(DebugClient::new(self.interface_for_master(host)))));
        self.debuggers.target = Some(Target { host, debugger, client, gdb: Offer::new(debugger) });
    }

    /// Waits for a debugger, and says on the console how to connect one. If the host does not run, the wait
    /// is at its next start.
    pub fn attach(&mut self, host: u32, attach: &Attach) -> Result<(), String> {
        let console = self.console().ok_or("a debugger needs a terminal")?.clone();
        let target = self.debuggers.target.as_mut().filter(|target| target.host == host);
        let target = target.ok_or("the server was not prepared for a debugger before it started")?;
        if let Some(why) = &target.client.0.borrow().failure {
            return Err(why.clone());
        }
        let process = self.running.get(&host);
        let has_agent = process.is_some_and(|it| it.stepper.has_embedded_debugger());
        if attach.debugger.or(target.debugger) == Some(Debugger::Pdb) {
            let why = "pdb cannot attach to a running server. Call breakpoint() in its code, or use debugpy";
            return if process.is_some_and(|it| it.steps > 0) { Err(why.to_owned()) } else { Ok(()) };
        }
        let listener = console.listen(attach.port.unwrap_or(DEBUG_PORT))?;
        let client = Rc::clone(&target.client);
        if let Err(error) =
            target.gdb.listen(&listener, console.clone(), move || client.0.borrow().name.clone())
            && target.debugger == Some(Debugger::Gdb)
        {
            return Err(error.to_string());
        }
        target.client.0.borrow_mut().person = Some(Person::new(console, listener, attach));
        self.serve_gdb();
        if has_agent {
            self.serve_client(host);
        }
        Ok(())
    }

    pub fn debugging(&self) -> Debugging {
        let has_prompted = self.debuggers.prompts.as_ref().is_some_and(|it| it.heading.borrow().is_some());
        let Some(target) = &self.debuggers.target else {
            return Debugging { was_used: has_prompted, ..Debugging::default() };
        };
        let client = target.client.0.borrow();
        let agent = client
            .agent
            .map(|it| if it == EmbeddedDebugger::Jdwp { Debugger::Jdb } else { Debugger::Debugpy });
        Debugging {
            agent,
            was_used: has_prompted || client.was_used || target.gdb.was_used(),
            failure: client.failure.clone(),
        }
    }

    /// Call this between two steps. Without a console, nobody can attach, so nothing is recorded.
    pub(super) fn serve_gdb(&mut self) {
        let Debuggers { prompts: Some(_), target: Some(target), .. } = &mut self.debuggers else { return };
        if let Some(process) = self.running.get_mut(&target.host) {
            target.gdb.serve(&mut process.stepper);
        }
        if target.gdb.was_used() {
            // This closes the port.
            target.client.0.borrow_mut().person = None;
        }
    }

    /// Returns whether the host may get an agent, which needs a network even if its program has none.
    pub(super) fn reserve_agent_port(&mut self, host: u32) -> bool {
        let is_target = self.debuggers.target_at(host).is_some();
        if is_target {
            self.network().add_host(host, None);
            self.network().hide_port(host, DEBUGGER_PORT);
        }
        is_target
    }

    /// Gives a copy of this run its own connection to the agent.
    pub(super) fn copy_debuggers_to(&self, copy: &mut Self) {
        copy.debuggers.hosts = self.debuggers.hosts.clone();
        let Some(&Target { host, debugger, ref client, .. }) = self.debuggers.target.as_ref() else { return };
        let client =
            Rc::new(SharedClient(RefCell::new(client.0.borrow().duplicate(copy.interface_for_master(host)))));
        if let Some(stepper) = copy.stepper(host) {
            stepper.set_client(client.clone());
        }
        copy.debuggers.target = Some(Target { host, debugger, client, gdb: Offer::new(debugger) });
    }

    /// Gives the agent a step that leaves no trace in the schedule.
    fn serve_client(&mut self, host: u32) {
        self.settle();
        let process = self.running.get_mut(&host).expect("its agent runs");
        let (due, free_at, stalls) = (process.due, process.free_at, self.stalls.clone());
        process.stepper.set_hold_count(self.holds.count);
        let result = process.stepper.serve_client();
        self.conclude_step(host, result);
        self.stalls = stalls;
        if let Some(process) = self.running.get_mut(&host) {
            process.due = due;
            process.free_at = free_at;
        }
    }
}

impl Debuggers {
    /// Call this before a program's first step.
    pub(super) fn equip(&mut self, host: u32, program: &Program, stepper: &mut Stepper) {
        let name = match &program.host {
            Some(ovid_stepper::Host { name: Some(name), address: Some(_), .. }) => name.clone(),
            Some(_) => format!("Server {host}"),
            None => format!("n{host}"),
        };
        if let Some(target) = self.target_at(host) {
            target.client.0.borrow_mut().name.clone_from(&name);
            stepper.set_client(target.client.clone());
            stepper.embed_debugger(match target.debugger {
                None => &[EmbeddedDebugger::Debugpy, EmbeddedDebugger::Jdwp],
                Some(Debugger::Gdb) => &[],
                Some(Debugger::Pdb) => &[EmbeddedDebugger::Pdb],
                Some(Debugger::Debugpy) => &[EmbeddedDebugger::Debugpy],
                Some(Debugger::Jdb) => &[EmbeddedDebugger::Jdwp],
            });
        }
        self.hosts.insert(host, (name, Arc::clone(&program.cancel)));
        self.offer_terminal(host, stepper);
    }

    /// Call this when a host's program has ended.
    pub(super) fn release(&self, host: u32) {
        if let Some(target) = self.target_at(host) {
            target.client.0.borrow_mut().disconnect();
        }
    }

    fn offer_terminal(&self, host: u32, stepper: &mut Stepper) {
        if let Some(prompts) = &self.prompts {
            let (name, cancel) = self.hosts[&host].clone();
            stepper.set_terminal(Rc::new(HostTerminal { prompts: Rc::clone(prompts), name, cancel }));
        }
    }

    fn target_at(&self, host: u32) -> Option<&Target> {
        self.target.as_ref().filter(|target| target.host == host)
    }
}

impl Terminal for HostTerminal {
    fn is_open(&self) -> bool {
        !self.prompts.is_closed.get()
    }

    fn announce(&self, now_ns: u64) {
        let (name, millis) = (&self.name, now_ns / 1_000_000);
        let heading = format!("{name} has stopped at {}.{:03} s.", millis / 1000, millis % 1000);
        match self.prompts.heading.replace(Some(heading.clone())) {
            None => self.prompts.console.say(&format!("{heading} {FIRST_PROMPT}")),
            Some(previous) if previous != heading => self.prompts.console.say(&heading),
            Some(_) => {}
        }
    }

    fn write(&self, bytes: &[u8]) {
        self.prompts.console.show(&String::from_utf8_lossy(bytes));
    }

    fn read_line(&self) -> Vec<u8> {
        // A program can read without announcing itself.
        self.prompts.heading.borrow_mut().get_or_insert_default();
        self.prompts.console.read_line(&self.cancel)
    }

    fn close(&self) {
        self.prompts.is_closed.set(true);
        self.prompts.console.say("The run continues without breakpoints.");
    }
}

const FIRST_PROMPT: &str =
    "Time stands still. `c` continues, `q` continues without breakpoints, Ctrl-C ends the run.";
