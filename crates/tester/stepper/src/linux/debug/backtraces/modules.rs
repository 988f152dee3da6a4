//! The executable and the libraries of a process, with their symbols, lines and tables for unwinding.

use std::cell::OnceCell;
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use object::{LittleEndian, Object as _, ObjectSymbol as _, ReadCache};
use ovid_sorted::SortedMap;

use super::unwinding::Table;
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::language;
use crate::linux::races::elf;
use crate::{Frame, Runtime};

/// The files that have been opened, by their real paths. A host's processes share most of them.
#[derive(Default)]
pub(super) struct Cache(SortedMap<PathBuf, Option<Rc<Contents>>>);

/// The executable comes first.
pub(super) struct Modules(Vec<Module>);

struct Module {
    contents: Rc<Contents>,
    /// The path that the program sees.
    path: String,
    code: Range<u64>,
    /// What the loader has added to the file's addresses.
    bias: u64,
    is_executable: bool,
}

/// All addresses are the file's.
struct Contents {
    file: File,
    first_address: u64,
    is_go: bool,
    symbols: OnceCell<Option<Symbols>>,
    lines: OnceCell<Option<elf::Lines>>,
    table: OnceCell<Option<Table>>,
}

struct Symbols {
    names: Vec<u8>,
    /// In the order of their addresses, each with the position of its name.
    entries: Vec<(Range<u64>, usize)>,
}

impl Modules {
    pub(super) fn of(stepper: &Stepper, tracee: Tracee, cache: &mut Cache) -> Self {
        let (link, executable) = stepper.kernel.executable_of(tracee);
        let mappings = tracee.mappings();
        let code =
            mappings.iter().enumerate().filter(|(_, it)| it.inode != 0 && it.access & libc::PROT_EXEC != 0);
        let modules = code.take(MODULES_MAX).filter_map(|(index, mapping)| {
            // In a small file, several segments can start in the first page.
            let earlier =
                mappings[..=index].iter().rev().take_while(|it| it.inode == mapping.inode || it.inode == 0);
            let first = earlier.filter(|it| it.inode != 0 && it.offset == 0).last()?;
            let is_executable = mapping.path == executable;
            let open = || Contents::open(if is_executable { &link } else { &mapping.path }).map(Rc::new);
            let contents = cache.0.entry(mapping.path.clone()).or_insert_with(open).clone()?;
            Some(Module {
                bias: first.range.start.wrapping_sub(contents.first_address),
                contents,
                path: stepper.kernel.interceptor.shown(&mapping.path).display().to_string(),
                code: mapping.range.clone(),
                is_executable,
            })
        });
        let mut modules: Vec<_> = modules.collect();
        modules.sort_by_key(|it| !it.is_executable);
        Self(modules)
    }

    pub(super) fn runtime(&self) -> Runtime {
        let is_go = self.0.first().is_some_and(|it| it.contents.is_go);
        language::runtime(is_go, |name| self.symbol(name).is_some())
    }

    /// Where a symbol is in the process.
    pub(super) fn symbol(&self, name: &str) -> Option<u64> {
        let name = [name.as_bytes(), &[0]].concat();
        self.0.iter().find_map(|module| {
            let Symbols { names, entries } = module.contents.symbols()?;
            let (range, _) =
                entries.iter().find(|it| names.get(it.1..).is_some_and(|it| it.starts_with(&name)))?;
            Some(range.start.wrapping_add(module.bias))
        })
    }

    /// The table for the code at an address, and that address in the table's file.
    pub(super) fn table_at(&self, address: u64) -> Option<(&Table, u64)> {
        let Module { contents, bias, .. } = self.at(address)?;
        Some((
            contents.table.get_or_init(|| Table::read(&contents.file)).as_ref()?,
            address.wrapping_sub(*bias),
        ))
    }

