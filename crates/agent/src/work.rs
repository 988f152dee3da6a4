//! Work that takes too long for the event loop: computations, which the host does on a separate thread, one after the other, and commands of the
//! host and requests to HTTP servers, several of which run at a time.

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

/// The cost of hashing a password, which also slows down an attacker who guesses (Argon2id, RFC 9106).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PasswordCost {
    /// Memory, in KiB; at least 8.
    pub memory_kib: u32,
    /// The number of passes over the memory; at least 1.
    pub passes: u32,
}

/// A command of the host's operating system. It runs in the folder and with the environment of the host.
///
/// Processes that it leaves in the background live on. They should not keep its output open: the host waits a second for that, and closes it then. A
/// command that still runs when the host ends goes on as well, without a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostCommand {
    /// The program and its arguments. A name without `/` is looked up in the host's `PATH`.
    pub words: Vec<String>,
    /// Variables that are added to the environment.
    pub environment: BTreeMap<String, String>,
    /// The standard input.
    pub input: Bytes,
    /// After this time the host kills the command with its children. Without a limit the command may take as long as it likes.
    pub time_max: Option<Duration>,
    /// How much of the output is returned, in bytes. The end of it is kept, since that is where errors are.
    pub output_bytes_max: usize,
}

impl HostCommand {
    /// Runs a program with arguments, without input, for at most 30 s. Returns up to 4 KiB of output.
    pub fn new(words: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            words: words.into_iter().map(Into::into).collect(),
            environment: BTreeMap::new(),
            input: Bytes::new(),
            time_max: Some(Duration::from_secs(30)),
            output_bytes_max: 4096,
        }
    }

    /// Runs a line of the shell, with the same limits as [`new`](Self::new).
    pub fn shell(line: impl Into<String>) -> Self {
        Self::new(["/bin/sh".to_owned(), "-c".to_owned(), line.into()])
    }
}

/// The result of a [`HostCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandResult {
    /// How it has ended.
    pub exit: CommandExit,
    /// What it has written to its standard output and its standard error, in the order of writing, or the end of that.
    pub output: Bytes,
    /// How much it has written, in bytes.
    pub output_bytes: u64,
}

impl CommandResult {
    /// A command that has exited with this status after it has written `output`.
    pub fn exited(status: i32, output: impl Into<Bytes>) -> Self {
        let output = output.into();
        Self { exit: CommandExit::Status(status), output_bytes: output.len() as u64, output }
    }
}

/// How a command has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandExit {
    /// It has exited with this status.
    Status(i32),
    /// This signal has killed it.
    Signal(i32),
    /// It took too long, and the host has killed it.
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

/// Work for the host. The same computation gives the same result everywhere; a command or a request need not.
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
    /// Run a command of the host.
    Run(HostCommand),
    /// Send a request to an HTTP server.
    Fetch(Box<Fetch>),
    /// Carry out a transaction in a Postgres database.
    #[cfg(feature = "full")]
    Sql(Box<super::SqlTransaction>),
}

/// The result of a work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    /// A password's hash.
    Hash(String),
    /// Whether the password matches the hash.
    Matches(bool),
    /// The result of a command.
    Ran(CommandResult),
    /// The response of an HTTP server. Trailers follow its headers.
    Fetched(HttpResponse),
    /// A transaction has committed. These are the rows that its statements have returned, in order.
    #[cfg(feature = "full")]
    Selected(Vec<Vec<super::SqlValue>>),
    /// The computation failed, the command could not be started, or there was no response, for this reason.
    Failed(String),
}
