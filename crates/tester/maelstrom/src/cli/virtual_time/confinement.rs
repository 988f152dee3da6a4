//! The files of graded nodes. Each node sees the sandbox's folders as they were before the run, and keeps its
//! changes to itself. So it can neither pass messages through files, nor touch the tester's.

use std::path::{Path, PathBuf};
use std::{env, io};

use ovid_engine::{Image, Mount};

/// `scratch` is the tester's folder for its runs, which the nodes do not see.
pub(super) fn mounts(scratch: &Path) -> io::Result<Vec<Mount>> {
    let (submission, scratch) = (env::current_dir()?, scratch.canonicalize()?);
    let named = VARIABLES.into_iter().filter_map(env::var_os).map(PathBuf::from);
    let writable = TEMPORARY.into_iter().map(PathBuf::from).chain(named).chain([submission.clone()]);
    let mut writable: Vec<_> = writable.filter_map(|folder| folder.canonicalize().ok()).collect();
    writable.sort();
    let mut tops = writable.clone();
    tops.dedup_by(|inner, outer| inner.starts_with(outer));

    let mut mounts = vec![Mount::new("/", "/", false)];
    mounts.extend(["/dev", "/proc"].map(|path| Mount::new(path, path, true)));
    for (number, top) in tops.iter().enumerate() {
        let hidden = scratch.clone();
        let image = Image::of_machine(top, &submission, &writable, &scratch, move |path| path == hidden)?;
        let mut mount = Mount::new(top, scratch.join(format!("tree-{number}")), true);
        mount.image = Some(image);
        mounts.push(mount);
    }
    Ok(mounts)
}

const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];
/// These name the other folders to which the sandbox lets a submission write.
const VARIABLES: [&str; 3] = ["HOME", "TMPDIR", "OVID_RUN_DIR"];
