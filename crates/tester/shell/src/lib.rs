//! Users' command lines and their output, as text. Nothing here starts a program.

mod output;
mod paths;
mod words;

use ovid_agent::sorted::SortedMap;

pub use self::output::{Ending, describe_exit, excerpt, quotation, symptom_words};
pub use self::paths::{in_path, is_executable, parent};
pub use self::words::{Word, commands, first_syntax, program, quoted, unknown};

/// A script for `sh -c`.
#[derive(Clone, Debug)]
pub struct Command {
    pub text: String,
    /// Where the user has written it.
    pub line: usize,
    pub env: SortedMap<String, String>,
    /// The server in whose container it runs.
    pub service: Option<u32>,
}
