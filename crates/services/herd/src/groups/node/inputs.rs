//! Handles the node's inputs: start, network events, timeouts and shutdown.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::Encoded;
use ovid_agent::time::Time;
use ovid_agent::{NetworkEvent, NetworkRequest};
use ovid_overlay::{MemberEvent, Reason};

use super::discovery::SEARCH_BACKOFF_FIRST;
use super::relaying::MAIL_DELAY;
use super::subscriptions::{held_name, keys_name, message_name};
use super::writes::GROUP_COST;
use super::{Contact, DHT_PORT, LAN, Node, NodeEvent, StatusEvent};
use crate::dht::Dht;
use crate::groups::follower::{FollowerEvent, Transmission};
use crate::groups::lan::{GROUP, Lan};
use crate::groups::message::{Content, GroupId, Message};
use crate::groups::person::PersonId;
use crate::groups::presence::Change;
use crate::groups::relay::is_relayed;

impl Node {
    pub(crate) fn start(&mut self, now: Time) {
        let former = self.stored.start();
        // The low bits are random, so that two starts differ even if the clock was set back between them.
        self.me.start = self.at(now).unix_ms.max(1) << 16 | self.rng.below(1 << 16);
        self.restore_nick(&former);
        let unix_ms = self.at(now).unix_ms;
        self.names.note(self.me.identity.id(), &self.me.nick, unix_ms);
        self.start_discovery(now, &former);
        self.restore(now, &former);
        self.for_clients = former;
        self.for_clients
            .retain(|name, _| name.starts_with("seen/") || name.starts_with("told/") || name == "logged-out");
        self.settle(now);
    }

    /// A nickname that the user chose in a client overrides the configured one, which in turn overrides the
    /// one that was configured at an earlier start.
    fn restore_nick(&mut self, former: &BTreeMap<String, Bytes>) {
        let given = former.get("nick-given").filter(|_| !self.has_own_nick);
        if let Some(nick) = former.get("nick").or(given).and_then(|nick| std::str::from_utf8(nick).ok()) {
            nick.clone_into(&mut self.me.nick);
            (self.has_chosen_nick, self.has_own_nick) = (true, true);
        } else if self.has_own_nick {
            self.stored.set("nick-given".to_owned(), Some(self.me.nick.clone().into()));
        }
    }

