//! Speeds up a loop that looks at memory between `pause` instructions, and gives up after some rounds, as
//! OpenMP does at each barrier.
//!
//! No other thread runs meanwhile, so a loop that only reads and counts is certain to reach its limit. Its
//! `pause` becomes a breakpoint. When a round has changed nothing but the counter, that jumps to its value in
//! the last round. In any other loop, `pause` becomes an instruction that does nothing.
//!
//! **Invariant.** The thread leaves the loop in the state that it would have reached by itself.

use iced_x86::{Decoder, DecoderOptions, Instruction, Mnemonic, OpKind, Register};
use libc::user_regs_struct;

use crate::host::tracee::Tracee;
use crate::linux::kernel::{Kernel, arch};

#[derive(Clone)]
pub(super) struct Countdown {
    counter: Register,
    /// 1 or -1.
    step: i64,
    limit: Limit,
    /// What the next stop at the breakpoint shows if it comes one round later.
    expected: Option<Sighting>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    Register(Register),
    Constant(u64),
}

/// The host's numbers of turns and of calls, and the thread's registers.
type Sighting = (u64, u64, Vec<u64>);

impl Kernel {
    /// Whether the bytes of `pause` are within the reach of a short loop, and the process may be patched.
    pub(crate) fn is_near_pause(&self, tracee: Tracee, address: u64) -> bool {
        // A parked thread remembers the code of its loop, and a process knows only its own breakpoints.
        let may_patch = |(&slot, task): (&usize, &crate::linux::kernel::threads::Task)| {
            task.spin.is_none() && self.shared.slot(slot).memory.get() == task.process
        };
        let code = tracee.read(address.wrapping_sub(32), 64).unwrap_or_default();
        code.windows(PAUSE.len()).any(|bytes| bytes == PAUSE)
            && !self.observers.need_original_code()
            && self.tasks.iter().all(may_patch)
    }

    /// `trace` has the addresses of the running thread's latest steps. Returns whether they contain a whole
    /// round from one `pause` to the next.
    pub(crate) fn speed_up_loop(&mut self, tracee: Tracee, trace: &[u64]) -> bool {
        let Some((&address, earlier)) = trace.split_last() else { return false };
        let is_pause = || tracee.read(address, PAUSE.len()).is_ok_and(|code| code == PAUSE);
        let Some(start) = earlier.iter().rposition(|&it| it == address).filter(|_| is_pause()) else {
            return false;
        };
        let decode = |&address: &u64| {
            Decoder::new(64, &tracee.read(address, 15).unwrap_or_default(), DecoderOptions::NONE).decode()
        };
        let countdown = Countdown::of(&earlier[start + 1..].iter().map(decode).collect::<Vec<_>>());
        log::debug!("stepper: pause in a loop address={address:#x} counts={}", countdown.is_some());
        let byte = if countdown.is_some() { arch::BREAKPOINT.0[0] } else { NOP_PREFIX };
        if tracee.patch(address, &[byte]).is_ok()
            && let Some(countdown) = countdown
        {
            self.process_mut().loops.countdowns.insert(address, countdown);
            self.process_mut().patches.push((address, [vec![PAUSE[0]], vec![byte]]));
        }
        true
    }

    /// Handles a stop for SIGTRAP, and returns whether nothing is left to do. A thread that is being probed
    /// must take the same steps as without the breakpoint, so it only ends up after its `pause`.
    pub(crate) fn skips_countdown(
        &mut self,
        tracee: Tracee,
        registers: &mut user_regs_struct,
        is_probed: bool,
    ) -> bool {
        let address = registers.rip.wrapping_sub(arch::BREAKPOINT.1);
        let moment = (self.shared.turns.get(), self.shared.mapping().calls());
        let Some(countdown) = self.process_mut().loops.countdowns.get_mut(&address) else { return false };
        registers.rip = address + PAUSE.len() as u64;
        if is_probed || !countdown.pass(registers, moment) {
            let _ = tracee.patch(address, &[NOP_PREFIX]);
            // A later breakpoint at this address belongs to someone else.
            self.process_mut().loops.countdowns.remove(&address);
        }
        tracee.set_registers(registers);
        !is_probed
    }
}

