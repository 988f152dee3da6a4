//! Keeps file descriptors free for logs, links and status requests.
//!
//! The kernel always hands out the lowest free number. So if clients get only the numbers below a bound,
//! those above it stay available, whatever else the process has opened, and nothing has to be counted. The
//! limit is read each time, because an operator can change it with `prlimit`.

use std::os::fd::AsRawFd;

use rustix::process::{Resource, getrlimit};

/// A kind of connection. Its value is the number of quarters of the reserve that it must leave free.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "service"), expect(dead_code, reason = "a lab server has no HTTP ports"))]
pub(super) enum Tier {
    Http = 4,
    /// Daemons reach each other through such ports too, so HTTP clients must not lock them out.
    Streams = 3,
    /// The control port, and the spare connections of HTTP ports.
    Status = 2,
}

impl Tier {
    /// The first descriptor that this kind of connection may not have.
    pub(super) fn bound(self) -> usize {
        let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        let limit = limit.unwrap_or(usize::MAX);
        let reserve = (limit / 4).min(256).max(limit / 16);
        limit - reserve / 4 * self as usize
    }

    /// Whether a connection that has just been accepted may stay.
    pub(super) fn admits(self, connection: &impl AsRawFd) -> bool {
        number_of(connection) < self.bound()
    }
}

/// How many descriptors the agents' commands may use, and how many their requests may.
#[cfg(feature = "service")]
pub(super) fn for_work() -> usize {
    Tier::Http.bound() / 3
}

/// The descriptor that the next connection would get.
#[cfg(feature = "service")]
pub(super) fn lowest_free() -> usize {
    use rustix::io::Errno;
    match std::fs::File::open("/") {
        Ok(file) => number_of(&file),
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => usize::MAX,
        // A sandbox may forbid this.
        Err(_) => 0,
    }
}

fn number_of(file: &impl AsRawFd) -> usize {
    usize::try_from(file.as_raw_fd()).unwrap_or(0)
}
