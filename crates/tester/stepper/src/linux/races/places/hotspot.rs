//! Finds the dispatch tables of the JVM's interpreter, and the line that a thread executes.
//!
//! The JVM describes its own structures for debuggers, in `gHotSpotVMStructs`. Code that it has compiled has
//! no places, but a method is compiled only after thousands of calls.

use std::ops::Range;
use std::rc::Rc;

use libc::user_regs_struct;
use ovid_sorted::{SortedMap, SortedSet};

use super::elf::Loaded;
use super::{STUB_MEMORY, Table, describe, read_text, read_word};
use crate::host::tracee::Tracee;

pub(super) struct HotSpot {
    /// The offsets of fields and the addresses of static ones, as `Type::field`, and the sizes of types.
    layout: SortedMap<String, u64>,
}

/// What has been read from one JVM. It moves neither methods nor classes, and it hardly ever unloads one.
#[derive(Clone, Default)]
pub(super) struct Known {
    /// By their addresses, and by those of the classes' pools and of the bytecodes.
    methods: SortedMap<u64, Method>,
    classes: SortedMap<u64, Rc<str>>,
    places: SortedMap<u64, Rc<str>>,
}

#[derive(Clone)]
pub(super) struct Method {
    /// The addresses of its `ConstMethod`, its `ConstantPool` and its bytecodes.
    constants: u64,
    pub(super) pool: u64,
    pub(super) code: Range<u64>,
    class: Rc<str>,
}

impl Method {
    pub(super) fn has_places(&self) -> bool {
        self.is_own() || self.is_container()
    }

    /// The JVM names its generated classes after an address.
    pub(super) fn is_own(&self) -> bool {
        !["java/", "javax/", "jdk/", "sun/", "com/sun/"].iter().any(|it| self.class.starts_with(it))
            && !self.class.contains("$$Lambda")
    }

    /// Whether it belongs to a standard class whose callers must protect its data.
    fn is_container(&self) -> bool {
        let outer = self.class.split('$').next().unwrap_or_default();
        outer.strip_prefix("java/util/").is_some_and(|name| CONTAINERS.contains(&name))
    }
}

impl HotSpot {
    pub(super) fn of(tracee: Tracee, library: &Loaded) -> Option<Self> {
        let value = |name: &str| read_word(tracee, library.export(&format!("gHotSpotVM{name}"))?.start, 0);
        let mut layout = SortedMap::new();
        let mut type_names = SortedMap::new();
        for list in ["Struct", "Type"] {
            let offset = |field: &str| value(&format!("{list}Entry{field}Offset"));
            let (first, stride) = (value(&format!("{list}s"))?, value(&format!("{list}EntryArrayStride"))?);
            let name_offset = offset("TypeName")?;
            for entry in entries(tracee, first, stride) {
                let Some(name) = word_at(&entry, name_offset).filter(|&it| it != 0) else { break };
                let name = type_names.entry(name).or_insert_with(|| read_text(tracee, name)).as_deref()?;
                if !TYPES.contains(&name) {
                    continue;
                }
                let field = |field: &str| word_at(&entry, offset(field)?);
                if list == "Type" {
                    layout.insert(name.to_owned(), field("Size")?);
                } else {
                    let key = format!("{name}::{}", read_text(tracee, field("FieldName")?)?);
                    layout.insert(key, field("Offset")? | field("Address")?);
                }
            }
        }
        Some(Self { layout })
    }

    /// The interpreter is generated at the start. It has a table for each type of the topmost operand.
    pub(super) fn tables(&self, tracee: Tracee) -> Option<Vec<Table>> {
        let queue = self.field(tracee, 0, "AbstractInterpreter::_code")?;
        let start = self.field(tracee, queue, "StubQueue::_stub_buffer")?;
        let length = (self.field(tracee, queue, "StubQueue::_buffer_limit")? as u32).min(1 << 20);
        let code = tracee.read(start, length as usize).ok()?;
        // `mov r10, table` and `jmp [r10 + 8 * rbx]`.
        let addresses = code.windows(14).filter_map(|bytes| match bytes {
            [0x49, 0xba, table @ .., 0x41, 0xff, 0x24, 0xda] => table.try_into().ok().map(u64::from_le_bytes),
            _ => None,
        });
        let tables = addresses.collect::<SortedSet<_>>().into_iter().take(TABLES_MAX).map(|address| {
            let entries: [u64; 256] = tracee.read_words(address).ok()?;
            let is_handler = |it: &u64| it.wrapping_sub(start) < length.into() || STUB_MEMORY.contains(it);
            entries.iter().all(is_handler).then_some((address, entries))
        });
        tables.collect()
    }

