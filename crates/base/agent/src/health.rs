//! The one definition of health. Every status command, page and metric shows these problems, and a service is
//! healthy if it has none. Problems come from the progress of logs, and from what clients get ([`Vitals`]).

mod refusals;
mod vitals;

use serde::{Deserialize, Serialize};

pub use self::refusals::Refusals;
pub use self::vitals::{Certificate, Limit, Report, Vitals};
use crate::{LogMember, LogStatus};

/// A reason why requests fail, or why the next failure would do more harm than it should.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Problem {
    /// The kind of the problem.
    pub kind: ProblemKind,
    /// A sentence that names the server. It is the same wherever the problem is seen, and does not change
    /// while the problem lasts.
    pub text: String,
}

/// The kinds of problems.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// Writes do not commit.
    Writes,
    /// A voter does not count towards the quorum.
    Voter,
    /// A disk is full or hangs.
    Disk,
    /// Replicas have different data.
    Divergence,
    /// A port could not be opened.
    Port,
    /// Boxes run different configurations.
    Configuration,
    /// Another box does not respond.
    Link,
    /// A backup or an archive cannot be written.
    Backup,
    /// Clients keep being refused.
    Refusals,
    /// A limit that all clients share is reached.
    Limit,
    /// A certificate has expired, or soon will.
    Certificate,
    /// An agent has not started, has halted, or has lost its log. Also stands for the kinds of later
    /// versions.
    #[serde(other)]
    Agent,
}

impl ProblemKind {
    /// All kinds, with their names in JSON and metrics.
    pub const ALL: &[(Self, &str)] = &[
        (Self::Writes, "writes"),
        (Self::Voter, "voter"),
        (Self::Disk, "disk"),
        (Self::Divergence, "divergence"),
        (Self::Port, "port"),
        (Self::Configuration, "configuration"),
        (Self::Link, "link"),
        (Self::Backup, "backup"),
        (Self::Refusals, "refusals"),
        (Self::Limit, "limit"),
        (Self::Certificate, "certificate"),
        (Self::Agent, "agent"),
    ];
}

impl Problem {
    /// Creates the problem that the server `name` has. `what` follows the name.
    pub fn new(kind: ProblemKind, name: &str, what: &str) -> Self {
        Self { kind, text: format!("{name} {what}") }
    }

    /// The server `name` has a full disk.
    pub fn full_disk(name: &str) -> Self {
        Self::new(ProblemKind::Disk, name, "has a full disk")
    }

    /// The server `name` has stopped working for the reason `why`.
    pub fn trouble(name: &str, why: &str) -> Self {
        Self::new(ProblemKind::Agent, name, &format!("reports trouble: {why}"))
    }
}

impl LogStatus {
    /// The problems of the log, as far as its member `own`, which has reported this status, knows them.
    pub fn problems(&self, own: &str) -> Vec<Problem> {
        if self.members.iter().any(|member| member.name == own && member.differs()) {
            return self.members.iter().flat_map(|member| member.problems(false)).collect();
        }
        if let Some(why) = &self.trouble {
            return vec![Problem::trouble(own, why)];
        }
        let is_majority_lost = self.is_majority_lost();
        let problem = match &*self.role {
            "failed" => Some((ProblemKind::Agent, "has failed")),
            "waiting" => Some((ProblemKind::Writes, "is waiting for its log")),
            _ if is_majority_lost => Some((ProblemKind::Writes, MAJORITY_LOST)),
            "repairing" => Some((ProblemKind::Voter, "is repairing its log")),
            _ if self.leader.is_none() => Some((ProblemKind::Writes, "knows no leader")),
            _ if self.stalled => Some((ProblemKind::Writes, "has writes that have been waiting for seconds")),
            _ => None,
        };
        let problem = problem.map(|(kind, what)| Problem::new(kind, own, what));
        let of_members = self.members.iter().flat_map(|member| member.problems(is_majority_lost));
        problem.into_iter().chain(of_members).collect()
    }

    /// Whether this member reaches too few voters to commit a write. A follower needs only its leader.
    fn is_majority_lost(&self) -> bool {
        let voters = self.members.iter().filter(|member| member.votes);
        let reachable = voters.clone().filter(|voter| voter.reachable);
        let has_other_leader =
            self.role != "leader" && reachable.clone().any(|voter| Some(&voter.name) == self.leader.as_ref());
        let (reached, all) = (reachable.count(), voters.count());
        self.failure_tolerance.is_some() && all > 0 && reached <= all / 2 && !has_other_leader
    }
}

const MAJORITY_LOST: &str =
    "has lost the majority of its voters, so writes fail: start or reconnect the unreachable voters";

impl LogMember {
    fn problems(&self, is_majority_lost: bool) -> impl Iterator<Item = Problem> {
        let absence = match (self.reachable, self.behind && !self.differs()) {
            (false, _) if is_majority_lost => Some("is unreachable"),
            (true, _) if is_majority_lost => None,
            (false, _) => Some("is unreachable, so its log survives fewer failures"),
            (true, true) => Some("does not keep up with its leader, so its log survives fewer failures"),
            (true, false) => None,
        };
        let absence =
            absence.filter(|_| self.votes).map(|what| Problem::new(ProblemKind::Voter, &self.name, what));
        let divergence = self.diverged_at.map(|record| {
            let what = format!(
                "has diverged from its leader, first at record {record}: stop the replica whose data is \
                 wrong, and move its data folder away"
            );
            Problem::new(ProblemKind::Divergence, &self.name, &what)
        });
        let fork = self.lost_entries_upto.map(|last| {
            let what = format!(
                "has committed entries that its group has lost, up to entry {last}, so the log answers no \
                 request: keep its data folder until you have chosen which history to continue"
            );
            Problem::new(ProblemKind::Divergence, &self.name, &what)
        });
        let full_disk = self.disk_full.then(|| Problem::full_disk(&self.name));
        [absence, full_disk, divergence, fork].into_iter().flatten()
    }
}
