//! The quorum's periodic work: dialling candidates, forming the group, watching the external nodes, and
//! ending sessions. In a cluster without candidates, no timer is set.

use std::time::Duration;

use log::{info, warn};
use ovid_agent::time::Time;
use ovid_service::consul_kv::WAIT_MAX;

use super::group::{Advert, Candidate, LOCAL, Step};
use super::links::SILENT_TICKS_MAX;
use super::packet::{Change, Local, Packet, json_of};
use super::reaper::Reaper;
use super::store::{Command, LEAP, Leases, Query, Read};
use super::{Caller, Quorum, Reply};
use crate::daemon::model::{MemberState, Problem, ProblemKind};
use crate::daemon::overlay::Overlay;

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Upkeep {
    tick_at: Option<Time>,
    ticks: u64,
    /// Whether a voter's status has changed since the last step in forming the group.
    pub(super) has_news: bool,
    pub(super) voter_silent_ticks: u32,
    /// The number of consecutive ticks in which this daemon has been eligible to bootstrap a log.
    founding_ticks: u32,
    /// The incarnation of the voter that has been told to bootstrap or join a log.
    begun: Option<u64>,
    /// For how many ticks the problems have differed from those that are shown.
    problem_ticks: u64,
    /// The last replacement of a voter that this daemon has started.
    replacement: Option<Change>,
    /// The log id and the store index at which the directory's external nodes were read.
    nodes_seen: (Option<u64>, u64),
    /// Whether this daemon has seen the store of an earlier group.
    has_seen_other_log: bool,
    has_warned_of_size: bool,
    /// The id of the log that the current long poll for external nodes was sent to.
    nodes_poll: Option<u64>,
    /// The reaper, with the term in which this daemon leads.
    reaper: Option<(u64, Reaper)>,
    is_polling_leases: bool,
}

const TICK: Duration = Duration::from_millis(500);
/// The number of ticks between attempts to dial a candidate that gossip considers dead.
const DEAD_DIAL_TICKS: u64 = 4;
/// How long to wait before bootstrapping, in case gossip reveals an existing log. A daemon waits longer if it
/// is alone but expects others, from before a restart or on the local network.
const FOUNDING_TICKS: u32 = 2;
const FOUNDING_TICKS_ALONE: u32 = 20;
const PROBLEM_TICKS: u64 = 4;

impl Upkeep {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.tick_at
    }
}

impl Quorum {
    pub(super) fn run_upkeep(&mut self, now: Time, overlay: &mut Overlay) {
        let is_needed = self.group.size.is_some() || !overlay.adverts.is_empty();
        if self.upkeep.tick_at.map_or(is_needed, |at| at <= now) {
            self.tick(now, overlay);
            self.upkeep.tick_at = (is_needed || !self.links.is_empty()).then(|| now + TICK);
        } else if std::mem::take(&mut self.upkeep.has_news) {
            self.form(now, overlay, 0);
            self.poll(now, false);
        }
    }

    fn tick(&mut self, now: Time, overlay: &mut Overlay) {
        self.upkeep.ticks += 1;
        self.upkeep.voter_silent_ticks += 1;
        if self.upkeep.voter_silent_ticks > SILENT_TICKS_MAX {
            self.on_status(now, LOCAL, None);
        }
        self.links.tick(overlay.cluster.keys().keys());
        self.announce();
        self.form(now, overlay, 1);
        self.dial(overlay);
        self.retarget(now);
        self.poll(now, true);
        self.warn_of_size();
        self.replace_left_voter(overlay);
        if self.is_unavailable(now) {
            self.client.give_up(&self.no_leader(), self.target.is_none());
        }
        let is_electing = !self.has_leader() && !self.is_unavailable(now);
        if !is_electing {
            self.show_problems(overlay);
        }
    }

    /// Shows problems only once they have lasted for a while. Their causes change several times while a group
    /// forms or a voter restarts, and each change would log a warning.
    fn show_problems(&mut self, overlay: &mut Overlay) {
        let problems = self.group_problems();
        let is_shown = overlay.quorum_problems.iter().map(|problem| &problem.text).eq(&problems);
        self.upkeep.problem_ticks = if is_shown { 0 } else { self.upkeep.problem_ticks + 1 };
        if problems.is_empty() || self.upkeep.problem_ticks > PROBLEM_TICKS {
            let problem = |text| Problem { kind: ProblemKind::Quorum, text };
            overlay.quorum_problems = problems.into_iter().map(problem).collect();
            self.upkeep.problem_ticks = 0;
        }
    }

