//! The identity of a log, and how a log begins (bootstrap).
//!
//! **The problem.** A member with an empty disk cannot tell whether its log has never begun or whether the disk was
//! lost. If a majority of such members began a new log, acknowledged records would be gone.
//!
//! **The rule.** Each disk gets a random number when it is first used. A log begins once all its first voters are
//! online and none of them knows of a log. After [`PATIENCE`] a majority is enough. The founder is the first of them by
//! name. It chooses the log's number and records which disks took part. A member that comes later with another disk has
//! lost its data: it takes no part until it is repaired (see [`repair`](super::repair)). Members of logs with different
//! numbers exchange nothing, and log a warning.
//!
//! **The guarantee.** Nothing is lost as long as fewer than half of the voters have lost their disks. A voter that has
//! never been online counts as one of these. If more disks are lost, another log may begin, and its members refuse
//! those of the old one.
//!
//! A log with a [goal](super::goal) begins by a stricter rule.
//!
//! Logs of version 0.1 have no number. They get one by a log entry, once all members understand it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Index, Term};

use super::disk::Deferred;
use super::entry::Payload;
use super::membership::{Membership, Memberships};
use super::message::{Founding, Message};
use super::{Phase, Raft};
use crate::replicated::{LogOutput, MemberId};

/// Identifies a member with its disk. A collision is very unlikely: disks have random numbers.
pub(super) fn founder(member: MemberId, disk: u64) -> u32 {
    let mixed = (member.0 ^ disk).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    u32::try_from(mixed >> 32).expect("half of the bits")
}

impl Founding {
    fn has_founder(&self, member: MemberId, disk: u64) -> bool {
        self.founders.contains(&founder(member, disk))
    }
}

/// What a member knows about its own log and those of the others.
#[derive(Debug, Default)]
pub(super) struct LogIdentity {
    /// Whether this member applies the rule above.
    pub(super) checked: bool,
    pub(super) own: Founding,
    /// The greetings of the other members since their links came up.
    greeted: BTreeMap<MemberId, Founding>,
    /// The members of another log.
    strangers: BTreeSet<MemberId>,
    /// While the log has not begun: when this member started waiting, when it sends the next greetings, and how many
    /// rounds it has sent.
    since: Time,
    greet_at: Option<Time>,
    greetings: u64,
}

impl LogIdentity {
    /// Whether this member waits for its log to begin.
    pub(super) fn is_waiting(&self) -> bool {
        self.checked && !self.own.begun
    }

    pub(super) fn greet_at(&self) -> Option<Time> {
        self.greet_at
    }

    pub(super) fn is_stranger(&self, member: MemberId) -> bool {
        self.strangers.contains(&member)
    }

    /// Forgets the greeting of a member: it may come back with another disk.
    pub(super) fn forget(&mut self, member: MemberId) {
        self.greeted.remove(&member);
        self.strangers.remove(&member);
    }
}

impl Raft {
    /// Gives the log an identity, so that a member that comes back without its disk is detected and repaired.
    #[must_use]
    pub fn with_identity(mut self) -> Self {
        self.identity.checked = true;
        self
    }

    /// Starts with an empty disk, or with one that was empty at the last start. The log may have begun at other
    /// members.
    pub(super) fn wait_for_log(&mut self) {
        self.identity.since = self.now;
        if self.identity.own.disk == 0 {
            self.identity.own.disk = self.new_number();
            self.persist();
        }
        // The other members rely on the disk's number, so it has to be stored first.
        let lsn = self.state_lsn;
        if self.disk.has(lsn) { self.greet_all() } else { self.disk.defer(lsn, Deferred::Greet) }
    }

    fn new_number(&mut self) -> u64 {
        self.rng.number().max(1)
    }

