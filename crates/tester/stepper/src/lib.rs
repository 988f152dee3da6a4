//! Runs one unmodified program, with its threads and child processes, deterministically in virtual time.
//!
//! The interface is one step: *it is now T, and here is some input*. The program runs until all its threads
//! wait, and the [`Step`] reports its output and its next deadline. Time passes only when the caller says so,
//! which makes waiting free. Clocks, random numbers, thread scheduling, the speed of the disk and process ids
//! are derived from the [`Program`]'s seed, so the same steps give the same output.
//!
//! The program runs under ptrace and a seccomp filter, which needs neither privileges nor namespaces. The
//! same mechanism gives a lab's server a [`Host`] with its own files and network, in virtual time or, with
//! [`supervise`], in real time.
//!
//! **Invariants.**
//! - At most one thread of a program runs at a time, and none runs between steps.
//! - The program can overwrite the memory that it shares with the stepper, but gains no access by that.
//! - A system call is either known to be deterministic, or emulated, or reported in a [`Notice`].
//! - No process outlives its [`Stepper`] or the thread that started it, even if that thread is killed.
//!
//! This is the only crate of the workspace that uses `unsafe`. It knows nothing about other hosts: a
//! server's sockets belong to the [`net::Network`] that the caller provides.

#![cfg_attr(
    target_arch = "aarch64",
    allow(clippy::large_types_passed_by_value, reason = "the registers exceed the limit by 16 bytes there")
)]

mod backtrace;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu"))]
mod capabilities;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu"))]
mod channels;
mod command;
mod costs;
mod coverage;
mod debug_port;
pub mod debuggers;
mod errno;
mod file_attributes;
#[cfg_attr(
    not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu")),
    path = "files/absent.rs"
)]
mod files;
mod focus;
mod hash;
mod hold_point;
#[cfg_attr(
    not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu")),
    path = "host/absent.rs"
)]
mod host;
mod incident;
#[cfg_attr(
    not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu")),
    path = "inherited/absent.rs"
)]
mod inherited;
mod lateness;
#[cfg_attr(
    not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu")),
    path = "absent.rs"
)]
mod linux;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu"))]
mod maps;
pub mod net;
mod session;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu"))]
mod shared;
mod strategy;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu"))]
mod sys;
mod user_limits;
mod variation;
mod work;
// `build.rs` compiles it. This declaration is for rustfmt.
#[cfg(any())]
mod guest;

use std::ffi::OsString;
use std::fmt;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub use self::backtrace::{Backtrace, BusyThread, Dumps, Frame, ProcessStacks, Runtime, StackScope};
pub use self::command::Command;
pub use self::costs::Costs;
pub use self::coverage::{Coverage, CoveredLine};
pub use self::debug_port::DebugPort;
pub use self::file_attributes::FileAttributes;
pub use self::files::root::{Discard, MountSource, Root, RootMount, Share};
pub use self::files::{Files, Image};
pub use self::focus::{Focus, SourceLine};
pub use self::hash::FixedHasher;
pub use self::hold_point::{HoldPoint, Sighting, Synchronisation};
pub use self::host::supervise;
pub use self::incident::{Incident, IncidentKind};
pub use self::inherited::{inherited_file, inherited_listener, wait_for_input};
pub use self::lateness::Lateness;
pub use self::linux::{
    Gdb, Keyboard, StartupCache, Stepper, allow_children, coarse_now, pin_thread, user_limits,
};
pub use self::session::without_session;
pub use self::strategy::Strategy;
pub use self::user_limits::UserLimits;
pub use self::variation::{Ports, Randomness, Seconds, Variation};
pub use self::work::Work;

