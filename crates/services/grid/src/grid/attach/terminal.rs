//! Interactive sessions of `ovid grid attach`. The user can edit a line while output arrives, and the input
//! history persists between sessions.

use std::io::{BufRead, BufReader, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, thread};

use anyhow::{Context, bail};
use ovid_agent::text::printable_bytes;
use ovid_server::config::AgentId;
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{Config, Editor, ExternalPrinter};

use crate::grid::control::Connection;

/// The maximum number of lines in the history.
const HISTORY_LINES_MAX: usize = 1000;

/// A terminal with line editing.
pub(super) struct Terminal {
    editor: Editor<(), DefaultHistory>,
    printer: Box<dyn ExternalPrinter + Send>,
    history: Option<PathBuf>,
}

impl Terminal {
    /// Returns `None` if the terminal does not support line editing. The caller then treats it as a pipe.
    pub(super) fn open() -> Option<Self> {
        let config =
            Config::builder().max_history_size(HISTORY_LINES_MAX).ok()?.auto_add_history(true).build();
        let mut editor: Editor<(), DefaultHistory> = Editor::with_config(config).ok()?;
        let printer = Box::new(editor.create_external_printer().ok()?);
        let history = history_file();
        if let Some(history) = &history {
            // The history file does not exist on first use.
            let _ = editor.load_history(history);
        }
        Some(Self { editor, printer, history })
    }

    /// Runs a session with `agent` until the user presses Ctrl-D or Ctrl-C, or the box closes the connection.
    pub(super) fn run_session(
        mut self,
        stream: BufReader<Connection>,
        agent: &AgentId,
    ) -> anyhow::Result<ExitCode> {
        let mut to_box = stream.get_ref().clone();
        let closed = Arc::new(AtomicBool::new(false));
        let (is_closed, printer) = (Arc::clone(&closed), self.printer);
        thread::Builder::new()
            .name("answers".to_owned())
            .spawn(move || show_lines(stream, printer, &is_closed))?;
        let prompt = format!("{agent}> ");
        loop {
            let line = match self.editor.readline(&prompt) {
                Ok(line) => line,
                Err(ReadlineError::Eof | ReadlineError::Interrupted) => return Ok(ExitCode::SUCCESS),
                Err(error) => return Err(error).context("cannot read from the terminal"),
            };
            if let Some(history) = &self.history {
                // A failure to save the history does not end the session.
                let _ = self.editor.append_history(history);
            }
            let sent = to_box.write_all(format!("{line}\n").as_bytes());
            if closed.load(Ordering::Relaxed) || sent.is_err() {
                bail!("the box has closed the connection");
            }
        }
    }
}

fn show_lines(
    mut stream: BufReader<Connection>,
    mut printer: Box<dyn ExternalPrinter + Send>,
    closed: &AtomicBool,
) {
    loop {
        let mut line = Vec::new();
        match stream.read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => break,
            Ok(_) => {
                let line = line.strip_suffix(b"\n").unwrap_or(&line);
                if printer.print(printable_bytes(line, "\t") + "\n").is_err() {
                    break;
                }
            }
        }
    }
    closed.store(true, Ordering::Relaxed);
    let _ = printer.print("the box has closed the connection; press Enter to exit\n".to_owned());
}

/// The history file, in the user's XDG state folder.
fn history_file() -> Option<PathBuf> {
    let state = env::var_os("XDG_STATE_HOME")
        .filter(|folder| !folder.is_empty())
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(env::var_os("HOME")?).join(".local/state")))?;
    let folder = state.join("ovid");
    ovid_agent::private::create_folders(&folder).ok()?;
    Some(folder.join("attach-history"))
}
