//! What GDB sees of a halted program: its threads, its memory and its files. Writes change only the scene.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use libc::user_regs_struct;
use ovid_sorted::SortedMap;

use super::field::Field;
use super::machine;
use crate::files::PAGE;
use crate::host::call::{self, Call};
use crate::host::tracee::Tracee;
use crate::host::view::View;
use crate::linux::Stepper;
use crate::linux::kernel::arch;
use crate::linux::races::places::Originals;
use crate::shared::VECTOR_WORDS;

pub(super) struct Scene {
    /// The one that has halted comes first, and the others follow by age.
    pub(super) threads: Vec<Thread>,
    /// The bytes that GDB has written, by process and address.
    writes: SortedMap<(i32, u64), u8>,
    /// Whether it has written to more than the free part of a stack.
    has_assignment: bool,
    /// The code under the breakpoints for holds.
    originals: Vec<(i32, Originals)>,
    pub(super) executable: Rc<Path>,
    pub(super) now_ns: u64,
    auxiliary_vector: Range<u64>,
    view: View,
}

pub(super) struct Thread {
    pub(super) id: i32,
    pub(super) process: i32,
    pub(super) tracee: Tracee,
    pub(super) name: String,
    pub(super) registers: Registers,
    /// Its registers in the run.
    pub(super) original: user_regs_struct,
    original_vectors: [u64; VECTOR_WORDS],
}

pub(super) struct Registers {
    pub(super) general: user_regs_struct,
    pub(super) vectors: [u64; VECTOR_WORDS],
}

impl Scene {
    /// `None` if the debuggee has no thread. If `focus` does not exist, the oldest thread is selected.
    pub(super) fn of(stepper: &Stepper, focus: i32) -> Option<Self> {
        let mut threads = Vec::new();
        for (slot, task) in stepper.tap().debuggee.tasks(stepper) {
            let is_running = slot == stepper.kernel.current && stepper.tap().is_in_turn();
            let general =
                if is_running { task.tracee.registers()? } else { stepper.kernel.saved_registers(slot) };
            let vectors = if stepper.kernel.processes[&task.process].loaded == Some(slot) {
                arch::vectors(task.tracee)
            } else {
                stepper.kernel.shared.context(slot).vectors.each_ref().map(std::cell::Cell::get)
            };
            let registers = Registers { general, vectors };
            threads.push(Thread {
                id: task.id,
                process: task.process,
                tracee: task.tracee,
                name: task.name(),
                registers,
                original: general,
                original_vectors: vectors,
            });
        }
        threads.sort_by_key(|it| (it.id != focus, it.id));
        let process = &stepper.kernel.processes[&threads.first()?.process];
        Some(Self {
            threads,
            writes: SortedMap::new(),
            has_assignment: false,
            originals: stepper.kernel.observers.originals(),
            executable: Rc::clone(&process.executable),
            now_ns: stepper.kernel.shared.clock.now(),
            auxiliary_vector: process.auxiliary_vector.clone(),
            view: stepper.kernel.interceptor.view.clone(),
        })
    }

    pub(super) fn thread(&self, id: i32) -> Option<&Thread> {
        self.threads.iter().find(|it| it.id == id)
    }

    /// Whether GDB has assigned to memory or to a register.
    pub(super) fn is_changed(&self) -> bool {
        let is_changed = |it: &Thread| {
            let with_old_vectors = Registers { general: it.registers.general, vectors: it.original_vectors };
            arch::values(&it.registers.general) != arch::values(&it.original)
                || it.registers.encode() != with_old_vectors.encode()
        };
        self.has_assignment || self.threads.iter().any(is_changed)
    }

    /// Returns how many bytes are mapped.
    pub(super) fn read(&self, thread: i32, address: u64, buffer: &mut [u8]) -> usize {
        let &Thread { process, tracee, .. } = self.thread_or_focus(thread);
        let mut done = 0;
        while done < buffer.len() {
            let at = address + done as u64;
            let count = (buffer.len() - done).min((PAGE - at % PAGE) as usize);
            let Ok(bytes) = tracee.read(at, count) else { break };
            buffer[done..][..count].copy_from_slice(&bytes);
            done += count;
        }
        if let Some((_, originals)) = self.originals.iter().find(|it| it.0 == process) {
            originals.show(address, &mut buffer[..done]);
        }
        for (&(_, at), &byte) in self.writes.range((process, address)..(process, address + done as u64)) {
            buffer[(at - address) as usize] = byte;
        }
        done
    }

