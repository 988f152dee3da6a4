//! Everything that the daemon runs for one cluster that uses ovid's own membership protocol. (Flags and
//! settings call a cluster an overlay.)
//!
//! The components do not know each other. This module routes outputs between them: from membership to the
//! directory, the web page and the event handlers, and from the local health checks to membership.

mod aliases;
mod check_items;
mod commands;
mod keys;
mod lists;
mod network;
mod queries;
mod reports;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use log::{error, info};
use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Conn, Done, Exchange, NetworkRequest, Outbox, PortId};
use serde_json::{Value, json};

pub(super) use self::keys::{KeyGeneration, key_of};
pub(super) use self::reports::StoredReport;
use super::checks::{CheckOutput, Checks};
use super::cluster::keys::Key;
use super::cluster::{Cluster, ClusterEvent, ClusterSettings, MemberId, Record, Transmission};
use super::consul::Consul;
use super::coordinate::Coordinate;
use super::directory::Directory;
use super::events::{self, Events};
use super::gossiperl;
use super::handlers::{HandlerOutput, Handlers, MemberChange};
use super::known_members::{MEMBERS_MAX, Sightings};
use super::model::{ClientNotification, Command, Member, MemberState, Problem, Service};
use super::page::Page;
use super::problems;
use super::quorum::Advert;
use super::quorum::packet::Local;
use super::settings::{OverlaySettings, Settings};
use super::streams::Streams;

pub(super) struct Overlay {
    settings: OverlaySettings,
    /// The port ids and the tokens for background work that are reserved for this cluster.
    ports: Ports,
    pub(super) cluster: Cluster,
    pub(super) directory: Directory,
    pub(super) consul: Consul,
    pub(super) page: Page,
    pub(super) events: Events,
    checks: Checks,
    /// The ids of the alias checks, and the directory's index at their last update.
    aliases: SortedSet<String>,
    aliases_updated_at: Option<u64>,
    pub(super) handlers: Handlers,
    streams: Streams,
    tags: BTreeMap<String, String>,
    /// The network coordinate that this member last published.
    published_coordinate: Coordinate,
    coordinate_published_at: Option<Time>,
    /// This member's open queries, each with the HTTP exchange to which its responses are streamed.
    own_queries: SortedMap<u128, Exchange>,
    /// The originator and deadline of each query that this member may respond to.
    query_origins: SortedMap<u128, (MemberId, Time)>,
    keys: KeyGeneration,
    calendar: Calendar,
    /// The checks whose stored report may be out of date.
    unsaved_reports: SortedSet<String>,
    rejected_joins: u64,
    /// The numbers of live members and of candidates at the last call of `take_new_peers`.
    peer_counts: (usize, usize),
    /// See [`Sightings::removed`].
    removed: Vec<SocketAddr>,
    /// Loopback datagrams that could not be decrypted. They may come from gossiperl clients.
    pub(super) unopened: Vec<(SocketAddr, Bytes)>,
    pub(super) client_notifications: Vec<ClientNotification>,
    /// Changes for the daemon to persist.
    pub(super) to_persist: Vec<(String, Option<Bytes>)>,
    /// Commands that did not come from a client request, but from a check. Their effects must be persisted
    /// too.
    pub(super) executed: Vec<Command>,
    /// The address of another member that has the same name as this one, and has won the conflict.
    pub(super) name_taken: Option<SocketAddr>,
    /// The members that run with `--voters`.
    pub(super) adverts: SortedMap<String, Advert>,
    pub(super) has_had_log: bool,
    pub(super) quorum_problems: Vec<Problem>,
    pub(super) process_problems: Vec<Problem>,
    /// Whether this member expects other members.
    pub(super) has_contacts: bool,
}

/// The range of port ids and work tokens reserved for one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ports(u32);

/// The keys and key prefixes of a member's items, the key-value pairs that it publishes. The prefixes for
/// events are in [`events`].
const SERVICE: &str = "service/";
const CHECK: &str = "check/";
const TAGS: &str = "tags";
const COORDINATE: &str = "place";
const KEYS: &str = "keys";
const VOTER: &str = "voter";
/// How far a member's network coordinate must move, in seconds of round-trip time, before the member
/// republishes it. Each update costs every member a few packets. Smaller distances, such as those within a
/// site, do not matter for finding the nearest instance.
const MOVED_SECONDS: f32 = 0.01;
const COORDINATE_INTERVAL: Duration = Duration::from_secs(600);

