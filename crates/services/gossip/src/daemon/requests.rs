//! Routes network events, HTTP requests and DNS queries to the right cluster. A cluster uses either ovid's
//! native protocol or that of gossiperl, an older gossip daemon. gossiperl calls clusters *overlays*.

#[cfg(test)]
mod tests;

use std::borrow::Cow;

use log::{error, info};
use ovid_agent::text::metrics::{CONTENT_TYPE, Page};
use ovid_agent::time::Time;
use ovid_agent::{
    Conn, Exchange, HttpRequest, HttpResponse, NetworkEvent, NetworkRequest, Opening, Outbox, PortId,
};
use ovid_service::consul_kv::check_tenant;

use super::acl::Rights;
use super::bridge::GossiperlBridge;
use super::consul::indenter::Indenter;
use super::consul::listing::Listing;
use super::consul::{self, Outcome};
use super::directory::Directory;
use super::dns::{self, Questions, Transport};
use super::long_responses::{Body, LongResponse};
use super::model::Command;
use super::overlay::Overlay;
use super::quorum::packet::Local;
use super::settings::Settings;
use super::{DNS_DATAGRAMS, DNS_STREAMS, Gossip, HTTP, Pending, overlay, page, prometheus, quorum, refused};

/// The paths that concern all clusters at once.
const DAEMON_WIDE: [&str; 3] = ["/metrics", "/ui/overlays", "/v1/catalog/datacenters"];
/// The paths outside Consul's API whose responses grow with the cluster.
const LISTS: [&str; 4] = ["/sd/prometheus", "/api/members", "/api/services", "/ui/state"];

/// The cluster that a request addresses.
pub(super) enum Addressee {
    /// The index of a cluster that uses the native protocol.
    Own(usize),
    /// The name of an overlay that uses gossiperl's protocol.
    Gossiperl(String),
}

impl Gossip {
    pub(super) fn network(&mut self, now: Time, event: NetworkEvent<'_>, out: &mut Outbox<Local>) {
        if self.loader_event(now, &event, out)
            || self.overlays.first_mut().is_some_and(|first| self.quorum.network(&event, first))
        {
            return;
        }
        match event {
            NetworkEvent::HttpRequest { port, exchange, request } => {
                self.http(now, port, exchange, request, out);
            }
            NetworkEvent::HttpClosed { exchange } => {
                self.reads.forget(exchange);
                self.quorum.client_disconnected(exchange);
                let is_handled =
                    self.bridge.as_mut().is_some_and(|bridge| bridge.client_disconnected(exchange));
                if !is_handled {
                    let _ = self.overlays.iter_mut().any(|overlay| overlay.client_disconnected(exchange));
                }
            }
            NetworkEvent::Datagram { port: DNS_DATAGRAMS, from, bytes } => {
                if let Some(bytes) = self.answer_dns(bytes, Transport::Udp) {
                    out.outside(NetworkRequest::Datagram {
                        port: DNS_DATAGRAMS,
                        to: from,
                        bytes: bytes.into(),
                    });
                }
            }
            NetworkEvent::Opened { conn, by: Opening::Accepted(DNS_STREAMS), .. } => {
                self.dns_connections.insert(conn, Questions::default());
            }
            NetworkEvent::Bytes { conn, bytes } if self.dns_connections.contains_key(&conn) => {
                self.answer_stream(conn, bytes, out);
            }
            NetworkEvent::Closed { conn, .. } if self.dns_connections.remove(&conn).is_some() => {}
            NetworkEvent::Listening { port, at } if port.0 < overlay::FIRST_PORT => {
                info!("gossip: {} at={at}", if port.0 >= HTTP.0 { "http" } else { "dns" });
            }
            NetworkEvent::NotListening { port, why } if port.0 < overlay::FIRST_PORT => {
                error!("gossip: port not open why=\"{why}\"");
            }
            event => {
                if self.bridge.as_mut().is_some_and(|bridge| bridge.network(now, &event)) {
                    return;
                }
                for overlay in &mut self.overlays {
                    if overlay.network(now, &event, out) {
                        break;
                    }
                }
            }
        }
    }

    fn answer_dns(&mut self, question: &[u8], transport: Transport) -> Option<Vec<u8>> {
        // Call the free function `directories`, because the method of that name would borrow all of `self`,
        // and `self.dns` must be borrowed mutably.
        let directories = directories(&self.settings, &self.overlays, self.bridge.as_ref());
        let dns = self.dns.as_mut()?;
        if !self.tokens.are_checked() {
            return dns.answer(&directories, question, transport);
        }
        let Some(rights) = self.tokens.dns_rights() else { return dns::failure(question) };
        let seen: Vec<Cow<'_, Directory>> = directories.iter().map(|it| it.seen_with(&rights)).collect();
        dns.answer(&seen.iter().map(Cow::as_ref).collect::<Vec<_>>(), question, transport)
    }

