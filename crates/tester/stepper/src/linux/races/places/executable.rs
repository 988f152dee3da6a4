//! The functions that a compiled program's author has written, with their places and source lines.

use std::cell::{OnceCell, RefCell};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;

use object::{LittleEndian, Object as _, ObjectSection as _, ObjectSymbol as _, ReadCache, SymbolKind};
use ovid_sorted::SortedMap;

use super::instructions::{self, Callee, Place};
use super::text::Site;
use super::{describe, go, symbols};
use crate::linux::races::elf::{self, Lines};
use crate::{Focus, Synchronisation};

/// A file in a process.
#[derive(Clone)]
pub(super) struct Mapped {
    pub(super) file: Rc<Executable>,
    /// What the loader has added to the file's addresses.
    pub(super) bias: u64,
}

/// All addresses are the file's.
pub(super) struct Executable {
    file: Rc<File>,
    /// Tells it from other files, and from its other versions.
    pub(super) identity: [u64; 5],
    /// An address minus its position in the file.
    text_shift: u64,
    /// In the order of their addresses, without overlaps.
    functions: Vec<Function>,
    is_inspected: bool,
    go: Option<go::Table>,
    lines: OnceCell<Option<Lines>>,
    descriptions: RefCell<SortedMap<u64, String>>,
    /// The latest result of [`Self::places_in`], which each start of a server needs.
    focused: RefCell<Option<(Focus, Rc<[Place]>)>>,
}

struct Function {
    range: Range<u64>,
    /// The total size of the functions before it.
    offset: u64,
    /// Empty if `Executable::go` has it.
    name: String,
    origin: Origin,
    /// For a template, what calling it means.
    as_callee: OnceCell<Callee>,
    places: OnceCell<Vec<Place>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Author,
    /// The standard library of C++ or Rust, as far as it is compiled into the program.
    Template,
    /// Another module of Go.
    Dependency,
    /// One of Go's; see [`Executable::is_container`].
    Container,
}

impl Mapped {
    pub(super) fn site(&self, place: Place) -> Site {
        (place.address.wrapping_add(self.bias), place.first_byte)
    }

    /// The place at an address of the process, and its offset.
    pub(super) fn place_at(&self, address: u64) -> Option<(Place, u64)> {
        let address = address.wrapping_sub(self.bias);
        let function = self.file.function_at(address)?;
        let places = self.file.places(function);
        let index = places.binary_search_by_key(&address, |place| place.address).ok()?;
        Some((places[index], function.offset_of(address)))
    }
}

impl Executable {
    pub(super) fn parse(file: &Rc<File>, identity: [u64; 5]) -> Option<Self> {
        let cache = ReadCache::new(&**file);
        let parsed = elf::parse(&cache)?;
        let section = parsed.section_by_name(".text")?;
        let text = section.address()..section.address().checked_add(section.size())?;
        let strings = elf::table(&parsed, ".strtab");
        let symbols = || {
            parsed.symbols().filter(|it| it.kind() == SymbolKind::Text).filter_map(|it| {
                let name = elf::text_at(strings, it.elf_symbol().st_name.get(LittleEndian) as usize)?;
                Some((it.address()..it.address().checked_add(it.size())?, name))
            })
        };
        let mut own: Vec<_> = Vec::new();
        let go = go::Table::parse(&parsed, || Some(symbols().find(|it| it.1 == "runtime.text")?.0.start));
        match &go {
            Some(table) => own.extend(table.own_functions()),
            None => own.extend(symbols().filter(|(_, name)| symbols::is_own(name))),
        }
        own.sort_by_key(|(range, _)| range.start);
        let is_inspected = own.iter().any(|(_, name)| symbols::inspects_code(name));
        let mut functions = Vec::new();
        let (mut end, mut offset) = (text.start, 0);
        for (range, name) in own.into_iter().take(FUNCTIONS_MAX) {
            let bytes = range.end.saturating_sub(range.start);
            if range.start >= end && range.end <= text.end && (1..FUNCTION_BYTES_MAX).contains(&bytes) {
                end = range.end;
                let origin = match &go {
                    Some(_) if go::is_container(name) => Origin::Container,
                    Some(table) if !table.home(range.start).is_some_and(elf::is_users_source) => {
                        Origin::Dependency
                    }
                    None if symbols::is_template(name) => Origin::Template,
                    _ => Origin::Author,
                };
                let name = name.chars().take(if go.is_some() { 0 } else { 80 }).collect();
                functions.push(Function {
                    range,
                    offset,
                    name,
                    origin,
                    as_callee: OnceCell::new(),
                    places: OnceCell::new(),
                });
                offset += bytes;
            }
        }
        let text_shift = text.start.wrapping_sub(section.file_range()?.0);
        Some(Self {
            file: Rc::clone(file),
            identity,
            text_shift,
            functions,
            is_inspected,
            go,
            lines: OnceCell::new(),
            descriptions: RefCell::default(),
            focused: RefCell::default(),
        })
    }

