//! `ptrace`, as far as the sanitizers use it to look for leaks: a child stops the threads of its parent,
//! reads their registers, and lets them continue.

use std::cell::Cell;

use super::{Action, Syscall};
use crate::host::tracee::Errno;
use crate::linux::kernel::arch;
use crate::linux::kernel::threads::State;

impl Syscall<'_> {
    pub(super) fn trace_parent(
        &mut self,
        request: u32,
        id: i32,
        kind: u64,
        data: u64,
    ) -> Result<Action, Errno> {
        let found = self.kernel.tasks.iter().find(|(_, task)| task.id == id);
        let (tracer, parent) = (self.kernel.task().process, self.kernel.process().relations().parent);
        if !REQUESTS.contains(&request) || found.is_some_and(|(_, task)| task.process != parent) {
            return self.reject(self.call.number());
        }
        self.kernel.shared.charge_file_call();
        let (&slot, task) = found.ok_or(Errno(libc::ESRCH))?;
        let is_attached = matches!(task.state, State::Attached(it, _) if it.tracer == tracer);
        match request {
            libc::PTRACE_ATTACH if matches!(task.state, State::Attached(..)) => return Err(Errno::PERM),
            libc::PTRACE_ATTACH => self.kernel.attach(slot, tracer),
            _ if !is_attached => return Err(Errno(libc::ESRCH)),
            libc::PTRACE_DETACH => self.kernel.detach(slot),
            PTRACE_GETREGS => self.call.tracee.write_words(data, &self.register_set(slot, NT_PRSTATUS)?)?,
            _ => {
                let [buffer, capacity] = self.call.tracee.read_words(data)?;
                let mut words = self.register_set(slot, kind)?;
                words.truncate(capacity as usize / 8);
                self.call.tracee.write_words(buffer, &words)?;
                self.call.tracee.write_words(data, &[buffer, 8 * words.len() as u64])?;
            }
        }
        Ok(Action::Return(0))
    }

    /// Handles `wait4`, which reports once that such a thread has stopped.
    pub(super) fn wait_for_stop_or_child(&mut self, id: i32, status: u64) -> Result<Action, Errno> {
        let caller = self.kernel.task().process;
        let task = self.kernel.tasks.values_mut().find(|task| task.id == id);
        match task.map(|task| &mut task.state) {
            Some(State::Attached(it, _)) if it.tracer == caller && !it.is_reported => it.is_reported = true,
            _ => return self.wait_for_child(),
        }
        self.kernel.shared.charge_file_call();
        if status != 0 {
            self.call.tracee.write(status, &libc::W_STOPCODE(libc::SIGSTOP).to_ne_bytes())?;
        }
        Ok(Action::Return(id.into()))
    }

    fn register_set(&self, slot: usize, kind: u64) -> Result<Vec<u64>, Errno> {
        let process = &self.kernel.processes[&self.kernel.tasks[&slot].process];
        match kind {
            NT_PRSTATUS => Ok(arch::words_of(&self.kernel.saved_registers(slot)).to_vec()),
            VECTOR_SET if process.loaded == Some(slot) => Ok(arch::vectors(process.tracee).to_vec()),
            VECTOR_SET => Ok(self.kernel.shared.context(slot).vectors.iter().map(Cell::get).collect()),
            _ => Err(Errno::INVAL),
        }
    }
}

const REQUESTS: [u32; 4] = [libc::PTRACE_ATTACH, libc::PTRACE_DETACH, PTRACE_GETREGS, libc::PTRACE_GETREGSET];
const PTRACE_GETREGS: u32 = 12;
const NT_PRSTATUS: u64 = 1;
/// `NT_X86_XSTATE` or `NT_FPREGSET`.
const VECTOR_SET: u64 = if cfg!(target_arch = "x86_64") { 0x202 } else { 2 };
