//! Where the Python interpreter keeps the inputs that differ between two starts.
//!
//! Each is found by its value and by the words around it, so no symbols are needed. If a version of Python
//! has another layout, nothing is found, and the prelude ends earlier or is used by fewer processes.

use std::os::unix::ffi::OsStrExt as _;

use super::memory::{Pages, Region};
use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::Kernel;
use crate::shared::clock::SECOND_NS;

/// The places in a snapshot that get the values of the new process.
#[derive(Clone, Default)]
pub(super) struct Holes {
    /// Each with the index of its argument.
    arguments: Vec<(usize, Argument)>,
    /// Those of the thread's id.
    ids: Vec<u64>,
    /// For each seed of `random.Random` in turn, the states that it has given.
    generators: Vec<Vec<u64>>,
    /// Those of a folder's time, with the indexes of all facts that have the same.
    times: Vec<(Vec<u64>, Vec<usize>)>,
}

#[derive(Clone, Copy)]
enum Argument {
    /// The address of a string's text.
    Text(u64),
    /// An item of a list. Strings of one character are static, and `stride` bytes apart.
    Digit { item: u64, zero: u64, stride: u64 },
}

/// `sys.argv`, and since 3.10 `sys.orig_argv`.
pub(super) struct ArgumentLists {
    /// Python code cannot get at a list's items without changing its count of references.
    pub(super) reference_counts: Vec<u64>,
    pub(super) holes: Holes,
}

impl ArgumentLists {
    /// Call this before any of the program's code has run.
    pub(super) fn find(tracee: Tracee, regions: &[Region], arguments: &[Vec<u8>]) -> Option<Self> {
        let pages =
            Pages::of(tracee, regions.iter().filter(|it| it.access & libc::PROT_WRITE != 0), |_| false)?;
        let mut lists = Vec::new();
        for (address, [references, kind, length, items, capacity]) in windows(&pages) {
            if (1..=arguments.len() as u64).contains(&length)
                && (length..=2 * length + 8).contains(&capacity)
                && (1..16).contains(&references)
                && kind.min(items) >= ADDRESS_MIN
                && let Some(strings) =
                    strings_of_list(tracee, kind, items, &arguments[arguments.len() - length as usize..])
            {
                lists.push((address, items, strings));
            }
        }
        // Python has acted on the arguments that `sys.argv` lacks.
        let count = lists.iter().map(|it| it.2.len()).min().filter(|&it| it + 1 < arguments.len())?;
        let mut holes = Holes::default();
        for index in (arguments.len() - count..arguments.len()).filter(|&it| is_number(&arguments[it])) {
            let places = lists.iter().map(|(_, items, strings)| {
                let place = index + strings.len() - arguments.len();
                Argument::of(tracee, items + 8 * (place as u64 + 1), strings[place], &arguments[index])
            });
            holes
                .arguments
                .extend(places.collect::<Option<Vec<_>>>().into_iter().flatten().map(|it| (index, it)));
        }
        Some(Self { reference_counts: lists.iter().map(|it| it.0).collect(), holes })
    }
}

/// If a list has these arguments, the addresses of the strings and of their texts, without the first. That
/// one differs after `-m`.
fn strings_of_list(tracee: Tracee, kind: u64, items: u64, arguments: &[Vec<u8>]) -> Option<Vec<[u64; 2]>> {
    let strings = (1..).zip(&arguments[1..]).map(|(index, argument)| {
        let [string] = tracee.read_words(items.wrapping_add(8 * index)).ok()?;
        Some([string, text_of(tracee, string, argument)?])
    });
    let strings = strings.collect::<Option<Vec<_>>>().filter(|it| !it.is_empty())?;
    let [name] = tracee.read_words(kind.wrapping_add(TP_NAME)).ok()?;
    (tracee.read_string(name).ok()? == b"list").then_some(strings)
}

/// The address of the text of an ASCII string, if it is this one. The header has shrunk in 3.12.
fn text_of(tracee: Tracee, string: u64, text: &[u8]) -> Option<u64> {
    let [_, _, length] = tracee.read_words(string).ok()?;
    let is_there =
        |address: &u64| tracee.read(*address, text.len() + 1).is_ok_and(|it| it == [text, &[0]].concat());
    [string + 40, string + 48].into_iter().find(is_there).filter(|_| length == text.len() as u64)
}

impl Argument {
    fn of(tracee: Tracee, item: u64, [string, text]: [u64; 2], value: &[u8]) -> Option<Self> {
        let &[digit] = value else {
            let [references, _, _, hash] = tracee.read_words(string).ok()?;
            return (references == 1 && hash == u64::MAX).then_some(Self::Text(text));
        };
        let stride = text - string + 8;
        let zero = string.checked_sub(stride * u64::from(digit - b'0'))?;
        let is_static = |digit: u8| {
            let string = zero + stride * u64::from(digit);
            tracee.read_u32(string).is_ok_and(|references| references > 1 << 29)
                && text_of(tracee, string, &[b'0' + digit]).is_some()
        };
        (0..10).all(is_static).then_some(Self::Digit { item, zero, stride })
    }
}

