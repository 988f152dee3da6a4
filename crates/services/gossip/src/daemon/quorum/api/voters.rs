//! The endpoints that show and change the voters: `/api/voters`, `/v1/operator/raft` and `/v1/status`.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse, Outbox};
use ovid_service::consul_kv::error;
use serde_json::{Value, json};

use super::Call;
use crate::daemon::consul::{node_id, unknown};
use crate::daemon::directory::Directory;
use crate::daemon::quorum::Quorum;
use crate::daemon::quorum::group::LOCAL;
use crate::daemon::quorum::packet::Local;
use crate::daemon::quorum::packet::{Change, Packet, Status, json_of};

pub(in crate::daemon::quorum) struct PendingChange {
    link: u32,
    exchange: Exchange,
    until: Option<Time>,
    /// `None` while the change is in progress. Afterwards, the error message, which is empty on success.
    pub(in crate::daemon::quorum) error: Option<String>,
}

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for concurrent membership changes and leadership transfers.
const CHANGES_MAX: usize = 16;

impl Quorum {
    /// Answers `/v1/status/leader` and `/v1/status/peers`, if the cluster has voters.
    pub(in crate::daemon) fn status(&self, path: &[&str]) -> Option<HttpResponse> {
        match path {
            _ if !self.has_voters() => None,
            ["v1", "status", "leader"] => {
                Some(HttpResponse::json(&self.leader_name().map_or_default(|name| self.address_of(name))))
            }
            ["v1", "status", "peers"] => {
                let voters = self.group.seats().iter().filter(|seat| seat.votes);
                Some(HttpResponse::json(&voters.map(|seat| self.address_of(&seat.name)).collect::<Vec<_>>()))
            }
            _ => None,
        }
    }

    /// The members of the Raft group and the other candidates.
    pub(super) fn voter_list(&self) -> HttpResponse {
        let (seats, leader) = (self.group.seats(), self.leader_name());
        let names: BTreeSet<&String> =
            seats.iter().map(|seat| &seat.name).chain(self.group.candidates.keys()).collect();
        let describe = |name: &String| {
            let (seat, status) = (seats.iter().find(|seat| seat.name == *name), self.group.status_of(name));
            let role = match seat {
                _ if leader == Some(name) => "leader",
                Some(seat) if seat.votes => "follower",
                Some(_) => "joining",
                None if seats.is_empty() && status.is_none() => "unknown",
                None => "standby",
            };
            let state = match status {
                None => "unreachable".to_owned(),
                Some(Status { trouble: Some(why), .. }) => format!("failed: {why}"),
                Some(status)
                    if self.target.is_some_and(|target| status.log.is_some() && status.log != target.log) =>
                {
                    "has the data of another group".to_owned()
                }
                Some(_) if leader.is_some() && seat.is_some_and(|seat| !seat.is_current) => {
                    "behind".to_owned()
                }
                Some(status) if seat.is_some() && leader.is_none() && !status.has_state => {
                    "has no complete copy".to_owned()
                }
                Some(Status { is_disk_full: true, .. }) => "disk full".to_owned(),
                Some(_) => "up".to_owned(),
            };
            json!({ "name": name, "address": self.address_of(name), "role": role, "state": state })
        };
        let problem = (!self.has_leader()).then(|| self.group.trouble());
        HttpResponse::json(&json!({
            "voters": names.into_iter().map(describe).collect::<Value>(), "problem": problem,
            "problems": self.problems(), "failure_tolerance": self.failure_tolerance(),
            "warnings": self.warnings().into_iter().collect::<Value>(),
        }))
    }

