//! The limits on resources that a command of the user's shell has.

/// The soft and the hard limits that a program can inherit.
///
/// The others keep their defaults. Tracing costs CPU time, the kernel would write a core file past the host's
/// disk, and the limits on processes and signals count those of the whole machine.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct UserLimits {
    /// `ulimit -n`.
    pub open_files: [u64; 2],
    /// `ulimit -s`.
    pub stack_bytes: [u64; 2],
    /// `ulimit -f`.
    pub file_bytes: [u64; 2],
    /// `ulimit -d`.
    pub data_bytes: [u64; 2],
    /// `ulimit -l`.
    pub locked_bytes: [u64; 2],
    /// `ulimit -v`.
    pub address_space_bytes: [u64; 2],
}
