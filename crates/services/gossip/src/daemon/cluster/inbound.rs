//! Handles incoming packets.

use std::net::SocketAddr;
use std::time::Duration;

use log::{debug, warn};
use ovid_agent::codec::Encoded;
use ovid_agent::time::Time;

use super::anti_entropy::INTERVAL as SYNC_INTERVAL;
use super::contacts::MULTICAST;
use super::keys::{Receiver, SEAL_BYTES, Way};
use super::packet::Part;
use super::{Cluster, ClusterEvent, MemberId};
use crate::daemon::model::MemberState;

/// The expected number of members that reply to a multicast `Hello`.
const MULTICAST_REPLIES: usize = 5;

/// The sender and transport details of a received packet.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    peer: MemberId,
    from: SocketAddr,
    way: Way,
    number: u64,
}

impl Cluster {
    /// Handles a packet. Returns `false` if it does not belong to this cluster or is not for this member.
    pub(crate) fn received(&mut self, now: Time, from: SocketAddr, packet: &mut [u8]) -> bool {
        if self.has_left {
            return true;
        }
        let refused = self.transport.counters.refused;
        let Some(opened) = self.transport.open(now, from, packet) else {
            return self.transport.counters.refused == refused;
        };
        let (peer, way, receiver, number) = (opened.sender, opened.way, opened.receiver, opened.number);
        let key = opened.key;
        let parts = match Part::read_all(opened.contents) {
            Ok(parts) => parts,
            Err(error) => {
                debug!("gossip: packet not understood from={from} why=\"{error}\"");
                return true;
            }
        };
        if receiver == Receiver::Anyone {
            if let [Part::Hello { greeting }] = parts[..] {
                if peer == self.own {
                    self.contacts.reached_self(greeting);
                    return true;
                }
                // A `Hello` may be a replay, so store nothing from it. Only a few random members reply to a
                // multicast `Hello`.
                let answers =
                    greeting != MULTICAST || self.rng.index(self.members.alive()) < MULTICAST_REPLIES;
                if answers {
                    self.transport.send_with(key, way, peer, from, &Part::Welcome { greeting }.encoded());
                }
            }
            return true;
        }
        self.heard_from(now, peer);
        for part in parts {
            self.handle(now, Arrival { peer, from, way, number }, part);
        }
        // Mark the probe of this peer as complete only now, because handling an `Ack` above needs the pending
        // probe to measure the round-trip time.
        self.probes.heard(peer);
        if self.members.get(peer).is_none() && self.transport.may_prompt(now, peer) {
            self.transport.send(peer, from, &[Part::WhoAreYou]);
        } else if self.members.get(peer).is_some_and(|entry| entry.state != MemberState::Alive) {
            self.prompt_refutation(now, peer);
        }
        true
    }

    /// Whether a packet has the size of a `Hello`. If such a packet cannot be decrypted, its sender uses a
    /// different key. Any other packet can also fail to decrypt because it is addressed to an earlier run of
    /// this member.
    pub(in crate::daemon) fn may_be_hello(packet: &[u8]) -> bool {
        let lengths = [0, MULTICAST].map(|greeting| SEAL_BYTES + Part::Hello { greeting }.encoded().len());
        (lengths[0]..=lengths[1]).contains(&packet.len())
    }

    fn heard_from(&mut self, now: Time, peer: MemberId) {
        self.heard_at = now;
        for requester in self.probes.take_requesters(peer) {
            if let Some(at) = self.address_of(requester) {
                self.transport.send(requester, at, &[Part::IndirectAck { member: peer }]);
            }
        }
        self.end_isolation(now, peer);
    }

