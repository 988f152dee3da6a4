//! The *three-phase commit* lab: a playlist replicated on all servers. Each change is applied by all servers
//! or by none. The protocol is from Dale Skeen, "Nonblocking Commit Protocols", SIGMOD 1981. Each server
//! receives commands from a master, the lab's test driver.
//!
//! **Problem.** Any server may vote against a change, and any server may crash at any time. A live server
//! must never block on a crashed one. Two-phase commit does block: a participant that has voted yes and then
//! loses the coordinator cannot know what the coordinator told the client.
//!
//! **Assumptions.** Servers crash and restart with their disks intact. A lost link means that the peer has
//! crashed. A network partition therefore breaks the protocol: each side believes that the other has crashed,
//! and decides on its own.
//!
//! **The three phases.** The coordinator requests a vote from every participant. If all vote yes, it sends
//! `PreCommit`. Once all have acknowledged, it sends `Decide`. A server that has voted yes is *uncertain*
//! until `PreCommit` tells it that everyone voted yes, and *committable* afterwards. No server commits while
//! another live server is uncertain.
//!
//! **Termination protocol.** If the coordinator crashes, the next live server takes over and collects the
//! states of the others. If any server is committable, the new coordinator makes all of them committable and
//! commits. If all are uncertain, no server can have committed, so it aborts.
//!
//! **Total failure.** After all servers have crashed, the first one to restart may have missed changes. Each
//! server therefore keeps its *group* in its on-disk log. The group is the set of servers that are currently
//! participating, as far as that server knows. A restarted server waits until its whole group has recovered.
//! It can stop waiting earlier if another recovered server has logged a smaller group that excludes the
//! servers that are still down.
//!
//! **First start.** Initially all logs are empty, and the servers that are running form the first group. A
//! server that starts later joins in the same way as one that restarts. A server with an empty log cannot
//! distinguish a total failure from the very first start, so no server may start for the first time during a
//! total failure. For the same reason, a new server must connect to the running servers within half a second
//! of starting.
//!
//! **Invariants.**
//! - A message is sent only after the state that it reports is in the log. Until then, all other events wait.
//! - States are ordered by term and then by sequence number. A later state includes all decisions of an
//!   earlier one.
//! - Messages from the coordinator of an earlier term are ignored.
//!
//! **Differences from the paper.** Skeen does not specify how a coordinator is elected. We use numbered
//! terms, each with one coordinator. A joining server receives the whole playlist.

mod display;
mod driver;
mod inspection;
mod messages;
pub mod sim;
mod termination;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ovid_agent::time::Time;
use ovid_agent::{Peer, Request};

use self::driver::Driver;
pub(crate) use self::messages::{Body, Change, Flaw, Message, Open, State};
use self::messages::{Crash, Line};
use self::termination::FirstStart;

/// The agent `commit`: one server of the lab.
#[derive(Clone, Debug)]
pub struct Commit {
    id: u16,
    servers: u16,
    flaw: Option<Flaw>,
    /// The durable state.
    state: State,
    /// The term of the latest known coordinator. The coordinator of a term is server `term % servers`.
    term: u64,
    role: Role,
    /// The time until which a starting server waits for a coordinator before it begins an election.
    election_at: Option<Time>,
    /// Whether the server is *operational*, which means that it has joined a group since startup.
    operational: bool,
    /// Bootstrap state. It is `Some` if the server started with an empty log and has not yet joined a group.
    first_start: Option<FirstStart>,
    /// The servers that have crashed since this one joined the group.
    failed: BTreeSet<u16>,
    /// The changes requested by masters, in order.
    requests: VecDeque<(Request, Change)>,
    /// The master's request for the change that is in progress.
    current_request: Option<Request>,
    /// Whether the master has told this server to vote no next time.
    votes_no: bool,
    /// The last change on which this server voted no.
    refused: Option<Change>,
    /// A pending crash command from the master.
    crash: Option<Crash>,
    driver: Driver,
}

/// A server's role in the current term.
#[derive(Clone, Debug)]
enum Role {
    /// Follows the coordinator.
    Participant,
    /// A new coordinator that is collecting the states of the others.
    Elected(BTreeMap<u16, State>),
    /// A coordinator that is waiting for votes.
    Voting { awaited: BTreeSet<u16>, all_yes: bool },
    /// A coordinator that is waiting for acknowledgements.
    AwaitingAcks { awaited: BTreeSet<u16> },
    /// A coordinator with no change in progress.
    Idle,
}

/// Server `i` votes no if a URL has more than `i + URL_BYTES` bytes.
const URL_BYTES: usize = 5;

