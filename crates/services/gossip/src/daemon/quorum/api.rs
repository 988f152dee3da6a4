//! The HTTP endpoints that need the voters. The submodules turn requests into [`Call`]s, and this module
//! turns the store's replies into responses.

mod catalog;
mod keys;
mod permissions;
mod sessions;
mod sieve;
mod voters;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse, Outbox};
use ovid_service::consul_kv::{self, ReadOptions, error, with_index};
use ovid_service::message::{Needs, Response};
use serde_json::Value;

pub(super) use self::permissions::Requester;
pub(in crate::daemon) use self::sieve::Sieve;
pub(super) use self::voters::PendingChange;
use super::packet::{Change, json_of};
use super::store::{Command, Query, Read, Store};
use super::{Caller, Quorum, Reply};
use crate::daemon::acl::Rights;
use crate::daemon::consul::indenter::Indenter;
use crate::daemon::consul::{self, NO_VOTERS, fields::FieldError};
use crate::daemon::long_responses::{Body, LongResponse};
use crate::daemon::overlay::Overlay;
use crate::daemon::quorum::packet::Local;

/// A parsed HTTP request.
enum Call {
    Respond(HttpResponse),
    Command(Command),
    /// A command whose permission depends on the result of a read.
    Guarded {
        read: Read,
        command: Command,
    },
    Read {
        read: Read,
        options: ReadOptions,
        is_raw: bool,
    },
    Query {
        query: Query,
        is_stale: bool,
    },
    Change(Change),
}

/// What to do with the store's reply.
pub(super) enum Continuation {
    Respond {
        is_raw: bool,
        is_pretty: bool,
    },
    /// Like `Respond`, but if the blocking query times out, reads the current result and returns that.
    RespondOrRead {
        read: Read,
        is_stale: bool,
        is_raw: bool,
        is_pretty: bool,
    },
    /// Submits the command of a [`Call::Guarded`], if the client may.
    Authorize {
        command: Box<Command>,
        is_pretty: bool,
    },
    /// Fetches the external nodes, so that the client can read its own write from the catalog.
    FetchNodes,
    ShowNodes,
}

/// A command has to fit into one record of the log.
const COMMAND_BYTES_MAX: usize = 1_000_000;

/// Whether a request is for this module.
pub(in crate::daemon) fn is_route(path: &[&str]) -> bool {
    matches!(
        path,
        ["v1", "kv" | "session" | "txn", ..]
            | ["v1", "catalog", "register" | "deregister"]
            | ["v1", "operator", "raft", ..]
            | ["v1", "operator", "autopilot", "health"]
            | ["api", "voters" | "backup" | "restore"]
    )
}

impl Quorum {
    /// Handles a request whose path matches [`is_route`].
    pub(in crate::daemon) fn request(
        &mut self,
        now: Time,
        exchange: Exchange,
        (request, rights): (&HttpRequest, &Rights),
        overlay: &Overlay,
        out: &mut Outbox<Local>,
    ) {
        if self.has_incomplete_nodes() && matches!(request.segments()[..], ["v1", "session", "create"]) {
            self.held.insert(exchange, (request.clone(), rights.clone()));
            return;
        }
        let mut call =
            if self.has_voters() { self.parse(request, overlay) } else { Err(error(501, NO_VOTERS)) };
        let mut requester = request.user.clone().map(|token| Box::new(Requester::new(token, rights.clone())));
        if let Some(requester) = &mut requester {
            call = call.and_then(|call| requester.authorize(call));
        }
        let is_pretty = request.param("pretty").is_some();
        if let Err(response) = call.and_then(|call| self.start(now, (exchange, requester), call, is_pretty)) {
            out.respond(exchange, response);
        }
    }

