//! The messages between Raft members, and their encoding. "Thesis" refers to Ongaro, "Consensus: Bridging
//! Theory and Practice", 2014.

use bytes::Bytes;
use ovid_agent::{Applied, Entry, Index, Port, Row, Term, Wire, WireError};

use super::codec::{Encoded, Encoding, Fixed, Reader, encoded};
use super::membership::Membership;
use crate::replicated::{Change, ChangeError};

/// A message between two members. A message carries the sender's term, unless the term is irrelevant to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender in `term`, without changing any term (thesis,
    /// section 9.6).
    PreVote(Candidacy),
    /// The reply to `PreVote`.
    PreVoteReply {
        /// The requested term if the pre-vote is granted, otherwise the sender's own term.
        term: Term,
        granted: bool,
    },
    /// Requests a vote (`RequestVote`; Raft, section 5.2).
    Vote(Candidacy),
    VoteReply {
        term: Term,
        granted: bool,
    },
    /// Entries to append (`AppendEntries`; Raft, section 5.3).
    Append(Append),
    /// Reports that the sender has the leader's entries up to `stored` on its disk.
    Appended {
        term: Term,
        stored: Index,
        /// Whether the sender's log is under repair. If so, this reply does not count towards a quorum.
        repairing: bool,
    },
    /// The consistency check failed: the entry at `prev` is missing or has a different term.
    Rejected(Rejection),
    /// Asserts the sender's leadership. Followers reply immediately, without waiting for the disk.
    Heartbeat {
        term: Term,
        /// The commit index, capped at the receiver's match index.
        committed: Index,
        /// The heartbeat round, or 0 if no reply is needed.
        round: u64,
    },
    HeartbeatReply {
        term: Term,
        /// The round of the heartbeat.
        round: u64,
        /// The last entry that is known to match the leader's log.
        agreed: Index,
        /// The last matching entry that is durable on the sender's disk.
        stored: Index,
        /// Whether the sender's log is under repair. If so, this reply does not count towards a quorum.
        repairing: bool,
    },
    /// A chunk of a snapshot (`InstallSnapshot`; Raft, section 7).
    Snapshot(Snapshot),
    /// Acknowledges a chunk. The last chunk is acknowledged only when the whole snapshot is durable.
    SnapshotReply {
        term: Term,
        /// The snapshot's token.
        token: u64,
        /// The next chunk that the sender needs.
        next: u64,
    },
    /// Proposals of the sender's service, forwarded to the leader.
    Forward {
        session: u64,
        /// The sequence number of the first record.
        first: u64,
        records: Vec<Bytes>,
    },
    /// Reports a gap in the session's records: the leader needs record `next` before any later record. A few
    /// values of `session` instead mark the reports of the modules `space` and `health`.
    ForwardReply {
        session: u64,
        next: u64,
    },
    /// Requests a client session, which lets the leader deduplicate the sender's proposals.
    Open {
        /// Lets the sender recognise the entry that opens its session.
        nonce: u64,
    },
    /// Requests the read index. A member must apply the log up to that index before it serves a read (thesis,
    /// section 6.4).
    ReadIndex {
        id: u64,
    },
    ReadIndexReply {
        id: u64,
        index: Index,
    },
    /// Forwards a membership change or leadership transfer to the leader.
    Change {
        id: u64,
        change: Change,
    },
    ChangeReply {
        id: u64,
        result: Result<(), ChangeError>,
    },
    /// Asks the receiver to start an election immediately (thesis, section 3.10).
    TimeoutNow {
        term: Term,
    },
    /// Reports that the sender's log is damaged, and asks how much of the log the sender must recover before
    /// it participates again.
    Repair {
        nonce: u64,
    },
    RepairReply {
        term: Term,
        nonce: u64,
        /// The receiver has to recover the log up to this entry.
        target: Index,
        /// The membership of the log.
        members: Vec<(Index, Membership)>,
    },
    /// The handshake, which identifies the sender's log.
    Founding(Founding),
    /// A handshake that also carries the initial membership. If a configuration determines the log's voters,
    /// this is sent to a member that is waiting to join.
    Joining {
        founding: Founding,
        members: Membership,
    },
    /// Asks whether the sender may discard its data, because the configuration no longer lists it as a voter.
    Leave,
    /// Confirms that the receiver is not a member as of the commit index `committed` in `term`.
    LeaveReply {
        term: Term,
        committed: Index,
    },
}

/// The arguments of `RequestVote` and of a pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidacy {
    /// The term of the election.
    pub term: Term,
    pub last: Index,
    pub last_term: Term,
    /// Whether this election is a leadership transfer.
    pub transfer: bool,
}

/// The arguments of `AppendEntries`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    pub term: Term,
    /// The index just before `entries` (`prevLogIndex`).
    pub prev: Index,
    pub prev_term: Term,
    /// The leader's commit index.
    pub committed: Index,
    pub entries: Vec<Entry>,
}

/// A rejected `AppendEntries`, with a hint that lets the leader back up a whole term at a time (end of
/// section 5.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub term: Term,
    /// The `prev` of the rejected message.
    pub prev: Index,
    /// The term of the sender's entry at `prev`, or of its last entry if its log is shorter.
    pub conflict_term: Term,
    pub conflict_first: Index,
    /// The last entry that may match.
    pub last: Index,
    /// Whether the sender's log is under repair, in which case it may have shrunk.
    pub repairing: bool,
}

/// A chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub term: Term,
    /// Identifies the snapshot.
    pub token: u64,
    /// The zero-based number of this chunk.
    pub part: u64,
    /// The last entry that the whole snapshot covers, with its metadata.
    pub applied: Applied,
    pub rows: Vec<Row>,
    pub last: bool,
}

