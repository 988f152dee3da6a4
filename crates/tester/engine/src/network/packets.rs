//! The route of a packet, and a datagram on its way.

use std::net::SocketAddr;

use ovid_stepper::net::Dispatch;

/// Where a socket's packets go, and the addresses that they carry.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) host: u32,
    pub(super) source: SocketAddr,
    pub(super) destination: SocketAddr,
}

#[derive(Clone)]
pub(super) struct Datagram {
    pub(super) host: u32,
    pub(super) route: Route,
    pub(super) dispatch: Dispatch,
    pub(super) bytes: Vec<u8>,
    /// Its number in the record.
    pub(super) recorded: u64,
}
