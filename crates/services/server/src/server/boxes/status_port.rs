//! The HTTP port on which a box serves its own status as a page, as JSON and as metrics. The
//! box's `http` setting enables it.
//!
//! **Invariants.**
//! - Requests to this port never reach an agent.
//! - A timer is needed only while a client is subscribed to `/events`, or to retry opening the port.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use log::{info, warn};
use ovid_agent::grid::hosts;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse, HttpSettings, log_throttle, web};
use serde::Serialize;

use super::{BoxRole, metrics};
use crate::config::HttpPort;
use crate::server::core::Core;
use crate::server::outputs::{Action, ListenerId, Outputs};
use crate::server::status::line_of;

/// The maximum number of subscribers to `/events`.
const WATCHERS_MAX: usize = 64;
/// The interval between status events.
const EVENT_PERIOD: Duration = Duration::from_secs(1);
/// The delay before retrying a port that could not be opened.
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct StatusPort {
    wanted: Option<HttpPort>,
    /// The listener requested from the host (the event loop). It may not be open yet.
    listener: Option<ListenerId>,
    /// The time at which to retry opening the port.
    retry_at: Option<Time>,
    /// The number of failed attempts to open the port.
    not_opened: u64,
    /// The subscribers to `/events`.
    watchers: SortedSet<Exchange>,
    /// The time at which the next status event is due.
    event_at: Option<Time>,
}

/// All boxes in the configuration, for the status page.
#[derive(Debug, Serialize)]
struct Grid<'a> {
    /// The version of this program.
    version: &'static str,
    boxes: Vec<GridBox<'a>>,
}

#[derive(Debug, Serialize)]
struct GridBox<'a> {
    address: String,
    agents: Vec<&'a str>,
    /// The URL of the box's status page.
    #[serde(skip_serializing_if = "Option::is_none")]
    page: Option<String>,
}

impl StatusPort {
    /// Whether `listener` is the status port.
    pub(super) fn is(&self, listener: ListenerId) -> bool {
        self.listener == Some(listener)
    }

    pub(super) fn is_failing(&self) -> bool {
        self.retry_at.is_some()
    }

    /// The time at which [`Core::status_port_timeout`] must be called.
    pub(super) fn deadline(&self) -> Option<Time> {
        [self.retry_at, self.event_at].into_iter().flatten().min()
    }

    /// Removes a subscriber that has disconnected. Returns `false` if the request was not a subscription.
    pub(super) fn forget(&mut self, exchange: Exchange) -> bool {
        let was_watching = self.watchers.remove(&exchange);
        if self.watchers.is_empty() {
            self.event_at = None;
        }
        was_watching
    }

    fn close(&mut self, out: &mut Outputs) {
        if let Some(listener) = self.listener.take() {
            out.act(Action::Shut(listener));
        }
        for to in std::mem::take(&mut self.watchers) {
            out.act(Action::HttpBody { to, bytes: Bytes::new(), last: true });
        }
        (self.retry_at, self.event_at) = (None, None);
    }

    /// Asks the host to open the port. `own` is the box's IP address in the configuration. If that is a
    /// placeholder for a host name, `place` is the address that the name resolves to.
    fn open(&mut self, own: IpAddr, place: IpAddr, out: &mut Outputs) {
        let Some(HttpPort { at, tls, access }) = self.wanted.clone() else { return };
        let mut http = HttpSettings { tls, access, ..HttpSettings::default() };
        let ip = if at.ip() == own { place } else { at.ip() };
        if ip != at.ip() {
            // Allow requests that address the box by its own host name. They would otherwise be rejected if
            // the name resolves to a loopback address.
            http.access.origins.push(format!("http{}://{}", if tls { "s" } else { "" }, hosts::shown(at)));
        }
        let listener = out.new_listener();
        self.listener = Some(listener);
        out.act(Action::Serve { listener, at: SocketAddr::new(ip, at.port()), http: Box::new(http) });
    }

    fn send(&self, event: &Bytes, out: &mut Outputs) {
        for to in &self.watchers {
            out.act(Action::HttpBody { to: *to, bytes: event.clone(), last: false });
        }
    }
}

/// Opening and closing the port.
impl Core<BoxRole> {
    /// Opens, moves or closes the port to match a new configuration.
    pub(super) fn apply_status_port(&mut self) {
        let wanted = self.role.configuration.settings_of(self.role.address).http;
        let (role, outputs) = (&mut *self.role, &mut self.outputs);
        if role.status_port.wanted == wanted {
            if !role.status_port.watchers.is_empty() {
                role.status_port.send(&role.grid_event(), outputs);
            }
            return;
        }
        role.status_port.close(outputs);
        role.status_port.wanted = wanted;
        role.status_port.open(role.address.ip(), role.place.ip(), outputs);
    }