impl Countdown {
    /// `round` has the instructions between two executions of `pause`.
    fn of(round: &[Instruction]) -> Option<Self> {
        let step_of = |it: &Instruction| match it.mnemonic() {
            _ if it.op0_kind() != OpKind::Register || size(it.op0_register()).is_none() => None,
            Mnemonic::Inc => Some(1),
            Mnemonic::Dec => Some(-1),
            Mnemonic::Add if constant(it) == Some(1) => Some(1),
            Mnemonic::Sub if constant(it) == Some(1) => Some(-1),
            _ => None,
        };
        let (place, step) = round.iter().enumerate().find_map(|(place, it)| Some((place, step_of(it)?)))?;
        let counter = round[place].op0_register();
        let others = || round.iter().enumerate().filter(|it| it.0 != place).map(|it| it.1);
        let limit = match others().filter(|it| uses(it, counter)).collect::<Vec<_>>()[..] {
            [] if step < 0 => Limit::Constant(0),
            [comparison] => Limit::of(comparison, counter)?,
            _ => return None,
        };
        let tests_counter_itself = !others().any(|it| uses(it, counter));
        let is_harmless = |it: &Instruction| match it.mnemonic() {
            Mnemonic::Cmp | Mnemonic::Test | Mnemonic::Nop => true,
            Mnemonic::Mov | Mnemonic::Movzx | Mnemonic::And => {
                it.op0_kind() == OpKind::Register
                    && !matches!(limit, Limit::Register(limit) if number(limit) == number(it.op0_register()))
            }
            _ => it.op_count() == 1 && it.op0_kind() == OpKind::NearBranch64 && is_plain_jump(it),
        };
        // A branch on the flags of the step itself would be a second limit.
        let mut later = round[place + 1..].iter().chain(round);
        let next =
            later.find(|it| !matches!(it.mnemonic(), Mnemonic::Mov | Mnemonic::Movzx | Mnemonic::Nop))?;
        let has_one_limit = if tests_counter_itself {
            matches!(next.mnemonic(), Mnemonic::Je | Mnemonic::Jne)
        } else {
            matches!(next.mnemonic(), Mnemonic::Cmp | Mnemonic::Test)
        };
        (has_one_limit && others().all(is_harmless)).then_some(Self { counter, step, limit, expected: None })
    }

    /// The thread has reached the `pause`. Returns whether the breakpoint is worth keeping.
    fn pass(&mut self, registers: &mut user_regs_struct, (turns, calls): (u64, u64)) -> bool {
        let mask = u64::MAX >> (64 - 8 * size(self.counter).expect("a counter has 32 or 64 bits"));
        let value = *cell(registers, self.counter) & mask;
        let limit = mask
            & match self.limit {
                Limit::Register(register) => *cell(registers, register),
                Limit::Constant(constant) => constant,
            };
        // Below this bound, signed and unsigned comparisons agree.
        let left = (value.max(limit) < 1 << 31).then(|| (limit as i64 - value as i64) * self.step);
        let Some(left @ 0..) = left else { return false };
        if self.expected.take() == Some((turns, calls, arch::values(registers))) {
            if left > 1 {
                *cell(registers, self.counter) = limit.wrapping_add_signed(-self.step);
            }
            return left > ROUNDS_MIN;
        }
        if left > 1 {
            let mut next = *registers;
            *cell(&mut next, self.counter) = value.wrapping_add_signed(self.step);
            self.expected = Some((turns, calls, arch::values(&next)));
        }
        true
    }
}

impl Limit {
    fn of(comparison: &Instruction, counter: Register) -> Option<Self> {
        let (first, second) = (comparison.op0_register(), comparison.op1_register());
        let other = if first == counter { second } else { first };
        match comparison.mnemonic() {
            _ if first != counter && second != counter => None,
            Mnemonic::Test => (other == counter).then_some(Self::Constant(0)),
            Mnemonic::Cmp if other == Register::None => constant(comparison).map(Self::Constant),
            Mnemonic::Cmp => (other != counter).then_some(Self::Register(other)),
            _ => None,
        }
    }
}