    /// Sends this member's log identity.
    pub(super) fn greet(&mut self, member: MemberId) {
        let is_known = self.identity.own.begun || self.disk.has(self.state_lsn);
        if self.identity.checked && self.phase == Phase::Running && is_known && !self.hides_log_from(member) {
            let own = self.identity.own.clone();
            if own.begun && self.identity.greeted.get(&member).is_some_and(|theirs| !theirs.begun) {
                self.invite(member, own.clone());
            }
            self.send(member, Message::Founding(own));
        }
    }

    /// Whether this member must not name its log to `member`. It has lost its state, and with it the list of founders.
    /// A member that still waits for the log would conclude from an empty list that it is not a founder, so another
    /// member has to greet it first.
    fn hides_log_from(&self, member: MemberId) -> bool {
        let own = &self.identity.own;
        let has_forgotten = own.begun && own.founders.is_empty() && self.repair.is_some();
        has_forgotten && !self.identity.greeted.get(&member).is_some_and(|theirs| theirs.begun)
    }

    /// Greets all members, and repeats that while the log has not begun.
    pub(super) fn greet_all(&mut self) {
        for member in self.up.clone() {
            self.greet(member);
        }
        if self.identity.is_waiting() {
            self.identity.greetings += 1;
            self.identity.greet_at = Some(self.now + self.options.election * 2);
            self.warn_of_waiting();
            self.begin_log_if_complete();
        }
    }

    /// Logs which members are missing: first after some seconds, then at growing intervals.
    fn warn_of_waiting(&mut self) {
        let greetings = self.identity.greetings;
        let missing = self.missing_voters();
        if greetings >= GREETINGS_BEFORE_WARNING && greetings.is_power_of_two() && !missing.is_empty() {
            let names = self.names_of(&missing);
            let needed = if self.goal.is_some() { "all" } else { "most" };
            self.warn(format!(
                "the log has not begun: it needs {needed} of its members, and {names} cannot be reached"
            ));
        }
    }

    fn warn(&mut self, text: String) {
        self.out.push(LogOutput::Warning(text));
    }

    fn names_of(&self, members: &BTreeSet<MemberId>) -> String {
        let names: Vec<String> = self.awaited().named(members).into_iter().map(|(_, name)| name).collect();
        names.join(", ")
    }

    /// The members for which a log waits before it begins.
    fn awaited(&self) -> &Membership {
        self.goal.as_ref().map_or(self.members.latest(), |goal| &goal.possible)
    }

    /// Those of them that have not greeted this member.
    fn missing_voters(&self) -> BTreeSet<MemberId> {
        let mut missing = self.awaited().all_voters();
        missing.retain(|id| *id != self.id && !self.identity.greeted.contains_key(id));
        missing
    }

    /// Begins the log if this member is the founder and enough others are online.
    fn begin_log_if_complete(&mut self) {
        // Founders are identified by the numbers of their disks, so this one has to be stored first. Once it is, the
        // members are greeted and this function runs again.
        if !self.disk.has(self.state_lsn) {
            return;
        }
        let missing = self.missing_voters();
        if let Some(goal) = &self.goal {
            let is_unknown = self.identity.greeted.values().all(|theirs| !theirs.begun);
            if goal.founder == Some(self.id) && missing.is_empty() && is_unknown {
                let voters = goal.voters.named(&goal.voters.voters);
                self.members = Memberships::new(Index(0), goal.voters.clone());
                self.begin_log(&voters, &missing);
            }
            return;
        }
        let members = self.members.latest();
        let mut voters = members.named(&members.all_voters());
        voters.sort_by(|one, other| one.1.cmp(&other.1));
        let Some(place) = voters.iter().position(|(id, _)| *id == self.id) else { return };
        let is_first = voters[..place].iter().all(|(id, _)| missing.contains(id));
        // Candidates take turns, so that two members that cannot reach each other do not both begin a log.
        let places = u32::try_from(place).unwrap_or(u32::MAX);
        let has_waited = self.now.since(self.identity.since)
            >= PATIENCE.saturating_add(PATIENCE_MORE.saturating_mul(places));
        let is_enough = missing.is_empty() || has_waited && members.agrees(|id| !missing.contains(&id));
        if is_first && is_enough {
            self.begin_log(&voters, &missing);
        }
    }

