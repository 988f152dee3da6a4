//! Applies membership updates: decides whether an update is new, and performs the state transition.

use std::sync::Arc;
use std::time::Duration;

use log::{debug, info, warn};
use ovid_agent::time::Time;

use super::members::{Entry, Items};
use super::packet::{MemberUpdate, Part, Record, UpdateKind};
use super::{Cluster, ClusterEvent, MemberId, REAP_INTERVAL};
use crate::daemon::model::MemberState;

/// A report that a suspected member has failed is accepted immediately only if the failure is this recent. If
/// old reports were accepted too, the two sides of a healed partition would declare each other dead, although
/// both are alive.
const RECENT_FAILURE: Duration = Duration::from_secs(10);
/// The largest incarnation number that is accepted. Without a limit, an update could carry a number too high
/// to refute. Real incarnation numbers start at the Unix time in milliseconds, far below this limit.
const INCARNATION_MAX: u64 = 1 << 62;
/// The maximum length of a member or rack name, in bytes.
pub(super) const NAME_BYTES_MAX: usize = 128;

impl Cluster {
    /// Applies a membership update received from another member.
    pub(super) fn apply_update(&mut self, now: Time, member_update: MemberUpdate) {
        let MemberUpdate { member, incarnation, kind } = member_update;
        if incarnation > INCARNATION_MAX {
            return;
        }
        if member == self.own {
            return self.refute(now, incarnation, &kind);
        }
        let Some(entry) = self.members.get(member) else {
            return self.add_member(now, member, incarnation, kind);
        };
        let known = (entry.incarnation, rank_of(entry.state));
        match kind {
            UpdateKind::Alive(record) => {
                if incarnation > entry.incarnation {
                    self.revive(now, member, incarnation, record);
                }
            }
            UpdateKind::Suspected { by } => {
                if (incarnation, rank_of(MemberState::Suspected)) >= known && entry.state.is_alive() {
                    self.suspect(now, member, incarnation, &by);
                }
            }
            UpdateKind::Failed { age_s, by, .. } => {
                if (incarnation, rank_of(MemberState::Failed)) <= known {
                    return;
                }
                let age = Duration::from_secs(age_s);
                let heard = self.transport.peer_state(member).is_some_and(|peer_state| {
                    now.since(peer_state.last) <= age.saturating_add(Duration::from_secs(1))
                });
                if !entry.state.is_alive()
                    || (entry.state == MemberState::Suspected && age < RECENT_FAILURE && !heard)
                {
                    self.members.change(member, |entry| entry.incarnation = incarnation);
                    self.set_state(now, member, MemberState::Failed, age);
                } else {
                    // Do not accept the report, but suspect the member. The member is told about the
                    // suspicion, and refutes it if it is alive.
                    self.suspect(now, member, incarnation, &[by]);
                    if age < RECENT_FAILURE && !heard {
                        self.suspicions.shorten(now, member, self.suspicion_timeout_min());
                    }
                    self.prompt_refutation(now, member);
                }
            }
            UpdateKind::Left { age_s, .. } => {
                if (incarnation, rank_of(MemberState::Left)) > known {
                    self.members.change(member, |entry| entry.incarnation = incarnation);
                    self.set_state(now, member, MemberState::Left, Duration::from_secs(age_s));
                }
            }
        }
    }

    /// Handles an `Alive` update: the member has refuted a suspicion or changed its record.
    fn revive(&mut self, now: Time, member: MemberId, incarnation: u64, record: Record) {
        if !is_valid(&record) || !self.may_have_name(now, member, incarnation, &record) {
            return;
        }
        let accusers = self.suspicions.by(member);
        if self.members.get(member).is_some_and(|entry| entry.record.address != record.address) {
            self.transport.forget_address(member);
        }
        let previous = self.members.change(member, |entry| {
            let previous = entry.state;
            entry.incarnation = incarnation;
            if *entry.record != record {
                entry.record = Arc::new(record);
            }
            if !matches!(previous, MemberState::Alive) {
                (entry.state, entry.since) = (MemberState::Alive, now);
            }
            previous
        });
        self.suspicions.end(member);
        if previous != Some(MemberState::Alive) {
            info!(
                "gossip: member alive name={} was={:?}",
                self.name_of(member),
                previous.unwrap_or(MemberState::Left)
            );
            for accuser in accusers {
                *self.false_alarms.entry(accuser).or_default() += 1;
            }
        }
        if matches!(previous, Some(MemberState::Failed | MemberState::Left)) {
            self.add_candidate(member);
        }
        self.rumours.add_state(now, member);
        self.push_event(ClusterEvent::Member(member));
    }

