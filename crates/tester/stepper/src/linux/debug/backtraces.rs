//! Finds the stacks of a program between two steps.
//!
//! Compiled code is read from outside, by [`unwinding`] through its [`modules`]. Other runtimes describe
//! their own stacks in a [`dump`], which ruins the program and is therefore taken from a copy.
//!
//! **Invariant.** Whatever is read from the program is untrusted. If it makes no sense, a stack ends early.

mod dump;
mod modules;
mod unwinding;

use self::modules::{Cache, Modules};
use crate::linux::Stepper;
use crate::{Backtrace, Frame, ProcessStacks, Runtime, StackScope};

/// Reads the stacks of one program's processes.
struct Reader<'a> {
    program: &'a Stepper,
    cache: Cache,
    budget: Budget,
}

/// What may still be unwound in all processes of a program.
struct Budget {
    scope: StackScope,
    threads: usize,
    frames: usize,
    bytes: usize,
}

impl Stepper {
    /// The processes that do more than wait for a child. The threads of Go, Java and Python have no frames
    /// here: see [`Self::dump_stacks`]. The run is not affected.
    pub fn stacks(&self, scope: StackScope) -> Vec<ProcessStacks> {
        let mut reader = Reader { program: self, cache: Cache::default(), budget: Budget::new(scope) };
        self.working_processes().into_iter().map(|id| reader.read(id)).collect()
    }
}

impl Reader<'_> {
    fn read(&mut self, id: i32) -> ProcessStacks {
        let Self { program, cache, budget } = self;
        let tracee = program.kernel.processes[&id].tracee;
        let modules = Modules::of(program, tracee, cache);
        let runtime = modules.runtime();
        let mut is_cut = false;
        let threads = program.by_age(|task| task.process == id).into_iter().map(|(slot, task)| {
            let name = task.name.as_ref().map_or_default(|name| format!(" `{name}`"));
            let mut stack = Backtrace::new(format!("thread {}{name}", task.id), program.describe_state(slot));
            stack.id = Some(task.id);
            stack.is_blocked = program.waits_endlessly(slot);
            if matches!(runtime, Runtime::Native | Runtime::Node) {
                stack.is_blocked &= program.kernel.shared.slot(slot).futex.get().value == CONTENDED_MUTEX;
                if stack.is_blocked || budget.scope != StackScope::Deadlock {
                    is_cut |= budget.is_spent();
                    if !is_cut {
                        let addresses = unwinding::addresses(
                            |it| modules.table_at(it),
                            tracee,
                            program.kernel.saved_registers(slot),
                        );
                        stack.frames = addresses.into_iter().flat_map(|it| modules.frames_at(it)).collect();
                        budget.spend(&stack.frames);
                    }
                }
            }
            stack
        });
        let threads = threads.collect();
        let name = tracee.proc_file("comm").trim_end().to_owned();
        ProcessStacks { id, name, runtime, threads, is_cut }
    }
}

impl Budget {
    fn new(scope: StackScope) -> Self {
        match scope {
            StackScope::All | StackScope::Held(_) => {
                Self { scope, threads: 4096, frames: 50_000, bytes: 16 << 20 }
            }
            StackScope::Deadlock => Self { scope, threads: 64, frames: 4096, bytes: 1 << 20 },
        }
    }

    fn is_spent(&self) -> bool {
        self.threads == 0 || self.frames == 0 || self.bytes == 0
    }

    /// Counts one thread, whose own size is limited.
    fn spend(&mut self, frames: &[Frame]) {
        let bytes: usize = frames.iter().map(|it| it.function.len() + it.place.len()).sum();
        self.threads -= 1;
        self.frames = self.frames.saturating_sub(frames.len());
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// The state of a mutex with waiters, in glibc and in Rust.
const CONTENDED_MUTEX: u32 = 2;
