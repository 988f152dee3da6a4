//! The machine's folders with which the hosts start.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use ovid_engine::Image;

use super::inheritance::{Inheritance, shell_variables};

#[derive(Debug)]
pub struct Folders {
    /// The canonical path of the user's folder, and its image.
    pub source: PathBuf,
    pub image: Image,
    /// What the servers have in its place.
    pub server_folder: Option<ServerFolder>,
    pub omissions: Omissions,
    /// Set if the hosts have the surroundings of the user's shell.
    pub inheritance: Option<Inheritance>,
    /// Whether the path of `source` leads to a host's own folder too, because a build has recorded it.
    pub has_alias: bool,
    /// The names of further variables that the hosts get without an inheritance.
    pub kept_variables: Vec<String>,
}

#[derive(Debug)]
pub struct ServerFolder {
    /// Canonical.
    pub source: PathBuf,
    pub image: Image,
    /// The canonical paths of the folders and regular files that the servers must not see.
    pub hidden: Vec<PathBuf>,
}

/// What no host may see, because it must not affect a run.
#[derive(Clone, Debug)]
pub struct Omissions {
    /// Gets copies of the files that are used.
    pub scratch: PathBuf,
    /// The canonical paths to which this command writes.
    pub outputs: Vec<PathBuf>,
    /// Recognises the files of other commands, wherever they are.
    pub is_foreign: fn(&Path) -> bool,
}

impl Folders {
    /// The user's variables that the hosts get.
    pub fn variables(&self) -> Vec<(OsString, OsString)> {
        if self.inheritance.is_some() {
            return shell_variables();
        }
        let names = ALWAYS_INHERITED.into_iter().chain(self.kept_variables.iter().map(String::as_str));
        names.filter_map(|name| Some((name.into(), std::env::var_os(name)?))).collect()
    }
}

impl Omissions {
    /// The image of a folder, without these and without the `hidden` paths.
    pub fn image(&self, source: &Path, hidden: &[PathBuf]) -> io::Result<Image> {
        let (left_out, is_foreign) = ([&self.outputs, hidden].concat(), self.is_foreign);
        Image::of_project(source, &self.scratch, move |path| {
            left_out.iter().any(|it| it == path) || is_foreign(path)
        })
    }
}

/// Any other variable would tie a run to the user's shell, if only by moving the stack.
const ALWAYS_INHERITED: [&str; 3] = ["PATH", "JAVA_HOME", "LD_LIBRARY_PATH"];
