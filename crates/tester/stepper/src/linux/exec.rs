//! Prepares a process that has executed a program. It gets the guest, and loses the sources of nondeterminism
//! that need no system call: the kernel's vDSO and the random bytes on its stack.
//!
//! [`commands`] starts the first process, and further ones from outside. [`relocation`] undoes randomized
//! addresses, and [`scattering`] lets the seed choose them. In a container, a process has a user from the
//! image's [`accounts`], and [`loading`] gives it the image's own loader.

mod accounts;
pub(super) mod commands;
pub(super) mod launch;
mod loading;
mod relocation;
mod scattering;

use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::LazyLock;

use super::Stepper;
use super::kernel::injection::TRAP;
use super::kernel::language::Language;
use super::kernel::trace_error::TraceError;
use super::kernel::{arch, area};
use crate::host::call::{self, Call};
use crate::host::execution::Execution;
use crate::host::tracee::{Errno, Tracee};
use crate::shared::BASE;
use crate::shared::speed::INTERPRETER_START_NS;

impl Stepper {
    /// Prepares a process that is stopped at the end of `execve`, before its first instruction.
    pub(super) fn prepare_program(&mut self, tracee: Tracee) {
        assert_eq!(self.kernel.task().tracee, tracee, "the new program's only thread is the running one");
        match self.prepare_memory(tracee) {
            Err(TraceError::Died)
                if self.kernel.has_root() && !self.kernel.tasks.contains_key(&self.kernel.current) =>
            {
                return;
            }
            Err(error) => self.kernel.fail(error),
            Ok(()) => {}
        }
        let executable = self.shown_executable(tracee);
        let language = Language::of(&executable);
        if let Ok(process) = self.kernel.process_of(tracee) {
            process.executable = executable.into();
            process.language = language;
        }
        self.kernel.shared.slot(self.kernel.current).is_interpreted.set(language.is_interpreted());
        self.kernel.shared.speed.begin_test();
        if language.is_interpreted() {
            self.kernel.shared.owe(INTERPRETER_START_NS);
        }
        self.on_memory_prepared();
    }

    fn shown_executable(&mut self, tracee: Tracee) -> PathBuf {
        match self.kernel.process_of(tracee).ok().and_then(|process| process.program_file) {
            Some(inode) => self.kernel.storage.files.table().nominal_path(inode),
            None => self.kernel.interceptor.shown(&self.kernel.executable_of(tracee).1),
        }
    }

    /// The kernel has put the real path at `address` and named the process after it, so both are corrected.
    fn restore_name(&mut self, tracee: Tracee, address: u64) -> Result<(), TraceError> {
        let Some(mut name) = self.kernel.interceptor.take_executed_name() else { return Ok(()) };
        let last_part = name.iter().rposition(|&byte| byte == b'/').map_or(0, |slash| slash + 1);
        name.resize(tracee.read_string(address)?.len(), 0);
        tracee.write(address, &name)?;
        self.kernel
            .inject(tracee, libc::SYS_prctl, &[libc::PR_SET_NAME as u64, address + last_part as u64])
            .map(drop)
    }

    fn prepare_memory(&mut self, tracee: Tracee) -> Result<(), TraceError> {
        arch::match_new_program();
        // Linux takes new registers before `execve` has returned. gVisor is not known to.
        if self.kernel.interceptor.has_late_entry {
            self.kernel.finish_call(tracee)?;
        }
        let registers = tracee.registers().ok_or(TraceError::Died)?;
        let mut registers = Call { tracee, process: tracee, registers }.returning(0);
        if !arch::has_64_bits(&registers) {
            return Err(TraceError::Unexpected("it must have 64 bits"));
        }
        let start = *call::pc(&mut registers);
        let stack = *call::sp(&mut registers);
        // The trap takes the place of the first instructions until the guest is there.
        let first = tracee.read(start, TRAP_BYTES)?;
        tracee.patch(start, &area::GUEST[..TRAP_BYTES])?;
        self.kernel.process_of(tracee)?.trap = start;
        let execution = self.kernel.interceptor.execution.take();
        let program = execution.iter().flat_map(|it| &it.program).map(|it| it.file.as_raw_fd());
        let given: Vec<_> = std::iter::once(self.kernel.shared.file.as_raw_fd()).chain(program).collect();
        let (socket, numbers) = self.kernel.give_files_and_socket(tracee, &given, stack - 2048)?;
        let file = numbers[0];
        let code = libc::PROT_READ | libc::PROT_EXEC;
        let all = libc::PROT_READ | libc::PROT_WRITE | libc::PROT_EXEC;
        let arguments = [BASE, area::BYTES, all as u64, libc::MAP_SHARED as u64, file];
        if self.kernel.inject(tracee, libc::SYS_mmap, &arguments)? != BASE {
            self.kernel.fail(format!("it must leave the address {BASE:#x} free"));
            return Err(TraceError::Failed);
        }
        self.kernel.process_of(tracee)?.trap = TRAP;
        tracee.patch(start, &first)?;
        // Relocation moves the stack, so the auxiliary vector is read after it. It also moves the program's
        // code, so the trap must be in the guest by now.
        self.relocate(tracee, &mut registers)?;
        let vector = auxiliary_vector(tracee, *call::sp(&mut registers))?;
        self.kernel.process_of(tracee)?.auxiliary_vector =
            vector[0].0..vector[0].0 + 16 * (vector.len() as u64 + 1);
        for &(entry, kind, value) in &vector {
            let new = match kind {
                libc::AT_EXECFN => {
                    self.restore_name(tracee, value)?;
                    value
                }
                libc::AT_RANDOM => {
                    tracee.write(value, &self.kernel.entropy.bytes(16).collect::<Vec<_>>())?;
                    value
                }
                // Map the replacement over the real vDSO, because some libraries ask the kernel for its
                // address. The kernel may have sealed it.
                libc::AT_SYSINFO_EHDR => {
                    let flags = (libc::MAP_PRIVATE | libc::MAP_FIXED) as u64;
                    self.kernel
                        .inject(tracee, libc::SYS_mmap, &[value, *VDSO_BYTES, code as u64, flags, file])
                        .unwrap_or(BASE)
                }
                _ => arch::shown_capabilities(kind, value),
            };
            if new != value {
                tracee.write_words(entry + 8, &[new])?;
            }
        }
        self.kernel.close_both(tracee, [socket, file])?;
        let has_loader = numbers.len() > 1 || vector.iter().any(|it| it.1 == libc::AT_BASE && it.2 != 0);
        if let Some(execution) = execution {
            self.finish_execution(tracee, execution, numbers.get(1).copied(), &vector)?;
        }
        self.scatter(tracee);
        // On x86-64, every process inherits this from its launch.
        if cfg!(target_arch = "aarch64") {
            let arguments = [libc::PR_SET_TSC as u64, libc::PR_TSC_SIGSEGV as u64];
            self.kernel.try_inject(tracee, libc::SYS_prctl, &arguments);
        }
        self.kernel.trap_instructions(tracee, has_loader);
        self.kernel.save_registers(self.kernel.current, &registers);
        self.kernel.process_of(tracee)?.loaded = Some(self.kernel.current);
        self.kernel.progress.is_kernel_due = false;
        self.kernel.insist(call::leave_kernel(tracee, registers))
    }

