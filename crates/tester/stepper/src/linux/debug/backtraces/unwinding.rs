//! Walks a stack with the call frame information in `.eh_frame`, which even stripped programs have. See
//! DWARF 5, section 6.4.

use std::fs::File;

use gimli::{
    BaseAddresses, CfaRule, CieOrFde, EhFrame, FrameDescriptionEntry, Operation, Register, RegisterRule,
    UnwindContext, UnwindExpression, UnwindSection as _,
};
use libc::user_regs_struct;
use object::{Object as _, ObjectSection as _, ReadCache};

use crate::host::call;
use crate::host::tracee::Tracee;
use crate::linux::kernel::arch;
use crate::linux::races::elf;

/// The call frame information of one file.
pub(super) struct Table {
    section: EhFrame<elf::Reader>,
    bases: BaseAddresses,
    /// In the order of their addresses.
    functions: Vec<FrameDescriptionEntry<elf::Reader>>,
}

/// The state of one frame.
#[derive(Clone, PartialEq)]
struct Cursor {
    /// By their numbers in DWARF.
    registers: Vec<u64>,
    /// An address inside the current instruction, which in all but the first frame is a call.
    address: u64,
}

/// The current address in each frame, from the innermost on. `table_at` finds the table for the code at an
/// address, and that address in the table's file.
pub(super) fn addresses<'a>(
    table_at: impl Fn(u64) -> Option<(&'a Table, u64)>,
    tracee: Tracee,
    mut registers: user_regs_struct,
) -> Vec<u64> {
    let words = arch::words_of(&registers);
    let mut cursor = Cursor {
        registers: abi::REGISTERS.iter().map(|&index| words[index]).collect(),
        address: *call::pc(&mut registers),
    };
    let mut addresses = vec![cursor.address];
    while addresses.len() < FRAMES_MAX {
        let caller = match table_at(cursor.address).filter(|(table, at)| table.function(*at).is_some()) {
            Some((table, address)) => table.caller(tracee, &cursor, address),
            None if addresses.len() == 1 => search(&table_at, tracee, &cursor),
            None => None,
        };
        let Some(caller) = caller.filter(|it| *it != cursor) else { break };
        addresses.push(caller.address);
        cursor = caller;
    }
    addresses
}

/// Leaves code without a table, such as musl's or the vDSO, by the nearest return address on the stack.
fn search<'a>(
    table_at: impl Fn(u64) -> Option<(&'a Table, u64)>,
    tracee: Tracee,
    cursor: &Cursor,
) -> Option<Cursor> {
    (0..SEARCHED_WORDS).find_map(|index| {
        let place = cursor.registers[abi::STACK_POINTER].checked_add(8 * index)?;
        let [word] = tracee.read_words(place).ok()?;
        let (table, address) = table_at(word)?;
        table.function(address)?;
        let [code] = tracee.read_words(word.checked_sub(8)?).ok()?;
        let mut caller = Cursor { registers: cursor.registers.clone(), address: word - 1 };
        caller.registers[abi::STACK_POINTER] = place + 8;
        abi::ends_with_call(code.to_le_bytes()).then_some(caller)
    })
}

impl Table {
    pub(super) fn read(file: &File) -> Option<Self> {
        let cache = ReadCache::new(file);
        let parsed = elf::parse(&cache)?;
        let bases = BaseAddresses::default().set_eh_frame(parsed.section_by_name(".eh_frame")?.address());
        let mut section =
            EhFrame::from(elf::Reader::new(elf::table(&parsed, ".eh_frame").into(), gimli::LittleEndian));
        section.set_vendor(abi::VENDOR);
        let mut functions = Vec::new();
        let mut entries = section.entries(&bases);
        while let Ok(Some(entry)) = entries.next()
            && functions.len() < FUNCTIONS_MAX
        {
            if let CieOrFde::Fde(partial) = entry {
                functions.extend(partial.parse(EhFrame::cie_from_offset));
            }
        }
        functions.sort_by_key(FrameDescriptionEntry::initial_address);
        Some(Self { section, bases, functions })
    }

