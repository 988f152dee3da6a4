//! Assembles seccomp filters.

#[cfg_attr(not(test), expect(clippy::wildcard_imports, reason = "the constants of BPF and seccomp"))]
use libc::*;

use super::call::AUDIT_ARCH;

/// What a filter does with a call.
#[derive(Clone, Copy)]
pub(crate) enum Rule<'a> {
    Allow,
    Stop,
    Refuse(c_int),
    /// Stop unless the argument at this index is a null pointer.
    StopIfGiven(u32),
    /// Stop if an argument, given by its index, has one of the flags beside it.
    StopWith([(u32, c_int); 2]),
    /// Stop if the argument at this index has one of the values.
    StopIfAny(u32, &'a [c_int]),
    /// Stop unless the call's instruction ends at this address.
    StopUnlessFrom(u32),
    /// Allow the call from there if the argument at this index has this value. If not, its next rule applies.
    AllowFromWith(u32, u32, c_int),
}

/// The first rule for a call applies.
pub(crate) fn assemble<'a>(
    rules: impl Iterator<Item = (c_long, Rule<'a>)>,
    default: Rule<'_>,
) -> Vec<sock_filter> {
    // Other interfaces number their calls differently: the 32-bit one, and x32 from 0x4000_0000 on.
    // `seccomp_data` has the number at offset 0, the architecture at 4, the address after the instruction at
    // 8, and the arguments from 16 on.
    let mut program =
        vec![load(4), jump(BPF_JEQ, AUDIT_ARCH, 1, 0), decide(SECCOMP_RET_KILL_PROCESS), load(0)];
    program.push(jump(BPF_JSET, 0x4000_0000, 0, 1));
    program.extend(instructions(Rule::Refuse(ENOSYS)));
    for (number, rule) in rules {
        let body = instructions(rule);
        program.push(jump(BPF_JEQ, number as u32, 0, body.len() as u8));
        program.extend(body);
    }
    program.extend(instructions(default));
    program
}

fn instructions(rule: Rule<'_>) -> Vec<sock_filter> {
    let (allow, stop) = (decide(SECCOMP_RET_ALLOW), decide(SECCOMP_RET_TRACE));
    let stop_unless = |offset, value| {
        vec![load(offset), jump(BPF_JEQ, value, 0, 3), load(offset + 4), jump(BPF_JEQ, 0, 0, 1), allow, stop]
    };
    match rule {
        Rule::Allow => vec![allow],
        Rule::Stop => vec![stop],
        Rule::Refuse(errno) => vec![decide(SECCOMP_RET_ERRNO | errno as u32)],
        Rule::StopIfGiven(index) => stop_unless(16 + 8 * index, 0),
        Rule::StopUnlessFrom(address) => stop_unless(8, address),
        Rule::AllowFromWith(address, index, value) => {
            let test = |offset, value, distance| [load(offset), jump(BPF_JEQ, value, 0, distance)];
            [test(16 + 8 * index, value as u32, 5), test(8, address, 3), test(12, 0, 1), [allow, load(0)]]
                .concat()
        }
        Rule::StopWith(flags) => {
            let test = |(index, flag): (u32, c_int), distance| {
                [load(16 + 8 * index), jump(BPF_JSET, flag as u32, distance, 0)]
            };
            [test(flags[0], 3), test(flags[1], 1), [allow, stop]].concat()
        }
        Rule::StopIfAny(index, values) => {
            let tests = values.iter().zip((1..=values.len()).rev());
            let tests = tests.map(|(&value, distance)| jump(BPF_JEQ, value as u32, distance as u8, 0));
            [load(16 + 8 * index)].into_iter().chain(tests).chain([allow, stop]).collect()
        }
    }
}

fn load(offset: u32) -> sock_filter {
    sock_filter { code: (BPF_LD | BPF_W | BPF_ABS) as u16, jt: 0, jf: 0, k: offset }
}

fn jump(test: u32, value: u32, if_true: u8, if_false: u8) -> sock_filter {
    sock_filter { code: (BPF_JMP | test | BPF_K) as u16, jt: if_true, jf: if_false, k: value }
}

fn decide(action: u32) -> sock_filter {
    sock_filter { code: (BPF_RET | BPF_K) as u16, jt: 0, jf: 0, k: action }
}

/// The calls with which a program could get around its host. Libraries fall back to other calls if the first
/// two are missing. System V IPC and message queues would be shared with other hosts and outlive the run.
pub(crate) fn escapes() -> impl Iterator<Item = (c_long, Rule<'static>)> {
    let missing = [SYS_io_uring_setup, SYS_openat2, SYS_shmget, SYS_semget, SYS_msgget, SYS_mq_open];
    let forbidden = [SYS_ptrace, SYS_process_vm_readv, SYS_process_vm_writev, SYS_pidfd_getfd];
    // These take paths that the interceptor does not resolve, or change how the kernel resolves paths.
    let lookups = [SYS_name_to_handle_at, SYS_fanotify_mark].into_iter().chain(SETXATTRAT..=FILE_SETATTR);
    let mounts = [SYS_chroot, SYS_pivot_root, SYS_mount, SYS_umount2, SYS_mount_setattr];
    let forbidden = forbidden.into_iter().chain(mounts).chain(SYS_open_tree..=SYS_fspick);
    let missing = missing.into_iter().chain(lookups).map(|number| (number, Rule::Refuse(ENOSYS)));
    missing.chain(forbidden.map(|number| (number, Rule::Refuse(EPERM))))
}

const SETXATTRAT: c_long = 463;
const FILE_SETATTR: c_long = 469;
