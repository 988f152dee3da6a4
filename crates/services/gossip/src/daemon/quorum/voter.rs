//! The agent that keeps one replica of the [`Store`] on a Raft log. It is a separate agent from the daemon,
//! because each of the two needs its own log. It reaches other voters through the daemon's links.
//!
//! A voter with an empty disk does nothing until the daemon tells it to bootstrap or join a log. It cannot
//! start earlier, because Raft needs the initial membership.

mod responses;

use std::collections::VecDeque;
use std::time::Duration;

use log::warn;
use ovid_agent::health::Vitals;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Attrs, Configure, Dest, DiskSpace, Epoch, Gateway, Index, Input, LogStatus, Mistake, Outbox,
    Output, Peer, Port, Recovered, Request, Session, Setup, Why, Wire,
};
use ovid_log::raft::{self, Options, Raft};
use ovid_log::replicated::{
    self, Identity, MemberId, MemberRole, Replicated, ReplicatedLog as _, ReplicatedMessage,
};
use ovid_service::Replica;
use ovid_service::message::Message;

pub(super) use self::responses::ANSWER_BYTES_MAX;
use self::responses::Responses;
use super::packet::{Change, Local, Packet, Seat, Status, json_of};
use super::store::Store;

type Member = Replicated<Raft, Replica<Store>>;
type MemberMessage = ReplicatedMessage<raft::Message, Message>;

pub(crate) struct Voter {
    name: String,
    /// The number of voters at which the group is formed.
    size: usize,
    life: u64,
    /// The replica and the recovered disk state, held until `member` is created.
    fresh: Option<(Replica<Store>, Recovered)>,
    member: Option<Box<Member>>,
    member_out: Outbox<MemberMessage>,
    trouble: Option<String>,
    space: Option<DiskSpace>,
    /// The links to other candidates.
    links: SortedSet<u32>,
    responses: Responses,
    /// Recent samples of the commit index. A member is caught up if its log reaches the oldest sample.
    commits: VecDeque<Index>,
    reported: (Status, Time),
    check_at: Option<Time>,
}

/// The route to the daemon.
pub(crate) const DAEMON: &str = "daemon";
/// Twice the log's default, because a voter shares its event loop with the rest of the daemon.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const CHECKS_KEPT: usize = 40;
/// The status also serves as a heartbeat: if it stops, the daemon assumes that the voter has halted.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

impl Configure for Voter {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.need_route(DAEMON)?;
        let (mut rng, attrs) = (Gateway::unique_ids(setup), Attrs::default());
        let mut of_replica =
            Setup::new(setup.id(), &attrs, &[], rng.number()).with_calendar(setup.calendar());
        let replica = Replica::configure(&mut of_replica)?.with_answer_bytes_max(ANSWER_BYTES_MAX);
        Ok(Self {
            name: setup.need_attr("name")?,
            size: setup.need_attr("voters")?,
            life: rng.number(),
            fresh: Some((replica, Recovered::default())),
            member: None,
            member_out: Outbox::default(),
            trouble: None,
            space: None,
            links: SortedSet::new(),
            responses: Responses::default(),
            commits: VecDeque::new(),
            reported: (Status::default(), Time::ZERO),
            check_at: None,
        })
    }
}

impl Agent for Voter {
    type Msg = Local;

    fn handle(&mut self, now: Time, input: Input<'_, Local>, out: &mut Outbox<Local>) {
        if out.tracing() != self.member_out.tracing() {
            self.member_out = Outbox::new(out.tracing());
        }
        match input {
            Input::Recovered { recovered } => {
                if let Some((_, kept)) = &mut self.fresh {
                    kept.clone_from(recovered);
                }
                if recovered.state.is_some()
                    || recovered.suspect
                    || recovered.last.max(recovered.applied.index) > Index(0)
                {
                    // The name is a placeholder. Raft reads the real membership from disk, or gets it from
                    // the leader if the copy on disk was lost.
                    self.become_member(now, &["(unknown)".to_owned()]);
                }
            }
            Input::Start => {
                self.pass(now, Input::Start);
                self.check_at = Some(now);
            }
            Input::Timeout => {
                self.pass(now, Input::Timeout);
                for (link, packet) in self.responses.next_turn() {
                    out.send(DAEMON, Local::Packet { link, packet });
                }
            }
            Input::Message { message, .. } => self.on_local(now, message, out),
            Input::StoreFailed { why } => {
                self.trouble = Some(why.to_owned());
                self.pass(now, Input::StoreFailed { why });
            }
            Input::Stopping => self.pass(now, Input::Stopping),
            Input::Stored { upto } => self.pass(now, Input::Stored { upto }),
            Input::Found { found } => self.pass(now, Input::Found { found }),
            _ => {}
        }
        self.execute_outputs(out);
        if self.check_at.is_some_and(|at| at <= now) {
            self.report(now, out);
        }
    }

    fn deadline(&self) -> Option<Time> {
        let member = self.member.as_ref().and_then(|member| member.deadline());
        let part = self.responses.is_waiting().then_some(Time::ZERO);
        [member, part, self.check_at].into_iter().flatten().min()
    }