impl Holes {
    /// Whether the new arguments differ only where there are holes. Their lengths are the same.
    pub(super) fn suit(&self, old: &[Vec<u8>], new: &[Vec<u8>]) -> bool {
        (0..old.len()).all(|index| old[index] == new[index] || self.arguments.iter().any(|it| it.0 == index))
    }

    /// Folders that had the same time cannot be told apart, so they must again have the same.
    pub(super) fn can_hold(&self, times: &[i128]) -> bool {
        self.times.iter().all(|(_, facts)| facts.iter().all(|&it| times[it] == times[facts[0]]))
    }

    /// The C library has the id, and since 3.11 the thread's state. `threading` keeps it as an integer, once
    /// for each of the `calls` of `gettid`. Returns false if another integer has the same value.
    pub(super) fn find_ids(
        &mut self,
        kernel: &Kernel,
        pages: &Pages,
        thread_pointer: u64,
        calls: usize,
    ) -> bool {
        let (id, mut integers) = (kernel.task().id as u64, 0);
        self.ids.extend(Some(kernel.task().cleared_at_exit).filter(|&it| it != 0));
        for (address, [references, kind, size, value]) in
            windows(pages).filter(|it| it.1[3] & 0xffff_ffff == id)
        {
            // Since 3.12, the size has three bits of flags.
            let is_integer = (1..16).contains(&references) && kind >= ADDRESS_MIN && matches!(size, 1 | 8);
            integers += usize::from(is_integer && calls > 0);
            if is_integer && calls > 0 || [size, value] == [thread_pointer, id] {
                self.ids.push(address + 24);
            }
        }
        integers == calls
    }

    /// Returns false unless the generator with this seed still exists, and has drawn no number.
    pub(super) fn find_generator(&mut self, tracee: Tracee, pages: &Pages, seed: &[u8]) -> bool {
        let state = twister(seed);
        // The index of the next number precedes the state.
        let first = (TWISTER_WORDS as u64) | 1 << 63;
        let is_whole = |address: &u64| tracee.read(*address, state.len()).is_ok_and(|it| it == state);
        let places = windows(pages).filter(|it| it.1 == [first]).map(|it| it.0 + 4).filter(is_whole);
        self.generators.push(places.collect());
        self.generators.last().is_some_and(|it| !it.is_empty())
    }

    /// `folders` has an entry for each fact: the time of its folder, and whether that has been listed.
    /// Returns false if a time that the importer must have is missing.
    pub(super) fn find_times(&mut self, pages: &Pages, folders: &[Option<(i128, bool)>]) -> bool {
        let mut times: Vec<_> = folders.iter().flatten().map(|it| it.0).collect();
        times.sort_unstable();
        times.dedup();
        times.into_iter().all(|time_ns| {
            let float = [float_of(time_ns)];
            let places = windows(pages).filter(|it| it.1 == float && time_ns != 0).map(|it| it.0);
            let places: Vec<_> = places.collect();
            if places.is_empty() {
                return !folders.contains(&Some((time_ns, true)));
            }
            let same = (0..folders.len()).filter(|&it| folders[it].is_some_and(|it| it.0 == time_ns));
            self.times.push((places, same.collect()));
            true
        })
    }

    /// Draws the seeds of the generators, as the prelude would have.
    pub(super) fn fill(&self, kernel: &Kernel, arguments: &[Vec<u8>], times: &[i128]) -> Result<(), Errno> {
        let (tracee, id) = (kernel.task().tracee, kernel.task().id);
        for &(index, argument) in &self.arguments {
            match argument {
                Argument::Text(address) => tracee.write(address, &arguments[index])?,
                Argument::Digit { item, zero, stride } => {
                    tracee.write_words(item, &[zero + stride * u64::from(arguments[index][0] - b'0')])?;
                }
            }
        }
        self.ids.iter().try_for_each(|&address| tracee.write(address, &id.to_le_bytes()))?;
        for places in &self.generators {
            let state = twister(&kernel.entropy.bytes(SEED_BYTES).collect::<Vec<_>>());
            places.iter().try_for_each(|&address| tracee.write(address, &state))?;
        }
        for (places, facts) in &self.times {
            places
                .iter()
                .try_for_each(|&address| tracee.write_words(address, &[float_of(times[facts[0]])]))?;
        }
        Ok(())
    }
}

