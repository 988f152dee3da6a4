//! The sockets of all hosts, and the packets between them. It does no I/O except for the record.
//!
//! [`ports`] binds and routes, [`tcp`] has the states of a connection, [`pipe`] carries its segments, and
//! [`timeouts`] has its timers and [`urgent`] its urgent data. [`udp`] carries datagrams, and [`dns`] answers
//! those that ask for a name. [`subnets`] keeps the hosts of different networks apart, and [`neighbours`]
//! handles vacant addresses. [`parking`] delays packets until further notice, and [`misses`] lists the
//! attempts that have failed. [`sidecars`] share the addresses and ports of another host, and [`taps`] keep
//! what a host has been sent.
//!
//! An [`Interface`] is one host's view. A packet to the sender's own host is delivered during the call that
//! sends it. Any other waits for the end of the step, and then takes its link.
//!
//! Hosts either have their own addresses, or all share the loopback addresses, as the servers of a lab do. In
//! real time those are connected by the master's relay, and the network imitates it: the handshake is local,
//! the backlog has no practical limit, and connections are accepted in the order in which they were made.

mod dns;
mod interface;
mod misses;
mod neighbours;
mod packets;
mod parking;
mod pipe;
mod ports;
mod retraction;
mod sidecars;
mod socket;
mod subnets;
mod taps;
mod tcp;
#[cfg(test)]
mod tests;
mod timeouts;
mod udp;
mod urgent;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_stepper::Variation;
use ovid_stepper::debuggers::DEBUGGER_PORT;
use ovid_stepper::net::{Protocol, SocketId, State};
use serde_json::json;

pub use self::dns::NAME_SERVER;
use self::dns::Zone;
pub(crate) use self::interface::Interface;
pub use self::misses::Miss;
use self::packets::Datagram;
use self::socket::{Owner, Socket};
pub use self::subnets::Attachment;
use self::taps::Tap;
use self::timeouts::Alarm;
use crate::links::{Allowance, DatagramHits, Faults, Link};
use crate::numbers::hash;
use crate::record::Record;

/// The network of a run.
#[derive(Clone)]
pub struct Network {
    seed: u64,
    variation: Variation,
    now: Time,
    hosts: SortedMap<u32, Host>,
    /// Without it, there is no name server.
    zone: Option<Zone>,
    unpowered: SortedSet<u32>,
    detours: SortedMap<Ipv4Addr, u32>,
    /// Each with the host whose network namespace it has.
    sidecars: SortedMap<u32, u32>,
    links: SortedMap<(u32, u32), Link>,
    /// The parked links, with their datagrams.
    parked: SortedMap<(u32, u32), Vec<Datagram>>,
    sockets: BTreeMap<SocketId, Socket>,
    last_id: u64,
    /// The sockets that hold a port, and those of them that receive new connections or datagrams.
    bound: SortedSet<(u16, SocketId)>,
    listening: SortedSet<(u16, SocketId)>,
    /// Counts the changes that can give a packet another way or another receiver.
    routes_version: u64,
    /// What has been sent to other hosts in this step.
    outbox: Vec<Outgoing>,
    /// By time, and then by sequence number.
    timers: BTreeMap<(Time, u64), Timer>,
    sequence: u64,
    /// The hosts whose programs' sockets have news, and whether the master's have.
    woken: SortedSet<u32>,
    is_master_woken: bool,
    /// The sender, the receiver and the first bytes of the messages since the last step.
    messages: Vec<(u32, u32, Vec<u8>)>,
    /// What the last step has put on the wire, each with its sender and its receiver.
    last_sent: Vec<((u32, u32), retraction::Sent)>,
    /// Whether this step, and the last one, has added to a message after it has begun another.
    is_reordered: bool,
    was_reordered: bool,
    allowance: Allowance,
    datagram_bytes: usize,
    datagram_hits: DatagramHits,
    /// The numbers of connections and datagrams in the record.
    last_recorded: u64,
    record: Recorder,
}

/// A copy of the network has no record.
struct Recorder(Option<Record>);

impl Clone for Recorder {
    fn clone(&self) -> Self {
        Self(None)
    }
}

