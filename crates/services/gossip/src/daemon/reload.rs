//! Reloads the configuration files.
//!
//! An agent cannot read files or receive signals, so a thread of `ovid gossip serve`, the *loader*, does
//! both. The daemon connects to the loader at startup and sends a shared secret. To request a reload, it
//! sends a request number. The loader responds with a [`Loaded`], and also sends an unsolicited one after
//! SIGHUP. Each message is one line.
//!
//! **Invariants.** A configuration is applied only if all of it is valid. After a reload, the daemon has the
//! services, checks, tags and restrictions that it would have after a restart.

use std::net::SocketAddr;

use log::{error, info, warn};
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::printable;
use ovid_agent::time::Time;
use ovid_agent::{
    Conn, Exchange, Framing, HttpResponse, NetworkEvent, NetworkRequest, Opening, Outbox, Stream,
};
use serde::{Deserialize, Serialize};

use super::model::HostSpec;
use super::overlay::Overlay;
use super::quorum::packet::Local;
use super::registrations::Registered;
use super::{Gossip, Restrictions, refused};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LoaderAddress {
    pub(crate) at: SocketAddr,
    pub(crate) secret: String,
}

/// The result of reading the configuration files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Loaded {
    /// The number of the request, or 0 after SIGHUP.
    pub(crate) request: u64,
    pub(crate) files: Result<(HostSpec, Restrictions), String>,
    pub(crate) warnings: Vec<String>,
}

/// The daemon's side of the connection to the loader.
#[derive(Debug, Default)]
pub(super) struct Reloads {
    link: Link,
    requests: u64,
    waiting: SortedMap<u64, Exchange>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Link {
    #[default]
    Absent,
    Connecting,
    Open(Conn),
}

/// The maximum size of a [`Loaded`] in JSON.
pub(crate) const LOADED_BYTES_MAX: usize = 32 << 20;
const WAITING_MAX: usize = 64;
/// The token of the connection. The clusters' tokens are much higher.
const TOKEN: u64 = 1;
const NO_LOADER: &str = "this daemon cannot read its configuration files again: restart it instead";

impl Gossip {
    pub(super) fn connect_to_loader(&mut self, out: &mut Outbox<Local>) {
        let Some(loader) = &self.settings.loader else { return };
        let stream = Stream { framing: Framing::Lines { line_bytes_max: LOADED_BYTES_MAX }, tls: false };
        out.outside(NetworkRequest::Connect { token: TOKEN, to: loader.at, stream });
        self.reloads.link = Link::Connecting;
    }

    /// Starts a reload. The client gets its response when the reload is complete.
    pub(super) fn request_reload(&mut self, exchange: Exchange, out: &mut Outbox<Local>) {
        let reloads = &mut self.reloads;
        if reloads.link == Link::Absent {
            return out.respond(exchange, refused(501, NO_LOADER));
        }
        if reloads.waiting.len() >= WAITING_MAX {
            return out.respond(
                exchange,
                refused(429, format!("{WAITING_MAX} reloads are in progress: try again later")),
            );
        }
        reloads.requests += 1;
        reloads.waiting.insert(reloads.requests, exchange);
        if let Link::Open(conn) = reloads.link {
            send_line(conn, &reloads.requests, out);
        }
    }

    /// Handles a network event. Returns `false` if it does not concern the loader.
    pub(super) fn loader_event(
        &mut self,
        now: Time,
        event: &NetworkEvent<'_>,
        out: &mut Outbox<Local>,
    ) -> bool {
        let Some(loader) = &self.settings.loader else { return false };
        let current = self.reloads.link;
        match *event {
            NetworkEvent::Opened { conn, by: Opening::Dialled(TOKEN), .. } => {
                self.reloads.link = Link::Open(conn);
                send_line(conn, &loader.secret, out);
                self.reloads.waiting.keys().for_each(|request| send_line(conn, request, out));
            }
            NetworkEvent::Lines { conn, ref lines } if current == Link::Open(conn) => {
                for line in lines.clone() {
                    match serde_json::from_slice(line) {
                        Ok(result) => self.loaded(now, result, out),
                        Err(_) => out.outside(NetworkRequest::HangUp { conn }),
                    }
                }
            }
            NetworkEvent::Unreachable { token: TOKEN, .. } => self.loader_lost(out),
            NetworkEvent::Closed { conn, .. } if current == Link::Open(conn) => self.loader_lost(out),
            _ => return false,
        }
        true
    }

    fn loader_lost(&mut self, out: &mut Outbox<Local>) {
        error!("gossip: {NO_LOADER}");
        for exchange in std::mem::take(&mut self.reloads).waiting.into_values() {
            out.respond(exchange, refused(500, NO_LOADER));
        }
    }

    fn loaded(&mut self, now: Time, loaded: Loaded, out: &mut Outbox<Local>) {
        let Loaded { request, files, mut warnings } = loaded;
        let result = files.map_err(rejected).and_then(|files| self.reload(now, files, &mut warnings, out));
        let response = match result {
            Ok(()) => {
                for warning in &warnings {
                    warn!("gossip: {}", printable(warning, ""));
                }
                info!("gossip: reloaded the configuration");
                HttpResponse::text(warnings.join("\n"))
            }
            Err(why) => {
                error!("gossip: {}", printable(&why, "\n"));
                refused(500, why).not_a_refusal()
            }
        };
        if let Some(exchange) = self.reloads.waiting.remove(&request) {
            out.respond(exchange, response);
        }
    }

    fn reload(
        &mut self,
        now: Time,
        (host, restrictions): (HostSpec, Restrictions),
        warnings: &mut Vec<String>,
        out: &mut Outbox<Local>,
    ) -> Result<(), String> {
        let wanted = |overlay: &Overlay| {
            let wanted = Registered::of(&self.storage, overlay.name(), &host, self.settings.remote_scripts);
            overlay.has_room_for(&wanted).map(|()| wanted)
        };
        let wanted: Vec<Registered> =
            self.overlays.iter().map(wanted).collect::<Result<_, _>>().map_err(rejected)?;
        self.settings.host = host;
        self.restrict(restrictions, out);
        let mut errors = Vec::new();
        for (overlay, wanted) in self.overlays.iter_mut().zip(wanted) {
            warnings.extend(wanted.warnings());
            errors.extend(overlay.converge(now, wanted));
            overlay.flush(now, out);
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(format!("the configuration was reloaded, except for {}", errors.join("; ")))
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn rejected(why: String) -> String {
    format!("the reload failed, and the previous configuration stays in effect: {why}")
}

fn send_line(conn: Conn, line: &impl std::fmt::Display, out: &mut Outbox<Local>) {
    out.outside(NetworkRequest::Frames { conn, bytes: format!("{line}\n").into() });
}
