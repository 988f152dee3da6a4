//! The lab *three-phase commit*: a playlist that all servers share. A change is made by all servers or by none.
//!
//! **Problem.** Any server may refuse a change, and any server may crash at any moment. No living server may ever have to wait for one that has crashed. In
//! two-phase commit it has to: if it has voted yes and then loses the coordinator, it cannot know what the coordinator has told the client.
//!
//! **Assumptions.** Servers crash and restart, with what their disks have. A lost link means that the other side has crashed. So a partition of the network
//! breaks the protocol: each side believes that the other one has crashed, and decides alone.
//!
//! **The three phases.** The coordinator asks all for their votes. If all say yes, it sends `PreCommit`. When all have acknowledged that, it sends `Decide`.
//! So nobody commits while another living server is *uncertain*: all are *committable*, which means they know that all have voted yes.
//!
//! **Termination.** If the coordinator crashes, the next living server takes over. It asks the others for their states. If one is committable, it makes all
//! committable, and commits. If all are uncertain, nobody can have committed, and it aborts.
//!
//! **Total failure.** A server that restarts alone may have missed changes. Its log has the *group*: the servers that took part when it last looked. It waits
//! until all of them are back, unless one that is back was in a smaller group, without those that are missing.
//!
//! **First start.** Servers with empty logs form the first group from those that are running, and a server that starts later joins it like one that restarts.
//! A server with an empty log cannot tell a total failure from the first start of all, so no server may start for the first time during a total failure.
//! For the same reason it must connect to the running servers within half a second of its first start.
//!
//! **Invariants.**
//! - A message leaves after the state that it tells of is in the log. Until then all other events wait.
//! - Of two states the one with the greater term and number is the later one, and has all earlier decisions.
//! - What a coordinator of an earlier term sends is ignored.
//!
//! Source: Dale Skeen, "Nonblocking Commit Protocols", SIGMOD 1981. The paper elects a coordinator by any means; here terms do it. A joining server gets the
//! whole playlist.

mod checks;
mod frame;
mod messages;
pub mod sim;
mod termination;
#[cfg(test)]
mod tests;
mod visible;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ovid_agent::time::Time;
use ovid_agent::{Peer, Request};

use self::frame::Frame;
pub use self::messages::{Body, Change, Flaw, Message, Open, State};
use self::messages::{Crash, Line};
use self::termination::FirstStart;

/// The agent `commit`: one server of the lab.
#[derive(Clone, Debug)]
pub struct Commit {
    id: u16,
    servers: u16,
    flaw: Option<Flaw>,
    /// What the log has.
    state: State,
    /// The term of the last coordinator that this server knows. Server `term % servers` coordinates it.
    term: u64,
    role: Role,
    /// After its start it waits until then for a coordinator.
    begins_at: Option<Time>,
    /// Whether it has joined a group since its start.
    works: bool,
    /// Present from a start with an empty log until the server joins a group.
    first_start: Option<FirstStart>,
    /// The servers that have crashed since it joined the group.
    failed: BTreeSet<u16>,
    /// Changes that masters have asked for, in order.
    requests: VecDeque<(Request, Change)>,
    /// Who has asked for the change that is voted on.
    asked: Option<Request>,
    /// Whether it votes no next time.
    votes_no: bool,
    /// The last change that it has refused.
    refused: Option<Change>,
    /// How it is to crash.
    crash: Option<Crash>,
    frame: Frame,
}

/// What a server does in its term.
#[derive(Clone, Debug)]
enum Role {
    /// It does what the coordinator says.
    Participant,
    /// It has taken over, and collects the states of the others.
    Elected(BTreeMap<u16, State>),
    /// It coordinates, and waits for the votes of these.
    Voting { awaited: BTreeSet<u16>, all_yes: bool },
    /// It coordinates, and waits for the acknowledgements of these.
    Spreading { awaited: BTreeSet<u16> },
    /// It coordinates, and has nothing to do.
    Idle,
}

/// Server i votes no if a URL has more than i + 5 bytes.
const URL_BYTES: usize = 5;