    fn add_member(&mut self, now: Time, member: MemberId, incarnation: u64, kind: UpdateKind) {
        let (state, age, record) = match kind {
            UpdateKind::Alive(record) => (MemberState::Alive, Duration::ZERO, Some(record)),
            UpdateKind::Suspected { .. } => return,
            UpdateKind::Failed { age_s, record, .. } => {
                (MemberState::Failed, Duration::from_secs(age_s), record)
            }
            UpdateKind::Left { age_s, record } => (MemberState::Left, Duration::from_secs(age_s), record),
        };
        let Some(record) = record.filter(is_valid) else { return };
        let keep = self.settings.keep(state);
        // Do not add a dead member that is about to be removed from the table, because the other members
        // remove it at about the same time. The margin allows for the rounding of ages.
        if age.saturating_add(REAP_INTERVAL * 2) >= keep && state != MemberState::Alive
            || !self.may_have_name(now, member, incarnation, &record)
        {
            return;
        }
        let name = record.name.clone();
        // If this is a restart of a known member, keep its old items until it publishes new ones.
        let previous = Arc::make_mut(&mut self.names)
            .insert(name.clone(), member)
            .and_then(|previous| self.drop_member(previous));
        if previous.as_ref().is_some_and(|previous| previous.state.is_alive()) && !state.is_alive() {
            info!("gossip: member {} name={name}", word_for(state));
        }
        let items = previous.map_or_else(Items::default, |previous| previous.items.of_next_life()).into();
        let entry = Entry {
            record: Arc::new(record),
            incarnation,
            state,
            since: now,
            forget_at: now + keep.saturating_sub(age),
            items,
        };
        self.members.insert(member, entry);
        self.push_event(ClusterEvent::Member(member));
        if state.is_alive() {
            info!("gossip: member joined name={name} members={}", self.members.alive());
            self.add_candidate(member);
            self.rumours.add_state(now, member);
        }
    }

    /// Resolves name conflicts and returns whether `member` gets the name. The higher incarnation number
    /// wins, unless the local member has the name: only `resolve_name_conflict` makes it give the name up.
    fn may_have_name(&mut self, now: Time, member: MemberId, incarnation: u64, record: &Record) -> bool {
        let Record { name, address, .. } = record;
        let Some(holder) = self.names.get(name).copied().filter(|holder| *holder != member) else {
            return true;
        };
        let known = self.members.get(holder).map_or(0, |entry| entry.incarnation);
        if holder != self.own {
            // A restarted member's clock may be behind, which makes its incarnation number too low. Send it
            // the entry from before its restart, so that it raises the number.
            if incarnation <= known && self.transport.may_prompt(now, member) {
                let member_update = self.member_update(now, holder, true);
                if let Some(member_update) = member_update {
                    let at = self.address_of(member).unwrap_or(*address);
                    self.transport.send(member, at, &[member_update]);
                }
            }
            return incarnation > known;
        }
        warn!("gossip: another member has the same name name={name}");
        if incarnation >= known {
            self.raise_incarnation(now, incarnation + 1);
        }
        let uptime_ms = self.uptime_ms(now);
        self.transport.send(member, *address, &[Part::NameTaken { uptime_ms }]);
        false
    }

    /// Refutes an update that claims that this member is not alive.
    fn refute(&mut self, now: Time, incarnation: u64, kind: &UpdateKind) {
        let own = self.members.get(self.own).expect("the local member is in the table");
        if self.has_left || incarnation < own.incarnation || matches!(kind, UpdateKind::Alive(_)) {
            return;
        }
        debug!("gossip: refuting {kind:?}");
        self.probes.health.worse();
        self.raise_incarnation(now, incarnation + 1);
    }

    /// Announces that this member is alive, with an incarnation number that overrides earlier updates.
    pub(super) fn raise_incarnation(&mut self, now: Time, incarnation: u64) {
        self.members.change(self.own, |own| own.incarnation = incarnation.max(own.incarnation + 1));
        self.rumours.add_state(now, self.own);
    }