    pub(super) fn running_method(
        &self,
        tracee: Tracee,
        known: &mut Known,
        r: &user_regs_struct,
    ) -> Option<Method> {
        if known.methods.len().max(known.places.len()) >= KNOWN_MAX {
            *known = Known::default();
        }
        self.method_of(tracee, known, read_word(tracee, r.rbp, METHOD_IN_FRAME)?, r.r13)
    }

    /// Describes the bytecode that is about to run, and says whether the program's own code has led there.
    pub(super) fn locate(
        &self,
        tracee: Tracee,
        known: &mut Known,
        r: &user_regs_struct,
        method: &Method,
    ) -> (String, bool) {
        let here = self.place(tracee, known, method, r.r13);
        if method.is_own() {
            return (here.to_string(), true);
        }
        match self.own_caller(tracee, known, r.rbp) {
            Some(caller) => (format!("{caller}, inside {here}"), true),
            None => (here.to_string(), false),
        }
    }

    fn own_caller(&self, tracee: Tracee, known: &mut Known, frame: u64) -> Option<Rc<str>> {
        let mut frame = read_word(tracee, frame, 0)?;
        for _ in 0..CALLERS_MAX {
            // The words from the bytecode's address up to the caller's frame pointer.
            let [bytecode, .., method, _, _, outer]: [u64; 9] =
                tracee.read_words(frame.wrapping_add(BYTECODE_IN_FRAME)).ok()?;
            let method = self.method_of(tracee, known, method, bytecode)?;
            if method.is_own() {
                return Some(self.place(tracee, known, &method, bytecode));
            }
            frame = outer;
        }
        None
    }

    /// `None` unless the address is that of a method with this bytecode.
    fn method_of(&self, tracee: Tracee, known: &mut Known, address: u64, bytecode: u64) -> Option<Method> {
        if let Some(method) = known.methods.get(&address).filter(|it| it.code.contains(&bytecode)) {
            return Some(method.clone());
        }
        self.read_method(tracee, known, address, Some(bytecode))
    }

    fn read_method(
        &self,
        tracee: Tracee,
        known: &mut Known,
        address: u64,
        bytecode: Option<u64>,
    ) -> Option<Method> {
        let constants = self.field(tracee, address, "Method::_constMethod")?;
        let start = constants.checked_add(*self.layout.get("ConstMethod")?)?;
        let bytes = self.field(tracee, constants, "ConstMethod::_code_size")? & 0xffff;
        let code = Some(start..start.checked_add(bytes)?)
            .filter(|code| bytecode.is_none_or(|it| code.contains(&it)))?;
        let pool = self.field(tracee, constants, "ConstMethod::_constants")?;
        if !known.classes.contains_key(&pool) {
            let class = self.field(tracee, pool, "ConstantPool::_pool_holder")?;
            let name = self.symbol(tracee, self.field(tracee, class, "Klass::_name")?)?;
            known.classes.insert(pool, name.into());
        }
        let method = Method { constants, pool, code, class: Rc::clone(&known.classes[&pool]) };
        known.methods.insert(address, method.clone());
        Some(method)
    }

    /// All methods of a method's class.
    pub(super) fn siblings(&self, tracee: Tracee, known: &mut Known, method: &Method) -> Vec<Method> {
        let addresses = self.methods_of_class(tracee, method).unwrap_or_default();
        addresses.into_iter().filter_map(|it| self.read_method(tracee, known, it, None)).collect()
    }

