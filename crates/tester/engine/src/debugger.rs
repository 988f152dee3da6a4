//! The debuggers that a person can choose, and their settings.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The port for every debugger, unless another is chosen.
pub const DEBUG_PORT: u16 = 5678;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Debugger {
    Gdb,
    Pdb,
    Debugpy,
    Jdb,
}

/// The settings of [`Engine::attach`](crate::Engine::attach).
#[derive(Clone, Debug, Default)]
pub struct Attach {
    /// By default, the one that suits the program.
    pub debugger: Option<Debugger>,
    /// By default, the one that the program's arguments give its agent, or else [`DEBUG_PORT`].
    pub port: Option<u16>,
    /// The user's folder of which [`Program::folder`](crate::Program::folder) is a copy.
    pub sources: Option<PathBuf>,
}

impl FromStr for Debugger {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let known =
            [Self::Gdb, Self::Pdb, Self::Debugpy, Self::Jdb].into_iter().find(|it| it.to_string() == name);
        known.ok_or_else(|| "the debuggers are gdb, pdb, debugpy and jdb".to_owned())
    }
}

impl fmt::Display for Debugger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gdb => "gdb",
            Self::Pdb => "pdb",
            Self::Debugpy => "debugpy",
            Self::Jdb => "jdb",
        })
    }
}
