//! The seccomp filter. It lets through the calls that the [`table`] passes, and stops the thread at all
//! others, so an unanticipated call is reported instead of silently introducing nondeterminism.

#[cfg_attr(not(test), expect(clippy::wildcard_imports, reason = "the lists name many system calls"))]
use super::arch::libc::*;

use super::addresses;
use super::calls::{channels, files, ids, locks, options, processes, users};
use super::{arch, credentials, table};
use crate::Program;
use crate::host::filter::{self, Rule};

pub(super) fn program(Program { host, logs_calls, .. }: &Program) -> Vec<sock_filter> {
    let commands =
        [&ids::OWNER_COMMANDS[..], &files::COMMANDS, &locks::COMMANDS, &channels::COMMANDS].concat();
    let requests = [&options::REQUESTS[..], &super::interfaces::REQUESTS].concat();
    let mut allowed: Vec<_> = table::passed().collect();
    allowed.extend(host.is_none().then_some(SYS_msync));
    let mut options = processes::OPTIONS.to_vec();
    if host.as_ref().is_some_and(|host| host.root.is_some()) {
        options.extend(credentials::OPTIONS);
    } else {
        allowed.extend(users::QUERIES);
    }
    let mut rules =
        vec![(SYS_fcntl, Rule::StopIfAny(1, &commands)), (SYS_prctl, Rule::StopIfAny(0, &options))];
    rules.push((SYS_ioctl, Rule::StopIfAny(1, &requests)));
    allowed.extend([SYS_mremap, SYS_brk]);
    let executable = if *arch::SHOWS_HARDWARE_RANDOM { PROT_EXEC } else { 0 };
    rules.push((SYS_mmap, Rule::StopWith([(2, executable), (3, MAP_SHARED)])));
    rules.extend(allowed.into_iter().map(|call| (call, Rule::Allow)));
    rules.extend(
        PROBED.map(|(call, errno)| (call, if *logs_calls { Rule::Allow } else { Rule::Refuse(errno) })),
    );
    let mut program = if *addresses::IS_RANDOM { stops_for_layout(&rules) } else { Vec::new() };
    program.extend(filter::assemble(rules.into_iter(), Rule::Stop));
    if *logs_calls {
        stop_instead_of_passing(&mut program, ONLY_LOGGED);
    }
    program
}

/// The beginning of a filter, which decides only about the calls that choose addresses.
fn stops_for_layout(rules: &[(c_long, Rule<'_>)]) -> Vec<sock_filter> {
    let is_placed =
        |call| [SYS_mmap, SYS_mremap].contains(&call) || call == SYS_brk && !*addresses::CAN_MOVE_LANDMARKS;
    let mut program = filter::assemble(rules.iter().copied().filter(|rule| is_placed(rule.0)), Rule::Stop);
    // Without the default, all other calls reach the instructions that follow.
    program.pop();
    stop_instead_of_passing(&mut program, ONLY_PLACED);
    program
}

fn stop_instead_of_passing(program: &mut [sock_filter], message: u32) {
    for instruction in program {
        if u32::from(instruction.code) == BPF_RET | BPF_K && instruction.k == SECCOMP_RET_ALLOW {
            instruction.k = SECCOMP_RET_TRACE | message;
        }
    }
}

/// The message of a stop at a call that the filter would pass if addresses were not random.
pub(super) const ONLY_PLACED: u32 = 2;
/// The message of a stop at a call that the filter would pass if calls were not logged.
pub(super) const ONLY_LOGGED: u32 = 1;

/// Absent and forbidden calls that runtimes try, with their errors. A container's filter fails them without a
/// stop, so this one must too, or they would take time only outside a container. If calls are logged, they
/// fail at the log's stop.
pub(super) const PROBED: [(c_long, c_int); 7] = [
    (SYS_clone3, ENOSYS),
    (SYS_io_uring_setup, ENOSYS),
    (SYS_kcmp, ENOSYS),
    (SYS_move_pages, ENOSYS),
    (SYS_perf_event_open, EPERM),
    (SYS_userfaultfd, EPERM),
    (SYS_keyctl, EPERM),
];
