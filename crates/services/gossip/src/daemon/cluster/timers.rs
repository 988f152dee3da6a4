//! Timer-driven work: probes, suspicion timeouts, gossip rounds, discovery and reaping.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use log::{debug, info};
use ovid_agent::codec::Encoded;
use ovid_agent::time::Time;

use super::contacts::{Greeting, NOT_A_SEED};
use super::keys::Way;
use super::packet::Part;
use super::probes::{Attempt, ProbeTimeout, WATCHED};
use super::rumours::Written;
use super::transport::CONTENTS_MAX;
use super::{Cluster, ClusterEvent, MemberId, REAP_INTERVAL};
use crate::daemon::model::MemberState;

/// How many members a gossip round sends to. One is a successor of this member in the ring of member ids, and
/// the rest are random.
const FANOUT: usize = 3;
/// How many members are asked to probe an unresponsive member indirectly.
const INDIRECT_CHECKS: usize = 3;
/// If a timer fires more than this long after its deadline, the local process must have stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(150);
/// A member that hears from nobody cannot tell whether all other members have failed or it is isolated. The
/// larger the cluster, the more likely isolation is. With up to `SMALL_CLUSTER` members, it declares the
/// others dead without extra delay. Each further member adds `ISOLATION_STEP` to the delay.
const SMALL_CLUSTER: usize = 3;
const ISOLATION_STEP: Duration = Duration::from_secs(2);
const ISOLATION_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// Roughly how many packets carry a rumour out of a rack, regardless of the rack's size.
const CROSS_RACK_PACKETS: usize = 10;