/// The lowest port id that a cluster uses. Lower ids belong to the daemon itself.
pub(super) const FIRST_PORT: u32 = Ports::PER_OVERLAY;

impl Ports {
    const PER_OVERLAY: u32 = 16;

    pub(super) fn of(overlay: usize) -> Self {
        Self(u32::try_from(overlay + 1).expect("few overlays") * Self::PER_OVERLAY)
    }

    fn datagrams(self) -> PortId {
        PortId(self.0)
    }

    fn streams(self) -> PortId {
        PortId(self.0 + 1)
    }

    fn discovery(self) -> PortId {
        PortId(self.0 + 2)
    }

    fn greetings(self) -> PortId {
        PortId(self.0 + 3)
    }

    fn first_token(self) -> u64 {
        u64::from(self.0) << 40
    }
}

/// The dependencies that the daemon passes to a new cluster.
pub(super) struct OverlayContext<'d> {
    pub(super) settings: &'d Settings,
    pub(super) calendar: Calendar,
    pub(super) rng: &'d mut Rng,
    /// The keys in use before a restart, as serialised by [`KeyGeneration`].
    pub(super) keys: Option<Bytes>,
    /// The addresses of members known before a restart.
    pub(super) contacts: Vec<SocketAddr>,
}

impl Overlay {
    pub(super) fn new(
        now: Time,
        settings: OverlaySettings,
        ports: Ports,
        context: OverlayContext<'_>,
    ) -> Self {
        let OverlayContext { settings: daemon, calendar, rng, keys, contacts } = context;
        let address = settings.advertise.unwrap_or(settings.at);
        let record = Record { name: daemon.name.as_str().into(), rack: daemon.rack.as_str().into(), address };
        let configured = Key::read(settings.key.expose()).expect("the key was validated with the settings");
        let keys = keys
            .and_then(|kept| KeyGeneration::read(&kept))
            .unwrap_or_else(|| KeyGeneration::first(configured));
        let mut cluster = ClusterSettings::new(record, keys.keyring(configured));
        cluster.contacts = settings.join.iter().filter_map(|contact| settings.contact(contact)).collect();
        cluster.multicast = settings.discovery.is_some();
        cluster.moves = settings.moves;
        let unix_ms = calendar.unix_ms(now);
        let mut cluster = Cluster::new(cluster, unix_ms, rng.fork(), now);
        let has_contacts = !settings.join.is_empty() || settings.discovery.is_some() || !contacts.is_empty();
        cluster.remember(&contacts);
        let consul = super::consul::Settings { allows_scripts: daemon.remote_scripts };
        let first = ports.first_token();
        Self {
            ports,
            directory: Directory::starting_at(unix_ms, &daemon.name, &settings.name),
            consul: Consul::new(consul, rng.fork()),
            page: Page::new(&settings.name, &daemon.name, cluster.own().0),
            events: Events::new(rng.fork()),
            checks: Checks::new(first..first + CHECK_TOKENS, rng.fork()),
            aliases: SortedSet::new(),
            aliases_updated_at: None,
            handlers: Handlers::new(daemon.handlers.clone(), first + CHECK_TOKENS),
            streams: Streams::new(first + CHECK_TOKENS + 1),
            tags: BTreeMap::new(),
            published_coordinate: Coordinate::ORIGIN,
            coordinate_published_at: None,
            own_queries: SortedMap::new(),
            query_origins: SortedMap::new(),
            keys,
            calendar,
            unsaved_reports: SortedSet::new(),
            rejected_joins: 0,
            peer_counts: (1, 0),
            removed: Vec::new(),
            unopened: Vec::new(),
            client_notifications: Vec::new(),
            to_persist: Vec::new(),
            executed: Vec::new(),
            name_taken: None,
            adverts: SortedMap::new(),
            has_had_log: false,
            quorum_problems: Vec::new(),
            process_problems: Vec::new(),
            has_contacts,
            cluster,
            settings,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.settings.name
    }

    /// Opens the ports and publishes this member's keys.
    pub(super) fn start(&mut self, now: Time, out: &mut Outbox<Local>) {
        self.open_ports(out);
        self.publish_keys(now);
        self.flush(now, out);
    }

    /// Publishes one of this member's items, or removes it if `value` is `None`.
    fn publish_item(&mut self, now: Time, key: &str, value: Option<Vec<u8>>) -> Result<(), String> {
        match value {
            None => self.cluster.remove(now, key),
            Some(value) => self.cluster.set(now, key, value).map_err(|error| error.to_string())?,
        }
        Ok(())
    }
}

/// The interface for the daemon and its clients.
impl Overlay {
    pub(super) fn take_sightings(&mut self) -> Sightings {
        let mut sightings = Sightings { removed: std::mem::take(&mut self.removed), ..Sightings::default() };
        for view in self.cluster.others() {
            let list = if view.state.is_alive() { &mut sightings.live } else { &mut sightings.dead };
            list.push(view.record.address);
        }
        sightings
    }

