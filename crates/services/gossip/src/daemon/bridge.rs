//! Connects the daemon to the clients and daemons of gossiperl, an older gossip daemon that this one
//! replaces. gossiperl calls a cluster an *overlay*. There are two cases:
//!
//! - A *native* cluster uses ovid's own protocol between members. Local gossiperl clients talk to its gossip
//!   port, as they would with gossiperl. Their messages become cluster events, and cluster events are
//!   delivered to the subscribed clients.
//! - A *gossiperl overlay* has its own ports and uses gossiperl's protocol between members. It is either
//!   configured that way or added through gossiperl's REST API. [`view`] makes such overlays available
//!   through DNS, the HTTP APIs and the web page.

mod subscribers;
mod view;
mod wiring;

pub(super) use self::subscribers::Stored as StoredSubscriber;

use std::net::{IpAddr, SocketAddr};

use log::{error, info};
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{
    Carries, Done, Exchange, HttpRequest, HttpResponse, NetworkEvent, NetworkRequest, Outbox, PortId,
};

use self::subscribers::StoredSubscribers;
use self::view::{UNSUPPORTED, View, ViewContext};
use super::acl::Rights;
use super::consul::Outcome;
use super::directory::Directory;
use super::gossiperl::clients::is_client;
use super::gossiperl::settings::seed;
use super::gossiperl::{Access, Happened, Host, Output, Overlays, Protocol, Saved, Settings, rest};
use super::handlers::{Handler, Handlers};
use super::model::{ClientNotification, Command, Event};
use super::quorum::packet::Local;
use super::refused;

pub(super) struct GossiperlBridge {
    overlays: Overlays,
    /// The ports of the gossiperl overlays, each with its overlay's name.
    ports: SortedMap<PortId, String>,
    ports_opened: u32,
    /// For each gossiperl overlay, the view that is served through DNS, the HTTP APIs and the web page.
    views: SortedMap<String, View>,
    subscribers: StoredSubscribers,
    calendar: Calendar,
    rng: Rng,
    own_ip: IpAddr,
    handlers: Vec<Handler>,
    /// The token for the next overlay that is opened. It identifies the commands that the overlay's event
    /// handlers run.
    next_token: u64,
}

/// An action that the daemon performs on behalf of gossiperl clients.
#[derive(Debug)]
pub(super) enum BridgeAction {
    /// Send a datagram from the port of a native cluster.
    Datagram {
        overlay: String,
        to: SocketAddr,
        bytes: bytes::Bytes,
    },
    /// Publish an event on a native cluster.
    Publish {
        overlay: String,
        event: Event,
    },
    Save(Saved),
}

/// The first token that identifies background work started by the bridge. All other components use smaller
/// tokens.
const FIRST_TOKEN: u64 = 1 << 63;
/// The first port id that the bridge uses.
const FIRST_PORT: u32 = 1 << 16;
/// The maximum combined size of an event's name and payload. The event must still fit in a datagram after
/// base64 encoding has made it a third larger.
const EVENT_BYTES_MAX: usize = 45_000;
/// The maximum number of seeds (addresses to join through) per overlay, including seeds added at runtime.
const SEEDS_MAX: usize = 1_024;

impl GossiperlBridge {
    /// `own_ip` is this daemon's advertised address.
    pub(super) fn new(access: Access, mut host: Host, own_ip: IpAddr, handlers: Vec<Handler>) -> Self {
        Self {
            calendar: host.calendar.clone(),
            rng: host.rng.fork(),
            overlays: Overlays::new(access, host),
            ports: SortedMap::new(),
            ports_opened: 0,
            views: SortedMap::new(),
            subscribers: StoredSubscribers::default(),
            own_ip,
            handlers,
            next_token: FIRST_TOKEN,
        }
    }

    /// Restores the overlays that clients added before a restart.
    pub(super) fn restore(&mut self, now: Time, saved: Saved) {
        self.overlays.restore(now, saved);
    }