/// Event handlers.
impl Commit {
    /// Creates the server `id` in a cluster of `servers` servers.
    pub fn new(id: u16, servers: u16, flaw: Option<Flaw>) -> Self {
        let state = State { group: (0..servers).collect(), ..State::default() };
        Self {
            id,
            servers,
            flaw,
            state,
            term: 0,
            role: Role::Participant,
            election_at: None,
            operational: false,
            first_start: Some(FirstStart::default()),
            failed: BTreeSet::new(),
            requests: VecDeque::new(),
            current_request: None,
            votes_no: false,
            refused: None,
            crash: None,
            driver: Driver::new(flaw != Some(Flaw::NoLog)),
        }
    }

    fn obey(&mut self, line: Line, request: Option<Request>) {
        let answer = match (line, request) {
            (Line::Get(song), _) => {
                let url = self.state.playlist.get(&song).map_or("NONE", String::as_str);
                format!("resp {url}")
            }
            (Line::Change(change), Some(request)) => {
                self.requests.push_back((request, change));
                return self.advance();
            }
            (Line::VoteNo, _) => return self.votes_no = true,
            (Line::Crash(crash), _) => return self.crash = Some(crash),
            (Line::Unknown(line), _) => format!("error unknown command {line:?}"),
            (Line::Change(_), None) => return,
        };
        if let Some(request) = request {
            self.driver.reply(request, answer);
        }
    }

    /// Handles a message from another server.
    fn on_message(&mut self, peer: Peer, Message { from, term, body }: Message) {
        let is_new = self.driver.links.insert(from, peer).is_none();
        if let Some(first_start) = &mut self.first_start {
            first_start.unidentified.remove(&peer);
            if term > self.term {
                first_start.ahead.insert(from);
            }
        }
        if term > self.term {
            self.term = term;
            self.role = Role::Participant;
            self.elect();
        }
        if is_new {
            self.greet(peer);
            self.on_peer_up(from);
        }
        match body {
            // The sender's term is stale, so tell it the current one.
            Body::StateRequest if term < self.term => self.send([from], &Body::Hello),
            _ if term < self.term => {}
            // This server has not joined a group since it restarted, so these messages were meant for it
            // before the restart. Ignore them.
            Body::VoteRequest(_) | Body::PreCommit | Body::Decide(_) if !self.operational => {}
            Body::VoteRequest(change) => {
                let yes = self.votes_yes(&change);
                self.state.open = yes.then_some(Open { change, committable: false });
                self.send([from], &Body::Vote(yes));
            }
            Body::PreCommit => {
                self.make_committable();
                self.send([from], &Body::Ack);
            }
            Body::Decide(commit) => self.apply(commit),
            Body::StateRequest => {
                // Add the new coordinator to this server's group, so that neither server can recover from a
                // total failure without the other.
                self.state.group.insert(from);
                self.send([from], &Body::State(Box::new(self.state.clone()), self.operational));
            }
            Body::Group(state) => self.join(from, *state),
            body => self.on_response(from, body),
        }
    }

    /// Handles a participant's response.
    fn on_response(&mut self, from: u16, body: Body) {
        match (&mut self.role, body) {
            (Role::Voting { awaited, all_yes }, Body::Vote(yes)) => {
                awaited.remove(&from);
                *all_yes &= yes;
            }
            (Role::AwaitingAcks { awaited }, Body::Ack | Body::Joined) => {
                awaited.remove(&from);
            }
            (Role::Elected(states), Body::State(state, operational)) => {
                // If this server is operational, ignore the state of a restarted sender, because the
                // operational servers may have made decisions while the sender was down.
                let counts = operational || !self.operational;
                states.insert(from, if counts { *state } else { State::default() });
            }
            _ => return,
        }
        self.advance();
    }

    /// Handles a server that has become reachable.
    fn on_peer_up(&mut self, id: u16) {
        match self.role {
            Role::Elected(_) => self.send([id], &Body::StateRequest),
            _ => self.advance(),
        }
    }

    /// Handles the crash of another server.
    fn on_peer_down(&mut self, id: u16) {
        self.failed.insert(id);
        match &mut self.role {
            Role::Participant => return self.elect(),
            Role::Elected(states) => drop(states.remove(&id)),
            Role::Voting { awaited, all_yes } => *all_yes &= !awaited.remove(&id),
            Role::AwaitingAcks { awaited } => _ = awaited.remove(&id),
            Role::Idle => {}
        }
        self.advance();
    }
}

/// The coordinator's logic.
impl Commit {
    /// Advances the protocol until it has to wait for a response.
    fn advance(&mut self) {
        while self.take_step() {}
    }

