//! Writing to the standard output and standard error of a command. The reading process may close them at any
//! time, as in `ovid ... | head`.

use std::error::Error;
use std::io::{self, Write};

use thiserror::Error;

use super::printable;

/// Marks a broken pipe error as coming from a command's output, to distinguish it from a broken socket.
#[derive(Debug, Error)]
#[error("standard output was closed")]
struct ClosedOutput;

/// Wraps a broken pipe error in `ClosedOutput`, so that [`is_closed_output`] recognizes it.
pub(super) fn mark_closed(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::BrokenPipe { io::Error::new(error.kind(), ClosedOutput) } else { error }
}

/// Whether a write to [`stdout`](super::stdout) failed because the reader has closed the pipe.
pub fn is_closed_output(error: &(dyn Error + 'static)) -> bool {
    error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref)
        .is_some_and(<dyn Error + Send + Sync>::is::<ClosedOutput>)
}

/// Prints the final result of a command. A closed pipe is ignored, so that the exit status still reports the
/// result.
pub fn print_result(text: &str) -> io::Result<()> {
    let mut stdout = super::stdout();
    match writeln!(stdout, "{text}").and_then(|()| stdout.flush()) {
        Err(error) if is_closed_output(&error) => Ok(()),
        other => other,
    }
}

/// Prints a line to standard error, with control characters escaped. Unlike `eprintln!`, it does not panic if
/// the pipe is closed.
pub fn print_note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", printable(text, "\n"));
}