    /// The total size of the functions. An *offset* is a position in their concatenation.
    pub(super) fn bytes(&self) -> u64 {
        self.functions.last().map_or(0, |it| it.offset + (it.range.end - it.range.start))
    }

    pub(super) fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// The index of the function that has an offset.
    pub(super) fn function_with(&self, offset: u64) -> usize {
        self.functions.partition_point(|it| it.offset <= offset) - 1
    }

    /// The indexes of the functions that begin at these offsets.
    pub(super) fn functions_within(&self, offsets: Range<u64>) -> Range<usize> {
        let first_from = |offset| self.functions.partition_point(|it| it.offset < offset);
        first_from(offsets.start)..first_from(offsets.end)
    }

    pub(super) fn offsets_of(&self, functions: Range<usize>) -> Range<u64> {
        let start = |index: usize| self.functions.get(index).map_or(self.bytes(), |it| it.offset);
        start(functions.start)..start(functions.end)
    }

    pub(super) fn places_of(&self, functions: Range<usize>) -> impl Iterator<Item = Place> {
        self.functions[functions].iter().flat_map(|it| self.places(it)).copied()
    }

    /// The places within `offsets` of the function that has the offset `at`.
    pub(super) fn places_near(&self, at: u64, offsets: &Range<u64>) -> impl Iterator<Item = &Place> + Clone {
        let function = &self.functions[self.function_with(at)];
        self.places(function).iter().filter(|place| offsets.contains(&function.offset_of(place.address)))
    }

    /// The places that a focus covers, in the order of their addresses. In a large program, it misses lines
    /// that are inlined into a function of another file.
    pub(super) fn places_in(&self, focus: Focus) -> Rc<[Place]> {
        let mut whole_file = focus;
        whole_file.radius = u64::MAX;
        let find = || {
            let functions = self.functions.iter().filter(|it| {
                self.bytes() <= SMALL_BYTES_MAX || whole_file.covers(&self.describe(it.range.start))
            });
            let places = functions.flat_map(|it| self.places(it));
            (focus, places.filter(|it| focus.covers(&self.describe(it.address))).copied().collect())
        };
        let mut latest = self.focused.borrow_mut();
        latest.take_if(|(other, _)| *other != focus);
        Rc::clone(&latest.get_or_insert_with(find).1)
    }

    /// Whether the program disassembles its own functions, and would see their breakpoints.
    pub(super) fn is_inspected(&self) -> bool {
        self.is_inspected
    }

    pub(super) fn go(&self) -> Option<&go::Table> {
        self.go.as_ref()
    }

    pub(super) fn dwarf(&self) -> Option<gimli::Dwarf<elf::Reader>> {
        elf::dwarf(&self.file)
    }

