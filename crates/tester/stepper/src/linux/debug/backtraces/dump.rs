//! Makes runtimes print their stacks as they are now.
//!
//! Threads are first frozen where that is safe, so that no waiting message or timer moves them on. Go and
//! Java then answer a signal. Python and Node get a signal handler that calls their own functions. In
//! Python, every thread enters that handler, and the one that has or gets the GIL runs `dump.py`.

use std::os::fd::AsRawFd as _;

use ovid_sorted::SortedMap;

use super::modules::{Cache, Modules};
use crate::host::call::Call;
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::Kernel;
use crate::linux::kernel::arch::libc;
use crate::linux::kernel::observer::Observer as _;
use crate::linux::kernel::signals::{Handler, Info, bit};
use crate::linux::kernel::threads::State;
use crate::linux::kernel::trace_error::TraceError;
use crate::shared::{NEVER, Phase};
use crate::{Dumps, Error, Runtime, StackScope};

/// Ruins a copy of a program to get its stacks.
struct Dumper<'a> {
    copy: &'a mut Stepper,
    scope: StackScope,
    cache: Cache,
}

impl Stepper {
    /// The program cannot continue afterwards, so call this on a copy.
    pub fn dump_stacks(&mut self, scope: StackScope) -> Dumps {
        Dumper { copy: self, scope, cache: Cache::default() }.run()
    }
}

