//! Connects a node's groups to its [relays](crate::groups::relay), and runs the node's own relay.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::Encoded as _;
use ovid_agent::grid::hosts;
use ovid_agent::time::Time;
use ovid_agent::{NetworkEvent, NetworkRequest, Opening};
use ovid_log::values::under;

use super::relay_users::RelayUsers;
use super::writes::Deferred;
use super::{Node, StatusEvent};
use crate::groups::group::GroupRef;
use crate::groups::keys::Envelope;
use crate::groups::message::GroupId;
use crate::groups::packet::Packet;
use crate::groups::person::{PersonId, to_base32};
use crate::groups::policy::Setting;
use crate::groups::relay::{Logins, OWN, Outbox, PORT, RELAYS_MAX, RelayEvent, Relays, Topic};
use crate::groups::stored::read;

/// The maximum number of relay subscriptions for private groups and direct conversations. Public groups have
/// a separate limit.
const SEALED_TOPICS_MAX: usize = 800;
const PUBLIC_TOPICS_MAX: usize = 200;
/// How long changes are collected before the mail is updated.
pub(super) const MAIL_DELAY: Duration = Duration::from_millis(50);
/// The size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;

impl Node {
    /// Starts this node's own relay, and connects to the relays of the bootstrap nodes in `join`. If `join`
    /// is empty, reuses the relays from the previous start.
    pub(super) fn start_relaying(&mut self, now: Time, former: &BTreeMap<String, Bytes>, secret: [u8; 32]) {
        let items = under(former, "mail/").filter_map(|(_, item)| read(Some(item)));
        self.relay.start(self.settings.at, self.tls_links, items);
        let relays = self.choose_relays(former);
        self.relays.subscribe(self.me.identity.clone());
        let machines = self.relays.subscribe(self.machines_envelope().topic_key());
        let logins = Logins::restore(former.get("relay-logins"), secret, machines, self.me.start);
        self.relays.start(now, logins, &relays, self.tls_links);
        self.relays.outbox = Outbox::restore(former);
        (self.machines, self.relay_users) = (Some(machines), RelayUsers::restore(former));
    }

    fn choose_relays(&mut self, former: &BTreeMap<String, Bytes>) -> Vec<SocketAddr> {
        let mut relays: Vec<SocketAddr> = Vec::new();
        if self.settings.join.is_empty() {
            let names: Vec<String> = read(former.get("relay-names")).unwrap_or_default();
            relays = read(former.get("relays")).unwrap_or_default();
            relays.extend(names.iter().filter_map(|name| hosts::socket_of(name)));
            return relays;
        }
        for contact in &self.settings.join {
            if !relays.contains(&contact.socket()) && contact.socket() != self.address() {
                relays.push(contact.socket());
            }
        }
        relays.truncate(RELAYS_MAX);
        let (by_name, plain): (Vec<SocketAddr>, _) =
            relays.iter().partition(|it| hosts::name_of(it.ip()).is_some());
        let names: Vec<String> = by_name.into_iter().map(hosts::shown).collect();
        self.stored.set("relays".to_owned(), Some(plain.encoded().into()));
        self.stored.set("relay-names".to_owned(), Some(names.encoded().into()));
        relays
    }

