//! A client of NATS without sockets, with the part of JetStream's API that a log needs. It knows nothing of records.

pub(super) mod api;
mod connection;
mod login;
mod monitors;
pub mod protocol;

pub(super) use self::connection::{Connection, ConnectionEvent};
pub use self::login::Login;
pub(super) use self::monitors::Monitors;
pub use self::monitors::can_sync;
pub(super) use self::protocol::NatsMessage;

/// Servers and streams that limit messages to less are refused.
const PAYLOAD_BYTES_MIN: usize = 1024;
