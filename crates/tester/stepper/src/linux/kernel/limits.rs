//! The limits on resources that a process sees. They start the same on every machine, unless the program
//! inherits those of the user.
//!
//! The kernel enforces them as far as the machine's own hard limits allow. Those are not lowered, because the
//! stepper needs spare descriptors in a process, and only a privileged user could raise them again.

use std::fmt::Write as _;
use std::sync::LazyLock;

use libc::{RLIM_INFINITY as NONE, RLIMIT_NOFILE, RLIMIT_NPROC};

use super::Kernel;
use super::trace_error::TraceError;
use crate::host::tracee::{Errno, Tracee};
use crate::shared::STATE;
use crate::{UserLimits, sys};

/// The limits with which this process has started.
pub fn user_limits() -> UserLimits {
    static LIMITS: LazyLock<UserLimits> = LazyLock::new(|| UserLimits {
        open_files: sys::limit(RLIMIT_NOFILE).map(|it| it.min(NR_OPEN)),
        stack_bytes: sys::limit(libc::RLIMIT_STACK),
        file_bytes: sys::limit(libc::RLIMIT_FSIZE),
        data_bytes: sys::limit(libc::RLIMIT_DATA),
        locked_bytes: sys::limit(libc::RLIMIT_MEMLOCK),
        address_space_bytes: sys::limit(libc::RLIMIT_AS),
    });
    *LIMITS
}

/// The soft and the hard limit of each resource.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Limits([[u64; 2]; RESOURCES.len()]);

impl Default for Limits {
    fn default() -> Self {
        Self(RESOURCES.map(|(_, _, limits)| limits))
    }
}

impl Limits {
    pub(crate) fn inherit(&mut self, user: &UserLimits) {
        for (resource, limits) in [
            (RLIMIT_NOFILE, user.open_files),
            (libc::RLIMIT_STACK, user.stack_bytes),
            (libc::RLIMIT_FSIZE, user.file_bytes),
            (libc::RLIMIT_DATA, user.data_bytes),
            (libc::RLIMIT_MEMLOCK, user.locked_bytes),
            (libc::RLIMIT_AS, user.address_space_bytes),
        ] {
            self.0[resource as usize] = limits;
        }
    }

    pub(crate) fn get(&self, resource: u32) -> Result<[u64; 2], Errno> {
        self.0.get(resource as usize).copied().ok_or(Errno::INVAL)
    }

    pub(crate) fn soft(&self, resource: u32) -> u64 {
        self.0[resource as usize][0]
    }

    pub(crate) fn set(
        &mut self,
        resource: u32,
        [soft, hard]: [u64; 2],
        is_privileged: impl FnOnce() -> bool,
    ) -> Result<(), Errno> {
        if soft > hard {
            return Err(Errno::INVAL);
        }
        // Start scripts count on the far higher limit on open files that most machines have.
        let old = self.get(resource)?[1];
        let may_rise = resource == RLIMIT_NOFILE && old == Self::default().get(resource)?[1];
        if resource == RLIMIT_NOFILE && hard > NR_OPEN || hard > old && !may_rise && !is_privileged() {
            return Err(Errno::PERM);
        }
        self.0[resource as usize] = [soft, hard];
        Ok(())
    }

    /// The text of `/proc/<id>/limits`.
    pub(crate) fn describe(&self) -> String {
        let mut text = format!("{:25} {:20} {:20} {:10}\n", "Limit", "Soft Limit", "Hard Limit", "Units");
        for ((name, unit, _), limits) in RESOURCES.iter().zip(self.0) {
            let [soft, hard] =
                limits.map(|it| if it == NONE { "unlimited".to_owned() } else { it.to_string() });
            let width = if unit.is_empty() { 0 } else { 10 };
            let _ = writeln!(text, "Max {name:21} {soft:20} {hard:20} {unit:width$}");
        }
        text
    }
}

impl Kernel {
    /// Makes the kernel enforce the limits that a process sees.
    pub(crate) fn enforce_limits(&mut self, process: Tracee) -> Result<(), TraceError> {
        let limits = self.process_of(process)?.limits;
        enforced_by_kernel().try_for_each(|it| self.set_real_limit(process, it, limits.get(it)?))
    }

    /// The process may lose its general registers.
    pub(crate) fn set_real_limit(
        &mut self,
        process: Tracee,
        resource: u32,
        [soft, hard]: [u64; 2],
    ) -> Result<(), TraceError> {
        let [_, most] = sys::limit(resource);
        let mut limit = libc::rlimit { rlim_cur: soft.min(most), rlim_max: most };
        // This hard limit has an effect of its own: it kills the process.
        if resource == libc::RLIMIT_CPU {
            limit.rlim_max = hard.min(limit.rlim_max);
        }
        // SAFETY: `limit` outlives the call, and the other pointer may be null.
        if unsafe { libc::prlimit(process.0, resource, &raw const limit, std::ptr::null_mut()) } != 0 {
            // The stepper is refused the limits of a process that has changed its user.
            process.write_words(STATE, &[limit.rlim_cur, limit.rlim_max])?;
            self.inject(process, libc::SYS_prlimit64, &[0, resource.into(), STATE])?;
        }
        Ok(())
    }
}

/// The resources that the kernel limits. It would count all the user's processes on the machine, and none of
/// the program's threads, so the stepper limits those itself.
pub(crate) fn enforced_by_kernel() -> impl Iterator<Item = u32> {
    (0..RESOURCES.len() as u32).filter(|&resource| resource != RLIMIT_NPROC)
}

/// Gives the calling process the first limits. This is async-signal-safe.
pub(crate) fn reset() {
    for resource in enforced_by_kernel() {
        sys::set_soft_limit(resource, Limits::default().soft(resource));
    }
}

/// The name, the unit and the first limits of each resource, in the order of their numbers.
const RESOURCES: [(&str, &str, [u64; 2]); 16] = [
    ("cpu time", "seconds", [NONE; 2]),
    ("file size", "bytes", [NONE; 2]),
    ("data size", "bytes", [NONE; 2]),
    ("stack size", "bytes", [8 << 20, NONE]),
    ("core file size", "bytes", [0, NONE]),
    ("resident set", "bytes", [NONE; 2]),
    ("processes", "processes", [65_536; 2]),
    ("open files", "files", [1024, 65_536]),
    ("locked memory", "bytes", [8 << 20; 2]),
    ("address space", "bytes", [NONE; 2]),
    ("file locks", "locks", [NONE; 2]),
    ("pending signals", "signals", [65_536; 2]),
    ("msgqueue size", "bytes", [819_200; 2]),
    ("nice priority", "", [0; 2]),
    ("realtime priority", "", [0; 2]),
    ("realtime timeout", "us", [NONE; 2]),
];
/// The default of `fs.nr_open`.
const NR_OPEN: u64 = 1 << 20;
