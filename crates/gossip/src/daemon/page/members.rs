//! What the page knows about one member.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::time::Time;
use serde::Serialize;

use super::super::coordinate::Coordinate;
use super::super::model::{Check, Member, MemberState, Service};
use super::log::{Log, What, shorten};
use super::ms;

/// A member, once it is known, and what it tells.
#[derive(Debug)]
pub(super) struct Known {
    member: Option<Member>,
    /// When changes of its services begin to be news.
    settled_at: Time,
    /// When it came into its state.
    since: Time,
    /// By their ids.
    services: BTreeMap<String, Service>,
    /// By their ids, with the time of the last change of their status.
    checks: BTreeMap<String, (Check, Time)>,
    distance: Option<Duration>,
    pub(super) history: Log<HISTORY_MAX>,
}

/// A member as the page reads it.
#[derive(Serialize)]
pub(super) struct MemberView<'a> {
    name: &'a str,
    state: MemberState,
    since_ms: u64,
    rack: &'a str,
    address: SocketAddr,
    tags: &'a BTreeMap<String, String>,
    /// The estimated time for a packet there and back; `None` if it is not known.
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

/// What a change of a member writes into the log, if it is news.
pub(super) type Change = Result<Option<What>, NoChange>;

#[derive(Debug)]
pub(super) enum NoChange {
    /// The page shows the same as before.
    Same,
    /// There is no room for a further service or check.
    Full,
}

/// The most changes in the history of one member, and the most events.
const HISTORY_MAX: usize = 20;
/// The most services of one member, and the most checks.
const ITEMS_MAX: usize = 1000;
/// The services of a member arrive with it. They are no news until this time has passed.
const SETTLING: Duration = Duration::from_secs(5);

impl Known {
    pub(super) fn new(now: Time) -> Self {
        Self {
            member: None,
            settled_at: now + SETTLING,
            since: now,
            services: BTreeMap::new(),
            checks: BTreeMap::new(),
            distance: None,
            history: Log::default(),
        }
    }

    /// Whether the member itself is known, and not only what it offers.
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
            return Ok(member.state.is_alive().then_some(What::Joined));
        };
        // Coordinates change all the time; see `update_distance`.
        if (Member { coordinate: member.coordinate, ..before.clone() }) == *member {
            return Err(NoChange::Same);
        }
        if before.id != member.id || !before.state.is_alive() {
            self.settled_at = now + SETTLING;
        }
        if before.state != member.state {
            let was_ms = ms(now) - ms(self.since);
            self.since = now;
            return Ok(Some(What::State { state: member.state, was: before.state, was_ms }));
        }
        if before.id != member.id {
            self.since = now;
            return Ok(Some(What::Restarted));
        }
        Ok((before.address != member.address).then_some(What::Moved { address: member.address }))
    }

    pub(super) fn set_service(&mut self, now: Time, id: &str, service: Option<&Service>) -> Change {
        let is_news = self.is_settled(now);
        let Some(service) = service else {
            let removed = self.services.remove(id).ok_or(NoChange::Same)?;
            return Ok(is_news.then_some(What::Deregistered { service: removed.name }));
        };
        match self.services.get(id) {
            Some(before) if before == service => return Err(NoChange::Same),
            None if self.services.len() >= ITEMS_MAX => return Err(NoChange::Full),
            _ => {}
        }
        let is_new = self.services.insert(id.to_owned(), service.clone()).is_none();
        Ok((is_new && is_news).then(|| What::Registered { service: service.name.clone() }))
    }

    pub(super) fn set_check(&mut self, now: Time, id: &str, check: Option<&Check>) -> Change {
        let Some(check) = check else {
            return self.checks.remove(id).map(|_| None).ok_or(NoChange::Same);
        };
        let check = Check { output: shorten(&check.output), notes: shorten(&check.notes), ..check.clone() };
        let (is_other, since) = match self.checks.get(id) {
            Some((before, _)) if *before == check => return Err(NoChange::Same),
            Some((before, since)) if before.status == check.status => (false, *since),
            Some(_) => (true, now),
            None if self.checks.len() >= ITEMS_MAX => return Err(NoChange::Full),
            None => (false, now),
        };
        let service = self.services.get(&check.service);
        let what = (is_other && self.is_settled(now)).then(|| What::Check {
            check: check.name.clone(),
            service: service.map_or_else(String::new, |service| service.name.clone()),
            status: check.status,
            output: check.output.clone(),
        });
        self.checks.insert(id.to_owned(), (check, since));
        Ok(what)
    }

    /// Whether the distance to the member at `own` has changed so much that the page shows it.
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

    /// The member as the page reads it, once it is known.
    pub(super) fn view(&self) -> Option<MemberView<'_>> {
        let member = self.member.as_ref()?;
        Some(MemberView {
            name: &member.name,
            state: member.state,
            since_ms: ms(self.since),
            rack: &member.rack,
            address: member.address,
            tags: &member.tags,
            distance_us: self.distance.and_then(|distance| u64::try_from(distance.as_micros()).ok()),
            services: self.services.values().collect(),
            checks: self
                .checks
                .values()
                .map(|(check, since)| CheckView { check, since_ms: ms(*since) })
                .collect(),
        })
    }

    /// Whether changes of services and checks are news. What a member offered goes with it when it fails.
    fn is_settled(&self, now: Time) -> bool {
        let is_here = self.member.as_ref().is_some_and(|member| member.state.is_alive());
        is_here && now >= self.settled_at
    }
}