    /// Notes that the members in `by`, which may include this member, failed to reach `member`.
    pub(super) fn suspect(&mut self, now: Time, member: MemberId, incarnation: u64, by: &[MemberId]) {
        let others = self.members.alive().saturating_sub(2);
        if !self.suspicions.add(now, member, by, self.suspicion_timeout_min(), others) {
            return;
        }
        let was_alive = self.members.change(member, |entry| {
            entry.incarnation = entry.incarnation.max(incarnation);
            let was_alive = entry.state == MemberState::Alive;
            if was_alive {
                (entry.state, entry.since) = (MemberState::Suspected, now);
            }
            was_alive
        });
        self.rumours.add_state(now, member);
        if was_alive == Some(true) {
            debug!("gossip: member suspected name={}", self.name_of(member));
            self.push_event(ClusterEvent::Member(member));
            // The members that precede the suspect in the ring probe it, to confirm the suspicion
            // independently.
            if self.watched(2 * super::probes::WATCHED).contains(&member) && !self.probes.is_running(member) {
                self.probe(now, member);
            }
        }
    }

    /// The minimum suspicion timeout. It grows with the cluster size, because a false positive costs more in
    /// a larger cluster. It stops growing at 100 members, because the timeout is by then several times longer
    /// than gossip needs to reach even ten thousand members.
    fn suspicion_timeout_min(&self) -> Duration {
        let members = self.members.alive().clamp(10, 100);
        self.settings.suspicion * members.ilog2() / 10_u32.ilog2()
    }

    /// Notes that a member failed or left `age` ago.
    pub(super) fn set_state(&mut self, now: Time, member: MemberId, state: MemberState, age: Duration) {
        let forget_at = now + self.settings.keep(state).saturating_sub(age);
        self.members.change(member, |entry| {
            (entry.state, entry.since, entry.forget_at) = (state, now, forget_at);
        });
        self.suspicions.end(member);
        self.probes.forget(member);
        info!("gossip: member {} name={}", word_for(state), self.name_of(member));
        self.rumours.add_state(now, member);
        self.push_event(ClusterEvent::Member(member));
    }

    /// Sends `member` the state that we have recorded for it, so that it can refute that state.
    pub(super) fn prompt_refutation(&mut self, now: Time, member: MemberId) {
        if self.transport.may_prompt(now, member)
            && let Some(at) = self.address_of(member)
            && let Some(Part::Member(mut member_update)) = self.member_update(now, member, false)
        {
            if let UpdateKind::Alive(_) = member_update.kind {
                member_update.kind = UpdateKind::Suspected { by: vec![self.own] };
            }
            self.transport.send(member, at, &[Part::Member(member_update)]);
        }
    }

    pub(super) fn drop_member(&mut self, member: MemberId) -> Option<Entry> {
        self.probes.forget(member);
        self.suspicions.end(member);
        self.rumours.forget(member);
        self.transport.forget_address(member);
        self.coordinates.remove(&member);
        self.members.remove(member)
    }

    pub(super) fn name_of(&self, member: MemberId) -> &str {
        self.members.get(member).map_or("", |entry| &entry.record.name)
    }

    /// Makes a live member a candidate for [`Cluster::random_members`].
    pub(super) fn add_candidate(&mut self, member: MemberId) {
        let list = if member.is_in_rack_of(self.own) { &mut self.same_rack } else { &mut self.other_racks };
        // A returning member may still be listed, because dead members are removed lazily.
        if !list.contains(&member) {
            list.push(member);
        }
    }
}

/// For equal incarnation numbers, the state with the higher rank wins.
fn rank_of(state: MemberState) -> u8 {
    match state {
        MemberState::Alive => 0,
        MemberState::Suspected => 1,
        MemberState::Failed => 2,
        MemberState::Left => 3,
    }
}

/// The word that the log output uses for a failed or departed member.
fn word_for(state: MemberState) -> &'static str {
    if state == MemberState::Left { "left" } else { "failed" }
}

fn is_valid(record: &Record) -> bool {
    let is_name = |text: &str| text.len() <= NAME_BYTES_MAX && !text.chars().any(char::is_control);
    !record.name.is_empty() && is_name(&record.name) && is_name(&record.rack) && record.address.port() != 0
}
