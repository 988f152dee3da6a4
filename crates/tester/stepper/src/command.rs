//! The description of a command that starts inside a running host.

use std::ffi::OsString;
use std::path::PathBuf;

/// A further program for a running host. It shares the host's processes, files and network.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Command {
    /// The program's name, which is looked up in its `PATH`, and its arguments.
    pub words: Vec<OsString>,
    /// Variables on top of those with which the host's program has started.
    pub environment: Vec<(OsString, OsString)>,
    /// Replaces [`Root::user`](crate::Root::user). A host without a root ignores it.
    pub user: Option<String>,
    /// An existing folder, in place of the one in which the host's program has started.
    pub directory: Option<PathBuf>,
    /// All of its standard input.
    pub input: Vec<u8>,
}

impl Command {
    /// A command without input, which starts as the host's program did.
    pub fn new(words: Vec<OsString>) -> Self {
        Self { words, environment: Vec::new(), user: None, directory: None, input: Vec::new() }
    }
}
