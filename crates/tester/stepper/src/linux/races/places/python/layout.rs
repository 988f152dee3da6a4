//! Where the objects of one build of Python have their fields.
//!
//! Without the GIL, each object begins with its owning thread and a second reference count. Its type and all
//! later fields move back by that.

use crate::host::tracee::Tracee;
use crate::linux::races::places::elf::Loaded;
use crate::linux::races::places::read_word;

#[derive(Clone, Copy)]
pub(super) struct Layout {
    /// `PY_VERSION_HEX`, or 0 before 3.11.
    pub(super) version: u64,
    pub(super) is_free_threaded: bool,
    /// The offset of an object's type, which is the last word of its header.
    pub(super) ob_type: u64,
}

impl Layout {
    pub(super) fn of(tracee: Tracee, program: &Loaded) -> Option<Self> {
        let version = program.export("Py_Version").and_then(|it| read_word(tracee, it.start, 0)).unwrap_or(0);
        // The runtime begins with `_Py_DebugOffsets`. Only its first three words are alike in all versions.
        let is_free_threaded =
            version >= V3_13 && read_word(tracee, program.export("_PyRuntime")?.start, 16)? != 0;
        if !is_free_threaded {
            return Some(Self { version, is_free_threaded, ob_type: 8 });
        }
        // The type of types is its own type.
        let kind = program.export("PyType_Type")?.start;
        let place = tracee.read_words::<8>(kind).ok()?.iter().position(|&word| word == kind)?;
        Some(Self { version, is_free_threaded, ob_type: 8 * place as u64 })
    }

    pub(super) fn ob_size(self) -> u64 {
        self.ob_type + 8
    }

    pub(super) fn tp_basicsize(self) -> u64 {
        self.ob_type + 24
    }

    pub(super) fn tp_members(self) -> u64 {
        self.ob_type + 232
    }

    /// Whether each thread but the first runs its own copy of a code object's bytecode.
    pub(super) fn has_copies(self) -> bool {
        self.is_free_threaded && self.version >= V3_14
    }

    /// The start of a `bytes`.
    pub(super) fn read_bytes(self, tracee: Tracee, object: u64, length_max: u64) -> Option<Vec<u8>> {
        let length = read_word(tracee, object, self.ob_size())?.min(length_max);
        tracee.read(object.wrapping_add(self.ob_type + 24), length as usize).ok()
    }

    /// The start of a `str`.
    pub(super) fn read_text(self, tracee: Tracee, object: u64) -> Option<String> {
        let [length, _, state] = tracee.read_words(object.wrapping_add(self.ob_size())).ok()?;
        // The first field of the state has two bits, or a whole byte if threads change it atomically.
        let state = state >> if self.is_free_threaded && self.version >= V3_14 { 8 } else { 2 };
        let (width, is_ascii) = ((state & 7).clamp(1, 4) as usize, state & 16 != 0);
        let words = match (self.version >= V3_12, is_ascii) {
            (true, true) => 4,
            (true, false) => 6,
            (false, true) => 5,
            (false, false) => 8,
        };
        let start = object.wrapping_add(self.ob_type + 8 * words);
        let bytes = tracee.read(start, length.min(1024) as usize * width).ok()?;
        let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |sum, &byte| sum << 8 | u32::from(byte));
        Some(bytes.chunks(width).filter_map(|it| char::from_u32(number(it))).collect())
    }
}

const V3_12: u64 = 0x030c_0000;
const V3_13: u64 = 0x030d_0000;
const V3_14: u64 = 0x030e_0000;
