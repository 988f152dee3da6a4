//! Replaces `backtraces.rs` without the feature `preemption`, which brings the readers of ELF and DWARF.

use crate::linux::Stepper;
use crate::{Backtrace, Dumps, ProcessStacks, Runtime, StackScope};

impl Stepper {
    /// What the threads wait for, without frames.
    pub fn stacks(&self, _: StackScope) -> Vec<ProcessStacks> {
        let process = |id| {
            let threads = self.by_age(|task| task.process == id).into_iter();
            let threads = threads
                .map(|(slot, task)| Backtrace::new(format!("thread {}", task.id), self.describe_state(slot)));
            let name = self.kernel.processes[&id].tracee.proc_file("comm").trim_end().to_owned();
            ProcessStacks { id, name, runtime: Runtime::Native, threads: threads.collect(), is_cut: false }
        };
        self.working_processes().into_iter().map(process).collect()
    }

    /// No runtime is recognised in this build.
    pub fn dump_stacks(&mut self, _: StackScope) -> Dumps {
        Dumps::default()
    }
}