    /// The bytecodes of all methods of a method's class, in order. `None` unless they are close together,
    /// as they nearly always are, so that a few reads find them.
    pub(super) fn code_of_class(&self, tracee: Tracee, method: &Method) -> Option<Vec<Range<u64>>> {
        let methods = self.methods_of_class(tracee, method)?;
        let mut constants = self.fields(tracee, &methods, "Method::_constMethod")?;
        constants.sort_unstable();
        let sizes = self.fields(tracee, &constants, "ConstMethod::_code_size")?;
        let header = *self.layout.get("ConstMethod")?;
        let code = constants.iter().zip(sizes).map(|(constants, bytes)| {
            let start = constants.checked_add(header)?;
            Some(start..start.checked_add(bytes & 0xffff)?)
        });
        code.collect::<Option<Vec<_>>>().filter(|all| all.contains(&method.code))
    }

    fn methods_of_class(&self, tracee: Tracee, method: &Method) -> Option<Vec<u64>> {
        let class = self.field(tracee, method.pool, "ConstantPool::_pool_holder")?;
        let array = self.field(tracee, class, "InstanceKlass::_methods")?;
        let count = read_word(tracee, array, 0)? & 0xffff;
        let addresses = tracee.read(array.wrapping_add(8), 8 * count as usize).ok()?;
        Some(addresses.as_chunks().0.iter().map(|&it| u64::from_le_bytes(it)).collect())
    }

    /// The folder of a method's package, and the name of its file.
    pub(super) fn source_path(&self, tracee: Tracee, method: &Method) -> Option<String> {
        let folder = method.class.rfind('/').map_or("", |slash| &method.class[..=slash]);
        Some(folder.to_owned() + &self.source_name(tracee, method)?)
    }

    fn source_name(&self, tracee: Tracee, method: &Method) -> Option<String> {
        self.constant(
            tracee,
            method,
            self.field(tracee, method.pool, "ConstantPool::_source_file_name_index")?,
        )
    }

    fn constant(&self, tracee: Tracee, method: &Method, index: u64) -> Option<String> {
        let offset = self.layout.get("ConstantPool")?.wrapping_add(8 * (index & 0xffff));
        self.symbol(tracee, read_word(tracee, method.pool, offset)?)
    }

    fn place(&self, tracee: Tracee, known: &mut Known, method: &Method, bytecode: u64) -> Rc<str> {
        let describe = || self.describe(tracee, method, bytecode).into();
        Rc::clone(known.places.entry(bytecode).or_insert_with(describe))
    }

    fn describe(&self, tracee: Tracee, method: &Method, bytecode: u64) -> String {
        let constant = |index| self.constant(tracee, method, index);
        let name = self.field(tracee, method.constants, "ConstMethod::_name_index").and_then(constant);
        let class = method.class.rsplit('/').next().unwrap_or_default();
        let file = self.source_name(tracee, method);
        let lines = self.lines(tracee, method).unwrap_or_default().into_iter();
        let line = lines.filter(|it| it.0 <= bytecode - method.code.start).max().map(|it| it.1.into());
        let function = format!("{class}.{}", name.unwrap_or_default());
        describe(file.as_deref().unwrap_or(class), line.unwrap_or(0), &function)
    }

    /// The offsets at which lines begin, and their numbers. The table follows the bytecodes. See
    /// `CompressedLineNumberReadStream` in the JVM.
    pub(super) fn lines(&self, tracee: Tracee, method: &Method) -> Option<Vec<(u64, u32)>> {
        let field = |name| self.field(tracee, method.constants, name);
        field("ConstMethod::_flags")
            .or_else(|| field("ConstMethod::_flags._flags"))
            .filter(|it| it & 1 == 1)?;
        let end = method.constants.wrapping_add(8 * (field("ConstMethod::_constMethod_size")? & 0xffff));
        let table = tracee.read(method.code.end, end.checked_sub(method.code.end)? as usize).ok()?;
        // Since version 20, numbers have no zero bytes.
        let lowest = i64::from(self.field(tracee, 0, "Abstract_VM_Version::_vm_major_version")? as u32 >= 20);
        let mut rest = table.into_iter().map(i64::from);
        let (mut start, mut line, mut lines) = (0, 0, Vec::new());
        while let Some(byte) = rest.next().filter(|&it| it != 0) {
            start += if byte == 0xff { signed_number(&mut rest, lowest)? } else { byte >> 3 };
            line += if byte == 0xff { signed_number(&mut rest, lowest)? } else { byte & 7 };
            lines.extend(u64::try_from(start).ok().zip(u32::try_from(line).ok()));
        }
        Some(lines)
    }