    fn parse(&mut self, request: &HttpRequest, overlay: &Overlay) -> Result<Call, HttpResponse> {
        let directory = &overlay.directory;
        if consul_kv::is_route(request) {
            return keys::kv(request);
        }
        match (&*request.method, &request.segments()[1..]) {
            ("PUT", ["txn"]) => keys::txn(request),
            ("GET", ["backup"]) => keys::query(request, Query::Backup),
            ("POST", ["restore"]) => keys::restore(request),
            ("PUT", ["session", "create"]) => {
                self.last_call += 1;
                sessions::create(request, self.secret.derived(&self.last_call.to_be_bytes()), directory)
            }
            (_, ["session", path @ ..]) => sessions::existing(request, path),
            ("PUT", ["catalog", "register"]) => catalog::register(request, directory),
            ("PUT", ["catalog", "deregister"]) => catalog::deregister(request, directory),
            ("GET", ["voters"]) => Ok(Call::Respond(self.voter_list())),
            ("POST", ["voters"]) => request.json().map(Call::Change),
            ("GET", ["operator", "autopilot", "health"]) => {
                Ok(Call::Respond(self.autopilot_health(directory)))
            }
            (_, ["operator", "raft", path @ ..]) => self.operator(request, path, directory),
            (_, ["txn"] | ["catalog", _]) => {
                Err(error(405, "this endpoint needs PUT").with_header("allow", "PUT"))
            }
            _ => Err(consul::unknown(request)),
        }
    }

    /// Starts a call. Returns `Err` with the response, which may be a success, if the call completes
    /// immediately.
    fn start(
        &mut self,
        now: Time,
        (exchange, requester): (Exchange, Option<Box<Requester>>),
        call: Call,
        is_pretty: bool,
    ) -> Result<(), HttpResponse> {
        let (caller, respond) = (Caller::Http(exchange), Continuation::Respond { is_raw: false, is_pretty });
        self.check_history(&call)?;
        let then = match call {
            Call::Respond(response) => return Err(response),
            Call::Change(change) => return self.start_change(now, exchange, &change),
            Call::Command(command) => {
                self.admit(now, false, "; nothing was changed")?;
                let json = json_of(&command);
                if json.len() > COMMAND_BYTES_MAX {
                    // Keep the words "too large". Terraform looks for them to decide to split its state, and
                    // Vault to explain the error.
                    let why = format!(
                        "the request is too large: the limit is {COMMAND_BYTES_MAX} bytes, with values in base64"
                    );
                    return Err(error(413, why));
                }
                self.submit(now, caller, json, Needs::of::<Store>(&command));
                if matches!(command, Command::Register(_) | Command::Deregister { .. }) {
                    Continuation::FetchNodes
                } else {
                    respond
                }
            }
            Call::Guarded { read, command } => {
                self.admit(now, false, "; nothing was changed")?;
                self.query(now, caller, &Query::Read { read, after: 0 }, false, Duration::ZERO);
                Continuation::Authorize { command: Box::new(command), is_pretty }
            }
            Call::Query { query, is_stale } => {
                self.admit(now, is_stale, "")?;
                self.query(now, caller, &query, is_stale, Duration::ZERO);
                respond
            }
            Call::Read { read, options: ReadOptions { is_stale, index, wait }, is_raw } => {
                self.admit(now, is_stale, "")?;
                if index == 0 {
                    self.query(now, caller, &Query::Read { read, after: 0 }, is_stale, Duration::ZERO);
                    Continuation::Respond { is_raw, is_pretty }
                } else {
                    self.query(
                        now,
                        caller,
                        &Query::Read { read: read.clone(), after: index },
                        is_stale,
                        wait,
                    );
                    Continuation::RespondOrRead { read, is_stale, is_raw, is_pretty }
                }
            }
        };
        self.pending.insert(exchange, (then, requester));
        Ok(())
    }

    /// A daemon that has seen writes which the group has lost serves no keys, but can restore a backup.
    fn check_history(&self, call: &Call) -> Result<(), HttpResponse> {
        let is_remedy = matches!(
            call,
            Call::Respond(_)
                | Call::Change(_)
                | Call::Command(Command::Stage { .. } | Command::Restore { .. })
        );
        let loss = self.replacement().or_else(|| self.witness.problem());
        loss.filter(|_| !is_remedy).map_or(Ok(()), |why| Err(error(500, why)))
    }

    fn admit(&self, now: Time, is_stale: bool, consequence: &str) -> Result<(), HttpResponse> {
        if self.is_unavailable(now) && !(is_stale && self.target.is_some()) {
            return Err(error(500, self.no_leader() + consequence));
        }
        self.client.admit().map_err(|refusal| failure(&refusal))
    }