/// The program to run, and its settings. Two runs are identical if all fields other than `folder`,
/// `stall_limit`, `cancel`, `patches_calls`, `logs_calls` and `reports_missing_calls` are equal.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct Program {
    /// An absolute path, or a name to look up in `PATH`.
    pub path: PathBuf,
    /// The arguments after the program's name.
    pub arguments: Vec<OsString>,
    /// An existing working directory. A program without a `host` sees it as [`WORKING_DIRECTORY`]. One with a
    /// [`Root`] does not use it.
    pub folder: PathBuf,
    /// Determines random numbers and thread scheduling.
    pub seed: u64,
    /// If set, another seed determines one of the two.
    pub second_seed: Option<(Randomness, u64)>,
    /// If set, it determines Python's hashes of strings instead. Processes can share a snapshot of their
    /// start only if they have the same; see [`StartupCache`].
    pub hash_seed: Option<u64>,
    /// The program's process id, from 2 to 32,000. Its threads and children get the following ids. In a
    /// [`Root`], the ids start at 1.
    pub pid: u32,
    /// The calendar time at virtual time 0, which is [`EPOCH_NS`] by default.
    pub epoch_ns: u64,
    /// How its machine differs from the plain one.
    pub variation: Variation,
    /// The variables of the environment, or `None` for those of this process.
    pub environment: Option<Vec<(OsString, OsString)>>,
    /// How long a thread may compute before the real clock preempts it, and how long it may block in the
    /// kernel.
    pub stall_limit: Duration,
    /// Setting this flag ends a step that is stalled.
    pub cancel: Arc<AtomicBool>,
    /// The host of a lab's server. Other programs cannot use sockets.
    pub host: Option<Host>,
    /// What a program without a `host` sees of the machine, as in [`Host::mounts`]. By default, it can write
    /// wherever this process can.
    pub mounts: Vec<Mount>,
    /// Whether a program with a host talks through standard input and output, as the others always do.
    /// Otherwise it has no input, and its output is a log.
    pub is_interactive: bool,
    /// What [`Files::lose_power`] can take of the program's changes.
    pub power_loss: PowerLoss,
    /// The most space that the host's new and changed files may take.
    pub disk_bytes_max: Option<u64>,
    /// The most memory that its processes may use together.
    pub memory_bytes_max: Option<u64>,
    /// Replaces some of the limits on resources, which otherwise start the same on every machine.
    pub limits: Option<UserLimits>,
    /// The absolute paths of the machine's Unix sockets that it can connect to. A run that does so may not
    /// repeat.
    pub machine_sockets: Vec<PathBuf>,
    /// The nominal path of one of the host's files. What the program writes to it goes to [`Step::reports`].
    pub report_file: Option<PathBuf>,
    /// Whether [`Step::redirected_errors`] is filled. The run is the same.
    pub copies_errors: bool,
    /// Whether frequent calls are answered inside the program. This affects only the speed.
    pub patches_calls: bool,
    /// Whether [`Step::calls`] and [`Stepper::failed_calls`] are filled. The run is slower, but the same.
    pub logs_calls: bool,
    /// Whether the calls that virtual time lacks cause a [`Notice::Missing`], or a [`Notice::Refused`] if the
    /// program seems to depend on them, and whether [`Step::incidents`] is filled. The run is the same.
    pub reports_missing_calls: bool,
    /// Whether it is a test's command in the user's own surroundings. Python then gets no further variables,
    /// and a step ends before a test binary of Go exits; see [`Step::ending_go_test`].
    pub is_users_test: bool,
}

impl Program {
    /// A program without arguments.
    pub fn new(path: impl Into<PathBuf>, folder: impl Into<PathBuf>, seed: u64) -> Self {
        Self {
            path: path.into(),
            arguments: Vec::new(),
            folder: folder.into(),
            seed,
            second_seed: None,
            hash_seed: None,
            pid: 1000,
            epoch_ns: EPOCH_NS,
            variation: Variation::default(),
            environment: None,
            stall_limit: Duration::from_secs(10),
            cancel: Arc::default(),
            host: None,
            mounts: Vec::new(),
            is_interactive: false,
            power_loss: PowerLoss::Harmless,
            disk_bytes_max: None,
            memory_bytes_max: None,
            limits: None,
            machine_sockets: Vec::new(),
            report_file: None,
            copies_errors: false,
            patches_calls: true,
            logs_calls: false,
            reports_missing_calls: false,
            is_users_test: false,
        }
    }
}

/// The settings for holding threads between their system calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Preemption {
    /// Determines the holds, together with [`Program::seed`].
    pub seed: u64,
    /// The longest hold.
    pub longest: Duration,
    /// The highest [`Hold::number`].
    pub count_max: u64,
    /// Must not change once a thread has run with these settings.
    pub focus: Option<Focus>,
    /// It applies to the processes that have not had these or other settings before.
    pub strategy: Strategy,
    /// If it is set, the seed chooses no holds.
    pub lateness: Option<Lateness>,
    /// One more hold, after number `count_max`.
    pub point: Option<HoldPoint>,
    /// Whether a step ends at the last hold, with [`Step::shown_threads`]. That changes the rest of the run.
    pub takes_stacks: bool,
    /// Whether the program is a plain suite: it is alone in its run, and its tests are short.
    pub is_for_suite: bool,
    /// Whether a few holds are much longer than `longest`.
    pub has_stalls: bool,
}