#[derive(Clone)]
struct Host {
    address: Option<Ipv4Addr>,
    attachments: Option<Vec<Attachment>>,
    is_running: bool,
    /// Until when it trusts that each address which it has reached still has an owner.
    neighbours: SortedMap<IpAddr, Time>,
    /// Its programs may not bind the ports below this one.
    first_allowed_port: u16,
    /// The TCP ports that other hosts cannot reach.
    private_ports: SortedSet<u16>,
    /// The host and the address to which each of these TCP ports of `localhost` leads.
    forwarded_ports: SortedMap<u16, (u32, SocketAddr)>,
    /// Selects the next ephemeral port.
    ports_used: u64,
    /// The port that `bind` has chosen last.
    latest_bound: Option<u16>,
    wakes: Vec<(SocketId, i16)>,
    /// Who has delivered data to its program since that program's last step, and over which connection.
    senders: SortedSet<(u32, Option<SocketId>)>,
    /// Whether a link to it has been unparked since then.
    has_release: bool,
    last_dialled: Option<SocketAddr>,
    has_reached_peer: bool,
    /// How many of its next replies are lost.
    lost_replies: u32,
    misses: Vec<Miss>,
    /// The addresses at which nothing listened when its programs last dialled them.
    refused: SortedSet<SocketAddr>,
    tap: Option<Tap>,
}

#[derive(Clone)]
enum Outgoing {
    Segments(SocketId),
    Syn(SocketId),
    Datagram(Box<Datagram>),
}

#[derive(Clone)]
enum Timer {
    /// Segments of this socket may be due.
    Pump(SocketId),
    /// The numbers identify the call of `connect`, and count the retransmissions.
    Syn(SocketId, u32),
    Retransmit(SocketId, u32, u32),
    Refusal(SocketId, u32),
    /// A host gives up its search for the owner of an address.
    NoNeighbour(SocketId, u32, (u32, IpAddr)),
    Expiry(SocketId),
    Alarm(SocketId, Alarm),
    /// The news reaches a host that nothing has received its datagram.
    Unreachable(Box<Datagram>),
    /// It leaves the wire.
    Datagram(Box<Datagram>),
    /// It arrives after a delay.
    LateDatagram(Box<Datagram>),
}

