//! Lets the guest use the machine's read-only files without a stop.
//!
//! The stepper still resolves every path and admits every `open`. It then lends the guest two kinds of facts:
//!
//! - What a path leads to: a status, or nothing. That answers the next `stat`, and an `open` that must fail.
//! - The [`Identity`] of a file that it has let the kernel open. The guest asks the kernel for the status of a
//!   descriptor. If that has such an identity, the stepper would pass the call, so the guest makes it itself.
//!   Descriptors therefore need no tracking through `dup`, `fork`, `execve` and snapshots.
//!
//! **Invariant.** No path reaches the kernel from here, so a forged fact only deceives the program itself.

use core::cell::Cell;

use super::Flag;
use super::quick::number;

#[repr(C)]
pub(crate) struct MachineFiles {
    /// Whether the facts apply to the running process, and whether a `close` can wake no other thread.
    pub(crate) are_usable: Flag,
    pub(crate) may_close: Flag,
    /// A descriptor below the running process's limit. If it is free, no `open` fails for lack of one.
    pub(crate) spare_descriptor: Cell<i64>,
    /// The number of the current step.
    pub(crate) step: Cell<u64>,
    /// The descriptors that the guest has closed since the last stop.
    pub(crate) closed_count: Cell<usize>,
    pub(crate) closed: [Cell<u32>; CLOSED_MAX],
    /// Both tables are rings. New entries are neighbours, so a short process touches few pages.
    identity_count: Cell<usize>,
    path_count: Cell<usize>,
    identities: [Cell<Identity>; IDENTITIES],
    /// The places in `paths`, by hash.
    index: [Cell<u16>; INDEX_ENTRIES],
    paths: [Cell<Fact>; PATHS],
}

/// A `struct stat` of x86-64. Zeros stand for a file that does not exist.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub(crate) struct Status(pub(crate) [u64; 18]);

/// The device and the inode. The size and the time of the last change tell a reused inode apart.
#[repr(transparent)]
#[derive(Clone, Copy, Default)]
pub(crate) struct Identity([u64; 5]);

/// An absolute path, and whether a symbolic link at its end is followed.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Key {
    hash: u64,
    words: [u64; PATH_WORDS],
}

#[repr(C)]
#[derive(Clone, Copy)]
struct Fact {
    last_step: u64,
    key: Key,
    status: Status,
}

/// A call that only looks at the file at a path.
#[derive(Clone, Copy)]
pub(crate) struct Lookup {
    #[allow(dead_code, reason = "only the guest uses it")]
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

/// Whether the guest can answer a call if it concerns one of the machine's files.
pub(crate) fn is_on_files(call: i64, arguments: [u64; 6]) -> bool {
    matches!(call, number::READ | number::PREAD64 | number::FSTAT | number::CLOSE)
        || Lookup::of(call, arguments).is_some()
}

impl MachineFiles {
    pub(crate) fn has_identity(&self, wanted: Identity) -> bool {
        // The latest file is the likeliest.
        let count = self.identity_count.get();
        (1..=count.min(IDENTITIES)).any(|age| self.identities[(count - age) % IDENTITIES].get().is(wanted))
    }

    pub(crate) fn add_identity(&self, identity: Identity) {
        if !self.has_identity(identity) {
            let count = self.identity_count.replace(self.identity_count.get().wrapping_add(1));
            self.identities[count % IDENTITIES].set(identity);
        }
    }

    pub(crate) fn remove_identity(&self, inode: [u64; 2]) {
        for entry in self.identities.iter().filter(|it| it.get().inode() == inode) {
            entry.set(Identity::default());
        }
    }

    pub(crate) fn status_at(&self, key: &Key) -> Option<Status> {
        self.fact(key).map(Cell::get).filter(|it| it.last_step >= self.step.get()).map(|it| it.status)
    }

    /// The fact holds until the end of the step with this number.
    pub(crate) fn add_path(&self, key: &Key, status: &Status, last_step: u64) {
        let fact = self.fact(key).unwrap_or_else(|| {
            let place = self.path_count.replace(self.path_count.get().wrapping_add(1)) % PATHS;
            self.index[key.hash as usize % INDEX_ENTRIES].set(place as u16);
            &self.paths[place]
        });
        fact.set(Fact { last_step, key: *key, status: *status });
    }

    fn fact(&self, key: &Key) -> Option<&Cell<Fact>> {
        let fact = &self.paths[usize::from(self.index[key.hash as usize % INDEX_ENTRIES].get()) % PATHS];
        let found = fact.get().key;
        (found.hash == key.hash && are_equal(&found.words, &key.words)).then_some(fact)
    }
}

impl Status {
    pub(crate) const MISSING: Self = Self([0; 18]);

    #[allow(dead_code, reason = "only the guest uses it")]
    pub(crate) fn exists(&self) -> bool {
        self.kind() != 0
    }

    pub(crate) fn is_file(&self) -> bool {
        self.kind() == 0o10
    }

    pub(crate) fn is_folder(&self) -> bool {
        self.kind() == 0o04
    }

    #[allow(dead_code, reason = "only the guest uses it")]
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
    /// With its device.
    pub(crate) fn inode(self) -> [u64; 2] {
        [self.0[0], self.0[1]]
    }

    fn is(self, other: Self) -> bool {
        are_equal(&self.0, &other.0)
    }
}

impl Key {
    /// `None` if the path is relative or too long. No byte is taken after the end of the path.
    pub(crate) fn new(path: impl Iterator<Item = u8>, follows: bool) -> Option<Self> {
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
const IDENTITIES: usize = 64;
const INDEX_ENTRIES: usize = 2048;
const PATHS: usize = 256;
const PATH_WORDS: usize = 24;

/// `AT_SYMLINK_NOFOLLOW` and `AT_EMPTY_PATH`.
const NO_FOLLOW: u32 = 0x100;
pub(crate) const EMPTY_PATH: u32 = 0x1000;
/// These two, and `AT_NO_AUTOMOUNT`.
const STATUS_FLAGS: u32 = NO_FOLLOW | EMPTY_PATH | 0x800;
/// `O_NOCTTY`, `O_NONBLOCK`, `O_LARGEFILE`, `O_DIRECTORY` and `O_CLOEXEC`.
const OPEN_FLAGS: u32 = 0o400 | 0o4000 | 0o10_0000 | 0o20_0000 | 0o200_0000;
