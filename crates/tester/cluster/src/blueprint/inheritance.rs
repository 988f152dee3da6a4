//! The surroundings of the user's shell, for hosts that inherit them: its variables, and the folders around
//! the project and around the home folder.

use std::env;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ovid_agent::sorted::SortedSet;
use ovid_engine::Image;

use super::temporary::{is_temporary, needed_temporary, temporary_entry, temporary_folders, temporary_paths};

#[derive(Debug)]
pub struct Inheritance {
    /// The folders that each host copies on writing, at their real paths. None is inside another.
    pub(crate) trees: Vec<(PathBuf, Image)>,
}

impl Inheritance {
    /// Hosts see the temporary files that the `texts` name, and nothing that `omits` selects. `scratch` gets
    /// copies of the project's files that are used.
    pub fn new<'a>(
        project: &Path,
        texts: impl Iterator<Item = &'a str>,
        scratch: &Path,
        omits: impl Fn(&Path) -> bool + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let variables = shell_variables();
        let home = env::home_dir().and_then(|it| it.canonicalize().ok()).filter(|it| it.is_dir());
        let own: Vec<_> = home.into_iter().chain([project.to_owned()]).collect();
        let mut needed = needed_temporary(&variables);
        let values = variables.iter().filter_map(|(_, value)| value.to_str()).flat_map(temporary_paths);
        needed.extend(texts.flat_map(temporary_paths).chain(values).filter_map(|it| temporary_entry(&it)));
        let mut tops: SortedSet<PathBuf> = temporary_folders().map(|(path, _)| path.into()).collect();
        tops.extend(own.iter().filter_map(|it| top(it)));
        let (needed, omits) = (Arc::new(needed), Arc::new(omits));
        let tree = |top: PathBuf| {
            let (needed, omits) = (Arc::clone(&needed), Arc::clone(&omits));
            let hides_entries = !own.contains(&top);
            let image = Image::of_machine(&top, project, &own, scratch, move |path| {
                hides_entries && path.parent().is_some_and(is_temporary) && !needed.contains(path)
                    || omits(path)
            })?;
            Ok((top, image))
        };
        let trees = tops.into_iter().map(tree).collect::<io::Result<_>>()?;
        Ok(Self { trees })
    }
}

/// The variables that hosts inherit with the surroundings, in order. Those that differ between two terminals
/// are left out, because they would change a run, if only by moving the stack.
pub(super) fn shell_variables() -> Vec<(OsString, OsString)> {
    let is_left_out = |name: &str| {
        let mut rules = LEFT_OUT.split_whitespace();
        rules.any(|rule| rule.strip_suffix('*').map_or(name == rule, |it| name.starts_with(it)))
    };
    let all = ovid_engine::without_session(env::vars_os()).into_iter();
    all.filter(|(name, _)| !is_left_out(&name.to_string_lossy())).collect()
}

/// The outermost folder around a path that does not belong to the operating system.
fn top(path: &Path) -> Option<PathBuf> {
    let is_of_system = |folder: &Path| SYSTEM.iter().any(|it| folder == Path::new(it));
    path.ancestors().take_while(|it| !is_of_system(it)).last().map(Into::into)
}

/// The kernel reads the files in these folders directly, which is faster.
const SYSTEM: [&str; 10] =
    ["/", "/dev", "/etc", "/proc", "/run", "/sys", "/usr", "/usr/lib", "/usr/local", "/var"];
/// First what a host sets itself, and then what describes a login, a terminal, a prompt or one command.
const LEFT_OUT: &str = "
    PWD TMPDIR TMP TEMP ANTITHESIS_* OVID_RUN_DIR OVID_HOST OVID_SAVED_FAILURES
    XDG_SEAT* XDG_VTNR XDG_ACTIVATION_TOKEN XAUTHORITY WAYLAND_DISPLAY SESSION_MANAGER DESKTOP_STARTUP_ID
    GIO_LAUNCHED_* MANAGERPID MEMORY_PRESSURE_* MOTD_SHOWN WINDOWPATH SWAYSOCK I3SOCK HYPRLAND_* KRB5CCNAME
    TTY WINDOW TERMCAP COLORFGBG VTE_VERSION ITERM_* LC_TERMINAL* WEZTERM_* GHOSTTY_* ZELLIJ* TILIX_ID
    TERMINATOR_* TERMINAL_EMULATOR SHELL_SESSION_ID NVIM INSIDE_EMACS GIT_ASKPASS
    STARSHIP_SESSION_KEY ATUIN_* MCFLY_* P9K_* _P9K_* POSH_* DIRENV_* __MISE_*
    SUDO_COMMAND";
