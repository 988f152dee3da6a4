//! Translates between the paths that a program sees and the real ones.
//!
//! In virtual time, the host's own mounts are in its [`Files`]. A path there leads to an [`Entry`], and its
//! real path is only nominal. In a container, that holds for `/`, and only /proc and a few devices are the
//! machine's.

use std::cell::RefCell;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ovid_sorted::SortedMap;

use super::procfs::{self, Procfs};
use super::tracee::Errno;
use super::{ProcessIds, links};
use crate::files::inode::Caller;
use crate::files::names::{Ending, Entry};
use crate::files::{Files, Ino, SYMBOLIC_LINKS_MAX};
use crate::shared::lent_files::Lifetime;
use crate::sys::DELETED;
use crate::{Host, Mount};

#[derive(Clone)]
pub(crate) struct View {
    /// The root comes first. Each has whether it is in `files`.
    mounts: Vec<(Mount, bool)>,
    by_shown: SortedMap<Vec<u8>, usize>,
    pub(super) files: Option<Files>,
    /// The texts of real files that are written only when a path leads into their mount. Copies share them.
    /// A path that ends in a slash is an empty folder.
    pub(crate) unwritten: Rc<RefCell<Vec<(PathBuf, String)>>>,
}

/// Where a path leads.
pub(crate) struct Resolved {
    pub(crate) shown: PathBuf,
    pub(crate) real: PathBuf,
    /// Set if the file is in the host's table.
    pub(crate) entry: Option<Entry>,
    /// Joined mounts have the same number.
    pub(crate) mount: usize,
    pub(crate) is_writable: bool,
    /// Whether the kernel takes the same steps to the same file by the original path.
    pub(crate) is_native: bool,
    /// For how long the path is known to lead to the same unchanged file, or to none. Unless it is in the
    /// table, the kernel finds that file without the view.
    pub(crate) lifetime: Option<Lifetime>,
}

/// What happens if the last component of a path is a symbolic link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Last {
    Follow,
    /// It is followed only if the path ends in a slash.
    Stay,
    /// The call creates or deletes that name, so not even a slash matters.
    Name,
}

/// The resolution of one path.
struct Walk<'a> {
    view: &'a View,
    procfs: &'a Procfs<'a>,
    caller: &'a Caller,
    /// The path so far, which is empty for the root.
    shown: Vec<u8>,
    mount: usize,
    /// The same place in the table, if it is there. After an error, a mount further down can still be found.
    place: Result<Option<Entry>, Errno>,
    /// The remaining components, last first.
    rest: Vec<Vec<u8>>,
    links: usize,
    is_native: bool,
    /// The least of all steps so far.
    lifetime: Option<Lifetime>,
    may_reopen: Option<bool>,
}

impl View {
    pub(super) fn new(host: &Host, files: Option<Files>) -> Self {
        let given = &host.mounts;
        let root = given.iter().find(|mount| mount.shown == Path::new("/"));
        let is_in_files = |mount: &Mount| files.is_some() && mount.is_own();
        let mut mounts =
            vec![(root.cloned().unwrap_or_else(|| Mount::new("/", "/", true)), host.root.is_some())];
        mounts.extend(given.iter().map(|mount| (mount.clone(), is_in_files(mount))));
        if host.root.is_none() {
            // Real paths that reach the program keep working.
            mounts.extend(
                given.iter().map(|it| (Mount::new(&it.real, &it.real, it.is_writable), is_in_files(it))),
            );
        }
        let places = mounts.iter().enumerate().rev();
        let by_shown = places.map(|(place, (mount, _))| (bytes(&mount.shown).to_vec(), place)).collect();
        Self { mounts, by_shown, files, unwritten: Rc::default() }
    }

    pub(super) fn has_root(&self) -> bool {
        self.mounts[0].1
    }

    /// The path under which the program sees a real one.
    pub(crate) fn shown(&self, real: &Path) -> PathBuf {
        let nominal = self.own_file(real).map(|(files, inode)| files.table().nominal_path(inode));
        let real = nominal.as_deref().unwrap_or(real);
        if self.has_root() && nominal.is_some() {
            return real.to_owned();
        }
        let mounts = self.mounts.iter().rev().map(|(mount, _)| mount);
        let containing = mounts.filter(|mount| is_within(bytes(real), bytes(&mount.real)));
        match containing.max_by_key(|mount| bytes(&mount.real).len()) {
            Some(mount) if mount.is_moved() => {
                path([bytes(&mount.shown), &bytes(real)[bytes(&mount.real).len()..]].concat())
            }
            _ => real.to_owned(),
        }
    }