    /// The function at an address, after those that were inlined there.
    pub(super) fn frames_at(&self, address: u64) -> Vec<Frame> {
        let Some(module) = self.at(address) else {
            return vec![Frame::new(format!("{address:#x}"), "generated code", false)];
        };
        let address = address.wrapping_sub(module.bias);
        let symbol = module.contents.symbols().and_then(|it| it.name_at(address));
        let frame = |name: Option<&str>, place: Option<String>| {
            let function = name.or(symbol).map_or_else(|| format!("{address:#x}"), demangle);
            let is_standard =
                STANDARD_PREFIXES.iter().any(|it| function.trim_start_matches('<').starts_with(it));
            let is_own = match &place {
                Some(place) => !elf::is_standard_source(place) && !place.contains("/.cargo/"),
                None => module.is_executable && !is_standard,
            };
            Frame::new(function, place.unwrap_or_else(|| module.path.clone()), is_own)
        };
        let mut frames = Vec::new();
        let lines = module.contents.lines.get_or_init(|| elf::lines(&module.contents.file));
        if let Some(mut found) = lines.as_ref().and_then(|it| it.find_frames(address).skip_all_loads().ok()) {
            while let Ok(Some(next)) = found.next()
                && frames.len() < INLINED_MAX
            {
                let place = next.location.and_then(|it| Some(format!("{:.500}:{}", it.file?, it.line?)));
                frames
                    .push(frame(next.function.as_ref().and_then(|it| it.raw_name().ok()).as_deref(), place));
            }
        }
        if frames.is_empty() {
            frames.push(frame(None, None));
        }
        frames
    }

    fn at(&self, address: u64) -> Option<&Module> {
        self.0.iter().find(|it| it.code.contains(&address))
    }
}

impl Contents {
    fn open(path: &Path) -> Option<Self> {
        let (file, _) = elf::open(path)?;
        let cache = ReadCache::new(&file);
        let parsed = elf::parse(&cache)?;
        let first_address = elf::first_address(&parsed)?;
        let is_go = parsed.section_by_name(language::GO_SECTION).is_some();
        let (symbols, lines, table) = Default::default();
        Some(Self { file, first_address, is_go, symbols, lines, table })
    }

    fn symbols(&self) -> Option<&Symbols> {
        self.symbols.get_or_init(|| Symbols::read(&self.file)).as_ref()
    }
}

impl Symbols {
    fn read(file: &File) -> Option<Self> {
        let cache = ReadCache::new(file);
        let parsed = elf::parse(&cache)?;
        let mut all = Self { names: Vec::new(), entries: Vec::new() };
        for (symbols, strings) in [(parsed.symbols(), ".strtab"), (parsed.dynamic_symbols(), ".dynstr")] {
            for symbol in symbols.filter(|it| it.is_definition() && it.size() > 0) {
                let name = all.names.len() + symbol.elf_symbol().st_name.get(LittleEndian) as usize;
                all.entries.push((symbol.address()..symbol.address().saturating_add(symbol.size()), name));
            }
            all.names.extend(elf::table(&parsed, strings));
        }
        // Of several names for one function, the last is shown, which should be the public one.
        all.entries.sort_by_key(|(range, name)| (range.start, all.names.get(*name) != Some(&b'_')));
        Some(all)
    }

    fn name_at(&self, address: u64) -> Option<&str> {
        let (range, name) =
            self.entries[..self.entries.partition_point(|it| it.0.start <= address)].last()?;
        elf::text_at(&self.names, *name).filter(|_| range.contains(&address))
    }
}

fn demangle(name: &str) -> String {
    use std::fmt::Write as _;
    let mut text = Name(String::new());
    let options = cpp_demangle::DemangleOptions::new().no_params().no_return_type();
    let written = if let Ok(symbol) = rustc_demangle::try_demangle(name) {
        write!(text, "{symbol:#}")
    } else if name.starts_with("_Z")
        && let Ok(symbol) = cpp_demangle::Symbol::new(name)
    {
        symbol.structured_demangle(&mut text, &options)
    } else {
        text.write_str(name)
    };
    text.0 + if written.is_ok() { "" } else { "…" }
}

/// Limits the length of a name, which can be exponential in that of its symbol.
struct Name(String);

impl std::fmt::Write for Name {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        self.0.extend(text.chars().take(NAME_BYTES_MAX));
        if self.0.len() < NAME_BYTES_MAX { Ok(()) } else { Err(std::fmt::Error) }
    }
}

const STANDARD_PREFIXES: [&str; 4] = ["_", "std::", "core::", "alloc::"];
const MODULES_MAX: usize = 256;
const INLINED_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 300;
