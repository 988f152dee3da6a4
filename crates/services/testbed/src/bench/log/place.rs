//! The ports and data folder of one server in the log benchmark, and the state that it reports.

use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;

/// The ports and the data folder of one server.
#[derive(Debug, Clone)]
pub struct Place {
    pub client_port: u16,
    pub peer_port: u16,
    pub folder: PathBuf,
}

impl Place {
    /// Connects a client.
    pub fn connect(&self) -> std::io::Result<TcpStream> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.client_port))?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// The state that a server reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogState {
    pub(in crate::bench) is_leader: bool,
    /// The server's Raft term, if the system under test reports it.
    pub(in crate::bench) term: Option<u64>,
    /// How much of the log the server has applied. The value never decreases, and can be compared between the
    /// servers of one cluster.
    pub(in crate::bench) applied: u64,
}
