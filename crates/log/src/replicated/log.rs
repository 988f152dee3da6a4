//! The interface of a replicated log: its inputs and outputs. A service does not see it: it only proposes records and
//! receives committed ones; see [`Replicated`](super::Replicated).

use std::fmt;

use bytes::Bytes;
use ovid_agent::hash::fnv;
use ovid_agent::time::Time;
use ovid_agent::{
    Done, Found, Index, Lsn, NetworkEvent, NetworkRequest, RangeRows, RangeScan, Read, Recovered, Refusal,
    Row, Term, Why, Wire, Work, Write,
};
use thiserror::Error;

use super::Goal;

/// A log that several servers agree on. Sans-io like an agent: one input, then all its outputs in order, then the next input.
///
/// **Guarantees of every implementation.**
/// - All members apply the same records with the same indexes, ascending from 1 without gaps.
/// - A proposed record is applied at most once at each member. The records that one member proposes between two
///   restarts are applied in the order of their proposals. A record is eventually applied if its proposer stays up and
///   a majority is connected, unless it was refused.
/// - A record is applied only when it is on the disks of a majority.
/// - A barrier is answered only after every record is applied that was committed at any member before the request.
pub trait ReplicatedLog {
    /// The messages between members.
    type Msg: Wire;

    /// Handles one input and appends the outputs to `out`.
    fn handle(&mut self, now: Time, input: LogInput<'_, Self::Msg>, out: &mut LogOutbox<Self::Msg>);

    /// For a log on servers outside of the grid: handles an event of the host, and returns whether it follows from a
    /// [`HostRequest`] of the log. All other events go to the service.
    fn handle_host_event(
        &mut self,
        _now: Time,
        _event: HostEvent<'_>,
        _out: &mut LogOutbox<Self::Msg>,
    ) -> bool {
        false
    }

    /// For a log on servers outside of the grid: takes its next request. All are taken after each input and each event.
    fn next_host_request(&mut self) -> Option<HostRequest> {
        None
    }

    /// The time of the next [`LogInput::Timeout`].
    fn deadline(&self) -> Option<Time>;

    /// The state of this member, for operators and checkers.
    fn status(&self) -> Status;

    /// Sets the members that the log should have: before the first input, and again when the configuration changes.
    fn set_goal(&mut self, _goal: &Goal) {}

    /// The number that identifies the log, if it has one.
    fn number(&self) -> Option<u64> {
        None
    }

    /// The counters, by name.
    fn counters(&self) -> Vec<(&'static str, u64)>;
}

/// A request of a log whose servers are outside of the grid. Its tokens have to differ from those of the service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HostRequest {
    Network(NetworkRequest),
    Compute { token: u64, work: Work },
}

/// An event that may follow from a [`HostRequest`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum HostEvent<'a> {
    Network(&'a NetworkEvent<'a>),
    Computed { token: u64, done: &'a Done },
}

/// A member of a replicated log. The number is derived from the name, so it is the same on all servers and after every
/// restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl MemberId {
    /// The number of the member `name`: 64-bit FNV-1a (Fowler, Noll, Vo). A log whose members' names collide is refused
    /// when it is configured.
    pub fn of(name: &str) -> Self {
        Self(fnv(name))
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// An input of a replicated log.
#[derive(Debug)]
pub enum LogInput<'a, M> {
    /// The contents of the disk; always the first input.
    Recovered(&'a Recovered),
    /// The log starts. From now on it may use all outputs.
    Start,
    /// The deadline has passed. Early and repeated timeouts are harmless.
    Timeout,
    /// The link to a member is up.
    MemberUp(MemberId),
    /// The link to a member is down; messages in flight are lost.
    MemberDown(MemberId, Why),
    Message {
        from: MemberId,
        message: M,
    },
    /// The service of this server proposes a record.
    Propose {
        record: Bytes,
    },
    /// The service requests a barrier, to read up-to-date state.
    Barrier {
        /// Returned with the answer.
        token: u64,
    },
    /// A request to change the membership or the leader.
    Change {
        /// Returned with the answer.
        token: u64,
        change: Change,
    },
    /// The answer to [`LogOutput::WantsRows`]: the rows that have changed since the last request. They reflect exactly
    /// the records applied so far. The host passes this input after all outputs of the input that led to the request,
    /// and before any other input that applies records. A service that keeps no rows does not answer.
    StoreRows {
        /// Each key at most once.
        rows: Vec<Row>,
    },
    /// The service scans a range of its stored rows. Not answered if the rows are about to be replaced
    /// ([`LogOutput::Restore`]).
    Scan(RangeScan),
    /// All writes up to this one are durable.
    Stored(Lsn),
    /// The disk has failed permanently.
    StoreFailed(&'a str),
    /// The result of a [`LogOutput::Read`].
    Found(Found),
}

/// An output of a replicated log: a request to the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput<M> {
    /// Send a message to a member.
    Send(MemberId, M),
    /// Write to this server's disk. The host numbers the writes as described at [`Lsn`].
    Write(Write),
    /// Read from this server's disk.
    Read(Read),
    /// Apply a committed record to the service.
    Committed {
        /// The number of the record, from 1 without gaps.
        index: Index,
        record: Bytes,
    },
    /// Tell the service that its proposal was refused.
    Refused {
        /// The proposed record.
        record: Bytes,
        why: Refusal,
    },
    /// Answer a barrier: the service's state is up to date.
    Barrier {
        /// The token of the request.
        token: u64,
    },
    /// Request the rows of the service that have changed; answered by [`LogInput::StoreRows`].
    WantsRows,
    /// Tell the service that this member became the leader, or stopped being it. At the start it is not. A new leader
    /// reports this once it has applied every record of earlier terms.
    Leads(bool),
    /// The result of a [`LogInput::Scan`].
    Scanned(RangeRows),
    /// Replace the service's state, as described at [`Input::Restore`](ovid_agent::Input::Restore). Between the first
    /// and the last part no record is applied and no barrier is answered.
    Restore {
        /// The rows of this part.
        rows: Vec<Row>,
        /// Whether this is the first part.
        first: bool,
        /// With the last part: the number of the last record that the rows cover.
        last: Option<Index>,
    },
    /// The result of a [`LogInput::Change`].
    Changed {
        /// The token of the request.
        token: u64,
        result: Result<(), ChangeError>,
    },
    /// This server has left a log with a [`Goal`], and the log needs nothing on its disk any more.
    Left,
    /// A note for the trace.
    Note(String),
    /// A warning for the operator.
    Warning(String),
}

/// The outputs of a log, in order.
#[derive(Debug)]
pub struct LogOutbox<M> {
    outputs: Vec<LogOutput<M>>,
    tracing: bool,
}

impl<M> LogOutbox<M> {
    /// An empty outbox. Notes are kept only if `tracing`.
    pub fn new(tracing: bool) -> Self {
        Self { outputs: Vec::new(), tracing }
    }

    /// Appends an output.
    pub fn push(&mut self, output: LogOutput<M>) {
        self.outputs.push(output);
    }

    /// Appends a note. The text is computed only while tracing.
    pub fn note(&mut self, text: impl FnOnce() -> String) {
        if self.tracing {
            self.outputs.push(LogOutput::Note(text()));
        }
    }

    /// Removes and returns all outputs, in order.
    pub fn drain(&mut self) -> std::vec::Drain<'_, LogOutput<M>> {
        self.outputs.drain(..)
    }
}

/// A change of the membership or the leader of a log. It may be requested at any member; followers forward it to the
/// leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a member that receives the log and has no vote.
    AddLearner(String),
    /// Makes exactly these members the voters, in one step. New voters catch up first. All other members leave,
    /// learners included.
    SetVoters(Vec<String>),
    /// Removes a voter or a learner.
    Remove(String),
    /// Makes this voter the leader.
    Transfer(String),
    /// Continues with the data of this member as the only member, when most disks are lost. The request has to be made
    /// at that member. Records that only the others had are lost.
    ContinueAlone(String),
}

