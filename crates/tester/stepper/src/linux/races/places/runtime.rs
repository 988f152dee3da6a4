//! Finds the code that a process runs for its user.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::dispatch::Interpreter;
use super::elf::Loaded;
use super::executable::Mapped;
use super::hotspot::{self, HotSpot};
use super::python::{self, Python};
use crate::host::tracee::Tracee;
use crate::host::view::View;
use crate::linux::kernel::language;

pub(super) enum Runtime {
    /// The executable and the user's libraries, as far as they have symbols.
    Compiled(Vec<Mapped>),
    Interpreted(Interpreter),
    /// A build of this interpreter that is not understood.
    Unknown(&'static str),
}

impl Runtime {
    /// `executable` is a path that opens the program, and the one that its mappings have.
    pub(super) fn of(tracee: Tracee, view: &View, (link, path): &(PathBuf, PathBuf)) -> Self {
        if is_toolchain(&view.shown(path)) {
            return Self::Compiled(Vec::new());
        }
        let mappings = tracee.mappings();
        let files = mappings.iter().filter(|it| it.inode != 0 && it.offset == 0);
        let files: Vec<_> = files.map(|it| (view.shown(&it.path), it)).collect();
        let library = |prefix: &str| {
            let (_, mapping) = files.iter().find(|(shown, _)| name_of(shown).starts_with(prefix))?;
            Loaded::open(&mapping.path, mapping)
        };
        if let Some(jvm) = library(language::JVM_LIBRARY) {
            let interpreter = HotSpot::of(tracee, &jvm).map(Rc::new).map(Interpreter::HotSpot);
            return interpreter.map_or(Self::Unknown(hotspot::NAME), Self::Interpreted);
        }
        let own = || Loaded::open(link, mappings.iter().find(|it| it.path == *path)?);
        let Some(program) = library(language::PYTHON_LIBRARY).or_else(own) else {
            return Self::Compiled(Vec::new());
        };
        if program.export(python::INTERPRETER).is_some() {
            let interpreter = Python::of(tracee, &program).map(Rc::new).map(Interpreter::Python);
            return interpreter.map_or(Self::Unknown(python::NAME), Self::Interpreted);
        }
        let is_executed =
            |path: &Path| mappings.iter().any(|it| it.path == path && it.access & libc::PROT_EXEC != 0);
        let libraries = files
            .iter()
            .filter(|(shown, it)| it.path != *path && is_users_library(shown) && is_executed(&it.path))
            .filter_map(|(_, it)| Loaded::open(&it.path, it));
        let all: Vec<_> = [program].into_iter().chain(libraries.take(LIBRARIES_MAX)).collect();
        if all.iter().any(|it| language::copies_own_code(|name| it.export(name).is_some())) {
            return Self::Compiled(Vec::new());
        }
        Self::Compiled(all.iter().filter_map(Loaded::code).collect())
    }

    pub(super) fn is_go(&self) -> bool {
        matches!(self, Self::Compiled(files) if files.iter().any(|it| it.file.go().is_some()))
    }
}

/// The addresses of the functions through which a Go program can poll without a call. `executable` is as for
/// [`Runtime::of`].
pub(crate) fn polling_functions(tracee: Tracee, (link, path): &(PathBuf, PathBuf)) -> Vec<u64> {
    let find = || {
        let program = Loaded::open(link, tracee.mappings().iter().find(|it| it.path == *path)?)?;
        program.section(language::GO_SECTION)?;
        let Mapped { file, bias } = program.code()?;
        Some(file.polling_functions().iter().map(|it| it.wrapping_add(bias)).collect())
    };
    find().unwrap_or_default()
}

/// A test may start a compiler, which has symbols and a hundred times as much code as the test.
fn is_toolchain(path: &Path) -> bool {
    ["bin/cargo", "bin/rustc", "bin/rustdoc", "bin/rustup"].iter().any(|tool| path.ends_with(tool))
}

/// A toolchain may bring its runtime along, in any folder.
fn is_users_library(path: &Path) -> bool {
    let name = name_of(path);
    name.contains(".so")
        && !["/usr/lib", "/usr/lib64", "/lib", "/lib64"].iter().any(|folder| path.starts_with(folder))
        && !RUNTIME_LIBRARIES.iter().any(|prefix| name.starts_with(prefix))
        && !name.contains("san.so")
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|it| it.to_str()).unwrap_or_default()
}

#[rustfmt::skip]
const RUNTIME_LIBRARIES: [&str; 16] = [
    "ld-", "libc.", "libc-", "libc++", "libclang_rt", "libcrypto", "libdl", "libgcc", "libgomp", "libjemalloc",
    "libm.", "libpthread", "librt", "libruby", "libstd", "libunwind",
];
const LIBRARIES_MAX: usize = 8;
