//! TLS for a peer-to-peer agent, whose peers have no certificate authority in common. It protects against
//! passive eavesdroppers only. A peer that does not speak TLS gets no connection, and is named in the log and
//! in the health report.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use log::warn;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::Reactor;
use super::socket::Progress;
use super::tls::Anonymous;

#[derive(Debug)]
pub(super) struct AnonymousPeers {
    tls: Anonymous,
    /// The time of the latest failure for each peer that does not speak TLS.
    without_tls: SortedMap<Remote, Time>,
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Remote {
    pub(super) address: SocketAddr,
    pub(super) is_dialled: bool,
}

impl Reactor {
    /// The key is created at the first use, because a reload can add the agent that needs it.
    pub(super) fn anonymous_tls(&mut self) -> io::Result<&Anonymous> {
        let peers = match &mut self.anonymous {
            Some(peers) => peers,
            none => {
                let tls = Anonymous::generate().map_err(io::Error::other)?;
                none.insert(AnonymousPeers { tls, without_tls: SortedMap::new() })
            }
        };
        Ok(&peers.tls)
    }

    #[cfg(feature = "service")]
    pub(super) fn report_peers_without_tls(&self, now: Time, vitals: &mut ovid_agent::health::Vitals) {
        use ovid_agent::health::ProblemKind::Link;
        /// A node without connections dials more often than this.
        const REDIAL_INTERVAL_MAX: Duration = Duration::from_mins(1);

        let failures = self.anonymous.iter().flat_map(|peers| &peers.without_tls);
        for (remote, at) in failures.filter(|(_, at)| now.since(**at) < REMEMBERED_FOR) {
            // Anyone can connect, or join a group, so a peer is a problem only if it leaves the node cut off.
            let is_cut_off = remote.is_dialled
                && now.since(*at) < REDIAL_INTERVAL_MAX
                && !self.sockets.values().any(|socket| socket.is_encrypted() && !socket.is_connecting());
            if is_cut_off {
                vitals.problem(Link, remote.complaint());
            } else {
                vitals.warning(Link, remote.complaint());
            }
        }
    }
}

impl AnonymousPeers {
    /// Notes the result of a step of a TLS handshake.
    pub(super) fn note(&mut self, mut remote: Remote, step: &io::Result<Progress>, now: Time) {
        if !remote.is_dialled {
            remote.address.set_port(0);
        }
        let lacks_tls = match step.as_ref().map_err(io::Error::kind) {
            Ok(Progress::NotYet) => return,
            Err(ErrorKind::InvalidData) => true,
            // A peer without TLS does not understand the hello, and hangs up.
            Err(ErrorKind::UnexpectedEof) if remote.is_dialled => true,
            Ok(_) | Err(ErrorKind::ConnectionRefused) => false,
            Err(_) => return,
        };
        self.without_tls.retain(|_, at| now.since(*at) < REMEMBERED_FOR);
        let is_known = self.without_tls.remove(&remote).is_some();
        // Incoming connections must leave room for the peers that this node dials.
        let count = self.without_tls.keys().filter(|other| other.is_dialled == remote.is_dialled).count();
        if lacks_tls && count < REMEMBERED_MAX {
            self.without_tls.insert(remote, now);
            if !is_known {
                warn!("reactor: this node {}", remote.complaint());
            }
        }
    }
}

impl Remote {
    fn complaint(self) -> String {
        let what = if self.is_dialled {
            format!("cannot connect to {}, which does not answer TLS", self.address)
        } else {
            format!("refuses connections from {}, which does not use TLS", self.address.ip())
        };
        format!("{what}: upgrade that peer or turn on its TLS, and check any proxy in between")
    }
}

const REMEMBERED_FOR: Duration = Duration::from_mins(10);
/// The limit applies to each direction.
const REMEMBERED_MAX: usize = 16;

#[cfg(all(test, feature = "full"))]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_remembered_until_it_speaks_tls_or_stays_away_and_the_table_is_bounded() {
        let tls = Anonymous::generate().expect("a key");
        let mut peers = AnonymousPeers { tls, without_tls: SortedMap::new() };
        let remote = |host, is_dialled| Remote { address: ([10, 0, 0, host], 7870).into(), is_dialled };
        let hung_up = Err(ErrorKind::UnexpectedEof.into());
        peers.note(remote(1, false), &hung_up, Time::ZERO);
        assert!(peers.without_tls.is_empty(), "a port scan is not reported");
        for host in 0..100 {
            peers.note(remote(host, false), &Err(ErrorKind::InvalidData.into()), Time::ZERO);
        }
        peers.note(remote(1, true), &hung_up, Time::ZERO);
        assert_eq!(peers.without_tls.len(), REMEMBERED_MAX + 1);
        peers.note(remote(1, true), &Ok(Progress::Dialled), Time::ZERO);
        assert_eq!(peers.without_tls.len(), REMEMBERED_MAX);
        peers.note(remote(2, true), &hung_up, Time::ZERO + REMEMBERED_FOR);
        assert_eq!(peers.without_tls.len(), 1);
    }
}
