//! Recognises the language that a process runs.
//!
//! A process gets its [`Language`] when it executes a program. Only the executable's name is known then,
//! because no library is loaded yet. Stacks and holds need a running interpreter, which any executable can
//! embed, so they look at its libraries and symbols instead.

use std::path::Path;

#[cfg(feature = "preemption")]
use crate::Runtime;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    /// The interpreter that has pdb.
    Python,
    /// The launcher `java` itself, which takes the JVM's options.
    Java,
    OtherInterpreted,
    /// Or else unknown.
    Compiled,
}

impl Language {
    /// `executable` is the path that the program sees, or its last part.
    pub(crate) fn of(executable: &Path) -> Self {
        match executable.file_name().unwrap_or_default().as_encoded_bytes() {
            b"java" => Self::Java,
            name if name.starts_with(b"python") => Self::Python,
            name if OTHER_INTERPRETERS.iter().any(|it| name.starts_with(it)) => Self::OtherInterpreted,
            _ => Self::Compiled,
        }
    }

    pub(crate) fn is_interpreted(self) -> bool {
        self != Self::Compiled
    }
}

/// The runtime that can show a process's stacks. `is_go` says whether its executable has a [`GO_SECTION`].
#[cfg(feature = "preemption")]
pub(crate) fn runtime(is_go: bool, has_symbol: impl Fn(&str) -> bool) -> Runtime {
    if is_go {
        return Runtime::Go;
    }
    let marks = [
        ("JVM_DumpThreads", Runtime::Java),
        ("PyGILState_Ensure", Runtime::Python),
        ("node_module_register", Runtime::Node),
    ];
    marks.into_iter().find(|(name, _)| has_symbol(name)).map_or(Runtime::Native, |it| it.1)
}

/// V8 and .NET copy parts of their own code, and would copy a breakpoint too.
#[cfg(all(target_arch = "x86_64", feature = "preemption"))]
pub(crate) fn copies_own_code(exports: impl Fn(&str) -> bool) -> bool {
    ["_ZN2v82V87DisposeEv", "DotNetRuntimeInfo"].into_iter().any(exports)
}

#[cfg(feature = "preemption")]
pub(crate) const GO_SECTION: &str = ".go.buildinfo";
/// How the names of the libraries with these interpreters begin.
#[cfg(all(target_arch = "x86_64", feature = "preemption"))]
pub(crate) const JVM_LIBRARY: &str = "libjvm.so";
#[cfg(all(target_arch = "x86_64", feature = "preemption"))]
pub(crate) const PYTHON_LIBRARY: &str = "libpython3";
const OTHER_INTERPRETERS: [&[u8]; 4] = [b"pypy", b"ruby", b"node", b"java"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_part_of_the_path_decides() {
        for (path, language) in [
            ("/usr/bin/python3.12", Language::Python),
            ("/opt/jdk/bin/java", Language::Java),
            ("/opt/jdk/bin/javac", Language::OtherInterpreted),
            ("/usr/bin/pypy3", Language::OtherInterpreted),
            ("nodejs", Language::OtherInterpreted),
            ("/opt/python/server", Language::Compiled),
            ("", Language::Compiled),
        ] {
            assert_eq!(Language::of(Path::new(path)), language, "{path}");
        }
    }

    #[cfg(feature = "preemption")]
    #[test]
    fn an_embedded_interpreter_yields_to_go_and_to_the_jvm() {
        assert_eq!(runtime(false, |name| name == "PyGILState_Ensure"), Runtime::Python);
        assert_eq!(runtime(false, |_| true), Runtime::Java);
        assert_eq!(runtime(true, |_| true), Runtime::Go);
        assert_eq!(runtime(false, |_| false), Runtime::Native);
    }
}
