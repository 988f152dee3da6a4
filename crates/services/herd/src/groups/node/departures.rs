//! Delivers the user's departure from a private group. The outbox takes it to the relays, but the members may
//! use other relays or none. The node therefore stays in the group's overlay, without the group's messages
//! and keys, until a neighbour shows that it has the departure. Anti-entropy then spreads it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::codec::{Encoded as _, encoded};
use ovid_agent::time::Time;
use ovid_log::values::under;
use ovid_overlay::{MemberEvent, MemberId};

use super::Node;
use super::discovery::SEARCH_BACKOFF_ALONE;
use crate::groups::group::GroupRef;
use crate::groups::keys::Envelope;
use crate::groups::message::GroupId;
use crate::groups::packet::Packet;
use crate::groups::person::to_base32;
use crate::groups::policy::Setting;
use crate::groups::stored::read;

#[derive(Debug)]
pub(super) struct Departure {
    record: DepartureRecord,
    pub(super) member: MemberId,
    /// The time of the next search for followers.
    pub(super) find_at: Time,
}

#[derive(Debug)]
pub(in crate::groups) struct DepartureRecord {
    pub(super) group: GroupRef,
    pub(super) settings: Vec<Setting>,
}

encoded! { struct DepartureRecord { group, settings } }

/// Beyond this many unconfirmed departures, the oldest is left to the relays.
const DEPARTURES_MAX: usize = 100;
/// A departure is given up after as long as mail is.
const AGE_MS_MAX: u64 = 30 * 86_400_000;

impl Node {
    /// Starts to deliver a departure through `member`, the node's place in the group's overlay.
    pub(super) fn depart(&mut self, now: Time, record: DepartureRecord, member: MemberId) {
        if self.departures.len() >= DEPARTURES_MAX
            && let Some((&oldest, _)) = self.departures.iter().min_by_key(|(_, it)| it.record.time_ms())
        {
            self.end_departure(now, oldest);
        }
        let id = record.group.id();
        self.stored.set(departure_name(id), Some(record.encoded().into()));
        self.departures.insert(id, Departure { record, member, find_at: now + SEARCH_BACKOFF_ALONE });
        self.by_member.insert(member, id);
        self.publish_address(now, id);
        for peer in self.members.get(member).map_or_default(ovid_overlay::Member::peers) {
            self.offer_departure(now, id, peer);
        }
    }

    pub(super) fn restore_departures(&mut self, now: Time, former: &BTreeMap<String, Bytes>) {
        for (_, bytes) in under(former, "departure/") {
            let Some(record) = read::<DepartureRecord>(Some(bytes)) else { continue };
            let id = record.group.id();
            // An earlier version does not end the departure when the user follows the group again.
            if self.groups.contains_key(&id) {
                self.stored.set(departure_name(id), None);
            } else if let Some(member) = self.join_overlay(id, &[]) {
                self.depart(now, record, member);
            }
        }
    }

    /// Stops delivering a departure, and returns its settings.
    pub(super) fn end_departure(&mut self, now: Time, id: GroupId) -> Option<Vec<Setting>> {
        let Departure { record, member, .. } = self.departures.remove(&id)?;
        self.stored.set(departure_name(id), None);
        self.members.remove(now, member);
        self.by_member.remove(&member);
        self.withdraw_address(now, id);
        Some(record.settings)
    }

    pub(super) fn departures_timeout(&mut self, now: Time) {
        let due = self.departures.iter().filter(|(_, departure)| departure.find_at <= now);
        for (id, time_ms) in due.map(|(id, it)| (*id, it.record.time_ms())).collect::<Vec<_>>() {
            if time_ms.saturating_add(AGE_MS_MAX) <= self.at(now).unix_ms {
                self.end_departure(now, id);
            } else if let Some(departure) = self.departures.get_mut(&id) {
                departure.find_at = now + SEARCH_BACKOFF_ALONE;
                self.search_followers(now, id);
            }
        }
    }

    /// Handles an event in the overlay of a group that the user has left.
    pub(super) fn departure_event(&mut self, now: Time, id: GroupId, event: &MemberEvent) {
        let (Some(departure), MemberEvent::Message { from, bytes }) = (self.departures.get(&id), event)
        else {
            return;
        };
        let record = &departure.record;
        match read(Envelope::of(&record.group).and_then(|envelope| envelope.open(bytes)).as_ref()) {
            // A follower starts a round of anti-entropy on every new link, and repeats it.
            Some(Packet::Compare { .. }) => self.offer_departure(now, id, *from),
            Some(Packet::Settings { settings, .. }) if record.is_among(&settings) => {
                self.end_departure(now, id);
            }
            _ => {}
        }
    }

    /// Broadcasts a departure, and asks `peer` to confirm it by sending its own settings.
    fn offer_departure(&mut self, now: Time, id: GroupId, peer: SocketAddr) {
        let Some(Departure { record, member, .. }) = self.departures.get(&id) else { return };
        let Some(envelope) = Envelope::of(&record.group) else { return };
        let [to_all, to_peer] = [false, true].map(|wants_yours| {
            let packet = Packet::Settings { settings: record.settings.clone(), wants_yours };
            envelope.seal(&packet.encoded(), self.secrets.fresh())
        });
        // Ignore send errors, since the peer's next round repeats the offer.
        self.members.act(*member, |member| {
            let _ = member.broadcast(now, to_all);
            let _ = member.send(peer, &to_peer);
        });
    }
}

impl DepartureRecord {
    fn time_ms(&self) -> u64 {
        self.settings.first().map_or(0, |setting| setting.time_ms)
    }

    /// Whether `settings` include this departure, or a later one from another machine.
    fn is_among(&self, settings: &[Setting]) -> bool {
        self.settings.first().is_some_and(|own| {
            settings
                .iter()
                .any(|it| (it.author, &it.ruling) == (own.author, &own.ruling) && it.time_ms >= own.time_ms)
        })
    }
}

fn departure_name(group: GroupId) -> String {
    format!("departure/{}", to_base32(&group.0))
}
