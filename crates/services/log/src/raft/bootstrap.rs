//! Bootstrapping a log, and the identity that distinguishes it from other logs.
//!
//! **Problem.** A member with an empty disk cannot tell whether the log is new or its disk was wiped. If a
//! majority of such members bootstrapped a new log, acknowledged records would be lost.
//!
//! **Rule.** Each disk gets a random ID when it is first used. Members exchange their disk IDs and log IDs in
//! a handshake (the [`Founding`] message, which the code calls a greeting). A log is bootstrapped once all
//! its initial voters are online and none of them knows of an existing log. After [`BOOTSTRAP_TIMEOUT`], a
//! majority is enough. Of the online voters, the one whose name sorts first chooses the log ID and records
//! the founders: the participating members and their disk IDs. A member that later appears with a different
//! disk has lost its data, and does not participate until it is repaired (see [`repair`](super::repair)).
//! Members with different log IDs ignore each other and log a warning.
//!
//! A member whose host knows that its folder has vanished says so in its handshake. It may join a log, but no
//! member that sees this handshake bootstraps one (see [`losses`](super::losses)).
//!
//! **Guarantee.** No record is lost as long as fewer than half of the voters have lost their disks. A voter
//! that has never been online counts as having lost its disk. If more disks are lost, a second log may be
//! bootstrapped, and its members reject the members of the old log.
//!
//! The bootstrap rule is stricter if a configuration file determines the log's voters (see
//! [goal](super::goal)).
//!
//! Logs created by the first release of ovid have no ID. The leader assigns one through a log entry as soon
//! as all members support log IDs.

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

/// Hashes a member ID and its disk ID into a founder ID. Disk IDs are random, so collisions are very
/// unlikely.
pub(super) fn founder(member: MemberId, disk: u64) -> u32 {
    let mixed = (member.0 ^ disk).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    u32::try_from(mixed >> 32).expect("the upper half fits in 32 bits")
}

impl Founding {
    fn has_founder(&self, member: MemberId, disk: u64) -> bool {
        self.founders.contains(&founder(member, disk))
    }
}

/// The identity of this member's log, and the identities that its peers have reported.
#[derive(Debug, Default)]
pub(super) struct LogIdentity {
    /// Whether this member enforces the bootstrap rule in the module documentation.
    pub(super) checked: bool,
    pub(super) own: Founding,
    /// The latest handshake from each peer since its link came up.
    greeted: BTreeMap<MemberId, Founding>,
    /// The peers that belong to a different log.
    foreign_members: BTreeSet<MemberId>,
    /// The time at which this member started waiting for bootstrap. While it waits, `greet_at` is the time of
    /// the next round of handshakes and `greetings` counts the rounds.
    since: Time,
    greet_at: Option<Time>,
    greetings: u64,
}

impl LogIdentity {
    /// Whether this member is still waiting for the log to be bootstrapped.
    pub(super) fn is_waiting(&self) -> bool {
        self.checked && !self.own.begun
    }

    pub(super) fn greet_at(&self) -> Option<Time> {
        self.greet_at
    }

    pub(super) fn is_foreign(&self, member: MemberId) -> bool {
        self.foreign_members.contains(&member)
    }

    /// Forgets a peer's handshake, because the peer may come back with a different disk.
    pub(super) fn forget(&mut self, member: MemberId) {
        self.greeted.remove(&member);
        self.foreign_members.remove(&member);
    }
}

impl Raft {
    /// Gives the log an identity, so that a member that comes back without its disk is detected and repaired.
    /// Each leadership gets one too, so that a fork after a disk was rolled back is detected.
    #[must_use]
    pub fn with_identity(mut self) -> Self {
        (self.identity.checked, self.forks.are_checked) = (true, true);
        self
    }

    /// Starts a member that has not joined a log yet. Other members may already have bootstrapped the log.
    pub(super) fn wait_for_log(&mut self) {
        self.identity.since = self.now;
        if self.identity.own.disk == 0 {
            self.identity.own.disk = self.new_id();
            self.persist();
        }
        // The other members rely on the disk ID, so it must be durable before it is sent.
        let lsn = self.state_lsn;
        if self.disk.has(lsn) { self.greet_all() } else { self.disk.defer(lsn, Deferred::Greet) }
    }

    fn new_id(&mut self) -> u64 {
        self.rng.number().max(1)
    }

