//! Peer discovery: multicast finds nodes on the local network, and the DHT finds the nodes that follow a
//! group (its followers).
//!
//! Each follower publishes its address under the group's key. A node searches the DHT as soon as it follows a
//! group, and then periodically, because its part of the group's broadcast overlay may have been cut off from
//! the rest.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::grid::BoxAddress;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_agent::{Carries, NetworkRequest};

use super::{CommandError, DHT_PORT, Group, LAN, Node, NodeEvent, dht_key, dht_settings};
use crate::dht::id::Id;
use crate::dht::{Dht, DhtEvent, DhtInput, Found, Search};
use crate::groups::lan::{GROUP, Lan};
use crate::groups::message::GroupId;
use crate::groups::stored::read;

/// The initial backoff between searches for a group's followers. It grows to `SEARCH_BACKOFF_ALONE` while the
/// node has no neighbour in the group, and to `SEARCH_BACKOFF_LINKED` once it has one.
pub(super) const SEARCH_BACKOFF_FIRST: Duration = Duration::from_secs(1);
pub(super) const SEARCH_BACKOFF_ALONE: Duration = Duration::from_secs(30);
const SEARCH_BACKOFF_LINKED: Duration = Duration::from_secs(300);
/// The rate limit on searches, across all groups.
const SEARCHES_PER_SECOND: u32 = 4;
/// How long the address of a crashed node stays in the DHT.
const LIFETIME: Duration = Duration::from_mins(15);
/// The maximum number of followers that a node contacts from one search result.
const ASKED_MAX: usize = 3;
/// How many DHT contacts are remembered across restarts. Each bootstrap attempt picks a few addresses from
/// these contacts and the `--join` nodes, so with more contacts the `--join` nodes would be tried less often.
const PEERS_MAX: usize = 8;
/// How long the node tries only its bootstrap nodes before it also tries the remembered contacts.
const PEERS_DELAY: Duration = Duration::from_secs(2);
/// The node counts as connected for this long after it receives a DHT datagram. An idle node sends one every
/// 15 s.
const DHT_SILENCE_MAX: Duration = Duration::from_secs(45);

impl Node {
    /// Opens the DHT and multicast ports, and connects to the relays.
    pub(super) fn start_discovery(&mut self, now: Time, former: &BTreeMap<String, Bytes>) {
        let key = dht_key(former.get("table-key"), self.secrets.fresh(), self.settings.puzzle_bits);
        self.start_relaying(now, former, key.seed());
        self.peers = read(former.get("peers")).unwrap_or_default();
        self.peers_from = now + PEERS_DELAY;
        self.stored.set("table-key".to_owned(), Some(Bytes::copy_from_slice(&key.seed())));
        let settings = dht_settings(&self.settings, self.clock.calendar());
        self.dht = Some(Dht::new(settings, key, self.rng.fork(), now));
        self.requests.push_back(NetworkRequest::Listen {
            port: DHT_PORT,
            at: self.settings.at,
            carries: Carries::Datagrams,
        });
        if self.settings.lan {
            let at = SocketAddr::from(([0, 0, 0, 0], GROUP.port()));
            let carries =
                Carries::Multicast { group: (*GROUP.ip()).into(), interface: self.lan_interface, ttl: 1 };
            self.requests.push_back(NetworkRequest::Listen { port: LAN, at, carries });
            self.lan = Some(Lan::new(self.address(), self.rng.fork(), now));
        }
    }

    /// Publishes this node as a follower of a group, and the name of a public group.
    pub(super) fn publish_group(&mut self, now: Time, id: GroupId) {
        self.publish_address(now, id);
        let (Some(dht), Some(group)) = (&mut self.dht, self.groups.get(&id)) else { return };
        let group = group.follower.group();
        if !group.is_sealed() {
            let _ = dht.list_group(now, group.name());
        }
    }

    pub(super) fn publish_address(&mut self, now: Time, id: GroupId) {
        let address = self.address().encoded();
        let Some(dht) = &mut self.dht else { return };
        // This cannot fail, because the DHT's limit on published values exceeds the node's limit on groups.
        let _ = dht.publish(now, key_of(id), 0, address.into(), LIFETIME);
    }

    pub(super) fn withdraw_group(&mut self, now: Time, id: GroupId, group: &Group) {
        self.withdraw_address(now, id);
        if let Some(dht) = &mut self.dht {
            dht.unlist_group(now, group.follower.group().name());
        }
    }

    pub(super) fn withdraw_address(&mut self, now: Time, id: GroupId) {
        let Some(dht) = &mut self.dht else { return };
        dht.withdraw(now, key_of(id), 0);
        let own: Vec<Search> =
            self.searches.iter().filter(|(_, of)| **of == id).map(|(search, _)| *search).collect();
        for search in own {
            self.searches.remove(&search);
            dht.stop(now, search);
        }
    }

    /// Starts reading the group directory. The names arrive as [`NodeEvent::Listed`].
    pub(crate) fn list_groups(&mut self, now: Time) -> Result<Search, CommandError> {
        let list = self.dht.as_mut().and_then(|dht| dht.groups(now).ok()).ok_or(CommandError::Busy)?;
        self.lists.insert(list, SortedSet::new());
        self.settle_dht(now);
        Ok(list)
    }

    /// Starts a search for other followers of a group.
    pub(super) fn find_followers(&mut self, now: Time, id: GroupId) {
        let groups = u32::try_from(self.groups.len()).unwrap_or(u32::MAX);
        let Some(group) = self.groups.get_mut(&id) else { return };
        let is_linked = self.members.get(group.member).is_some_and(|member| !member.peers().is_empty());
        let backoff_max = if is_linked { SEARCH_BACKOFF_LINKED } else { SEARCH_BACKOFF_ALONE };
        group.search_backoff = (group.search_backoff * 2)
            .min(backoff_max.max(Duration::from_secs(1) * groups / SEARCHES_PER_SECOND));
        group.find_at = now + self.rng.duration(group.search_backoff * 3 / 4, group.search_backoff * 5 / 4);
        self.search_followers(now, id);
    }

