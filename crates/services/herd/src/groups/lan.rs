//! Peer discovery on the local network. Each node multicasts its address at startup and then periodically.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader, encoded};
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;

/// The multicast group, in the site-local scope (RFC 2365, section 6.1).
pub(crate) const GROUP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(239, 255, 78, 69), 7869);

#[derive(Debug)]
pub(crate) struct Lan {
    own: SocketAddr,
    rng: Rng,
    next_at: Time,
    /// The number of announcements sent so far.
    said: u32,
}

struct Announcement {
    magic: [u8; 8],
    address: SocketAddr,
    /// Whether the sender has just started and wants the other nodes to announce themselves.
    is_new: bool,
}

encoded! { struct Announcement { magic, address, is_new } }

const MAGIC: [u8; 8] = *b"ovidherd";
const PERIOD: Duration = Duration::from_secs(30);
/// The number of initial announcements, which are sent in quick succession in case some are lost.
const EARLY: u32 = 3;

impl Lan {
    /// `own` is the address at which other nodes reach this node.
    pub(crate) fn new(own: SocketAddr, rng: Rng, now: Time) -> Self {
        Self { own, rng, next_at: now, said: 0 }
    }

    pub(crate) fn deadline(&self) -> Time {
        self.next_at
    }

    /// Returns the announcement to multicast, if one is due.
    pub(crate) fn timeout(&mut self, now: Time) -> Option<Bytes> {
        if self.next_at > now {
            return None;
        }
        let is_new = self.said < EARLY;
        self.said += 1;
        let pause = if is_new { Duration::from_secs(1) } else { PERIOD };
        self.next_at = now + self.rng.duration(pause * 3 / 4, pause * 5 / 4);
        Some(Announcement { magic: MAGIC, address: self.own, is_new }.encoded().into())
    }

    /// Handles an announcement and returns the address in it. Ignores an address whose IP differs from the
    /// datagram's source IP, such as a loopback address, which would be useless to other machines.
    pub(crate) fn received(&mut self, now: Time, from: SocketAddr, bytes: &[u8]) -> Option<SocketAddr> {
        let announcement: Announcement = Reader::copying(bytes).read_all().ok()?;
        let address = announcement.address;
        if announcement.magic != MAGIC || address == self.own || address.ip() != from.ip() {
            return None;
        }
        if announcement.is_new {
            // Respond after a random delay, because all other nodes respond too.
            self.next_at =
                self.next_at.min(now + self.rng.duration(Duration::ZERO, Duration::from_millis(500)));
        }
        Some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_node_learns_of_the_others_soon() {
        let [one, other] = [1, 2].map(|last| SocketAddr::from(([192, 168, 1, last], 7878)));
        let minute = Time::ZERO + Duration::from_secs(60);
        let mut old = Lan::new(one, Rng::new(1), Time::ZERO);
        for second in 0..60 {
            old.timeout(Time::ZERO + Duration::from_secs(second));
        }
        let mut new = Lan::new(other, Rng::new(2), minute);
        let hello = new.timeout(minute).expect("the first one comes at once");
        assert_eq!(old.received(minute, other, &hello), Some(other));
        assert!(old.deadline() <= minute + Duration::from_millis(500));
        let answer = old.timeout(old.deadline()).expect("it is due");
        assert_eq!(new.received(minute, one, &answer), Some(one));
        assert_eq!(new.received(minute, other, &hello), None, "a node ignores its own announcement");
        assert_eq!(new.received(minute, other, &answer), None, "the address differs from the source");
        assert_eq!(new.received(minute, one, b"hello"), None);
    }
}