    /// The file of a descriptor, whose link in /proc has this target.
    pub(super) fn of_descriptor(&self, real: PathBuf, ids: &dyn ProcessIds) -> Resolved {
        let entry = self.own_file(&real).map(|(_, inode)| Entry::of(inode));
        let shown = self.shown(&procfs::with_shown_ids(real.clone(), ids));
        let mount = self.mount_of(bytes(&shown));
        let has_name = real.is_absolute() && !bytes(&real).ends_with(DELETED.as_bytes());
        let is_writable = !has_name || self.mounts[mount].0.is_writable;
        let mount = self.file_system(mount);
        Resolved { shown, real, entry, mount, is_writable, is_native: true, lifetime: None }
    }

    /// Resolves `name`, starting in the real folder `base` if it is relative.
    ///
    /// Every symbolic link is followed here, because its target is a path of the view. The only link that is
    /// left to the kernel is a last one in /proc that stands for a file which the program has open.
    pub(super) fn resolve(
        &self,
        base: &Path,
        name: &[u8],
        last: Last,
        (procfs, caller): (&Procfs<'_>, &Caller),
    ) -> Result<Resolved, Errno> {
        if name.len() >= libc::PATH_MAX as usize {
            return Err(Errno(libc::ENAMETOOLONG));
        }
        let mut walk = Walk {
            view: self,
            procfs,
            caller,
            shown: Vec::new(),
            mount: 0,
            place: Ok(None),
            rest: components(name).collect(),
            links: 0,
            is_native: true,
            lifetime: Some(Lifetime::Run),
            may_reopen: None,
        };
        if !name.starts_with(b"/") {
            walk.jump_to(base);
            // A base in /proc has the ids that the program sees, which the kernel does not know.
            walk.is_native = self.real(walk.mount, &walk.shown) == base && !base.starts_with("/proc");
        } else if self.has_root() {
            walk.find_place();
        }
        while let Some(component) = walk.rest.pop() {
            walk.step(&component, last)?;
        }
        let entry = walk.place?;
        let mut real = procfs.with_real_ids(self.real(walk.mount, &walk.shown))?;
        if name.ends_with(b"/") || name.ends_with(b"/.") {
            real.push("");
        }
        let is_native = entry.is_none() && (walk.is_native || bytes(&real) == name);
        let is_writable = walk.may_reopen.unwrap_or(self.mounts[walk.mount].0.is_writable);
        let mount = self.file_system(walk.mount);
        let lifetime = walk.lifetime.min(match entry {
            Some(_) => Some(Lifetime::Table),
            None if walk.is_native => self.lifetime_on_machine(walk.mount, &walk.shown),
            None => None,
        });
        Ok(Resolved { shown: path(walk.shown), real, entry, mount, is_writable, is_native, lifetime })
    }

    pub(super) fn real_folder(&self, shown: &Path) -> std::io::Result<PathBuf> {
        let mount = if self.has_root() { 0 } else { self.mount_of(bytes(shown)) };
        let real = self.real(mount, bytes(shown));
        let Some(files) = self.files_of(mount) else { return real.join(".").canonicalize() };
        files.with(|table| {
            let found = table.find(&real)?;
            table.own_path(table.enter(&Caller::operator(0), Some(found))?)
        })
    }

    /// Opens a regular file for reading. It uses a copy of the table, in which a look-up can change nothing
    /// that the program sees.
    #[cfg(feature = "gdb")]
    pub(crate) fn open_unnoticed(&self, call: &super::call::Call, name: &[u8]) -> std::io::Result<fs::File> {
        let copy = Self { files: self.files.as_ref().map(Files::restore).transpose()?, ..self.clone() };
        let base = fs::read_link(call.tracee.proc_path("cwd"))?;
        let procfs = Procfs { call, ids: &call.tracee };
        let found = copy.resolve(&base, name, Last::Follow, (&procfs, &Caller::operator(0)))?;
        match copy.files.filter(|_| found.entry.is_some()) {
            Some(files) => files.open(&found.real),
            None if found.real.is_file() && !found.real.starts_with("/proc") => fs::File::open(found.real),
            None => Err(std::io::ErrorKind::NotFound.into()),
        }
    }

    fn write_files_of(&self, mount: usize) -> std::io::Result<()> {
        let top = bytes(&self.mounts[mount].0.real);
        for (real, text) in self.unwritten.borrow_mut().extract_if(.., |it| is_within(bytes(&it.0), top)) {
            if bytes(&real).ends_with(b"/") {
                fs::create_dir_all(real)?;
            } else {
                fs::create_dir_all(real.parent().expect("it is in a folder"))?;
                fs::write(real, text)?;
            }
        }
        Ok(())
    }

    fn own_file(&self, real: &Path) -> Option<(&Files, Ino)> {
        let files = self.files.as_ref()?;
        Some((files, files.table().inode_of(real)?))
    }

    /// The mount that stands for all those which are joined with this one.
    fn file_system(&self, mount: usize) -> usize {
        if !self.mounts[mount].0.is_joined {
            return mount;
        }
        self.mounts.iter().position(|(other, _)| other.is_joined).unwrap_or(mount)
    }

    fn files_of(&self, mount: usize) -> Option<&Files> {
        self.files.as_ref().filter(|_| self.mounts[mount].1)
    }

    /// Whether the kernel has the same files at the paths of a mount.
    fn is_native(&self, mount: usize) -> bool {
        !self.mounts[mount].0.is_moved() && self.files_of(mount).is_none()
    }

    fn lifetime_on_machine(&self, mount: usize, shown: &[u8]) -> Option<Lifetime> {
        let is_generated = [&b"/proc"[..], b"/sys", b"/dev"].iter().any(|folder| is_within(shown, folder));
        if self.mounts[mount].0.is_writable || !self.is_native(mount) || is_generated {
            None
        } else if is_installed(shown) {
            Some(Lifetime::Run)
        } else {
            Some(Lifetime::Step)
        }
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
        match &self.mounts[mount].0 {
            mount if mount.is_moved() => {
                path([bytes(&mount.real), &shown[bytes(&mount.shown).len()..]].concat())
            }
            _ if shown.is_empty() => PathBuf::from("/"),
            _ => path(shown.to_vec()),
        }
    }
}

impl Walk<'_> {
    fn step(&mut self, component: &[u8], last: Last) -> Result<(), Errno> {
        let (view, before) = (self.view, self.mount);
        match component {
            b"" => {
                if let Ok(Some(entry)) = &mut self.place {
                    entry.has_slash = true;
                }
                return Ok(());
            }
            b"." => {}
            b".." => {
                self.is_native &= !self.shown.starts_with(b"/proc/");
                self.leave_folder();
            }
            _ => {
                self.shown.push(b'/');
                self.shown.extend(component);
                self.mount = view.by_shown.get(&self.shown).copied().unwrap_or(before);
                if view.has_root()
                    && self.mount != before
                    && let Err(errno) = self.place
                {
                    return Err(errno);
                }
                // Most programs only pass through the folder of the CPUs, to a file that is a mount itself.
                let is_mount =
                    |next: &Vec<u8>| view.by_shown.contains_key(&[&self.shown[..], b"/", next].concat());
                if self.mount != before
                    && view.mounts[self.mount].0.is_moved()
                    && !self.rest.last().is_some_and(is_mount)
                {
                    view.write_files_of(self.mount)?;
                }
            }
        }
        self.is_native &= self.mount == before || view.is_native(self.mount) && view.is_native(before);
        let is_only_name = last == Last::Name && self.rest.iter().all(Vec::is_empty);
        let follows = !is_only_name && (last == Last::Follow || !self.rest.is_empty());
        let Some(files) = view.files_of(self.mount) else { return self.step_on_machine(follows) };
        if self.mount != before {
            self.find_place();
            return Ok(());
        }
        self.place = self.step_in_table(files, component, is_only_name).map(Some);
        let Ok(Some(Entry { ending: Ending::Name(folder, _), inode: Some(inode), .. })) = self.place else {
            return Ok(());
        };
        let target = files.table().target(inode).filter(|_| follows).map(<[u8]>::to_vec);
        target.map_or(Ok(()), |target| self.follow(&target, Some(folder)))
    }