    /// Adds a cluster from the daemon's configuration. For a native cluster, the bridge only serves gossiperl
    /// clients. For a gossiperl overlay, it also runs gossiperl's membership protocol.
    pub(super) fn add(&mut self, now: Time, name: &str, settings: Settings, protocol: Protocol) {
        match self.overlays.insert(now, name, settings, protocol) {
            Ok(_) => self.overlays.set_configured(name),
            Err(error) => {
                error!("gossip: gossiperl clients cannot use the overlay {name} why=\"{error}\"");
            }
        }
    }

    pub(super) fn is_route(request: &HttpRequest) -> bool {
        rest::is_route(request)
    }

    pub(super) fn rest(&mut self, now: Time, request: &HttpRequest) -> HttpResponse {
        self.overlays.rest(now, request)
    }

    /// Handles a datagram received on a native cluster's port. Returns `false` if it is not from a gossiperl
    /// client.
    pub(super) fn datagram(&mut self, now: Time, overlay: &str, from: SocketAddr, bytes: &[u8]) -> bool {
        self.overlays.datagram(now, overlay, from, bytes)
    }

    /// Forwards a native cluster's event or membership change to that cluster's gossiperl clients.
    pub(super) fn happened(&mut self, now: Time, overlay: &str, happened: ClientNotification) {
        let Some(overlay) = self.overlays.get_mut(overlay) else { return };
        match happened {
            ClientNotification::Event(event) => overlay.publish(now, &event),
            ClientNotification::Member(member) => overlay.member_changed(now, &member),
            ClientNotification::Forgotten(name) => overlay.member_forgotten(now, &name),
        }
    }

    /// Handles a network event. Returns `false` if it is not for a gossiperl overlay's port.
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

    pub(super) fn timeout(&mut self, now: Time, out: &mut Outbox<Local>) {
        if self.overlays.deadline().is_some_and(|deadline| deadline <= now) {
            self.overlays.timeout(now);
        }
        for (name, view) in &mut self.views {
            view.timeout(now, self.overlays.get(name), out);
        }
    }

    /// Tells the other daemons that this daemon is shutting down.
    pub(super) fn leave(&mut self, now: Time) {
        for name in self.views.keys() {
            if let Some(overlay) = self.overlays.get_mut(name) {
                overlay.leave(now);
            }
        }
    }

    /// Executes the overlays' pending outputs. Returns the actions that only the daemon can perform. `is_own`
    /// returns whether the named overlay is a native cluster.
    pub(super) fn flush(
        &mut self,
        now: Time,
        is_own: impl Fn(&str) -> bool,
        out: &mut Outbox<Local>,
    ) -> Vec<BridgeAction> {
        let mut actions = Vec::new();
        while let Some(output) = self.overlays.next_output() {
            match output {
                Output::Datagram { overlay, datagram } if is_own(&overlay) => {
                    actions.push(BridgeAction::Datagram { overlay, to: datagram.to, bytes: datagram.bytes });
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
                    actions.push(BridgeAction::Publish { overlay, event });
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
                Output::Save => actions.push(BridgeAction::Save(self.overlays.saved())),
                Output::Happened { .. } | Output::Open { .. } | Output::Reload => {}
            }
        }
        self.views.values_mut().for_each(|view| view.flush(now, out));
        actions
    }

    /// Opens the ports of an overlay that uses gossiperl's protocol.
    fn open(&mut self, now: Time, overlay: &str, settings: &Settings, out: &mut Outbox<Local>) {
        let Some(known) = self.overlays.get(overlay) else { return };
        let context = ViewContext {
            unix_ms: self.calendar.unix_ms(now),
            own_ip: self.own_ip,
            rng: self.rng.fork(),
            handlers: Handlers::new(self.handlers.clone(), self.next_token),
        };
        self.next_token += 1;
        self.views.insert(overlay.to_owned(), View::new(now, overlay, known, context));
        for at in settings.addresses() {
            self.ports_opened += 1;
            let port = PortId(FIRST_PORT + self.ports_opened);
            self.ports.insert(port, overlay.to_owned());
            out.outside(NetworkRequest::Listen { port, at, carries: Carries::Datagrams });
        }
    }

    fn close(&mut self, overlay: &str, out: &mut Outbox<Local>) {
        self.subscribers.may_have_orphans = true;
        if let Some(mut view) = self.views.remove(overlay) {
            view.end(out);
        }
        for (port, _) in self.ports.iter().filter(|(_, name)| *name == overlay) {
            out.outside(NetworkRequest::Shut { port: *port });
        }
        self.ports.retain(|_, name| *name != overlay);
    }

    /// The port to send from. An overlay's first port is for daemons, and its last port is for clients.
    fn port_to(&self, overlay: &str, to: SocketAddr) -> Option<PortId> {
        let mut ports = self.ports.iter().filter(|(_, name)| *name == overlay).map(|(port, _)| *port);
        let first = ports.next();
        if is_client(to.ip()) { ports.next_back().or(first) } else { first }
    }
}

/// Serves the gossiperl overlays through DNS, the HTTP APIs and the web page.
impl GossiperlBridge {
    /// Handles the result of an event handler's command. Returns `false` if no gossiperl overlay started the
    /// command.
    pub(super) fn computed(&mut self, now: Time, token: u64, done: &Done) -> bool {
        self.views.values_mut().any(|view| view.computed(now, token, done))
    }

