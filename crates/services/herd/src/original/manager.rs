//! The manager of the original Herd's protocol (2012). A manager tracks which nodes follow each group.
//!
//! The requests and their responses:
//! - `{"command": "ping", "data": {"ip": ADDRESS, "groups": [GROUP, ..]}}` registers the node at `ADDRESS` as
//!   a follower of these groups. The connection closes without a response.
//! - `{"command": "groups"}` returns `{"command": "groups", "data": {"groups": [GROUP, ..]}}`, ordered by
//!   each group's first ping. An empty list is `null`.
//! - `{"command": "init", "data": {"groups": [GROUP, ..]}}` returns `{"command": "init", "data": {"groups":
//!   [{GROUP: [ADDRESS, ..]}, ..]}}`, without unknown groups.
//! - `{"command": "managers"}` returns `{"command": "managers", "data": {"managers": [ADDRESS, ..]}}` with
//!   the managers' DHT addresses, starting with this manager's own.
//!
//! **State.** The manager publishes registrations in the DHT ([`followers`]) and searches the DHT to answer
//! queries ([`query`]). The DHT node belongs to the agent that embeds the manager, and that agent may also
//! use it for other purposes.
//!
//! **Invariant.** By the time the connection of a `ping` closes, the follower is visible to other managers,
//! unless none of them could be reached in time. A manager crash therefore loses no registration.

mod followers;
mod query;
mod request;

use std::net::SocketAddr;
use std::time::Duration;

use log::debug;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Conn, NetworkEvent, NetworkRequest, PortId};
use serde_json::Value;

use self::followers::Registry;
use self::query::{FirstPings, Query};
use self::request::Request;
use super::clients::{ClientEvent, Clients};
use super::json;
use crate::dht::id::Id;
use crate::dht::{Dht, DhtEvent};

/// A manager, which serves clients on one port. The embedding agent passes the DHT node to its methods as
/// `table`.
#[derive(Debug)]
pub(crate) struct Manager {
    clients: Clients,
    /// The address of the DHT port.
    table_at: SocketAddr,
    calendar: Calendar,
    registry: Registry,
    pings: SortedMap<Conn, Ping>,
    queries: SortedMap<Conn, Query>,
    first_pings: FirstPings,
    /// Queries are held until the DHT node has joined, or until this time at the latest.
    begins_at: Option<Time>,
}

/// A `ping` whose registration is still being published.
#[derive(Debug)]
struct Ping {
    /// The keys and slots that have not been published yet.
    places: SortedSet<(Id, u8)>,
    groups: Vec<String>,
    due: Time,
}

/// The maximum time that a `ping` waits for its registration to be published.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum time after startup that queries wait for the DHT node to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(4);

impl Manager {
    pub(crate) const PORT: u16 = 8338;
    /// The default DHT port.
    pub(crate) const TABLE_PORT: u16 = 8339;

    /// Creates a manager. `port` identifies its client port within the agent, and must not be used for
    /// anything else. `has_contacts` says whether the DHT node has bootstrap nodes.
    pub(crate) fn new(
        now: Time,
        (port, at): (PortId, SocketAddr),
        table_at: SocketAddr,
        has_contacts: bool,
        calendar: Calendar,
    ) -> Self {
        Self {
            clients: Clients::new(port, at, b"\n"),
            table_at,
            calendar,
            registry: Registry::default(),
            pings: SortedMap::new(),
            queries: SortedMap::new(),
            first_pings: FirstPings::new(),
            begins_at: has_contacts.then_some(now + JOIN_TIMEOUT),
        }
    }

    /// Handles a network event, and returns whether it concerns this port.
    pub(crate) fn network(&mut self, now: Time, event: &NetworkEvent<'_>, table: &mut Dht) -> bool {
        match self.clients.network(now, event) {
            ClientEvent::Foreign => return false,
            ClientEvent::Nothing => {}
            ClientEvent::Gone(conn) => {
                self.pings.remove(&conn);
                if let Some(query) = self.queries.remove(&conn) {
                    query.stop(now, table);
                }
            }
            ClientEvent::Request(conn, line) => match Request::read(&line) {
                Some(request) => self.requested(now, conn, request, table),
                None => self.clients.end(conn),
            },
        }
        true
    }

    fn requested(&mut self, now: Time, conn: Conn, request: Request, table: &mut Dht) {
        match request {
            Request::Ping { address, groups } => self.ping(now, conn, &address, groups, table),
            Request::Groups => self.ask(now, conn, None, table),
            Request::Init { groups } => self.ask(now, conn, Some(groups), table),
            Request::Managers => {
                let managers = self.managers(table);
                self.answer(now, conn, &request::managers(&managers));
            }
        }
    }

