//! Remembers which other hosts a program has needed in vain. That often explains why it has not started.

use std::net::SocketAddr;

use ovid_agent::time::Time;
use ovid_stepper::net::{SocketId, State};
use serde_json::{Value, json};

use super::socket::Owner;
use super::{Network, dns};

/// A program's latest attempt to reach something, which has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Miss {
    pub peer: u32,
    /// The port on which nothing listened. With `None`, the peer's name was unknown because it did not run.
    pub port: Option<u16>,
    pub at: Time,
}

impl Network {
    /// Those of a host's latest program, oldest first.
    pub fn misses(&self, host: u32) -> Vec<Miss> {
        self.hosts.get(&host).map_or_default(|it| it.misses.clone())
    }

    /// Where a host listens, what it has left unread, and which addresses have refused it.
    pub(crate) fn describe_sockets(&self, host: u32) -> Value {
        let (mut listening, mut unread) = (Vec::new(), Vec::new());
        for socket in self.sockets.values().filter(|it| it.host == host && it.owner != Owner::Master) {
            if socket.state == State::Listen {
                listening.push(socket.local.to_string());
            } else if !socket.received.is_empty() {
                unread.push(json!({
                    "port": socket.local.port(),
                    "sender": socket.peer_host,
                    "bytes": socket.received.len(),
                    "is_accepted": socket.owner != Owner::Listener,
                }));
            }
        }
        let own = self.hosts.get(&host);
        let refused: Vec<String> =
            own.map_or_default(|it| it.refused.iter().map(SocketAddr::to_string).collect());
        let has_reached_peer = own.is_some_and(|it| it.has_reached_peer);
        json!({
            "listening": listening,
            "unread": unread,
            "refused": refused,
            "has_reached_peer": has_reached_peer,
        })
    }

    pub(super) fn note_dial(&mut self, id: SocketId, address: SocketAddr, has_failed: bool) {
        let (host, owner) = (self.sockets[&id].host, self.sockets[&id].owner);
        let Some(dialler) = self.hosts.get_mut(&host).filter(|_| owner != Owner::Master) else { return };
        if !has_failed {
            dialler.refused.remove(&address);
        } else if dialler.refused.len() < MISSES_MAX {
            dialler.refused.insert(address);
        }
    }

    pub(super) fn note_attempt(&mut self, (host, peer): (u32, u32), port: Option<u16>, has_failed: bool) {
        let at = self.now;
        let Some(dialler) = self.hosts.get_mut(&host).filter(|_| host != peer) else { return };
        dialler.misses.retain(|it| (it.peer, it.port) != (peer, port));
        if has_failed && dialler.misses.len() < MISSES_MAX {
            dialler.misses.push(Miss { peer, port, at });
        }
    }

    pub(super) fn note_query(&mut self, host: u32, query: &[u8]) {
        let Some(name) = dns::name_in(query) else { return };
        let asker = &self.hosts[&host];
        let owners = self.hosts.iter().filter(|(_, other)| {
            let mut visible = other.attachments.iter().flatten().filter(|it| asker.is_on(&it.network));
            visible.any(|it| it.names.iter().any(|own| own.eq_ignore_ascii_case(&name)))
        });
        let owners: Vec<_> = owners.map(|(&id, other)| (id, other.is_running)).collect();
        let has_failed = owners.iter().all(|&(_, is_running)| !is_running);
        for (peer, _) in owners {
            self.note_attempt((host, peer), None, has_failed);
        }
    }
}

const MISSES_MAX: usize = 16;