impl Cluster {
    /// When to call [`Cluster::timeout`] next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        if self.has_left {
            return None;
        }
        let due = [self.suspicions.deadline(), self.rumours.round_at].into_iter().flatten();
        due.chain([self.probes.deadline(), self.contacts.deadline(), self.next_reap]).min()
    }

    /// Fires all expired timers. Early or repeated calls are harmless.
    pub(crate) fn timeout(&mut self, now: Time) {
        let Some(deadline) = self.deadline().filter(|deadline| *deadline <= now) else { return };
        let late = now.since(deadline);
        if late > STALL_THRESHOLD {
            self.probes.delay_all(late);
            self.suspicions.delay_all(late);
            self.probes.health.worse();
        }
        for overdue in self.probes.overdue(now) {
            self.handle_overdue(now, overdue);
        }
        for member in self.suspicions.overdue(now) {
            self.suspicion_expired(now, member);
        }
        if self.probes.next_at <= now {
            self.send_probes(now);
        }
        if self.rumours.round_at.is_some_and(|at| at <= now) {
            self.gossip_round(now);
            self.rumours.schedule_next(now);
        }
        self.greet(now);
        if self.next_reap <= now {
            self.reap_and_reconnect(now);
        }
    }

    fn handle_overdue(&mut self, now: Time, overdue: ProbeTimeout) {
        match overdue {
            ProbeTimeout::Again(member, attempt) => {
                let Some(address) = self.address_of(member) else { return self.probes.forget(member) };
                let helpers = if attempt > Attempt::Second { INDIRECT_CHECKS } else { 0 };
                let helpers = self.random_members(helpers, &[member]);
                for helper in &helpers {
                    if let Some(at) = self.address_of(*helper) {
                        self.transport.send(*helper, at, &[Part::PingReq { member, address }]);
                    }
                }
                let number = self.transport.next_datagram();
                self.ping(now, member, address);
                let helpers = u8::try_from(helpers.len()).expect("a few");
                self.probes.sent(now, member, number, attempt, helpers);
            }
            ProbeTimeout::Suspect(member) => {
                // The member may have restarted with a new id. It then cannot decrypt packets addressed to
                // its old id, so also send a `Hello`, which any member can decrypt.
                if let Some(at) = self.address_of(member) {
                    self.transport.greet(Some(at), Way::Datagram, NOT_A_SEED);
                }
                let incarnation = self.members.get(member).map_or(0, |entry| entry.incarnation);
                self.suspect(now, member, incarnation, &[self.own]);
            }
            ProbeTimeout::Nack { member, requester } => {
                if let Some(at) = self.address_of(requester) {
                    self.transport.send(requester, at, &[Part::Nack { member }]);
                }
            }
        }
    }

    /// Handles a suspicion that timed out without a refutation.
    fn suspicion_expired(&mut self, now: Time, member: MemberId) {
        if self.members.get(member).is_none_or(|entry| entry.state != MemberState::Suspected) {
            return;
        }
        let silence = now.since(self.heard_at);
        let steps = (self.members.alive() + self.failed_while_isolated.len()).saturating_sub(SMALL_CLUSTER);
        let timeout = (ISOLATION_STEP * u32::try_from(steps).unwrap_or(u32::MAX)).min(ISOLATION_TIMEOUT_MAX);
        let is_isolated = steps > 0 && silence > self.settings.probe_interval * 3 / 2;
        if is_isolated && silence < timeout {
            let others = self.members.alive().saturating_sub(2);
            self.suspicions.add(now, member, &[self.own], self.settings.suspicion, others);
            return;
        }
        if is_isolated {
            self.failed_while_isolated.push(member);
        }
        self.set_state(now, member, MemberState::Failed, Duration::ZERO);
    }

    /// Revives the members that were declared dead while this member was isolated, since they may be alive.
    /// Called whenever a packet arrives from `peer`.
    pub(super) fn end_isolation(&mut self, now: Time, peer: MemberId) {
        for member in std::mem::take(&mut self.failed_while_isolated) {
            // A packet from a new or restarted member is not evidence that the other members are alive.
            if self.members.get(peer).is_none() {
                self.rumours.forget(member);
                continue;
            }
            let was_failed = self.members.change(member, |entry| {
                let was_failed = entry.state == MemberState::Failed;
                if was_failed {
                    (entry.state, entry.since) = (MemberState::Alive, now);
                }
                was_failed
            });
            if was_failed == Some(true) {
                info!("gossip: member may be alive name={}", self.name_of(member));
                self.rumours.forget(member);
                self.add_candidate(member);
                self.push_event(ClusterEvent::Member(member));
            }
        }
    }

    /// The members that this member watches: its next `count` live successors in the ring.
    pub(super) fn watched(&self, count: usize) -> Vec<MemberId> {
        let successors = self.members.after(self.own).filter(|(_, entry)| entry.state.is_alive());
        successors.take(count).map(|(id, _)| id).collect()
    }

    fn send_probes(&mut self, now: Time) {
        let turns = u32::try_from(WATCHED).expect("few");
        let interval = self.settings.probe_interval / turns;
        self.probes.next_at = now + self.rng.duration(interval * 9 / 10, interval * 11 / 10);
        self.probes.turn = self.probes.turn.wrapping_add(1);
        let watched = self.watched(self.probes.watch_count);
        if self.probes.watch_count > WATCHED {
            // Several successors have failed in a row, so probe all watched members at once.
            for member in &watched {
                self.probe(now, *member);
            }
        } else if let Some(member) = watched.get(self.probes.turn as usize % watched.len().max(1)) {
            self.probe(now, *member);
        }
        // Occasionally probe a random member, which may have updates that the ring neighbours lack.
        if self.probes.turn.is_multiple_of(turns * 4)
            && let Some(member) = self.random_members(1, &watched).first()
        {
            self.probe(now, *member);
        }
    }

    /// Starts a probe of `member` unless one is in progress.
    pub(super) fn probe(&mut self, now: Time, member: MemberId) {
        if self.probes.is_running(member) {
            return;
        }
        if let Some(address) = self.address_of(member) {
            let number = self.transport.next_datagram();
            self.ping(now, member, address);
            self.probes.sent(now, member, number, Attempt::First, 0);
        }
    }

    pub(super) fn ping(&mut self, now: Time, member: MemberId, at: SocketAddr) {
        let mut contents = Part::Ping { digest: self.digest() }.encoded();
        // Lifeguard's buddy system: a ping to a suspected member also tells it about the suspicion, so that
        // it can refute the suspicion sooner.
        let is_suspected =
            self.members.get(member).is_some_and(|entry| entry.state == MemberState::Suspected);
        if is_suspected && let Some(member_update) = self.member_update(now, member, false) {
            member_update.put(&mut contents);
        }
        self.send_with_rumours(now, member, at, contents);
    }

    /// Sends a datagram with rumours piggybacked in the remaining space.
    pub(super) fn send_with_rumours(
        &mut self,
        now: Time,
        to: MemberId,
        at: SocketAddr,
        mut contents: Vec<u8>,
    ) {
        self.add_rumours(now, to, &mut contents);
        self.transport.send_datagram(to, at, &contents);
    }

    /// Writes as many rumours as fit into a datagram.
    fn add_rumours(&mut self, now: Time, to: MemberId, contents: &mut Vec<u8>) {
        let mut rumours = std::mem::take(&mut self.rumours);
        rumours.offer(self.own, |member, rumour| {
            let has_room = |contents: &Vec<u8>, part: &[u8]| contents.len() + part.len() <= CONTENTS_MAX;
            let mut written = (false, false);
            if rumour.state > 0 && (member != to || member == self.own) {
                let Some(part) = self.member_update(now, member, false).map(|part| part.encoded()) else {
                    return Written::Parts { state: true, items: true };
                };
                if !has_room(contents, &part) {
                    return Written::Full;
                }
                contents.extend_from_slice(&part);
                written.0 = true;
            }
            if rumour.items > 0 && member != to {
                let mut part = self.items_since(member, rumour.items_from).encoded();
                if part.len() > CONTENTS_MAX / 2 {
                    let version = self.members.get(member).map_or(0, |entry| entry.items.version);
                    part = Part::Newer { member, version }.encoded();
                }
                if !has_room(contents, &part) {
                    return Written::Full;
                }
                contents.extend_from_slice(&part);
                written.1 = true;
            }
            Written::Parts { state: written.0, items: written.1 }
        });
        self.rumours = rumours;
    }

    /// Sends rumours to one ring successor and a few random members, mostly in this rack. With random targets
    /// alone, a rumour would miss one member in 400. Sending to successors almost always closes that gap.
    pub(super) fn gossip_round(&mut self, now: Time) {
        let neighbours = self.watched(WATCHED);
        self.rumours.rounds = self.rumours.rounds.wrapping_add(1);
        let neighbour = neighbours.get(self.rumours.rounds % neighbours.len().max(1)).copied();
        let mut receivers = Vec::from_iter(neighbour);
        receivers.extend(self.random_members(FANOUT - receivers.len(), &receivers));
        for member in receivers {
            let mut contents = Vec::new();
            self.add_rumours(now, member, &mut contents);
            if let Some(at) = self.address_of(member).filter(|_| !contents.is_empty()) {
                self.transport.send_datagram(member, at, &contents);
            }
        }
    }

    /// Selects up to `count` random live members, preferring this rack to limit cross-rack traffic.
    pub(super) fn random_members(&mut self, count: usize, except: &[MemberId]) -> Vec<MemberId> {
        let mut selected: Vec<MemberId> = Vec::with_capacity(count);
        for _ in 0..count * 4 {
            if selected.len() == count {
                break;
            }
            let crossing = CROSS_RACK_PACKETS.min(self.same_rack.len() + 1);
            let leaves = self.rng.index(self.same_rack.len() + 1) < crossing / count.max(1) + 1;
            let list = if self.same_rack.is_empty() || (leaves && !self.other_racks.is_empty()) {
                &mut self.other_racks
            } else {
                &mut self.same_rack
            };
            if list.is_empty() {
                break;
            }
            let index = self.rng.index(list.len());
            let member = list[index];
            if self.members.get(member).is_none_or(|entry| !entry.state.is_alive()) {
                list.swap_remove(index);
            } else if !selected.contains(&member) && !except.contains(&member) {
                selected.push(member);
            }
        }
        selected
    }

    fn greet(&mut self, now: Time) {
        let is_alone = self.members.alive() == 1;
        let joined: Vec<MemberId> =
            self.contacts.members().filter(|member| self.has_joined(*member)).collect();
        for Greeting { to, way, number } in self.contacts.due(now, &mut self.rng, is_alone, &joined) {
            self.transport.greet(to, way, number);
        }
    }

    /// Reaps expired members, and tries to reconnect to one random failed member.
    fn reap_and_reconnect(&mut self, now: Time) {
        self.next_reap = now + self.rng.duration(REAP_INTERVAL * 3 / 4, REAP_INTERVAL * 5 / 4);
        for member in self.members.outdated(now) {
            if let Some(entry) = self.drop_member(member) {
                let name = entry.record.name.clone();
                debug!("gossip: member forgotten name={name}");
                Arc::make_mut(&mut self.names).remove(&name);
                self.push_event(ClusterEvent::Forgotten { member, name });
            }
        }
        self.transport.forget_silent(now, self.settings.keep_left);
        self.faults.prune(now, &self.members);
        self.wanted.retain(|_, at| now.since(*at) < REAP_INTERVAL);
        let failed = self.members.iter().filter(|(_, entry)| entry.state == MemberState::Failed);
        let failed: Vec<SocketAddr> = failed.map(|(_, entry)| entry.record.address).collect();
        if let Some(address) = self.rng.pick(&failed) {
            self.transport.greet(Some(*address), Way::Datagram, NOT_A_SEED);
        }
    }
}
