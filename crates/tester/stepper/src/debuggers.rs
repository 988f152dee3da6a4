//! What connects a debugger inside a program to a person. The engine implements both traits.
//! Their methods are called during a step, so no virtual time passes while they wait.

use std::path::PathBuf;
use std::time::Duration;

/// A debugger that runs inside a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EmbeddedDebugger {
    /// Python's own debugger, which uses a [`Terminal`].
    Pdb,
    /// It serves the Debug Adapter Protocol on [`DEBUGGER_PORT`].
    Debugpy,
    /// The JVM's debugger, which waits for a connection on [`DEBUGGER_PORT`] before the program begins.
    Jdwp,
}

/// Where pdb prompts.
pub trait Terminal {
    /// Whether a breakpoint should prompt.
    fn is_open(&self) -> bool;
    /// A thread is about to prompt, at this virtual time.
    fn announce(&self, now_ns: u64);
    /// Shows pdb's output.
    fn write(&self, bytes: &[u8]);
    /// Waits for a line. It is empty at the end of the input.
    fn read_line(&self) -> Vec<u8>;
    /// The person wants no more prompts.
    fn close(&self);
}

/// The other end of [`DEBUGGER_PORT`].
pub trait Client {
    /// Called before each turn of a program's thread and before the end of a step, when the debugger is idle.
    fn exchange(&self, debugger: &Loaded, threads: Threads) -> Next;
    /// The debugger cannot be loaded, for this reason.
    fn fail(&self, why: &str);
}

/// A debugger in a process.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loaded {
    /// Its kind.
    pub debugger: EmbeddedDebugger,
    /// How many the program has loaded before it.
    pub number: u64,
    /// The port on which the process's own arguments would have started this debugger.
    pub own_port: Option<u16>,
    /// Where the program sees its sources: in its first working directory if it has a host, and otherwise in
    /// that of this process.
    pub folder: PathBuf,
}

/// The state of the program's own threads.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Threads {
    /// Whether debugpy has stopped one.
    pub is_any_stopped: bool,
    /// Whether one can run.
    pub is_any_ready: bool,
    /// Whether one has been preempted, perhaps with a lock that the debugger needs.
    pub is_any_preempted: bool,
}

/// What happens after an exchange. A duration is real time that has passed for the debugger alone.
#[derive(Clone, Copy, Debug)]
pub enum Next {
    /// The program runs, and the step may end.
    Run,
    /// Only the debugger runs until the next exchange.
    Serve(Duration),
    /// A thread of the program gets one turn, in which no virtual time passes.
    Turn(Duration),
}

/// A TCP port of the host's `localhost`, above the ephemeral ones.
pub const DEBUGGER_PORT: u16 = 65_001;