impl Dumper<'_> {
    fn run(mut self) -> Dumps {
        let processes = self.copy.working_processes();
        self.copy.set_preemption(None);
        self.freeze();
        let Kernel { watchdog, program, shared, .. } = &self.copy.kernel;
        watchdog.begin(&program.cancel, program.stall_limit, shared.mapping());
        let mut dumps = Dumps::default();
        for &id in &processes {
            if let Err(error) = self.request(id) {
                dumps.failures.insert(id, error.to_string());
            }
        }
        if let Err(error) = self.collect(&mut dumps.texts) {
            for id in processes {
                dumps.failures.entry(id).or_insert_with(|| error.to_string());
            }
        }
        dumps
    }

    fn collect(&mut self, dumps: &mut SortedMap<i32, Vec<u8>>) -> Result<(), Error> {
        let mut due_ns = Some(self.copy.kernel.shared.clock.now());
        let mut end_ns = self.copy.kernel.shared.clock.now() + SILENCE_NS_MAX;
        let mut writes = 0;
        for _ in 0..STEPS_MAX {
            let Some(now_ns) = due_ns.filter(|&it| it <= end_ns && writes < WRITES_MAX) else { break };
            // Go makes a call for each word, which would otherwise count as polling.
            for &slot in self.copy.kernel.tasks.keys() {
                self.copy.kernel.shared.slot(slot).file_calls.set(0);
                self.copy.kernel.shared.slot(slot).file_backlog_end_ns.set(0);
            }
            let step = self.copy.step(now_ns)?;
            writes += step.output.len();
            for output in step.output {
                let Some(id) = output.command.and_then(|it| it.checked_sub(FIRST_COMMAND)) else { continue };
                let dump = dumps.entry(id as i32).or_default();
                if dump.len() < DUMP_BYTES_MAX {
                    dump.extend(output.bytes);
                    end_ns = step.now_ns + SILENCE_NS_MAX;
                }
            }
            due_ns = step.deadline_ns;
        }
        Ok(())
    }

    /// Afterwards only a signal or a futex ends a wait. A thread that may hold one of its runtime's locks
    /// continues.
    fn freeze(&mut self) {
        self.copy.kernel.shared.chosen.set(usize::MAX);
        for slot in self.copy.kernel.tasks.keys().copied().collect::<Vec<_>>() {
            if matches!(self.scope, StackScope::Held(_)) && self.copy.kernel.observers.delays(slot) {
                // Java must have asked for a safepoint before the thread continues.
                let shared = &self.copy.kernel.shared;
                shared.slot(slot).due_ns.set(shared.clock.now() + HELD_NS);
                continue;
            }
            let registers = self.copy.kernel.saved_registers(slot);
            let task = self.copy.kernel.tasks.get_mut(&slot).expect("it has been listed");
            let thread = self.copy.kernel.shared.slot(slot);
            let number = Call { tracee: task.tracee, process: task.tracee, registers }.number();
            let phase = match (&task.state, thread.phase.get()) {
                (State::Waiting(_) | State::Syncing(_), _) => Phase::SLEEPING,
                (State::Free, Phase::ENTERING | Phase::RETURNING) if TRANSFERS.contains(&number) => {
                    Phase::SLEEPING
                }
                (State::Free, Phase::ENTERING) if number == libc::SYS_exit_group => {
                    // After a handler, the call would be made again.
                    thread.mask.set(u64::MAX);
                    Phase::SLEEPING
                }
                (State::Free, phase @ (Phase::SLEEPING | Phase::ON_FUTEX)) => phase,
                (State::Free, _) => {
                    thread.due_ns.set(0);
                    continue;
                }
                _ => continue,
            };
            task.state = State::Free;
            thread.phase.set(phase);
            thread.due_ns.set(NEVER);
        }
    }

    fn request(&mut self, id: i32) -> Result<(), TraceError> {
        let tracee = self.copy.kernel.processes.get(id).ok_or(TraceError::Died)?.tracee;
        let modules = Modules::of(self.copy, tracee, &mut self.cache);
        let runtime = modules.runtime();
        if runtime == Runtime::Native {
            return Ok(());
        }
        let access = (libc::PROT_READ | libc::PROT_WRITE | libc::PROT_EXEC) as u64;
        let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS) as u64;
        let area = self.copy.kernel.inject(tracee, libc::SYS_mmap, &[0, AREA_BYTES, access, flags])?;
        self.capture_output(id, tracee, area)?;
        let mut slots: Vec<_> = self.copy.by_age(|it| it.process == id).into_iter().map(|it| it.0).collect();
        let signal = if runtime == Runtime::Java { libc::SIGQUIT } else { SIGNAL };
        if runtime == Runtime::Go {
            // Go cannot show a goroutine that runs on another thread than the signal's.
            // A thread that is about to exit blocks all signals.
            slots.sort_by_key(|&slot| {
                let thread = self.copy.kernel.shared.slot(slot);
                let is_other = self.scope != StackScope::Held(self.copy.kernel.tasks[&slot].id);
                (thread.mask.get() == u64::MAX, is_other, thread.phase.get() != Phase::READY)
            });
        } else if runtime != Runtime::Java {
            write_handler(&modules, self.scope, tracee, area)?;
            self.copy.kernel.signals.set_handler(
                id,
                signal,
                Handler { address: area, mask: u64::MAX, ..Handler::default() },
            );
        }
        for slot in slots.into_iter().take(if runtime == Runtime::Python { usize::MAX } else { 1 }) {
            self.copy.kernel.shared.slot(slot).mask.update(|mask| mask & !bit(signal));
            self.copy.kernel.post(id, Some(slot), Info::of_process(signal, libc::SI_USER, (0, 0), 0));
        }
        Ok(())
    }

    /// Gives a process output streams of its own. It may have redirected the first ones, or share them.
    fn capture_output(&mut self, id: i32, tracee: Tracee, scratch: u64) -> Result<(), TraceError> {
        let streams = self.copy.kernel.streams.open_for(FIRST_COMMAND + id as u64, &[])?;
        let given = self.copy.kernel.give_files(tracee, &[streams[2].as_raw_fd()], scratch)?[0];
        self.copy.kernel.descriptors.forget(tracee, 1..=2);
        self.copy.kernel.descriptors.close(tracee, 1..=2);
        for number in [1, 2].into_iter().filter(|&it| it != given) {
            self.copy.kernel.inject(tracee, libc::SYS_dup3, &[given, number])?;
        }
        Ok(())
    }
}