    fn handle(&mut self, now: Time, arrival: Arrival, part: Part) {
        let Arrival { peer, from, way, number } = arrival;
        match part {
            Part::Hello { .. } => {}
            Part::Welcome { greeting } => {
                self.contacts.answered(greeting, peer, way);
                let mut contents = self.own_update(now).encoded();
                // Several members may reply at the same time. Sync the full state from only one of them.
                if self.synced_at == self.started_at || now.since(self.synced_at) >= SYNC_INTERVAL {
                    self.synced_at = now;
                    Part::Buckets(Box::new(*self.members.digests.buckets())).put(&mut contents);
                }
                self.transport.send_by(way, peer, from, &contents);
            }
            Part::WhoAreYou => {
                let own = self.own_update(now);
                self.transport.send(peer, from, &[own]);
            }
            Part::YouAreAt { address } => self.observed_address(now, peer, address),
            Part::NameTaken { uptime_ms } => self.resolve_name_conflict(now, (peer, from), uptime_ms),
            Part::Ping { digest } => {
                self.acknowledge(now, peer, from, number);
                self.compare(now, peer, digest);
            }
            Part::Ack { ping, digest, coordinate } => {
                self.has_ack = true;
                let time = self.probes.measure_rtt(now, peer, ping);
                if let Some(coordinate) = coordinate {
                    if let Some(time) = time {
                        self.position.update(peer.0, &coordinate, time, &mut self.rng);
                    }
                    self.coordinates.insert(peer, coordinate);
                }
                self.compare(now, peer, digest);
            }
            Part::PingReq { member, address } => {
                if self.probes.accept_ping_req(now, member, peer) {
                    let address = self.address_of(member).unwrap_or(address);
                    self.ping(now, member, address);
                }
            }
            Part::IndirectAck { member } => self.probes.heard(member),
            Part::Nack { member } => self.probes.nack_received(member),
            Part::Member(member_update) => self.apply_update(now, member_update),
            Part::Items { member, from, to, items } => self.apply_items(now, peer, member, (from, to), items),
            Part::Newer { member, version } => {
                let known = self.members.get(member).map_or(0, |entry| entry.items.version);
                if version > known {
                    self.want(now, peer, member, known);
                }
            }
            Part::Want(wanted) => self.send_wanted(now, peer, &wanted),
            Part::Buckets(theirs) => self.summarise(peer, &theirs),
            Part::Summary { buckets, members } => self.reconcile(now, peer, buckets, members),
            Part::Direct { payload } => self.push_event(ClusterEvent::Direct { from: peer, payload }),
        }
    }

    fn acknowledge(&mut self, now: Time, peer: MemberId, from: SocketAddr, ping: u64) {
        // Only some acks carry this member's network coordinate, because it changes slowly.
        let coordinate = self.rng.below(8) == 0;
        let coordinate = (coordinate || ping < 8).then(|| self.position.coordinate());
        let mut contents = Part::Ack { ping, digest: self.digest(), coordinate }.encoded();
        let record = self.members.get(peer).map(|entry| entry.record.address);
        if record.is_some_and(|address| address != from) {
            Part::YouAreAt { address: from }.put(&mut contents);
        }
        self.send_with_rumours(now, peer, from, contents);
    }

    /// Handles a report that this member's packets come from `address`. One report does not prove that the
    /// host's address has changed, because the host may have several addresses. This member therefore adopts
    /// the address only after two members have reported it, or the only other member has done so twice.
    fn observed_address(&mut self, now: Time, peer: MemberId, address: SocketAddr) {
        let own = self.members.get(self.own).expect("the local member is in the table").record.clone();
        if !self.settings.moves || own.address == address || address.ip().is_loopback() {
            return;
        }
        let (previous, by, at) = std::mem::replace(&mut self.seen_at, (Some(address), peer, now));
        let needs_witness = by == peer && self.members.alive() > 2;
        if previous != Some(address) || needs_witness || now.since(at) > Duration::from_secs(10) {
            return;
        }
        warn!("gossip: this host has moved from={} to={address}", own.address);
        self.settings.record.address = address;
        let record = self.settings.record.clone();
        self.members.change(self.own, |own| own.record = record.into());
        let incarnation =
            self.members.get(self.own).expect("the local member is in the table").incarnation + 1;
        self.raise_incarnation(now, incarnation);
        self.push_event(ClusterEvent::Member(self.own));
    }

    pub(super) fn uptime_ms(&self, now: Time) -> u64 {
        u64::try_from(now.since(self.started_at).as_millis()).unwrap_or(u64::MAX)
    }

    /// Resolves a name conflict: the member with the longer uptime keeps the name. Without this rule, the two
    /// members would keep replacing each other in the table.
    fn resolve_name_conflict(&mut self, now: Time, (peer, by): (MemberId, SocketAddr), uptime_ms: u64) {
        if (uptime_ms, peer) > (self.uptime_ms(now), self.own) {
            self.has_left = true;
            self.push_event(ClusterEvent::NameTaken { by });
        }
    }
}
