//! A daemon's view of the Raft group. It decides where requests are routed and how the group is bootstrapped.
//!
//! **Bootstrap.** A *candidate* is a daemon that was started with `--voters N`. Once N candidates are
//! connected and no known candidate has ever had or seen a log, the one whose name sorts first bootstraps
//! (*founds*) a log with itself as the only voter. It then adds the others by joint consensus, so all agree
//! on the membership at every step. Additional candidates are standbys until an operator adds them
//! or a voter leaves.
//! A single voter needs no other candidate, so it first waits for a response from one of its `--join` hosts.

use std::net::SocketAddr;

use ovid_agent::health::{Problem, ProblemKind};
use ovid_agent::sorted::{SortedMap, SortedSet};
use serde::{Deserialize, Serialize};

use super::super::acl::Enforcement;
use super::packet::{Seat, Status};

pub(super) struct Group {
    pub(super) own: String,
    /// The value of `--voters`, if this daemon is a candidate.
    pub(super) size: Option<usize>,
    /// All candidates, as gossip describes them.
    pub(super) candidates: SortedMap<String, Candidate>,
    /// The connected candidates by link, and this daemon's own voter as [`LOCAL`].
    pub(super) peers: SortedMap<u32, (String, Option<Status>)>,
    /// Why this daemon's last attempt to add the other candidates has failed.
    pub(super) forming_error: String,
    /// The ids of the competing logs in the last observed split brain. Each of these logs had its own leader.
    pub(super) rivals: SortedSet<Option<u64>>,
    /// Whether none of the hosts in `--join` has responded yet. They may have a group already.
    pub(super) is_joining: bool,
}

/// The item that a candidate publishes through gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::daemon) struct Advert {
    pub(in crate::daemon) voters: usize,
    /// Whether the candidate has a log, or has ever seen a formed group with a leader.
    pub(in crate::daemon) has_log: bool,
    /// Daemons whose ACLs are less strict serve no clients.
    #[serde(default)]
    pub(in crate::daemon) acl: Enforcement,
}

pub(super) struct Candidate {
    pub(super) advert: Advert,
    pub(super) address: SocketAddr,
    pub(super) is_alive: bool,
}

/// The voter that gets this daemon's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) link: u32,
    /// Whether the voter has a leader. Without one, it serves only stale reads.
    pub(super) has_leader: bool,
    /// The voter's incarnation and term. When either changes, requests may have been lost.
    epoch: (u64, u64),
    pub(super) log: Option<u64>,
}

/// The next step in forming the group.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Found,
    /// Joins the log of these voters.
    Join(Vec<String>),
    /// Adds these candidates to the log that this daemon has bootstrapped.
    Add(Vec<String>),
}

pub(super) const LOCAL: u32 = 0;
const ELECTING: &str = "enough voters are connected, but they have not elected a leader; see their logs";

impl Group {
    pub(super) fn statuses(&self) -> impl Iterator<Item = (u32, &String, &Status)> {
        self.peers.iter().filter_map(|(link, (name, status))| Some((*link, name, status.as_ref()?)))
    }

    pub(super) fn own_status(&self) -> Option<&Status> {
        self.peers.get(&LOCAL)?.1.as_ref()
    }

    /// The connected leader with the highest term.
    pub(super) fn leader(&self) -> Option<(u32, &String, &Status)> {
        let leader = self
            .statuses()
            .filter(|(.., status)| status.leads)
            .max_by_key(|(.., status)| (status.is_ready, status.term))?;
        let is_later =
            |status: &Status| status.is_ready && status.log == leader.2.log && status.term > leader.2.term;
        (!self.statuses().any(|(.., status)| is_later(status))).then_some(leader)
    }

    /// The members of the Raft group, according to the most up-to-date voter.
    pub(super) fn seats(&self) -> &[Seat] {
        let best = self
            .statuses()
            .max_by_key(|(.., status)| (status.is_ready, status.has_state, status.term, status.leads));
        best.map_or(&[], |(.., status)| &status.seats)
    }