    /// Does what the kernel cannot do for a container. `number` is the process's descriptor for its program.
    fn finish_execution(
        &mut self,
        tracee: Tracee,
        execution: Execution,
        number: Option<u64>,
        vector: &[(u64, u64, u64)],
    ) -> Result<(), TraceError> {
        let old = self.kernel.task().credentials();
        let (new, is_secure) = old.executed(execution.attributes.as_ref());
        let mut entries = vec![
            (libc::AT_UID, new.user.real.into()),
            (libc::AT_EUID, new.user.effective.into()),
            (libc::AT_GID, new.group.real.into()),
            (libc::AT_EGID, new.group.effective.into()),
            (libc::AT_SECURE, is_secure.into()),
        ];
        self.kernel.process_mut().is_dumpable =
            (old.user.real, old.group.real) == (old.user.effective, old.group.effective);
        self.kernel.commit_credentials(new);
        self.kernel.process_mut().program_file = execution.inode;
        let find = |kind| {
            vector
                .iter()
                .find(|it| it.1 == kind)
                .ok_or(TraceError::Unexpected("its auxiliary vector is incomplete"))
        };
        let (loader_headers, start) = (find(libc::AT_PHDR)?.2, vector[0].0);
        let loaded =
            execution.program.zip(number).map(|(elf, number)| self.load_program(tracee, elf, number, start));
        let loaded = match loaded.transpose() {
            // Linux does the same with a damaged program, since the old one is gone.
            Err(TraceError::Call { .. } | TraceError::Memory(_)) => {
                let process = self.kernel.task().process;
                self.kernel.kill_process(process, libc::SIGSEGV);
                return Err(TraceError::Died);
            }
            result => result?,
        };
        entries.extend(loaded.iter().flat_map(|it| it.auxiliary_entries(loader_headers)));
        for (kind, value) in entries {
            tracee.write_words(find(kind)?.0 + 8, &[value])?;
        }
        self.register_program(tracee, loaded.as_ref(), self.kernel.process().auxiliary_vector.clone())
    }
}

/// The address, kind and value of the entries that follow the arguments and the environment on a new stack.
pub(super) fn auxiliary_vector(tracee: Tracee, stack: u64) -> Result<Vec<(u64, u64, u64)>, Errno> {
    // The stack ends with a page, so no read goes beyond one.
    let mut block = (0, Vec::new());
    let mut word = |address: u64| {
        if address.wrapping_sub(block.0) >= block.1.len() as u64 {
            block = (address, tracee.read(address, (4096 - address % 4096).max(8) as usize)?);
        }
        let bytes = block.1[(address - block.0) as usize..].first_chunk().ok_or(Errno::FAULT)?;
        Ok::<_, Errno>(u64::from_le_bytes(*bytes))
    };
    let mut address = stack + 8 * (word(stack)? + 2);
    let mut entries = Vec::new();
    while word(address)? != 0 {
        address += 8;
    }
    for entry in (address + 8..).step_by(16) {
        match word(entry)? {
            libc::AT_NULL => break,
            kind => entries.push((entry, kind, word(entry + 8)?)),
        }
    }
    Ok(entries)
}

/// The size of the kernel's vDSO, which can only be replaced as a whole.
static VDSO_BYTES: LazyLock<u64> = LazyLock::new(|| {
    let mappings = Tracee(std::process::id() as i32).mappings();
    mappings
        .iter()
        .find(|it| it.path.as_os_str() == "[vdso]")
        .map_or(4096, |it| it.range.end - it.range.start)
});

const TRAP_BYTES: usize = 16;
