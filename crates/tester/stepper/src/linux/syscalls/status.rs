//! Encodes the results of `stat`, `statx` and `statfs`.

use std::mem::offset_of;

use libc::{stat, statx};

use crate::files::attributes::{DISK_DEVICE, MEMORY_DEVICE, Status};
use crate::files::{PAGE, SECTOR_BYTES};
use crate::host::tracee::{Errno, Tracee};
use crate::shared::lent_files;

/// A C struct that starts as zeros. Both architectures are little-endian, so a field's width matters only if
/// its value is large.
struct Fields(Vec<u8>);

pub(super) fn write(tracee: Tracee, buffer: u64, status: &Status, is_extended: bool) -> Result<(), Errno> {
    tracee.write(buffer, &if is_extended { extended(status) } else { plain(status) }.0)
}

pub(super) fn for_guest(status: &Status) -> lent_files::Status {
    let bytes = plain(status).0;
    let mut words = bytes.as_chunks().0.iter().map(|&word| u64::from_le_bytes(word));
    lent_files::Status(std::array::from_fn(|_| words.next().unwrap_or(0)))
}

/// Like [`write()`], for the character device with this major and minor number.
pub(super) fn write_device(
    tracee: Tracee,
    buffer: u64,
    status: &Status,
    (major, minor): (u32, u32),
    is_extended: bool,
) -> Result<(), Errno> {
    let mut fields = if is_extended { extended(status) } else { plain(status) };
    let mode = libc::S_IFCHR | status.attributes.mode;
    if is_extended {
        fields.int(offset_of!(statx, stx_mode), mode);
        fields.int(offset_of!(statx, stx_rdev_major), major);
        fields.int(offset_of!(statx, stx_rdev_minor), minor);
    } else {
        fields.int(offset_of!(stat, st_mode), mode);
        fields.long(offset_of!(stat, st_rdev), libc::makedev(major, minor));
    }
    tracee.write(buffer, &fields.0)
}

/// `kind` is the magic number of the file system. The real free space would differ between runs.
pub(super) fn write_disk(tracee: Tracee, buffer: u64, kind: u64, is_full: bool) -> Result<(), Errno> {
    const ST_VALID: u64 = 0x20;
    let free = if is_full { 0 } else { DISK_PAGES / 2 };
    // After the kind: the block size; all, free and available blocks; all and free inodes; the id; the
    // longest name; the fragment size; the flags of the mount; and padding.
    let flags = ST_VALID | libc::ST_RELATIME;
    tracee.write_words(
        super::required(buffer)?,
        &[kind, PAGE, DISK_PAGES, free, free, DISK_PAGES, free, 0, 255, PAGE, flags, 0, 0, 0, 0],
    )
}

fn plain(status: &Status) -> Fields {
    let (mut fields, attributes) = (Fields(vec![0; size_of::<stat>()]), &status.attributes);
    fields.long(offset_of!(stat, st_dev), libc::makedev(status.device.0, status.device.1));
    fields.long(offset_of!(stat, st_ino), status.inode);
    fields.int(offset_of!(stat, st_nlink), status.links as u32);
    fields.int(offset_of!(stat, st_mode), status.kind.bits() | attributes.mode);
    fields.int(offset_of!(stat, st_uid), attributes.user);
    fields.int(offset_of!(stat, st_gid), attributes.group);
    fields.long(offset_of!(stat, st_size), status.length);
    fields.int(offset_of!(stat, st_blksize), PAGE as u32);
    fields.long(offset_of!(stat, st_blocks), status.pages * (PAGE / SECTOR_BYTES));
    fields.time(offset_of!(stat, st_atime), attributes.accessed_ns);
    fields.time(offset_of!(stat, st_mtime), attributes.modified_ns);
    fields.time(offset_of!(stat, st_ctime), attributes.changed_ns);
    fields
}

fn extended(status: &Status) -> Fields {
    let (mut fields, attributes) = (Fields(vec![0; size_of::<statx>()]), &status.attributes);
    fields.int(offset_of!(statx, stx_mask), libc::STATX_BASIC_STATS | libc::STATX_BTIME | libc::STATX_MNT_ID);
    fields.int(offset_of!(statx, stx_blksize), PAGE as u32);
    fields.int(offset_of!(statx, stx_nlink), status.links as u32);
    fields.int(offset_of!(statx, stx_uid), attributes.user);
    fields.int(offset_of!(statx, stx_gid), attributes.group);
    fields.int(offset_of!(statx, stx_mode), status.kind.bits() | attributes.mode);
    fields.long(offset_of!(statx, stx_ino), status.inode);
    fields.long(offset_of!(statx, stx_size), status.length);
    fields.long(offset_of!(statx, stx_blocks), status.pages * (PAGE / SECTOR_BYTES));
    fields.time(offset_of!(statx, stx_atime), attributes.accessed_ns);
    fields.time(offset_of!(statx, stx_btime), attributes.born_ns);
    fields.time(offset_of!(statx, stx_ctime), attributes.changed_ns);
    fields.time(offset_of!(statx, stx_mtime), attributes.modified_ns);
    fields.int(offset_of!(statx, stx_dev_major), status.device.0);
    fields.int(offset_of!(statx, stx_dev_minor), status.device.1);
    // As in /proc/self/mountinfo.
    let mount = match status.device {
        DISK_DEVICE => 20,
        MEMORY_DEVICE => 22,
        _ => 21,
    };
    fields.long(offset_of!(statx, stx_mnt_id), mount);
    fields
}

impl Fields {
    fn int(&mut self, offset: usize, value: u32) {
        self.0[offset..offset + 4].copy_from_slice(&value.to_le_bytes());
    }

    fn long(&mut self, offset: usize, value: u64) {
        self.0[offset..offset + 8].copy_from_slice(&value.to_le_bytes());
    }

    fn time(&mut self, offset: usize, time_ns: i128) {
        self.long(offset, time_ns.div_euclid(1_000_000_000) as u64);
        self.int(offset + 8, time_ns.rem_euclid(1_000_000_000) as u32);
    }
}

const DISK_PAGES: u64 = (64 << 30) / PAGE;
