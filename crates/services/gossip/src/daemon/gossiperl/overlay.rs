//! One overlay (gossiperl's term for a cluster): its local clients and, if it uses gossiperl's protocol, its
//! other daemons.

use std::net::SocketAddr;

use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::channel::{Datagram, Host};
use super::clients::{Happened, LocalClients, Row, is_client, message_of};
use super::daemons::Daemons;
use super::message::{DigestSubscription, Published};
use super::settings::Settings;
use crate::daemon::model::{Event, Member};

/// The protocol that the members of an overlay use with each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    /// ovid's native protocol. The daemon forwards the native cluster's events and membership changes to this
    /// overlay.
    Own,
    /// gossiperl's protocol.
    #[default]
    Gossiperl,
}

#[derive(Debug)]
pub(crate) struct Overlay {
    clients: LocalClients,
    daemons: Option<Daemons>,
}

impl Overlay {
    pub(crate) fn new(now: Time, settings: Settings, protocol: Protocol, mut host: Host) -> Self {
        let daemons = (protocol == Protocol::Gossiperl).then(|| Daemons::new(now, host.rng.fork()));
        Self { clients: LocalClients::new(settings, host), daemons }
    }

    /// Handles a datagram. Returns false if it is not a gossiperl packet, in which case it may belong to the
    /// native protocol.
    pub(crate) fn datagram(&mut self, now: Time, from: SocketAddr, bytes: &[u8]) -> bool {
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        let Some(daemons) = &mut self.daemons else {
            return self.clients.datagram(now, from, bytes);
        };
        let Some(opened) = self.clients.channel.open(now, bytes) else {
            return false;
        };
        if !is_client(from.ip()) {
            daemons.receive(now, from, opened, &mut self.clients);
        } else if let Some(message) = self.clients.receive(now, from, opened) {
            daemons.publish(now, &message, &mut self.clients);
        }
        true
    }

    pub(crate) fn timeout(&mut self, now: Time) {
        self.clients.timeout(now);
        if let Some(daemons) = &mut self.daemons {
            daemons.timeout(now, &mut self.clients);
        }
    }

    /// When to call [`Self::timeout`] next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let daemons = self.daemons.as_ref().and_then(Daemons::deadline);
        self.clients.deadline().into_iter().chain(daemons).min()
    }

    /// Publishes an event to subscribers. With [`Protocol::Own`], the event is one that the native cluster
    /// has delivered. With [`Protocol::Gossiperl`], it originates at this daemon.
    pub(crate) fn publish(&mut self, now: Time, event: &Event) {
        self.publish_message(now, &message_of(event));
    }

    /// Notifies clients of the state of another member. Only for overlays with [`Protocol::Own`].
    pub(crate) fn member_changed(&mut self, now: Time, member: &Member) {
        self.clients.member_changed(now, member);
    }

    /// Notifies clients that a member has been removed from the member list. Only for overlays with
    /// [`Protocol::Own`].
    pub(crate) fn member_forgotten(&mut self, now: Time, name: &str) {
        self.clients.member_forgotten(now, name);
    }

    /// Tells the other daemons that this daemon is leaving.
    pub(crate) fn leave(&mut self, now: Time) {
        if let Some(daemons) = &mut self.daemons {
            daemons.leave(now, &mut self.clients);
        }
    }

    pub(crate) fn next_datagram(&mut self) -> Option<Datagram> {
        self.clients.next_datagram()
    }

    pub(crate) fn next_happened(&mut self) -> Option<Happened> {
        self.clients.next_happened()
    }

    pub(crate) fn configure(&mut self, now: Time, settings: Settings) {
        self.clients.configure(now, settings);
    }

    pub(crate) fn settings(&self) -> &Settings {
        self.clients.settings()
    }

    /// This daemon, its clients and the other members.
    pub(crate) fn members(&self, now: Time) -> Vec<Row> {
        let mut members = self.clients.members(now);
        members.extend(self.daemons.iter().flat_map(Daemons::members));
        members
    }

    pub(crate) fn subscriptions(&self, now: Time) -> Vec<DigestSubscription> {
        let mut subscriptions = self.clients.subscriptions(now);
        subscriptions.extend(self.daemons.iter().flat_map(Daemons::subscriptions));
        subscriptions
    }

    pub(in crate::daemon) fn clients(&mut self) -> &mut LocalClients {
        &mut self.clients
    }

    pub(super) fn publish_message(&mut self, now: Time, message: &Published) {
        if self.clients.publish_message(now, message)
            && let Some(daemons) = &mut self.daemons
        {
            daemons.publish(now, message, &mut self.clients);
        }
    }
}
