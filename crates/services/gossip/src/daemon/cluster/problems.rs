//! Detects network faults that membership states do not show.
//!
//! Probes and small updates travel over UDP, and large updates over TCP. A member behind a firewall that
//! blocks only TCP therefore stays alive, but never receives most services. [`super::contacts`] diagnoses the
//! faults that prevent a member from joining at all.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::members::Members;
use super::{Cluster, MemberId};
use crate::daemon::model::{Problem, ProblemKind};

#[derive(Debug, Default)]
pub(super) struct Faults {
    gaps: SortedMap<Missing, Gap>,
    /// The members to which the last TCP connection attempt failed.
    failed_dials: SortedMap<MemberId, FailedDial>,
}

/// Data that this member has requested from a peer that is known to have it. Until the data arrives, this
/// member's table has a *gap*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Missing {
    /// The list of the entries in which the two tables differ.
    Summary,
    /// A member's entry, with its items.
    Member(MemberId),
}

#[derive(Debug)]
struct Gap {
    /// The gap closes when the member's items reach this version. Later requests do not raise the version,
    /// because otherwise the gap would never close for a member whose items change constantly.
    version: u64,
    /// The peer that was asked first, and when.
    first: (MemberId, Time),
    last_at: Time,
    requests: u32,
}

#[derive(Debug)]
struct FailedDial {
    first_at: Time,
    why: String,
    /// Whether two connection attempts have failed and a packet from the member arrived between them. This
    /// rules out a crash: a crashed member also refuses connections, but sends no packets.
    is_confirmed: bool,
}

/// A gap is reported once it is this old and its data has been requested `GAP_REQUESTS_MIN` times. Shorter
/// gaps are normal under packet loss.
const GAP_AGE_MIN: Duration = Duration::from_secs(5);
const GAP_REQUESTS_MIN: u32 = 5;
/// A gap is forgotten if no peer has offered the data for this long.
const GAP_SILENCE_MAX: Duration = Duration::from_secs(30);
/// Packets that arrive this soon after a failed connection attempt may have been sent before it.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(1);

impl Gap {
    fn is_open(&self, now: Time, missing: Missing, members: &Members) -> bool {
        let has_arrived = match missing {
            Missing::Summary => false,
            Missing::Member(id) => members.get(id).is_some_and(|entry| entry.items.version >= self.version),
        };
        !has_arrived && now.since(self.last_at) < GAP_SILENCE_MAX
    }
}

impl Faults {
    pub(super) fn summary_arrived(&mut self) {
        self.gaps.remove(&Missing::Summary);
    }

    /// Notes that a peer has the same table as this member.
    pub(super) fn tables_agree(&mut self) {
        self.gaps.clear();
    }

    pub(super) fn prune(&mut self, now: Time, members: &Members) {
        self.gaps.retain(|missing, gap| gap.is_open(now, *missing, members));
        self.failed_dials.retain(|id, _| members.get(*id).is_some_and(|entry| entry.state.is_alive()));
    }
}

impl Cluster {
    /// Whether this member was told to join others, and has not reached any of them.
    pub(in crate::daemon) fn is_joining(&self) -> bool {
        self.contacts.are_all_silent()
    }

    /// The current reasons why this member may not see the whole cluster, or the cluster may not see it.
    pub(in crate::daemon) fn problems(&self, now: Time) -> Vec<Problem> {
        let is_listed = |address| self.members.iter().any(|(_, entry)| entry.record.address == address);
        let mut problems =
            self.contacts.problems(self.members.alive() == 1, |member| self.has_joined(member), is_listed);
        let overdue = self.faults.gaps.iter().filter(|(missing, gap)| {
            gap.requests >= GAP_REQUESTS_MIN
                && gap.last_at.since(gap.first.1) >= GAP_AGE_MIN
                && gap.is_open(now, **missing, &self.members)
        });
        if let Some((peer, _)) = overdue.map(|(_, gap)| gap.first).min_by_key(|(_, at)| *at) {
            let text = format!(
                "this member's table is incomplete, so lookups miss members or services: data requested from \
                 {} does not arrive. Large replies use TCP; check that other members can connect to {}",
                self.describe(peer),
                self.settings.record.address
            );
            problems.push(Problem { kind: ProblemKind::IncompleteTable, text });
        }
        for (member, dial) in &self.faults.failed_dials {
            if dial.is_confirmed && self.has_joined(*member) {
                let text = format!(
                    "cannot connect to {} over TCP ({}), although it answers over UDP, so it misses large \
                     updates. Check that no firewall blocks its TCP port",
                    self.describe(*member),
                    dial.why
                );
                problems.push(Problem { kind: ProblemKind::Connect, text });
            }
        }
        problems
    }

    /// Whether `member` is alive and UDP is known to work in both directions.
    pub(super) fn has_joined(&self, member: MemberId) -> bool {
        self.has_ack && self.members.get(member).is_some_and(|entry| entry.state.is_alive())
    }

    /// Notes that this member has asked `peer` for data. `version` applies to a member's items.
    pub(super) fn requested(&mut self, now: Time, peer: MemberId, missing: Missing, version: u64) {
        match self.faults.gaps.get_mut(&missing) {
            Some(gap) if gap.is_open(now, missing, &self.members) => {
                (gap.last_at, gap.requests) = (now, gap.requests.saturating_add(1));
            }
            _ => {
                self.faults
                    .gaps
                    .insert(missing, Gap { version, first: (peer, now), last_at: now, requests: 1 });
            }
        }
    }

    /// Notes that a TCP connection to `to` has been opened.
    pub(in crate::daemon) fn stream_opened(&mut self, to: SocketAddr) {
        if !self.faults.failed_dials.is_empty()
            && let Some(member) = self.member_at(to)
        {
            self.faults.failed_dials.remove(&member);
        }
    }

    /// Notes that the TCP connection with `peer` has been closed.
    pub(in crate::daemon) fn stream_closed(&mut self, peer: SocketAddr) {
        self.contacts.stream_closed(peer);
    }

    /// Notes that no TCP connection to `to` could be opened.
    pub(in crate::daemon) fn stream_failed(&mut self, now: Time, to: SocketAddr, why: &str) {
        self.contacts.stream_failed(to, why);
        let Some(member) = self.member_at(to) else { return };
        let first = || FailedDial { first_at: now, why: why.to_owned(), is_confirmed: false };
        let dial = self.faults.failed_dials.entry(member).or_insert_with(first);
        let heard_at = self.transport.peer_state(member).map(|peer_state| peer_state.last);
        dial.is_confirmed |= heard_at.is_some_and(|at| at > dial.first_at + IN_FLIGHT_MAX);
    }

    fn member_at(&self, address: SocketAddr) -> Option<MemberId> {
        let mut alive = self.members.iter().filter(|(_, entry)| entry.state.is_alive()).map(|(id, _)| id);
        alive.find(|id| self.address_of(*id) == Some(address))
    }

    fn describe(&self, member: MemberId) -> String {
        let record = self.members.get(member).map(|entry| &entry.record);
        record.map_or("another member".to_owned(), |record| format!("{} at {}", record.name, record.address))
    }
}