    pub(super) fn target(&self) -> Option<Target> {
        if self.is_split() {
            return None;
        }
        let leader = self.leader();
        // Prefer the local voter unless it is catching up: this saves a hop and offloads the leader.
        let is_current = leader.is_none_or(|(.., status)| {
            status.seats.iter().any(|seat| seat.name == self.own && seat.is_current)
        });
        let usable = self.statuses().filter(|(.., status)| status.has_state);
        let rank = |(link, _, status): &(u32, _, &Status)| {
            (status.is_ready, status.term, *link == LOCAL && is_current, status.leads)
        };
        let (link, _, status) = usable.max_by_key(rank)?;
        Some(Target { link, has_leader: status.is_ready, epoch: (status.life, status.term), log: status.log })
    }

    pub(super) fn next_step(&self) -> Option<Step> {
        let (own, size) = (self.own_status()?, self.size?);
        if own.needs_voters && !self.is_abandoned(own) {
            let others: Vec<String> =
                self.joinable(own.log).filter(|name| **name != self.own).take(size - 1).cloned().collect();
            return (size > 1 && others.len() == size - 1).then_some(Step::Add(others));
        }
        if !own.is_fresh {
            return None;
        }
        let lists_own = |(.., status): &(u32, _, &Status)| {
            status.leads
                && !self.is_abandoned(status)
                && status.seats.iter().any(|seat| seat.name == self.own)
        };
        if let Some((.., status)) = self.statuses().find(lists_own) {
            // Leave this daemon out of the initial membership. Otherwise it could bootstrap a second log with
            // these voters instead of joining their log.
            let others = status.seats.iter().filter(|seat| seat.votes && seat.name != self.own);
            return Some(Step::Join(others.map(|seat| seat.name.clone()).collect()));
        }
        let is_first = self.statuses().all(|(_, name, status)| !status.is_fresh || *name >= self.own);
        let is_complete = self
            .candidates
            .iter()
            .all(|(name, candidate)| !candidate.is_alive || self.status_of(name).is_some());
        let may_found = is_first && is_complete && !self.has_log() && self.disagreement().is_none();
        (may_found && !self.would_be_alone() && self.joinable(None).count() >= size).then_some(Step::Found)
    }

    fn would_be_alone(&self) -> bool {
        self.size == Some(1) && self.is_joining
    }

    /// Why there is no leader to send requests to, and what to do about it.
    pub(super) fn trouble(&self) -> String {
        let failures = self
            .statuses()
            .filter(|(.., status)| !status.is_excluded)
            .filter_map(|(_, name, status)| Some(Problem::trouble(name, status.trouble.as_ref()?).text));
        let mut causes: Vec<_> = failures.collect();
        if causes.is_empty() || self.candidates.len() > 1 {
            causes.push(self.trouble_of_group());
        }
        causes.join("; ")
    }

    /// What the first voter whose log serves nothing has lost.
    fn loss(&self) -> Option<String> {
        self.statuses()
            .find_map(|(_, name, status)| Some(format!("{name} serves nothing: {}", status.loss.as_ref()?)))
    }

