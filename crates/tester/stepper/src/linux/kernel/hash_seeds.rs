//! Draws Python's hash seed from [`Program::hash_seed`](crate::Program::hash_seed). All other random numbers
//! follow the program's own seed.

use super::Kernel;
use super::language::Language;
use crate::host::call::Call;
use crate::shared::random::Random;

impl Kernel {
    /// The answer to a call with which Python asks for its hash seed. Unlike `os.urandom`, that never blocks.
    pub(crate) fn hash_seed(&self, call: &Call) -> Option<Vec<u8>> {
        let [_, length, flags, ..] = call.arguments();
        let is_request = call.number() == libc::SYS_getrandom
            && (length, flags as u32) == (HASH_SEED_BYTES as u64, libc::GRND_NONBLOCK)
            && self.process().language == Language::Python;
        let seed = self.program.hash_seed.filter(|_| is_request)?;
        // Each process of a host has its own.
        let number = self.task().process - self.processes.first()?;
        Some(Random::new(seed.wrapping_add(number as u64)).bytes(HASH_SEED_BYTES).collect())
    }
}

const HASH_SEED_BYTES: usize = 24;
