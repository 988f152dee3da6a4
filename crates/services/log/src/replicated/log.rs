//! The interface of a replicated log: its inputs and outputs. Services do not use it directly. They only
//! propose records and receive committed ones, through [`Replicated`](super::Replicated).

use std::fmt;

use bytes::Bytes;
use ovid_agent::hash::fnv;
use ovid_agent::time::Time;
use ovid_agent::{
    DiskSpace, Done, Found, Index, LogStatus, Lsn, NetworkEvent, NetworkRequest, RangeRows, RangeScan, Read,
    Recovered, Refusal, Row, Term, Why, Wire, Work, Write,
};
use thiserror::Error;

use super::Goal;

/// A log that several servers agree on. Like an agent, it does no I/O: its host (the code that runs it)
/// passes one input and executes all its outputs in order before passing the next.
///
/// **Every implementation guarantees the following.**
/// - All members apply the same records with the same indexes, counting from 1 without gaps.
/// - A proposed record is applied at most once on each member. The records that a member proposes between two
///   restarts are applied in the order it proposed them. Unless it is refused, a record is eventually applied
///   if its proposer stays up and a majority is connected.
/// - A record is applied only when it is durable on a majority.
/// - A barrier completes only after this member has applied every record that was committed anywhere before
///   the barrier was requested.
pub trait ReplicatedLog {
    /// The messages between members.
    type Msg: Wire;

