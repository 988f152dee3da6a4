//! The memory map of a process, from `/proc/<id>/maps` and `smaps`. See `proc_pid_maps(5)`.
//!
//! Each function takes a real id. A process that has died, or whose map the kernel hides, has no mappings.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use libc::c_int;

use crate::sys::DELETED;

/// A line of `/proc/<id>/maps`.
#[derive(Clone)]
pub(crate) struct Mapping {
    pub(crate) range: Range<u64>,
    /// The flags of `mmap`.
    pub(crate) access: c_int,
    pub(crate) is_shared: bool,
    pub(crate) offset: u64,
    pub(crate) inode: u64,
    pub(crate) path: PathBuf,
}

/// What a program sees of a mapped file, in place of what the kernel says.
pub(crate) struct Disguise {
    /// The major and the minor number. `None` keeps the real ones.
    pub(crate) device: Option<(u32, u32)>,
    pub(crate) inode: u64,
    pub(crate) path: PathBuf,
}

/// In ascending order.
pub(crate) fn of(process: i32) -> Vec<Mapping> {
    lines(&read(process, "maps")).filter_map(Mapping::parse).collect()
}

/// Only the addresses, which is cheaper.
pub(crate) fn ranges(process: i32) -> Vec<Range<u64>> {
    lines(&read(process, "maps")).filter_map(parse_range).collect()
}

/// The arguments of `madvise` for the memory that a child must not inherit. Libraries mark the state of their
/// random generators in this way.
pub(crate) fn advice_against_forks(process: i32) -> Vec<[u64; 3]> {
    parse_advice(&read(process, "smaps"))
}

/// The text of the map, in which each mapped file has its disguise. `hides` gets the start of each mapping.
pub(crate) fn disguised(
    process: i32,
    hides: impl Fn(u64) -> bool,
    disguise: impl FnMut(&Mapping) -> Disguise,
) -> String {
    let maps = read(process, "maps");
    let shown = lines(&maps).filter(|line| !parse_range(line).is_some_and(|it| hides(it.start)));
    rewrite(&String::from_utf8_lossy(&shown.collect::<Vec<_>>().join(&b'\n')), disguise)
}

impl Mapping {
    pub(crate) fn is_deleted(&self) -> bool {
        self.path.as_os_str().as_bytes().ends_with(DELETED.as_bytes())
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.splitn(6, |&byte| byte == b' ');
        let [_, access, offset, _, inode] =
            [(); 5].map(|()| fields.next().and_then(|it| str::from_utf8(it).ok()).unwrap_or_default());
        let bits = access.bytes().zip([libc::PROT_READ, libc::PROT_WRITE, libc::PROT_EXEC]);
        Some(Self {
            range: parse_range(line)?,
            access: bits.filter(|&(letter, _)| letter != b'-').map(|(_, bit)| bit).sum(),
            is_shared: access.ends_with('s'),
            offset: hex(offset)?,
            inode: inode.parse().ok()?,
            path: OsStr::from_bytes(fields.next().unwrap_or_default().trim_ascii_start()).into(),
        })
    }
}

fn read(process: i32, name: &str) -> Vec<u8> {
    fs::read(format!("/proc/{process}/{name}")).unwrap_or_default()
}

/// The kernel escapes the line breaks in a path.
fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|&byte| byte == b'\n')
}

pub(crate) fn parse_range(line: &[u8]) -> Option<Range<u64>> {
    let (start, end) = str::from_utf8(line.split(|&byte| byte == b' ').next()?).ok()?.split_once('-')?;
    Some(hex(start)?..hex(end)?)
}

fn hex(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}

