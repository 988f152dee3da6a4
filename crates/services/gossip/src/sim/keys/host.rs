//! One process of `ovid gossip serve` as one agent, so that a daemon and its voter fail together.

use std::collections::VecDeque;
use std::net::SocketAddr;

use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Agent, Attrs, Configure, DiskSpace, Input, Outbox, Output, Peer, Port, Setup};
use ovid_sim::world::address_of;
use serde_json::{Value, json};

use crate::daemon::quorum::packet::{Local, Status};
use crate::daemon::quorum::voter::{DAEMON, Voter};
use crate::daemon::{Gossip, Key, VOTER};
use crate::sim::{HTTP, PORT};

pub(super) enum Host {
    Plain(Box<Gossip>),
    Candidate(Box<Candidate>),
}

pub(super) struct Candidate {
    daemon: Gossip,
    voter: Voter,
    /// The messages between the daemon and its voter. The flag is true if the message is for the voter.
    queue: VecDeque<(bool, Local)>,
    pub(super) started_at: Time,
}

pub(super) fn name_of(peer: Peer) -> String {
    format!("host{}", peer.0)
}

impl Host {
    /// `voters` is the value of `--voters`.
    pub(super) fn new(
        peer: Peer,
        voters: Option<usize>,
        join: &[Peer],
        calendar: &Calendar,
        seed: u64,
    ) -> Self {
        let (name, at) = (name_of(peer), |peer: &Peer| SocketAddr::new(address_of(*peer), PORT));
        let join: Vec<SocketAddr> = join.iter().filter(|other| **other != peer).map(at).collect();
        let mut attrs = json!({
            "name": name,
            "http": [format!("127.0.0.1:{HTTP}")],
            "admit_all": true,
            "overlays": [{ "at": at(&peer), "key": Key::new([7; 32]).to_text(), "join": join }],
        });
        let Some(voters) = voters else {
            return Self::Plain(Box::new(configure(attrs, calendar, seed)));
        };
        attrs["voters"] = voters.into();
        Self::Candidate(Box::new(Candidate {
            daemon: configure(attrs, calendar, seed),
            voter: configure(json!({ "name": name, "voters": voters }), calendar, !seed),
            queue: VecDeque::new(),
            started_at: Time::ZERO,
        }))
    }

    pub(super) fn candidate(&self) -> Option<&Candidate> {
        match self {
            Self::Plain(_) => None,
            Self::Candidate(candidate) => Some(candidate),
        }
    }

    #[cfg(test)]
    pub(super) fn is_applying(&self) -> bool {
        self.candidate().is_some_and(|candidate| candidate.voter.is_applying())
    }

    #[cfg(test)]
    pub(super) fn forget_absent_members(&mut self) {
        match self {
            Self::Plain(daemon) => daemon.forgets_absent_members = true,
            Self::Candidate(candidate) => candidate.daemon.forgets_absent_members = true,
        }
    }

    pub(super) fn status(&self) -> Option<Status> {
        Some(self.candidate()?.voter.status())
    }

    /// Whether the problems that this daemon shows to its operator name `voter` as having no data.
    pub(super) fn reports_as_empty(&self, voter: &str) -> bool {
        let Some(directory) = self.daemon().directory() else { return false };
        let lists = directory.problems().iter().filter_map(|problem| {
            problem.text.split_once("have no complete copy of the keys: ")?.1.split(';').next()
        });
        lists.flat_map(|list| list.split(", ")).any(|name| name == voter)
    }

    pub(super) fn daemon(&self) -> &Gossip {
        match self {
            Self::Plain(daemon) => daemon,
            Self::Candidate(candidate) => &candidate.daemon,
        }
    }
}

fn configure<A: Configure>(attrs: Value, calendar: &Calendar, seed: u64) -> A {
    let routes = if attrs["voters"].is_null() { Vec::new() } else { vec![DAEMON.into(), VOTER.into()] };
    let attrs: Attrs = serde_json::from_value(attrs).expect("an object");
    A::configure(&mut Setup::new("gossip", &attrs, &routes, seed).with_calendar(calendar.clone()))
        .expect("nothing is missing")
}

impl Agent for Host {
    type Msg = Local;

    fn handle(&mut self, now: Time, input: Input<'_, Local>, out: &mut Outbox<Local>) {
        match self {
            Self::Plain(daemon) => daemon.handle(now, input, out),
            Self::Candidate(candidate) => candidate.handle(now, input, out),
        }
    }

    fn deadline(&self) -> Option<Time> {
        let voter = self.candidate().and_then(|candidate| candidate.voter.deadline());
        self.daemon().deadline().into_iter().chain(voter).min()
    }

    fn halted(&self) -> Option<&str> {
        self.daemon().halted().or_else(|| self.candidate()?.voter.halted())
    }

    fn log_status(&self) -> Option<ovid_agent::LogStatus> {
        self.candidate()?.voter.log_status()
    }

    fn about(&self) -> Option<String> {
        self.candidate()?.voter.about()
    }

    fn set_disk_space(&mut self, space: DiskSpace) {
        if let Self::Candidate(candidate) = self {
            candidate.voter.set_disk_space(space);
        }
    }
}

impl Candidate {
    fn handle(&mut self, now: Time, input: Input<'_, Local>, out: &mut Outbox<Local>) {
        match input {
            Input::Start => {
                self.started_at = now;
                self.pass(now, false, Input::Start, out);
                self.pass(now, true, Input::Start, out);
            }
            Input::Timeout => {
                if self.daemon.deadline().is_some_and(|at| at <= now) {
                    self.pass(now, false, Input::Timeout, out);
                }
                self.pass(now, true, Input::Timeout, out);
            }
            Input::Recovered { .. }
            | Input::Stored { .. }
            | Input::StoreFailed { .. }
            | Input::Found { .. } => {
                self.pass(now, true, input, out);
            }
            _ => self.pass(now, false, input, out),
        }
        while let Some((is_for_voter, message)) = self.queue.pop_front() {
            self.pass(now, is_for_voter, Input::Message { from: Peer(0), port: Port(1), message }, out);
        }
    }

    fn pass(&mut self, now: Time, is_for_voter: bool, input: Input<'_, Local>, out: &mut Outbox<Local>) {
        let mut own = Outbox::new(out.tracing());
        if is_for_voter {
            self.voter.handle(now, input, &mut own);
        } else {
            self.daemon.handle(now, input, &mut own);
        }
        for output in own.drain() {
            match output {
                Output::Send { message, .. } => self.queue.push_back((!is_for_voter, message)),
                other => out.push(other),
            }
        }
    }
}