/// Events.
impl Commit {
    /// Server `id` of `servers`.
    pub fn new(id: u16, servers: u16, flaw: Option<Flaw>) -> Self {
        let state = State { group: (0..servers).collect(), ..State::default() };
        Self {
            id,
            servers,
            flaw,
            state,
            term: 0,
            role: Role::Participant,
            begins_at: None,
            works: false,
            first_start: Some(FirstStart::default()),
            failed: BTreeSet::new(),
            requests: VecDeque::new(),
            asked: None,
            votes_no: false,
            refused: None,
            crash: None,
            frame: Frame::new(flaw != Some(Flaw::NoLog)),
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
                return self.go_on();
            }
            (Line::VoteNo, _) => return self.votes_no = true,
            (Line::Crash(crash), _) => return self.crash = Some(crash),
            (Line::Unknown(line), _) => format!("error unknown command {line:?}"),
            (Line::Change(_), None) => return,
        };
        if let Some(request) = request {
            self.frame.reply(request, answer);
        }
    }

    /// Another server has sent something.
    fn received(&mut self, peer: Peer, Message { from, term, body }: Message) {
        let is_new = self.frame.links.insert(from, peer).is_none();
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
            self.found(from);
        }
        match body {
            // It does not know the present term.
            Body::StateRequest if term < self.term => self.send([from], &Body::Hello),
            _ if term < self.term => {}
            // This was sent before the receiver has restarted.
            Body::VoteRequest(_) | Body::PreCommit | Body::Decide(_) if !self.works => {}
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
                // From now on neither can work again after a total failure without asking the other.
                self.state.group.insert(from);
                self.send([from], &Body::State(Box::new(self.state.clone()), self.works));
            }
            Body::Group(state) => self.join(from, *state),
            body => self.answered(from, body),
        }
    }

    /// A participant has answered.
    fn answered(&mut self, from: u16, body: Body) {
        match (&mut self.role, body) {
            (Role::Voting { awaited, all_yes }, Body::Vote(yes)) => {
                awaited.remove(&from);
                *all_yes &= yes;
            }
            (Role::Spreading { awaited }, Body::Ack | Body::Joined) => {
                awaited.remove(&from);
            }
            (Role::Elected(states), Body::State(state, works)) => {
                // While some servers go on, one that has restarted has no say: they may have decided without it.
                let counts = works || !self.works;
                states.insert(from, if counts { *state } else { State::default() });
            }
            _ => return,
        }
        self.go_on();
    }

    /// Another server can be reached.
    fn found(&mut self, id: u16) {
        match self.role {
            Role::Elected(_) => self.send([id], &Body::StateRequest),
            _ => self.go_on(),
        }
    }

    /// Another server has crashed.
    fn lost(&mut self, id: u16) {
        self.failed.insert(id);
        match &mut self.role {
            Role::Participant => return self.elect(),
            Role::Elected(states) => drop(states.remove(&id)),
            Role::Voting { awaited, all_yes } => *all_yes &= !awaited.remove(&id),
            Role::Spreading { awaited } => _ = awaited.remove(&id),
            Role::Idle => {}
        }
        self.go_on();
    }
}

/// The coordinator.
impl Commit {
    /// Takes all steps for which no answer is missing.
    fn go_on(&mut self) {
        while self.take_step() {}
    }

    fn take_step(&mut self) -> bool {
        match &self.role {
            Role::Participant => {
                if self.works {
                    self.refuse_requests();
                }
                false
            }
            Role::Elected(_) => self.terminate(),
            Role::Voting { awaited, .. } | Role::Spreading { awaited } if !awaited.is_empty() => false,
            Role::Voting { all_yes: false, .. } if self.flaw != Some(Flaw::IgnoresNo) => self.decide(false),
            Role::Voting { .. } if self.flaw == Some(Flaw::TwoPhases) => self.decide(true),
            Role::Voting { .. } => {
                self.make_committable();
                self.spread(&Body::PreCommit)
            }
            Role::Spreading { .. } if self.state.open.is_some() => self.decide(true),
            Role::Spreading { .. } | Role::Idle => self.begin(),
        }
    }

    /// Begins with the next change, in a group of all servers that can be reached.
    fn begin(&mut self) -> bool {
        self.role = Role::Idle;
        let here: BTreeSet<u16> = self.frame.links.keys().copied().chain([self.id]).collect();
        if here != self.state.group || !self.failed.is_empty() {
            return self.form_group(here);
        }
        let Some((request, change)) = self.requests.pop_front() else { return false };
        self.asked = Some(request);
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
        self.spread(&Body::Group(Box::new(self.state.clone())))
    }

    /// Sends the others something that they acknowledge.
    fn spread(&mut self, body: &Body) -> bool {
        self.role = Role::Spreading { awaited: self.others() };
        self.send(self.others(), body);
        true
    }

    /// The living members of the group besides this server.
    fn others(&self) -> BTreeSet<u16> {
        self.state.group.iter().copied().filter(|id| *id != self.id && !self.failed.contains(id)).collect()
    }
}

/// What all do.
impl Commit {
    /// A new coordinator has formed a group with this server.
    fn join(&mut self, coordinator: u16, state: State) {
        self.state = state;
        self.enter_group();
        self.refuse_requests();
        self.send([coordinator], &Body::Joined);
    }

    fn enter_group(&mut self) {
        (self.works, self.begins_at, self.first_start) = (true, None, None);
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

    /// The open change is decided.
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
        if let Some(request) = self.asked.take() {
            self.frame.reply(request, format!("ack {}", if commit { "commit" } else { "abort" }));
        }
    }

    /// Only the coordinator takes changes.
    fn refuse_requests(&mut self) {
        for (request, _) in self.requests.drain(..) {
            self.frame.reply(request, "ack abort".to_owned());
        }
    }

    /// Sends a message. If a master has asked for it, this server crashes meanwhile.
    fn send(&mut self, to: impl IntoIterator<Item = u16>, body: &Body) {
        let crash = self.crash.take_if(|crash| crash.during == body.name());
        let reaches = crash.as_ref().and_then(|crash| crash.reaches.as_ref());
        for id in to.into_iter().filter(|id| reaches.is_none_or(|ids| ids.contains(id))) {
            self.frame.send(id, Message { from: self.id, term: self.term, body: body.clone() });
        }
        if crash.is_some() {
            self.frame.stop();
        }
    }
}