    fn trouble_of_group(&self) -> String {
        if self.is_split() {
            let of_log = |log: &Option<u64>| {
                list(
                    self.statuses()
                        .filter(|(.., status)| status.has_state && status.log == *log)
                        .map(|(_, name, _)| name),
                )
            };
            let groups = self.rivals.iter().map(of_log).collect::<Vec<_>>().join(" and ");
            return format!(
                "the voters have formed separate groups ({groups}); stop the voters of all but one group, \
                 and move their data folders away"
            );
        }
        if let Some(causes) = self.trouble_with_excluded() {
            return causes;
        }
        if let Some(disagreement) = self.disagreement().filter(|_| !self.has_log()) {
            return disagreement;
        }
        if !self.statuses().any(|(.., status)| status.has_state) {
            return self.loss().unwrap_or_else(|| self.trouble_without_state());
        }
        let down = self.voters().filter(|name| self.is_down(name));
        let empty = self.voters().filter(|name| self.is_empty(name));
        let size = self.voters().count();
        if (down.clone().count() + empty.clone().count()) * 2 < size {
            return ELECTING.to_owned();
        }
        let cause = match (list(down), list(empty)) {
            (down, empty) if empty.is_empty() => format!("are down or unreachable: {down}"),
            (down, empty) if down.is_empty() => format!(
                "have no complete copy of the keys: {empty}; if their data is lost permanently, see \
                 `ovid gossip voters recover --help`"
            ),
            (down, empty) => format!(
                "are down or unreachable: {down}, and these have no complete copy of the keys: {empty}"
            ),
        };
        format!("a majority of the {size} voters is needed, but these {cause}")
    }

    /// The explanation for `trouble` if a voter is excluded, because its data differs from its last leader's.
    fn trouble_with_excluded(&self) -> Option<String> {
        let empty = || self.voters().filter(|name| self.is_empty(name));
        // The log takes a voter with an empty disk for unreachable, because that voter joins only a leader.
        let is_misleading = |problem: &Problem| {
            problem.kind == ProblemKind::Voter
                && empty().any(|name| problem.text.starts_with(&format!("{name} ")))
        };
        let excluded = self.statuses().filter(|(.., status)| status.is_excluded);
        let problems = excluded.flat_map(|(.., status)| &status.problems);
        let causes: SortedSet<_> =
            problems.filter(|problem| !is_misleading(problem)).map(|problem| &*problem.text).collect();
        let causes = causes.into_iter().collect::<Vec<_>>().join("; ");
        match list(empty()) {
            _ if causes.is_empty() => None,
            empty if empty.is_empty() => Some(causes),
            empty => Some(format!(
                "{causes}; these voters have no complete copy of the keys: {empty}; they need a leader to \
                 get one, so if the others elect none, see `ovid gossip voters recover --help`"
            )),
        }
    }

    /// The explanation for `trouble` when no connected candidate has a copy of the store, so that the Raft
    /// membership is unknown.
    fn trouble_without_state(&self) -> String {
        let joined = self.candidates.len();
        let size =
            self.candidates.values().map(|candidate| candidate.advert.voters).max().unwrap_or_default();
        let down = list(self.candidates.keys().filter(|name| self.is_down(name)));
        if !self.has_log() && joined < size {
            format!("the group needs {size} daemons with --voters {size}, but only {joined} joined so far")
        } else if self.would_be_alone() && !self.has_log() {
            "none of the hosts in --join has responded, and they may have a group already; to form a new \
             one, start this daemon without --join"
                .to_owned()
        } else if !self.forming_error.is_empty() && self.own_status().is_some_and(|own| own.leads) {
            format!("the group has not formed yet: {}", self.forming_error)
        } else if !down.is_empty() {
            format!(
                "no running voter has the cluster's data, and these are down or unreachable: {down}; start them, \
                 or if they are lost permanently, run `ovid gossip force-leave NAME --prune` and wait a minute"
            )
        } else if self.has_log() && self.statuses().all(|(.., status)| status.is_fresh) {
            let knowing = self.candidates.iter().filter(|(_, known)| known.advert.has_log);
            format!(
                "no running voter has the cluster's data; if it is lost permanently, empty the data folders of {}",
                list(knowing.map(|(name, _)| name))
            )
        } else {
            ELECTING.to_owned()
        }
    }

    fn voters(&self) -> impl Iterator<Item = &String> + Clone {
        self.seats().iter().filter(|seat| seat.votes).map(|seat| &seat.name)
    }

    /// Whether the candidate is connected and has a working disk, but no complete copy of the store.
    fn is_empty(&self, name: &str) -> bool {
        self.status_of(name).is_some_and(|status| status.trouble.is_none() && !status.has_state)
    }

