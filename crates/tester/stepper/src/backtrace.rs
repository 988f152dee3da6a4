//! The stacks of a stopped program, in any language.

/// A process with its threads.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ProcessStacks {
    /// The id that the program sees.
    pub id: i32,
    /// The name of its executable.
    pub name: String,
    /// What executes its code.
    pub runtime: Runtime,
    /// Oldest first.
    pub threads: Vec<Backtrace>,
    /// Whether a limit has left out threads or their frames.
    pub is_cut: bool,
}

/// A thread that costs much real time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BusyThread {
    /// The id that the program sees.
    pub id: i32,
    /// The same for its process.
    pub process: i32,
    /// Such as "the main thread of `python3`".
    pub name: String,
    /// How long its turns have taken.
    pub real_time: std::time::Duration,
}

/// How much of a program's stacks is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StackScope {
    /// All threads and tasks, with variables.
    All,
    /// The frames of the first blocked threads.
    Deadlock,
    /// Like [`Self::All`], but sure to show where this held thread stands. In Go, its goroutine comes first.
    Held(i32),
}

/// What runtimes have printed about their stacks.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Dumps {
    /// By the id of the process.
    pub texts: ovid_sorted::SortedMap<i32, Vec<u8>>,
    /// Why the text of a process may be missing or incomplete.
    pub failures: ovid_sorted::SortedMap<i32, String>,
}

/// What executes a process's code, and therefore knows its stacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Runtime {
    /// C, C++, Rust, or an interpreter that is not listed here.
    Native,
    /// Go.
    Go,
    /// The `HotSpot` JVM.
    Java,
    /// `CPython`.
    Python,
    /// Node.js.
    Node,
}

/// The stack of a thread, a goroutine or a task.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Backtrace {
    /// The id of its thread, if that is known.
    pub id: Option<i32>,
    /// Such as `thread 1002` or `goroutine 7`.
    pub name: String,
    /// What it does, in words that follow its name.
    pub state: String,
    /// Whether it waits for a lock or a full queue without a timeout, as it would in a deadlock.
    pub is_blocked: bool,
    /// From the innermost on.
    pub frames: Vec<Frame>,
}

/// A call in progress. Its texts come from the program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Frame {
    /// Its function, or an address.
    pub function: String,
    /// The path of its source with a line, or else of its library.
    pub place: String,
    /// Whether it is outside the language's libraries.
    pub is_own: bool,
    /// Python's variables, or Java's locks.
    pub details: Vec<String>,
}

impl Backtrace {
    /// A stack without frames.
    pub fn new(name: impl Into<String>, state: impl Into<String>) -> Self {
        Self { name: name.into(), state: state.into(), ..Self::default() }
    }
}

impl Frame {
    /// A frame without details.
    pub fn new(function: impl Into<String>, place: impl Into<String>, is_own: bool) -> Self {
        Self { function: function.into(), place: place.into(), is_own, details: Vec::new() }
    }

    /// Whether it belongs to a dependency, as far as its path or its Java package tells.
    pub fn is_in_package(&self) -> bool {
        // An installer writes a script such as `bin/gunicorn` for each command of a package.
        let is_launcher = self.function == "<module>"
            && self.place.rsplit_once("/bin/").is_some_and(|(_, name)| !name.contains(['.', '/']));
        is_launcher
            || PACKAGE_FOLDERS.iter().any(|it| self.place.contains(it))
            || JAVA_FRAMEWORKS.iter().any(|it| self.function.starts_with(it))
    }

    /// Whether a path of Python code is in the standard library.
    pub fn is_standard_python(path: &str) -> bool {
        path.starts_with("<frozen")
            || ["/lib/python3.", "/lib64/python3."].iter().any(|it| path.contains(it))
                && !path.contains("-packages/")
    }
}

/// The path of a Go module has its version, even if the build has trimmed the rest.
#[rustfmt::skip]
const PACKAGE_FOLDERS: [&str; 10] = [
    "/site-packages/", "/dist-packages/", "/node_modules/", "/pkg/mod/", "@v0.", "@v1.", "@v2.", "/vendor/",
    "/registry/src/", "/third_party/",
];
/// A JVM's dump does not name the jar of a class.
#[rustfmt::skip]
const JAVA_FRAMEWORKS: [&str; 18] = [
    "org.apache.", "org.springframework.", "org.eclipse.", "org.hibernate.", "org.junit.", "org.postgresql.",
    "com.google.", "com.fasterxml.", "com.mysql.", "com.zaxxer.", "io.netty.", "io.grpc.", "io.vertx.",
    "jakarta.", "kotlin.", "kotlinx.", "scala.", "clojure.",
];
