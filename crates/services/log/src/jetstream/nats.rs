//! A sans-io NATS client with the subset of the JetStream API that a log needs. It knows nothing about
//! records.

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

/// The lowest acceptable message size limit. Servers and streams with a lower limit are rejected.
const PAYLOAD_BYTES_MIN: usize = 1024;