    pub(super) fn search_followers(&mut self, now: Time, id: GroupId) {
        if let Some(search) = self.dht.as_mut().and_then(|dht| dht.find(now, key_of(id)).ok()) {
            self.searches.insert(search, id);
        }
    }

    pub(super) fn dht_datagram(&mut self, now: Time, from: SocketAddr, bytes: &[u8]) {
        if let Some(dht) = &mut self.dht {
            dht.handle(now, DhtInput::Datagram { from, bytes });
            // A datagram does not prove that messages can be delivered, since NATs may pass UDP but block
            // TCP. A node that has relays therefore counts only its connections.
            if self.relays.addresses().next().is_none() {
                self.dht_heard_at = dht.has_joined().then_some(now);
            }
        }
        self.check_clock(now, false);
    }

    /// Runs the DHT's timers. While the node is part of the DHT, persists some of its contacts. Otherwise,
    /// uses the persisted contacts to bootstrap.
    pub(super) fn dht_timeout(&mut self, now: Time) {
        let Some(dht) = self.dht.as_mut().filter(|dht| dht.deadline() <= now) else { return };
        dht.handle(now, DhtInput::Timeout);
        self.dht_heard_at.take_if(|heard_at| *heard_at + DHT_SILENCE_MAX <= now);
        if !dht.has_joined() {
            for peer in self.peers.iter().filter(|_| self.peers_from <= now) {
                dht.add_contact(now, *peer);
            }
            return;
        }
        let (live, new): (Vec<_>, Vec<_>) = dht.addresses().partition(|address| self.peers.contains(address));
        if live.len() < PEERS_MAX && !new.is_empty() {
            let gone = self.peers.iter().copied().filter(|peer| !live.contains(peer));
            self.peers = live.iter().copied().chain(new).chain(gone).take(PEERS_MAX).collect();
            self.stored.set("peers".to_owned(), Some(self.peers.encoded().into()));
        }
    }

    pub(super) fn lan_datagram(&mut self, now: Time, from: SocketAddr, bytes: &[u8]) {
        let found = self.lan.as_mut().and_then(|lan| lan.received(now, from, bytes));
        if let (Some(found), Some(dht)) = (found, &mut self.dht) {
            dht.add_contact(now, found);
        }
    }

    /// Handles the DHT's events and sends its datagrams.
    pub(super) fn settle_dht(&mut self, now: Time) {
        while let Some(event) = self.dht.as_mut().and_then(Dht::next_event) {
            match event {
                DhtEvent::Joined => self.dht_joined(now),
                DhtEvent::Found { search, values } => self.followers_found(now, search, &values),
                DhtEvent::Groups { search, names } => {
                    if let Some(list) = self.lists.get_mut(&search) {
                        list.extend(names);
                    }
                }
                DhtEvent::Done { search } => {
                    self.searches.remove(&search);
                    if let Some(list) = self.lists.remove(&search) {
                        let own: SortedSet<String> = self.groups.keys().map(|id| self.label(*id)).collect();
                        let names = list.difference(&own).cloned().collect();
                        self.events.push_back(NodeEvent::Listed { list: search, names });
                    }
                }
                DhtEvent::Alone | DhtEvent::SeenAt { .. } | DhtEvent::Published { .. } => {}
            }
        }
        while let Some(sent) = self.dht.as_mut().and_then(Dht::next_transmission) {
            self.requests.push_back(NetworkRequest::Datagram {
                port: DHT_PORT,
                to: sent.to,
                bytes: sent.bytes,
            });
        }
    }

    /// Schedules a search for each group's followers, now that the node has joined the DHT.
    fn dht_joined(&mut self, now: Time) {
        let ids: Vec<GroupId> = self.groups.keys().copied().collect();
        for (place, id) in (0_u32..).zip(ids) {
            if let Some(group) = self.groups.get_mut(&id) {
                group.search_backoff = SEARCH_BACKOFF_FIRST;
                group.find_at = now + Duration::from_secs(1) * place / SEARCHES_PER_SECOND;
            }
            self.plan(id);
        }
        self.departures.values_mut().for_each(|departure| departure.find_at = now);
    }

    fn followers_found(&mut self, now: Time, search: Search, values: &[Found]) {
        let Some(id) = self.searches.get(&search).copied() else { return };
        let addresses = values.iter().filter_map(|found| Reader::copying(&found.value).read_all().ok());
        self.join_followers(now, id, addresses.collect());
    }

    /// Joins a group's overlay through some of the nodes in `others`.
    pub(crate) fn join_followers(&mut self, now: Time, id: GroupId, mut others: Vec<SocketAddr>) {
        let member = self.groups.get(&id).map(|group| group.member);
        let Some(member) = member.or_else(|| Some(self.departures.get(&id)?.member)) else { return };
        let own = self.address();
        others.retain(|address| *address != own);
        self.rng.shuffle(&mut others);
        self.members.act(member, |member| {
            // If the node already has a neighbour, one contact is enough to reconnect a separated part of the
            // overlay.
            let asked = if member.peers().is_empty() { ASKED_MAX } else { 1 };
            let new = others.into_iter().filter(|other| !member.peers().contains(other));
            for other in new.take(asked).collect::<Vec<_>>() {
                member.join(now, BoxAddress::new(other));
            }
        });
    }
}

/// The DHT key for the followers of a group.
fn key_of(group: GroupId) -> Id {
    Id::of("herd followers", &group.0)
}