    fn directories(&self) -> Vec<&Directory> {
        directories(&self.settings, &self.overlays, self.bridge.as_ref())
    }

    fn answer_stream(&mut self, conn: Conn, bytes: &[u8], out: &mut Outbox<Local>) {
        let Some(questions) = self.dns_connections.get_mut(&conn) else { return };
        for question in questions.read(bytes) {
            if let Some(answer) = self.answer_dns(&question, Transport::Tcp) {
                out.outside(NetworkRequest::Frames { conn, bytes: dns::framed(&answer).into() });
            }
        }
    }

    fn http(
        &mut self,
        now: Time,
        port: PortId,
        exchange: Exchange,
        request: &HttpRequest,
        out: &mut Outbox<Local>,
    ) {
        if let Err(response) = self.settings.restrictions.screen(request) {
            return out.respond(exchange, response);
        }
        if GossiperlBridge::is_route(request) {
            // Handle this before the daemon's own checks, because gossiperl's REST API has its own users
            // and tokens.
            if let Some(bridge) = &mut self.bridge {
                out.respond(exchange, bridge.rest(now, request));
            }
            return;
        }
        let path = request.segments();
        match self.admit(port, request, &path) {
            Ok((request, rights)) => self.route(now, exchange, (&path, &request, &rights), out),
            Err(response) => out.respond(exchange, response),
        }
    }

    fn route(
        &mut self,
        now: Time,
        exchange: Exchange,
        (path, request, rights): (&[&str], &HttpRequest, &Rights),
        out: &mut Outbox<Local>,
    ) {
        if let Err(response) = check_tenant(request) {
            return out.respond(exchange, response);
        }
        if request.method == "PUT" && request.path == "/v1/agent/reload" {
            return self.request_reload(exchange, out);
        }
        let is_read = request.method == "GET";
        if is_read && DAEMON_WIDE.contains(&&*request.path) {
            return self.reads.push(now, exchange, request);
        }
        let index = match self.overlay_of(request) {
            Ok(Addressee::Own(index)) => index,
            Ok(Addressee::Gossiperl(name)) => {
                return self.gossiperl_request(now, &name, exchange, (request, rights), out);
            }
            Err(response) => return out.respond(exchange, response),
        };
        let overlay = &mut self.overlays[index];
        if quorum::is_route(path) {
            return match index {
                0 => self.quorum.request(now, exchange, (request, rights), overlay, out),
                _ => out.respond(exchange, refused(501, "a daemon serves keys only in its first cluster")),
            };
        }
        if let Some(response) = self.quorum.status(path).filter(|_| is_read && index == 0) {
            return out.respond(exchange, response);
        }
        if is_read && (path.starts_with(&["v1"]) || LISTS.contains(&&*request.path)) {
            return match overlay.consul.hold(now, &overlay.directory.seen_with(rights), exchange, request) {
                Ok(true) => {}
                Ok(false) => self.reads.push(now, exchange, request),
                Err(response) => out.respond(exchange, response),
            };
        }
        if let Some(response) = overlay.page.request_with(now, exchange, request, rights) {
            return out.respond(exchange, response);
        }
        match path {
            ["v1", ..] => match overlay.consul.write(&overlay.directory, request) {
                Ok((Some(command), response)) => {
                    self.command(
                        now,
                        Pending { exchange, overlay: index, command, response },
                        (request, rights),
                        out,
                    );
                }
                Ok((None, response)) | Err(response) => out.respond(exchange, response),
            },
            ["api", path @ ..] => self.api(now, index, exchange, (path, request, rights), out),
            _ => out.respond(exchange, refused(404, "not found; the web page is at /")),
        }
    }

    /// Queues the blocking queries whose result has changed or whose time is up.
    pub(super) fn wake_blocking_queries(&mut self, now: Time) {
        for overlay in &mut self.overlays {
            for (exchange, request) in overlay.consul.take_due(now, &overlay.directory) {
                self.reads.push(now, exchange, &request);
            }
        }
    }

    /// Computes one response, and sends it to all clients that wait for it.
    pub(super) fn answer_read(&mut self, now: Time, out: &mut Outbox<Local>) {
        self.long_responses.advance(out);
        if self.long_responses.is_full() || self.quorum.has_incomplete_nodes() {
            return;
        }
        let Some((request, exchanges)) = self.reads.pop(now) else { return };
        let rights = self.authorize(&request);
        if let (Ok(Addressee::Own(index)), Ok(rights)) = (self.overlay_of(&request), &rights)
            && let contact = self.quorum.catalog_contact(now, &self.overlays[index], index == 0)
            && let Some((listing, response)) =
                Listing::start(&self.overlays[index].directory.seen_with(rights), contact, &request)
        {
            let (exchanges, body) = (exchanges.into_iter().collect(), Some(Body::Listing(Box::new(listing))));
            let indenter = request.param("pretty").map(|_| Indenter::default());
            return self.long_responses.push(now, LongResponse { exchanges, response, body, indenter });
        }
        let response = HttpResponse::from(rights.map(|rights| self.read(now, &request, &rights)));
        for exchange in exchanges {
            out.respond(exchange, response.clone());
        }
    }

