//! Why the stepper could not make a process do something.

use std::{fmt, io};

use super::table;
use crate::errno::Errno;

#[derive(Debug)]
pub(crate) enum TraceError {
    /// The process has died, which need not end the run.
    Died,
    /// The run is over, and `Stepper::failure` has the reason.
    Failed,
    /// The kernel has refused an injected call. The process can continue.
    Call { number: i64, errno: Errno },
    /// The process's memory cannot be accessed.
    Memory(Errno),
    /// A call of the stepper itself has failed.
    Io(io::Error),
    /// The process is in a state that the stepper does not support.
    Unexpected(&'static str),
}

impl fmt::Display for TraceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Died => f.write_str("the process has died"),
            Self::Failed => f.write_str("the process is out of control"),
            Self::Call { number, errno } => {
                write!(f, "{} failed: {}", table::name(*number), io::Error::from(*errno))
            }
            Self::Memory(errno) => write!(f, "cannot access its memory: {}", io::Error::from(*errno)),
            Self::Io(error) => error.fmt(f),
            Self::Unexpected(what) => f.write_str(what),
        }
    }
}

impl From<Errno> for TraceError {
    fn from(errno: Errno) -> Self {
        Self::Memory(errno)
    }
}

impl From<io::Error> for TraceError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}