impl Network {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            now: Time::ZERO,
            variation: Variation::default(),
            hosts: SortedMap::new(),
            zone: None,
            unpowered: SortedSet::new(),
            detours: SortedMap::new(),
            sidecars: SortedMap::new(),
            links: SortedMap::new(),
            parked: SortedMap::new(),
            sockets: BTreeMap::new(),
            last_id: 0,
            bound: SortedSet::new(),
            listening: SortedSet::new(),
            routes_version: 0,
            outbox: Vec::new(),
            timers: BTreeMap::new(),
            sequence: 0,
            woken: SortedSet::new(),
            is_master_woken: false,
            messages: Vec::new(),
            last_sent: Vec::new(),
            is_reordered: false,
            was_reordered: false,
            allowance: Allowance::default(),
            datagram_bytes: 0,
            datagram_hits: DatagramHits::default(),
            last_recorded: 0,
            record: Recorder(None),
        }
    }

    /// Adds a host unless it exists. Without an address of its own, it shares the loopback addresses.
    pub fn add_host(&mut self, host: u32, address: Option<Ipv4Addr>) {
        let ports_used = hash(&(self.seed, "ports", host)) >> 1;
        self.routes_version += 1;
        self.hosts.entry(host).or_insert(Host {
            address,
            attachments: None,
            is_running: false,
            neighbours: SortedMap::new(),
            first_allowed_port: 0,
            private_ports: SortedSet::new(),
            forwarded_ports: SortedMap::new(),
            ports_used,
            latest_bound: None,
            wakes: Vec::new(),
            senders: SortedSet::new(),
            has_release: false,
            last_dialled: None,
            has_reached_peer: false,
            lost_replies: 0,
            misses: Vec::new(),
            refused: SortedSet::new(),
            tap: None,
        });
    }

    /// Lets [`NAME_SERVER`] answer for these names. A reverse lookup gives the first name of an address.
    pub fn set_names(&mut self, names: Vec<(String, Ipv4Addr)>) {
        self.zone = Some(Zone(names));
    }

    /// Makes a TCP port of a host's `localhost` lead to a port of another host, over the link between them.
    pub fn forward_port(&mut self, (host, port): (u32, u16), (target, target_port): (u32, u16)) {
        assert!(host != target && self.host(host).address.is_some());
        let address = self.host(target).address.expect("only hosts with addresses publish ports");
        self.host(host).forwarded_ports.insert(port, (target, (address, target_port).into()));
        self.routes_version += 1;
    }

    /// Records the traffic from now on.
    pub fn set_record(&mut self, record: Record) {
        self.record.0 = Some(record);
    }

    /// The address of a host's latest TCP `connect`, and whether another host has ever accepted one.
    pub fn dials(&self, host: u32) -> (Option<SocketAddr>, bool) {
        self.hosts.get(&host).map_or((None, false), |it| (it.last_dialled, it.has_reached_peer))
    }

    pub fn record(&mut self) -> Option<&mut Record> {
        self.record.0.as_mut()
    }

    /// Changes the faults of links, given by sender and receiver.
    pub fn change_links(
        &mut self,
        links: impl IntoIterator<Item = (u32, u32)>,
        mut change: impl FnMut((u32, u32), &mut Faults),
    ) {
        let before = self.cut_links();
        for ends in links {
            if !self.are_mates(ends) {
                change(ends, &mut self.link(ends).faults);
            }
        }
        let pairs = self.cut_links();
        if pairs == before {
            return;
        } else if let Some(record) = &mut self.record.0 {
            record.write(self.now, "cut", &json!({"line": 0, "pairs": pairs}));
        }
        self.review_connections();
    }

    /// Call this when links have been cut or restored.
    fn review_connections(&mut self) {
        self.routes_version += 1;
        let connections = self.connections(|_| true);
        for &id in &connections {
            self.review_timeouts(id);
        }
        for id in connections {
            self.pump(id);
        }
    }

    /// Call this before a host's program is killed. The host forgets its connections without telling their
    /// other ends, and answers no packet until it starts a program again.
    pub fn power_off(&mut self, host: u32) {
        self.launch(self.now);
        self.unpowered.insert(host);
        let own = self.sockets.iter().filter(|(_, it)| (it.host, it.protocol) == (host, Protocol::Tcp));
        let own: Vec<_> = own.map(|(&id, _)| id).collect();
        for &id in &own {
            self.forget_stream(id);
        }
        for id in own {
            self.collect(id);
        }
    }

    pub(crate) fn power_on(&mut self, host: u32) {
        self.unpowered.remove(&host);
    }

    /// Resets the connections that use one of the selected links, at both ends and at once. The datagrams
    /// that are parked there are lost too.
    pub fn reset(&mut self, selects: impl Fn((u32, u32)) -> bool) {
        let is_hit = |(from, to)| (selects((from, to)) || selects((to, from))) && !self.are_mates((from, to));
        for id in self.connections(is_hit) {
            self.reset_by_fault(id);
        }
        self.lose_parked_datagrams(|(from, to)| selects((from, to)) || selects((to, from)));
    }

    /// Call this after a lab's server has died. What it has sent and a cut link holds never arrives.
    pub fn lose_held_data(&mut self, host: u32) {
        self.launch(self.now);
        for id in self.connections(|(from, _)| from == host) {
            self.lose_if_cut(id);
        }
    }

    /// Call this before a host's program is killed. If its last write on a connection is split and has not
    /// arrived whole, it dies in the middle of that write.
    pub fn interrupt_writes(&mut self, host: u32) {
        for id in self.connections(|(from, _)| from == host) {
            self.drop_second_half(id);
        }
    }

    /// Makes a host without a program forget its closed connections, which frees their ports.
    pub fn reboot(&mut self, host: u32) {
        self.power_off(host);
        self.power_on(host);
    }

    /// Whether a host listens on a port that other hosts could reach by its address.
    pub fn has_open_ports(&self, host: u32) -> bool {
        self.open_ports().any(|(other, _)| other == host)
    }

    /// All such ports, each after its host.
    pub fn open_ports(&self) -> impl Iterator<Item = (u32, u16)> {
        let is_open = |socket: &&Socket| {
            let host = &self.hosts[&socket.host];
            (socket.state == State::Listen || socket.is_port_chosen)
                && !(socket.local.port() == DEBUGGER_PORT && host.private_ports.contains(&DEBUGGER_PORT))
                && host
                    .address
                    .is_none_or(|own| socket.covers(own.into()) || host.has_address(socket.local.ip()))
        };
        let open = self.listening.iter().map(|(_, id)| &self.sockets[id]).filter(is_open);
        open.map(|socket| (socket.host, socket.local.port()))
    }

    /// The sender, the receiver and the delivered bytes of each link that has delivered any.
    pub fn traffic(&self) -> Vec<(u32, u32, u64)> {
        let used = self.links.iter().filter(|(_, link)| link.delivered_bytes > 0);
        used.map(|(&(from, to), link)| (from, to, link.delivered_bytes)).collect()
    }

    pub fn datagram_hits(&self) -> DatagramHits {
        self.datagram_hits
    }

    pub(crate) fn reseed(&mut self, seed: u64) {
        self.seed = seed;
        for ends in self.links.keys().copied().collect::<Vec<_>>() {
            self.link(ends).reseed(seed, ends);
        }
    }

    pub(crate) fn vary(&mut self, variation: Variation) {
        self.variation = variation;
    }

    /// Refuses to bind the host's ports below `port`, as Linux does for an ordinary user.
    pub fn allow_ports_from(&mut self, host: u32, port: u16) {
        self.host(host).first_allowed_port = port;
    }

    pub(crate) fn hide_port(&mut self, host: u32, port: u16) {
        self.host(host).private_ports.insert(port);
    }

    pub(crate) fn allowance(&mut self) -> &mut Allowance {
        &mut self.allowance
    }

    pub(crate) fn set_time(&mut self, now: Time) {
        self.now = now;
    }

    pub(crate) fn next_due(&self) -> Option<Time> {
        self.timers.first_key_value().map(|(&(at, _), _)| at)
    }

    /// Handles the timers that are due. Returns whether there were any.
    pub(crate) fn run(&mut self, now: Time) -> bool {
        self.now = now;
        let has_work = self.next_due().is_some_and(|due| due <= now);
        while let Some(entry) = self.timers.first_entry().filter(|entry| entry.key().0 <= now) {
            match entry.remove() {
                Timer::Pump(id) => self.pump(id),
                Timer::Syn(id, attempt) if self.is_dialling(id, attempt) => self.receive_syn(id),
                Timer::Retransmit(id, attempt, count) => self.retransmit(id, attempt, count),
                Timer::Refusal(id, attempt) => self.refuse(id, attempt),
                Timer::NoNeighbour(id, attempt, search) => self.end_search(id, attempt, search),
                Timer::Expiry(id) => self.expire(id),
                Timer::Alarm(id, alarm) => self.handle_alarm(id, alarm),
                Timer::Datagram(datagram) => self.apply_faults(datagram),
                Timer::LateDatagram(datagram) => self.land_datagram(datagram),
                Timer::Unreachable(datagram) => self.report_unreachable(*datagram),
                Timer::Syn(..) => {}
            }
        }
        has_work
    }

    /// Puts what has been sent on the wire.
    pub(crate) fn launch(&mut self, now: Time) {
        self.now = now;
        let mut streams = Vec::new();
        for outgoing in std::mem::take(&mut self.outbox) {
            match outgoing {
                Outgoing::Segments(id) => {
                    self.launch_segments(id);
                    streams.push(id);
                }
                Outgoing::Syn(id) => self.launch_syn(id),
                Outgoing::Datagram(datagram) => self.launch_datagram(datagram),
            }
        }
        for id in streams {
            self.delay_news_of_death(id);
        }
    }

    /// Returns the receiver and the first bytes of the step's messages, and whether they are too many.
    pub(crate) fn finish_step(&mut self, host: u32, now: Time) -> (Vec<(u32, Vec<u8>)>, Option<String>) {
        // The program has seen what it did to its own sockets.
        self.woken.remove(&host);
        self.last_sent.clear();
        self.was_reordered = std::mem::take(&mut self.is_reordered);
        self.launch(now);
        let own = std::mem::take(&mut self.messages).into_iter().filter(|message| message.0 == host);
        let mut messages: Vec<_> = own.map(|(_, to, bytes)| (to, bytes)).collect();
        let flood = |&(to, _): &(u32, _)| {
            self.links[&(host, to)].flood(to, self.links.get(&(to, host)), self.allowance)
        };
        let flood = messages.iter().find_map(flood);
        messages.retain(|&(to, _)| self.links[&(host, to)].faults.cut.is_none());
        (messages, flood)
    }

    /// The hosts whose data waits for a host's next step. One with several connections counts for each.
    pub(crate) fn senders_to(&self, host: u32) -> Vec<u32> {
        self.hosts.get(&host).iter().flat_map(|it| &it.senders).map(|&(sender, _)| sender).collect()
    }

    pub(crate) fn forget_senders_to(&mut self, host: u32) {
        if let Some(host) = self.hosts.get_mut(&host) {
            host.senders.clear();
            host.has_release = false;
        }
    }

    pub(crate) fn take_woken_host(&mut self) -> Option<u32> {
        self.woken.pop_first()
    }

    pub(crate) fn take_master_wake(&mut self) -> bool {
        std::mem::take(&mut self.is_master_woken)
    }

    fn cut_links(&self) -> Vec<(u32, u32)> {
        self.links.iter().filter(|(_, link)| link.faults.cut.is_some()).map(|(&ends, _)| ends).collect()
    }

    /// The ends of connections between two hosts whose outgoing link is selected.
    fn connections(&self, selects: impl Fn((u32, u32)) -> bool) -> Vec<SocketId> {
        let is_selected = |it: &Socket| it.other.is_some() && it.host != it.peer_host && selects(it.ends());
        self.sockets.iter().filter(|(_, socket)| is_selected(socket)).map(|(&id, _)| id).collect()
    }

    fn add(&mut self, socket: Socket) -> SocketId {
        self.last_id += 1;
        self.sockets.insert(SocketId(self.last_id), socket);
        SocketId(self.last_id)
    }

    fn socket(&mut self, id: SocketId) -> &mut Socket {
        self.sockets.get_mut(&id).expect("a socket exists until it is closed and its connection has ended")
    }

    fn host(&mut self, host: u32) -> &mut Host {
        self.hosts.get_mut(&host).expect("a host is added before it is used")
    }

    fn link(&mut self, ends: (u32, u32)) -> &mut Link {
        self.links.entry(ends).or_insert_with(|| Link::new(self.seed, ends))
    }

    /// Whether a packet on this link is lost.
    fn is_cut(&self, ends: (u32, u32)) -> bool {
        self.unpowered.contains(&ends.1)
            || self.are_apart(ends)
            || self.links.get(&ends).is_some_and(|link| link.faults.cut.is_some())
    }

    fn schedule(&mut self, at: Time, timer: Timer) {
        self.sequence += 1;
        self.timers.insert((at, self.sequence), timer);
    }

    fn wake(&mut self, id: SocketId, events: i16) {
        let &mut Socket { owner, host, .. } = self.socket(id);
        self.is_master_woken |= owner == Owner::Master;
        if owner == Owner::Program {
            self.woken.insert(host);
            let wakes = &mut self.host(host).wakes;
            if wakes.last() != Some(&(id, events)) {
                wakes.push((id, events));
            }
        }
    }

    /// Counts data that is put on the wire.
    fn count(&mut self, ends: (u32, u32), data: &[u8]) {
        let (now, allowance) = (self.now, self.allowance);
        let first = self.link(ends).count(now, data, allowance);
        self.messages.extend(first.map(|first| (ends.0, ends.1, first)));
    }

    fn note(&mut self, event: &str, fields: std::fmt::Arguments<'_>, data: Option<&[u8]>) {
        if let Some(record) = &mut self.record.0 {
            record.write_traffic(self.now, event, fields, data);
        }
    }
}
