//! The machine's folders with which the hosts start.

use std::io;
use std::path::{Path, PathBuf};

use ovid_engine::Image;

#[derive(Debug)]
pub struct Folders {
    /// The canonical path of the user's folder, and its image.
    pub source: PathBuf,
    pub image: Image,
    /// What the servers have in its place.
    pub server_folder: Option<ServerFolder>,
    pub omissions: Omissions,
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

impl Omissions {
    /// The image of a folder, without these and without the `hidden` paths.
    pub fn image(&self, source: &Path, hidden: &[PathBuf]) -> io::Result<Image> {
        let (left_out, is_foreign) = ([&self.outputs, hidden].concat(), self.is_foreign);
        Image::of_project(source, &self.scratch, move |path| {
            left_out.iter().any(|it| it == path) || is_foreign(path)
        })
    }
}