    fn step_in_table(&mut self, files: &Files, component: &[u8], is_only_name: bool) -> Result<Entry, Errno> {
        let mut table = files.table();
        let current = self.place.as_ref().map_err(|&errno| errno)?.as_ref().and_then(|entry| entry.inode);
        let folder = table.enter(self.caller, current)?;
        // The threads of a container have credentials of their own.
        if self.view.has_root() && !table.is_public(folder) {
            self.lifetime = None;
        }
        match component {
            b"." => Ok(Entry { ending: Ending::Dot, ..Entry::of(folder) }),
            b".." => Ok(Entry { ending: Ending::DotDot, ..Entry::of(table.parent(folder)) }),
            name => match table.entry(folder, name) {
                // The call checks the length itself, since a rename reports other errors first.
                Err(Errno(libc::ENAMETOOLONG)) if is_only_name => {
                    Ok(Entry { ending: Ending::Name(folder, name.to_vec()), inode: None, has_slash: false })
                }
                result => result,
            },
        }
    }

    fn step_on_machine(&mut self, follows: bool) -> Result<(), Errno> {
        let view = self.view;
        let lifetime = view.lifetime_on_machine(self.mount, &self.shown);
        self.lifetime = self.lifetime.min(lifetime);
        // In real time, a server may outlast an upgrade of the machine's packages.
        if lifetime == Some(Lifetime::Run)
            && let Ok(target) = links::installed_target(&self.shown, view.files.is_some())
        {
            self.place = Ok(None);
            return target.filter(|_| follows).map_or(Ok(()), |target| self.follow(&target, None));
        }
        let unchanged = view.real(self.mount, &self.shown);
        let real = self.procfs.with_real_ids(unchanged.clone())?;
        let link = self.procfs.for_supervisor(&real);
        let found = match links::target(&link) {
            // The call finds that out itself, and a rename reports other errors first.
            Err(Errno(libc::ENAMETOOLONG)) if !follows => Ok(None),
            found => found,
        };
        self.place = found.as_ref().map(|_| None).map_err(|&errno| errno);
        self.is_native &= found.is_ok() && real == unchanged;
        let Some(target) = found.ok().flatten().filter(|_| follows) else { return Ok(()) };
        if !procfs::is_magic_link(&link) {
            return self.follow(bytes(&target), None);
        }
        let target = self.procfs.magic_target(&link, target)?;
        if view.own_file(&target).is_some() {
            self.jump_to(&target);
            return Ok(());
        } else if self.rest.is_empty() && !link.is_dir() {
            self.may_reopen = view.may_reopen(&link, &target);
            if self.may_reopen.is_some() {
                return Ok(());
            }
        } else if !target.is_absolute() {
            return Err(Errno::NOTDIR);
        }
        self.is_native = false;
        self.follow(bytes(&view.shown(&procfs::with_shown_ids(target, self.procfs.ids))), None)
    }

