//! An ELF file in a process. The latest files stay parsed, because runs start the same ones again and again.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::rc::Rc;

use object::{LittleEndian, Object as _, ObjectSection as _, ObjectSymbol as _, ReadCache};
use ovid_sorted::SortedMap;

use super::executable::{Executable, Mapped};
use crate::linux::races::elf::{first_address, open, parse, table, text_at};
use crate::maps::Mapping;

pub(super) struct Loaded {
    elf: Rc<Elf>,
    /// What the loader has added to the file's addresses.
    bias: u64,
}

struct Elf {
    file: Rc<File>,
    /// The device, the inode, the size and the time of the last change.
    identity: [u64; 5],
    first_address: u64,
    exports: SortedMap<String, Range<u64>>,
    sections: SortedMap<String, Range<u64>>,
    code_sections: Vec<Range<u64>>,
    executable: OnceCell<Option<Rc<Executable>>>,
}

impl Loaded {
    /// `first` is the file's first mapping.
    pub(super) fn open(path: &Path, first: &Mapping) -> Option<Self> {
        thread_local! {
            static LATEST: RefCell<VecDeque<Rc<Elf>>> = const { RefCell::new(VecDeque::new()) };
        }
        let (file, status) = open(path)?;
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

    /// An optimiser such as BOLT leaves some of the code outside `.text`.
    pub(super) fn code_sections(&self) -> Vec<Range<u64>> {
        self.elf.code_sections.iter().filter_map(|it| self.in_process(it)).collect()
    }

    /// `None` unless it has functions of its own.
    pub(super) fn code(&self) -> Option<Mapped> {
        let file = self
            .elf
            .executable
            .get_or_init(|| Executable::parse(&self.elf.file, self.elf.identity).map(Rc::new));
        Some(Mapped { file: file.clone().filter(|it| it.bytes() > 0)?, bias: self.bias })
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
        let code =
            parsed.sections().filter(|it| it.kind() == object::SectionKind::Text).take(CODE_SECTIONS_MAX);
        Some(Rc::new(Self {
            file: Rc::clone(&file),
            identity,
            first_address: first_address(&parsed)?,
            exports: symbols
                .filter_map(|it| {
                    let name = text_at(strings, it.elf_symbol().st_name.get(LittleEndian) as usize)?;
                    entry(Ok(name), it.address(), it.size())
                })
                .collect(),
            sections: parsed.sections().filter_map(|it| entry(it.name(), it.address(), it.size())).collect(),
            code_sections: code
                .filter_map(|it| Some(it.address()..it.address().checked_add(it.size())?))
                .collect(),
            executable: OnceCell::new(),
        }))
    }
}

const FILES_MAX: usize = 24;
const CODE_SECTIONS_MAX: usize = 16;
const EXPORTS_MAX: usize = 200_000;
/// No longer name is ever looked up.
const KEY_BYTES_MAX: usize = 48;
