//! The rule that a box sends no plaintext outside loopback unless its settings have `"plain": true`.
//!
//! This file finds the violations that a configuration shows, so that a start, a check or a reload fails with
//! a remedy. An agent can also open a port or a connection later. The reactor refuses those
//! (`reactor/network.rs`).

use std::net::{IpAddr, SocketAddr};

use ovid_agent::grid::{BoxAddress, hosts};
use ovid_agent::time::Time;
use ovid_agent::{Input, NetworkRequest, Outbox, Output, Registry, Setup};
use ovid_log::replicated::LOG_ROUTE;
use ovid_log::types::make_any;

use super::{AgentId, BoxSettings, Configuration, Entry, OverlayChoice, own_attrs};

impl BoxSettings {
    /// Whether the box's links use mutual TLS. Its overlays then do so too, unless they opt out.
    #[doc(hidden)]
    pub fn encrypts_links(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.links)
    }

    /// Whether the control port uses TLS. With `plain` it does not, so that its clients need none.
    #[doc(hidden)]
    pub fn encrypts_control_port(&self) -> bool {
        !self.plain && self.control.is_some_and(|at| !is_loopback(at.ip()))
    }
}

impl Configuration {
    /// One error for each port and connection that the box at `on` must not use with the settings `own`.
    /// `place` is the address that the box's host name resolves to.
    #[doc(hidden)]
    pub fn plaintext_errors(
        &self,
        on: BoxAddress,
        place: IpAddr,
        own: &BoxSettings,
        registry: &Registry,
    ) -> Vec<String> {
        if own.plain {
            return Vec::new();
        }
        let or_plain = format!(
            "or on a trusted network give the box the setting \"plain\": true, as in \
             \"NAME\": {{\"type\": \"box\", \"box\": \"{on}\", \"attrs\": {{\"plain\": true}}}}"
        );
        let is_outside = |ip: IpAddr| !is_loopback(if ip == on.ip() { place } else { ip });
        let mut errors = Vec::new();
        if is_outside(on.ip()) && !own.encrypts_links() {
            errors.push(format!(
                "box {on} is outside loopback, and its links are not encrypted: give it \"tls\" with \
                 \"links\": true (`ovid cert` creates certificates), {or_plain}"
            ));
        }
        let agents = self.agents_on(on).flat_map(|(id, entry)| of_agent(id, entry, own, registry));
        for Unencrypted { what, at, remedy } in of_box(own).chain(agents).filter(|it| is_outside(it.at.ip()))
        {
            let at = hosts::shown(at);
            errors.push(format!(
                "box {on}: {what} at {at} is outside loopback, and is not encrypted: {remedy}, {or_plain}"
            ));
        }
        errors
    }
}

/// A port without TLS, of the box or of a server that the box connects to.
struct Unencrypted {
    what: String,
    at: SocketAddr,
    /// How to do without `plain`.
    remedy: &'static str,
}

fn of_box(own: &BoxSettings) -> impl Iterator<Item = Unencrypted> {
    let control = own.control.filter(|_| own.tls.is_none()).map(|at| Unencrypted {
        what: "the control port".to_owned(),
        at,
        remedy: "give the box \"tls\" (`ovid cert` creates certificates)",
    });
    let page = own.http.as_ref().filter(|http| !http.tls).map(|http| Unencrypted {
        what: "the status page".to_owned(),
        at: http.at,
        remedy: "give the box \"tls\" and add \"tls\": true to its setting \"http\"",
    });
    control.into_iter().chain(page)
}

fn of_agent(id: &AgentId, entry: &Entry, own: &BoxSettings, registry: &Registry) -> Vec<Unencrypted> {
    let mut found = Vec::new();
    let mut add =
        |what: &str, at, remedy| found.push(Unencrypted { what: format!("{what} of {id}"), at, remedy });
    let overlay = OverlayChoice::of(&entry.attrs, own.encrypts_links()).ok().flatten();
    if let Some(choice) = overlay.as_ref().filter(|choice| !choice.settings.tls) {
        let remedy = "give the box \"tls\" with \"links\": true, and the overlay no \"tls\": false";
        add("the overlay", choice.settings.at, remedy);
    }
    #[cfg(feature = "service")]
    for server in entry.jetstream().iter().flat_map(|choice| &choice.settings.servers) {
        if !server.tls {
            let remedy = "write it as tls://host:port, or pass --plain if this is `ovid chat serve`";
            add("the NATS server", server.address, remedy);
        }
    }
    for request in requests_at_start(id, entry, overlay.as_ref(), registry) {
        let (at, tls) = match request {
            NetworkRequest::Listen { at, carries, .. } => (at, carries.stream().map(|stream| stream.tls)),
            NetworkRequest::Serve { at, http, .. } => (at, Some(http.tls)),
            _ => continue,
        };
        match tls {
            Some(true) => {}
            Some(false) => {
                let remedy =
                    "give the box \"tls\" and the agent the attribute \"tls\": true if its type has one";
                add("the port", at, remedy);
            }
            None => add("the UDP port", at, "move it to loopback"),
        }
    }
    found
}

/// Starts a throwaway agent and returns its network requests. Only the agent knows which of its attributes
/// are ports, and starting it has no effect, because an agent does no I/O itself.
fn requests_at_start(
    id: &AgentId,
    entry: &Entry,
    overlay: Option<&OverlayChoice>,
    registry: &Registry,
) -> Vec<NetworkRequest> {
    let own = entry.routes.keys().filter(|name| !(entry.is_replicated() && *name == LOG_ROUTE));
    let mut routes: Vec<String> =
        own.chain(overlay.iter().flat_map(|it| it.routes.keys())).cloned().collect();
    routes.sort_unstable();
    let attrs = own_attrs(&entry.attrs);
    let mut setup = Setup::new(id.as_str(), &attrs, &routes, 0).with_log(entry.log.keeper());
    if let Some(part) = entry.part() {
        setup = setup.with_shard(part.index());
    }
    let Some(Ok(mut agent)) = make_any(registry, &entry.kind, &mut setup) else { return Vec::new() };
    let mut out = Outbox::new(false);
    // Only a message can fail to decode.
    let _ = agent.handle(Time::ZERO, Input::Start, &mut out);
    let request = |output| if let Output::Outside(request) = output { Some(request) } else { None };
    out.drain().filter_map(request).collect()
}

/// A host name other than `localhost` can resolve to any address at any time, so it is not loopback.
fn is_loopback(ip: IpAddr) -> bool {
    hosts::name_of(ip).map_or(ip.to_canonical().is_loopback(), |name| hosts::is_localhost(&name))
}
