//! Lets the guest look at files, and read the machine's and the images', without a stop.
//!
//! The stepper still resolves every path and admits every `open`. It then lends the guest two things:
//!
//! - A *fact*: the status that a path leads to, or that it leads nowhere. That answers the next `stat`, and
//!   an `open` that must fail.
//! - The [`Identity`] of a real file that it has let the kernel open. The guest asks the kernel for the
//!   status of a descriptor. If that has such an identity, the stepper would pass a `read` or a `close`, so
//!   the guest makes the call itself. Descriptors therefore need no tracking through `dup`, `fork` and
//!   snapshots.
//!
//! **Invariant.** No path reaches the kernel from here, so a forged entry only deceives the program itself.

#![allow(dead_code, reason = "the guest and the stepper each use one side")]

use core::cell::Cell;

use super::Flag;
use super::number;

#[repr(C)]
pub(crate) struct LentFiles {
    /// Whether all this applies to the running process.
    pub(crate) are_usable: Flag,
    /// Whether inotify may report a read or a `close`, and whether a `close` may wake a thread.
    pub(crate) are_watched: Flag,
    pub(crate) is_close_awaited: Flag,
    /// A descriptor below the running process's limit. If it is free, no `open` fails for lack of one.
    pub(crate) spare_descriptor: Cell<u64>,
    /// The inode that the guest has read since the last stop, or 0, and when it has done so.
    pub(crate) read_inode: Cell<u64>,
    pub(crate) read_at_ns: Cell<u64>,
    /// The descriptors that the guest has closed since the last stop.
    pub(crate) closed_count: Cell<usize>,
    pub(crate) closed: [Cell<u32>; CLOSED_MAX],
    /// For each [`Lifetime`], how often it has ended.
    eras: [Cell<u64>; 3],
    /// Both tables are rings. New entries are neighbours, so a short process touches few pages.
    file_count: Cell<usize>,
    fact_count: Cell<usize>,
    files: [Cell<RealFile>; FILES],
    /// The places in `facts`, by hash.
    index: [Cell<u8>; INDEX_ENTRIES],
    stamps: [Cell<Stamp>; FACTS],
    facts: [Fact; FACTS],
}

/// How long a fact holds, shortest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lifetime {
    /// Until the step ends, or the file or any folder changes in the host's table.
    Table,
    /// The host cannot change the machine's file, but others can while it does not run.
    Step,
    /// The file belongs to the installed system.
    Run,
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(crate) struct RealFile {
    pub(crate) identity: Identity,
    /// Its inode in the host's table, or 0 if it is the machine's.
    pub(crate) inode: u64,
}

/// A `struct stat` of x86-64. Zeros stand for a file that does not exist.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub(crate) struct Status(pub(crate) [u64; 18]);

/// The device and the inode. The size and the time of the last change tell a reused inode apart.
#[repr(transparent)]
#[derive(Clone, Copy, Default)]
pub(crate) struct Identity([u64; 5]);

/// What a fact is about: an inode of the table, or an absolute path and whether a link at its end is
/// followed.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Key {
    hash: u64,
    words: [u64; PATH_WORDS],
}

#[repr(C)]
struct Fact {
    key: Cell<Key>,
    status: Cell<Status>,
}

/// A fact holds while its lifetime is in this era.
#[repr(C)]
#[derive(Clone, Copy)]
struct Stamp {
    lifetime: usize,
    era: u64,
    inode: u64,
}

/// A call that only looks at the file at a path.
#[derive(Clone, Copy)]
pub(crate) struct Lookup {
    pub(crate) path: u64,
    pub(crate) follows: bool,
    pub(crate) purpose: Purpose,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// With the address of the result.
    Status(u64),
    Open,
    ReadLink,
    /// The guest answers only if the file is missing.
    Other,
}

impl Lookup {
    /// Unusual and invalid flags give `None`.
    pub(crate) fn of(call: i64, [first, second, third, fourth, ..]: [u64; 6]) -> Option<Self> {
        let has_only = |flags: u64, known: u32| flags as u32 & !known == 0;
        let follows = |flags: u64| flags as u32 & NO_FOLLOW == 0;
        let (path, follows, purpose) = match call {
            number::STAT => (first, true, Purpose::Status(second)),
            number::LSTAT => (first, false, Purpose::Status(second)),
            number::NEWFSTATAT if has_only(fourth, STATUS_FLAGS) => {
                (second, follows(fourth), Purpose::Status(third))
            }
            number::OPEN if has_only(second, OPEN_FLAGS) => (first, true, Purpose::Open),
            number::OPENAT if has_only(third, OPEN_FLAGS) => (second, true, Purpose::Open),
            number::ACCESS if has_only(second, 7) => (first, true, Purpose::Other),
            number::READLINK if third as i32 > 0 => (first, false, Purpose::ReadLink),
            _ => return None,
        };
        (path != 0).then_some(Self { path, follows, purpose })
    }
}

/// Whether the guest can answer a call if it concerns a file that is lent.
pub(crate) fn is_on_files(call: i64, arguments: [u64; 6]) -> bool {
    matches!(call, number::READ | number::PREAD64 | number::FSTAT | number::CLOSE)
        || Lookup::of(call, arguments).is_some()
}

