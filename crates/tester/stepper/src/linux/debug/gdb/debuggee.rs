//! Chooses the executable that GDB shows. A server often starts from a script, which also runs other tools.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::rc::Rc;

use crate::linux::Stepper;
use crate::linux::kernel::open_files;
use crate::linux::kernel::processes::Process;
use crate::linux::kernel::threads::{State, Task, Until};
use crate::net::{self, Protocol};

/// The paths are those that the program sees.
#[derive(Clone, Default)]
pub(super) enum Debuggee {
    #[default]
    None,
    /// The next executable with symbols. The one that was examined last has none.
    Wanted(Option<Rc<Path>>),
    Chosen(Rc<Path>),
}

impl Debuggee {
    pub(super) fn includes(&self, process: &Process) -> bool {
        matches!(self, Self::Chosen(path) if *path == process.executable)
    }

    /// Its threads with their slots.
    pub(super) fn tasks<'a>(&self, stepper: &'a Stepper) -> impl Iterator<Item = (usize, &'a Task)> {
        let all = stepper.kernel.tasks.iter().map(|(&slot, task)| (slot, task));
        all.filter(|(_, task)| self.includes(&stepper.kernel.processes[&task.process]))
    }

    /// Chooses among the present processes, or else leaves the choice to the next step.
    pub(super) fn choose(stepper: &Stepper) -> Self {
        let ranked =
            stepper.kernel.processes.ids().map(|id| ([serves(stepper, id), has_symbols(stepper, id)], id));
        let best = ranked.filter(|(rank, _)| rank.contains(&true)).max_by_key(|&(rank, id)| (rank, -id));
        best.map_or(Self::Wanted(None), |(_, id)| {
            Self::Chosen(Rc::clone(&stepper.kernel.processes[&id].executable))
        })
    }

    /// The new choice, if one is wanted and the running program has not been examined.
    pub(super) fn after_running_program(&self, stepper: &Stepper) -> Option<Self> {
        let path = Rc::clone(&stepper.kernel.process().executable);
        matches!(self, Self::Wanted(last) if last.as_ref() != Some(&path)).then(|| {
            if has_symbols(stepper, stepper.kernel.task().process) {
                Self::Chosen(path)
            } else {
                Self::Wanted(Some(path))
            }
        })
    }

    /// Completes the sentence "The server ..." for the user, once the debuggee has a thread.
    pub(super) fn invitation(&self, stepper: &Stepper, address: SocketAddr) -> String {
        let (_, task) = self.tasks(stepper).next().expect("GDB is invited at a halt");
        // GDB loads the printers for C++'s containers only with a library from its own machine.
        let setup = if !stepper.kernel.has_root() && needs_cpp_library(stepper, task).unwrap_or(false) {
            LOCAL_LIBRARIES
        } else {
            ""
        };
        let program = stepper.kernel.processes[&task.process].executable.to_string_lossy();
        format!(
            "waits for a debugger on {address}, in {}. Run this, set breakpoints and type `continue`:\n    \
             gdb -ex 'target remote {address}'{setup}",
            program.escape_debug()
        )
    }
}

fn needs_cpp_library(stepper: &Stepper, task: &Task) -> io::Result<bool> {
    let mut head = Vec::new();
    File::open(stepper.kernel.executable_of(task.tracee).0)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head.split(|&byte| byte == 0).any(|name| name.starts_with(b"libstdc++.so")))
}

/// Whether a process has a port, or waits for its standard input.
fn serves(stepper: &Stepper, id: i32) -> bool {
    let is_port = |status: net::Status| {
        status.state == net::State::Listen || status.protocol == Protocol::Udp && status.peer.is_none()
    };
    let reads = |slot| match &stepper.kernel.tasks[&slot].state {
        State::Waiting(wait) => matches!(wait.until, Until::Input(_)),
        _ => false,
    };
    let mut files = stepper.kernel.descriptors.of(stepper.kernel.processes[&id].tracee);
    stepper.kernel.slots_of(id).any(reads)
        || files.any(|(_, file)| matches!(file, open_files::File::Socket(it) if is_port(it.status())))
}

/// Distributions strip their shells and tools. An interpreter's symbols say nothing about the program.
fn has_symbols(stepper: &Stepper, id: i32) -> bool {
    !stepper.kernel.slots_of(id).any(|slot| stepper.kernel.shared.slot(slot).is_interpreted.get())
        && File::open(stepper.kernel.executable_of(stepper.kernel.processes[&id].tracee).0)
            .is_ok_and(|it| has_symbol_table(&it))
}

/// See `elf(5)`.
fn has_symbol_table(file: &File) -> bool {
    let word = |offset: u64| {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes, offset).map_or(0, |()| u64::from_le_bytes(bytes))
    };
    let (sections, count) = (word(40), word(60) & 0xffff);
    (0..count).any(|index| word(sections.saturating_add(64 * index)) >> 32 == SHT_SYMTAB)
}

const SHT_SYMTAB: u64 = 2;
/// The names of an executable's libraries are near its start.
const HEAD_BYTES: u64 = 4 << 20;
const LOCAL_LIBRARIES: &str = " -ex nosharedlibrary -ex 'set sysroot /' -ex sharedlibrary";
