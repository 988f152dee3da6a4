//! Translates between the paths that a program sees and the real ones.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use super::procfs::{self, Procfs};
use super::tracee::Errno;
use crate::Mount;

#[derive(Clone)]
pub(super) struct View {
    /// The root comes first.
    mounts: Vec<Mount>,
    by_shown: BTreeMap<Vec<u8>, usize>,
    /// Real paths in read-only mounts that are known to be no links.
    plain: RefCell<BTreeSet<Vec<u8>>>,
}

/// Where a path leads.
pub(super) struct Resolved {
    pub(super) real: PathBuf,
    pub(super) mount: usize,
    pub(super) is_writable: bool,
    /// Whether the kernel takes the same steps to the same file by the original path.
    pub(super) is_native: bool,
}

impl View {
    pub(super) fn new(given: &[Mount]) -> Self {
        let root = given.iter().find(|mount| mount.shown == Path::new("/"));
        let mut mounts = vec![root.cloned().unwrap_or_else(|| Mount::new("/", "/", true))];
        mounts.extend_from_slice(given);
        // Real paths that reach the program keep working.
        mounts.extend(given.iter().map(|mount| Mount::new(&mount.real, &mount.real, mount.is_writable)));
        let places = mounts.iter().enumerate().rev();
        let by_shown = places.map(|(place, mount)| (bytes(&mount.shown).to_vec(), place)).collect();
        Self { mounts, by_shown, plain: RefCell::default() }
    }

    /// The path under which the program sees a real one.
    pub(super) fn shown(&self, real: &Path) -> PathBuf {
        let containing = self.mounts.iter().rev().filter(|mount| is_within(bytes(real), bytes(&mount.real)));
        match containing.max_by_key(|mount| bytes(&mount.real).len()) {
            Some(mount) if mount.is_moved() => {
                path([bytes(&mount.shown), &bytes(real)[bytes(&mount.real).len()..]].concat())
            }
            _ => real.to_owned(),
        }
    }

    /// The real folders that belong to this host alone.
    pub(super) fn own_folders(&self) -> impl Iterator<Item = &Path> {
        self.mounts.iter().filter(|mount| mount.is_moved() && mount.is_writable).map(|mount| &*mount.real)
    }

    /// Resolves `name`, starting in the real folder `base` if it is relative.
    ///
    /// Every symbolic link is followed here, because its target is a path of the view. The only link that is
    /// left to the kernel is a last one in /proc that stands for a file which the program has open.
    pub(super) fn resolve(
        &self,
        base: &Path,
        name: &[u8],
        follows_last: bool,
        procfs: &Procfs<'_>,
    ) -> Result<Resolved, Errno> {
        let is_absolute = name.starts_with(b"/");
        let mut shown = if is_absolute { Vec::new() } else { bytes(&self.shown(base)).to_vec() };
        shown.truncate(if shown == b"/" { 0 } else { shown.len() });
        let mut rest: Vec<Vec<u8>> = components(name).collect();
        let (mut mount, mut links) = (self.mount_of(&shown), 0);
        // A base in /proc has the ids that the program sees, which the kernel does not know.
        let mut is_native = is_absolute || self.real(mount, &shown) == base && !base.starts_with("/proc");
        // Why it is unknown whether the latest component is a link. A mount further down can still be found.
        let mut failure = None;
        let mut may_reopen = None;
        while let Some(component) = rest.pop() {
            let (before, parent) = (mount, shown.len());
            match &component[..] {
                b"" | b"." => continue,
                b".." => {
                    is_native &= !shown.starts_with(b"/proc/");
                    shown.truncate(shown.iter().rposition(|&byte| byte == b'/').unwrap_or(0));
                    mount = self.mount_of(&shown);
                }
                _ => {
                    shown.push(b'/');
                    shown.extend(&component);
                    mount = self.by_shown.get(&shown).copied().unwrap_or(mount);
                }
            }
            let is_moved = self.mounts[mount].is_moved();
            is_native &= mount == before || !is_moved && !self.mounts[before].is_moved();
            let unchanged = self.real(mount, &shown);
            let real = procfs.with_real_ids(unchanged.clone())?;
            let link = procfs.for_supervisor(&real);
            let found = if self.is_plain(mount, &link) { Ok(None) } else { read_link(&link) };
            failure = found.as_ref().err().map(|&Errno(errno)| errno);
            is_native &= failure.is_none() && real == unchanged;
            let Some(mut target) = found.ok().flatten().filter(|_| follows_last || !rest.is_empty()) else {
                continue;
            };
            if procfs::is_magic_link(&link) {
                if rest.is_empty() && !link.is_dir() {
                    may_reopen = self.may_reopen(&link, &target);
                    if may_reopen.is_some() {
                        break;
                    }
                } else if !target.is_absolute() {
                    return Err(Errno(libc::ENOTDIR));
                }
                (target, is_native) = (self.shown(&target), false);
            }
            links += 1;
            if links > LINKS_MAX {
                return Err(Errno(libc::ELOOP));
            }
            shown.truncate(if target.is_absolute() { 0 } else { parent });
            rest.extend(components(bytes(&target)));
            (mount, is_native) = (self.mount_of(&shown), is_native && !is_moved);
        }
        if let Some(errno) = failure {
            return Err(Errno(errno));
        }
        let mut real = procfs.with_real_ids(self.real(mount, &shown))?;
        if name.ends_with(b"/") || name.ends_with(b"/.") {
            real.push("");
        }
        is_native |= bytes(&real) == name;
        let is_writable = may_reopen.unwrap_or(self.mounts[mount].is_writable);
        Ok(Resolved { real, mount, is_writable, is_native })
    }

