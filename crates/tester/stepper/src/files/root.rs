//! The description of a host that is a container.
//!
//! Its whole tree is in the table of inodes (`files/tree.rs`), and its users are in
//! `linux/kernel/credentials.rs`. The kernel executes only the image's loader, and `linux/exec/loading.rs`
//! maps the program.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use super::Image;

/// Makes a host a container: it sees an image instead of the machine's files, and its users are virtual.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Root {
    /// The files with which `/` starts.
    pub image: Image,
    /// In any order. Every root also has /proc, /sys, /dev and /dev/shm.
    pub mounts: Vec<RootMount>,
    /// Whether only the mounts can be changed.
    pub is_read_only: bool,
    /// `USER` or `USER:GROUP`, each a number or a name from the host's /etc. It is empty for root.
    pub user: String,
    /// Further groups, in the same form.
    pub groups: Vec<String>,
    /// The working directory, which is created if it is missing.
    pub directory: PathBuf,
    /// The bounding set, which is Docker's by default.
    pub capabilities: u64,
    /// Whether the set-user-ID and set-group-ID bits have an effect.
    pub allows_new_privileges: bool,
    /// Whether an init has the id 1. Otherwise the program has it.
    pub has_init: bool,
    /// Containers with the same [`Files`](crate::Files) must differ in this number. They share only the
    /// mounts that are [`MountSource::Shared`].
    pub tree: u32,
    /// The gateway of its first network, and the length of that network's prefix.
    pub subnet: Option<(Ipv4Addr, u8)>,
}

/// A file or folder that covers a path of a [`Root`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RootMount {
    /// Its links are followed, and missing folders are created.
    pub path: PathBuf,
    /// What it starts with.
    pub source: MountSource,
    /// Whether changes fail with `EROFS`.
    pub is_read_only: bool,
    /// Otherwise executing one of its files fails with `EACCES`.
    pub is_executable: bool,
    /// The user and the group of the files for which the source names none.
    pub owner: (u32, u32),
}

/// The contents of a [`RootMount`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum MountSource {
    /// A file or folder of the machine. Changes stay in the host, and last as long as its volumes.
    Copy(Image),
    /// The host's volume with this name. It starts with what the root's image has at its path.
    Volume(String),
    /// Files that other containers can mount too.
    Shared(Share),
    /// A folder that is emptied whenever the host's program ends.
    Memory {
        /// Its permissions.
        mode: u32,
    },
    /// A regular file.
    Text {
        /// Its contents.
        bytes: Vec<u8>,
        /// Its permissions.
        mode: u32,
    },
}

/// A part of a volume or of the machine's files. The first mount with its name decides how these start.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Share {
    /// The same for all mounts of these files.
    pub name: String,
    /// Without it, they start as an empty folder.
    pub image: Option<Image>,
    /// The relative path of the part that is mounted. No link is followed, and missing folders are created.
    pub part: PathBuf,
    /// The parts whose files have another owner than the mount says. A folder precedes its own parts.
    pub owners: Vec<(PathBuf, (u32, u32))>,
}

/// How much goes with a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Discard {
    /// Its volumes and its copies of the machine's files stay.
    Container,
    /// Only the mounts that are [`MountSource::Shared`] stay.
    Private,
    /// Those stay only if another container has mounted them.
    Everything,
}

impl Share {
    /// The whole of these files.
    pub fn new(name: String, image: Option<Image>) -> Self {
        Self { name, image, part: PathBuf::new(), owners: Vec::new() }
    }
}

impl Root {
    /// A writable root without mounts, whose program runs as root in `/`.
    pub fn new(image: Image) -> Self {
        Self {
            image,
            mounts: Vec::new(),
            is_read_only: false,
            user: String::new(),
            groups: Vec::new(),
            directory: "/".into(),
            capabilities: DEFAULT_CAPABILITIES,
            allows_new_privileges: true,
            has_init: false,
            tree: 0,
            subnet: None,
        }
    }

    /// The bits in [`Self::capabilities`] for a name such as `NET_ADMIN`, `CAP_CHOWN` or `ALL`.
    pub fn capability(name: &str) -> Option<u64> {
        let name = name.to_ascii_uppercase();
        let name = name.strip_prefix("CAP_").unwrap_or(&name);
        if name == "ALL" {
            return Some((1 << CAPABILITIES.split_whitespace().count()) - 1);
        }
        CAPABILITIES.split_whitespace().position(|other| other == name).map(|number| 1 << number)
    }
}

impl RootMount {
    /// A writable mount that belongs to root.
    pub fn new(path: impl Into<PathBuf>, source: MountSource) -> Self {
        Self { path: path.into(), source, is_read_only: false, is_executable: true, owner: (0, 0) }
    }
}

const DEFAULT_CAPABILITIES: u64 = 0xa804_25fb;
/// In the order of their numbers.
const CAPABILITIES: &str = "
    CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE
    NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT
    SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE
    AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ
    PERFMON BPF CHECKPOINT_RESTORE";
