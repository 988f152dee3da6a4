//! The scheduled events of a world of servers.

use std::time::Duration;

use super::ends::EndId;

/// The shortest time between two turns of a server.
pub(super) const TURN: Duration = Duration::from_micros(5);

/// A scheduled event.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// An attempt to connect reaches the dialled machine.
    ConnectAttempt {
        /// The number of the connection.
        connection: u64,
    },
    /// The dialler's machine learns that it is connected.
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
    /// The holder of this end continues to read.
    Read(EndId),
    /// There is room again for the data that the holder of this end writes.
    Flush(EndId),
    /// A datagram arrives.
    Datagram { datagram: u64 },
    /// The time limit for a response on this connection of an HTTP port has passed.
    HttpLimit(EndId),
    /// The disk of a server has carried out its current batch of requests.
    Disk { server: u16, incarnation: u32 },
    /// A server's deadline is due.
    Timer { server: u16, incarnation: u32 },
}