    /// Whether members have appeared since the last call, whose addresses must survive even an early crash.
    pub(super) fn take_new_peers(&mut self) -> bool {
        let counts = (self.cluster.alive().min(MEMBERS_MAX), self.adverts.len());
        let before = std::mem::replace(&mut self.peer_counts, counts);
        counts.0 > before.0 || counts.1 > before.1
    }

    /// Announces that this member runs with `--voters`. Once the cluster has a Raft log, that fact is
    /// persisted, even on a standby, so that this member never helps to bootstrap a second log.
    pub(super) fn advertise(&mut self, now: Time, advert: Advert) {
        if advert.has_log && !std::mem::replace(&mut self.has_had_log, true) {
            self.to_persist.push((self.settings.voters_key(), Some(Bytes::from_static(b"true"))));
        }
        let advert = Advert { has_log: self.has_had_log, ..advert };
        if self.adverts.insert(self.directory.own().to_owned(), advert) != Some(advert) {
            report(self.publish_item(now, VOTER, serde_json::to_vec(&advert).ok()));
        }
    }

    /// Stops tracking a connection to the gossip port, so that the caller can take it over. Returns `false`
    /// if the connection does not belong to this cluster.
    pub(super) fn release(&mut self, conn: Conn) -> bool {
        self.streams.closed(conn).is_some()
    }

    /// Sends a datagram from this cluster's port.
    pub(super) fn send_datagram(&self, to: SocketAddr, bytes: Bytes, out: &mut Outbox<Local>) {
        out.outside(NetworkRequest::Datagram { port: self.ports.datagrams(), to, bytes });
    }

    /// The settings with which gossiperl clients use this cluster. By default, their symmetric key is the
    /// cluster's configured key in text form.
    pub(super) fn gossiperl_client_settings(&self) -> gossiperl::Settings {
        let rack = self.cluster.record().rack.to_string();
        gossiperl::Settings {
            member_name: self.directory.own().to_owned(),
            ip: self.settings.at.ip(),
            port: self.settings.at.port(),
            rack_name: if rack.is_empty() { "default".to_owned() } else { rack },
            symmetric_key: self
                .settings
                .client_key
                .as_ref()
                .unwrap_or(&self.settings.key)
                .expose()
                .to_owned(),
            ..gossiperl::Settings::default()
        }
    }

    /// Leaves the cluster because the daemon is shutting down.
    pub(super) fn leave(&mut self, now: Time, out: &mut Outbox<Local>) {
        self.cluster.leave(now);
        self.flush(now, out);
    }
}

/// Network and timer events.
impl Overlay {
    /// Publishes this member's network coordinate if it has moved far enough.
    fn publish_coordinate(&mut self, now: Time) {
        let position = self.cluster.member(self.cluster.own()).map_or_default(|own| own.coordinate);
        let is_due = self.coordinate_published_at.is_none_or(|at| now.since(at) >= COORDINATE_INTERVAL);
        if is_due && position.has_left(&self.published_coordinate, MOVED_SECONDS) {
            (self.published_coordinate, self.coordinate_published_at) = (position, Some(now));
            let mut bytes = Vec::new();
            position.encode(&mut bytes);
            report(self.publish_item(now, COORDINATE, Some(bytes)));
        }
    }