    fn read(&mut self, now: Time, request: &HttpRequest, rights: &Rights) -> HttpResponse {
        if let Some(response) = self.daemon_wide_response(request, rights) {
            return response;
        }
        let Ok(Addressee::Own(index)) = self.overlay_of(request) else { return consul::no_datacenter() };
        if request.path == "/ui/state" {
            return self.overlays[index].page.state(now, rights);
        }
        let overlay = &self.overlays[index];
        let directory = overlay.directory.seen_with(rights);
        match &*request.path {
            "/sd/prometheus" => prometheus::targets(&directory, request),
            "/api/members" => HttpResponse::json(&overlay.member_list(now, &directory)),
            "/api/services" => HttpResponse::json(&Overlay::service_list(&directory)),
            _ => {
                let dns = self.settings.dns.map(|at| (at, &*self.settings.domain));
                let has_acls = self.tokens.are_checked();
                let contact = Some(self.quorum.catalog_contact(now, overlay, index == 0));
                consul::read(
                    &directory,
                    consul::Local { dns, cluster: Some(&overlay.cluster), has_acls, contact },
                    request,
                )
            }
        }
    }

    /// Handles a request that concerns all clusters at once. Returns `None` for any other request.
    fn daemon_wide_response(&self, request: &HttpRequest, rights: &Rights) -> Option<HttpResponse> {
        Some(match request.segments()[..] {
            ["metrics"] => {
                let mut page = Page::default();
                prometheus::add_counts(&mut page, &self.directories());
                self.quorum.add_metrics(&mut page);
                HttpResponse::new(CONTENT_TYPE, page.finish())
            }
            ["ui", "overlays"] => {
                let seen: Vec<_> = self.directories().iter().map(|known| known.seen_with(rights)).collect();
                page::choices(&seen.iter().map(Cow::as_ref).collect::<Vec<_>>())
            }
            ["v1", "catalog", "datacenters"] => {
                let names: Vec<&str> = self.directories().iter().map(|known| known.overlay()).collect();
                consul::datacenters(&names)
            }
            _ => return None,
        })
    }

    /// Forwards a request to an overlay that uses gossiperl's protocol.
    fn gossiperl_request(
        &mut self,
        now: Time,
        overlay: &str,
        exchange: Exchange,
        request: (&HttpRequest, &Rights),
        out: &mut Outbox<Local>,
    ) {
        let Some(bridge) = &mut self.bridge else { return };
        match bridge.request(now, overlay, exchange, request) {
            Outcome::Respond(response) => out.respond(exchange, response),
            Outcome::Wait => {}
            Outcome::Carry { command, response } => {
                let leaves = *command == Command::Leave;
                let result = bridge.command(now, overlay, *command);
                out.respond(exchange, result.map(|()| response).map_err(|why| consul::refusal(&why)));
                if leaves {
                    self.leave(now, out);
                    out.stop();
                }
            }
        }
    }

    /// The cluster that a request names in its `overlay` parameter or in Consul's `dc` parameter. The default
    /// is the first cluster.
    pub(super) fn overlay_of(&self, request: &HttpRequest) -> Result<Addressee, HttpResponse> {
        let known: Vec<&str> = self.directories().iter().map(|known| known.overlay()).collect();
        let wanted = request.param("overlay").or_else(|| request.param("dc")).filter(|name| !name.is_empty());
        let found = match &wanted {
            None => known.first(),
            Some(wanted) => {
                let exact = known.iter().find(|name| *name == wanted);
                exact.or_else(|| known.iter().find(|name| name.eq_ignore_ascii_case(wanted)))
            }
        };
        let Some(name) = found else {
            if request.segments()[0] == "v1" {
                return Err(consul::no_datacenter());
            }
            let wanted = wanted.unwrap_or_default();
            return Err(refused(
                404,
                format!("unknown cluster {wanted:?}; this daemon has {}", known.join(", ")),
            ));
        };
        let own = self.overlays.iter().position(|overlay| overlay.name() == *name);
        Ok(own.map_or_else(|| Addressee::Gossiperl((*name).to_owned()), Addressee::Own))
    }
}

/// The directories of all clusters: first the configured clusters in order, then the overlays that gossiperl
/// clients have added.
fn directories<'d>(
    settings: &Settings,
    overlays: &'d [Overlay],
    bridge: Option<&'d GossiperlBridge>,
) -> Vec<&'d Directory> {
    let own = overlays.iter().map(|overlay| &overlay.directory);
    let mut all: Vec<&Directory> =
        own.chain(bridge.into_iter().flat_map(GossiperlBridge::directories)).collect();
    let index =
        |known: &&Directory| settings.overlays.iter().position(|overlay| overlay.name == known.overlay());
    all.sort_by_key(|known| index(known).unwrap_or(usize::MAX));
    all
}