    /// Sends the handshake, which carries this member's log identity.
    pub(super) fn greet(&mut self, member: MemberId) {
        let is_known = self.identity.own.begun || self.disk.has(self.state_lsn);
        if self.identity.checked && self.phase == Phase::Running && is_known && !self.hides_log_from(member) {
            let mut own = self.identity.own.clone();
            if !own.begun && self.losses.folder.is_some() {
                // A log that has not begun has no founders, so earlier versions ignore this mark.
                own.founders = vec![0];
            }
            if own.begun && self.identity.greeted.get(&member).is_some_and(|theirs| !theirs.begun) {
                self.invite(member, own.clone());
            }
            self.send(member, Message::Founding(own));
        }
    }

    /// Whether to withhold the handshake from `member`. If this member has lost its persistent state, its
    /// handshake has an empty list of founders. A peer that is still waiting for bootstrap would wrongly
    /// conclude from that list that it is not a founder. Such a peer must first get the handshake of another
    /// member.
    fn hides_log_from(&self, member: MemberId) -> bool {
        let own = &self.identity.own;
        let has_forgotten = own.begun && own.founders.is_empty() && self.repair.is_some();
        has_forgotten && !self.identity.greeted.get(&member).is_some_and(|theirs| theirs.begun)
    }

    /// Sends the handshake to all peers. Until the log is bootstrapped, this also schedules the next round.
    pub(super) fn greet_all(&mut self) {
        for member in self.up.clone() {
            self.greet(member);
        }
        if self.identity.is_waiting() {
            self.identity.greetings += 1;
            self.identity.greet_at = Some(self.now + self.options.election * 2);
            self.warn_of_waiting();
            self.bootstrap_if_ready();
        }
    }

