//! The clients and daemons of gossiperl, which this daemon replaces, on its overlays.
//!
//! Clients of this host use the port of an overlay, as the original's do. What they publish becomes an event of the overlay, and events reach
//! those who have subscribed. Overlays that are added by the original's HTTP interface, or configured with its protocol, have ports of their
//! own and members that speak that protocol. Clients of all other kinds see them, too ([`view`]).

mod view;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use log::{error, info};
use ovid_agent::rng::Rng;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{
    Carries, Done, Exchange, HttpRequest, HttpResponse, NetworkEvent, NetworkRequest, NoMessage, Outbox,
    PortId,
};

use self::view::{Around, MISSING, View};
use super::consul::Outcome;
use super::directory::Directory;
use super::gossiperl::clients::is_client;
use super::gossiperl::settings::seed;
use super::gossiperl::{Access, Happened, Host, Output, Overlays, Protocol, Saved, Settings, rest};
use super::handlers::{Handler, Handlers};
use super::model::{Command, Event, ForClients};
use super::refused;

pub(super) struct Originals {
    overlays: Overlays,
    /// The ports of overlays that speak the original's protocol.
    ports: BTreeMap<PortId, String>,
    ports_opened: u32,
    /// What clients see of these overlays.
    views: BTreeMap<String, View>,
    calendar: Calendar,
    rng: Rng,
    own_ip: IpAddr,
    handlers: Vec<Handler>,
    /// The token for the next overlay's handlers.
    next_token: u64,
}

/// What the daemon does for the clients.
#[derive(Debug)]
pub(super) enum Wanted {
    /// Send from the port of one of its overlays.
    Datagram {
        overlay: String,
        to: SocketAddr,
        bytes: bytes::Bytes,
    },
    /// Publish on one of its overlays.
    Publish {
        overlay: String,
        event: Event,
    },
    Save(Saved),
}

/// The tokens of all other work are smaller.
const FIRST_TOKEN: u64 = 1 << 63;
/// The number of the first port.
const FIRST_PORT: u32 = 1 << 16;
/// An event with its name. A datagram has room for no more, since its text is a third longer.
const EVENT_BYTES_MAX: usize = 45_000;
/// Seeds of an overlay, with those that were added while it runs.
const SEEDS_MAX: usize = 1_024;

impl Originals {
    /// `own_ip` is where others reach this daemon.
    pub(super) fn new(access: Access, mut host: Host, own_ip: IpAddr, handlers: Vec<Handler>) -> Self {
        Self {
            calendar: host.calendar.clone(),
            rng: host.rng.fork(),
            overlays: Overlays::new(access, host),
            ports: BTreeMap::new(),
            ports_opened: 0,
            views: BTreeMap::new(),
            own_ip,
            handlers,
            next_token: FIRST_TOKEN,
        }
    }

    /// Adds the overlays that clients had added before a restart.
    pub(super) fn restore(&mut self, now: Time, saved: Saved) {
        self.overlays.restore(now, saved);
    }

    /// Lets clients use an overlay of the configuration, or adds one whose members speak the original's protocol.
    pub(super) fn add(&mut self, now: Time, name: &str, settings: Settings, protocol: Protocol) {
        match self.overlays.insert(now, name, settings, protocol) {
            Ok(_) => self.overlays.set_configured(name),
            Err(error) => {
                error!("gossip: clients of gossiperl cannot use the overlay {name} why=\"{error}\"");
            }
        }
    }

    pub(super) fn is_route(request: &HttpRequest) -> bool {
        rest::is_route(request)
    }

    pub(super) fn rest(&mut self, now: Time, request: &HttpRequest) -> HttpResponse {
        self.overlays.rest(now, request)
    }

    /// Handles a datagram that has come to the port of an overlay of this daemon. `false` if it is not from a client.
    pub(super) fn datagram(&mut self, now: Time, overlay: &str, from: SocketAddr, bytes: &[u8]) -> bool {
        self.overlays.datagram(now, overlay, from, bytes)
    }

    /// Passes on what has happened on an overlay of this daemon.
    pub(super) fn happened(&mut self, now: Time, overlay: &str, happened: ForClients) {
        let Some(overlay) = self.overlays.get_mut(overlay) else { return };
        match happened {
            ForClients::Event(event) => overlay.publish(now, &event),
            ForClients::Member(member) => overlay.member_changed(now, &member),
            ForClients::Forgotten(name) => overlay.member_forgotten(now, &name),
        }
    }