    pub(super) fn directories(&self) -> impl Iterator<Item = &Directory> {
        self.views.values().map(|view| &view.directory)
    }

    /// The addresses of an overlay's other live members.
    pub(super) fn live_members(&self, overlay: &str) -> Vec<SocketAddr> {
        self.views.get(overlay).map_or_default(View::live_members)
    }

    /// Handles an HTTP request for a gossiperl overlay.
    pub(super) fn request(
        &mut self,
        now: Time,
        overlay: &str,
        exchange: Exchange,
        request: (&HttpRequest, &Rights),
    ) -> Outcome {
        match self.views.get_mut(overlay) {
            Some(view) => view.request(now, exchange, request),
            None => Outcome::Respond(refused(404, "this overlay was removed")),
        }
    }

    /// Handles an HTTP client disconnect. Returns `false` if the request was not an event stream of a
    /// gossiperl overlay's web page.
    pub(super) fn client_disconnected(&mut self, exchange: Exchange) -> bool {
        self.views.values_mut().any(|view| view.closed(exchange))
    }

    pub(super) fn end_streams(&mut self, out: &mut Outbox<Local>) {
        self.views.values_mut().for_each(|view| view.end(out));
    }

    /// Executes a client's command on an overlay. The error is a message for the client.
    pub(super) fn command(&mut self, now: Time, overlay: &str, command: Command) -> Result<(), String> {
        match command {
            Command::Publish { event } => self.publish(now, overlay, event),
            Command::Join { contact } => self.join(now, overlay, &contact),
            // The daemon handles this by leaving all overlays.
            Command::Leave => Ok(()),
            _ => Err(UNSUPPORTED.to_owned()),
        }
    }

    fn publish(&mut self, now: Time, overlay: &str, event: Event) -> Result<(), String> {
        if event.name.len() + event.payload.len() > EVENT_BYTES_MAX {
            return Err(format!(
                "in this overlay, an event's name and payload are limited to {EVENT_BYTES_MAX} bytes"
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

    /// Adds `contact` as a seed, which is an address to join through.
    fn join(&mut self, now: Time, overlay: &str, contact: &str) -> Result<(), String> {
        let known = self.overlays.get(overlay).ok_or("this overlay was removed")?;
        let mut settings = known.settings().clone();
        let ip = seed(contact, settings.port)?;
        let seeds = settings.racks.entry(settings.rack_name.clone()).or_default();
        if !seeds.contains(&ip) {
            if seeds.len() >= SEEDS_MAX {
                return Err(format!("an overlay is limited to {SEEDS_MAX} seeds"));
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
