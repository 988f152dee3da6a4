//! The environment variables of a terminal session.
//!
//! The size of the environment affects the addresses of the program's stack and heap, and some hash tables
//! are ordered by address. Variables that describe the terminal session are therefore left out, so that a run
//! can be reproduced in another terminal.

use std::ffi::OsString;

use ovid_sorted::SortedMap;

/// Those of the variables that a program in virtual time gets.
pub fn without_session(
    given: impl IntoIterator<Item = (OsString, OsString)>,
) -> SortedMap<OsString, OsString> {
    let is_of_session = |name: &OsString| {
        let name = name.to_string_lossy();
        SESSION.split(' ').any(|rule| rule.strip_suffix('*').map_or(name == rule, |it| name.starts_with(it)))
    };
    given.into_iter().filter(|(name, _)| !is_of_session(name)).collect()
}

const SESSION: &str = "_ OLDPWD SHLVL COLUMNS LINES DISPLAY WINDOWID STY COLORTERM LS_COLORS GPG_TTY TERM \
                       TERM_* TMUX* SSH_* XDG_SESSION_* DBUS_* GNOME_* KONSOLE_* KITTY_* ALACRITTY_* \
                       VSCODE_* WT_* WSL_INTEROP INVOCATION_ID JOURNAL_STREAM SYSTEMD_EXEC_PID \
                       OVID_TERMINAL_FD OVID_LISTENER_FD OVID_SOURCES";
