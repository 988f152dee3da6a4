//! The entries of the table of live servers.

use std::time::Duration;

use ovid_agent::WireError;

use super::super::broadcast::{decode_ms, encode_ms};
use super::super::id::take;

/// What is known about one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerEntry {
    pub number: u16,
    /// The server's incarnation, a number that increases with each restart and whenever the server refutes a
    /// report of its death.
    pub incarnation: u64,
    pub state: ServerState,
    /// The time since the state was confirmed. It includes the time that the entry spent in each server that
    /// forwarded it, but not the time in transit.
    pub age: Duration,
    /// The maximum time from the state's confirmation to the server's next refresh (periodic heartbeat).
    pub refresh: Duration,
}

/// The state of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerState {
    /// The server has announced that it is alive.
    Alive,
    /// A neighbour has lost its link to the server.
    Dead,
    /// The server has announced that it is leaving.
    Left,
}

impl ServerEntry {
    /// Appends the number, incarnation, state, age and refresh interval. The last two are in milliseconds.
    pub(crate) fn encode(self, bytes: &mut Vec<u8>) {
        bytes.extend(self.number.to_be_bytes());
        bytes.extend(self.incarnation.to_be_bytes());
        bytes.push(match self.state {
            ServerState::Alive => 0,
            ServerState::Dead => 1,
            ServerState::Left => 2,
        });
        encode_ms(self.age, bytes);
        encode_ms(self.refresh, bytes);
    }

    /// Decodes an entry from the front of `bytes` and advances the slice.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Result<Self, WireError> {
        let (number, incarnation) = (u16::from_be_bytes(take(bytes)?), u64::from_be_bytes(take(bytes)?));
        let state = match take(bytes)? {
            [0] => ServerState::Alive,
            [1] => ServerState::Dead,
            [2] => ServerState::Left,
            [state] => return Err(WireError::new(format!("unknown server state {state}"))),
        };
        let (age, refresh) = (decode_ms(bytes)?, decode_ms(bytes)?);
        Ok(Self { number, incarnation, state, age, refresh })
    }
}