    /// Whether a path is certainly no link. Most paths lead into /usr, which does not change during a run.
    fn is_plain(&self, mount: usize, real: &Path) -> bool {
        let (mut plain, name) = (self.plain.borrow_mut(), bytes(real));
        if self.mounts[mount].is_writable || !is_within(name, b"/usr") || plain.len() >= PLAIN_MAX {
            return false;
        }
        plain.contains(name)
            || real.symlink_metadata().is_ok_and(|it| !it.is_symlink()) && plain.insert(name.to_vec())
    }

    /// Whether the program may write to the open file behind a link in /proc. The result is `None` if the
    /// file's path in the view decides. An output stream can be reopened wherever its file is.
    fn may_reopen(&self, link: &Path, target: &Path) -> Option<bool> {
        if !target.is_absolute() || procfs::is_open_for_writing(link) {
            return Some(true);
        }
        let shown = self.shown(target);
        let is_visible = self.real(self.mount_of(bytes(&shown)), bytes(&shown)) == target;
        (!is_visible || procfs::is_deleted(link, target)).then_some(false)
    }

    fn mount_of(&self, shown: &[u8]) -> usize {
        let mut outwards = Path::new(OsStr::from_bytes(shown)).ancestors();
        outwards.find_map(|folder| self.by_shown.get(bytes(folder)).copied()).unwrap_or(0)
    }

    fn real(&self, mount: usize, shown: &[u8]) -> PathBuf {
        match &self.mounts[mount] {
            mount if mount.is_moved() => {
                path([bytes(&mount.real), &shown[bytes(&mount.shown).len()..]].concat())
            }
            _ if shown.is_empty() => PathBuf::from("/"),
            _ => path(shown.to_vec()),
        }
    }
}

impl Mount {
    fn is_moved(&self) -> bool {
        bytes(&self.shown) != bytes(&self.real)
    }
}

pub(super) fn bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

fn path(bytes: Vec<u8>) -> PathBuf {
    OsString::from_vec(bytes).into()
}

fn is_within(path: &[u8], folder: &[u8]) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

/// The target of a link, or `None` if there is certainly no link at this path.
fn read_link(path: &Path) -> Result<Option<PathBuf>, Errno> {
    match fs::read_link(path).map_err(Errno::from) {
        Err(Errno(libc::EINVAL | libc::ENOENT | libc::ENOTDIR)) => Ok(None),
        result => result.map(Some),
    }
}

/// The components of a path, last first.
fn components(path: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    path.rsplit(|&byte| byte == b'/').map(<[u8]>::to_vec)
}

const PLAIN_MAX: usize = 10_000;
/// As in Linux.
const LINKS_MAX: usize = 40;