    /// Parses a request of `consul operator raft`. `path` follows `/v1/operator/raft`.
    pub(super) fn operator(
        &self,
        request: &HttpRequest,
        path: &[&str],
        directory: &Directory,
    ) -> Result<Call, HttpResponse> {
        let seats = self.group.seats();
        match (&*request.method, path) {
            ("GET", ["configuration"]) if !self.has_leader() && request.param("stale").is_none() => {
                Err(error(500, self.no_leader()))
            }
            ("GET", ["configuration"]) => {
                let servers = seats.iter().map(|seat| {
                    json!({
                        "ID": node_id(directory, &seat.name), "Node": seat.name, "Address": self.address_of(&seat.name),
                        "Leader": self.leader_name() == Some(&seat.name), "Voter": seat.votes, "ProtocolVersion": "3",
                    })
                });
                Ok(Call::Respond(HttpResponse::json(
                    &json!({ "Servers": servers.collect::<Value>(), "Index": 0 }),
                )))
            }
            ("DELETE", ["peer"]) => {
                let (id, address) =
                    (request.param("id"), request.param("address").filter(|address| !address.is_empty()));
                let is_meant = |name: &&String| {
                    id == Some(node_id(directory, name)) || address == Some(self.address_of(name))
                };
                let name = seats.iter().map(|seat| &seat.name).find(is_meant);
                let name = name.ok_or_else(|| error(400, "no voter has this id or address"))?;
                Ok(Call::Change(Change::Voters { add: Vec::new(), remove: vec![name.clone()] }))
            }
            _ => Err(unknown(request)),
        }
    }

    pub(super) fn start_change(
        &mut self,
        now: Time,
        exchange: Exchange,
        change: &Change,
    ) -> Result<(), HttpResponse> {
        if self.changes.len() >= CHANGES_MAX {
            return Err(error(429, "too many membership changes are in progress: try again later"));
        }
        let link = match (change, self.group.leader().filter(|_| self.has_leader())) {
            (Change::Recover, Some((_, leader, _))) => {
                return Err(error(409, format!("the group needs no recovery: {leader} is its leader")));
            }
            (Change::Recover, None)
                if self
                    .group
                    .own_status()
                    .is_some_and(|own| own.has_state || own.is_excluded || own.loss.is_some()) =>
            {
                LOCAL
            }
            (Change::Recover, None) => {
                return Err(error(409, "this daemon has no copy of the keys: use a voter that has one"));
            }
            (_, None) => return Err(error(500, self.no_leader())),
            (Change::Voters { add, .. }, Some((link, _, status))) => {
                if let Some(name) =
                    add.iter().find(|name| self.group.joinable(status.log).all(|able| able != *name))
                {
                    let why = format!(
                        "{name:?} cannot become a voter: it must run with --voters, be reachable, and hold no data from another group"
                    );
                    return Err(error(409, why));
                }
                link
            }
            (Change::Transfer(_), Some((link, ..))) => link,
        };
        self.last_call += 1;
        // Only a transfer needs a timeout here. Raft aborts a membership change if a new voter stops making
        // progress.
        let until = matches!(change, Change::Transfer(_)).then(|| now + TRANSFER_TIMEOUT);
        self.changes.insert(self.last_call, PendingChange { link, exchange, until, error: None });
        self.send(link, Packet::Change { call: self.last_call, json: json_of(change).into() });
        Ok(())
    }

    /// Responds to the changes that have a result or have timed out, or whose voter has disconnected.
    pub(in crate::daemon::quorum) fn finish_changes(&mut self, now: Time, out: &mut Outbox<Local>) {
        self.changes.retain(|_, PendingChange { link, exchange, until, error: result }| {
            let response = match result.take() {
                Some(why) if why.is_empty() => HttpResponse::empty(200),
                Some(why) => error(409, why),
                None if until.is_some_and(|until| until <= now) => error(409, "the transfer has timed out"),
                None if self.group.statuses().any(|(known, ..)| known == *link) => return true,
                None => error(
                    500,
                    "the leader is unreachable, so the outcome of the change is unknown: see `ovid gossip voters list`",
                ),
            };
            out.respond(*exchange, response);
            false
        });
    }

    pub(in crate::daemon::quorum) fn leader_name(&self) -> Option<&String> {
        self.group.leader().filter(|_| self.has_leader()).map(|(_, name, _)| name)
    }

    pub(in crate::daemon::quorum) fn address_of(&self, name: &str) -> String {
        self.group.candidates.get(name).map_or_default(|candidate| candidate.address.to_string())
    }
}
