//! Applies the ACLs to keys, sessions and external nodes.
//!
//! The daemon that a client talks to checks the request and filters the reply, so the log and the voters
//! know nothing of tokens.

use std::collections::BTreeMap;

use ovid_agent::{HttpResponse, Outbox};
use ovid_service::consul_kv::error;
use serde_json::{Value, json};

use super::sieve::{Items, Sieve};
use super::{Call, Continuation};
use crate::daemon::acl::Level::{self, List, Write};
use crate::daemon::acl::Resource::{Key, Node, Service, Session};
use crate::daemon::acl::{DENIED, Rights, Tokens};
use crate::daemon::quorum::packet::Local;
use crate::daemon::quorum::store::{self, Command, Op, Query, Read, Registration, Verb};
use crate::daemon::quorum::{Quorum, Reply};

/// A client that is subject to ACLs, while it waits for the store.
pub(in crate::daemon::quorum) struct Requester {
    token: String,
    rights: Rights,
    /// What the reply lists, if it is a list.
    items: Option<Items>,
}

impl Requester {
    pub(super) fn new(token: String, rights: Rights) -> Self {
        Self { token, rights, items: None }
    }

    /// Checks a call, and returns the call to make in its place.
    pub(super) fn authorize(&mut self, call: Call) -> Result<Call, HttpResponse> {
        let rights = &self.rights;
        match call {
            Call::Read { mut read, options, is_raw } => {
                authorize_read(rights, &read)?;
                self.items = match &mut read {
                    Read::Key(_) | Read::Nodes => None,
                    Read::Tree(prefix) => Some(Items::Entries { prefix: prefix.clone() }),
                    Read::Names { prefix, separator } => {
                        // A folder is listed only if it has a readable key, so the sieve needs all keys.
                        let sees_all = rights.allows_all(Key, prefix, Level::Read);
                        let separator = if sees_all { String::new() } else { std::mem::take(separator) };
                        Some(Items::Names { prefix: prefix.clone(), separator })
                    }
                    Read::Session(_) | Read::Sessions(_) => Some(Items::Sessions),
                };
                return Ok(Call::Read { read, options, is_raw });
            }
            Call::Command(Command::Write(ref op)) => authorize_op(rights, op)?,
            Call::Command(Command::Txn(ref ops)) | Call::Query { query: Query::Txn(ref ops), .. } => {
                authorize_txn(rights, ops)?;
                self.items = Some(Items::Results);
            }
            Call::Command(Command::CreateSession(_, ref session)) => {
                rights.require(Session, &session.lease.node, Write)?;
            }
            Call::Command(command) => {
                let read = match &command {
                    Command::Renew(id) | Command::Destroy(id) if !rights.allows_all(Session, "", Write) => {
                        Read::Session(id.clone())
                    }
                    Command::Register(_) | Command::Deregister { .. } => Read::Nodes,
                    _ => return Ok(Call::Command(command)),
                };
                return Ok(Call::Guarded { read, command });
            }
            // The rights for these follow from their routes.
            Call::Respond(_) | Call::Query { .. } | Call::Change(_) | Call::Guarded { .. } => {}
        }
        Ok(call)
    }

    /// Checks the command of a [`Call::Guarded`] against the reply to its read.
    pub(super) fn authorize_command(&self, command: &Command, reply: &Reply) -> Result<(), HttpResponse> {
        let unreadable =
            |why| error(500, format!("the store's reply is invalid: {why}; nothing was changed"));
        let node = |name: &str| {
            let nodes = serde_json::from_slice::<BTreeMap<String, store::Node>>(&reply.body);
            nodes.map(|mut nodes| nodes.remove(name)).map_err(unreadable)
        };
        match command {
            Command::Register(new) => authorize_register(&self.rights, new, node(&new.name)?.as_ref()),
            Command::Deregister { node: name, service, check } => {
                let known = node(name)?.unwrap_or_default();
                let of_check = known.checks.get(check).filter(|_| service.is_empty());
                let service = known.services.get(of_check.map_or(service, |check| &check.service));
                if service.is_some_and(|service| self.rights.allows(Service, &service.name, Write)) {
                    return Ok(());
                }
                self.rights.require(Node, name, Write)
            }
            _ => {
                let sessions: Vec<Value> = serde_json::from_slice(&reply.body).map_err(unreadable)?;
                let mut nodes = sessions.iter().map(|session| session["Node"].as_str().unwrap_or_default());
                nodes.try_for_each(|node| self.rights.require(Session, node, Write))
            }
        }
    }