    /// Replaces the last component by the target of its link, which may be in a `folder` of the table.
    fn follow(&mut self, target: &[u8], folder: Option<Ino>) -> Result<(), Errno> {
        self.links += 1;
        if self.links > SYMBOLIC_LINKS_MAX {
            return Err(Errno(libc::ELOOP));
        }
        self.is_native &= self.view.is_native(self.mount);
        self.rest.extend(components(target));
        let is_absolute = target.starts_with(b"/");
        if is_absolute {
            self.shown.clear();
        }
        self.leave_folder();
        match folder.filter(|_| !is_absolute) {
            Some(folder) => self.place = Ok(Some(Entry::of(folder))),
            None => self.find_place(),
        }
        Ok(())
    }

    /// Continues at the file of a descriptor, which may have been deleted.
    fn jump_to(&mut self, real: &Path) {
        self.shown = self.view.shown(real).into_os_string().into_vec();
        if self.shown == b"/" {
            self.shown.clear();
        }
        self.mount = self.view.mount_of(&self.shown);
        self.is_native = false;
        match self.view.own_file(real) {
            Some((_, inode)) => self.place = Ok(Some(Entry::of(inode))),
            None => self.find_place(),
        }
    }

    fn leave_folder(&mut self) {
        self.shown.truncate(self.shown.iter().rposition(|&byte| byte == b'/').unwrap_or(0));
        self.mount = self.view.mount_of(&self.shown);
    }

    fn find_place(&mut self) {
        let find =
            |files: &Files| files.table().find(&self.view.real(self.mount, &self.shown)).map(Entry::of);
        self.place = self.view.files_of(self.mount).map(find).transpose();
    }
}

pub(crate) fn bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

fn path(bytes: Vec<u8>) -> PathBuf {
    OsString::from_vec(bytes).into()
}

fn is_installed(path: &[u8]) -> bool {
    [&b"/usr"[..], b"/lib", b"/lib64", b"/bin", b"/sbin"].iter().any(|folder| is_within(path, folder))
}

pub(super) fn is_within(path: &[u8], folder: &[u8]) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

/// The components of a path, last first.
fn components(path: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    path.rsplit(|&byte| byte == b'/').map(<[u8]>::to_vec)
}