    /// Handles the result of a command or HTTP request. Returns `false` if it was not started by this
    /// cluster's checks or event handlers.
    pub(super) fn computed(&mut self, now: Time, token: u64, done: &Done, out: &mut Outbox<Local>) -> bool {
        let is_own =
            self.handlers.computed(now, token, done.clone()) || self.checks.computed(now, token, done);
        if is_own {
            self.flush(now, out);
        }
        is_own
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let parts = [
            self.cluster.deadline(),
            self.checks.deadline(),
            self.handlers.deadline(),
            self.consul.deadline(),
            self.page.deadline(),
            self.streams.deadline(),
            self.events.deadline(),
        ];
        parts.into_iter().flatten().min()
    }

    pub(super) fn timeout(&mut self, now: Time, out: &mut Outbox<Local>) {
        self.cluster.timeout(now);
        self.checks.timeout(now);
        self.handlers.timeout(now);
        self.streams.timeout(now);
        self.publish_coordinate(now);
        let mut problems = [self.cluster.problems(now), self.quorum_problems.clone()].concat();
        let is_new = |own: &&Problem| self.quorum_problems.iter().all(|known| known.text != own.text);
        problems.extend(self.process_problems.iter().filter(is_new).cloned());
        problems::show(now, problems, &mut self.directory, &mut self.page);
        for request in self.page.timeout(now) {
            out.outside(request);
        }
        for (query, acknowledged, answered) in self.events.take_expired(now) {
            if let Some(to) = self.own_queries.remove(&query) {
                let end = json!({ "acknowledged": acknowledged, "answered": answered });
                out.outside(NetworkRequest::HttpBody { to, bytes: line(&end), last: true });
            }
        }
        self.flush(now, out);
    }

    /// Routes the components' outputs until none are left, then sends the queued packets.
    pub(super) fn flush(&mut self, now: Time, out: &mut Outbox<Local>) {
        loop {
            let mut is_quiet = true;
            while let Some(event) = self.cluster.next_event() {
                self.on_cluster_event(now, event, out);
                is_quiet = false;
            }
            while let Some(output) = self.checks.next_output() {
                self.on_check_output(now, output, out);
                is_quiet = false;
            }
            while let Some(output) = self.handlers.next_output() {
                match output {
                    HandlerOutput::Work { token, work } => out.compute(token, work),
                    HandlerOutput::Answer { query, payload } => self.answer(query, payload),
                }
                is_quiet = false;
            }
            if is_quiet && !self.update_aliases(now) {
                break;
            }
        }
        while let Some(transmission) = self.cluster.next_transmission() {
            match transmission {
                Transmission::Datagram { to, bytes } => self.send_datagram(to, bytes, out),
                Transmission::Stream { to, bytes } => self.streams.send(now, to, &bytes),
                Transmission::Multicast { bytes } => {
                    if let Some(to) = self.settings.discovery {
                        out.outside(NetworkRequest::Datagram { port: self.multicast_port(), to, bytes });
                    }
                }
            }
        }
        self.streams.take_requests().into_iter().for_each(|request| out.outside(request));
    }
}

/// Membership events.
impl Overlay {
    fn on_cluster_event(&mut self, now: Time, event: ClusterEvent, out: &mut Outbox<Local>) {
        match event {
            ClusterEvent::Member(id) => self.member_changed(now, id),
            ClusterEvent::Forgotten { name, .. } => {
                if let Some(member) = self.directory.member(&name).cloned() {
                    self.removed.extend((member.state == MemberState::Left).then_some(member.address));
                    self.handlers.members(now, MemberChange::Reaped, &[member]);
                }
                self.directory.forget(&name);
                self.adverts.remove(&*name);
                self.page.member_forgotten(now, &name);
                self.client_notifications.push(ClientNotification::Forgotten(name.to_string()));
            }
            ClusterEvent::Item { member, key, value, is_old } => {
                self.item_changed(now, member, (&key, is_old), value);
            }
            ClusterEvent::Direct { from, payload } => self.on_answer(now, from, &payload, out),
            ClusterEvent::NameTaken { by } => self.name_taken = Some(by),
        }
    }