    /// On the leader, replaces a voter that has left the cluster with a standby. A voter that has merely
    /// failed keeps its seat, because it may come back with its data.
    fn replace_left_voter(&mut self, overlay: &Overlay) {
        let Some(own) = self.group.own_status().filter(|own| own.leads && own.is_ready) else { return };
        let state = |name: &str| overlay.directory.member(name).map(|member| member.state);
        let left = own.voters().find(|name| state(name) == Some(MemberState::Left));
        let is_spare = |name: &&String| {
            let has_room = self.group.status_of(name).is_some_and(|status| !status.is_disk_full);
            has_room && state(name) == Some(MemberState::Alive) && own.voters().all(|voter| voter != *name)
        };
        let (Some(left), Some(standby)) = (left, self.group.joinable(own.log).find(is_spare)) else { return };
        let change = Change::Voters { add: vec![standby.clone()], remove: vec![left.clone()] };
        if self.upkeep.replacement.replace(change.clone()).as_ref() != Some(&change) {
            warn!("gossip: a standby replaces a voter that has left voter={left} standby={standby}");
        }
        self.send(LOCAL, Packet::Change { call: 0, json: json_of(&change).into() });
    }

    /// Reports a group that has taken the place of another one without its data. A recovery also creates a
    /// new log, but it makes the indexes leap, as a restore does.
    pub(super) fn replacement(&self) -> Option<String> {
        let text = "the voters have formed a new group, so all earlier keys and locks are gone: start the \
                    voters with their former data folders, or run `ovid gossip kv restore`; to accept the \
                    loss, restart this daemon";
        (self.upkeep.has_seen_other_log && self.upkeep.nodes_seen.1 < LEAP).then(|| text.to_owned())
    }

    fn warn_of_size(&mut self) {
        let voters = self.group.seats().iter().filter(|seat| seat.votes).count();
        // During a replacement, a group briefly has one voter more.
        let Some(size) = self.group.size.filter(|size| size + 1 < voters) else { return };
        if !std::mem::replace(&mut self.upkeep.has_warned_of_size, true) {
            warn!(
                "gossip: the group has {voters} voters, but this daemon runs with --voters {size}: use \
                 --voters {voters}, or it may form a second group after it loses its data folder"
            );
        }
    }

    pub(super) fn has_voters(&self) -> bool {
        self.group.size.is_some() || !self.group.candidates.is_empty()
    }

    /// The error message while there is no leader. Consul's clients match on "No cluster leader".
    pub(super) fn no_leader(&self) -> String {
        format!("No cluster leader: {}", self.group.trouble())
    }

    /// Takes the next step in forming the group. `ticks` is the number of ticks since the last call.
    fn form(&mut self, now: Time, overlay: &mut Overlay, ticks: u32) {
        if let Some(voters) = self.group.size {
            // `has_log` may be wrongly false until the voter has read its disk. This is safe, because
            // bootstrapping waits for the status of every live candidate.
            let has_log = self
                .group
                .statuses()
                .any(|(link, _, status)| status.is_ready || link == LOCAL && status.log.is_some());
            overlay.advertise(now, Advert { voters, has_log, acl: self.enforcement });
        }
        let candidate = |(name, advert): (&String, &Advert)| {
            let member = overlay.directory.member(name)?;
            Some((
                name.clone(),
                Candidate { advert: *advert, address: member.address, is_alive: member.state.is_alive() },
            ))
        };
        self.group.candidates = overlay.adverts.iter().filter_map(candidate).collect();
        self.group.is_joining = overlay.cluster.is_joining();
        let step = self.group.next_step();
        self.upkeep.founding_ticks =
            if step == Some(Step::Found) { self.upkeep.founding_ticks + ticks } else { 0 };
        let wait = match (overlay.cluster.alive() > 1, overlay.has_contacts) {
            (true, _) => FOUNDING_TICKS,
            (false, true) => FOUNDING_TICKS_ALONE,
            (false, false) => 0,
        };
        match step {
            Some(Step::Found) if self.upkeep.founding_ticks >= wait => {
                self.begin(vec![self.group.own.clone()]);
            }
            Some(Step::Join(voters)) => self.begin(voters),
            Some(Step::Add(add)) => {
                let json = json_of(&Change::Voters { add, remove: Vec::new() }).into();
                self.send(LOCAL, Packet::Change { call: 0, json });
            }
            Some(Step::Found) | None => {}
        }
    }