fn constant(instruction: &Instruction) -> Option<u64> {
    instruction.try_immediate(1).ok()
}

/// Neither a call nor a branch that depends on the parity or on a register.
fn is_plain_jump(instruction: &Instruction) -> bool {
    use Mnemonic::{Ja, Jae, Jb, Jbe, Je, Jg, Jge, Jl, Jle, Jmp, Jne, Jns, Js};
    matches!(instruction.mnemonic(), Jmp | Je | Jne | Ja | Jae | Jb | Jbe | Jg | Jge | Jl | Jle | Js | Jns)
}

fn uses(instruction: &Instruction, register: Register) -> bool {
    let operands = (0..instruction.op_count()).map(|index| instruction.op_register(index));
    let mut all = operands.chain([instruction.memory_base(), instruction.memory_index()]);
    instruction.mnemonic() != Mnemonic::Nop && all.any(|it| number(it) == number(register))
}

/// The number of the general register that has this one as a part.
fn number(register: Register) -> Option<usize> {
    let (index, first_wide) = (register as usize, Register::AX as usize);
    match index.checked_sub(Register::AL as usize)? {
        _ if index > Register::R15 as usize => None,
        _ if index >= first_wide => Some((index - first_wide) % 16),
        // `ah` to `bh` come between `bl` and `spl`.
        low @ 0..4 => Some(low),
        other => Some(other - 4),
    }
}

/// In bytes, if it is 4 or 8.
fn size(register: Register) -> Option<u32> {
    let is_within = |first: Register, last: Register| (first..=last).contains(&register);
    is_within(Register::EAX, Register::R15D)
        .then_some(4)
        .or(is_within(Register::RAX, Register::R15).then_some(8))
}

fn cell(registers: &mut user_regs_struct, register: Register) -> &mut u64 {
    arch::numbered(registers, number(register).expect("it is a general register"))
}

const PAUSE: [u8; 2] = [0xf3, 0x90];
/// With it, the instruction is a `nop` of the same length.
const NOP_PREFIX: u8 = 0x66;
/// Fewer rounds take less time than the two stops.
const ROUNDS_MIN: i64 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(parts: &[&[u8]]) -> Option<Limit> {
        let code = parts.concat();
        let round: Vec<_> = Decoder::new(64, &code, DecoderOptions::NONE).into_iter().collect();
        Countdown::of(&round).map(|it| it.limit)
    }

    const ADD_RAX: &[u8] = &[0x48, 0x83, 0xc0, 1];
    const CMP_RAX_RCX: &[u8] = &[0x48, 0x39, 0xc8];
    const JE: &[u8] = &[0x74, 0];
    /// `mov edx, [rdi]` and `cmp edx, 1`.
    const LOOK: &[u8] = &[0x8b, 0x17, 0x83, 0xfa, 1];

    #[test]
    fn only_a_loop_that_reads_and_counts_is_a_countdown() {
        let with = |extra| limit(&[ADD_RAX, CMP_RAX_RCX, JE, extra, LOOK, JE]);
        assert_eq!(with(&[]), Some(Limit::Register(Register::RCX)));
        // `dec eax`.
        assert_eq!(limit(&[&[0xff, 0xc8], JE, LOOK, JE]), Some(Limit::Constant(0)));
        assert_eq!(limit(&[ADD_RAX, JE, CMP_RAX_RCX, JE]), None);
        let others: [&[u8]; 7] = [
            &[0x89, 0x17],       // mov [rdi], edx
            &[0x8b, 0x14, 0x07], // mov edx, [rdi + rax]
            &[0x84, 0xe4],       // test ah, ah
            &[0x8b, 0x0f],       // mov ecx, [rdi]
            &[0xff, 0xc3],       // inc ebx
            &[0xe8, 0, 0, 0, 0], // call
            &[0x0f, 0x31],       // rdtsc
        ];
        for other in others {
            assert_eq!(with(other), None, "{other:x?}");
        }
    }
}
