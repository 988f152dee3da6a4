//! Work that takes too long for the event loop. An agent hands it to its host, the server that runs the
//! agent. The host runs computations one at a time on a separate thread. It runs operating system commands
//! and HTTP requests concurrently.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use super::{Fetch, HttpResponse};

/// Bytes that must not appear in logs: their `Debug` output hides them.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub Bytes);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(...)")
    }
}

/// The cost parameters for hashing a password (Argon2id, RFC 9106). A higher cost slows down brute-force
/// attacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PasswordCost {
    /// Memory, in KiB; at least 8.
    pub memory_kib: u32,
    /// The number of passes over the memory; at least 1.
    pub passes: u32,
}

/// An operating system command. It runs in the host's working directory and inherits the host's environment.
///
/// Background processes that the command starts keep running after it exits. They should not keep its output
/// pipe open, because the host waits only one second for them before it closes the pipe. If the host exits
/// while the command is running, the command keeps running with no time limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostCommand {
    /// The program and its arguments. A name without `/` is looked up in the host's `PATH`.
    pub words: Vec<String>,
    /// Variables that are added to the environment.
    pub environment: BTreeMap<String, String>,
    /// The standard input.
    pub input: Bytes,
    /// The timeout after which the host kills the command and its children. `None` means no limit.
    pub time_max: Option<Duration>,
    /// The maximum number of output bytes to return. The end of the output is kept, because errors usually
    /// appear there.
    pub output_bytes_max: usize,
}

impl HostCommand {
    /// Creates a command from a program and its arguments, with no input, a 30 s timeout and a 4 KiB output
    /// limit.
    pub fn new(words: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            words: words.into_iter().map(Into::into).collect(),
            environment: BTreeMap::new(),
            input: Bytes::new(),
            time_max: Some(Duration::from_secs(30)),
            output_bytes_max: 4096,
        }
    }

    /// Creates a command that runs `line` in the shell, with the same limits as [`new`](Self::new).
    pub fn shell(line: impl Into<String>) -> Self {
        Self::new(["/bin/sh".to_owned(), "-c".to_owned(), line.into()])
    }
}

/// The result of a [`HostCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandResult {
    /// How the command exited.
    pub exit: CommandExit,
    /// The command's interleaved standard output and standard error, or their tail if they exceeded the
    /// limit.
    pub output: Bytes,
    /// The total size of the output in bytes, before truncation.
    pub output_bytes: u64,
}

impl CommandResult {
    /// Creates the result of a command that wrote `output` and exited with `status`.
    pub fn exited(status: i32, output: impl Into<Bytes>) -> Self {
        let output = output.into();
        Self { exit: CommandExit::Status(status), output_bytes: output.len() as u64, output }
    }
}

/// How a command exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandExit {
    /// The command exited with this status.
    Status(i32),
    /// The command was killed by this signal.
    Signal(i32),
    /// The command timed out, and the host killed it.
    TimedOut,
}

impl fmt::Display for CommandExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(f, "exit status {status}"),
            Self::Signal(signal) => write!(f, "killed by signal {signal}"),
            Self::TimedOut => f.write_str("timed out"),
        }
    }
}

/// Work for the host to run. Password hashing and checking are deterministic, but the other kinds need not
/// be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// Hash a password. The result is a string in PHC format, which includes the salt and the cost.
    HashPassword {
        /// The password.
        password: Secret,
        /// Sixteen random bytes.
        salt: [u8; 16],
        /// The cost of the hash.
        cost: PasswordCost,
    },
    /// Check a password against a hash.
    CheckPassword {
        /// The password.
        password: Secret,
        /// The result of [`Work::HashPassword`].
        hash: String,
    },
    /// Run an operating system command.
    Run(HostCommand),
    /// Send a request to an HTTP server.
    Fetch(Box<Fetch>),
    /// Execute a transaction in a Postgres database.
    #[cfg(feature = "service")]
    Sql(Box<super::SqlTransaction>),
}

/// The result of a [`Work`] item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    /// A password's hash.
    Hash(String),
    /// Whether the password matches the hash.
    Matches(bool),
    /// The result of a command.
    Ran(CommandResult),
    /// The response from an HTTP server. Any trailers are appended to its headers.
    Fetched(HttpResponse),
    /// The rows that a committed transaction's statements returned, in order.
    #[cfg(feature = "service")]
    Selected(Vec<Vec<super::SqlValue>>),
    /// The reason for a failure: a computation failed, a command could not be started, or a request got no
    /// response.
    Failed(String),
}
