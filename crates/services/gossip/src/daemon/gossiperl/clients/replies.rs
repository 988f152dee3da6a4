//! The messages sent to gossiperl clients: acks for their digests (heartbeats), events, published messages
//! and errors.

use std::net::SocketAddr;

use ovid_agent::time::Time;

use super::{Client, ERROR_INTERVAL, Happened, LocalClients, Rejection, TEXT_BYTES_MAX};
use crate::daemon::gossiperl::channel::{MessageHash, parts};
use crate::daemon::gossiperl::cipher::KeyId;
use crate::daemon::gossiperl::liveness::{Change, State};
use crate::daemon::gossiperl::message::{
    DigestAck, DigestError, DigestEvent, DigestForwardedAck, DigestMember, Message, Published,
};

/// The maximum size of a reply, because the Java client truncates longer datagrams.
pub(super) const PACKET_BYTES_MAX: usize = 1_024;
/// The maximum number of clients listed in an ack. The list starts with the client that the ack is for. No
/// client needs the full list.
const LISTED_CLIENTS_MAX: usize = 50;
const ERRORS_MAX: usize = 1_000;

impl LocalClients {
    /// Sends the ack for a digest.
    pub(super) fn acknowledge(&mut self, now: Time, to: SocketAddr, key: KeyId, name: &str, reply_id: &str) {
        let settings = &self.channel.settings;
        let heartbeat = self.channel.unix_seconds(now);
        let own = DigestMember {
            name: settings.member_name.clone(),
            ip: settings.ip.to_string(),
            port: settings.local_port().into(),
            heartbeat,
        };
        let reachable = |(name, client): (&String, &Client)| {
            client.liveness.is_reachable().then(|| DigestMember {
                name: name.clone(),
                ip: client.address.ip().to_string(),
                port: client.address.port().into(),
                heartbeat: self.channel.unix_seconds(client.liveness.heard),
            })
        };
        let first = self.clients.range(name.to_owned()..);
        let clients = first.chain(self.clients.range(..name.to_owned())).filter_map(reachable);
        let members = [own].into_iter().chain(clients.take(LISTED_CLIENTS_MAX)).collect();
        let name = settings.member_name.clone();
        for membership in parts(members, PACKET_BYTES_MAX, 48 + name.len() + reply_id.len()) {
            let ack = DigestAck { name: name.clone(), heartbeat, reply_id: reply_id.to_owned(), membership };
            self.channel.send_to_client(now, to, key, &ack.into());
        }
    }

    /// Sends an error, subject to a rate limit.
    pub(super) fn reject(&mut self, now: Time, to: SocketAddr, key: KeyId, rejection: &Rejection<'_>) {
        let Rejection { entity, name, reply_id, code, why } = *rejection;
        let has_one = self.errors.get(&to).is_some_and(|at| now.since(*at) < ERROR_INTERVAL);
        if has_one || self.errors.len() >= ERRORS_MAX {
            return;
        }
        self.errors.insert(to, now);
        self.checks.start(now);
        if self.channel.should_warn() {
            log::warn!("gossiperl: rejected a {entity} from the client {name:.60?} at {to}: {why}");
        }
        let error = DigestError {
            name: self.channel.settings.member_name.clone(),
            heartbeat: self.channel.unix_seconds(now),
            error_code: code,
            error_entity: entity.to_owned(),
            // Omit oversized fields so that the error still fits in a datagram.
            error_entity_name: Some(name)
                .filter(|name| name.len() <= TEXT_BYTES_MAX)
                .unwrap_or_default()
                .to_owned(),
            error_message: why.to_owned(),
            reply_id: Some(reply_id).filter(|id| id.len() <= TEXT_BYTES_MAX).unwrap_or_default().to_owned(),
        };
        self.channel.send_to_client(now, to, key, &error.into());
    }

    /// Handles a message that a client publishes. Returns the message unless it is a duplicate.
    pub(super) fn published(
        &mut self,
        now: Time,
        from: SocketAddr,
        key: KeyId,
        message: Published,
        hash: MessageHash,
    ) -> Option<Published> {
        if message.kind.len() > TEXT_BYTES_MAX || message.id.len() > TEXT_BYTES_MAX {
            let why = "message types and ids are limited to 255 bytes";
            let rejection =
                Rejection { entity: "digestEnvelope", name: "", reply_id: &message.id, code: 400, why };
            self.reject(now, from, key, &rejection);
            return None;
        }
        // Do not reveal the overlay's secret in the ack, because the publisher may be any local program.
        let (name, reply_id) = (self.channel.settings.member_name.clone(), message.id.clone());
        let ack = DigestForwardedAck { name, reply_id, secret: String::new() };
        self.channel.send_to_client(now, from, key, &ack.into());
        if self.channel.is_duplicate(hash) {
            return None;
        }
        self.deliver(now, &message, Some(from));
        let publisher = self.clients.iter().find(|(_, client)| client.address == from);
        let by = publisher.map_or_else(|| from.to_string(), |(name, _)| name.clone());
        self.push_happened(Happened::Published { by, message: message.clone() });
        Some(message)
    }

    /// Sends a published message to all subscribers of its type except the publisher.
    pub(in crate::daemon::gossiperl) fn deliver(
        &mut self,
        now: Time,
        message: &Published,
        publisher: Option<SocketAddr>,
    ) {
        for (name, client) in &mut self.clients {
            if !client.subscriptions.contains(&message.kind) || Some(client.address) == publisher {
                continue;
            }
            // If the client is unreachable, only queue the message. It is sent when the client returns.
            let sent = client.liveness.is_reachable().then_some(now);
            let lost = client.deliveries.push(message.clone(), sent);
            if lost > 0 && self.channel.should_warn() {
                log::warn!("gossiperl: the client {name} does not acknowledge its messages lost={lost}");
            }
            if sent.is_some() {
                let message = Message::Published(message.clone());
                self.channel.send_to_client(now, client.address, client.key, &message);
            }
        }
    }

    /// Retransmits unacknowledged messages.
    pub(super) fn redeliver(&mut self, now: Time) {
        for client in self.clients.values_mut().filter(|client| client.liveness.is_reachable()) {
            for message in client.deliveries.due(now, &self.channel.settings) {
                let message = Message::Published(message);
                self.channel.send_to_client(now, client.address, client.key, &message);
            }
        }
    }

    /// Sends a membership event to the clients that subscribe to its type.
    pub(super) fn notify(&mut self, now: Time, member: &str, change: Change) {
        let event = DigestEvent {
            event_type: change.name().to_owned(),
            event_object: member.to_owned(),
            heartbeat: self.channel.unix_seconds(now),
        };
        let event = Message::from(event);
        for client in self.clients.values() {
            if client.subscriptions.contains(change.name()) && client.liveness.state != State::Unreachable {
                self.channel.send_to_client(now, client.address, client.key, &event);
            }
        }
    }
}