    /// Subscribes to a group's relay topic, unless the node has reached its subscription limit for that kind
    /// of group.
    pub(super) fn subscribe(&mut self, now: Time, id: GroupId) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let envelope = group.follower.envelope();
        let has_room = match envelope {
            Some(_) => self.by_topic.len() - self.public_topics < SEALED_TOPICS_MAX,
            None => self.public_topics < PUBLIC_TOPICS_MAX,
        };
        if has_room {
            self.public_topics += usize::from(envelope.is_none());
            let key = envelope.map_or_else(|| Envelope::of_secret(id.0).topic_key(), Envelope::topic_key);
            let topic = self.relays.subscribe(key);
            group.topic = Some(topic);
            self.by_topic.insert(topic, id);
            self.list_at.get_or_insert(now + MAIL_DELAY);
        }
        self.plan_mail(id, now + MAIL_DELAY);
    }

    pub(super) fn unsubscribe(&mut self, now: Time, topic: Topic, is_sealed: bool) {
        self.relays.unsubscribe(now, topic);
        self.by_topic.remove(&topic);
        self.public_topics -= usize::from(!is_sealed);
        self.list_at.get_or_insert(now + MAIL_DELAY);
    }

    /// Handles a network event. Returns `false` if it concerns neither the relay nor the links to relays.
    pub(super) fn relay_event(&mut self, now: Time, event: &NetworkEvent<'_>) -> bool {
        match *event {
            NetworkEvent::Listening { port: PORT, .. } => {}
            NetworkEvent::NotListening { port: PORT, why } => log::error!("herd: cannot relay why=\"{why}\""),
            NetworkEvent::Opened { conn, by: Opening::Accepted(PORT), peer } => {
                self.relay.opened(now, conn, peer.ip());
            }
            NetworkEvent::Opened { conn, by: Opening::Dialled(token), .. } => {
                return self.relays.dialled(now, token, Some(conn));
            }
            NetworkEvent::Unreachable { token, .. } => return self.relays.dialled(now, token, None),
            NetworkEvent::Frames { conn, ref frames }
                if self.relay.holds(conn) || self.relays.holds(conn) =>
            {
                let at = self.at(now);
                for frame in frames.clone() {
                    // A host name or a forwarded port may lead back to this node, which cannot hold its own
                    // mail while it is offline.
                    if self.relays.holds(conn) && self.relay.has_sent(frame) {
                        self.relays.hang_up(now, conn);
                    }
                    self.relay.received(at, &mut self.stored, conn, frame);
                    self.relays.received(now, conn, frame);
                }
            }
            NetworkEvent::Closed { conn, .. } if self.relay.holds(conn) || self.relays.holds(conn) => {
                self.relay.closed(conn);
                self.relays.closed(now, conn);
            }
            _ => return false,
        }
        true
    }

    /// Drains and dispatches the outputs of this node's own relay and of its links to relays.
    pub(in crate::groups) fn settle_relays(&mut self, now: Time) {
        loop {
            for item in self.relay.take_new() {
                self.defer(now, Deferred::Mail(item));
            }
            if let Some(request) = self.relay.next_request() {
                self.relay_request(now, request, false);
            } else if let Some(request) = self.relays.next_request() {
                self.relay_request(now, request, true);
            } else if let Some((topic, event)) = self.relays.next_event() {
                self.topic_event(now, topic, event);
            } else {
                return self.update_connection();
            }
        }
    }

    /// The settings of a group that this node's own relay has stored, for the simulation's checker.
    pub(crate) fn relayed_settings(&self, group: &GroupRef) -> Vec<Setting> {
        let Some(envelope) = Envelope::of(group) else { return Vec::new() };
        let items = self.relay.stored_in(Topic(envelope.topic_key().id()));
        let packets = items.filter_map(|item| read(envelope.open(item).as_ref()));
        packets
            .flat_map(|it| if let Packet::Settings { settings, .. } = it { settings } else { Vec::new() })
            .collect()
    }

    #[cfg(test)]
    pub(in crate::groups) fn withdraw_mail(&mut self, now: Time) {
        for topic in self.relays.outbox.topics() {
            self.relays.outbox.retire(topic, |_, _| true);
            self.relays.send_mail(now, topic);
        }
    }

    pub(in crate::groups) fn are_relays_settled(&self) -> bool {
        !self.relays.has_requests()
    }

    /// Queues a network request, or executes it in-process if it concerns the connection to the node's own
    /// relay.
    fn relay_request(&mut self, now: Time, request: NetworkRequest, is_from_client: bool) {
        match request {
            NetworkRequest::Connect { token, .. } if Relays::is_own(token) => {
                self.relays.dialled(now, token, Some(OWN));
                self.relay.opened(now, OWN, Ipv4Addr::UNSPECIFIED.into());
            }
            NetworkRequest::Frames { conn: OWN, bytes } if is_from_client => {
                self.relay.received(self.clock.at(now), &mut self.stored, OWN, &bytes[LENGTH_BYTES..]);
            }
            NetworkRequest::Frames { conn: OWN, bytes } => {
                self.relays.received(now, OWN, &bytes[LENGTH_BYTES..]);
            }
            NetworkRequest::HangUp { conn: OWN } => {
                self.relay.closed(OWN);
                self.relays.closed(now, OWN);
            }
            request => self.requests.push_back(request),
        }
    }

    fn topic_event(&mut self, now: Time, topic: Topic, event: RelayEvent) {
        let Some(id) = self.by_topic.get(&topic).copied() else { return self.user_event(now, topic, event) };
        let at = self.at(now);
        let Some(group) = self.groups.get_mut(&id) else { return };
        let (is_sealed, mut senders) = (group.follower.group().is_sealed(), Vec::new());
        match event {
            RelayEvent::LinkUp(peer) => group.follower.link_up(at, &self.me, peer),
            RelayEvent::LinkDown(peer) => group.follower.link_down(peer),
            RelayEvent::Packet(from, bytes) => group.follower.received(at, &self.me, from, &bytes),
            RelayEvent::Broadcast(bytes, relay) => {
                group.follower.received_by_all(at, &self.me, &bytes);
                senders.extend(group.follower.sender().zip(relay));
            }
            RelayEvent::Mail(items, relay) => {
                for item in items.iter().filter(|_| is_sealed) {
                    group.follower.received_mail(at, &self.me, item);
                    senders.extend(group.follower.sender().zip(relay));
                }
            }
            RelayEvent::Held => _ = self.status.insert(StatusEvent::Delivery(id)),
            RelayEvent::Stale => self.plan_mail(id, now + MAIL_DELAY),
        }
        self.settle_group(now, id);
        // Anyone can invent users in a public group.
        senders.retain(|(person, _)| is_sealed || self.contacts.contains_key(person));
        for (person, relay) in senders {
            self.seen_at_relay(now, person, relay);
        }
    }

    fn seen_at_relay(&mut self, now: Time, person: PersonId, relay: SocketAddr) {
        if self.relay_users.note(person, relay, self.clock.at(now).unix_ms, &mut self.stored) {
            let private =
                self.groups.iter().filter(|(_, it)| it.follower.policy().members().contains_key(&person));
            let ids = private.map(|(id, _)| *id).chain(self.find_direct(person));
            self.status.extend(ids.map(StatusEvent::Delivery).collect::<Vec<_>>());
        }
    }

    /// Handles an event in a user's inbox, or in the topic of the local user's machines.
    fn user_event(&mut self, now: Time, topic: Topic, event: RelayEvent) {
        let is_machines = self.machines == Some(topic);
        match event {
            RelayEvent::Mail(items, _) => {
                for item in &items {
                    if is_machines { self.adopt_list(now, item) } else { self.knocked(now, item) }
                }
            }
            RelayEvent::Stale if is_machines => _ = self.list_at.get_or_insert(now + MAIL_DELAY),
            RelayEvent::Held => self.status.extend(self.find_direct(topic.0).map(StatusEvent::Delivery)),
            _ => {}
        }
    }

    /// Schedules an update of a group's receipt and mail.
    pub(super) fn plan_mail(&mut self, id: GroupId, due: Time) {
        if let Some(group) = self.groups.get_mut(&id).filter(|group| group.follower.group().is_sealed()) {
            group.mail_at = Some(group.mail_at.map_or(due, |planned| planned.min(due)));
            self.plan(id);
        }
    }

    /// Forgets old mail, and offers the free room to the groups whose messages wait for it.
    pub(super) fn sweep_outbox(&mut self, now: Time) {
        let unix_ms = self.at(now).unix_ms;
        self.relays.sweep(unix_ms);
        self.relay_users.sweep(unix_ms, &mut self.stored);
        let waiting = self.groups.iter().filter(|(_, group)| group.follower.lacks_room());
        for id in waiting.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.plan_mail(id, now);
        }
    }

    /// Gives a group that the user follows again the mail that this node still has for it. Relays do not
    /// return a node's own mail, and it may hold a removal that no other node has seen.
    pub(super) fn reread_outbox(&mut self, now: Time, id: GroupId) {
        let at = self.at(now);
        let Some(group) = self.groups.get_mut(&id) else { return };
        for (_, entry) in group.topic.into_iter().flat_map(|topic| self.relays.outbox.pending(topic)) {
            group.follower.received_mail(at, &self.me, &entry.body);
        }
    }

    pub(super) fn update_mail(&mut self, now: Time, id: GroupId) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.follower.answer_requests();
        if let Some(receipts) = group.follower.take_receipts() {
            self.stored.set(receipts_name(id), Some(receipts));
        }
        if let Some(receipt) = group.follower.sign_receipt(&self.me) {
            self.defer(now, Deferred::Receipt(id, receipt));
        }
        self.post_mail(now, id);
        let Some(group) = self.groups.get(&id) else { return };
        if let (Some(topic), Some(envelope)) = (group.topic, group.follower.envelope()) {
            for (rank, wanted) in group.follower.state_mail(&self.me) {
                let seal = |item: &[u8]| envelope.seal(item, self.secrets.fresh());
                self.relays.replace(now, (topic, false), rank..=rank, &wanted, seal);
            }
        }
        self.status.insert(StatusEvent::Delivery(id));
    }

    /// Moves a group's new mail into the outbox, and sends it.
    pub(in crate::groups) fn post_mail(&mut self, now: Time, id: GroupId) {
        let unix_ms = self.at(now).unix_ms;
        let Some(group) = self.groups.get_mut(&id) else { return };
        let Some(topic) = group.topic else { return };
        let latest = group.follower.post(unix_ms, &self.me, topic, &mut self.relays.outbox);
        self.post_knock(now, id, latest);
        self.relays.send_mail(now, topic);
    }
}

/// The storage key of the receipts for the user's messages in a group.
pub(super) fn receipts_name(group: GroupId) -> String {
    format!("receipts/{}", to_base32(&group.0))
}
