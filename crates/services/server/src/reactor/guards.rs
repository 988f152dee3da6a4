//! Applies [the check of the local user](owner) to links, to a lab's masters, and to the ports that agents
//! [guard](Guard). Control ports and HTTP ports pass its result on to their protocols instead.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::net::SocketAddr;

use log::warn;
use mio::net::TcpStream;
use ovid_agent::{Guard, log_throttle};

use super::Reactor;
use super::listener::Listener;
use super::owner::{self, Stranger};
use crate::server::{ConnId, PortKind, Server};

/// Who may connect to the server's own ports.
#[derive(Debug, Default)]
pub(super) struct Guards {
    /// If links are only for the owner's servers: how to change that.
    links_remedy: Option<&'static str>,
    masters: Masters,
    refused: u64,
}

/// Who may connect to the port for masters.
#[derive(Clone, Copy, Debug, Default)]
enum Masters {
    /// A box's control port checks its clients in its own protocol.
    #[default]
    All,
    /// The system cannot tell users apart. The lab's protocol has no credential, so refusing them all would
    /// make the lab impossible there.
    Loopback,
    Owner,
}

const BOX_REMEDY: &str = "run all boxes as one user, or set \"tls\" with \"links\": true, or \"plain\": true, in \
                          the settings of all boxes";
const OVERLAY_REMEDY: &str = "run all boxes as one user, or set \"plain\": true in the settings of all boxes";
const LAB_REMEDY: &str = "connect as the server's user and keep the connection open for a moment, or start the \
                          server with --admit-all";

impl Reactor {
    /// Links only to the owner's servers. For a box whose links are on loopback, and not encrypted.
    #[doc(hidden)]
    pub fn reserve_links_for_owner(&mut self) {
        self.guards.links_remedy = Some(BOX_REMEDY);
    }

    /// Admits only the owner as a master of a lab's server, and with `links_too` as a peer.
    pub(crate) fn reserve_lab_for_owner(&mut self, links_too: bool) {
        let can_check = self.listeners.iter().any(Listener::can_check_users);
        self.guards.masters = if can_check { Masters::Owner } else { Masters::Loopback };
        self.guards.links_remedy = (can_check && links_too).then_some(LAB_REMEDY);
    }

    /// Fails if a connection that must lead to one of the owner's servers has reached another user. Anyone
    /// can take the port of a server that is down.
    pub(super) fn check_dialled(&mut self, conn: ConnId, server: &Server) -> io::Result<()> {
        let remedy = self.guards.links_remedy.filter(|_| server.is_link(conn));
        let remedy = remedy.or_else(|| server.dials_guarded_overlay(conn).then_some(OVERLAY_REMEDY));
        let (Some(remedy), Some(socket)) = (remedy, self.sockets.get(&conn)) else { return Ok(()) };
        owner::check_peer(socket.stream()).inspect_err(|why| {
            if why.kind() == io::ErrorKind::PermissionDenied {
                self.guards.warn(&format!("link to {}", socket.peer()), why, remedy);
            }
        })
    }
}

impl Guards {
    /// Whether a connection to one of the server's own ports may stay open.
    pub(super) fn admit(&mut self, kind: PortKind, stream: &TcpStream, peer: SocketAddr) -> bool {
        if kind == PortKind::Links {
            let Some(remedy) = self.links_remedy else { return true };
            return owner::check(stream).map_err(|why| self.refuse("link", stream, why, remedy)).is_ok();
        }
        let why = match self.masters {
            Masters::All => None,
            Masters::Loopback => (!peer.ip().to_canonical().is_loopback()).then_some(Stranger::Elsewhere),
            Masters::Owner => owner::check(stream).err(),
        };
        let Some(why) = why else { return true };
        self.refuse("master", stream, why, LAB_REMEDY);
        tell(stream, &format!("error denied: {why}; {LAB_REMEDY}\n"));
        false
    }

    /// Whether a connection to an agent's port may stay open. If not, its client has been told why.
    pub(super) fn admit_client(&mut self, guard: Option<Guard>, stream: &TcpStream) -> bool {
        let Some(Guard::OwnerOnly { refusal }) = guard else { return true };
        let Err(why) = owner::check(stream) else { return true };
        self.refuse("client", stream, why, refusal.trim_end());
        tell(stream, refusal);
        false
    }

    fn refuse(&mut self, what: &str, stream: &TcpStream, why: Stranger, remedy: &str) {
        // A program that only tests whether the port is open has gone by now, and deserves no warning.
        let has_gone = matches!(stream.peek(&mut [0]), Ok(0)) || stream.peer_addr().is_err();
        if !has_gone {
            self.warn(what, &why, remedy);
        }
    }

    fn warn(&mut self, what: &str, why: &dyn Display, remedy: &str) {
        if log_throttle::should_log(&mut self.refused) {
            warn!("server: {what} refused why=\"{why}\" so_far={}: {remedy}", self.refused);
        }
    }
}

/// A new socket has room for one line, and a client that has gone needs none.
fn tell(mut stream: &TcpStream, line: &str) {
    let _ = stream.write_all(line.as_bytes());
}
