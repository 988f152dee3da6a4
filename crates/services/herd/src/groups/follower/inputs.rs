//! Handles a follower's inputs: links, packets and timeouts.

use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::time::Time;

use super::{EXPIRE_PERIOD, Follower, FollowerEvent, Me, PERIOD_ALONE, Transmission};
use crate::groups::clock::Moment;
use crate::groups::group::Access;
use crate::groups::history::Refused;
use crate::groups::message::{Message, MessageId};
use crate::groups::packet::Packet;
use crate::groups::policy::{self, Setting};
use crate::groups::presence::{Change, Presence};

/// The maximum number of settings per packet.
const SETTINGS_MAX: usize = 500;

impl Follower {
    pub(crate) fn link_up(&mut self, at: Moment, me: &Me, neighbour: SocketAddr) {
        if self.repair.link_up(neighbour) {
            // This is the first neighbour, so earlier announcements reached no one.
            self.announce(at, me);
        }
        self.expire_at = self.expire_at.min(at.now + EXPIRE_PERIOD);
        self.encryption.reset_backoff(at.now);
        self.compare(at);
        self.broadcast_receipt();
        self.broadcast_join_request(me);
    }

    pub(crate) fn link_down(&mut self, neighbour: SocketAddr) {
        self.repair.link_down(neighbour);
    }

    /// Handles a broadcast. A broadcast never gets a reply, because its source can be forged.
    pub(crate) fn received_by_all(&mut self, at: Moment, me: &Me, bytes: &Bytes) {
        match self.read_packet(at, me, bytes) {
            Some(Packet::Message(message)) => {
                self.take(at, message, false);
            }
            Some(Packet::Presence(presence)) => self.handle_presence(at, presence),
            Some(Packet::Settings { settings, wants_yours: false }) => self.take_settings(at, settings),
            Some(_) => self.counts.misunderstood += 1,
            None => {}
        }
        self.settle(at, me);
    }

    /// Handles a packet that was sent directly. Only neighbours may send such packets.
    pub(crate) fn received(&mut self, at: Moment, me: &Me, from: SocketAddr, bytes: &Bytes) {
        match self.read_packet(at, me, bytes) {
            Some(_) if !self.repair.is_neighbour(from) => self.counts.misunderstood += 1,
            Some(Packet::People(people)) => {
                for presence in people {
                    self.handle_presence(at, presence);
                }
            }
            Some(Packet::Settings { settings, wants_yours }) => {
                self.take_settings(at, settings);
                if wants_yours {
                    self.send_settings(from, false);
                }
            }
            Some(Packet::KeyRequest(request)) => {
                for keys in self.encryption.answer(&self.policy, &request) {
                    self.send(from, &Packet::Keys(keys));
                }
            }
            Some(Packet::Keys(keys)) => self.take_keys(at.now, me, &keys),
            Some(packet) => self.repair_packet(at, me, from, packet),
            None => {}
        }
        self.settle(at, me);
    }

    pub(crate) fn timeout(&mut self, at: Moment, me: &Me) {
        if self.announce_at <= at.now {
            self.announce(at, me);
        }
        if self.expire_at <= at.now {
            let is_alone = !self.repair.has_neighbours() && self.people.online().count() <= 1;
            self.expire_at = at.now + if is_alone { PERIOD_ALONE } else { EXPIRE_PERIOD };
            let left = self.people.expire(at.unix_ms);
            self.events.extend(left.into_iter().map(FollowerEvent::People));
            self.history.trim(at.unix_ms);
            self.encryption.clean(at.now, &self.policy, &self.history);
        }
        self.history.timeout(at.now, at.unix_ms);
        self.request_keys(at, me);
        self.compare(at);
        self.settle(at, me);
    }

    /// The time at which [`Follower::timeout`] must be called next.
    pub(crate) fn deadline(&self) -> Time {
        let due = self.announce_at.min(self.expire_at);
        [self.history.deadline(), self.repair.deadline(), self.encryption.deadline()]
            .into_iter()
            .flatten()
            .fold(due, Time::min)
    }

    pub(crate) fn next_transmission(&mut self) -> Option<Transmission> {
        self.sends.pop_front()
    }

    pub(crate) fn next_event(&mut self) -> Option<FollowerEvent> {
        self.events.pop_front()
    }

    /// The messages that were evicted from the history and must be deleted from disk.
    pub(crate) fn take_dropped(&mut self) -> Vec<MessageId> {
        self.history.take_dropped()
    }
}