    /// Handles an event of the network. `false` if it is not for one of these ports.
    pub(super) fn network(&mut self, now: Time, event: &NetworkEvent<'_>) -> bool {
        let (NetworkEvent::Datagram { port, .. }
        | NetworkEvent::Listening { port, .. }
        | NetworkEvent::NotListening { port, .. }) = event
        else {
            return false;
        };
        let Some(overlay) = self.ports.get(port).cloned() else { return false };
        match event {
            NetworkEvent::Datagram { from, bytes, .. } => {
                self.overlays.datagram(now, &overlay, *from, bytes);
            }
            NetworkEvent::Listening { at, .. } => {
                info!("gossip: overlay of gossiperl name={overlay} at={at}");
            }
            NetworkEvent::NotListening { why, port } => {
                error!("gossip: port not open overlay={overlay} why=\"{why}\"");
                self.ports.remove(port);
                if !self.overlays.is_configured(&overlay) {
                    self.overlays.failed(&overlay, why);
                }
            }
            _ => {}
        }
        true
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.views.values().filter_map(View::deadline).chain(self.overlays.deadline()).min()
    }

    pub(super) fn timeout(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        if self.overlays.deadline().is_some_and(|deadline| deadline <= now) {
            self.overlays.timeout(now);
        }
        for (name, view) in &mut self.views {
            view.timeout(now, self.overlays.get(name), out);
        }
    }

    /// Notifies the other daemons that this one ends.
    pub(super) fn leave(&mut self, now: Time) {
        for name in self.views.keys() {
            if let Some(overlay) = self.overlays.get_mut(name) {
                overlay.leave(now);
            }
        }
    }

    /// Carries out what the overlays want. Returns what only the daemon can do.
    pub(super) fn settle(
        &mut self,
        now: Time,
        is_own: impl Fn(&str) -> bool,
        out: &mut Outbox<NoMessage>,
    ) -> Vec<Wanted> {
        let mut wanted = Vec::new();
        while let Some(output) = self.overlays.next_output() {
            match output {
                Output::Datagram { overlay, datagram } if is_own(&overlay) => {
                    wanted.push(Wanted::Datagram { overlay, to: datagram.to, bytes: datagram.bytes });
                }
                Output::Datagram { overlay, datagram } => {
                    if let Some(port) = self.port_to(&overlay, datagram.to) {
                        out.outside(NetworkRequest::Datagram {
                            port,
                            to: datagram.to,
                            bytes: datagram.bytes,
                        });
                    }
                }
                Output::Happened { overlay, happened: Happened::Published { message, .. } }
                    if is_own(&overlay) =>
                {
                    let event = Event {
                        name: message.kind,
                        payload: message.envelope,
                        handle_each: true,
                        ..Event::default()
                    };
                    wanted.push(Wanted::Publish { overlay, event });
                }
                Output::Happened { overlay, happened: Happened::Published { by, message } } => {
                    let (id, payload) = (self.event_id(), message.first_text());
                    let name = message.kind;
                    let event = Event { id, name, payload, from: by, handle_each: true, ..Event::default() };
                    if let Some(view) = self.views.get_mut(&overlay) {
                        view.event(now, event);
                    }
                }
                Output::Open { overlay, settings } if !is_own(&overlay) => {
                    self.open(now, &overlay, &settings, out);
                }
                Output::Close { overlay } => self.close(&overlay, out),
                Output::Save => wanted.push(Wanted::Save(self.overlays.saved())),
                Output::Happened { .. } | Output::Open { .. } | Output::Reload => {}
            }
        }
        self.views.values_mut().for_each(|view| view.settle(now, out));
        wanted
    }

    /// Opens the ports of an overlay whose members speak the original's protocol.
    fn open(&mut self, now: Time, overlay: &str, settings: &Settings, out: &mut Outbox<NoMessage>) {
        let Some(known) = self.overlays.get(overlay) else { return };
        let around = Around {
            unix_ms: self.calendar.unix_ms(now),
            own_ip: self.own_ip,
            rng: self.rng.fork(),
            handlers: Handlers::new(self.handlers.clone(), self.next_token),
        };
        self.next_token += 1;
        self.views.insert(overlay.to_owned(), View::new(now, overlay, known, around));
        for at in settings.addresses() {
            self.ports_opened += 1;
            let port = PortId(FIRST_PORT + self.ports_opened);
            self.ports.insert(port, overlay.to_owned());
            out.outside(NetworkRequest::Listen { port, at, carries: Carries::Datagrams });
        }
    }

