//! What a prelude depends on: the process at its [`Outset`], and the [`Fact`]s that it learns about files.
//!
//! The machine's read-only files are taken to stay the same, as they must for any run to repeat. All others
//! are looked up again before a snapshot is used.

use std::fs;
use std::hash::{Hash, Hasher as _};
use std::io::Read as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use super::memory::Region;
use super::python;
use crate::FixedHasher;
use crate::files::Ino;
use crate::files::folder::Order;
use crate::files::inode::Kind;
use crate::files::names::Entry;
use crate::host::call::Call;
use crate::host::view::{Last, Resolved, bytes};
use crate::linux::kernel::Kernel;

/// A process that asks for its hash seed.
#[derive(Clone)]
pub(super) struct Outset {
    /// A digest of all that the prelude can see, apart from files, the hash seed and numeric arguments.
    pub(super) family: u64,
    pub(super) hash_seed: Vec<u8>,
    pub(super) arguments: Vec<Vec<u8>>,
    pub(super) regions: Vec<Region>,
    /// See [`surroundings`].
    pub(super) surroundings: u64,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Question {
    /// A call on a path. `opening` has the flags of an `open`.
    Path {
        name: Vec<u8>,
        last: Last,
        opening: Option<i32>,
    },
    Listing(Ino),
}

#[derive(Clone)]
pub(super) struct Fact {
    pub(super) question: Question,
    /// Whether the prelude has read the file before, and so has set its time of access itself.
    is_accessed: bool,
    digest: u64,
    /// For one of the host's folders, with its modification time. Python's importer keeps that time, which
    /// differs between starts.
    pub(super) folder: Option<(Ino, i128)>,
}

pub(super) enum Answer {
    /// It is the same for all processes of a family.
    Constant,
    Known(Fact),
    /// It cannot be checked, or is unlikely to repeat.
    Volatile,
}

impl Outset {
    /// `None` unless the process is alone, and has nothing open but plain standard streams.
    pub(super) fn of(kernel: &Kernel, call: &Call) -> Option<Self> {
        let (tracee, hash_seed) = (call.tracee, kernel.hash_seed(call)?);
        let host = kernel.program.host.as_ref()?;
        if kernel.tasks.len() > 1 || kernel.has_root() || kernel.next_timer(true).is_some() {
            return None;
        }
        // gVisor does not show which pages are written, and copying them word by word is slower than a start.
        if !tracee.proc_path("pagemap").exists() || !tracee.allows_bulk_access() {
            return None;
        }
        let environment = fs::read(tracee.proc_path("environ")).ok()?;
        let line = fs::read(tracee.proc_path("cmdline")).ok()?;
        let arguments: Vec<_> = line.strip_suffix(&[0])?.split(|&it| it == 0).map(<[u8]>::to_vec).collect();
        let regions = Region::all(tracee);
        // Such code has already run, and has seen what nobody has recorded.
        if python::contains(&environment, b"LD_PRELOAD=")
            || python::contains(&environment, b"LD_AUDIT=")
            || regions.iter().any(|it| kernel.storage.files.table().inode_of(&it.path).is_some())
        {
            return None;
        }
        let shapes: Vec<_> =
            arguments.iter().map(|it| if python::is_number(it) { Err(it.len()) } else { Ok(it) }).collect();
        let mounts = host.mounts.iter().map(|it| (&it.shown, it.is_writable, it.is_moved(), it.is_own()));
        let handlers = (1..=64).map(|signal| kernel.signals.handler(kernel.task().process, signal).address);
        let (thread, surroundings) = (kernel.shared.thread(), surroundings(kernel, call)?);
        let family = digest(&(
            (environment, shapes, surroundings, &host.name, mounts.collect::<Vec<_>>()),
            regions.iter().filter(|it| !it.is_for_stubs()).collect::<Vec<_>>(),
            (handlers.collect::<Vec<_>>(), thread.polls.get(), kernel.process().limits),
        ));
        Some(Self { family, hash_seed, arguments, regions, surroundings })
    }
}

/// A digest of what a process can see and change without a stop. `None` if its descriptors are unusual.
pub(super) fn surroundings(kernel: &Kernel, call: &Call) -> Option<u64> {
    let tracee = call.tracee;
    let stream = |number: i32| {
        let metadata = tracee.proc_path(&format!("fd/{number}")).metadata().ok()?;
        let info = tracee.proc_file(&format!("fdinfo/{number}"));
        let flags = info.lines().find(|line| line.starts_with("flags:"))?.to_owned();
        let is_plain = metadata.file_type().is_fifo() || metadata.rdev() == libc::makedev(1, 3);
        (is_plain && kernel.descriptors.emulated(tracee, number).is_none())
            .then_some((metadata.rdev(), flags))
    };
    let folder = kernel.interceptor.shown(&fs::read_link(tracee.proc_path("cwd")).ok()?);
    let streams = [stream(0)?, stream(1)?, stream(2)?];
    has_only_streams(kernel).then(|| digest(&(streams, folder, tracee.proc_file("comm"))))
}

pub(super) fn has_only_streams(kernel: &Kernel) -> bool {
    kernel.open_files().count() == 3
}

impl Question {
    /// Finds what the call would find. It has the same effects on the table, which the call then repeats.
    pub(super) fn ask(self, kernel: &mut Kernel, call: &Call, is_accessed: impl Fn(Ino) -> bool) -> Answer {
        kernel.prepare_files();
        let mut fact = Fact { question: self.clone(), is_accessed: false, digest: 0, folder: None };
        let found = match &self {
            Self::Listing(folder) => {
                let mut table = kernel.storage.files.table();
                let entries = table.list(*folder, 0, Order::default()).ok();
                entries.map(|all| digest(&all.map(|it| (it.name, it.inode, it.kind)).collect::<Vec<_>>()))
            }
            Self::Path { name, last, opening } => {
                match kernel.interceptor.locate(call, libc::AT_FDCWD, name, *last, &kernel.process_view()) {
                    Err(errno) => Some(digest(&errno.0)),
                    Ok(Resolved { entry: Some(entry), .. }) => {
                        fact.is_accessed = entry.inode.is_some_and(is_accessed);
                        fact.in_table(kernel, &entry, *opening)
                    }
                    Ok(file) if is_constant(&file) => return Answer::Constant,
                    Ok(file) => on_machine(&file, opening.is_some()),
                }
            }
        };
        found.map_or(Answer::Volatile, |digest| Answer::Known(Fact { digest, ..fact }))
    }
}

impl Fact {
    /// If it holds for this process too, returns the time of its folder, or else 0.
    pub(super) fn check(&self, kernel: &mut Kernel, call: &Call) -> Option<i128> {
        match self.question.clone().ask(kernel, call, |_| self.is_accessed) {
            Answer::Known(fact) if fact.digest == self.digest => Some(fact.folder.map_or(0, |it| it.1)),
            _ => None,
        }
    }