    fn begin_log(&mut self, voters: &[(MemberId, String)], missing: &BTreeSet<MemberId>) {
        let disk_of = |id: MemberId| match self.identity.greeted.get(&id) {
            Some(theirs) if id != self.id => theirs.disk,
            _ => self.identity.own.disk,
        };
        let present = voters.iter().map(|(id, _)| *id).filter(|id| !missing.contains(id));
        self.identity.own.founders = present.map(|id| founder(id, disk_of(id))).collect();
        self.identity.own.log = self.new_number();
        if !missing.is_empty() {
            let names = self.names_of(missing);
            self.warn(format!(
                "the log begins without {names}: until they join, it survives the loss of fewer disks"
            ));
        }
        self.out.note(|| format!("raft: begins log {:x}", self.identity.own.log));
        self.enter_log();
        // The founders are online: hold the first election without waiting for a timeout.
        self.disk.defer(self.state_lsn, Deferred::Elect);
    }

    /// Marks the log as begun at this member.
    fn enter_log(&mut self) {
        self.identity.own.begun = true;
        self.identity.greet_at = None;
        self.persist();
        self.set_election_timer();
        self.greet_all();
    }

    pub(super) fn on_founding(&mut self, from: MemberId, theirs: &Founding) {
        if !self.identity.checked {
            return;
        }
        let was_hidden = self.hides_log_from(from);
        self.identity.greeted.insert(from, theirs.clone());
        match (self.identity.own.begun, theirs.begun) {
            (false, false) => self.begin_log_if_complete(),
            // It joins when it has learnt the members.
            (false, true) if self.goal.is_some() => {}
            (false, true) => self.join_log(theirs),
            (true, false) => self.greet(from),
            (true, true) => self.compare_logs(from, theirs),
        }
        if was_hidden && theirs.begun {
            self.greet(from);
        }
    }

    /// The log has begun at other members. If this disk was one of the founders, it has lost nothing. Otherwise it may
    /// have.
    pub(super) fn join_log(&mut self, theirs: &Founding) {
        let was_there = theirs.has_founder(self.id, self.identity.own.disk);
        self.identity.own.log = theirs.log;
        self.identity.own.founders.clone_from(&theirs.founders);
        if !was_there && self.rules.damage_is_repaired {
            let text = "this server's disk is empty, and the log exists: the server takes part again once it has copied the log from the others";
            if !self.should_stand_by() {
                self.warn(text.to_owned());
            }
            self.begin_repair(true);
        }
        self.enter_log();
        self.ask_for_repair();
    }

    /// Compares the logs of two members. Members of different logs exchange nothing.
    fn compare_logs(&mut self, from: MemberId, theirs: &Founding) {
        let own = &self.identity.own;
        if own.log == 0 && self.repair.is_some() && theirs.log != 0 {
            // This member has lost the number of its log together with its state.
            self.adopt_log_number(theirs.log);
        }
        let own = &self.identity.own;
        if own.log == theirs.log || own.log == 0 || theirs.log == 0 {
            self.identity.strangers.remove(&from);
            if own.log == theirs.log && own.founders.is_empty() && !theirs.founders.is_empty() {
                self.identity.own.founders.clone_from(&theirs.founders);
                self.persist();
            }
            return self.name_log();
        }
        let is_unused = self.term == Term(0) && self.log.last() == Index(0);
        // Two members may have begun a log at the same time, or a founder lost its disk before any member joined its
        // log.
        let has_other_disk = !own.has_founder(from, theirs.disk);
        let was_replaced =
            is_unused && theirs.has_founder(self.id, own.disk) && (has_other_disk || theirs.log < own.log);
        let has_nothing = self.repair.is_some() && self.log.last() == Index(0);
        if was_replaced || has_nothing {
            // The old log does not depend on this member, so it can join the other one.
            self.identity.own.log = theirs.log;
            self.identity.own.founders.clone_from(&theirs.founders);
            return self.persist();
        }
        let (own, other) = (own.log, theirs.log);
        if self.identity.strangers.insert(from) {
            let name = self.members.latest().named([&from]).remove(0).1;
            let name = if name.is_empty() { from.to_string() } else { name };
            let text = format!(
                "{name} belongs to another log ({other:x}, and this one is {own:x}): nothing is exchanged with it. Decide which log to keep; stop each server of \
                 the other one, move its data folder away, and start it again: it copies the log from the rest"
            );
            self.warn(text);
        }
    }