/// Why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ChangeError {
    /// There is no leader, or it lost its leadership during the change. The change may or may not have been made.
    #[error("nobody leads the log now: ask again")]
    NoLeader,
    /// Another change is in progress; nothing was changed.
    #[error("another change is under way: ask again when it is done")]
    Busy,
    /// The change is invalid; nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The change timed out: a new member did not catch up, or the voter did not take over. Nothing was changed.
    #[error("{0}")]
    TimedOut(String),
}

/// The role of a member in its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberRole {
    /// It replicates the leader's log.
    #[default]
    Follower,
    /// It runs a pre-vote (Raft thesis, section 9.6).
    PreCandidate,
    /// It requests votes.
    Candidate,
    Leader,
    /// It replicates the log and has no vote.
    Learner,
    /// Its log is damaged: it neither votes nor leads until it has recovered whatever it may have acknowledged.
    Repairing,
    /// Its disk has failed, and it has stopped.
    Failed,
    /// Its disk is empty, and it does not know yet whether the log has begun.
    Waiting,
    /// It has no records and no vote, until a [`Goal`] gives it one.
    Standby,
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Learner => "learner",
            Self::Repairing => "repairing",
            Self::Failed => "failed",
            Self::Waiting => "waiting",
            Self::Standby => "standby",
        })
    }
}

/// The state of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub role: MemberRole,
    pub term: Term,
    /// The leader of this term, if known.
    pub leader: Option<MemberId>,
    /// The voters; during a change, those of both sides (joint consensus, Raft section 6).
    pub voters: Vec<(MemberId, String)>,
    /// The members without a vote.
    pub learners: Vec<(MemberId, String)>,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The first entry in its log.
    pub first: Index,
    pub last: Index,
    /// The last entry on its disk.
    pub stored: Index,
    /// The commit index.
    pub committed: Index,
    /// The last applied entry.
    pub applied: Index,
    /// The number of records applied since the log began, which is the index of the last one.
    pub records: Index,
    /// The last entry that the stored rows cover.
    pub kept: Index,
    /// Of a leader: the last entry that each other member has on its disk.
    pub progress: Vec<(MemberId, Index)>,
    /// The error of the disk, if it has failed.
    pub trouble: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_members_are_those_of_the_published_hash() {
        // The examples of draft-eastlake-fnv: the empty text, "a" and "foobar".
        assert_eq!(MemberId::of(""), MemberId(0xcbf2_9ce4_8422_2325));
        assert_eq!(MemberId::of("a"), MemberId(0xaf63_dc4c_8601_ec8c));
        assert_eq!(MemberId::of("foobar"), MemberId(0x8594_4171_f739_67e8));
    }
}