    /// Handles one input and appends the outputs to `out`.
    fn handle(&mut self, now: Time, input: LogInput<'_, Self::Msg>, out: &mut LogOutbox<Self::Msg>);

    /// Offers a network event or a computation result to the log. Returns whether the event results from one
    /// of the log's own [`HostRequest`]s. If not, the event goes to the service.
    fn handle_host_event(
        &mut self,
        _now: Time,
        _event: HostEvent<'_>,
        _out: &mut LogOutbox<Self::Msg>,
    ) -> bool {
        false
    }

    /// Returns the log's next request to the host, if any. The host drains these requests after every input
    /// and event.
    fn next_host_request(&mut self) -> Option<HostRequest> {
        None
    }

    /// Returns the time at which the log needs its next [`LogInput::Timeout`].
    fn deadline(&self) -> Option<Time>;

    /// Returns this member's status, for operators and checkers.
    fn status(&self) -> Status;

    /// Adds what this member knows about the progress and the disks of all members.
    fn add_health(&self, _status: &mut LogStatus) {}

    /// Asks the log to deliver audits, each as a [`LogOutput::Committed`] with the index 0. An audit has a
    /// position among the records, but no index, and members of earlier versions skip it. Returns `false` if
    /// the log has no audits.
    #[doc(hidden)]
    fn enable_audits(&mut self) -> bool {
        false
    }

    /// Stops delivering committed records, or continues with the next input. Replication and elections go on.
    /// Returns `false` if the log cannot pause.
    #[doc(hidden)]
    fn pause_applying(&mut self, _is_paused: bool) -> bool {
        false
    }

    /// On the leader, appends an audit. Returns `false` if that is not possible now.
    #[doc(hidden)]
    fn append_audit(&mut self, _now: Time, _audit: &[u8]) -> bool {
        false
    }

    /// Tells the log the first record at which this replica differs from its leader, for its health report.
    #[doc(hidden)]
    fn set_divergence(&mut self, _record: Option<Index>) {}

    /// Whether this replica must answer no request, because its log or its state differs from its leader's.
    #[doc(hidden)]
    fn is_excluded(&self) -> bool {
        false
    }

    /// If the log has lost data that only its operator can restore or give up, a message with the remedy. The
    /// replica then answers no request.
    #[doc(hidden)]
    fn loss(&self) -> Option<&str> {
        None
    }

    /// The servers that have committed entries which a leader lacks. They need not be members.
    #[doc(hidden)]
    fn forked_members(&self) -> Vec<MemberId> {
        Vec::new()
    }

    /// Whether the log wants [`LogInput::StoreRows`] before its server stops. The rows are the only proof on
    /// the disk that entries are committed.
    #[doc(hidden)]
    fn wants_rows_before_stop(&self) -> bool {
        false
    }

    /// Sets the desired membership. Called before the first input, and again whenever the configuration
    /// changes.
    fn set_goal(&mut self, _goal: &Goal) {}

    /// Handles a disk space report for this server. The log should compact its entries up to the report's
    /// `compact_upto`.
    fn handle_space(&mut self, _now: Time, _space: DiskSpace, _out: &mut LogOutbox<Self::Msg>) {}

    /// Whether too few members have enough free disk space for the log to accept more data. Returns `None` if
    /// the log does not track the other members' disks. In that case, only this server's disk is considered.
    fn lacks_space(&self) -> Option<bool> {
        None
    }

    /// When this member last heard from a leader or, as the leader, from a quorum.
    #[doc(hidden)]
    fn leader_contact_at(&self) -> Option<Time> {
        None
    }

    /// Returns the log ID, if the log has one.
    fn number(&self) -> Option<u64> {
        None
    }

    /// Whether some members may still run the first release of ovid, which had no log IDs.
    fn predates_ids(&self) -> bool {
        false
    }

    /// If the log has halted on data that it does not understand, returns the reason. See
    /// [`Agent::halted`](ovid_agent::Agent::halted).
    fn halted(&self) -> Option<&str> {
        None
    }

    /// Returns the log's named counters.
    fn counters(&self) -> Vec<(&'static str, u64)>;
}

/// A request that a log makes to its host in order to use external servers, such as NATS. The log's tokens
/// must not collide with the tokens of the service that runs on it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HostRequest {
    Network(NetworkRequest),
    Compute { token: u64, work: Work },
}

/// An event that may be the result of a [`HostRequest`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum HostEvent<'a> {
    Network(&'a NetworkEvent<'a>),
    Computed { token: u64, done: &'a Done },
}

/// The ID of a member of a replicated log. It is derived from the member's name, so it is the same on all
/// servers and across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl MemberId {
    /// Returns the ID of the member `name`: the 64-bit FNV-1a hash of the name. A configuration in which two
    /// members of a log have the same ID is rejected.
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
    /// The recovered contents of the disk. This is always the first input.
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
    /// The service requests a read barrier, so that it can read up-to-date state.
    Barrier {
        /// Returned in [`LogOutput::Barrier`].
        token: u64,
    },
    /// A request to change the membership or the leader.
    Change {
        /// Returned in [`LogOutput::Changed`].
        token: u64,
        change: Change,
    },
    /// The response to [`LogOutput::WantsRows`]: the service's rows that have changed since the last request.
    /// They reflect exactly the records applied so far. The host passes this input after executing
    /// `WantsRows` and the outputs that came with it, and before any other input that applies records. A
    /// service that keeps no rows never responds.
    StoreRows {
        /// The changed rows. Each key appears at most once.
        rows: Vec<Row>,
    },
    /// The service scans a range of its stored rows. The scan gets no response if a [`LogOutput::Restore`] is
    /// about to replace the rows.
    Scan(RangeScan),
    /// All writes up to this log sequence number are durable.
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
        /// The record's index, counting from 1 without gaps.
        index: Index,
        record: Bytes,
    },
    /// Tell the service that its proposal was refused.
    Refused {
        /// The proposed record.
        record: Bytes,
        why: Refusal,
    },
    /// Complete a read barrier: the service's state is now up to date.
    Barrier {
        /// The token of the request.
        token: u64,
    },
    /// Request the service's changed snapshot rows. The host responds with [`LogInput::StoreRows`].
    WantsRows,
    /// Tell the service that this member has become the leader or has stopped being the leader. Members start
    /// as non-leaders. A new leader reports this only after it has applied every record of earlier terms.
    Leads(bool),
    /// The result of a [`LogInput::Scan`].
    Scanned(RangeRows),
    /// Replace the service's state with a snapshot, as described at
    /// [`Input::Restore`](ovid_agent::Input::Restore). Between the first and the last chunk, no record is
    /// applied and no barrier completes.
    Restore {
        /// The rows in this chunk.
        rows: Vec<Row>,
        /// Whether this is the first chunk.
        first: bool,
        /// The index of the last record that the snapshot covers. Set only in the last chunk.
        last: Option<Index>,
    },
    /// The result of a [`LogInput::Change`].
    Changed {
        /// The token of the request.
        token: u64,
        result: Result<(), ChangeError>,
    },
    /// This server is no longer a member, because the log's [`Goal`] excludes it. The server's copy of the
    /// log can be deleted.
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
    /// Creates an empty outbox. Notes are kept only if `tracing` is set.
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