    fn close(&mut self, overlay: &str, out: &mut Outbox<NoMessage>) {
        if let Some(mut view) = self.views.remove(overlay) {
            view.end(out);
        }
        for (port, _) in self.ports.iter().filter(|(_, name)| *name == overlay) {
            out.outside(NetworkRequest::Shut { port: *port });
        }
        self.ports.retain(|_, name| *name != overlay);
    }

    /// The port from which to send to an address. Those of an overlay are opened in order: first the one for daemons, then the one for clients.
    fn port_to(&self, overlay: &str, to: SocketAddr) -> Option<PortId> {
        let mut ports = self.ports.iter().filter(|(_, name)| *name == overlay).map(|(port, _)| *port);
        let first = ports.next();
        if is_client(to.ip()) { ports.next_back().or(first) } else { first }
    }
}

/// Overlays of the original's protocol, as clients of all kinds use them.
impl Originals {
    /// Takes the result of a command. `false` if none of these has asked for it.
    pub(super) fn computed(&mut self, now: Time, token: u64, done: &Done) -> bool {
        self.views.values_mut().any(|view| view.computed(now, token, done))
    }

    pub(super) fn directories(&self) -> impl Iterator<Item = &Directory> {
        self.views.values().map(|view| &view.directory)
    }

    /// The addresses of the other members of an overlay that are alive.
    pub(super) fn living_members(&self, overlay: &str) -> Vec<SocketAddr> {
        self.views.get(overlay).map(View::living_members).unwrap_or_default()
    }

    /// What the daemon does with a request for one of these overlays.
    pub(super) fn request(
        &mut self,
        now: Time,
        overlay: &str,
        exchange: Exchange,
        request: &HttpRequest,
    ) -> Outcome {
        match self.views.get_mut(overlay) {
            Some(view) => view.request(now, exchange, request),
            None => Outcome::Respond(refused(404, "this overlay was removed")),
        }
    }

    /// The client of a request has gone. `false` if that was none of these.
    pub(super) fn client_gone(&mut self, exchange: Exchange) -> bool {
        self.views.values_mut().any(|view| view.closed(exchange))
    }

    /// Carries out a command. An error is a text for the client.
    pub(super) fn command(&mut self, now: Time, overlay: &str, command: Command) -> Result<(), String> {
        match command {
            Command::Publish { event } => self.publish(now, overlay, event),
            Command::Join { contact } => self.join(now, overlay, &contact),
            // The daemon leaves all overlays.
            Command::Leave => Ok(()),
            _ => Err(MISSING.to_owned()),
        }
    }

    fn publish(&mut self, now: Time, overlay: &str, event: Event) -> Result<(), String> {
        if event.name.len() + event.payload.len() > EVENT_BYTES_MAX {
            return Err(format!(
                "an event of this overlay has at most {EVENT_BYTES_MAX} bytes with its name"
            ));
        }
        let id = if event.id == 0 { self.event_id() } else { event.id };
        let (Some(known), Some(view)) = (self.overlays.get_mut(overlay), self.views.get_mut(overlay)) else {
            return Err("this overlay was removed".to_owned());
        };
        let event = Event { id, from: known.settings().member_name.clone(), ..event };
        known.publish(now, &event);
        view.event(now, event);
        Ok(())
    }

    /// Adds a seed.
    fn join(&mut self, now: Time, overlay: &str, contact: &str) -> Result<(), String> {
        let known = self.overlays.get(overlay).ok_or("this overlay was removed")?;
        let mut settings = known.settings().clone();
        let ip = seed(contact, settings.port)?;
        let seeds = settings.racks.entry(settings.rack_name.clone()).or_default();
        if !seeds.contains(&ip) {
            if seeds.len() >= SEEDS_MAX {
                return Err(format!("an overlay has at most {SEEDS_MAX} seeds"));
            }
            seeds.push(ip);
            self.overlays.configure(now, overlay, settings);
        }
        Ok(())
    }

    fn event_id(&mut self) -> u128 {
        u128::from(self.rng.number()) << 64 | u128::from(self.rng.number())
    }
}
