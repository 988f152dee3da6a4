//! Responds to other members' queries, and streams the responses to our own queries to the client.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpResponse, NetworkRequest, Outbox};
use serde_json::json;

use super::{Overlay, line};
use crate::daemon::cluster::MemberId;
use crate::daemon::events::{Events, Reply, Scope};
use crate::daemon::quorum::packet::Local;

impl Overlay {
    /// Starts a query and streams each response to the client as a line of JSON.
    pub(in crate::daemon) fn ask(
        &mut self,
        now: Time,
        exchange: Exchange,
        (name, payload): (&str, Bytes),
        scope: Scope,
        out: &mut Outbox<Local>,
    ) -> Result<(), String> {
        let asked = self.events.ask(now, name, payload, scope, &mut self.cluster);
        let id = asked.map_err(|error| error.to_string())?;
        self.own_queries.insert(id, exchange);
        let response = HttpResponse::new("application/x-ndjson", Bytes::new());
        out.respond(exchange, HttpResponse { open: true, ..response });
        Ok(())
    }

    /// Handles an HTTP client disconnect. Returns `false` if the request was not one of this cluster's
    /// streams.
    pub(in crate::daemon) fn client_disconnected(&mut self, exchange: Exchange) -> bool {
        self.consul.closed(exchange);
        let known = self.own_queries.len();
        self.own_queries.retain(|_, origin| *origin != exchange);
        self.page.closed(exchange) || self.own_queries.len() < known
    }

    /// Handles a query from a member.
    pub(super) fn on_query(&mut self, now: Time, origin: MemberId, name: &str, value: Option<Bytes>) {
        let own = self.member(self.cluster.own());
        let (Some(value), Some(own)) = (value, own) else { return };
        let Some((query, deadline)) = self.events.read_query(now, name, &value, &own) else { return };
        self.query_origins.retain(|_, (_, until)| *until > now);
        self.query_origins.insert(query.id, (origin, deadline));
        self.cluster.send(origin, Events::answer(query.id, None));
        let uptime = self.cluster.member(self.cluster.own()).map_or_default(|view| now.since(view.since));
        match query.name.as_str() {
            _ if self.handlers.answers(&query.name) => self.handlers.query(now, &query, deadline),
            "uptime" => self.answer(query.id, format_uptime(uptime).into()),
            "version" => self.answer(query.id, env!("CARGO_PKG_VERSION").into()),
            _ => {}
        }
    }

    /// Sends a response to the query's originator.
    pub(super) fn answer(&mut self, query: u128, payload: Bytes) {
        if let Some((origin, _)) = self.query_origins.get(&query) {
            self.cluster.send(*origin, Events::answer(query, Some(payload)));
        }
    }

    /// Handles a member's reply to one of our queries.
    pub(super) fn on_answer(&mut self, now: Time, from: MemberId, message: &Bytes, out: &mut Outbox<Local>) {
        let Some((query, reply)) = self.events.answered(now, from, message) else { return };
        let Some(to) = self.own_queries.get(&query).copied() else { return };
        let name = self.cluster.member(from).map_or_default(|view| view.record.name.to_string());
        let text = match reply {
            Reply::Acknowledged => json!({ "from": name }),
            Reply::Answered(payload) => json!({ "from": name, "payload": String::from_utf8_lossy(&payload) }),
        };
        out.outside(NetworkRequest::HttpBody { to, bytes: line(&text), last: false });
    }
}

/// Formats a duration as `3 days, 4:05:06`.
fn format_uptime(time: Duration) -> String {
    let (days, seconds) = (time.as_secs() / 86_400, time.as_secs() % 86_400);
    let clock = format!("{}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    match days {
        0 => clock,
        1 => format!("1 day, {clock}"),
        days => format!("{days} days, {clock}"),
    }
}
