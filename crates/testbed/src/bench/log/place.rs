//! One server of an engine: where it is, and the state that it reports.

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
    /// Its term, if the engine provides it.
    pub(in crate::bench) term: Option<u64>,
    /// Its progress: comparable among the servers of one cluster, and never decreasing.
    pub(in crate::bench) applied: u64,
}