/// The identity of a member's log and disk, which members exchange in their handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Founding {
    /// The log ID. It is 0 if the log has no ID or this member has not joined it yet.
    pub log: u64,
    /// Whether this member has joined a bootstrapped log.
    pub begun: bool,
    /// The member's disk ID.
    pub disk: u64,
    /// The members that bootstrapped the log. To keep the hard state small, each is stored as a hash of its
    /// member ID and disk ID.
    pub founders: Vec<u32>,
}

encoded! {
    enum Message {
        1 "pre-vote" => PreVote(candidacy),
        2 "pre-vote-reply" => PreVoteReply { term, granted },
        3 "vote" => Vote(candidacy),
        4 "vote-reply" => VoteReply { term, granted },
        5 "append" => Append(append),
        6 "appended" => Appended { term, stored, repairing },
        7 "rejected" => Rejected(rejection),
        8 "heartbeat" => Heartbeat { term, committed, round },
        9 "heartbeat-reply" => HeartbeatReply { term, round, agreed, stored, repairing },
        10 "snapshot" => Snapshot(snapshot),
        11 "snapshot-reply" => SnapshotReply { term, token, next },
        12 "forward" => Forward { session, first, records },
        13 "forward-reply" => ForwardReply { session, next },
        14 "open" => Open { nonce as Fixed },
        15 "read-index" => ReadIndex { id },
        16 "read-index-reply" => ReadIndexReply { id, index },
        17 "change" => Change { id, change },
        18 "change-reply" => ChangeReply { id, result as ChangeResult },
        19 "timeout-now" => TimeoutNow { term },
        20 "repair" => Repair { nonce as Fixed },
        21 "repair-reply" => RepairReply { term, target, nonce as Fixed, members },
        22 "founding" => Founding(founding),
        23 "joining" => Joining { founding, members },
        24 "leave" => Leave,
        25 "leave-reply" => LeaveReply { term, committed },
    }
}

encoded! { struct Candidacy { term, last, last_term, transfer } }
encoded! { struct Rejection { term, prev, conflict_term, conflict_first, last, repairing } }
encoded! { struct Snapshot { term, token, part, last, applied, rows } }
encoded! { struct Founding { begun, log as Fixed, disk as Fixed, founders } }

encoded! {
    enum Change {
        1 => AddLearner(name as Single),
        2 => SetVoters(names),
        3 => Remove(name as Single),
        4 => Transfer(name as Single),
        5 => ContinueAlone(name as Single),
    }
}

impl Wire for Message {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.reserve(self.records_bytes());
        self.put(bytes);
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        Reader::new(&Bytes::copy_from_slice(bytes)).read_all()
    }

    fn kind(&self) -> &'static str {
        self.kind_name()
    }
}

impl Message {
    /// Estimates the encoded size of the message's records, which may be large.
    fn records_bytes(&self) -> usize {
        match self {
            Self::Append(Append { entries, .. }) => {
                entries.iter().map(|entry| entry.record.len() + 2 * LENGTH_BYTES).sum()
            }
            Self::Forward { records, .. } => records.iter().map(|record| record.len() + LENGTH_BYTES).sum(),
            _ => 0,
        }
    }
}

/// Entry indexes are not encoded, because they can be derived from `prev`.
impl Encoded for Append {
    fn put(&self, bytes: &mut Vec<u8>) {
        let Self { term, prev, prev_term, committed, entries } = self;
        (*term, *prev, *prev_term, *committed).put(bytes);
        entries.len().put(bytes);
        for entry in entries {
            entry.term.put(bytes);
            entry.record.put(bytes);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let (term, prev, prev_term, committed) = reader.read()?;
        let mut index: Index = prev;
        let entries = reader.list(|reader| {
            let next = index.0.checked_add(1);
            index = Index(next.ok_or_else(|| WireError::new("the index of an entry overflows"))?);
            Ok(Entry { index, term: reader.read()?, record: reader.read()? })
        })?;
        Ok(Self { term, prev, prev_term, committed, entries })
    }
}

/// Encodes the result of a change as a tag and an optional text.
struct ChangeResult;

impl Encoding<Result<(), ChangeError>> for ChangeResult {
    fn put(result: &Result<(), ChangeError>, bytes: &mut Vec<u8>) {
        let (kind, text) = match result {
            Ok(()) => (0_u8, None),
            Err(ChangeError::NoLeader) => (1, None),
            Err(ChangeError::Busy) => (2, None),
            Err(ChangeError::Refused(text)) => (3, Some(text.clone())),
            Err(ChangeError::TimedOut(text)) => (4, Some(text.clone())),
        };
        (kind, text).put(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Result<(), ChangeError>, WireError> {
        Ok(match reader.read()? {
            (0_u8, None) => Ok(()),
            (1, None) => Err(ChangeError::NoLeader),
            (2, None) => Err(ChangeError::Busy),
            (3, Some(text)) => Err(ChangeError::Refused(text)),
            (4, Some(text)) => Err(ChangeError::TimedOut(text)),
            _ => return Err(WireError::new("unknown result of a change")),
        })
    }
}

/// Encodes a name as a one-element list, so that all changes have the same layout.
struct Single;

impl Encoding<String> for Single {
    fn put(name: &String, bytes: &mut Vec<u8>) {
        1_u64.put(bytes);
        name.put(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<String, WireError> {
        match reader.number()? {
            1 => reader.read(),
            _ => Err(WireError::new("this change takes exactly one name")),
        }
    }
}

/// The number of bytes to reserve for a record's length prefix. If that is not enough, the buffer grows.
const LENGTH_BYTES: usize = 5;
