//! The state that the daemon's web page keeps for one member.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use serde::Serialize;

use super::super::acl::{Resource, Rights};
use super::super::coordinate::Coordinate;
use super::super::model::{Check, Member, MemberState, Service};
use super::log::{Activity, Log, shorten};
use super::ms;

/// A member with its services and checks. Services and checks may arrive before the member itself is known.
#[derive(Debug)]
pub(super) struct MemberRecord {
    member: Option<Member>,
    /// Changes to the member's services are logged only after this time.
    settled_at: Time,
    /// The time at which the member entered its current state.
    since: Time,
    /// Keyed by id.
    services: SortedMap<String, Service>,
    /// Keyed by id, with the time of each check's last status change.
    checks: SortedMap<String, (Check, Time)>,
    distance: Option<Duration>,
    pub(super) history: Log<HISTORY_MAX>,
}

/// The JSON form of a member.
#[derive(Serialize)]
pub(super) struct MemberView<'a> {
    name: &'a str,
    state: MemberState,
    since_ms: u64,
    rack: &'a str,
    address: SocketAddr,
    tags: &'a BTreeMap<String, String>,
    /// The estimated round-trip time, if known.
    distance_us: Option<u64>,
    services: Vec<&'a Service>,
    checks: Vec<CheckView<'a>>,
}

#[derive(Serialize)]
struct CheckView<'a> {
    #[serde(flatten)]
    check: &'a Check,
    since_ms: u64,
}

/// The outcome of an update: the log entry for a noteworthy change, or why nothing changed.
pub(super) type Change = Result<Option<Activity>, NoChange>;

#[derive(Debug)]
pub(super) enum NoChange {
    /// Nothing visible changed.
    Same,
    /// The member has too many services or checks.
    Full,
}

/// A member's history keeps at most this many user events, and separately at most this many other changes.
const HISTORY_MAX: usize = 20;
/// A member may have up to this many services, and as many checks.
const ITEMS_MAX: usize = 1000;
/// Services that arrive within this time of a member joining are its initial state, and are not logged.
const INITIAL_SYNC: Duration = Duration::from_secs(5);

impl MemberRecord {
    pub(super) fn new(now: Time) -> Self {
        Self {
            member: None,
            settled_at: now + INITIAL_SYNC,
            since: now,
            services: SortedMap::new(),
            checks: SortedMap::new(),
            distance: None,
            history: Log::default(),
        }
    }

    /// Whether the member itself is known, and not just its services or checks.
    pub(super) fn is_member(&self) -> bool {
        self.member.is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.member.is_none() && self.services.is_empty() && self.checks.is_empty()
    }

    pub(super) fn coordinate(&self) -> Option<Coordinate> {
        self.member.as_ref().map(|member| member.coordinate)
    }

    pub(super) fn set_member(&mut self, now: Time, member: &Member) -> Change {
        let Some(before) = self.member.replace(member.clone()) else {
            self.since = now;
            return Ok(member.state.is_alive().then_some(Activity::Joined));
        };
        // Ignore a change to the network coordinate alone, because coordinates change all the time.
        // `update_distance` handles them.
        if (Member { coordinate: member.coordinate, ..before.clone() }) == *member {
            return Err(NoChange::Same);
        }
        if before.id != member.id || !before.state.is_alive() {
            self.settled_at = now + INITIAL_SYNC;
        }
        if before.state != member.state {
            let was_ms = ms(now) - ms(self.since);
            self.since = now;
            return Ok(Some(Activity::State { state: member.state, was: before.state, was_ms }));
        }
        if before.id != member.id {
            self.since = now;
            return Ok(Some(Activity::Restarted));
        }
        Ok((before.address != member.address).then_some(Activity::Moved { address: member.address }))
    }

    pub(super) fn set_service(&mut self, now: Time, id: &str, service: Option<&Service>) -> Change {
        let should_log = self.is_settled(now);
        let Some(service) = service else {
            let removed = self.services.remove(id).ok_or(NoChange::Same)?;
            return Ok(should_log.then_some(Activity::Deregistered { service: removed.name }));
        };
        match self.services.get(id) {
            Some(before) if before == service => return Err(NoChange::Same),
            None if self.services.len() >= ITEMS_MAX => return Err(NoChange::Full),
            _ => {}
        }
        let is_new = self.services.insert(id.to_owned(), service.clone()).is_none();
        Ok((is_new && should_log).then(|| Activity::Registered { service: service.name.clone() }))
    }

    pub(super) fn set_check(&mut self, now: Time, id: &str, check: Option<&Check>) -> Change {
        let Some(check) = check else {
            return self.checks.remove(id).map(|_| None).ok_or(NoChange::Same);
        };
        let check = Check { output: shorten(&check.output), notes: shorten(&check.notes), ..check.clone() };
        let (status_changed, since) = match self.checks.get(id) {
            Some((before, _)) if *before == check => return Err(NoChange::Same),
            Some((before, since)) if before.status == check.status => (false, *since),
            Some(_) => (true, now),
            None if self.checks.len() >= ITEMS_MAX => return Err(NoChange::Full),
            None => (false, now),
        };
        let service = self.services.get(&check.service);
        let what = (status_changed && self.is_settled(now)).then(|| Activity::Check {
            check: check.name.clone(),
            service: service.map_or_else(String::new, |service| service.name.clone()),
            status: check.status,
            output: check.output.clone(),
            has_service: !check.service.is_empty(),
        });
        self.checks.insert(id.to_owned(), (check, since));
        Ok(what)
    }

    /// Updates the member's distance from `own`, the local member's coordinate. Returns whether the distance
    /// has changed enough to be shown.
    pub(super) fn update_distance(&mut self, own: &Coordinate) -> bool {
        let distance = self.member.as_ref().and_then(|member| own.distance(&member.coordinate));
        let is_close = match (self.distance, distance) {
            (Some(before), Some(now)) => before.abs_diff(now) <= (before / 5).max(Duration::from_micros(200)),
            (before, now) => before == now,
        };
        if !is_close {
            self.distance = distance;
        }
        !is_close
    }

    /// The member's JSON form, or `None` if the member itself is not known yet or not readable.
    pub(super) fn view(&self, rights: &Rights) -> Option<MemberView<'_>> {
        let member = self.member.as_ref().filter(|member| rights.reads(Resource::Node, &member.name))?;
        Some(MemberView {
            name: &member.name,
            state: member.state,
            since_ms: ms(self.since),
            rack: &member.rack,
            address: member.address,
            tags: &member.tags,
            distance_us: self.distance.and_then(|distance| u64::try_from(distance.as_micros()).ok()),
            services: self.services.values().filter(|it| rights.reads(Resource::Service, &it.name)).collect(),
            checks: self
                .checks
                .values()
                .filter(|(check, _)| {
                    rights.reads_check(check, || Some(&self.services.get(&check.service)?.name))
                })
                .map(|(check, since)| CheckView { check, since_ms: ms(*since) })
                .collect(),
        })
    }

    /// Whether service and check changes should be logged. They are not logged while the member's initial
    /// state is still arriving, or for a failed member, whose services disappear with it.
    fn is_settled(&self, now: Time) -> bool {
        let is_here = self.member.as_ref().is_some_and(|member| member.state.is_alive());
        is_here && now >= self.settled_at
    }
}
