//! The subscriptions of gossiperl clients to message types.

use std::net::SocketAddr;

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::replies::PACKET_BYTES_MAX;
use super::{LocalClients, Rejection, TEXT_BYTES_MAX};
use crate::daemon::gossiperl::channel::parts;
use crate::daemon::gossiperl::cipher::KeyId;
use crate::daemon::gossiperl::message::{
    DigestSubscribe, DigestSubscribeAck, DigestSubscription, DigestUnsubscribe, DigestUnsubscribeAck,
};

/// The maximum number of message types per client.
const SUBSCRIPTIONS_MAX: usize = 1_000;

/// The persisted state of a client that has subscriptions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::daemon) struct Subscriber {
    pub(in crate::daemon) name: String,
    secret: String,
    address: SocketAddr,
    subscriptions: SortedSet<String>,
}

impl LocalClients {
    /// The clients that have subscriptions.
    pub(in crate::daemon) fn subscribers(&self) -> impl Iterator<Item = Subscriber> {
        let subscribed = self.clients.iter().filter(|(_, client)| !client.subscriptions.is_empty());
        subscribed.map(|(name, client)| Subscriber {
            name: name.clone(),
            secret: client.secret.clone(),
            address: client.address,
            subscriptions: client.subscriptions.clone(),
        })
    }

    /// Whether [`Self::subscribers`] may have changed since the last call.
    pub(in crate::daemon) fn take_unsaved_subscribers(&mut self) -> bool {
        std::mem::take(&mut self.has_unsaved_subscribers)
    }

    /// Restores a client after the daemon restarts. If the client has exited in the meantime, it times out as
    /// usual.
    pub(in crate::daemon) fn restore(&mut self, now: Time, subscriber: Subscriber) {
        let Subscriber { name, secret, address, subscriptions } = subscriber;
        if self.register(now, address, self.channel.keys.newest(), &name, &secret).is_ok()
            && let Some(client) = self.clients.get_mut(&name)
        {
            (client.subscriptions, client.is_restored) = (subscriptions, true);
        }
    }

    /// Adds subscriptions. A client may subscribe before it sends its first digest (heartbeat).
    pub(super) fn subscribe(&mut self, now: Time, from: SocketAddr, key: KeyId, digest: DigestSubscribe) {
        let DigestSubscribe { name, id, event_types, secret, .. } = digest;
        let address = self.clients.get(&name).map_or(from, |client| client.address);
        let entity = "digestSubscribe";
        if let Err(rejection) = self.register(now, address, key, &name, &secret) {
            return self.reject(now, from, key, &Rejection { entity, reply_id: &id, ..rejection });
        }
        let Some(client) = self.clients.get_mut(&name) else {
            return;
        };
        let is_valid = event_types.iter().all(|kind| !kind.is_empty() && kind.len() <= TEXT_BYTES_MAX);
        let added = event_types.iter().filter(|kind| !client.subscriptions.contains(*kind)).count();
        if !is_valid || client.subscriptions.len() + added > SUBSCRIPTIONS_MAX {
            let why = "a client is limited to 1000 subscriptions, and each type name to 255 bytes";
            return self.reject(
                now,
                from,
                key,
                &Rejection { entity, name: &name, reply_id: &id, code: 400, why },
            );
        }
        client.subscriptions.extend(event_types.iter().cloned());
        self.has_unsaved_subscribers |= added > 0;
        let heartbeat = self.channel.unix_seconds(now);
        for event_types in parts(event_types, PACKET_BYTES_MAX, 32 + id.len()) {
            let ack = DigestSubscribeAck { heartbeat, reply_id: id.clone(), event_types };
            self.channel.send_to_client(now, address, key, &ack.into());
        }
    }

    /// Removes subscriptions. This also succeeds for an unknown client, because such a client has no
    /// subscriptions to remove.
    pub(super) fn unsubscribe(&mut self, now: Time, from: SocketAddr, key: KeyId, digest: DigestUnsubscribe) {
        let DigestUnsubscribe { name, id, event_types, secret, .. } = digest;
        let mut address = from;
        if let Some(client) = self.clients.get_mut(&name) {
            if client.secret != secret {
                let (entity, why) = ("digestUnsubscribe", "the secret is wrong");
                let rejection = Rejection { entity, name: &name, reply_id: &id, code: 401, why };
                return self.reject(now, from, key, &rejection);
            }
            address = client.address;
            for kind in &event_types {
                self.has_unsaved_subscribers |= client.subscriptions.remove(kind);
                client.deliveries.cancel(kind);
            }
        }
        let heartbeat = self.channel.unix_seconds(now);
        for event_types in parts(event_types, PACKET_BYTES_MAX, 32 + id.len()) {
            let ack = DigestUnsubscribeAck { heartbeat, reply_id: id.clone(), event_types };
            self.channel.send_to_client(now, address, key, &ack.into());
        }
    }

    /// Every type that at least one client subscribes to.
    pub(in crate::daemon::gossiperl) fn subscribed(&self) -> SortedSet<&str> {
        self.clients.values().flat_map(|client| &client.subscriptions).map(String::as_str).collect()
    }

    /// Lists the subscriptions of all local clients.
    pub(crate) fn subscriptions(&self, now: Time) -> Vec<DigestSubscription> {
        let heartbeat = self.channel.unix_seconds(now);
        let of_client = |(name, kinds): (&String, &SortedSet<String>)| -> Vec<_> {
            let subscription = |kind: &String| DigestSubscription {
                event_type: kind.clone(),
                member_name: name.clone(),
                origin: self.channel.settings.member_name.clone(),
                heartbeat,
            };
            kinds.iter().map(subscription).collect()
        };
        self.clients.iter().flat_map(|(name, client)| of_client((name, &client.subscriptions))).collect()
    }
}
