//! Lets one agent join many overlays, with one `Member` for each. The members can share a port, so hundreds
//! of overlays need only one port.
//!
//! **Invariant.** A removed member is kept until its connections have closed, because its last messages may
//! still be in flight. During that time, it reports no further events.

use std::collections::VecDeque;
use std::fmt;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Conn, NetworkEvent, NetworkRequest, Opening};

use super::{Member, MemberEvent, MemberSettings};
use crate::Place;
use crate::linked_node::PLACES_MAX;

/// Identifies a member within [`Members`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberId(Place);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.0.fmt(f)
    }
}

/// A set of members that belong to one agent, each on its own overlay. The agent passes its inputs to
/// [`Members::on_event`] and [`Members::timeout`], and drains all events and requests after each call.
#[derive(Debug, Default)]
pub struct Members {
    members: SortedMap<Place, Slot>,
    places_used: u32,
    /// The member that owns each connection.
    connections: SortedMap<Conn, Place>,
    deadlines: SortedSet<(Time, Place)>,
    /// The members that may have pending events, and the members that may have pending requests.
    with_events: SortedSet<Place>,
    with_requests: SortedSet<Place>,
    /// The connections that are waiting to be closed because their member no longer exists.
    orphans: VecDeque<Conn>,
}

#[derive(Debug)]
struct Slot {
    member: Member,
    deadline: Option<Time>,
    is_removed: bool,
}

impl Members {
    /// Adds a member and starts it. See [`Member::new`] for `seed` and `calendar`. Returns `None` if the
    /// limit of about a million members has been reached.
    pub fn add(&mut self, settings: MemberSettings, seed: u64, calendar: Calendar) -> Option<MemberId> {
        if self.members.len() >= PLACES_MAX as usize {
            return None;
        }
        let place = loop {
            let place = Place(self.places_used);
            self.places_used = (self.places_used + 1) % PLACES_MAX;
            if !self.members.contains_key(&place) {
                break place;
            }
        };
        let mut member = Member::at_place(place, settings, seed, calendar);
        member.start();
        self.members.insert(place, Slot { member, deadline: None, is_removed: false });
        self.note_changed(place);
        Some(MemberId(place))
    }

    /// Makes a member leave its overlay, and removes it.
    pub fn remove(&mut self, now: Time, id: MemberId) {
        if let Some(slot) = self.members.get_mut(&id.0).filter(|slot| !slot.is_removed) {
            slot.member.close(now);
            slot.is_removed = true;
            self.note_changed(id.0);
        }
    }

    /// Returns a member, or `None` if it has been removed.
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id.0).filter(|slot| !slot.is_removed).map(|slot| &slot.member)
    }

    /// All members, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (MemberId, &Member)> {
        let present = self.members.iter().filter(|(_, slot)| !slot.is_removed);
        present.map(|(place, slot)| (MemberId(*place), &slot.member))
    }

    /// Calls `act` on a member, for example to send or join. Returns `None` if the member has been removed.
    pub fn act<T>(&mut self, id: MemberId, act: impl FnOnce(&mut Member) -> T) -> Option<T> {
        let slot = self.members.get_mut(&id.0).filter(|slot| !slot.is_removed)?;
        let result = act(&mut slot.member);
        self.note_changed(id.0);
        Some(result)
    }

    /// Handles a network event. Returns the event unhandled if it does not belong to any member.
    pub fn on_event<'e>(&mut self, now: Time, event: NetworkEvent<'e>) -> Option<NetworkEvent<'e>> {
        let Some(place) = self.place_of(&event) else { return Some(event) };
        let conn = match event {
            NetworkEvent::Opened { conn, .. } => {
                self.connections.insert(conn, place);
                Some(conn)
            }
            NetworkEvent::Closed { conn, .. } => {
                self.connections.remove(&conn);
                None
            }
            _ => None,
        };
        match self.members.get_mut(&place) {
            Some(slot) => {
                slot.member.on_event(now, event);
                self.note_changed(place);
            }
            None => self.orphans.extend(conn),
        }
        None
    }

    /// The place (member slot) that an event belongs to, even if its member no longer exists.
    fn place_of(&self, event: &NetworkEvent<'_>) -> Option<Place> {
        match event {
            NetworkEvent::Listening { port, .. }
            | NetworkEvent::NotListening { port, .. }
            | NetworkEvent::Opened { by: Opening::Accepted(port), .. } => Place::of_port(*port),
            NetworkEvent::Opened { by: Opening::Dialled(token), .. }
            | NetworkEvent::Unreachable { token, .. } => Place::of_dial(*token),
            NetworkEvent::Bytes { conn, .. }
            | NetworkEvent::Drained { conn }
            | NetworkEvent::Closed { conn, .. } => self.connections.get(conn).copied(),
            _ => None,
        }
    }

    /// Runs all timers that have expired. Early or repeated calls are harmless.
    pub fn timeout(&mut self, now: Time) {
        let due: Vec<Place> =
            self.deadlines.iter().take_while(|(at, _)| *at <= now).map(|(_, place)| *place).collect();
        for place in due {
            if let Some(slot) = self.members.get_mut(&place) {
                slot.member.timeout(now);
                self.note_changed(place);
            }
        }
    }

    /// The time at which to call [`Members::timeout`] next.
    pub fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// The next network request, which the agent must pass on as one of its outputs.
    pub fn next_request(&mut self) -> Option<NetworkRequest> {
        if let Some(conn) = self.orphans.pop_front() {
            return Some(NetworkRequest::HangUp { conn });
        }
        while let Some(place) = self.with_requests.first().copied() {
            let slot = self.members.get_mut(&place);
            if let Some(request) = slot.and_then(|slot| slot.member.next_request()) {
                return Some(request);
            }
            self.with_requests.remove(&place);
            self.drop_if_closed(place);
        }
        None
    }

    /// The next event for the agent, with the member that reported it.
    pub fn next_event(&mut self) -> Option<(MemberId, MemberEvent)> {
        while let Some(place) = self.with_events.first().copied() {
            if let Some(slot) = self.members.get_mut(&place)
                && let Some(event) = slot.member.next_event()
            {
                if !slot.is_removed {
                    return Some((MemberId(place), event));
                }
            } else {
                self.with_events.remove(&place);
            }
        }
        None
    }

    /// Updates the bookkeeping after a member has handled an input.
    fn note_changed(&mut self, place: Place) {
        self.with_events.insert(place);
        self.with_requests.insert(place);
        let Some(slot) = self.members.get_mut(&place) else { return };
        let deadline = slot.member.deadline();
        let before = std::mem::replace(&mut slot.deadline, deadline);
        if before != deadline {
            self.deadlines.extend(deadline.map(|at| (at, place)));
            if let Some(before) = before {
                self.deadlines.remove(&(before, place));
            }
        }
    }

    /// Drops a removed member once all its connections have closed.
    fn drop_if_closed(&mut self, place: Place) {
        if let Some(slot) = self.members.get(&place)
            && slot.is_removed
            && slot.member.is_idle()
        {
            if let Some(at) = slot.deadline {
                self.deadlines.remove(&(at, place));
            }
            self.members.remove(&place);
        }
    }
}
