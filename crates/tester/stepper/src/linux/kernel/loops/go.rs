//! Makes a goroutine yield that polls by a `select` with `default`, or by going through a map.
//!
//! Go draws a random number for the order of cases and of keys, so the state of such a loop never repeats.
//! The runtime's functions for these therefore begin with a jump to a stub, which counts the passes since
//! the host's latest call. When they are used up, the stub traps, and that is a
//! [round](crate::shared::idling). The thread waits at the function's first instruction, where Go can preempt
//! the goroutine and print its stack.

use std::mem::offset_of;

use libc::user_regs_struct;

use crate::host::tracee::Tracee;
use crate::linux::kernel::{Kernel, arch};
use crate::shared::clock::Clock;
use crate::shared::{Phase, STATE, Shared};

impl Kernel {
    /// Call this when a process starts a thread. Go does so before any code of the program runs.
    pub(crate) fn count_go_loops(&mut self, tracee: Tracee) {
        let process = self.process_mut();
        if std::mem::replace(&mut process.loops.has_looked_for_go, true) || process.language.is_interpreted()
        {
            return;
        }
        for entry in self.observers.polling_functions(self.threads(), &self.executable_of(tracee)) {
            let is_patched = self.count_passes(tracee, entry).is_some();
            log::debug!("stepper: polling function of Go address={entry:#x} patched={is_patched}");
        }
    }

    /// Ends the running thread's turn if its fault is the trap of a stub.
    pub(crate) fn ends_go_round(&mut self, tracee: Tracee, registers: &user_regs_struct) -> bool {
        let is_trap =
            arch::is_in_stub(registers.rip) && tracee.read(registers.rip, 1).is_ok_and(|it| it == [HLT]);
        let Some(Ok([entry])) = is_trap.then(|| tracee.read_words(registers.rip + 1)) else { return false };
        self.shared.count_call();
        self.shared.charge_poll();
        self.shared.clock.refill_budget();
        self.shared.end_turn(Phase::READY, 0, 0);
        self.save_registers(self.current, &user_regs_struct { rip: entry, ..*registers });
        true
    }

    fn count_passes(&mut self, tracee: Tracee, entry: u64) -> Option<()> {
        let prologue = Prologue::of(&tracee.read(entry, 10).ok()?)?;
        let address = self.add_stub(tracee, entry, |address| prologue.stub(entry, address))?;
        tracee.patch(entry, &branch(&[JMP], entry, address)).ok()
    }
}

/// The first instructions of a function, which check the size of its stack. The flags are free there.
struct Prologue {
    /// Those that work at any address.
    movable: Vec<u8>,
    /// With the `jbe` after them, if they are shorter than a jump. Its target counts from the end.
    length: u64,
    target: Option<i64>,
}

impl Prologue {
    fn of(code: &[u8]) -> Option<Self> {
        let (movable, length, target) = match *code {
            // `cmp rsp, [r14 + 16]`.
            [0x49, 0x3b, 0x66, 0x10, 0x76, offset, ..] => (4, 6, Some(offset.cast_signed().into())),
            [0x49, 0x3b, 0x66, 0x10, 0x0f, 0x86, a, b, c, d] => {
                (4, 10, Some(i32::from_le_bytes([a, b, c, d]).into()))
            }
            // A larger frame begins with `lea r12, [rsp - size]`.
            [0x4c, 0x8d, 0x64, 0x24, ..] => (5, 5, None),
            [0x4c, 0x8d, 0xa4, 0x24, ..] => (8, 8, None),
            _ => return None,
        };
        Some(Self { movable: code[..movable].to_vec(), length, target })
    }

    fn stub(&self, entry: u64, address: u64) -> Vec<u8> {
        let passes = (STATE + (offset_of!(Shared, clock) + offset_of!(Clock, passes)) as u64) as u32;
        // `dec qword [passes]`, and `jns` over the trap and the function's address.
        let count =
            [&[0x48, 0xff, 0x0c, 0x25][..], &passes.to_le_bytes(), &[0x79, 9, HLT], &entry.to_le_bytes()];
        let mut code = [&count.concat()[..], &self.movable].concat();
        let end = entry + self.length;
        if let Some(target) = self.target {
            code.extend(branch(&JBE, address + code.len() as u64, end.wrapping_add_signed(target)));
        }
        code.extend(branch(&[JMP], address + code.len() as u64, end));
        code
    }
}

fn branch(opcode: &[u8], from: u64, to: u64) -> Vec<u8> {
    let distance = to.wrapping_sub(from + opcode.len() as u64 + 4) as u32;
    [opcode, &distance.to_le_bytes()].concat()
}

const HLT: u8 = 0xf4;
const JMP: u8 = 0xe9;
const JBE: [u8; 2] = [0x0f, 0x86];
