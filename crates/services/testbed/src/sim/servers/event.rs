//! The scheduled events of a [`ServerWorld`](super::ServerWorld).

use std::time::Duration;

use super::ends::EndId;

/// The minimum time between two turns (event loop iterations) of a server.
pub(super) const TURN: Duration = Duration::from_micros(5);

/// A scheduled event.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// A connection attempt reaches the target machine.
    ConnectAttempt {
        /// The number of the connection.
        connection: u64,
    },
    /// The dialler's machine learns that the connection is established.
    Answered {
        /// The number of the connection.
        connection: u64,
    },
    /// The dialler's machine learns that the connection is refused.
    Refused {
        /// The number of the connection.
        connection: u64,
    },
    /// The next segment in flight to this end arrives.
    Arrive(EndId),
    /// The process that owns this connection end continues reading.
    Read(EndId),
    /// The process that owns this connection end can write again, because its send buffer has space.
    Flush(EndId),
    /// A datagram arrives.
    Datagram { datagram: u64 },
    /// The response timeout of this HTTP connection has expired.
    HttpTimeout(EndId),
    /// A server's disk has completed its current batch.
    Disk { server: u16, incarnation: u32 },
    /// A server's deadline is due.
    Timer { server: u16, incarnation: u32 },
}
