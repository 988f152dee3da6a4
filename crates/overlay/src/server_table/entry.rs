//! The entries of the table of live servers.

use std::time::Duration;

use ovid_agent::WireError;

use super::super::broadcast::{decode_ms, encode_ms};
use super::super::id::take;

/// The knowledge about one server of the grid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerEntry {
    pub number: u16,
    /// The incarnation. It increases with each start, and when the server receives a report of its own death.
    pub incarnation: u64,
    pub state: ServerState,
    /// The time since this was confirmed. It includes the waiting at each hop, but not the latency of the links.
    pub age: Duration,
    /// The longest time from that moment to the next refresh.
    pub refresh: Duration,
}

/// The state of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerState {
    /// It has announced that it is alive.
    Alive,
    /// A neighbour has lost its link to it.
    Dead,
    /// It has announced that it leaves.
    Left,
}

impl ServerEntry {
    /// Appends the number, the incarnation, the state, the age and the refresh interval, both in milliseconds.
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

    /// Takes an entry from the front of `bytes`.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Result<Self, WireError> {
        let (number, incarnation) = (u16::from_be_bytes(take(bytes)?), u64::from_be_bytes(take(bytes)?));
        let state = match take(bytes)? {
            [0] => ServerState::Alive,
            [1] => ServerState::Dead,
            [2] => ServerState::Left,
            [state] => return Err(WireError::new(format!("no server is in the state {state}"))),
        };
        let (age, refresh) = (decode_ms(bytes)?, decode_ms(bytes)?);
        Ok(Self { number, incarnation, state, age, refresh })
    }
}