impl LentFiles {
    pub(crate) fn file(&self, wanted: Identity) -> Option<RealFile> {
        // The latest file is the likeliest.
        let count = self.file_count.get();
        let files = (1..=count.min(FILES)).map(|age| self.files[(count - age) % FILES].get());
        files.into_iter().find(|file| are_equal(&file.identity.0, &wanted.0))
    }

    pub(crate) fn add_file(&self, file: RealFile) {
        if self.file(file.identity).is_none() {
            self.files[self.file_count.replace(self.file_count.get().wrapping_add(1)) % FILES].set(file);
        }
    }

    pub(crate) fn remove_file(&self, real_inode: [u64; 2]) {
        for file in self.files.iter().filter(|it| it.get().identity.real_inode() == real_inode) {
            file.take();
        }
    }

    pub(crate) fn status(&self, key: &Key) -> Option<Status> {
        let place = self.place_of(key)?;
        let Stamp { lifetime, era, inode } = self.stamps[place].get();
        // A read may have changed the time of the last access.
        let is_read = inode != 0 && inode == self.read_inode.get();
        (self.eras.get(lifetime)?.get() == era && !is_read).then(|| self.facts[place].status.get())
    }

    pub(crate) fn add_fact(&self, key: &Key, status: &Status, lifetime: Lifetime) {
        let next = || self.fact_count.replace(self.fact_count.get().wrapping_add(1)) % FACTS;
        let place = self.place_of(key).unwrap_or_else(next);
        let inode = if lifetime == Lifetime::Table { status.0[1] } else { 0 };
        self.index[key.hash as usize % INDEX_ENTRIES].set(place as u8);
        self.stamps[place].set(Stamp {
            lifetime: lifetime as usize,
            era: self.eras[lifetime as usize].get(),
            inode,
        });
        self.facts[place].key.set(*key);
        self.facts[place].status.set(*status);
    }

    /// Ends the facts that have this lifetime or a shorter one.
    pub(crate) fn end(&self, lifetime: Lifetime) {
        self.eras[..=lifetime as usize].iter().for_each(|era| era.update(|era| era.wrapping_add(1)));
    }

    /// Ends the facts about an inode of the table.
    pub(crate) fn end_facts_of(&self, inode: u64) {
        for stamp in self.stamps.iter().take(self.fact_count.get()).filter(|it| it.get().inode == inode) {
            stamp.set(Stamp { lifetime: usize::MAX, era: 0, inode: 0 });
        }
    }

    fn place_of(&self, key: &Key) -> Option<usize> {
        let place = usize::from(self.index[key.hash as usize % INDEX_ENTRIES].get());
        let found = self.facts[place].key.get();
        (found.hash == key.hash && are_equal(&found.words, &key.words)).then_some(place)
    }
}

impl Status {
    pub(crate) const MISSING: Self = Self([0; 18]);

    pub(crate) fn exists(&self) -> bool {
        self.kind() != 0
    }

    pub(crate) fn is_file(&self) -> bool {
        self.kind() == 0o10
    }

    pub(crate) fn is_folder(&self) -> bool {
        self.kind() == 0o04
    }

    pub(crate) fn is_link(&self) -> bool {
        self.kind() == 0o12
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity([0, 1, 6, 13, 14].map(|index| self.0[index]))
    }

    fn kind(&self) -> u64 {
        self.0[3] >> 12 & 0o17
    }
}

impl Identity {
    /// The device and the inode.
    pub(crate) fn real_inode(self) -> [u64; 2] {
        [self.0[0], self.0[1]]
    }
}

impl Key {
    pub(crate) fn of_inode(inode: u64) -> Self {
        Self { hash: inode, words: core::array::from_fn(|index| if index == 1 { inode } else { 0 }) }
    }

    /// `None` if the path is relative or too long. No byte is taken after the end of the path.
    pub(crate) fn of_path(path: impl Iterator<Item = u8>, follows: bool) -> Option<Self> {
        let mut words = [0; PATH_WORDS];
        for (index, byte) in path.take_while(|&byte| byte != 0).enumerate() {
            if index == 0 && byte != b'/' {
                return None;
            }
            *words.get_mut(index / 8)? |= u64::from(byte) << (index % 8 * 8);
        }
        let mix = |hash: u64, word: &u64| (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        let hash = words.iter().take_while(|&&word| word != 0).fold(0, mix) << 1 | u64::from(follows);
        (words[0] != 0).then_some(Self { hash, words })
    }
}

/// The guest has no `memcmp`, which `==` would call.
fn are_equal(first: &[u64], second: &[u64]) -> bool {
    first.iter().zip(second).all(|(first, second)| first == second)
}

pub(crate) const CLOSED_MAX: usize = 16;
const FILES: usize = 64;
const INDEX_ENTRIES: usize = 4096;
const FACTS: usize = 1 << u8::BITS;
const PATH_WORDS: usize = 24;

/// `AT_SYMLINK_NOFOLLOW` and `AT_EMPTY_PATH`.
const NO_FOLLOW: u32 = 0x100;
pub(crate) const EMPTY_PATH: u32 = 0x1000;
/// These two, and `AT_NO_AUTOMOUNT`.
const STATUS_FLAGS: u32 = NO_FOLLOW | EMPTY_PATH | 0x800;
/// `O_NOCTTY`, `O_NONBLOCK`, `O_LARGEFILE`, `O_DIRECTORY` and `O_CLOEXEC`.
const OPEN_FLAGS: u32 = 0o400 | 0o4000 | 0o10_0000 | 0o20_0000 | 0o200_0000;
