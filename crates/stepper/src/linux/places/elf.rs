//! An ELF file in a process. The latest files stay parsed, because runs start the same ones again and again.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::rc::Rc;

use object::elf::{FileHeader64, SHT_NOBITS, SHT_PROGBITS};
use object::read::elf::{ElfFile64, FileHeader as _, SectionHeader as _};
use object::{
    LittleEndian, Object as _, ObjectSection as _, ObjectSegment as _, ObjectSymbol as _, ReadCache,
};

use super::executable::Executable;
use crate::files::PAGE;
use crate::host::tracee::Mapping;

pub(super) type Parsed<'a> = ElfFile64<'a, LittleEndian, &'a ReadCache<&'a File>>;

pub(super) struct Loaded {
    elf: Rc<Elf>,
    /// What the loader has added to the file's addresses.
    pub(super) bias: u64,
}

struct Elf {
    file: Rc<File>,
    /// The device, the inode, the size and the time of the last change.
    identity: [u64; 5],
    first_address: u64,
    exports: BTreeMap<String, Range<u64>>,
    sections: BTreeMap<String, Range<u64>>,
    executable: OnceCell<Option<Rc<Executable>>>,
}

impl Loaded {
    /// `first` is the file's first mapping.
    pub(super) fn open(path: &Path, first: &Mapping) -> Option<Self> {
        thread_local! {
            static LATEST: RefCell<VecDeque<Rc<Elf>>> = const { RefCell::new(VecDeque::new()) };
        }
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
        let status = file.metadata().ok().filter(std::fs::Metadata::is_file)?;
        let identity =
            [status.dev(), status.ino(), status.size(), status.ctime() as u64, status.ctime_nsec() as u64];
        let elf = LATEST.with_borrow_mut(|latest| {
            let known = latest.iter().position(|it| it.identity == identity);
            let elf = known.and_then(|at| latest.remove(at)).or_else(|| Elf::parse(file, identity))?;
            latest.push_front(Rc::clone(&elf));
            latest.truncate(FILES_MAX);
            Some(elf)
        })?;
        Some(Self { bias: first.range.start.wrapping_sub(elf.first_address), elf })
    }

    /// Where a dynamic symbol is in the process.
    pub(super) fn export(&self, name: &str) -> Option<Range<u64>> {
        self.in_process(self.elf.exports.get(name)?)
    }

    pub(super) fn section(&self, name: &str) -> Option<Range<u64>> {
        self.in_process(self.elf.sections.get(name)?)
    }

    pub(super) fn executable(&self) -> Option<Rc<Executable>> {
        self.elf.executable.get_or_init(|| Executable::parse(&self.elf.file).map(Rc::new)).clone()
    }

    fn in_process(&self, range: &Range<u64>) -> Option<Range<u64>> {
        Some(range.start.checked_add(self.bias)?..range.end.checked_add(self.bias)?)
    }
}

impl Elf {
    fn parse(file: File, identity: [u64; 5]) -> Option<Rc<Self>> {
        let file = Rc::new(file);
        let cache = ReadCache::new(&*file);
        let parsed = parse(&cache)?;
        let entry = |name: object::Result<&str>, start: u64, bytes| {
            Some((
                name.ok().filter(|it| it.len() <= KEY_BYTES_MAX)?.to_owned(),
                start..start.checked_add(bytes)?,
            ))
        };
        let strings = table(&parsed, ".dynstr");
        let symbols = parsed.dynamic_symbols().filter(|it| !it.is_undefined()).take(EXPORTS_MAX);
        Some(Rc::new(Self {
            file: Rc::clone(&file),
            identity,
            first_address: parsed.segments().next()?.address() / PAGE * PAGE,
            exports: symbols
                .filter_map(|it| {
                    let name = text_at(strings, it.elf_symbol().st_name.get(LittleEndian) as usize)?;
                    entry(Ok(name), it.address(), it.size())
                })
                .collect(),
            sections: parsed.sections().filter_map(|it| entry(it.name(), it.address(), it.size())).collect(),
            executable: OnceCell::new(),
        }))
    }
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
    Parsed::parse(cache).inspect_err(|error| log::debug!("stepper: no places in a file: {error}")).ok()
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

const FILES_MAX: usize = 8;
const FILE_BYTES_MAX: u64 = 2 << 30;
const NAME_BYTES_MAX: usize = 512;
const TABLE_BYTES_MAX: u64 = 64 << 20;
const EXPORTS_MAX: usize = 200_000;
/// No longer name is ever looked up.
const KEY_BYTES_MAX: usize = 48;
