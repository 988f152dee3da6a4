//! Presence across the cluster: which users are connected to which server.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Outbox, Peer};

use super::super::UserId;
use super::super::message::MessengerMessage;

/// The presence announced by other servers, and this server's unsent changes.
#[derive(Debug, Default)]
pub(super) struct OtherServers {
    servers: SortedMap<Peer, Server>,
    links: SortedSet<Peer>,
    /// Local users who came online or went offline since the last update was sent.
    changed: SortedMap<UserId, bool>,
    due: Option<Time>,
}

#[derive(Debug)]
struct Server {
    clients: String,
    sessions: u64,
    online: BTreeSet<UserId>,
}

/// Users whose presence on other servers may have changed.
pub(super) type Affected = BTreeSet<UserId>;

impl OtherServers {
    /// Sends this server's announcement (its client address, session count and online users) on a new link.
    pub(super) fn link_up(&mut self, peer: Peer, here: MessengerMessage, out: &mut Outbox<MessengerMessage>) {
        self.links.insert(peer);
        out.send(peer, here);
    }

    /// Resends the full announcement to all servers, either because it has changed or to make them respond
    /// with their own.
    pub(super) fn announce(&self, here: &MessengerMessage, out: &mut Outbox<MessengerMessage>) {
        for peer in &self.links {
            out.send(*peer, here.clone());
        }
    }

    /// Forgets a disconnected server, whose users then count as offline.
    pub(super) fn link_down(&mut self, peer: Peer) -> Affected {
        self.links.remove(&peer);
        self.servers.remove(&peer).map_or_default(|server| server.online)
    }

    pub(super) fn on_message(&mut self, peer: Peer, message: MessengerMessage) -> Affected {
        match message {
            MessengerMessage::Here { clients, sessions, online, .. } => {
                let online: BTreeSet<UserId> = online.into_iter().map(UserId).collect();
                let mut affected = online.clone();
                let before = self.servers.insert(peer, Server { clients, sessions, online });
                affected.extend(before.map_or_default(|server| server.online));
                affected
            }
            MessengerMessage::Changed { sessions, came, went } => {
                let Some(server) = self.servers.get_mut(&peer) else { return Affected::new() };
                server.sessions = sessions;
                server.online.extend(came.iter().copied().map(UserId));
                for user in &went {
                    server.online.remove(&UserId(*user));
                }
                came.into_iter().chain(went).map(UserId).collect()
            }
            MessengerMessage::Clusters { .. }
            | MessengerMessage::CanImport { .. }
            | MessengerMessage::Shard(_) => Affected::new(),
        }
    }

    /// Whether a user is connected to another server.
    pub(super) fn is_online(&self, user: UserId) -> bool {
        self.servers.values().any(|server| server.online.contains(&user))
    }

    /// The client address and session count of each other live server.
    pub(super) fn servers(&self) -> impl Iterator<Item = (&str, u64)> {
        let has_clients = |server: &&Server| !server.clients.is_empty();
        self.servers.values().filter(has_clients).map(|server| (server.clients.as_str(), server.sessions))
    }

    /// Records that a user's first session on this server began or their last one ended.
    pub(super) fn presence_changed(&mut self, now: Time, user: UserId, online: bool) {
        self.changed.insert(user, online);
        self.session_count_changed(now);
    }

    /// Schedules an update because this server's session count has changed.
    pub(super) fn session_count_changed(&mut self, now: Time) {
        self.due.get_or_insert(now + BATCH_DELAY);
    }

    /// Sends the batched changes to the other servers, if they are due.
    pub(super) fn send_changes(&mut self, now: Time, sessions: u64, out: &mut Outbox<MessengerMessage>) {
        if self.due.is_none_or(|due| now < due) {
            return;
        }
        self.due = None;
        let (mut came, mut went) = (Vec::new(), Vec::new());
        for (user, online) in std::mem::take(&mut self.changed) {
            if online { &mut came } else { &mut went }.push(user.0);
        }
        for peer in &self.links {
            out.send(*peer, MessengerMessage::Changed { sessions, came: came.clone(), went: went.clone() });
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.due
    }
}

/// How long changes are batched before they are sent.
const BATCH_DELAY: Duration = Duration::from_millis(50);