    fn halted(&self) -> Option<&str> {
        self.member.as_ref()?.halted()
    }

    fn about(&self) -> Option<String> {
        self.member.as_ref()?.about()
    }

    fn log_status(&self) -> Option<LogStatus> {
        self.member.as_ref()?.log_status()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.member.iter().for_each(|member| member.vitals(vitals));
    }

    fn set_disk_space(&mut self, space: DiskSpace) {
        self.space = Some(space);
        if let Some(member) = &mut self.member {
            member.set_disk_space(space);
        }
    }
}

impl Voter {
    fn become_member(&mut self, now: Time, voters: &[String]) {
        let Some((replica, recovered)) = self.fresh.take() else { return };
        let options = Options {
            election: ELECTION_TIMEOUT,
            heartbeat: HEARTBEAT_INTERVAL,
            cache_bytes_max: 4 << 20,
            // This must exceed the 32 MiB of requests that one daemon can have in flight.
            pending_bytes_max: 48 << 20,
            compact_bytes: 64 << 20,
            ..Options::default()
        };
        let raft = Raft::new(options, &self.name, voters, self.life).with_identity();
        let raft = raft.with_recovery_command("ovid gossip voters recover --accept-data-loss");
        let identity = Identity { name: self.name.clone(), life: self.life, greets: None };
        self.member = Some(Box::new(Replicated::new(raft, replica, identity)));
        self.pass(now, Input::Recovered { recovered: &recovered });
    }

    fn pass(&mut self, now: Time, input: Input<'_, MemberMessage>) {
        if let Some(member) = &mut self.member {
            member.handle(now, input, &mut self.member_out);
        }
    }

    fn on_local(&mut self, now: Time, message: Local, out: &mut Outbox<Local>) {
        // Links are never reused, so each has just one epoch.
        let up = |link| Input::LinkUp { peer: Peer(link), epoch: Epoch(1) };
        match message {
            Local::Begin { voters } if self.member.is_none() && self.trouble.is_none() => {
                self.become_member(now, &voters);
                self.pass(now, Input::Start);
                self.links.clone().into_iter().for_each(|link| self.pass(now, up(link)));
            }
            Local::Up { link } if self.links.insert(link) => self.pass(now, up(link)),
            Local::Down { link } => {
                self.responses.forget(link);
                if self.links.remove(&link) {
                    self.pass(now, Input::LinkDown { peer: Peer(link), epoch: Epoch(1), why: Why::Broken });
                }
            }
            Local::Packet { link, packet: Packet::Raft(bytes) } if self.links.contains(&link) => {
                self.deliver(now, link, Port::LOG, &bytes);
            }
            Local::Packet { link, packet: Packet::Request(bytes) } => {
                self.deliver(now, link, Port(1), &bytes);
            }
            Local::Packet { link, packet: Packet::Change { call, json } } => {
                if let Err(error) =
                    self.change(now, Request { session: Session(link.into()), number: call }, &json)
                {
                    out.send(DAEMON, Local::Packet { link, packet: Packet::Changed { call, error } });
                }
            }
            _ => {}
        }
    }

    fn deliver(&mut self, now: Time, link: u32, port: Port, bytes: &[u8]) {
        match MemberMessage::decode(port, bytes) {
            Ok(message) => self.pass(now, Input::Message { from: Peer(link), port, message }),
            Err(error) => warn!("gossip: cannot decode a message for the voter why=\"{error}\""),
        }
    }

    fn change(&mut self, now: Time, request: Request, json: &[u8]) -> Result<(), String> {
        let change = match serde_json::from_slice(json).map_err(|error| error.to_string())? {
            Change::Voters { add, remove } => replicated::Change::SetVoters(self.voters_after(add, &remove)?),
            Change::Transfer(name) => replicated::Change::Transfer(name),
            Change::Recover => replicated::Change::ContinueAlone(self.name.clone()),
        };
        let member = self.member.as_mut().ok_or("this daemon has never been a voter")?;
        member.change(now, request, change, &mut self.member_out);
        Ok(())
    }

    /// The voters after a change, if the change is safe.
    fn voters_after(&self, add: Vec<String>, remove: &[String]) -> Result<Vec<String>, String> {
        let Status { leads, mut seats, .. } = self.status();
        if !leads {
            return Err("the leader has changed: try again".to_owned());
        }
        if let Some(name) = remove.iter().find(|name| seats.iter().all(|seat| seat.name != **name)) {
            return Err(format!("{name:?} is not a voter"));
        }
        seats.retain(|seat| seat.votes && !remove.contains(&seat.name));
        for name in add {
            if seats.iter().any(|seat| seat.name == name) {
                return Err(format!("{name:?} is already a voter"));
            }
            // Count a new voter as caught up, because Raft promotes it only once it is.
            seats.push(Seat { name, votes: true, is_current: true });
        }
        let current = seats.iter().filter(|seat| seat.is_current).count();
        if current * 2 <= seats.len() {
            return Err(format!(
                "only {current} of the {} remaining voters would be up to date, which is not a quorum",
                seats.len()
            ));
        }
        Ok(seats.into_iter().map(|seat| seat.name).collect())
    }