    fn is_down(&self, name: &str) -> bool {
        self.status_of(name).is_none_or(|status| status.trouble.is_some())
    }

    /// Whether to drop Raft messages from the peer on `link`, because the peer belongs to a different log. An
    /// empty voter would adopt the log id of the first peer that contacts it, even if a recovery has
    /// abandoned that log. So would a voter that has lost only its state file. If it remembers several
    /// voters, it waits for the leader of a group that has formed.
    pub(super) fn is_from_other_log(&self, link: u32) -> bool {
        let log_of = |link| self.peers.get(&link).and_then(|(_, status)| status.as_ref()?.log);
        let is_new = self.own_status().is_some_and(|own| own.term == 0 || own.voters().count() <= 1);
        let offered = || self.leader().filter(|(.., leader)| is_new || leader.has_state)?.2.log;
        log_of(link).is_some() && log_of(link) != log_of(LOCAL).or_else(offered)
    }

    pub(super) fn status_of(&self, name: &str) -> Option<&Status> {
        self.statuses().find(|(_, known, _)| *known == name).map(|(.., status)| status)
    }

    /// The connected candidates that could join `log`, sorted by name. They have a working disk and do not
    /// belong to a different log.
    pub(super) fn joinable(&self, log: Option<u64>) -> impl Iterator<Item = &String> {
        let fits = |status: &Status| status.trouble.is_none() && (status.log.is_none() || status.log == log);
        let names = self.statuses().filter(|(.., status)| fits(status)).map(|(_, name, _)| name);
        names.collect::<SortedSet<_>>().into_iter()
    }

    /// Whether other candidates have formed a group while `founder`'s own group is still incomplete. This
    /// happens if the founder is cut off right after it bootstraps its log. No voters may be added to that
    /// log, or the founder and the standbys would form a second group.
    fn is_abandoned(&self, founder: &Status) -> bool {
        let knows_other = |(_, name, status): (u32, &String, &Status)| {
            status.has_state && status.log != founder.log
                || status.is_fresh && self.candidates.get(name).is_some_and(|known| known.advert.has_log)
        };
        !founder.has_state && self.statuses().any(knows_other)
    }

    /// Whether any candidate has a log. Candidates that are down count too, and so does a founder whose log
    /// has no id yet.
    fn has_log(&self) -> bool {
        self.candidates.values().any(|candidate| candidate.advert.has_log)
            || self.statuses().any(|(_, name, status)| status.log.is_some() || status.voters().eq([name]))
    }

    /// Detects a split brain: several logs that each have a leader, as after two clusters are joined.
    pub(super) fn detect_split_brain(&mut self) {
        let ready = self.statuses().filter(|(.., status)| status.is_ready);
        let logs: SortedSet<_> = ready.map(|(.., status)| status.log).collect();
        if logs.len() > 1 {
            self.rivals = logs;
        }
    }

    /// Whether a split brain persists: at least two of the competing logs still have voters, with or without
    /// a leader. Serving requests from any of these logs could let two clients hold the same lock.
    fn is_split(&self) -> bool {
        let remains =
            |log: &&Option<u64>| self.statuses().any(|(.., status)| status.has_state && status.log == **log);
        self.rivals.iter().filter(remains).count() > 1
    }

    fn disagreement(&self) -> Option<String> {
        let mut alive = self
            .candidates
            .iter()
            .filter(|(_, candidate)| candidate.is_alive)
            .map(|(name, candidate)| (name, candidate.advert.voters));
        let (first, size) = alive.next()?;
        let (other, theirs) = alive.find(|(_, theirs)| *theirs != size)?;
        Some(format!("{first} has --voters {size} and {other} has --voters {theirs}; they must agree"))
    }
}

fn list<'a>(names: impl Iterator<Item = &'a String>) -> String {
    names.map(String::as_str).collect::<Vec<_>>().join(", ")
}