    fn function(&self, address: u64) -> Option<&FrameDescriptionEntry<elf::Reader>> {
        let count = self.functions.partition_point(|it| it.initial_address() <= address);
        self.functions[..count].last().filter(|it| it.contains(address))
    }

    /// `address` is the cursor's in this file.
    fn caller(&self, tracee: Tracee, cursor: &Cursor, address: u64) -> Option<Cursor> {
        let function =
            self.function(address).filter(|it| it.entry_len() + it.cie().entry_len() <= ENTRY_BYTES_MAX)?;
        let mut context = UnwindContext::new();
        let row = function.unwind_info_for_address(&self.section, &self.bases, &mut context, address).ok()?;
        let load = |address| tracee.read_words(address).ok().map(|[word]| word);
        // Signal frames and realigned stacks need only these two operations.
        let evaluate = |expression: &UnwindExpression<usize>| {
            if expression.length > EXPRESSION_BYTES_MAX {
                return None;
            }
            let mut operations = expression.get(&self.section).ok()?.operations(function.cie().encoding());
            let mut value = None;
            while let Some(operation) = operations.next().ok()? {
                value = Some(match operation {
                    Operation::RegisterOffset { register, offset, .. } => {
                        cursor.value(register)?.wrapping_add_signed(offset)
                    }
                    Operation::Deref { .. } => load(value?)?,
                    _ => return None,
                });
            }
            value
        };
        let frame = match row.cfa() {
            CfaRule::RegisterAndOffset { register, offset } => {
                cursor.value(*register)?.wrapping_add_signed(*offset)
            }
            CfaRule::Expression(expression) => evaluate(expression)?,
        };
        let mut caller = cursor.clone();
        caller.registers[abi::STACK_POINTER] = frame;
        for (register, rule) in row.registers() {
            let Some(value) = caller.registers.get_mut(usize::from(register.0)) else { continue };
            *value = match rule {
                RegisterRule::SameValue => continue,
                RegisterRule::Offset(offset) => load(frame.wrapping_add_signed(*offset))?,
                RegisterRule::Register(other) => cursor.value(*other)?,
                RegisterRule::Expression(expression) => load(evaluate(expression)?)?,
                _ => 0,
            };
        }
        let next = caller.value(function.cie().return_address_register())? & ADDRESS_MASK;
        caller.address = next.checked_sub(u64::from(!function.is_signal_trampoline()))?;
        Some(caller)
    }
}

impl Cursor {
    fn value(&self, register: Register) -> Option<u64> {
        self.registers.get(usize::from(register.0)).copied()
    }
}

#[cfg(target_arch = "x86_64")]
mod abi {
    /// Where each of DWARF's registers is in `user_regs_struct`.
    pub(super) const REGISTERS: [usize; 17] = [10, 12, 11, 5, 13, 14, 4, 19, 9, 8, 7, 6, 3, 2, 1, 0, 16];
    pub(super) const STACK_POINTER: usize = 7;
    pub(super) const VENDOR: gimli::Vendor = gimli::Vendor::Default;

    pub(super) fn ends_with_call(code: [u8; 8]) -> bool {
        matches!(code, [.., 0xe8, _, _, _, _] | [.., 0xff, 0x15, _, _, _, _] | [.., 0xff, 0xd0..=0xd7])
    }
}

#[cfg(target_arch = "aarch64")]
mod abi {
    pub(super) const REGISTERS: [usize; 32] = [
        0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27,
        28, 29, 30, 31,
    ];
    pub(super) const STACK_POINTER: usize = 31;
    pub(super) const VENDOR: gimli::Vendor = gimli::Vendor::AArch64;

    pub(super) fn ends_with_call(code: [u8; 8]) -> bool {
        matches!(code, [.., 0x94..=0x97] | [.., 0x3f, 0xd6])
    }
}

const FRAMES_MAX: usize = 128;
const EXPRESSION_BYTES_MAX: usize = 16;
const ENTRY_BYTES_MAX: usize = 1 << 15;
const FUNCTIONS_MAX: usize = 400_000;
const SEARCHED_WORDS: u64 = 256;
/// Removes the signature of an authenticated pointer.
const ADDRESS_MASK: u64 = (1 << 48) - 1;
