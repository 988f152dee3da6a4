//! What a new process gets before it executes its program: a filter, an environment and limits.

use std::io;
use std::os::fd::OwnedFd;

use crate::host::landlock;
use crate::host::launch::Launch;
use crate::linux::kernel::setup::given_host;
use crate::linux::kernel::{addresses, environment, limits};
use crate::linux::syscalls::filter;
use crate::{Files, Program, capabilities, sys};

pub(crate) fn launch(program: &Program, files: &Files, streams: Vec<OwnedFd>) -> io::Result<Launch> {
    let host = given_host(program);
    Ok(Launch {
        streams,
        environment: environment::variables(program).into_iter().collect(),
        paths: Vec::new(),
        filter: filter::program(program),
        landlock: if host.mounts.is_empty() { None } else { landlock::ruleset(&host, files)? },
        prepare: if host.root.is_some() { prepare_container } else { prepare },
    })
}

fn prepare() {
    // SAFETY: the call takes no pointers.
    unsafe { libc::umask(crate::files::inode::UMASK) };
    limits::reset();
    addresses::disable_randomization();
    // Where this is refused, a program that reads the CPU's counter gives different runs, which the callers
    // detect.
    // SAFETY: the option takes no pointer.
    unsafe { sys::control(libc::PR_SET_TSC, libc::PR_TSC_SIGSEGV as u64, 0) };
}

/// The calls that reach the kernel must give root the results that they give any other user. It only keeps
/// its access to the files of images.
fn prepare_container() {
    prepare();
    for number in (0..=capabilities::LAST).filter(|number| 1 << number != capabilities::DAC_OVERRIDE) {
        // SAFETY: the option takes no pointer.
        unsafe { sys::control(libc::PR_CAPBSET_DROP, number, 0) };
    }
}