/// Puts a signal handler at `area`, which never returns.
fn write_handler(modules: &Modules, scope: StackScope, tracee: Tracee, area: u64) -> Result<(), TraceError> {
    let symbol = |name| modules.symbol(name).ok_or(TraceError::Unexpected("its runtime lacks a function"));
    let mut calls = if modules.runtime() == Runtime::Python {
        let globals =
            format!("{{'__name__': '__main__', 'IS_BRIEF': {}}}", u8::from(scope == StackScope::Deadlock));
        let script = format!("exec(compile(r'''{SCRIPT}''', '<ovid>', 'exec'), {globals})");
        tracee.write(area + CODE_BYTES, format!("{ONLY_ONCE}\n{script}\n\0").as_bytes())?;
        vec![(symbol("PyGILState_Ensure")?, 0), (symbol("PyRun_SimpleStringFlags")?, area + CODE_BYTES)]
    } else {
        let [stream] = tracee.read_words(symbol("stderr")?)?;
        vec![(symbol("_ZN4node23DumpJavaScriptBacktraceEP8_IO_FILE")?, stream)]
    };
    calls.push((symbol("pause")?, 0));
    let code: Vec<u8> = calls.into_iter().flat_map(|(function, argument)| call(function, argument)).collect();
    Ok(tracee.patch(area, &code)?)
}

/// The code for `function(argument, 0)`.
#[cfg(target_arch = "x86_64")]
fn call(function: u64, argument: u64) -> Vec<u8> {
    // and rsp, -16; mov rdi, argument; xor esi, esi; mov rax, function; call rax
    let [function, argument] = [function, argument].map(u64::to_le_bytes);
    [
        &[0x48, 0x83, 0xe4, 0xf0, 0x48, 0xbf][..],
        &argument,
        &[0x31, 0xf6, 0x48, 0xb8],
        &function,
        &[0xff, 0xd0],
    ]
    .concat()
}

#[cfg(target_arch = "aarch64")]
fn call(function: u64, argument: u64) -> Vec<u8> {
    // ldr x0, argument; ldr x16, function; mov x1, 0; blr x16; b past the two words; nop
    let code = [0x5800_00c0, 0x5800_00f0, 0xd280_0001, 0xd63f_0200, 0x1400_0006, 0xd503_201f];
    [code.map(u32::to_le_bytes).as_flattened(), &argument.to_le_bytes(), &function.to_le_bytes()].concat()
}

const SCRIPT: &str = include_str!("dump.py");
/// Puts every thread but the first to sleep.
const ONLY_ONCE: &str =
    "__import__('sys').__dict__.setdefault('_ovid', __import__('_thread').allocate_lock()).acquire()";
/// Go treats it like SIGQUIT, for which many programs have a use of their own.
const SIGNAL: i32 = libc::SIGSTKFLT;
/// The calls that a program makes for itself, rather than its runtime.
#[rustfmt::skip]
const TRANSFERS: [i64; 24] = [
    libc::SYS_read, libc::SYS_readv, libc::SYS_pread64, libc::SYS_write, libc::SYS_writev, libc::SYS_pwrite64,
    libc::SYS_recvfrom, libc::SYS_recvmsg, libc::SYS_sendto, libc::SYS_sendmsg, libc::SYS_accept,
    libc::SYS_accept4, libc::SYS_connect, libc::SYS_openat, libc::SYS_close, libc::SYS_fsync,
    libc::SYS_fdatasync, libc::SYS_ftruncate, libc::SYS_rename, libc::SYS_renameat, libc::SYS_unlink,
    libc::SYS_unlinkat, libc::SYS_epoll_wait, libc::SYS_epoll_pwait,
];
/// A process's output counts as that of the command with this number plus its id.
const FIRST_COMMAND: u64 = 1 << 62;
const CODE_BYTES: u64 = 4096;
const AREA_BYTES: u64 = 2 * CODE_BYTES + SCRIPT.len() as u64;
const SILENCE_NS_MAX: u64 = 30_000_000;
const HELD_NS: u64 = 5_000_000;
const STEPS_MAX: usize = 500;
const WRITES_MAX: usize = 500_000;
const DUMP_BYTES_MAX: usize = 16 << 20;
