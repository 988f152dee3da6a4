//! The program's environment variables.
//!
//! The size of the environment affects the addresses of the program's stack and heap, and some hash tables
//! are ordered by address. Variables that describe the terminal session are therefore left out, so that a run
//! can be reproduced in another terminal.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use crate::{Program, WORKING_DIRECTORY};

pub(super) fn variables(program: &Program) -> BTreeMap<OsString, OsString> {
    let is_of_session = |name: &OsString| {
        let name = name.to_string_lossy();
        SESSION.split(' ').any(|rule| rule.strip_suffix('*').map_or(name == rule, |it| name.starts_with(it)))
    };
    let given = program.environment.clone().unwrap_or_else(|| std::env::vars_os().collect());
    let mut variables: BTreeMap<_, _> = given.into_iter().filter(|(name, _)| !is_of_session(name)).collect();
    if program.host.is_some() {
        variables.remove(OsStr::new("PWD"));
        // For `request_stacks`.
        variables.insert("PYTHONFAULTHANDLER".into(), "1".into());
    } else {
        variables.insert("PWD".into(), WORKING_DIRECTORY.into());
        variables.insert("TMPDIR".into(), "/dev/shm".into());
    }
    // Otherwise the first run would write bytecode caches, and later runs would read them.
    variables.insert("PYTHONDONTWRITEBYTECODE".into(), "1".into());
    // The JVM shares its performance counters with other JVMs through files in /tmp. And a hot loop must wait
    // for its compiler, which it could otherwise keep from running until the real clock preempts it.
    let java = variables.entry("JAVA_TOOL_OPTIONS".into()).or_default();
    java.push(if java.is_empty() { "" } else { " " });
    java.push("-XX:-UsePerfData -XX:-BackgroundCompilation");
    variables
}

const SESSION: &str = "_ OLDPWD SHLVL COLUMNS LINES DISPLAY WINDOWID STY COLORTERM LS_COLORS GPG_TTY TERM \
                       TERM_* TMUX* SSH_* XDG_SESSION_* DBUS_* GNOME_* KONSOLE_* KITTY_* ALACRITTY_* \
                       VSCODE_* WT_* WSL_INTEROP INVOCATION_ID JOURNAL_STREAM SYSTEMD_EXEC_PID";