    fn in_table(&mut self, kernel: &Kernel, entry: &Entry, opening: Option<i32>) -> Option<u64> {
        let (mut table, caller) = (kernel.storage.files.table(), &kernel.interceptor.caller);
        let inode = match table.existing(entry) {
            Ok(inode) => inode,
            Err(errno) => return Some(digest(&errno.0)),
        };
        let status = table.status(inode).ok()?;
        let it = &status.attributes;
        let common = (status.inode, status.links, status.length, status.pages, it.mode, it.user, it.group);
        let access = !self.is_accessed && python::has_small_fraction(it.accessed_ns);
        let run = i128::from(kernel.shared.clock.epoch_ns.get())..=caller.now_ns;
        let own = match status.kind {
            Kind::Folder => {
                self.folder = Some((inode, it.modified_ns));
                digest(&[it.modified_ns, it.changed_ns].map(python::has_small_fraction))
            }
            _ if run.contains(&it.changed_ns) => return None,
            Kind::Link => digest(&table.target(inode)),
            Kind::Regular => {
                let real = opening.map(|flags| table.open(caller, entry, flags, 0)).transpose().ok()?;
                let text = real.map_or(Some(0), |it| source(&it.real))?;
                digest(&(it.modified_ns, it.changed_ns, text))
            }
            _ => return None,
        };
        Some(digest(&(common, access, own)))
    }
}

/// Whether a file belongs to the system or to Python's standard library.
fn is_constant(file: &Resolved) -> bool {
    let is_system = ["/usr", "/lib", "/lib64", "/etc"].iter().any(|folder| file.shown.starts_with(folder));
    let is_installed = is_system || python::contains(bytes(&file.shown), b"/lib/python3.");
    is_installed
        && !file.is_writable
        && !file.shown.starts_with("/usr/src")
        && file.shown == file.real
        && !python::contains(bytes(&file.shown), b"-packages/")
}

fn on_machine(file: &Resolved, is_opened: bool) -> Option<u64> {
    if file.is_writable || ["/proc", "/sys", "/dev"].iter().any(|folder| file.shown.starts_with(folder)) {
        return None;
    }
    let status = match file.real.symlink_metadata() {
        Ok(status) => status,
        Err(error) => return Some(digest(&error.raw_os_error())),
    };
    let identity = (status.dev(), status.ino(), status.len(), status.ctime(), status.ctime_nsec());
    if status.is_dir() && !is_opened && file.shown != file.real {
        // Each host has its own covers, and paths only lead through them.
        Some(0)
    } else if status.is_file() && is_opened {
        Some(digest(&(identity, source(&file.real)?)))
    } else {
        (status.is_file() || status.is_dir() || status.is_symlink()).then(|| digest(&identity))
    }
}

/// A digest of a file that may be the program's own code, unless that could get past the tripwires.
fn source(real: &Path) -> Option<u64> {
    let mut text = Vec::new();
    fs::File::open(real).ok()?.take(SOURCE_BYTES_MAX).read_to_end(&mut text).ok()?;
    (text.len() < SOURCE_BYTES_MAX as usize && !python::may_evade_tripwires(&text)).then(|| digest(&text))
}

fn digest(value: &impl Hash) -> u64 {
    let mut hasher = FixedHasher::default();
    value.hash(&mut hasher);
    hasher.finish()
}

const SOURCE_BYTES_MAX: u64 = 1 << 20;