/// The functions of the module `time` that read a monotonic clock, from its array of `PyMethodDef`.
pub(super) fn clock_functions(tracee: Tracee, regions: &[Region]) -> Option<Vec<u64>> {
    let is_python =
        |it: &&Region| it.path.file_name().is_some_and(|name| contains(name.as_bytes(), b"python"));
    let contents = |access| {
        let parts = regions.iter().filter(is_python).filter(move |it| it.access == access);
        parts.filter_map(|it| {
            Some((
                it.range.start,
                tracee.read(it.range.start, (it.range.end - it.range.start) as usize).ok()?,
            ))
        })
    };
    let mut constants = contents(libc::PROT_READ).chain(contents(libc::PROT_READ | libc::PROT_EXEC));
    let name =
        constants.find_map(|(start, bytes)| Some(start + find(&bytes, b"perf_counter_ns\0")? as u64))?;
    let mut variables = contents(libc::PROT_READ | libc::PROT_WRITE);
    let entry =
        variables.find_map(|(start, bytes)| Some(start + find(&bytes, &name.to_le_bytes())? as u64))?;
    let earlier = (0..METHODS_MAX).map_while(|index| {
        let [name, function] = tracee.read_words(entry - 32 * index).ok()?;
        Some((tracee.read_string(name).ok()?, function))
    });
    let is_clock = |name: &[u8]| CLOCKS.contains(&name.strip_suffix(b"_ns").unwrap_or(name));
    let mut functions: Vec<_> = earlier.filter(|it| is_clock(&it.0)).map(|it| it.1).collect();
    (functions.len() == 2 * CLOCKS.len()).then_some(())?;
    // The linker can merge equal functions.
    functions.sort_unstable();
    functions.dedup();
    Some(functions)
}

/// Whether code outside the standard library names something that has a hole, but no tripwire. Native code
/// can do anything.
pub(super) fn may_evade_tripwires(text: &[u8]) -> bool {
    let names = ["mtime", "ctime", "atime", "ST_MTIME", "ST_CTIME", "ST_ATIME", "native_id", "getstate"];
    text.starts_with(b"\x7fELF") || names.iter().any(|name| contains(text, name.as_bytes()))
}

/// Whether a module of the standard library lets Python code call native code.
pub(super) fn is_foreign_interface(path: &[u8]) -> bool {
    contains(path, b"/_ctypes.")
}

/// Whether `stat` allocates no integer for the nanoseconds of a time, which changes later addresses.
pub(super) fn has_small_fraction(time_ns: i128) -> bool {
    time_ns.rem_euclid(SECOND_NS.into()) <= 256
}

pub(super) fn is_number(argument: &[u8]) -> bool {
    !argument.is_empty() && argument.iter().all(u8::is_ascii_digit)
}

pub(super) fn contains(text: &[u8], part: &[u8]) -> bool {
    find(text, part).is_some()
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    // SAFETY: both pointers and lengths describe live slices.
    let found = unsafe { libc::memmem(text.as_ptr().cast(), text.len(), part.as_ptr().cast(), part.len()) };
    (!found.is_null()).then(|| found.addr() - text.as_ptr().addr())
}

/// All sequences of `N` aligned words, with their addresses.
fn windows<const N: usize>(pages: &Pages) -> impl Iterator<Item = (u64, [u64; N])> {
    pages.words().flat_map(|(start, words)| {
        words.windows(N).enumerate().map(move |(index, window)| {
            (start + 8 * index as u64, std::array::from_fn(|place| u64::from_le_bytes(window[place])))
        })
    })
}

/// The bits of `st_mtime`, as `fill_time` in `posixmodule.c` computes it.
#[expect(clippy::cast_precision_loss, reason = "Python rounds in the same way")]
fn float_of(time_ns: i128) -> u64 {
    let second = i128::from(SECOND_NS);
    (time_ns.div_euclid(second) as f64 + 1e-9 * time_ns.rem_euclid(second) as f64).to_bits()
}

/// The state of MT19937 after `init_by_array` (Matsumoto and Nishimura, 2002), for a key of its own length.
fn twister(seed: &[u8]) -> Vec<u8> {
    let mut state = [19_650_218_u32; TWISTER_WORDS];
    let spread = |word: u32, factor: u32| (word ^ word >> 30).wrapping_mul(factor);
    for index in 1..TWISTER_WORDS {
        state[index] = spread(state[index - 1], 1_812_433_253).wrapping_add(index as u32);
    }
    let mut indexes = (1..TWISTER_WORDS).cycle();
    let mut mix = |factor: u32, addend: &dyn Fn(u32) -> u32| {
        let index = indexes.next().expect("the cycle has no end");
        state[index] = (state[index] ^ spread(state[index - 1], factor)).wrapping_add(addend(index as u32));
        if index + 1 == TWISTER_WORDS {
            state[0] = state[index];
        }
    };
    for (place, &word) in (0_u32..).zip(seed.as_chunks().0) {
        mix(1_664_525, &|_| u32::from_le_bytes(word).wrapping_add(place));
    }
    (1..TWISTER_WORDS).for_each(|_| mix(1_566_083_941, &u32::wrapping_neg));
    state[0] = 1 << 31;
    state.iter().flat_map(|word| word.to_le_bytes()).collect()
}

/// What `random.Random()` asks for.
pub(super) const SEED_BYTES: usize = 4 * TWISTER_WORDS;
const TWISTER_WORDS: usize = 624;
/// Each also exists with the suffix `_ns`.
const CLOCKS: [&[u8]; 3] = [b"monotonic", b"perf_counter", b"clock_gettime"];
const METHODS_MAX: u64 = 40;
const TP_NAME: u64 = 24;
const ADDRESS_MIN: u64 = 1 << 16;