    fn symbol(&self, tracee: Tracee, address: u64) -> Option<String> {
        let length = self.field(tracee, address, "Symbol::_length")? & 0xffff;
        let body = self.layout.get("Symbol::_body").or(self.layout.get("Symbol::_body[0]"))?;
        let bytes = tracee.read(address.wrapping_add(*body), length as usize).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The word that begins with a field.
    fn field(&self, tracee: Tracee, object: u64, name: &str) -> Option<u64> {
        read_word(tracee, object, *self.layout.get(name)?)
    }

    /// The same for several objects, if one read reaches them all.
    fn fields(&self, tracee: Tracee, objects: &[u64], name: &str) -> Option<Vec<u64>> {
        let (first, last) = (objects.iter().min()?, objects.iter().max()?);
        let span = Some(last - first).filter(|&it| it <= SPAN_BYTES_MAX)? as usize;
        let bytes = tracee.read(first.wrapping_add(*self.layout.get(name)?), span + 8).ok()?;
        objects.iter().map(|it| word_at(&bytes, it - first)).collect()
    }
}

/// Stores to arrays, fields, calls and `monitorenter`, and the JVM's faster variants of them.
pub(super) fn may_share_data(opcode: u8) -> bool {
    matches!(opcode, 79..=86 | 178..=185 | MONITOR_ENTER | 203..=219 | 221..=223 | 227 | 234 | 235)
}

/// The entries of an array whose length is not known, as far as they can be read.
fn entries(tracee: Tracee, first: u64, stride: u64) -> impl Iterator<Item = Vec<u8>> {
    let stride = stride.clamp(1, ENTRY_BYTES_MAX);
    let read = move |index: u64, count: u64| {
        tracee.read(first.wrapping_add(stride * index), (stride * count) as usize).ok()
    };
    (0..ENTRIES_MAX).step_by(ENTRIES_PER_READ as usize).flat_map(move |index| {
        // The array may end where its mapping does.
        let singly = || (index..index + ENTRIES_PER_READ).map_while(|it| read(it, 1)).flatten().collect();
        let bytes = read(index, ENTRIES_PER_READ).unwrap_or_else(singly);
        bytes.chunks(stride as usize).map(<[u8]>::to_vec).collect::<Vec<_>>()
    })
}

fn word_at(bytes: &[u8], offset: u64) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(offset as usize..)?.first_chunk()?))
}

fn signed_number(bytes: &mut impl Iterator<Item = i64>, lowest: i64) -> Option<i64> {
    let mut value = 0;
    for shift in [0, 6, 12, 18, 24] {
        let byte = bytes.next()?;
        value += (byte - lowest) << shift;
        if byte < 192 {
            break;
        }
    }
    Some(value >> 1 ^ -(value & 1))
}

pub(super) const NAME: &str = "Java";
pub(super) const MONITOR_ENTER: u8 = 194;
pub(super) const METHOD_IN_FRAME: u64 = -24_i64 as u64;
const BYTECODE_IN_FRAME: u64 = -64_i64 as u64;
const CALLERS_MAX: usize = 4;
const KNOWN_MAX: usize = 100_000;
const ENTRIES_MAX: u64 = 10_000;
const SPAN_BYTES_MAX: u64 = 64 << 10;
const ENTRY_BYTES_MAX: u64 = 256;
const ENTRIES_PER_READ: u64 = 64;
const TABLES_MAX: usize = 32;
#[rustfmt::skip]
const TYPES: [&str; 9] = [
    "AbstractInterpreter", "Abstract_VM_Version", "ConstantPool", "ConstMethod", "InstanceKlass", "Klass",
    "Method", "StubQueue", "Symbol",
];
#[rustfmt::skip]
const CONTAINERS: [&str; 8] =
    ["ArrayDeque", "ArrayList", "BitSet", "HashMap", "LinkedHashMap", "LinkedList", "PriorityQueue", "TreeMap"];