    fn begin(&mut self, voters: Vec<String>) {
        let life = self.group.own_status().map(|status| status.life);
        if std::mem::replace(&mut self.upkeep.begun, life) != life {
            info!("gossip: entering the Raft group voters={}", voters.join(","));
        }
        self.tell_voter(Local::Begin { voters });
    }

    /// Dials each candidate to which there is no link yet. Between two candidates, only the one whose name
    /// sorts first dials.
    fn dial(&mut self, overlay: &Overlay) {
        for (name, candidate) in &self.group.candidates {
            let is_own_turn = self.group.size.is_none() || self.group.own < *name;
            let is_due = candidate.is_alive || self.upkeep.ticks.is_multiple_of(DEAD_DIAL_TICKS);
            if is_own_turn && is_due && *name != self.group.own && !self.links.has(name) {
                self.links.dial(name, candidate.address, overlay.cluster.keys().first());
            }
        }
    }

    fn poll(&mut self, now: Time, is_tick: bool) {
        if let Some(target) = self.target.filter(|target| target.log != self.upkeep.nodes_poll) {
            let (log, index) = self.upkeep.nodes_seen;
            let query = Query::Read { read: Read::Nodes, after: if log == target.log { index } else { 0 } };
            self.client.cancel(Caller::Nodes);
            self.upkeep.nodes_poll = target.log;
            self.query(now, Caller::Nodes, &query, true, WAIT_MAX);
        }
        let term = self.leading_term();
        let is_new = term != self.upkeep.reaper.as_ref().map(|(term, _)| *term);
        if is_new {
            self.upkeep.reaper = term.map(|term| (term, Reaper::default()));
            // Send `Begin` before any client request in the new term, so that those requests see the effects
            // of a recovery.
            if let Some(log) = term.and(self.group.own_status()).and_then(|status| status.log) {
                self.command(now, Caller::Nobody, &Command::Begin(log));
            }
        }
        if term.is_some() && (is_tick || is_new) && !self.upkeep.is_polling_leases {
            self.upkeep.is_polling_leases = true;
            self.query(now, Caller::Reaper, &Query::Leases, false, Duration::ZERO);
        }
    }

    fn leading_term(&self) -> Option<u64> {
        self.group.own_status().filter(|status| status.leads && status.is_ready).map(|status| status.term)
    }

    pub(super) fn on_nodes(&mut self, now: Time, reply: Option<Reply>) {
        self.upkeep.nodes_poll = None;
        // After an error, the next tick polls again.
        if reply.is_some_and(|reply| reply.is_unchanged() || self.show_nodes(&reply)) {
            self.poll(now, false);
        }
    }

    /// Queues the external nodes for the directory, unless it already has a newer version. Returns whether
    /// the reply is valid.
    pub(super) fn show_nodes(&mut self, reply: &Reply) -> bool {
        let (log, (known, index)) = (self.target.and_then(|target| target.log), self.upkeep.nodes_seen);
        if log == known && reply.index <= index {
            return true;
        }
        if reply.status != 200 {
            warn!("gossip: cannot read the external nodes status={}", reply.status);
            return false;
        }
        self.node_updates.push(reply.body.clone(), log != known || reply.index >= index + LEAP);
        self.upkeep.has_seen_other_log |= known.is_some() && log.is_some() && log != known;
        self.upkeep.nodes_seen = (log.or(known), reply.index);
        true
    }

    pub(super) fn on_leases(&mut self, now: Time, reply: Option<Reply>, overlay: &Overlay) {
        self.upkeep.is_polling_leases = false;
        let term = self.leading_term();
        let Some((_, reaper)) = self.upkeep.reaper.as_mut().filter(|(known, _)| Some(*known) == term) else {
            return;
        };
        let Some(Ok(leases)) = reply.map(|reply| serde_json::from_slice::<Leases>(&reply.body)) else {
            return;
        };
        for command in reaper.sweep(now, leases, &overlay.directory) {
            self.command(now, Caller::Nobody, &command);
        }
    }
}