    fn execute_outputs(&mut self, out: &mut Outbox<Local>) {
        for output in self.member_out.drain() {
            let mut send = |link, packet| out.send(DAEMON, Local::Packet { link, packet });
            match output {
                Output::Send {
                    to: Dest::Peer(Peer(link), _),
                    message: ReplicatedMessage::Service(message),
                } => {
                    self.responses.push(link, &message).into_iter().for_each(|packet| send(link, packet));
                }
                Output::Send { to: Dest::Peer(Peer(link), _), message } => {
                    send(link, Packet::Raft(message.encode_shared()));
                }
                Output::Send { to: Dest::Route(_), message } => {
                    let bytes = message.encode_shared();
                    self.links.iter().for_each(|link| send(*link, Packet::Raft(bytes.clone())));
                }
                Output::Reply { to, parts } => {
                    // The reply is either `ok`, or `error` followed by a code and a description.
                    let reply = String::from_utf8_lossy(&parts.concat()).into_owned();
                    let error = reply.splitn(3, ' ').nth(2).unwrap_or_default().to_owned();
                    let link = u32::try_from(to.session.0).expect("the session is a link");
                    send(link, Packet::Changed { call: to.number, error });
                }
                Output::Write(write) => out.write(write),
                Output::Read(read) => out.read(read),
                Output::Note { text } => out.note(|| text),
                _ => {}
            }
        }
    }

    fn report(&mut self, now: Time, out: &mut Outbox<Local>) {
        self.check_at = Some(now + CHECK_INTERVAL);
        self.commits.extend(self.member.as_ref().map(|member| member.log().status().committed));
        if self.commits.len() > CHECKS_KEPT {
            self.commits.pop_front();
        }
        let age_ms = self.member.as_ref().map(|member| member.leader_contact(now).age_ms);
        let silence_ms = age_ms.filter(|ms| Duration::from_millis(*ms) > 2 * HEARTBEAT_INTERVAL);
        // The daemon counts on from the reported silence, so its growth is no news.
        self.reported.0.silence_ms = self.reported.0.silence_ms.map(|before| silence_ms.unwrap_or(before));
        let status = Status { silence_ms, ..self.status() };
        if status != self.reported.0 || now.since(self.reported.1) >= REPORT_INTERVAL {
            out.send(DAEMON, Local::Packet { link: 0, packet: Packet::Status(json_of(&status).into()) });
            self.reported = (status, now);
        }
    }

    #[cfg(test)]
    pub(crate) fn is_applying(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.service().is_busy())
    }

    pub(crate) fn status(&self) -> Status {
        let (is_disk_full, disk_free_bytes) =
            (self.space.is_some_and(|space| space.is_full), self.space.map(|space| space.free_bytes));
        let Some(member) = &self.member else {
            let (life, is_fresh, trouble) = (self.life, self.trouble.is_none(), self.trouble.clone());
            return Status { life, is_fresh, trouble, is_disk_full, disk_free_bytes, ..Status::default() };
        };
        let (log, own) = (member.log().status(), MemberId::of(&self.name));
        let shown = member.log_status().unwrap_or_default();
        let (problems, failure_tolerance) =
            (shown.problems(&self.name), shown.failure_tolerance.unwrap_or(0));
        let oldest = self.commits.front().map_or(0, |index| index.0);
        let seats = shown.members.into_iter().map(|member| Seat {
            is_current: member.reachable
                && !member.behind
                && member.stored.is_some_and(|stored| stored >= oldest.max(1)),
            votes: member.votes,
            name: member.name,
        });
        // Serve clients only once all initial voters have joined, so that a log bootstrapped by mistake never
        // receives data.
        let is_formed = log.records > Index(0) || log.voters.len() >= self.size && !log.changing;
        let is_intact = !matches!(log.role, MemberRole::Repairing | MemberRole::Failed | MemberRole::Waiting);
        let has_state =
            is_formed && is_intact && member.is_running() && log.voters.iter().any(|(id, _)| *id == own);
        let leads = log.role == MemberRole::Leader;
        let has_leader =
            log.leader.is_some() && matches!(log.role, MemberRole::Leader | MemberRole::Follower);
        Status {
            life: self.life,
            is_fresh: false,
            log: member.log().number(),
            term: log.term.0,
            leads,
            // After a restart, `log.records` is accurate only once the log has been replayed.
            needs_voters: leads && !is_formed && log.voters.len() == 1 && log.applied == log.last,
            has_state,
            is_ready: has_state && has_leader,
            seats: seats.collect(),
            trouble: log.trouble,
            is_excluded: member.log().is_excluded(),
            loss: member.log().loss().map(str::to_owned),
            problems,
            failure_tolerance,
            is_disk_full,
            disk_free_bytes,
            ..Status::default()
        }
    }
}