    /// Logs that the port is open, and warns if its address suggests clients that it would refuse.
    pub(super) fn status_port_opened(&self, at: SocketAddr) {
        let Some(HttpPort { access, .. }) = &self.role.status_port.wanted else { return };
        if !at.ip().is_loopback() && access.is_closed() {
            warn!(
                "server: the status page refuses other users and machines at={at}: add \"users\", \
                 \"tokens\" or \"admit_all\": true to the setting \"http\" of the box"
            );
        }
        info!("server: status page at={at}");
    }

    /// Schedules a retry after the port could not be opened.
    pub(super) fn status_port_not_opened(&mut self, why: &str, now: Time) {
        let port = &mut self.role.status_port;
        port.listener = None;
        port.retry_at = Some(now + RETRY_DELAY);
        if let Some(wanted) = &port.wanted
            && log_throttle::should_log(&mut port.not_opened)
        {
            let (at, so_far) = (hosts::shown(wanted.at), port.not_opened);
            warn!("server: cannot open the status page at={at} why=\"{why}\" so_far={so_far}");
        }
    }

    /// If due, sends the status to the subscribers of `/events`, and retries opening the port.
    pub(super) fn status_port_timeout(&mut self, now: Time) {
        let is_due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        if is_due(self.role.status_port.event_at) {
            let event = self.status_event(now);
            self.role.status_port.event_at = Some(now + EVENT_PERIOD);
            self.role.status_port.send(&event, &mut self.outputs);
        }
        if is_due(self.role.status_port.retry_at) {
            let role = &mut *self.role;
            role.status_port.retry_at = None;
            role.status_port.open(role.address.ip(), role.place.ip(), &mut self.outputs);
        }
    }
}

/// Requests.
impl Core<BoxRole> {
    /// Answers a request to this port.
    pub(super) fn serve_status(&mut self, request: &HttpRequest, now: Time) -> Exchange {
        let to = self.connections.new_exchange();
        let is_watching = request.path == "/events" && request.method == "GET";
        if is_watching && self.role.status_port.watchers.len() < WATCHERS_MAX {
            self.outputs.act(Action::Respond { to, response: HttpResponse::events() });
            let begin = [self.role.grid_event(), self.status_event(now)].concat();
            self.outputs.act(Action::HttpBody { to, bytes: begin.into(), last: false });
            let port = &mut self.role.status_port;
            port.watchers.insert(to);
            port.event_at.get_or_insert(now + EVENT_PERIOD);
        } else {
            let response = self.status_response(request, now);
            self.outputs.act(Action::Respond { to, response });
        }
        to
    }

    fn status_response(&self, request: &HttpRequest, now: Time) -> HttpResponse {
        let respond: &dyn Fn() -> HttpResponse = match &*request.path {
            "/" => &|| web::page(include_str!("status_port/status.html")),
            "/style.css" => &|| web::style(include_str!("status_port/status.css")),
            "/script.js" => &|| web::script(PAGE_SCRIPTS),
            "/status" => &|| HttpResponse::json(&self.report(now)).with_header("cache-control", "no-store"),
            "/metrics" => &|| {
                HttpResponse::new(metrics::CONTENT_TYPE, metrics::of(&self.report(now)))
                    .with_header("cache-control", "no-store")
            },
            "/events" if self.role.status_port.watchers.len() < WATCHERS_MAX => {
                // A HEAD request gets only the headers, without a subscription.
                &|| HttpResponse { open: false, ..HttpResponse::events() }
            }
            "/events" => &|| {
                let why = format!("{WATCHERS_MAX} clients are already subscribed");
                HttpResponse::error(503, why).with_header("retry-after", "5")
            },
            "/openapi.json" => &super::openapi::response,
            _ => {
                return HttpResponse::error(
                    404,
                    "there is no such page; try /, /status, /metrics or /openapi.json",
                );
            }
        };
        if ["GET", "HEAD"].contains(&&*request.method) {
            respond()
        } else {
            HttpResponse::error(405, "this page can only be read").with_header("allow", "GET, HEAD")
        }
    }

    fn status_event(&self, now: Time) -> Bytes {
        HttpResponse::event("status", &String::from_utf8_lossy(&line_of(&self.report(now))))
    }
}

impl BoxRole {
    /// The `grid` event, which tells the page about the configured boxes.
    fn grid_event(&self) -> Bytes {
        let boxes = self.configuration.agents_by_box().into_iter().map(|(on, agents)| GridBox {
            address: on.to_string(),
            agents: agents.into_iter().map(|(id, _)| id.as_str()).collect(),
            page: self.configuration.page_of(on),
        });
        let boxes = boxes.collect();
        let grid = Grid { version: env!("CARGO_PKG_VERSION"), boxes };
        HttpResponse::event("grid", &serde_json::to_string(&grid).expect("texts are always JSON"))
    }
}

/// The scripts of the page, in the order in which they run.
const PAGE_SCRIPTS: &[&str] = &[include_str!("status_port/status.js")];