    /// The addresses and the bytes of the function that has an address.
    pub(super) fn code_at(&self, address: u64) -> Option<(Range<u64>, Vec<u8>)> {
        let range = self.function_at(address)?.range.clone();
        let mut code = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut code, range.start.wrapping_sub(self.text_shift)).ok()?;
        Some((range, code))
    }

    pub(super) fn polling_functions(&self) -> &[u64] {
        self.go.as_ref().map_or(&[], go::Table::polling_functions)
    }

    /// Whether the code is a library's container, which matters only if the program's own code has called it.
    pub(super) fn is_container(&self, address: u64) -> bool {
        self.function_at(address).is_some_and(|it| it.origin == Origin::Container)
    }

    /// Whether the program's author has written the function with this index.
    pub(super) fn is_authored(&self, function: usize) -> bool {
        self.functions[function].origin == Origin::Author
    }

    /// Whether an instruction comes from the user's own source. A name does not tell a dependency of C or
    /// Rust.
    pub(super) fn is_users(&self, address: u64) -> bool {
        let is_authored = self.function_at(address).is_some_and(|it| it.origin == Origin::Author);
        is_authored
            && (self.go.is_some() || self.source_at(address).is_some_and(|it| elf::is_users_source(it.0)))
    }

    pub(super) fn contains(&self, address: u64) -> bool {
        self.function_at(address).is_some()
    }

    pub(super) fn describe(&self, address: u64) -> String {
        let mut known = self.descriptions.borrow_mut();
        if known.len() == DESCRIPTIONS_MAX {
            known.clear();
        }
        known.entry(address).or_insert_with(|| self.find_description(address)).clone()
    }

    fn find_description(&self, address: u64) -> String {
        let name = self.function_at(address).map_or("", |it| &it.name);
        let line = match &self.go {
            Some(table) => table.describe(address),
            // A mangled name adds little to a line.
            None => self.source_at(address).map(|(file, line)| {
                describe(file, line.into(), if name.starts_with('_') { "" } else { name })
            }),
        };
        line.unwrap_or_else(|| format!("{address:#x} in {}", describe("", 0, name)))
    }

    /// Prefers the program's own line to that of a library function which was inlined there.
    fn source_at(&self, address: u64) -> Option<(&str, u32)> {
        let lines = self.lines.get_or_init(|| elf::lines(&self.file)).as_ref()?;
        let mut frames = lines.find_frames(address).skip_all_loads().ok()?;
        let mut best = None;
        while let Ok(Some(frame)) = frames.next() {
            let Some((file, line)) = frame.location.and_then(|it| it.file.zip(it.line)) else { continue };
            best = (line > 0).then_some((file, line));
            if !elf::is_standard_source(file) {
                break;
            }
        }
        best
    }

    fn function_at(&self, address: u64) -> Option<&Function> {
        let index = self.functions.partition_point(|it| it.range.end <= address);
        self.functions.get(index).filter(|it| it.range.contains(&address))
    }

    fn places<'a>(&self, function: &'a Function) -> &'a [Place] {
        function.places.get_or_init(|| self.decode(&function.range))
    }

    fn classify_template(&self, function: &Function) -> Callee {
        *function.as_callee.get_or_init(|| {
            let (_, code) = self.code_at(function.range.start).unwrap_or_default();
            if symbols::synchronises(&function.name) {
                Callee::Synchronises(Synchronisation::Lock)
            } else if instructions::places(&code, function.range.start, |_| Callee::Other).is_empty() {
                Callee::Trivial
            } else {
                Callee::Other
            }
        })
    }

    fn decode(&self, range: &Range<u64>) -> Vec<Place> {
        let Some((_, code)) = self.code_at(range.start) else { return Vec::new() };
        instructions::places(&code, range.start, |callee| match self.function_at(callee) {
            Some(function) if function.origin == Origin::Author => Callee::Own,
            Some(function) if function.origin == Origin::Template => self.classify_template(function),
            _ => self.go.as_ref().map_or(Callee::Other, |table| table.classify(callee)),
        })
    }
}

impl Function {
    fn offset_of(&self, address: u64) -> u64 {
        self.offset + (address - self.range.start)
    }
}

const FUNCTION_BYTES_MAX: u64 = 1 << 20;
const SMALL_BYTES_MAX: u64 = 256 << 10;
const DESCRIPTIONS_MAX: usize = 50_000;
const FUNCTIONS_MAX: usize = 200_000;