    pub(super) fn respond(
        &mut self,
        now: Time,
        exchange: Exchange,
        reply: Result<Reply, &Response>,
        out: &mut Outbox<Local>,
    ) {
        let Some((then, requester)) = self.pending.remove(&exchange) else { return };
        let (read, is_stale, then) = match (then, reply) {
            (Continuation::ShowNodes, reply) => {
                // Ignore a failed read of the nodes. The change is already committed, and the long poll will
                // deliver it later.
                reply.map(|reply| self.show_nodes(&reply)).ok();
                return self.node_updates.acknowledge(exchange, out);
            }
            (_, Err(response)) => return out.respond(exchange, failure(response)),
            (Continuation::Authorize { command, is_pretty }, Ok(reply)) => {
                let requester = requester.expect("only a requester's commands are guarded");
                let allowed = requester.authorize_command(&command, &reply);
                let call = Call::Command(*command);
                if let Err(response) =
                    allowed.and_then(|()| self.start(now, (exchange, None), call, is_pretty))
                {
                    out.respond(exchange, response);
                }
                return;
            }
            (Continuation::FetchNodes, Ok(reply)) if reply.status == 200 => {
                (Read::Nodes, false, Continuation::ShowNodes)
            }
            (Continuation::FetchNodes, Ok(reply)) => {
                return out.respond(exchange, self.response(now, reply, false));
            }
            (Continuation::RespondOrRead { read, is_stale, is_raw, is_pretty }, Ok(reply))
                if reply.is_unchanged() =>
            {
                (read, is_stale, Continuation::Respond { is_raw, is_pretty })
            }
            (
                Continuation::Respond { is_raw, is_pretty }
                | Continuation::RespondOrRead { is_raw, is_pretty, .. },
                Ok(reply),
            ) => {
                let is_json = !is_raw && !matches!(reply.body.first(), Some(b'n' | b'"'));
                let indenter = (is_pretty && is_json).then(Indenter::default);
                let body = requester.and_then(|requester| requester.into_sieve(&reply)).map(Body::Sieve);
                let response = self.response(now, reply, is_raw);
                if body.is_some() || indenter.is_some() {
                    return self.to_finish.push(LongResponse {
                        exchanges: vec![exchange],
                        response,
                        body,
                        indenter,
                    });
                }
                return out.respond(exchange, response);
            }
        };
        self.pending.insert(exchange, (then, requester));
        self.query(now, Caller::Http(exchange), &Query::Read { read, after: 0 }, is_stale, Duration::ZERO);
    }

    fn response(&self, now: Time, Reply { status, index, body }: Reply, is_raw: bool) -> HttpResponse {
        let parsed = || serde_json::from_slice::<Value>(&body).unwrap_or_default();
        let response = match body.first() {
            Some(b'n') => HttpResponse::empty(status),
            // As in Consul, the store answers a client's unknown session with this status.
            Some(b'"') if status == 500 => {
                error(status, parsed().as_str().unwrap_or_default()).not_a_refusal()
            }
            Some(b'"') => error(status, parsed().as_str().unwrap_or_default()),
            _ if is_raw => consul_kv::raw(
                STANDARD.decode(parsed()[0]["Value"].as_str().unwrap_or_default()).unwrap_or_default(),
            ),
            _ => HttpResponse::new("application/json", body).with_status(status),
        };
        with_index(response, index, self.store_contact(now))
    }
}

/// The response to a request that the store has not answered. Consul's clients retry after status 500.
fn failure(response: &Response) -> HttpResponse {
    // The outcome is unknown: a replica with a full disk rejects a command without knowing whether an earlier
    // attempt has reached the log.
    if response.status == 507 {
        return error(507, format!("the command may or may not be applied: {}", response.text()));
    }
    error(u16::try_from(response.status).ok().filter(|status| *status != 504).unwrap_or(500), response.text())
}

fn invalid(FieldError { field, why }: FieldError) -> HttpResponse {
    error(400, format!("{field}: {why}"))
}
