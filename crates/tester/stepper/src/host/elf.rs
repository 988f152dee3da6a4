//! The headers by which a program is loaded. See `elf(5)`.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use super::call::AUDIT_ARCH;
use super::tracee::Errno;

/// A program for this machine's architecture. All addresses are the file's.
pub(crate) struct Elf {
    pub(crate) file: File,
    /// Whether it is position-independent.
    pub(crate) is_movable: bool,
    pub(crate) entry: u64,
    headers_offset: u64,
    pub(crate) headers: Vec<Header>,
}

/// A program header.
pub(crate) struct Header {
    pub(crate) kind: u32,
    /// The flags of `mmap`.
    pub(crate) access: i32,
    pub(crate) offset: u64,
    pub(crate) address: u64,
    pub(crate) file_bytes: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) alignment: u64,
}

impl Elf {
    /// The errors are those of `execve`.
    pub(crate) fn open(path: &Path) -> Result<Self, Errno> {
        let metadata = path.metadata()?;
        if !metadata.is_file() || metadata.mode() & 0o111 == 0 {
            return Err(Errno::ACCES);
        }
        let file = File::open(path)?;
        let [magic, _, kinds, entry, headers_offset, _, sizes, count] = words(&read(&file, 0, 64)?);
        let (kind, machine, count) = (kinds as u16, (kinds >> 16) as u16, usize::from(count as u16));
        if !magic.to_le_bytes().starts_with(b"\x7fELF\x02\x01")
            || ![libc::ET_EXEC, libc::ET_DYN].contains(&kind)
            || machine != AUDIT_ARCH as u16
            || sizes >> 48 != HEADER_BYTES as u64
        {
            return Err(MALFORMED);
        }
        let headers = read(&file, headers_offset, count * HEADER_BYTES)?;
        let headers = headers.chunks(HEADER_BYTES).map(Header::parse).collect();
        let elf = Self { file, is_movable: kind == libc::ET_DYN, entry, headers_offset, headers };
        let fits = |it: &Header| {
            it.file_bytes <= it.memory_bytes && (it.address | it.offset | it.memory_bytes) < ADDRESS_END
        };
        if elf.segments().next().is_some() && elf.segments().all(fits) { Ok(elf) } else { Err(MALFORMED) }
    }

    /// The path of its dynamic loader, or `None` if it is static.
    pub(crate) fn loader(&self) -> Result<Option<Vec<u8>>, Errno> {
        let Some(header) = self.headers.iter().find(|it| it.kind == libc::PT_INTERP) else { return Ok(None) };
        let mut path =
            read(&self.file, header.offset, header.file_bytes.min(libc::PATH_MAX as u64) as usize)?;
        path.truncate(path.iter().position(|&byte| byte == 0).filter(|&end| end > 0).ok_or(MALFORMED)?);
        Ok(Some(path))
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = &Header> {
        self.headers.iter().filter(|it| it.kind == libc::PT_LOAD && it.memory_bytes > 0)
    }

    pub(crate) fn span(&self) -> Range<u64> {
        let start = self.segments().map(|it| it.address).min();
        start.unwrap_or(0)..self.segments().map(|it| it.address + it.memory_bytes).max().unwrap_or(0)
    }

    pub(crate) fn headers_address(&self) -> u64 {
        let segment =
            self.segments().find(|it| (it.offset..it.offset + it.file_bytes).contains(&self.headers_offset));
        segment.map_or(0, |it| it.address + (self.headers_offset - it.offset))
    }
}

impl Header {
    fn parse(bytes: &[u8]) -> Self {
        let [first, offset, address, _, file_bytes, memory_bytes, alignment] = words(bytes);
        // ELF has the three bits in the opposite order.
        let access = (((first >> 32) as u8).reverse_bits() >> 5).into();
        Self { kind: first as u32, access, offset, address, file_bytes, memory_bytes, alignment }
    }
}

fn read(file: &File, offset: u64, length: usize) -> Result<Vec<u8>, Errno> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset).or(Err(MALFORMED))?;
    Ok(bytes)
}

fn words<const N: usize>(bytes: &[u8]) -> [u64; N] {
    std::array::from_fn(|index| u64::from_le_bytes(bytes.as_chunks().0[index]))
}

const MALFORMED: Errno = Errno(libc::ENOEXEC);
const HEADER_BYTES: usize = 56;
const ADDRESS_END: u64 = 1 << 48;