    /// Handles a network event, or returns it if it does not concern this node.
    pub(crate) fn on_event<'e>(&mut self, now: Time, event: NetworkEvent<'e>) -> Option<NetworkEvent<'e>> {
        match event {
            NetworkEvent::Datagram { port: DHT_PORT, from, bytes } => self.dht_datagram(now, from, bytes),
            NetworkEvent::Datagram { port: LAN, from, bytes } => self.lan_datagram(now, from, bytes),
            NetworkEvent::NotListening { port: port @ (DHT_PORT | LAN), why } => {
                log::error!(
                    "herd: cannot listen port={} why=\"{why}\"",
                    if port == DHT_PORT { "table" } else { "lan" }
                );
            }
            NetworkEvent::Listening { port: DHT_PORT | LAN, .. } => {}
            event if self.relay_event(now, &event) => {}
            event => {
                if let Some(event) = self.members.on_event(now, event) {
                    return Some(event);
                }
            }
        }
        self.settle(now);
        None
    }

    pub(crate) fn timeout(&mut self, now: Time) {
        self.budget.renew();
        while let Some((id, news)) = self.budget.resume() {
            self.tell(now, id, news);
        }
        self.dht_timeout(now);
        self.relay.timeout(self.clock.at(now), &mut self.stored);
        self.relays.timeout(now);
        if let (Some(_), Some(topic)) = (self.list_at.take_if(|due| *due <= now), self.machines) {
            self.hold_list(now, topic);
        }
        if let Some(bytes) = self.lan.as_mut().and_then(|lan| lan.timeout(now)) {
            self.requests.push_back(NetworkRequest::Datagram { port: LAN, to: GROUP.into(), bytes });
        }
        self.members.timeout(now);
        self.departures_timeout(now);
        if self.redate_at.take_if(|due| *due <= now).is_some() {
            self.redate(now, true);
        }
        if self.call_at <= now {
            self.call_at = now + CALL_PERIOD;
            self.sample_dht_time(now);
            // A node whose datagrams are blocked has to trust its own clock in the end.
            let had_relay = std::mem::replace(&mut self.had_relay, self.relays.connected() > 0);
            self.check_clock(now, had_relay && self.had_relay);
            self.call_others(now);
            self.renew_topics(now);
            self.sweep_outbox(now);
        }
        while let Some((_, id)) = self.due.first().copied().filter(|(due, _)| *due <= now) {
            if self.groups.get(&id).is_some_and(|group| group.find_at <= now) {
                self.find_followers(now, id);
            }
            let at = self.at(now);
            if let Some(group) = self.groups.get_mut(&id) {
                self.budget.spend(now, GROUP_COST + group.follower.history().len() / 2);
                group.follower.timeout(at, &self.me);
                if group.mail_at.take_if(|due| *due <= now).is_some() {
                    self.update_mail(now, id);
                }
            }
            self.settle_group(now, id);
            if self.budget.is_spent() || self.due.first().is_some_and(|first| first.1 == id && first.0 <= now)
            {
                // Leave the remaining work for the next input.
                break;
            }
        }
        self.settle(now);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let group = self.due.first().map(|(due, _)| *due);
        let table = self.dht.as_ref().map(Dht::deadline);
        let lan = self.lan.as_ref().map(Lan::deadline);
        [group, table, lan, self.members.deadline(), Some(self.call_at), self.redate_at, self.store_at]
            .into_iter()
            .chain([
                Some(self.relay.deadline()),
                self.relays.deadline(),
                self.list_at,
                self.budget.deadline(),
                self.departures.values().map(|departure| departure.find_at).min(),
            ])
            .flatten()
            .min()
    }

    /// Announces in all groups that this node is shutting down.
    pub(crate) fn stop(&mut self, now: Time) {
        let ids: Vec<GroupId> = self.groups.keys().copied().collect();
        for id in ids {
            let at = self.at(now);
            if let Some(group) = self.groups.get_mut(&id) {
                group.follower.leave(at, &self.me);
            }
            self.settle_group(now, id);
        }
    }

    /// Dispatches the events of the DHT, the overlays and the relays.
    pub(super) fn settle(&mut self, now: Time) {
        self.settle_dht(now);
        while let Some((member, event)) = self.members.next_event() {
            let Some(id) = self.by_member.get(&member).copied() else { continue };
            let at = self.at(now);
            let Some(group) = self.groups.get_mut(&id) else {
                self.departure_event(now, id, &event);
                continue;
            };
            match event {
                MemberEvent::LinkUp(peer) => group.follower.link_up(at, &self.me, peer),
                MemberEvent::LinkDown(peer, why) => {
                    group.follower.link_down(peer);
                    // Search the DHT soon, unless the neighbour merely moved this node to its passive view
                    // and other neighbours remain. In that case the overlay finds a replacement by itself.
                    // Joining again would displace another node, which would search in turn, and so on
                    // forever.
                    if why != Reason::Demoted.to_string()
                        || self.members.get(member).is_none_or(|member| member.peers().is_empty())
                    {
                        group.find_at = group.find_at.min(now + SEARCH_BACKOFF_FIRST);
                        group.search_backoff = SEARCH_BACKOFF_FIRST;
                    }
                }
                MemberEvent::Message { from, bytes } => group.follower.received(at, &self.me, from, &bytes),
                MemberEvent::Broadcast { bytes, .. } => {
                    group.follower.received_by_all(at, &self.me, &bytes);
                }
                MemberEvent::NotStarted(why) => {
                    log::error!("herd: cannot listen at={} why=\"{why}\"", self.settings.at);
                }
                MemberEvent::Started(_) | MemberEvent::Missed(_) => {}
            }
            self.settle_group(now, id);
        }
        self.settle_relays(now);
        for (nick, person) in self.names.take_new() {
            self.stored.set(format!("nick-of/{nick}"), Some(person.encoded().into()));
            self.list_at.get_or_insert(now + MAIL_DELAY);
        }
    }

    /// Sends a group's pending packets, and persists and shows its new messages.
    pub(super) fn settle_group(&mut self, now: Time, id: GroupId) {
        self.admit(now, id);
        let Some(group) = self.groups.get_mut(&id) else { return };
        while let Some(sent) = group.follower.next_transmission() {
            match (&sent, group.topic) {
                (Transmission::ToAll(bytes), Some(topic)) => self.relays.forward(topic, None, bytes),
                (Transmission::To(peer, bytes), Some(topic)) if is_relayed(*peer) => {
                    self.relays.forward(topic, Some(*peer), bytes);
                    continue;
                }
                _ => {}
            }
            self.members.act(group.member, |member| match sent {
                // Ignore send errors, since anti-entropy repairs losses.
                Transmission::ToAll(bytes) => drop(member.broadcast(now, bytes)),
                Transmission::To(peer, bytes) => drop(member.send(peer, &bytes)),
            });
        }
        if let Some(held) = group.follower.take_held(self.clock.at(now).unix_ms) {
            self.stored.set(held_name(id), (!held.is_empty()).then(|| held.encoded().into()));
        }
        for dropped in group.follower.take_dropped() {
            self.stored.set(message_name(id, dropped), None);
        }
        while let Some(event) = self.groups.get_mut(&id).and_then(|group| group.follower.next_event()) {
            self.group_event(now, id, event);
        }
        let Some(group) = self.groups.get_mut(&id) else { return };
        if !group.follower.has_neighbours() {
            group.alone_since_ms.get_or_insert(self.clock.at(now).unix_ms);
            self.linked.remove(&id);
        } else if group.alone_since_ms.take().is_some() {
            self.linked.insert(id);
            self.status.insert(StatusEvent::Delivery(id));
        }
        if group.follower.take_mail_change() {
            // Every member answers a message with a receipt, so batch for longer in larger groups to limit
            // the traffic.
            let pairs = u32::try_from(group.follower.policy().members().len() / 2).unwrap_or(u32::MAX);
            self.plan_mail(id, now + MAIL_DELAY * pairs.max(1));
        }
        self.plan(id);
    }

    /// Persists a new message, and shows it if it has content.
    fn new_message(&mut self, id: GroupId, message: Arc<Message>, content: Option<Content>) {
        let writer = self.writers.remove(&(id, message.id));
        // Local messages were already persisted before they were sent.
        if writer.is_none() || !self.has_log {
            self.stored.set(message_name(id, message.id), Some(message.encoded().into()));
        }
        let content = content.filter(|_| !self.redated.remove(&(id, message.id)));
        let (Some(content), Some(group)) = (content, self.groups.get_mut(&id)) else { return };
        if group.follower.take_topic(&message, &content) {
            return;
        }
        let author = message.id.stream.author;
        self.names.note(author, &content.nick, message.time_ms);
        group.active_ms = group.active_ms.max(message.time_ms);
        if group.follower.group().is_sealed() {
            self.note_invitations(author, message.time_ms, &content.text);
        }
        if !self.is_ignored(author) {
            self.events.push_back(NodeEvent::Message { group: id, message, content, writer });
        }
    }

    fn group_event(&mut self, now: Time, id: GroupId, event: FollowerEvent) {
        match event {
            FollowerEvent::Message(message, content) => self.new_message(id, message, content),
            FollowerEvent::People(change) => {
                let (Change::Came(person) | Change::Left(person) | Change::Changed(person)) = change;
                let unix_ms = self.at(now).unix_ms;
                if let Some(group) = self.groups.get(&id)
                    && let Some(known) = group.follower.people().get(person)
                {
                    let contact = Contact { box_key: known.box_key, nick: known.nick.clone() };
                    self.note_contact(person, contact, unix_ms, !group.follower.group().is_sealed());
                }
                self.events.push_back(NodeEvent::People { group: id, change });
            }
            FollowerEvent::Keys => {
                let keys = self.groups.get(&id).map(|group| group.follower.keys());
                self.stored.set(keys_name(id), keys);
            }
            FollowerEvent::Charter(changes) => {
                self.store_settings(id);
                self.note_members(id);
                self.status.insert(StatusEvent::Membership(id));
                self.list_at.get_or_insert(now + MAIL_DELAY);
                let changes = changes.into_iter().map(|change| NodeEvent::Charter { group: id, change });
                self.events.extend(changes);
            }
            FollowerEvent::Calls(person, calls) => self.handle_call_tokens(now, id, person, &calls),
            FollowerEvent::Clock(from, unix_ms) => {
                self.sample_dht_time(now);
                // Ignore the clock of a neighbour behind a relay. It gets a new address with each connection,
                // so its clock would count several times in the median.
                if !is_relayed(from) {
                    self.compare_clocks(now, from, unix_ms);
                }
            }
        }
    }

    /// Adds the DHT's corrected time as a clock sample, since it is based on more clocks than a node has
    /// neighbours. If each node used only its neighbours' clocks, different nodes might choose different
    /// times.
    fn sample_dht_time(&mut self, now: Time) {
        if let Some(unix_ms) = self.dht.as_ref().map(|dht| dht.unix_ms(now)) {
            self.compare_clocks(now, SocketAddr::from(([0, 0, 0, 0], 0)), unix_ms);
        }
    }

    fn compare_clocks(&mut self, now: Time, from: SocketAddr, unix_ms: u64) {
        if let Some(ms) = self.clock.compare(now, from, unix_ms) {
            log::warn!("herd: this machine's clock is wrong: corrected by {} s", ms / 1000);
            self.events.push_back(NodeEvent::ClockCorrected { ms });
            self.redate(now, false);
            // Check again later, because the first neighbour may be the one with the wrong clock.
            self.redate_at = Some(now + CLOCKS_PERIOD);
            self.announce(now);
        }
    }

    /// Handles another user's call tokens, which are requests for direct conversations. If one of them is
    /// meant for the local user, follows that conversation.
    fn handle_call_tokens(&mut self, now: Time, id: GroupId, person: PersonId, calls: &[u64]) {
        if self.is_ignored(person) || self.find_direct(person).is_some() {
            return;
        }
        let known = self.groups.get(&id).and_then(|group| group.follower.people().get(person));
        if let Some(known) =
            known.filter(|known| self.call_of(known.box_key).is_some_and(|it| calls.contains(&it)))
        {
            self.answer_call(now, person, Contact { box_key: known.box_key, nick: known.nick.clone() });
        }
    }

    /// Reschedules a group's deadline.
    pub(super) fn plan(&mut self, id: GroupId) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let due_at = group.mail_at.into_iter().fold(group.follower.deadline().min(group.find_at), Time::min);
        if due_at != group.due_at {
            self.due.remove(&(group.due_at, id));
            group.due_at = due_at;
            self.due.insert((due_at, id));
        }
    }
}

/// How long after a clock correction the node waits before trusting it.
const CLOCKS_PERIOD: Duration = Duration::from_secs(15);
/// How often the node checks whether the other user of each direct conversation has joined it yet.
const CALL_PERIOD: Duration = Duration::from_secs(20);