    fn take_step(&mut self) -> bool {
        match &self.role {
            Role::Participant => {
                if self.operational {
                    self.abort_requests();
                }
                false
            }
            Role::Elected(_) => self.terminate(),
            Role::Voting { awaited, .. } | Role::AwaitingAcks { awaited } if !awaited.is_empty() => false,
            Role::Voting { all_yes: false, .. } if self.flaw != Some(Flaw::IgnoresNo) => self.decide(false),
            Role::Voting { .. } if self.flaw == Some(Flaw::TwoPhases) => self.decide(true),
            Role::Voting { .. } => {
                self.make_committable();
                self.broadcast(&Body::PreCommit)
            }
            Role::AwaitingAcks { .. } if self.state.open.is_some() => self.decide(true),
            Role::AwaitingAcks { .. } | Role::Idle => self.begin(),
        }
    }

    /// Starts the next change. If the set of reachable servers has changed, forms a new group first.
    fn begin(&mut self) -> bool {
        self.role = Role::Idle;
        let reachable: BTreeSet<u16> = self.driver.links.keys().copied().chain([self.id]).collect();
        if reachable != self.state.group || !self.failed.is_empty() {
            return self.form_group(reachable);
        }
        let Some((request, change)) = self.requests.pop_front() else { return false };
        self.current_request = Some(request);
        let all_yes = self.votes_yes(&change);
        self.state.open = Some(Open { change: change.clone(), committable: false });
        self.role = Role::Voting { awaited: self.others(), all_yes };
        self.send(self.others(), &Body::VoteRequest(change));
        true
    }

    fn decide(&mut self, commit: bool) -> bool {
        self.send(self.others(), &Body::Decide(commit));
        self.apply(commit);
        self.role = Role::Idle;
        true
    }

    fn form_group(&mut self, group: BTreeSet<u16>) -> bool {
        (self.state.group, self.state.term) = (group, self.term);
        self.state.number = self.state.number.saturating_add(1);
        self.enter_group();
        self.broadcast(&Body::Group(Box::new(self.state.clone())))
    }

    /// Sends `body` to the other members and waits for their acknowledgements.
    fn broadcast(&mut self, body: &Body) -> bool {
        self.role = Role::AwaitingAcks { awaited: self.others() };
        self.send(self.others(), body);
        true
    }

    /// The live members of the group, excluding this server.
    fn others(&self) -> BTreeSet<u16> {
        self.state.group.iter().copied().filter(|id| *id != self.id && !self.failed.contains(id)).collect()
    }
}

/// Logic shared by the coordinator and the participants.
impl Commit {
    /// Joins the group that a coordinator has formed.
    fn join(&mut self, coordinator: u16, state: State) {
        self.state = state;
        self.enter_group();
        self.abort_requests();
        self.send([coordinator], &Body::Joined);
    }

    fn enter_group(&mut self) {
        (self.operational, self.election_at, self.first_start) = (true, None, None);
        self.failed.clear();
        if self.state.open.is_none() {
            self.answer_change(false);
        }
    }

    fn votes_yes(&mut self, change: &Change) -> bool {
        let url_bytes = change.url.as_ref().map_or(0, String::len);
        let yes = !std::mem::take(&mut self.votes_no) && url_bytes <= usize::from(self.id) + URL_BYTES;
        if !yes {
            self.refused = Some(change.clone());
        }
        yes
    }

    fn make_committable(&mut self) {
        if let Some(open) = &mut self.state.open {
            open.committable = true;
        }
    }

    /// Applies the decision on the open change.
    fn apply(&mut self, commit: bool) {
        if let Some(Open { change: Change { song, url }, .. }) = self.state.open.take().filter(|_| commit) {
            match url {
                Some(url) => self.state.playlist.insert(song, url),
                None => self.state.playlist.remove(&song),
            };
        }
        self.state.number = self.state.number.saturating_add(1);
        self.answer_change(commit);
    }

    fn answer_change(&mut self, commit: bool) {
        if let Some(request) = self.current_request.take() {
            self.driver.reply(request, format!("ack {}", if commit { "commit" } else { "abort" }));
        }
    }

    /// Aborts the queued requests. Called on a participant, because only the coordinator accepts changes.
    fn abort_requests(&mut self) {
        for (request, _) in self.requests.drain(..) {
            self.driver.reply(request, "ack abort".to_owned());
        }
    }

    /// Sends a message. If the master has ordered a crash during this kind of message, the message may reach
    /// only some recipients, and the server then crashes.
    fn send(&mut self, to: impl IntoIterator<Item = u16>, body: &Body) {
        let crash = self.crash.take_if(|crash| crash.during == body.name());
        let reaches = crash.as_ref().and_then(|crash| crash.reaches.as_ref());
        for id in to.into_iter().filter(|id| reaches.is_none_or(|ids| ids.contains(id))) {
            self.driver.send(id, Message { from: self.id, term: self.term, body: body.clone() });
        }
        if crash.is_some() {
            self.driver.stop();
        }
    }
}
