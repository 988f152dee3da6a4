//! Go's table of functions and lines, which even a stripped program has. The format is that of Go 1.18 and
//! later: see `pcHeader` and `_func` in the package `runtime`.

use std::cell::{OnceCell, RefCell};
use std::ops::Range;

use object::{Object as _, ObjectSection as _};
use ovid_sorted::SortedMap;

use super::describe;
use super::instructions::Callee;
use crate::Synchronisation;
use crate::linux::races::elf::{Parsed, table, text_at};

pub(super) struct Table {
    bytes: Vec<u8>,
    text_start: u64,
    /// The positions of its parts.
    names: usize,
    units: usize,
    files: usize,
    values: usize,
    /// Pairs of a function's start and the position of its record. The last pair ends the last function.
    index: Range<usize>,
    polling: OnceCell<Vec<u64>>,
    callees: RefCell<SortedMap<u64, Callee>>,
}

impl Table {
    /// `text_symbol` finds `runtime.text`, which the header lacks in some builds.
    pub(super) fn parse(parsed: &Parsed<'_>, text_symbol: impl Fn() -> Option<u64>) -> Option<Self> {
        let bytes = [".gopclntab", ".data.rel.ro.gopclntab"]
            .iter()
            .map(|it| table(parsed, it))
            .find(|it| !it.is_empty())?;
        let header = bytes.as_chunks().0.first_chunk()?.map(usize::from_le_bytes);
        let [magic, count, _, start, names, units, files, values, index] = header;
        if !matches!(magic as u32, 0xffff_fff0 | 0xffff_fff1)
            || [count, names, units, files, values, index].iter().any(|&it| it > bytes.len())
        {
            return None;
        }
        // Only an external linker puts other code first, and that also adds `.init`.
        let section_start = || {
            let text = parsed.section_by_name(".text")?;
            parsed.section_by_name(".init").is_none().then(|| text.address())
        };
        let text_start =
            Some(start as u64).filter(|&it| it != 0).or_else(text_symbol).or_else(section_start)?;
        let index = index..index + 8 * (count + 1);
        (index.end <= bytes.len() && text_start < 1 << 48).then(|| Self {
            bytes: bytes.to_vec(),
            text_start,
            names,
            units,
            files,
            values,
            index,
            polling: OnceCell::new(),
            callees: RefCell::default(),
        })
    }

    pub(super) fn own_functions(&self) -> impl Iterator<Item = (Range<u64>, &str)> {
        self.pairs().windows(2).filter_map(|pairs| {
            let (start, record) = self.decode(pairs[0]);
            let name = self.name(record)?;
            let is_own = is_container(name) || !is_standard(name) && name.rsplit('.').next() != Some("init");
            is_own.then(|| (start..self.decode(pairs[1]).0, name))
        })
    }

    /// Where the [`POLLING`] functions begin.
    pub(super) fn polling_functions(&self) -> &[u64] {
        self.polling.get_or_init(|| {
            let functions = self.pairs().windows(2).map(|pairs| self.decode(pairs[0]));
            let is_polling = |record| self.name(record).is_some_and(|name| POLLING.contains(&name));
            functions.filter(|it| is_polling(it.1)).map(|it| it.0).take(2 * POLLING.len()).collect()
        })
    }

    /// What calling a function of the standard library means. A few get most of the calls.
    pub(super) fn classify(&self, address: u64) -> Callee {
        let find = || Some(classify(self.name(self.function_at(address)?.1)?));
        *self.callees.borrow_mut().entry(address).or_insert_with(|| find().unwrap_or(Callee::Other))
    }

    /// Code that was inlined from the standard library, such as `Lock`, gets the line that has led there.
    pub(super) fn describe(&self, address: u64) -> Option<String> {
        let (start, record) = self.function_at(address)?;
        let file = |number| self.file(record, number);
        let files = self.runs(self.number(record + 20)?, start).take_while(|(run, _)| run.start <= address);
        let folder = |number| file(number).map(|path| path.rsplit_once('/').unwrap_or_default().0);
        let home = folder(files.clone().next()?.1);
        let (run, number) = files.filter(|&(_, number)| folder(number) == home).last()?;
        let address = address.min(run.end.saturating_sub(1));
        let (_, line) =
            self.runs(self.number(record + 24)?, start).find(|(run, _)| run.contains(&address))?;
        // The linker escapes a dot in the name of a package.
        let function = self.name(record)?.rsplit('/').next()?.replace("%2e", ".");
        Some(describe(file(number)?, line as u64, &function))
    }

    /// The file in which a function is written.
    pub(super) fn home(&self, function: u64) -> Option<&str> {
        Some(self.lines(function)?.next()?.1)
    }

    /// Each address in a function at which the line changes, with the file and the line from there on.
    pub(super) fn lines(&self, function: u64) -> Option<impl Iterator<Item = (u64, &str, u32)>> {
        let (start, record) = self.function_at(function)?;
        let mut files = self.runs(self.number(record + 20)?, start).peekable();
        Some(self.runs(self.number(record + 24)?, start).map_while(move |(run, line)| {
            while files.next_if(|it| it.0.end <= run.start).is_some() {}
            Some((run.start, self.file(record, files.peek()?.1)?, line as u32))
        }))
    }

