//! The seccomp filter. It lets through the calls that the [`table`] passes, and stops the thread at all
//! others, so an unanticipated call is reported instead of silently introducing nondeterminism.

#[cfg_attr(not(test), expect(clippy::wildcard_imports, reason = "the lists name many system calls"))]
use libc::*;

use crate::Program;
use crate::host::filter::{self, Rule};
use crate::linux::kernel::table::{self, Flag, Policy, commands};
use crate::linux::kernel::{addresses, arch, credentials, interfaces, missing};
use crate::shared::{CODE, entry};

pub(crate) fn program(program: &Program) -> Vec<sock_filter> {
    let Program { host, logs_calls, .. } = program;
    let commands =
        [&commands::OF_OWNERS[..], &commands::OF_DESCRIPTORS, &commands::OF_LOCKS, &commands::OF_CHANNELS]
            .concat();
    let requests = [&commands::REQUESTS[..], &interfaces::REQUESTS].concat();
    let mut allowed: Vec<_> =
        table::all().filter(|(_, row)| row.policy == Policy::Passed).map(|(call, _)| call).collect();
    allowed.extend(host.is_none().then_some(SYS_msync));
    let mut options = commands::OPTIONS.to_vec();
    if host.as_ref().is_some_and(|host| host.root.is_some()) {
        options.extend(credentials::OPTIONS);
    } else {
        allowed.extend(table::all().filter(|(_, row)| row.has(Flag::ContainerOnly)).map(|(call, _)| call));
    }
    let mut rules = Vec::new();
    if cfg!(target_arch = "x86_64") && program.patches_calls {
        let own_call = (CODE + entry::OWN_CALL + 2) as u32;
        rules.extend(GUEST_CALLS.map(|call| (call, Rule::StopUnlessFrom(own_call))));
        // This creates a placeholder. It reaches nothing, because every call that takes an address stops.
        rules.push((SYS_socket, Rule::AllowFromWith(own_call, 0, AF_UNIX)));
        // The stepper passes this command for every file of the kernel.
        rules.push((SYS_fcntl, Rule::AllowFromWith(own_call, 1, F_SETFL)));
    }
    rules.extend([(SYS_fcntl, Rule::StopIfAny(1, &commands)), (SYS_prctl, Rule::StopIfAny(0, &options))]);
    rules.push((SYS_ioctl, Rule::StopIfAny(1, &requests)));
    allowed.extend([SYS_mremap, SYS_brk, SYS_mprotect, SYS_pkey_mprotect]);
    let executable = if *arch::SHOWS_HARDWARE_RANDOM { PROT_EXEC } else { 0 };
    rules.push((SYS_mmap, Rule::StopWith([(2, executable), (3, MAP_SHARED)])));
    rules.extend(allowed.into_iter().map(|call| (call, Rule::Allow)));
    let probed = table::all().filter_map(|(call, row)| Some((call, row.probe_error()?.0)));
    let probed = probed.filter(|&(call, _)| !missing::is_watched(program, call));
    rules.extend(
        probed.map(|(call, errno)| (call, if *logs_calls { Rule::Allow } else { Rule::Refuse(errno) })),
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

/// The calls that the guest makes by itself. A program can do the same, so none of them may give it an access
/// that it lacks, or change a file.
const GUEST_CALLS: [c_long; 4] = [SYS_read, SYS_pread64, SYS_fstat, SYS_close];

/// The message of a stop at a call that the filter would pass if addresses were not random.
pub(crate) const ONLY_PLACED: u32 = 2;
/// The message of a stop at a call that the filter would pass if calls were not logged.
pub(crate) const ONLY_LOGGED: u32 = 1;
