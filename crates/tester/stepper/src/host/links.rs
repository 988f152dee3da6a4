//! Reads the machine's symbolic links. Most paths lead into the installed system, which does not change
//! during a run, so all hosts and seeds of a thread share what is known about it.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ovid_sorted::SortedMap;

use super::tracee::Errno;

/// `None` for a file that is no link.
type Target = Option<Rc<[u8]>>;

thread_local! {
    /// The files that exist.
    static INSTALLED: RefCell<SortedMap<Vec<u8>, Target>> = const { RefCell::new(SortedMap::new()) };
}

/// The target of a link, or `None` if there is certainly no link at this path.
pub(super) fn target(path: &Path) -> Result<Option<PathBuf>, Errno> {
    match fs::read_link(path).map_err(Errno::from) {
        Err(Errno::INVAL | Errno::NOENT | Errno::NOTDIR) => Ok(None),
        result => result.map(Some),
    }
}

/// The same for a path in the installed system. Unless `keeps_links`, only their absence is remembered.
pub(super) fn installed_target(path: &[u8], keeps_links: bool) -> Result<Target, Errno> {
    INSTALLED.with_borrow_mut(|known| {
        if let Some(target) = known.get(path).filter(|it| it.is_none() || keeps_links) {
            return Ok(target.clone());
        }
        let target = match fs::read_link(OsStr::from_bytes(path)).map_err(Errno::from) {
            Ok(target) => Some(target.as_os_str().as_bytes().into()),
            Err(Errno::INVAL) => None,
            Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
            Err(errno) => return Err(errno),
        };
        if known.len() >= INSTALLED_MAX {
            known.clear();
        }
        known.insert(path.to_vec(), target.clone());
        Ok(target)
    })
}

const INSTALLED_MAX: usize = 10_000;