impl Preemption {
    /// Settings with these fields, and the seed's strategy.
    pub fn new(seed: u64, longest: Duration, count_max: u64) -> Self {
        Self {
            seed,
            longest,
            count_max,
            focus: None,
            strategy: Strategy::of_seed(seed),
            lateness: None,
            point: None,
            takes_stacks: false,
            is_for_suite: false,
            has_stalls: false,
        }
    }
}

/// A thread has been held between two system calls.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hold {
    /// From 1; see [`Stepper::set_hold_count`].
    pub number: u64,
    /// By the program's clock.
    pub during_ns: std::ops::Range<u64>,
    /// The source line, the function or the event.
    pub place: String,
    /// The same in every run for the same instruction. A hold at an unlock has none.
    pub site: Option<u64>,
    /// The id that the program sees.
    pub thread_id: i32,
    /// Which thread was held where, and what ran meanwhile.
    pub text: String,
}

/// What a power loss can take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PowerLoss {
    /// Nothing.
    #[default]
    Harmless,
    /// The last unsynced writes to each file, and the last rename. This is the fault model of the labs.
    InOrder,
    /// Whatever ext4 has not made durable.
    Ext4,
    /// Everything that [`Self::InOrder`] can take, whatever the seed.
    Total,
}

/// Something of which a program may use only so much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// See [`Program::disk_bytes_max`].
    Disk,
    /// See [`Program::memory_bytes_max`].
    Memory,
}

/// How a program waits for a [`Keyboard`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attention {
    /// It works, or waits for something else.
    None,
    /// It also waits for other files, or for a timeout.
    Divided,
    /// A thread waits for nothing else.
    Full,
}

/// Why a program is copied.
#[derive(Clone, Copy, Debug)]
pub enum Purpose<'a> {
    /// For a snapshot, which never runs. Its memory is subtracted from this number of bytes, and the error is
    /// `OutOfMemory` if that is not enough.
    Saving(&'a std::cell::Cell<u64>),
    /// To continue from a snapshot.
    Restoring,
}

/// The machine that a server appears to run on. It can signal only its own processes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Host {
    /// The longest matching mount applies to a path. If two have the same real path, the server is told the
    /// first one's. Without a mount for `/`, the remaining paths are writable.
    pub mounts: Vec<Mount>,
    /// In virtual time, this makes the host a container, which has no `mounts`.
    pub root: Option<Root>,
    /// In real time, the server's loopback network, or `None` for the machine's.
    pub network: Option<NetworkPlan>,
    /// In virtual time, the address of the interface `eth0`, if the host has one. Any user may then bind
    /// ports below 1024, as in a container.
    pub address: Option<Ipv4Addr>,
    /// The host name, or `None` for the machine's.
    pub name: Option<String>,
    /// In real time, the descriptor of a Landlock ruleset that restricts the server. Virtual time derives
    /// one from the mounts.
    pub landlock: Option<i32>,
    /// A folder that the ruleset allows, for the files that the stepper shows to the server.
    pub temporary: Option<PathBuf>,
}

/// Shows a file or folder at another path. Both paths are absolute and canonical.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Mount {
    /// The path that the program uses.
    pub shown: PathBuf,
    /// The path on the machine.
    pub real: PathBuf,
    /// Whether the program may change the files.
    pub is_writable: bool,
    /// In virtual time, a writable folder that is shown elsewhere belongs to the host's [`Files`], and the
    /// real one never changes. It starts with this image, or else with what the real one has.
    pub image: Option<Image>,
    /// The host's own folders that have this flag are one file system, so a file can be renamed or linked
    /// between them. A program may start in any folder inside them.
    pub is_joined: bool,
}

impl Mount {
    /// Shows `real` at `shown`.
    pub fn new(shown: impl Into<PathBuf>, real: impl Into<PathBuf>, is_writable: bool) -> Self {
        Self { shown: shown.into(), real: real.into(), is_writable, image: None, is_joined: false }
    }

    /// Whether it shows something other than what the machine has at that path.
    pub fn is_moved(&self) -> bool {
        self.shown.as_os_str() != self.real.as_os_str()
    }

    /// Whether it belongs to the host's [`Files`] in virtual time.
    pub fn is_own(&self) -> bool {
        self.is_writable && (self.is_moved() || self.image.is_some())
    }
}