    fn ping(&mut self, now: Time, conn: Conn, address: &str, groups: Vec<String>, table: &mut Dht) {
        let (at, mut places) = ((now, self.calendar.unix_ms(now)), SortedSet::new());
        for group in &groups {
            match self.registry.add(at, group, address, table) {
                Ok(place) => places.extend(place),
                Err(why) => debug!("herd: cannot add {address:?} to {group:?}: {why}"),
            }
        }
        self.pings.insert(conn, Ping { places, groups, due: now + PING_TIMEOUT });
        self.end_pings(now, table);
    }

    /// Closes the connections of the pings that have been published or have timed out.
    fn end_pings(&mut self, now: Time, table: &Dht) {
        let is_alone = table.contacts() == 0 && self.begins_at.is_none();
        let clients = &mut self.clients;
        self.pings.retain(|conn, ping| {
            let is_known = ping.places.is_empty() && ping.groups.iter().all(|group| table.is_listed(group));
            let waits = !is_known && !is_alone && now < ping.due;
            if !waits {
                clients.end(*conn);
            }
            waits
        });
    }

    fn ask(&mut self, now: Time, conn: Conn, groups: Option<Vec<String>>, table: &mut Dht) {
        let mut query = Query::new(self.begins_at.unwrap_or(now), groups);
        if self.begins_at.is_none() {
            query.start(now, table, &self.registry, &self.first_pings);
        }
        self.queries.insert(conn, query);
        self.answer_done(now, table);
    }

    /// Responds to the queries that are complete or have timed out.
    fn answer_done(&mut self, now: Time, table: &mut Dht) {
        let is_done = |query: &Query| query.is_done() || query.due <= now;
        let done = self.queries.iter().filter(|(_, query)| is_done(query));
        for conn in done.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            let Some(query) = self.queries.remove(&conn) else { continue };
            query.stop(now, table);
            let answer = query.answer(&self.registry, &mut self.first_pings);
            self.answer(now, conn, &answer);
        }
    }

    fn answer(&mut self, now: Time, conn: Conn, answer: &Value) {
        self.clients.answer(now, conn, json::written(answer, ""));
        self.clients.end(conn);
    }

    /// The addresses of the online managers. A DHT contact counts as a manager if it uses the same DHT port
    /// number as this manager.
    fn managers(&self, table: &Dht) -> Vec<String> {
        let mut others: Vec<SocketAddr> =
            table.addresses().filter(|address| address.port() == self.table_at.port()).collect();
        others.sort_unstable();
        let own = Some(self.table_at).filter(|own| !own.ip().is_unspecified());
        own.into_iter().chain(others).map(|address| address.to_string()).collect()
    }

    /// Handles an event of the DHT, and returns whether it belongs to one of this manager's searches.
    pub(crate) fn table_event(&mut self, now: Time, event: &DhtEvent, table: &mut Dht) -> bool {
        match event {
            DhtEvent::Published { key, slot, .. } => {
                for ping in self.pings.values_mut() {
                    ping.places.remove(&(*key, *slot));
                }
                self.end_pings(now, table);
            }
            DhtEvent::Joined => self.begin(now, table),
            DhtEvent::SeenAt { address } if self.table_at.ip().is_unspecified() => {
                self.table_at.set_ip(address.ip());
            }
            _ => {}
        }
        let known = &self.first_pings;
        let is_own = self.queries.values_mut().any(|query| query.table_event(now, event, table, known));
        if is_own {
            self.answer_done(now, table);
        }
        is_own
    }

    /// Starts the waiting queries once the DHT node has joined or the wait has timed out.
    fn begin(&mut self, now: Time, table: &mut Dht) {
        self.begins_at = None;
        for query in self.queries.values_mut() {
            query.start(now, table, &self.registry, &self.first_pings);
        }
    }

    pub(crate) fn timeout(&mut self, now: Time, table: &mut Dht) {
        self.clients.timeout(now);
        self.registry.expire(now, table);
        if self.begins_at.is_some_and(|at| at <= now) {
            self.begin(now, table);
        }
        self.end_pings(now, table);
        self.answer_done(now, table);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let pings = self.pings.values().map(|ping| ping.due);
        let queries = self.queries.values().map(|query| query.due);
        let others = [self.clients.deadline(), self.registry.deadline(), self.begins_at];
        pings.chain(queries).chain(others.into_iter().flatten()).min()
    }

    pub(crate) fn next_request(&mut self) -> Option<NetworkRequest> {
        self.clients.next_request()
    }
}