/// A membership change or leadership transfer. It may be requested at any member, and followers forward it to
/// the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a non-voting member, which only receives the log.
    AddLearner(String),
    /// Makes exactly these members the voters, in a single change. New voters catch up first. All other
    /// members are removed, including learners.
    SetVoters(Vec<String>),
    /// Removes a voter or a learner.
    Remove(String),
    /// Transfers leadership to this voter.
    Transfer(String),
    /// Disaster recovery after a majority of the disks is lost: the named member continues as the only
    /// member, with its own data. The request must be sent to that member. Records that only the other
    /// members had are lost.
    ContinueAlone(String),
}

/// The reason why a change failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ChangeError {
    /// There is no leader, or the leader was deposed during the change. The change may or may not have taken
    /// effect.
    #[error("the log currently has no leader: try again")]
    NoLeader,
    /// Another change is in progress; nothing was changed.
    #[error("another change is in progress: try again when it has finished")]
    Busy,
    /// The change is invalid; nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The change timed out because a new member did not catch up or the transfer target did not take over.
    /// Nothing was changed.
    #[error("{0}")]
    TimedOut(String),
}

/// The role of a member in its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberRole {
    /// The member replicates the leader's log.
    #[default]
    Follower,
    /// The member is running a pre-vote (Raft thesis, section 9.6).
    PreCandidate,
    /// The member is requesting votes.
    Candidate,
    Leader,
    /// The member replicates the log but does not vote.
    Learner,
    /// The member's log is damaged. It neither votes nor leads until it has recovered every entry that it may
    /// have acknowledged.
    Repairing,
    /// The member's disk has failed, and it has stopped.
    Failed,
    /// The member's disk is empty, and it does not know yet whether the log has been bootstrapped.
    Waiting,
    /// The member has no records and does not vote until a [`Goal`] makes it a voter.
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

/// The status of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub role: MemberRole,
    pub term: Term,
    /// The leader of this term, if known.
    pub leader: Option<MemberId>,
    /// The voters. During joint consensus (Raft, section 6), this includes both the old and the new voters.
    pub voters: Vec<(MemberId, String)>,
    /// The non-voting members.
    pub learners: Vec<(MemberId, String)>,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The index of the first entry in the member's log.
    pub first: Index,
    pub last: Index,
    /// The index of the last durable entry.
    pub stored: Index,
    /// The commit index.
    pub committed: Index,
    /// The index of the last applied entry.
    pub applied: Index,
    /// The number of service records applied since the start of the log, which is also the last record's
    /// index.
    pub records: Index,
    /// The index of the last entry that the stored snapshot covers.
    pub kept: Index,
    /// On a leader, the match index of each other member.
    pub progress: Vec<(MemberId, Index)>,
    /// The error that keeps this member from working, such as a failed disk or an unusable JetStream stream.
    pub trouble: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_ids_match_the_fnv_test_vectors() {
        // The test vectors from draft-eastlake-fnv.
        assert_eq!(MemberId::of(""), MemberId(0xcbf2_9ce4_8422_2325));
        assert_eq!(MemberId::of("a"), MemberId(0xaf63_dc4c_8601_ec8c));
        assert_eq!(MemberId::of("foobar"), MemberId(0x8594_4171_f739_67e8));
    }
}