    /// Warns about missing members, first after a few seconds and then at growing intervals.
    fn warn_of_waiting(&mut self) {
        let greetings = self.identity.greetings;
        if greetings < GREETINGS_BEFORE_WARNING || !greetings.is_power_of_two() {
            return;
        }
        let missing = self.missing_voters();
        if let Some(loss) = self.lost_folder() {
            self.warn(format!("the log serves nothing, because {loss}"));
        } else if !missing.is_empty() {
            let names = self.names_of(&missing);
            let needed = if self.goal.is_some() { "all" } else { "most" };
            self.warn(format!(
                "the log cannot be bootstrapped: it needs {needed} of its members, and {names} cannot be reached"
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

    /// Names the peers that have lost their folder and have not joined a log since, if there are any.
    pub(super) fn peers_without_folder(&self) -> Option<String> {
        let marked = self.identity.greeted.iter().filter(|(_, it)| !it.begun && !it.founders.is_empty());
        let peers: BTreeSet<MemberId> = marked.map(|(id, _)| *id).collect();
        (!peers.is_empty()).then(|| self.names_of(&peers))
    }

    /// Whether `peer` is known to have the same log as this member.
    pub(super) fn shares_log_with(&self, peer: MemberId) -> bool {
        let log = self.identity.own.log;
        log != 0 && self.identity.greeted.get(&peer).is_some_and(|theirs| theirs.log == log)
    }

    /// Returns the members that bootstrap waits for.
    fn awaited(&self) -> &Membership {
        self.goal.as_ref().map_or(self.members.latest(), |goal| &goal.possible)
    }

    /// Returns the members that bootstrap waits for and that have not sent a handshake yet.
    fn missing_voters(&self) -> BTreeSet<MemberId> {
        let mut missing = self.awaited().all_voters();
        missing.retain(|id| *id != self.id && !self.identity.greeted.contains_key(id));
        missing
    }

    /// Bootstraps the log if that is this member's task and enough other members are online.
    fn bootstrap_if_ready(&mut self) {
        // Founders are identified by their disk IDs, so this member's disk ID must be durable first. This
        // function is called again once that write completes.
        if !self.disk.has(self.state_lsn) || self.lost_folder().is_some() {
            return;
        }
        let missing = self.missing_voters();
        if let Some(goal) = &self.goal {
            let is_unknown = self.identity.greeted.values().all(|theirs| !theirs.begun);
            if goal.founder == Some(self.id) && missing.is_empty() && is_unknown {
                let voters = goal.voters.named(&goal.voters.voters);
                self.members = Memberships::new(Index(0), goal.voters.clone());
                self.bootstrap(&voters, &missing);
            }
            return;
        }
        let members = self.members.latest();
        let mut voters = members.named(&members.all_voters());
        voters.sort_by(|one, other| one.1.cmp(&other.1));
        let Some(position) = voters.iter().position(|(id, _)| *id == self.id) else { return };
        let is_first = voters[..position].iter().all(|(id, _)| missing.contains(id));
        // Each voter's timeout depends on its position in name order, so that two members that cannot reach
        // each other do not both bootstrap a log.
        let places = u32::try_from(position).unwrap_or(u32::MAX);
        let has_waited = self.now.since(self.identity.since)
            >= BOOTSTRAP_TIMEOUT.saturating_add(BOOTSTRAP_STAGGER.saturating_mul(places));
        let is_enough = missing.is_empty() || has_waited && members.has_quorum(|id| !missing.contains(&id));
        if is_first && is_enough {
            self.bootstrap(&voters, &missing);
        }
    }

    fn bootstrap(&mut self, voters: &[(MemberId, String)], missing: &BTreeSet<MemberId>) {
        let disk_of = |id: MemberId| match self.identity.greeted.get(&id) {
            Some(theirs) if id != self.id => theirs.disk,
            _ => self.identity.own.disk,
        };
        let present = voters.iter().map(|(id, _)| *id).filter(|id| !missing.contains(id));
        self.identity.own.founders = present.map(|id| founder(id, disk_of(id))).collect();
        self.identity.own.log = self.new_id();
        if !missing.is_empty() {
            let names = self.names_of(missing);
            self.warn(format!(
                "the log is bootstrapped without {names}: until they join, it tolerates fewer disk failures"
            ));
        }
        self.out.note(|| format!("raft: begins log {:x}", self.identity.own.log));
        self.enter_log();
        // The founders are online, so hold the first election without waiting for a timeout.
        self.disk.defer(self.state_lsn, Deferred::Elect);
    }

    /// Marks this member as having joined the log, and persists that.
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
        self.forks.probed = None;
        match (self.identity.own.begun, theirs.begun) {
            (false, false) => self.bootstrap_if_ready(),
            // If the configuration determines the voters, this member joins only when `Message::Joining`
            // tells it the membership.
            (false, true) if self.goal.is_some() => {}
            (false, true) => self.join_log(theirs),
            (true, false) => self.greet(from),
            (true, true) => self.compare_logs(from, theirs),
        }
        if was_hidden && theirs.begun {
            self.greet(from);
        }
    }

    /// Joins a log that other members have bootstrapped. If this member is listed as a founder with its
    /// current disk ID, it has lost nothing. Otherwise it may have lost data and needs repair.
    pub(super) fn join_log(&mut self, theirs: &Founding) {
        let was_there = theirs.has_founder(self.id, self.identity.own.disk);
        self.identity.own.log = theirs.log;
        self.identity.own.founders.clone_from(&theirs.founders);
        if !was_there && self.rules.damage_is_repaired {
            let text = "this server's disk is empty, but the log already exists: the server rejoins once it has copied the log from the other members";
            // A member that is not an initial voter is expected to start with an empty disk.
            if self.awaited().is_voter(self.id) && !self.should_stand_by() {
                self.warn(text.to_owned());
            }
            self.begin_repair(true, true);
        }
        self.enter_log();
        self.request_repair();
    }

    /// Compares this member's log ID with a peer's. Members of different logs ignore each other.
    fn compare_logs(&mut self, from: MemberId, theirs: &Founding) {
        let own = &self.identity.own;
        if own.log == 0 && self.repair.is_some() && theirs.log != 0 {
            // This member lost its log ID along with its hard state.
            self.adopt_log_id(theirs.log);
        }
        let own = &self.identity.own;
        if own.log == theirs.log || own.log == 0 || theirs.log == 0 {
            self.identity.foreign_members.remove(&from);
            if own.log == theirs.log && own.founders.is_empty() && !theirs.founders.is_empty() {
                self.identity.own.founders.clone_from(&theirs.founders);
                self.persist();
            }
            return self.assign_log_id();
        }
        let is_unused = self.term == Term(0) && self.log.last() == Index(0);
        // There are two harmless ways to get two logs: two members bootstrapped concurrently, or a founder
        // lost its disk before anyone joined its log.
        let has_other_disk = !own.has_founder(from, theirs.disk);
        let was_replaced =
            is_unused && theirs.has_founder(self.id, own.disk) && (has_other_disk || theirs.log < own.log);
        let has_nothing = self.repair.is_some() && self.log.last() == Index(0);
        if was_replaced || has_nothing {
            // This member has no entries, and no other member relies on it, so it can safely switch to the
            // peer's log.
            self.identity.own.log = theirs.log;
            self.identity.own.founders.clone_from(&theirs.founders);
            return self.persist();
        }
        let (own, other) = (own.log, theirs.log);
        if self.identity.foreign_members.insert(from) {
            let name = self.members.latest().named([&from]).remove(0).1;
            let name = if name.is_empty() { from.to_string() } else { name };
            let text = format!(
                "{name} belongs to another log (ID {other:x}; this log has ID {own:x}), so it is ignored. Decide which log to keep. Stop each server of \
                 the other log, move its data folder away, and restart it: it then copies the log from the remaining servers"
            );
            self.warn(text);
        }
    }

    /// Starts a new log from this member's data, with this member as the only voter. The other members have
    /// to be added again.
    pub(super) fn continue_alone(&mut self, name: &str) -> Result<(), String> {
        if MemberId::of(name) != self.id {
            return Err(format!("this command must be run on {name} itself"));
        }
        if self.phase != Phase::Running || self.identity.is_waiting() || self.needs_others_for_repair() {
            return Err(
                "this server's log is incomplete: run the command on a server with a complete log".to_owned()
            );
        }
        if self.health.own_divergence.is_some() {
            return Err("this replica has diverged: to keep its data, stop the other members and restart it"
                .to_owned());
        }
        if self.current_leader().is_some() {
            return Err(
                "the log has a leader, so it does not need to be recovered: use `log remove` or `log voters` to change its members"
                    .to_owned(),
            );
        }
        self.repair = None;
        self.forget_forks();
        self.identity.own.log = self.new_id();
        self.identity.own.founders = vec![founder(self.id, self.identity.own.disk)];
        // No other member can lead in this term, because it belongs to a new log.
        self.set_term(self.term.next());
        self.append(Payload::Members(Membership::of_voters([name])).to_bytes());
        self.write_out();
        self.greet_all();
        self.campaign(false);
        Ok(())
    }

    /// Assigns an ID to a log that was created without one, once this member is the leader and all other
    /// members support log IDs.
    pub(super) fn assign_log_id(&mut self) {
        let is_ready = self
            .leadership
            .as_ref()
            .is_some_and(|leadership| leadership.is_ready && !leadership.has_assigned_log_id);
        if !self.identity.checked
            || self.identity.own.log != 0
            || !is_ready
            || !self.missing_members().is_empty()
        {
            return;
        }
        // This leader may lack the log ID only because it lost its hard state and has not relearnt the ID
        // yet. So use a peer's log ID if there is one.
        let known = self.identity.greeted.values().map(|founding| founding.log).find(|log| *log != 0);
        if let Some(log) = known {
            return self.adopt_log_id(log);
        }
        let log = self.new_id();
        self.append(Payload::Log(log).to_bytes());
        if let Some(leadership) = &mut self.leadership {
            leadership.has_assigned_log_id = true;
        }
    }

    fn missing_members(&self) -> BTreeSet<MemberId> {
        let mut missing = self.members.latest().all();
        missing.retain(|id| *id != self.id && !self.identity.greeted.contains_key(id));
        missing
    }

    /// Adopts the log ID from a committed entry or from a peer, unless this member already has one.
    pub(super) fn adopt_log_id(&mut self, log: u64) {
        if self.identity.checked && self.identity.own.log == 0 {
            self.identity.own.log = log;
            self.persist();
            self.greet_all();
        }
    }

    /// Adopts the leader's log ID after installing a snapshot, because the entry that assigned the ID may
    /// have been compacted into that snapshot.
    pub(super) fn adopt_log_id_of(&mut self, leader: MemberId) {
        let log = self.identity.greeted.get(&leader).map_or(0, |founding| founding.log);
        if log != 0 {
            self.adopt_log_id(log);
        }
    }
}

/// How long bootstrap waits for all initial voters before a majority is enough.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(10);
/// A voter waits this much longer for each missing voter whose name sorts before its own.
const BOOTSTRAP_STAGGER: Duration = Duration::from_secs(2);
/// The number of handshake rounds before the first warning. They take about 8 s with the default timeouts.
const GREETINGS_BEFORE_WARNING: u64 = 16;
