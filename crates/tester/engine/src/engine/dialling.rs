//! Connections that the caller itself makes from a host, without a program there.

use std::net::SocketAddr;

use ovid_stepper::net::{Errno, Network as _, Protocol, SocketId};

use super::Engine;

/// One request on a connection of its own, and as much of the reply as has arrived.
#[derive(Clone, Debug, Default, Hash)]
pub struct Exchange {
    host: u32,
    /// `None` once it is closed.
    socket: Option<u64>,
    unsent: Vec<u8>,
    pub reply: Vec<u8>,
}

impl Exchange {
    /// Whether the connection has ended or failed.
    pub fn is_over(&self) -> bool {
        self.socket.is_none()
    }
}

impl Engine {
    /// Begins to connect. The exchange must be [continued](Self::continue_exchange) until it is over.
    pub fn begin_exchange(&mut self, host: u32, to: SocketAddr, request: &[u8]) -> Exchange {
        let interface = self.interface_for_master(host);
        let socket = interface.open(Protocol::Tcp, false).ok();
        // The first `send` shows an error too.
        let _ = socket.map(|id| interface.connect(id, Some(to)));
        Exchange { host, socket: socket.map(|id| id.0), unsent: request.to_vec(), reply: Vec::new() }
    }

    /// Sends and receives what is possible now, and closes the connection if it has ended or `hangs_up`.
    pub fn continue_exchange(&mut self, mut exchange: Exchange, hangs_up: bool) -> Exchange {
        let Some(id) = exchange.socket.map(SocketId) else { return exchange };
        let interface = self.interface_for_master(exchange.host);
        let has_ended = if exchange.unsent.is_empty() {
            let room = REPLY_BYTES_MAX - exchange.reply.len();
            interface.receive(id, room, false).map(|(bytes, _)| {
                exchange.reply.extend(&bytes);
                bytes.is_empty()
            })
        } else {
            interface.send(id, &exchange.unsent, None).map(|count| {
                exchange.unsent.drain(..count);
                false
            })
        };
        if hangs_up || has_ended.unwrap_or_else(|errno| errno != Errno::AGAIN) {
            interface.close(id);
            exchange.socket = None;
        }
        exchange
    }
}

const REPLY_BYTES_MAX: usize = 1 << 20;
