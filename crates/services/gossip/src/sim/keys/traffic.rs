//! Delivers the clients' requests in a simulated world, and probes the cluster after the last fault.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{HttpRequest, Peer};
use ovid_sim::{HttpOutcome, HttpReply, RequestId, World};

use super::clients::{Action, Call, Clients, Reply};
use super::host::{Host, name_of};
use super::model::Op;
use super::sessions::TTL_MIN;
use crate::sim::HTTP;

pub(super) struct Traffic {
    pub(super) clients: Clients,
    tamper: fn(HttpRequest) -> HttpRequest,
    calls: SortedMap<RequestId, Call>,
    /// The requests that remain to be made after the last fault. Each is repeated until it succeeds.
    probes: VecDeque<(Peer, Probe)>,
    /// The request in flight for the first entry of `probes`.
    probing: Option<RequestId>,
    last_error: String,
    /// The folder that is watched after the last fault, and when its change was acknowledged.
    watched: Option<(usize, Option<Time>)>,
}

enum Probe {
    Call(Action),
    /// Starts a blocking query, without waiting for it.
    Watch(usize),
    /// Changes the watched key.
    Wake(usize),
}

const CALLS_MAX: usize = 32;
/// How soon a blocking query must return after a change. This is shorter than the interval at which a daemon
/// retries the query, so that a retry cannot hide a lost wakeup.
const WAKEUP_TIME_MAX: Duration = Duration::from_secs(3);

impl Traffic {
    pub(super) fn new(tamper: fn(HttpRequest) -> HttpRequest) -> Self {
        // The wait time of blocking queries is longer than the run, so only a change can end them.
        let clients = Clients::new(Duration::from_secs(600));
        let (calls, probes, probing, last_error, watched) = Default::default();
        Self { clients, tamper, calls, probes, probing, last_error, watched }
    }

    pub(super) fn act(&mut self, world: &mut World<Host>, peer: Peer, rng: &mut Rng) {
        if self.calls.len() < CALLS_MAX {
            let action = self.clients.choose(world.now(), &name_of(peer), rng);
            self.send(world, peer, action);
        }
    }

    /// Writes on every host, reads every folder, waits for sessions to expire, and ends all blocking queries.
    pub(super) fn begin_probes(&mut self, world: &mut World<Host>) {
        let (folder, sessions) = (self.clients.add_folder(), &self.clients.sessions);
        let on = |op| Probe::Call(Action::Key(folder, op));
        self.probes.extend(world.peers().map(|peer| (peer, on(Op::Put(0)))));
        let expiring = sessions.live.iter().filter(|id| sessions.all[*id].ttl == TTL_MIN);
        let expiries = expiring.map(|id| Action::Info(id.clone(), Duration::from_secs(1)));
        let wakeups = self.calls.values().filter_map(|call| match call.action {
            Action::Key(folder, Op::Watch(key, _)) => Some(Action::Key(folder, Op::Put(key))),
            _ => None,
        });
        let actions = self.clients.last_reads().chain(expiries).chain(wakeups);
        let peers: Vec<Peer> = world.peers().collect();
        self.probes.extend(peers.iter().copied().cycle().zip(actions.map(Probe::Call)));
        self.probes.extend(world.peers().map(|peer| (peer, Probe::Watch(folder))));
        // These reads give the blocking queries time to arrive.
        self.probes.extend(world.peers().map(|peer| (peer, on(Op::Get(1)))));
        self.probes.push_back((Peer(0), Probe::Wake(folder)));
        self.watched = Some((folder, None));
        self.probe(world);
    }

    pub(super) fn replied(&mut self, world: &mut World<Host>, reply: &HttpReply) {
        let Some(call) = self.calls.remove(&reply.to.id) else { return };
        let outcome = match &reply.outcome {
            HttpOutcome::Response(response) => Reply::Response {
                status: response.status,
                body: String::from_utf8_lossy(&response.body).into(),
            },
            HttpOutcome::Refused | HttpOutcome::NoAnswer => Reply::NotSent,
            HttpOutcome::Body { .. } | HttpOutcome::CutOff => Reply::Lost,
        };
        let is_answered = self.clients.finish(world.now(), &call, &outcome);
        if self.probing != Some(reply.to.id) {
            return;
        }
        self.last_error = format!("; the last response was: {}", reply.outcome);
        if is_answered
            && !matches!(&call.action, Action::Info(id, _) if self.clients.sessions.live.contains(id))
        {
            self.last_error.clear();
            if let Some((_, Probe::Wake(folder))) = self.probes.pop_front() {
                self.watched = Some((folder, Some(world.now())));
            }
        }
        self.probe(world);
    }

    pub(super) fn check_wakeups(&self, now: Time) -> Result<(), String> {
        let Some((watched, Some(changed_at))) = self.watched else { return Ok(()) };
        let is_late = |call: &Call| {
            matches!(call.action, Action::Key(folder, Op::Watch(..)) if folder == watched)
                && now.since(changed_at) > WAKEUP_TIME_MAX
        };
        self.calls.iter().find(|(_, call)| is_late(call)).map_or(Ok(()), |(id, _)| {
            Err(format!("{id} still blocks {WAKEUP_TIME_MAX:?} after the key {watched}/0 has changed"))
        })
    }

    pub(super) fn check_answered(&self, world: &World<Host>) -> Result<(), String> {
        let is_first = |id: RequestId| self.probing.is_none_or(|probing| probing == id);
        world.open_requests().find(|sent| is_first(sent.id)).map_or(Ok(()), |sent| {
            let HttpRequest { method, path, query, .. } = &sent.request;
            Err(format!(
                "{method} {path}?{query} on {} has not succeeded{}",
                name_of(sent.to),
                self.last_error
            ))
        })
    }

    /// Whether all probes and all other calls have ended.
    pub(super) fn is_done(&self) -> bool {
        self.watched.is_some() && self.calls.is_empty()
    }

    fn probe(&mut self, world: &mut World<Host>) {
        self.probing = None;
        while let Some(&(peer, ref probe)) = self.probes.front() {
            let action = match *probe {
                Probe::Call(ref action) => action.clone(),
                Probe::Wake(folder) => Action::Key(folder, Op::Put(0)),
                Probe::Watch(folder) => {
                    self.probes.pop_front();
                    self.send(world, peer, self.clients.watch(folder));
                    continue;
                }
            };
            self.probing = Some(self.send(world, peer, action));
            return;
        }
    }

    fn send(&mut self, world: &mut World<Host>, peer: Peer, action: Action) -> RequestId {
        let (call, request) = self.clients.start(world.now(), action);
        let id = world.request(peer, HTTP, (self.tamper)(request));
        self.calls.insert(id, call);
        id
    }
}