    /// The filter for a successful reply, unless the client may see all of it.
    pub(super) fn into_sieve(self, reply: &Reply) -> Option<Sieve> {
        Sieve::new(self.rights, self.items.filter(|_| reply.status == 200)?, &reply.body)
    }
}

impl Quorum {
    /// Applies changed tokens to the blocking queries, and refuses those that are no longer allowed.
    pub(in crate::daemon) fn reauthorize(&mut self, tokens: &Tokens, out: &mut Outbox<Local>) {
        let mut refused = Vec::new();
        for (exchange, (then, requester)) in &mut self.pending {
            let Continuation::RespondOrRead { read, .. } = then else { continue };
            let result = match requester {
                Some(requester) => tokens.rights(Some(&requester.token)).and_then(|rights| {
                    requester.rights = rights;
                    authorize_read(&requester.rights, read)
                }),
                None => tokens.rights(None).map(drop),
            };
            refused.extend(result.err().map(|response| (*exchange, response)));
        }
        for (exchange, response) in refused {
            self.client_disconnected(exchange);
            out.respond(exchange, response);
        }
    }
}

fn authorize_read(rights: &Rights, read: &Read) -> Result<(), HttpResponse> {
    match read {
        Read::Key(key) => rights.require(Key, key, Level::Read),
        Read::Tree(prefix) | Read::Names { prefix, .. } if rights.guards_lists() => {
            rights.require(Key, prefix, List)
        }
        _ => Ok(()),
    }
}

fn authorize_op(rights: &Rights, Op { verb, key, .. }: &Op) -> Result<(), HttpResponse> {
    match verb {
        // As in Consul, the results of these are filtered instead.
        Verb::Get | Verb::GetOrEmpty | Verb::GetTree => Ok(()),
        Verb::CheckIndex | Verb::CheckSession => rights.require(Key, key, Level::Read),
        Verb::DeleteTree => rights.require_all(Key, key, Write),
        Verb::CheckNotExists
        | Verb::Set
        | Verb::Cas
        | Verb::Lock
        | Verb::Unlock
        | Verb::Delete
        | Verb::DeleteCas => rights.require(Key, key, Write),
    }
}

/// As in Consul, a forbidden operation fails the transaction like a condition that does not hold.
fn authorize_txn(rights: &Rights, ops: &[Op]) -> Result<(), HttpResponse> {
    let forbidden = ops.iter().enumerate().filter(|(_, op)| authorize_op(rights, op).is_err());
    let errors: Vec<Value> = forbidden.map(|(at, _)| json!({ "OpIndex": at, "What": DENIED })).collect();
    if errors.is_empty() {
        return Ok(());
    }
    Err(HttpResponse::json(&json!({ "Results": null, "Errors": errors })).with_status(409))
}

/// A registration needs the right to write what it adds and what it replaces. Repeating a node's address
/// and metadata needs none.
fn authorize_register(
    rights: &Rights,
    Registration { name, node: new, keeps_node }: &Registration,
    known: Option<&store::Node>,
) -> Result<(), HttpResponse> {
    let is_same =
        |known: &store::Node| *keeps_node || (&known.address, &known.meta) == (&new.address, &new.meta);
    if !known.is_some_and(is_same) {
        rights.require(Node, name, Write)?;
    }
    let both = || [Some(new), known].into_iter().flatten();
    let write_service = |id: &str| {
        let mut services = both().filter_map(|node| node.services.get(id));
        services.try_for_each(|service| rights.require(Service, &service.name, Write))
    };
    new.services.keys().try_for_each(|id| write_service(id))?;
    for check in new.checks.keys().flat_map(|id| both().filter_map(|node| node.checks.get(id))) {
        if check.service.is_empty() {
            rights.require(Node, name, Write)?;
        }
        write_service(&check.service)?;
    }
    Ok(())
}