fn parse_advice(smaps: &[u8]) -> Vec<[u64; 3]> {
    let mut advice = Vec::new();
    let mut range = 0..0;
    for line in lines(smaps) {
        if let Some(flags) = line.strip_prefix(b"VmFlags:").and_then(|it| str::from_utf8(it).ok()) {
            let kinds = [(" dc", libc::MADV_DONTFORK), (" wf", libc::MADV_WIPEONFORK)];
            let kinds = kinds.into_iter().filter(|(flag, _)| flags.contains(flag) && !flags.contains(" io"));
            advice.extend(
                kinds.map(|(_, kind)| [range.start, range.end - range.start, kind.unsigned_abs().into()]),
            );
        } else if let Some(next) = parse_range(line) {
            range = next;
        }
    }
    advice
}

fn rewrite(maps: &str, mut disguise: impl FnMut(&Mapping) -> Disguise) -> String {
    let mut text = String::new();
    for line in maps.lines() {
        let Some(mapping) = Mapping::parse(line.as_bytes()).filter(|it| it.inode != 0) else {
            let _ = writeln!(text, "{line}");
            continue;
        };
        let Disguise { device, inode, path } = disguise(&mapping);
        let start = |count| line.split_inclusive(' ').take(count).collect::<String>();
        let columns = match device {
            Some((major, minor)) => format!("{}{major:02x}:{minor:02x} {inode}", start(3)),
            None => format!("{}{inode}", start(4)),
        };
        let _ = writeln!(text, "{columns:<72} {}", path.display());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_can_have_spaces_and_any_bytes() {
        let it = Mapping::parse(b"7f00-7f80 r-xs 00002000 fe:01 42      /a b/\xff (deleted)").unwrap();
        assert_eq!((it.range.clone(), it.offset, it.inode), (0x7f00..0x7f80, 0x2000, 42));
        assert_eq!((it.access, it.is_shared), (libc::PROT_READ | libc::PROT_EXEC, true));
        assert_eq!(it.path.as_os_str().as_bytes(), b"/a b/\xff (deleted)");
        assert!(it.is_deleted());
    }

    #[test]
    fn anonymous_memory_has_an_empty_path() {
        let it = Mapping::parse(b"1000-2000 ---p 00000000 00:00 0 ").unwrap();
        assert_eq!((it.access, it.is_shared, it.inode, it.path), (0, false, 0, PathBuf::new()));
    }

    #[test]
    fn a_process_has_its_own_stack_and_a_missing_one_has_nothing() {
        let (own, local) = (std::process::id().cast_signed(), 0_u8);
        let address = (&raw const local).addr() as u64;
        assert!(of(own).iter().any(|it| it.range.contains(&address)));
        assert!(ranges(own).iter().any(|it| it.contains(&address)));
        assert!(of(0).is_empty());
    }

    #[test]
    fn advice_belongs_to_the_mapping_above_it_and_leaves_out_devices() {
        let smaps = b"1000-3000 rw-p 00000000 00:00 0\nSize: 8 kB\nVmFlags: rd wr wf\n\
                      3000-4000 rw-p 00000000 00:00 0\nVmFlags: rd io dc\n\
                      4000-5000 rw-p 00000000 00:00 0\nVmFlags: rd dc\n";
        let [wipe, omit] = [libc::MADV_WIPEONFORK, libc::MADV_DONTFORK].map(|it| it.unsigned_abs().into());
        assert_eq!(parse_advice(smaps), [[0x1000, 0x2000, wipe], [0x4000, 0x1000, omit]]);
    }

    #[test]
    fn a_disguise_changes_only_files_and_keeps_the_column_of_the_path() {
        let heap = "1000-2000 rw-p 00000000 00:00 0      [heap]\n";
        let maps = format!("{heap}2000-3000 r--p 00000000 fe:01 42 /real\n");
        for (device, shown) in [(None, "fe:01"), (Some((8, 16)), "08:10")] {
            let text = rewrite(&maps, |_| Disguise { device, inode: 7, path: "/shown".into() });
            assert_eq!(text, format!("{heap}{:<72} /shown\n", format!("2000-3000 r--p 00000000 {shown} 7")));
        }
    }
}