/// Where a host's loopback network is on the machine.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NetworkPlan {
    /// A port that the caller keeps bound on 127.0.0.1, for TCP and UDP.
    pub port: u16,
    /// An existing folder that is shared with the relay.
    pub folder: PathBuf,
}

impl NetworkPlan {
    /// A plan with these fields.
    pub fn new(port: u16, folder: impl Into<PathBuf>) -> Self {
        Self { port, folder: folder.into() }
    }
}

/// The result of a step.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Step {
    /// The program's output, in order.
    pub output: Vec<Output>,
    /// The writes to [`Program::report_file`], each with the id of its process.
    pub reports: Vec<(i32, Vec<u8>)>,
    /// The first MiB of the error output that is not in [`Step::output`], with the ids of its processes. That
    /// includes the writes to a file whose name ends in `.` and that id, as a sanitizer's `log_path` does.
    pub redirected_errors: Vec<(i32, Vec<u8>)>,
    /// Each [`Command`] that has for the first time got data from a socket of another program, or connected
    /// to its Unix socket.
    pub served_commands: Vec<u64>,
    /// The program's clock at the end of the step. Calls take a little virtual time, so it is usually later
    /// than the start of the step.
    pub now_ns: u64,
    /// When the program needs its next step if no input arrives, or `None` if it only waits for input.
    pub deadline_ns: Option<u64>,
    /// The status of the first process, once all processes have exited.
    pub exit: Option<ExitStatus>,
    /// The status of the first process, even if others still run.
    pub first_exit: Option<ExitStatus>,
    /// The number and the status of each [`Command`] whose first process has exited in this step.
    pub command_exits: Vec<(u64, ExitStatus)>,
    /// Set if a server's thread is about to change a file, or waits for a sync.
    pub disk_use: Option<DiskUse>,
    /// Whether a server's thread is about to rename or delete a file.
    pub is_replacing_file: bool,
    /// Whether the step has caused an event of inotify, for which another program with the same files may
    /// wait.
    pub has_file_events: bool,
    /// The holds that have ended; see [`Stepper::set_preemption`].
    pub holds: Vec<Hold>,
    /// The number of the latest hold that has begun.
    pub hold_count: u64,
    /// The new part of the trail of a [`HoldPoint`].
    pub sightings: Vec<Sighting>,
    /// With [`Preemption::takes_stacks`], the ids of the held thread and of the first rival that has to wait.
    pub shown_threads: Vec<i32>,
    /// See [`Program::reports_missing_calls`].
    pub incidents: Vec<Incident>,
    /// The id of a test binary of Go that is about to exit with status 0.
    pub ending_go_test: Option<i32>,
    /// Whether a sync has given an error.
    pub has_failed_sync: bool,
    /// A hash of everything that a server has written to its sockets so far, including the times of the
    /// writes.
    pub digest: u64,
    /// With [`Program::logs_calls`], a line for each system call that has ended: the virtual time in seconds,
    /// the thread, the call and its result. A call that outlasts its step also gets a line in that step.
    pub calls: Vec<String>,
}

/// A change to a file that is about to happen, or a sync that has begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskUse {
    /// `write`, `truncate`, `sync`, `rename`, `delete` or `change`.
    pub verb: &'static str,
    /// The file's name without its folder. It is empty if it is not known.
    pub name: Vec<u8>,
    /// The length of a write.
    pub bytes: u64,
    /// The number of the file that is written or synced. It outlasts a rename.
    pub file: Option<u64>,
}

/// One write to standard output or standard error.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Output {
    /// The program's clock at the time of the write.
    pub at_ns: u64,
    /// The stream that was written to.
    pub stream: Stream,
    /// The number of the [`Command`] whose stream it is, or `None` for the program's.
    pub command: Option<u64>,
    /// Not necessarily whole lines.
    pub bytes: Vec<u8>,
}

/// An output stream of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Out,
    /// Standard error.
    Error,
}

/// An action of the program that the stepper cannot make deterministic. The text completes the sentence "The
/// program ...".
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Notice {
    /// The call was refused. The run stays deterministic, but may differ from a run in real time.
    Refused(String),
    /// The call was allowed, and its result may differ between runs.
    Leak(String),
    /// The real clock has decided how far a thread got before it reacted to another, or to a signal.
    Unrepeatable(String),
    /// The call has succeeded, but lacks an effect that it has on Linux.
    Ignored(String),
    /// The calls work, but take longer than on Linux.
    Slowed(String),
    /// Its threads cannot be held between their system calls.
    Unpreempted(String),
    /// The call has failed as it does in many containers. Most programs then use another.
    Missing(String),
    /// The call has failed at a bound of the host that the user's machine may lack. Many programs do not
    /// mind.
    Restricted(String),
}

