//! Reads a program's ELF files, which are untrusted, within limits.

use std::fs::{File, Metadata};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::rc::Rc;

use addr2line::Context;
use gimli::EndianRcSlice;
use object::elf::{FileHeader64, SHT_NOBITS, SHT_PROGBITS};
use object::read::elf::{ElfFile64, FileHeader as _, SectionHeader as _};
use object::{LittleEndian, Object as _, ObjectSection as _, ObjectSegment as _, ReadCache};

use crate::files::PAGE;

pub(super) type Parsed<'a> = ElfFile64<'a, LittleEndian, &'a ReadCache<&'a File>>;
pub(super) type Reader = EndianRcSlice<gimli::LittleEndian>;
pub(super) type Lines = Context<Reader>;

/// Refuses anything but a regular file.
pub(super) fn open(path: &Path) -> Option<(File, Metadata)> {
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
    let status = file.metadata().ok().filter(Metadata::is_file)?;
    Some((file, status))
}

/// Refuses a file whose tables would take too much memory.
pub(super) fn parse<'a>(cache: &'a ReadCache<&'a File>) -> Option<Parsed<'a>> {
    object::ReadRef::len(cache).ok().filter(|&bytes| bytes <= FILE_BYTES_MAX)?;
    let header = FileHeader64::<LittleEndian>::parse(cache).ok().filter(|it| it.e_shnum(LittleEndian) > 0)?;
    let mut sections = header.section_headers(LittleEndian, cache).ok()?.iter();
    if sections.any(|it| {
        ![SHT_PROGBITS, SHT_NOBITS].contains(&it.sh_type(LittleEndian))
            && it.sh_size(LittleEndian) > TABLE_BYTES_MAX
    }) {
        return None;
    }
    Parsed::parse(cache).inspect_err(|error| log::debug!("stepper: unreadable ELF file: {error}")).ok()
}

/// A whole section, or nothing. Reading each name by itself would take two system calls.
pub(super) fn table<'a>(parsed: &Parsed<'a>, section: &str) -> &'a [u8] {
    parsed
        .section_by_name(section)
        .filter(|it| it.size() <= TABLE_BYTES_MAX)
        .and_then(|it| it.data().ok())
        .unwrap_or_default()
}

/// The start of a string that ends with a zero.
pub(super) fn text_at(strings: &[u8], offset: usize) -> Option<&str> {
    let rest = strings.get(offset..)?;
    let text = rest[..rest.len().min(NAME_BYTES_MAX)].split(|&byte| byte == 0).next()?;
    text.utf8_chunks().next().map(|chunk| chunk.valid())
}

/// The address in the file at which its first mapping starts.
pub(super) fn first_address(parsed: &Parsed<'_>) -> Option<u64> {
    Some(parsed.segments().next()?.address() / PAGE * PAGE)
}

pub(super) fn lines(file: &File) -> Option<Lines> {
    Context::from_dwarf(dwarf(file)?).ok()
}

pub(super) fn dwarf(file: &File) -> Option<gimli::Dwarf<Reader>> {
    let cache = ReadCache::new(file);
    let parsed = parse(&cache)?;
    let dwarf = gimli::Dwarf::load(|id| {
        let bytes = match parsed.section_by_name(id.name()) {
            Some(section) if section.size() > DEBUG_BYTES_MAX => return Err(()),
            Some(section) => section.uncompressed_data().map_err(drop)?,
            None => (&[]).into(),
        };
        Ok(EndianRcSlice::new(Rc::from(&*bytes), gimli::LittleEndian))
    });
    dwarf.ok()
}

/// Whether a source file belongs to the standard library of C, C++ or Rust.
pub(super) fn is_standard_source(path: &str) -> bool {
    ["/include/", "/rustc/", "/rustlib/"].iter().any(|part| path.contains(part))
}

const FILE_BYTES_MAX: u64 = 2 << 30;
const NAME_BYTES_MAX: usize = 512;
const TABLE_BYTES_MAX: u64 = 64 << 20;
const DEBUG_BYTES_MAX: u64 = 64 << 20;