    /// Returns false if the memory is not mapped, or if GDB has written too much.
    pub(super) fn write(&mut self, thread: i32, address: u64, bytes: &[u8]) -> bool {
        let &Thread { process, tracee, mut original, .. } = self.thread_or_focus(thread);
        let is_valid = self.writes.len() < WRITTEN_BYTES_MAX && tracee.read(address, bytes.len()).is_ok();
        if is_valid && !bytes.is_empty() {
            let depth = call::sp(&mut original).wrapping_sub(address);
            self.has_assignment |= !ARGUMENT_DEPTHS.contains(&depth);
            self.writes.extend((address..).zip(bytes).map(|(at, &byte)| ((process, at), byte)));
        }
        is_valid
    }

    /// Makes the scene show a copy of its program, and carries out its writes there.
    pub(super) fn move_to(&mut self, copy: &Stepper) -> io::Result<()> {
        let tracee =
            |id| copy.kernel.processes.get(id).map(|it| it.tracee).ok_or_else(super::history::divergence);
        for thread in &mut self.threads {
            thread.tracee = tracee(thread.process)?;
        }
        for (process, originals) in std::mem::take(&mut self.originals) {
            originals.restore(tracee(process)?);
        }
        for ((process, address), byte) in std::mem::take(&mut self.writes) {
            tracee(process)?.patch(address, &[byte])?;
        }
        Ok(())
    }

    pub(super) fn auxiliary_vector(&self) -> Vec<u8> {
        let Range { start, end } = self.auxiliary_vector;
        self.threads[0].tracee.read(start, (end - start) as usize).unwrap_or_default()
    }

    /// Opens a file as the program sees it.
    pub(super) fn open(&self, name: &[u8]) -> io::Result<File> {
        let Thread { tracee, original, .. } = self.threads[0];
        // The protocol's library gives the process the id 1.
        if name == b"/proc/1/maps" || name == b"/proc/1/task/1/maps" {
            return File::open(tracee.proc_path("maps"));
        }
        self.view.open_unnoticed(&Call { tracee, process: tracee, registers: original }, name)
    }

    /// GDB may still name a thread that has exited.
    fn thread_or_focus(&self, id: i32) -> &Thread {
        self.thread(id).unwrap_or(&self.threads[0])
    }
}

impl Registers {
    /// In the format of GDB's packets.
    pub(super) fn encode(&self) -> Vec<u8> {
        let raw = self.raw();
        let mut packet = Vec::new();
        for field in machine::fields() {
            packet.extend(&raw[field.offset..][..field.bytes]);
            packet.resize(packet.len() + field.padding, 0);
        }
        packet
    }

    /// These registers with the values of a packet, unless it is too short.
    pub(super) fn with(&self, mut packet: &[u8]) -> Option<Self> {
        let mut raw = self.raw();
        for Field { offset, bytes, padding } in machine::fields() {
            raw[offset..][..bytes].copy_from_slice(&packet.split_off(..bytes + padding)?[..bytes]);
        }
        let word = |index: usize| u64::from_le_bytes(raw.as_chunks().0[index]);
        let mut vectors = std::array::from_fn(|index| word(size_of::<user_regs_struct>() / 8 + index));
        machine::enable_vectors(&mut vectors);
        Some(Self { general: arch::registers_of(std::array::from_fn(word)), vectors })
    }

    fn raw(&self) -> Vec<u8> {
        arch::words_of(&self.general)
            .iter()
            .chain(&self.vectors)
            .flat_map(|word| word.to_le_bytes())
            .collect()
    }
}

const WRITTEN_BYTES_MAX: usize = 1 << 20;
/// How far below the stack pointer GDB prepares a function call.
const ARGUMENT_DEPTHS: Range<u64> = 129..4096;
