//! The one way to create files and folders that hold data or secrets. Only their owner can use them, whatever
//! the umask is. This module is for hosts and commands: an agent touches no file.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Returns the options for writing a file. If they create it, its mode is 600.
pub fn file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600);
    options
}

/// Like [`fs::write`], but a new file is private.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    file().create(true).truncate(true).open(path)?.write_all(text.as_bytes())
}

/// Creates a folder and its missing parents with mode 700. Existing folders keep their mode.
pub fn create_folders(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// If other users can read the file `path`, or a file below the folder `path`, returns a warning with the
/// command that fixes it.
pub fn exposure(path: &Path) -> Option<String> {
    let path = path.canonicalize().ok()?;
    let is_exposed = [GROUP, OTHERS].into_iter().any(|class| {
        let may_enter = |folder: &Path| fs::metadata(folder).is_ok_and(|it| it.mode() & class & ENTER != 0);
        path.ancestors().skip(1).all(may_enter) && is_readable(&path, class)
    });
    let quoted = path.display().to_string().replace('\'', r"'\''");
    is_exposed
        .then(|| format!("other users can read the data in {}: run chmod -R go= '{quoted}'", path.display()))
}

/// Whether the users in `class` can read data at or below `path`. Symbolic links are not followed.
fn is_readable(path: &Path, class: u32) -> bool {
    let Ok(found) = fs::symlink_metadata(path) else { return false };
    if found.is_dir() && found.mode() & class & ENTER != 0 {
        return fs::read_dir(path).into_iter().flatten().flatten().any(|it| is_readable(&it.path(), class));
    }
    found.is_file() && found.len() > 0 && found.mode() & class & READ != 0
}

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
const READ: u32 = 0o444;
const ENTER: u32 = 0o111;
