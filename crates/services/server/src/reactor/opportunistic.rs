//! Opportunistic TLS (RFC 7435) encrypts connections between peers that have no certificates, and can fall
//! back to plaintext for a peer that runs a version without TLS. It protects against passive eavesdroppers
//! only. It applies wherever an agent requests TLS for a port or connection, and works only for protocols in
//! which the dialling side speaks first.
//!
//! **Accepting.** The first bytes show whether the peer starts a TLS handshake.
//!
//! **Dialling.** Every connection tries TLS first, so a peer need not announce that it supports TLS. A peer
//! without TLS does not understand the `ClientHello`, and closes the connection without a reply. The reactor
//! then dials again under the same connection id, so the agent sees one dial with one timeout.
//!
//! **Invariants.**
//! - A dial falls back to plaintext only if the peer has closed [`TLS_ATTEMPTS`] connections in a row without
//!   sending a byte. A timeout or an error in the handshake fails the dial.
//! - A warning that names the peer is logged before any agent data is sent or delivered in plaintext.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use log::warn;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::Reactor;
use super::socket::Progress;
use super::tls::Anonymous;
use crate::server::{ConnId, Server};

/// How opportunistic TLS treats a peer that does not speak TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Plaintext {
    /// Connect without encryption, and log a warning.
    Allow,
    /// Do not connect, and log a warning.
    Refuse,
}

#[derive(Debug)]
pub(super) struct Opportunistic {
    pub(super) tls: Anonymous,
    plaintext: Plaintext,
    warnings: Warnings,
}

/// Whether a connection may still turn out to be plaintext.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Negotiation {
    /// The connection is not opportunistic, or the peer has chosen TLS.
    Settled,
    /// An incoming connection whose first bytes have not arrived.
    Accepting,
    /// An outgoing connection whose peer has sent nothing yet. Attempts count from 1.
    Offered { attempt: u8 },
    /// The peer does not speak TLS.
    Declined,
}

impl Negotiation {
    /// The state once the peer has sent `front`, its first bytes.
    pub(super) fn after(self, front: &[u8]) -> Self {
        let differs = |(byte, wanted): (&u8, Option<u8>)| wanted.is_some_and(|wanted| wanted != *byte);
        match self {
            Self::Accepting if front.iter().zip(CLIENT_HELLO).any(differs) => Self::Declined,
            Self::Accepting if front.len() < FRONT_BYTES => Self::Accepting,
            _ => Self::Settled,
        }
    }

    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Accepting | Self::Offered { .. })
    }
}

impl Reactor {
    /// Lets agents use TLS without a certificate, and without authenticating their peers. This has no effect
    /// on a reactor that [has a certificate](Reactor::use_tls).
    #[doc(hidden)]
    pub fn use_opportunistic_tls(&mut self, plaintext: Plaintext) -> anyhow::Result<()> {
        let tls = Anonymous::generate().context("cannot create a key for TLS")?;
        self.opportunistic = Some(Opportunistic { tls, plaintext, warnings: Warnings::default() });
        Ok(())
    }

    /// Applies the rules for plaintext after a step of a handshake. Returns `true` if the socket was closed
    /// or replaced, in which case `step` must not be reported to the server.
    pub(super) fn negotiate(
        &mut self,
        conn: ConnId,
        step: &io::Result<Progress>,
        server: &mut Server,
    ) -> bool {
        let now = self.now();
        let (Some(own), Some(socket)) = (&mut self.opportunistic, self.sockets.get(&conn)) else {
            return false;
        };
        let peer = socket.peer();
        let allows = own.plaintext == Plaintext::Allow;
        let peer = match (socket.negotiation, step) {
            (Negotiation::Offered { attempt }, Err(error)) if error.kind() == ErrorKind::ConnectionReset => {
                if attempt < TLS_ATTEMPTS {
                    self.redial(conn, peer, Negotiation::Offered { attempt: attempt + 1 }, server);
                    return true;
                }
                if allows {
                    self.redial(conn, peer, Negotiation::Declined, server);
                    return true;
                }
                format!("to={peer}")
            }
            (Negotiation::Declined, Ok(Progress::Dialled)) => format!("to={peer}"),
            (Negotiation::Declined, Ok(Progress::Accepted)) => format!("from={}", peer.ip()),
            _ => return false,
        };
        if own.warnings.is_due(&peer, now) {
            let what = if allows { "connection is not encrypted" } else { "plaintext connection refused" };
            warn!("reactor: {what} {peer}: the peer does not use TLS; upgrade it if it is an older version");
        }
        if !allows {
            self.sockets.remove(&conn);
            server.failed(conn, "the peer does not use TLS", now);
        }
        !allows
    }