    /// Builds the client-facing view of a member.
    fn member(&self, id: MemberId) -> Option<Member> {
        let view = self.cluster.member(id)?;
        let tags = view.item(TAGS).and_then(|tags| serde_json::from_slice(tags).ok()).unwrap_or_default();
        let position =
            view.item(COORDINATE).and_then(|position| Coordinate::decode(position[..].try_into().ok()?));
        let coordinate = if id == self.cluster.own() { Some(view.coordinate) } else { position };
        Some(Member {
            name: view.record.name.to_string(),
            id: id.0,
            address: view.record.address,
            state: view.state,
            rack: view.record.rack.to_string(),
            tags,
            coordinate: coordinate.unwrap_or(Coordinate::ORIGIN),
        })
    }

    fn member_changed(&mut self, now: Time, id: MemberId) {
        let Some(member) = self.member(id) else { return };
        self.directory.forget_external_node(&member.name);
        if let Some(change) = MemberChange::of(self.directory.member(&member.name), &member) {
            self.handlers.members(now, change, std::slice::from_ref(&member));
        }
        self.page.member_changed(now, &member);
        if id != self.cluster.own() {
            self.client_notifications.push(ClientNotification::Member(member.clone()));
        }
        self.directory.set_member(member);
        self.continue_rotation(now);
    }

    fn item_changed(&mut self, now: Time, id: MemberId, (key, is_old): (&str, bool), value: Option<Bytes>) {
        let Some(name) = self.cluster.member(id).map(|view| view.record.name.clone()) else { return };
        self.directory.forget_external_node(&name);
        if let Some(service) = key.strip_prefix(SERVICE) {
            let value: Option<Service> = value.and_then(|value| serde_json::from_slice(&value).ok());
            self.page.service_changed(now, &name, service, value.as_ref());
            self.directory.set_service(&name, service, value);
        } else if let Some(check) = key.strip_prefix(CHECK) {
            self.check_changed(now, &name, check, value.as_ref());
        } else if key.starts_with(events::EVENT) {
            if let Some(event) = value.and_then(|value| self.events.read(&name, &value)) {
                if is_old {
                    self.directory.add_old_event(event);
                } else if self.directory.add_event(event.clone()) {
                    info!("gossip: event name={} from={name}", event.name);
                    self.handlers.event(now, &event);
                    self.page.event(now, &event);
                    self.client_notifications.push(ClientNotification::Event(event));
                }
            }
        } else if key.starts_with(events::QUERY) {
            if !is_old {
                self.on_query(now, id, &name, value);
            }
        } else if key == VOTER {
            match value.and_then(|value| serde_json::from_slice(&value).ok()) {
                Some(advert) => self.adverts.insert(name.to_string(), advert),
                None => self.adverts.remove(&*name),
            };
        } else if key == KEYS {
            self.on_keys(now, value);
        } else if key == TAGS || key == COORDINATE {
            self.member_changed(now, id);
        }
    }

    fn on_check_output(&mut self, now: Time, output: CheckOutput, out: &mut Outbox<Local>) {
        match output {
            CheckOutput::Work { token, work } => out.compute(token, work),
            CheckOutput::Network(request) => out.outside(request),
            CheckOutput::Changed { id, check } => {
                self.unsaved_reports.extend(check.is_none().then(|| id.clone()));
                self.publish_check(now, &id, check);
            }
            CheckOutput::Command(command) => {
                report(self.execute(now, command.clone()));
                self.executed.push(command);
            }
        }
    }
}

fn report(result: Result<(), String>) {
    if let Err(why) = result {
        error!("gossip: cannot publish a change why=\"{why}\"");
    }
}

/// Encodes one line of a streaming JSON response.
fn line(value: &Value) -> Bytes {
    format!("{value}\n").into()
}

/// The number of tokens reserved for the work and connections of a cluster's checks.
const CHECK_TOKENS: u64 = 1 << 32;