    fn file(&self, record: usize, number: usize) -> Option<&str> {
        let unit = self.number(record + 32)?;
        text_at(&self.bytes, self.files + self.number(self.units + 4 * (unit + number))?)
    }

    /// Decodes a table from addresses to values, as `runtime.step` does.
    fn runs(&self, position: usize, start: u64) -> impl Iterator<Item = (Range<u64>, usize)> + Clone {
        let mut rest = self.bytes.get(self.values + position..).unwrap_or_default();
        let (mut end, mut value) = (start, u32::MAX);
        std::iter::from_fn(move || {
            let change = varint(&mut rest).filter(|&it| it != 0 || end == start)?;
            value = value.wrapping_add(change >> 1 ^ (change & 1).wrapping_neg());
            let run = end..end + u64::from(varint(&mut rest).filter(|&it| it != 0)?);
            end = run.end;
            Some((run, value as usize))
        })
    }

    fn function_at(&self, address: u64) -> Option<(u64, usize)> {
        let pairs = self.pairs();
        let next = pairs.partition_point(|&pair| self.decode(pair).0 <= address);
        (1..pairs.len()).contains(&next).then(|| self.decode(pairs[next - 1]))
    }

    fn pairs(&self) -> &[[u8; 8]] {
        self.bytes[self.index.clone()].as_chunks().0
    }

    fn decode(&self, pair: [u8; 8]) -> (u64, usize) {
        let both = u64::from_le_bytes(pair);
        (self.text_start + u64::from(both as u32), self.index.start + (both >> 32) as usize)
    }

    fn name(&self, record: usize) -> Option<&str> {
        text_at(&self.bytes, self.names + self.number(record + 4)?)
    }

    fn number(&self, position: usize) -> Option<usize> {
        Some(u32::from_le_bytes(*self.bytes.get(position..)?.first_chunk()?) as usize)
    }
}

/// Whether a function of the standard library changes data that its caller must protect.
pub(super) fn is_container(name: &str) -> bool {
    CONTAINERS.iter().any(|prefix| name.starts_with(prefix))
}

fn classify(name: &str) -> Callee {
    let in_runtime = |prefixes: &[&str]| {
        name.strip_prefix("runtime.").is_some_and(|name| prefixes.iter().any(|it| name.starts_with(it)))
    };
    if in_runtime(&["panic", "gopanic", "morestack", "gcWriteBarrier", "wb", "throw"])
        || name.ends_with("lockSlow")
    {
        Callee::Cold
    } else if name.ends_with("Unlock") {
        Callee::Synchronises(Synchronisation::Unlock)
    } else if in_runtime(&["chansend", "closechan", "select"]) {
        Callee::Synchronises(Synchronisation::Channel)
    } else if name.ends_with("Lock") {
        Callee::Synchronises(Synchronisation::Lock)
    } else {
        Callee::Other
    }
}

/// The runtime's assembly has no package.
fn is_standard(name: &str) -> bool {
    let is_generated = ["go.buildid", "go.builtin", "go.(*", "go.struct", "go:", "go/"];
    name.split_once(['/', '.', ':']).is_none_or(|(first, _)| STANDARD.contains(&first))
        || is_generated.iter().any(|it| name.starts_with(it))
}

fn varint(rest: &mut &[u8]) -> Option<u32> {
    let length = rest.iter().take(5).position(|byte| byte & 0x80 == 0)? + 1;
    Some(rest.split_off(..length)?.iter().rev().fold(0, |value, byte| value << 7 | u32::from(byte & 0x7f)))
}

/// Go 1.24 has replaced `mapiterinit`.
const POLLING: [&str; 5] = [
    "runtime.selectgo",
    "runtime.selectnbrecv",
    "runtime.selectnbsend",
    "runtime.mapiterinit",
    "runtime.mapIterStart",
];
const CONTAINERS: [&str; 7] = [
    "runtime.mapassign",
    "runtime.mapdelete",
    "internal/runtime/maps.(*Map).Delete",
    "bufio.(*Writer).Write",
    "bufio.(*Writer).Flush",
    "bytes.(*Buffer).Write",
    "container/",
];
#[rustfmt::skip]
const STANDARD: [&str; 48] = [
    "archive", "bufio", "bytes", "cmp", "compress", "context", "crypto", "database", "debug", "embed",
    "encoding", "errors", "expvar", "flag", "fmt", "hash", "html", "image", "index", "internal", "io", "iter",
    "log", "maps", "math", "mime", "net", "os", "path", "plugin", "reflect", "regexp", "runtime", "slices",
    "sort", "strconv", "strings", "structs", "sync", "syscall", "testing", "text", "time", "type", "unicode",
    "unique", "vendor", "weak",
];
