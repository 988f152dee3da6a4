//! Prompts for a password.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};

use anyhow::{Context, bail};
use ovid_agent::SecretText;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

/// Reads the password from `OVID_CHAT_PASSWORD`, as the `ovid-chat` client does. If that variable is not set,
/// reads it from the terminal without echo.
pub(super) fn ask(user: &str) -> anyhow::Result<SecretText> {
    if let Some(password) = std::env::var_os(VARIABLE) {
        return password
            .into_string()
            .ok()
            .map(SecretText::from)
            .with_context(|| format!("{VARIABLE} is not UTF-8"));
    }
    // Open the terminal directly, because standard input and output may be files or pipes.
    let terminal = File::options().read(true).write(true).open("/dev/tty");
    let Ok(mut terminal) = terminal else {
        bail!("set {VARIABLE}, since there is no terminal to ask for the password")
    };
    let before = tcgetattr(&terminal).context("cannot read the terminal's settings")?;
    write!(terminal, "{user}'s password: ").context("cannot write to the terminal")?;
    let mut silent = before.clone();
    silent.local_modes = (silent.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
    tcsetattr(&terminal, OptionalActions::Flush, &silent).context("cannot turn off the terminal's echo")?;
    let _guard = TerminalGuard { terminal: &terminal, before };
    let mut password = String::new();
    BufReader::new(&terminal).read_line(&mut password).context("cannot read the password")?;
    Ok(password.trim_end_matches(['\r', '\n']).to_owned().into())
}

/// Restores the terminal settings on drop. If Ctrl-C kills the process first, the shell restores them.
struct TerminalGuard<'t> {
    terminal: &'t File,
    before: Termios,
}

impl Drop for TerminalGuard<'_> {
    fn drop(&mut self) {
        let _ = tcsetattr(self.terminal, OptionalActions::Flush, &self.before);
    }
}

const VARIABLE: &str = "OVID_CHAT_PASSWORD";