impl Notice {
    /// Python has not stopped at this place, because it has no [`debuggers::Terminal`].
    pub fn of_breakpoint(place: &str) -> Self {
        Self::Ignored(format!("{BREAKPOINT} at {place} without a terminal"))
    }

    /// The program has tried to reach a socket that is not among its [`Program::machine_sockets`].
    pub fn of_machine_socket(path: &std::path::Path) -> Self {
        Self::Refused(format!("{MACHINE_SOCKET} {}", path.display()))
    }

    /// Whether healthy programs cause it too, so that it matters only after a failure.
    pub fn is_probe(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Restricted(_))
    }

    /// Whether it comes from [`Notice::of_machine_socket`].
    pub fn is_machine_socket(&self) -> bool {
        matches!(self, Self::Refused(what) if what.starts_with(MACHINE_SOCKET))
    }

    /// Whether it comes from [`Notice::of_breakpoint`].
    pub fn is_breakpoint(&self) -> bool {
        matches!(self, Self::Ignored(what) if what.starts_with(BREAKPOINT))
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(what) => write!(f, "{what}, which virtual time does not support"),
            Self::Leak(what) => write!(f, "{what}, which can make runs with the same seed differ"),
            Self::Unrepeatable(what) => write!(
                f,
                "{what}, so the real clock decided its number of rounds (a sleep or a yield in each round avoids that)"
            ),
            Self::Unpreempted(what) => {
                write!(f, "{what}, where threads switch only at system calls, so races can go unnoticed")
            }
            Self::Missing(what) => write!(f, "{what}, which fails in virtual time as in many containers"),
            Self::Restricted(what) => write!(f, "{what}"),
            Self::Slowed(what) => write!(f, "{what}, which virtual time slows down"),
            Self::Ignored(what) => write!(f, "{what}, which has no effect in virtual time"),
        }
    }
}

/// Why a program could not start or continue. After an error, the [`Stepper`] can only be dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// This machine cannot run programs in this way, for the given reason.
    Unavailable(String),
    /// The program could not be executed, for the given reason.
    Start(String),
    /// A thread is blocked in the named system call, which the stepper cannot wait for.
    Blocked(String),
    /// [`Program::cancel`] was set.
    Cancelled,
    /// The stepper lost control of the program, for example because something else killed it.
    Lost(String),
    /// The program has reached a limit, in the process with this name.
    Limit(Resource, String),
    /// The real files behind the host's cannot be read or written, for the given reason.
    Files(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(why) => write!(f, "virtual time is not available here: {why}"),
            Self::Start(why) => f.write_str(why),
            Self::Blocked(call) => {
                write!(f, "a thread is blocked in the system call {call}, which virtual time cannot wait for")
            }
            Self::Limit(Resource::Disk, name) => write!(f, "`{name}` has reached the limit on files"),
            Self::Limit(Resource::Memory, name) => write!(f, "`{name}` has reached the limit on memory"),
            Self::Files(why) => write!(f, "ovid cannot provide its files: {why}"),
            Self::Cancelled => f.write_str("the run was cancelled"),
            Self::Lost(why) => write!(f, "cannot trace the program: {why}"),
        }
    }
}

impl std::error::Error for Error {}

/// The code with which a process has exited, or minus the signal that has killed it.
pub fn exit_code(status: ExitStatus) -> i32 {
    #[cfg(unix)]
    if let Some(signal) = std::os::unix::process::ExitStatusExt::signal(&status) {
        return -signal;
    }
    status.code().unwrap_or(1)
}

/// The calendar time at virtual time 0: the start of 2024 in UTC.
pub const EPOCH_NS: u64 = 1_704_067_200_000_000_000;
/// The value of the monotonic clocks at virtual time 0.
pub const BOOT_NS: u64 = 1_000_000_000_000;
/// How many CPUs a host appears to have.
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"), target_env = "gnu"))]
const CPUS: u64 = 4;
/// The path at which every program sees its [`Program::folder`], so that the real path cannot affect a run.
pub const WORKING_DIRECTORY: &str = "/dev/shm/node";
const STEP_NS_MAX: u64 = 1_000_000;
const MACHINE_SOCKET: &str = "connects to the machine's socket";
const BREAKPOINT: &str = "calls breakpoint()";