    /// Continues with this member's data as a new log with a single member. The other members have to be added again.
    pub(super) fn continue_alone(&mut self, name: &str) -> Result<(), String> {
        if MemberId::of(name) != self.id {
            return Err(format!("only {name} itself can be asked for that"));
        }
        if self.phase != Phase::Running || self.identity.is_waiting() || self.repair.is_some() {
            return Err("this server's own disk is not whole: ask one that has everything".to_owned());
        }
        if self.following.leader.is_some() {
            return Err(
                "the log has a leader, and nothing is lost: log remove and log voters change its members"
                    .to_owned(),
            );
        }
        self.identity.own.log = self.new_number();
        self.identity.own.founders = vec![founder(self.id, self.identity.own.disk)];
        // No other member can lead in this term, because it belongs to a new log.
        self.set_term(self.term.next());
        self.append(Payload::Members(Membership::of_voters([name])).to_bytes());
        self.write_out();
        self.greet_all();
        self.campaign(false);
        Ok(())
    }

    /// Gives a number to a log of version 0.1, once this member leads it and all other members understand the number.
    pub(super) fn name_log(&mut self) {
        let is_ready = self
            .leadership
            .as_ref()
            .is_some_and(|leadership| leadership.is_ready && !leadership.has_named_log);
        if !self.identity.checked
            || self.identity.own.log != 0
            || !is_ready
            || !self.missing_members().is_empty()
        {
            return;
        }
        // A member that has lost its state may become leader before it has learnt the number.
        let known = self.identity.greeted.values().map(|founding| founding.log).find(|log| *log != 0);
        if let Some(log) = known {
            return self.adopt_log_number(log);
        }
        let log = self.new_number();
        self.append(Payload::Log(log).to_bytes());
        if let Some(leadership) = &mut self.leadership {
            leadership.has_named_log = true;
        }
    }

    fn missing_members(&self) -> BTreeSet<MemberId> {
        let mut missing = self.members.latest().all();
        missing.retain(|id| *id != self.id && !self.identity.greeted.contains_key(id));
        missing
    }

    /// Adopts the number of the log, from a committed entry or from another member.
    pub(super) fn adopt_log_number(&mut self, log: u64) {
        if self.identity.checked && self.identity.own.log == 0 {
            self.identity.own.log = log;
            self.persist();
            self.greet_all();
        }
    }

    /// Adopts the number from the leader: a snapshot has replaced the log, and may cover the entry with the number.
    pub(super) fn adopt_log_number_of(&mut self, leader: MemberId) {
        let log = self.identity.greeted.get(&leader).map_or(0, |founding| founding.log);
        if log != 0 {
            self.adopt_log_number(log);
        }
    }
}

/// How long a log waits for all its first voters before a majority may begin it.
const PATIENCE: Duration = Duration::from_secs(10);
/// How much longer each following voter waits, if those before it are missing.
const PATIENCE_MORE: Duration = Duration::from_secs(2);
/// About 8 s with the default timeouts.
const GREETINGS_BEFORE_WARNING: u64 = 16;