impl Follower {
    /// Decrypts and decodes a packet. Receipts, grants and vouches mean the same however they arrive, so this
    /// function handles them itself. Returns `None` for those, and for a malformed packet.
    pub(super) fn read_packet(&mut self, at: Moment, me: &Me, bytes: &Bytes) -> Option<Packet> {
        let bytes = self.encryption.open_packet(bytes).unwrap_or_default();
        let packet = Reader::copying(&bytes).read_all().ok();
        self.mail.sender = match &packet {
            Some(Packet::Message(message)) => Some(message.id.stream.author),
            Some(Packet::Presence(presence)) => Some(presence.from.author),
            Some(Packet::Settings { settings, .. }) => settings.first().map(|setting| setting.author),
            Some(Packet::Receipt(receipt)) => Some(receipt.author),
            _ => None,
        };
        match packet {
            Some(Packet::Receipt(receipt)) => self.take_receipt(me.identity.id(), &receipt),
            Some(Packet::Grant(settings, key)) => {
                self.take_settings(at, settings);
                self.take_grant(at.now, me, &key);
            }
            Some(Packet::Vouch(vouch)) => self.take_vouch(at, vouch),
            Some(packet) => return Some(packet),
            None => self.counts.misunderstood += 1,
        }
        None
    }

    /// Broadcasts the user's request to join. Anti-entropy does not spread the request until the user has
    /// been admitted.
    pub(super) fn broadcast_join_request(&mut self, me: &Me) {
        if let Some(setting) = self.policy.application(me.identity.id()).cloned() {
            self.send_to_all(&Packet::Settings { settings: vec![setting], wants_yours: false });
        }
    }

    /// Offers a message to the history, and returns whether it was new.
    pub(super) fn take(&mut self, at: Moment, message: Message, is_repair: bool) -> bool {
        let author = message.id.stream.author;
        // A broadcast message is accepted only if its author may write now. A message from anti-entropy is
        // accepted if its author was allowed to write at the message's timestamp.
        let is_allowed = if is_repair {
            self.is_credible(at, &message)
        } else {
            self.policy.may_write(author, at.unix_ms)
        };
        if !is_allowed {
            self.counts.forbidden += 1;
            return false;
        }
        match self.history.accept(at.now, at.unix_ms, message) {
            Ok(()) => {
                self.repair.reset_backoff(at.now);
                return true;
            }
            Err(Refused::Forged) => self.counts.forged += 1,
            Err(Refused::Ahead) => self.counts.from_future += 1,
            Err(Refused::Known | Refused::Old) => {}
        }
        false
    }

    pub(super) fn take_settings(&mut self, at: Moment, settings: Vec<Setting>) {
        let changes = self.policy.merge(settings, at.unix_ms);
        self.mail.has_changed = true;
        for change in &changes.list {
            // Drop a removed user's messages in a moderated public group, where moderators want them gone.
            // Keep them in a private group, where the remaining conversation would make no sense without
            // them.
            if let policy::Change::Removed { person, yes: true } = change
                && *self.group.access() == Access::Founded
            {
                self.history.drop_author(*person);
            }
        }
        if changes.is_news {
            self.events.push_back(FollowerEvent::Charter(changes.list));
        }
    }

    pub(super) fn send_settings(&mut self, to: SocketAddr, wants_yours: bool) {
        let settings: Vec<Setting> = self.policy.all_settings().cloned().collect();
        for part in settings.chunks(SETTINGS_MAX) {
            self.send(to, &Packet::Settings { settings: part.to_vec(), wants_yours: false });
        }
        if wants_yours {
            self.send(to, &Packet::Settings { settings: Vec::new(), wants_yours: true });
        }
    }

    fn handle_presence(&mut self, at: Moment, presence: Presence) {
        if !self.people.is_new(at.unix_ms, &presence) {
            return;
        }
        if !presence.is_genuine(self.id) {
            self.counts.forged += 1;
            return;
        }
        let (person, calls) = (presence.from.author, presence.calls.clone());
        let change = self.people.accept(at.unix_ms, presence);
        // This user has just come online, and may have missed this node's receipt for their messages.
        if matches!(change, Some(Change::Came(_))) && self.history.written_by(person).next().is_some() {
            self.broadcast_receipt();
        }
        self.events.extend(change.map(FollowerEvent::People));
        if !calls.is_empty() {
            self.events.push_back(FollowerEvent::Calls(person, calls));
        }
    }

    pub(super) fn send_to_all(&mut self, packet: &Packet) {
        let bytes = self.encryption.seal_packet(packet.encoded());
        self.sends.push_back(Transmission::ToAll(bytes));
    }

    pub(super) fn send(&mut self, to: SocketAddr, packet: &Packet) {
        let bytes = self.encryption.seal_packet(packet.encoded());
        self.sends.push_back(Transmission::To(to, bytes));
    }
}