    fn redial(&mut self, conn: ConnId, peer: SocketAddr, negotiation: Negotiation, server: &mut Server) {
        self.sockets.remove(&conn);
        self.connect(conn, peer, negotiation != Negotiation::Declined, server);
        if let Some(socket) = self.sockets.get_mut(&conn) {
            socket.negotiation = negotiation;
        }
    }
}

/// The time of the last warning about each peer.
#[derive(Debug, Default)]
struct Warnings(SortedMap<String, Time>);

impl Warnings {
    /// Whether to warn about `peer` now. If so, records the warning.
    fn is_due(&mut self, peer: &str, now: Time) -> bool {
        if self.0.get(peer).is_some_and(|at| now.since(*at) < WARNING_INTERVAL) {
            return false;
        }
        // Clearing the map is harmless: at worst, a warning is repeated early.
        if self.0.len() >= WARNED_PEERS_MAX {
            self.0.clear();
        }
        self.0.insert(peer.to_owned(), now);
        true
    }
}

/// A peer with TLS can also close a connection without a reply, for example if the dialling machine slept
/// before it sent its hello. The second attempt keeps such an accident from causing a plaintext link.
const TLS_ATTEMPTS: u8 = 2;
/// The start of a `ClientHello` (RFC 8446, section 5.1): the record's type, version and length, the message's
/// type, and the high byte of its length. A plaintext overlay connection starts with a hash, which matches
/// the five fixed bytes with a probability of 2^-40.
const CLIENT_HELLO: [Option<u8>; FRONT_BYTES] = [Some(22), Some(3), Some(1), None, None, Some(1), Some(0)];
/// The number of bytes that decide whether a connection uses TLS.
pub(super) const FRONT_BYTES: usize = 7;
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);
const WARNED_PEERS_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_client_hello_prefix_selects_tls() {
        let mut hello = Vec::new();
        let tls = Anonymous::generate().expect("a key");
        tls.dial([127, 0, 0, 1].into()).expect("a session").push(&mut hello).expect("there is room");
        for count in 1..FRONT_BYTES {
            assert_eq!(Negotiation::Accepting.after(&hello[..count]), Negotiation::Accepting);
        }
        assert_eq!(Negotiation::Accepting.after(&hello[..FRONT_BYTES]), Negotiation::Settled);
        // The hash of an overlay's name may start like a TLS record.
        assert_eq!(Negotiation::Accepting.after(&[22, 3, 1, 9, 9, 9]), Negotiation::Declined);
    }

    #[test]
    fn warnings_repeat_hourly_and_their_table_is_bounded() {
        let mut warnings = Warnings::default();
        assert!(warnings.is_due("one", Time::ZERO));
        assert!(!warnings.is_due("one", Time::ZERO + WARNING_INTERVAL / 2));
        assert!(warnings.is_due("one", Time::ZERO + WARNING_INTERVAL));
        assert!((0..2 * WARNED_PEERS_MAX).all(|peer| warnings.is_due(&peer.to_string(), Time::ZERO)));
        assert!(warnings.0.len() <= WARNED_PEERS_MAX);
    }
}
