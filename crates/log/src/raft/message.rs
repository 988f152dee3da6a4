//! The messages between members, and their encoding.

use bytes::Bytes;
use ovid_agent::{Applied, Entry, Index, Port, Row, Term, Wire, WireError};

use super::codec::{Encoded, Encoding, Fixed, Reader, encoded};
use super::membership::Membership;
use crate::replicated::{Change, ChangeError};

/// A message between two members. Each carries the sender's term, except those that mean the same in every term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender in `term`. No term changes by it (thesis, section 9.6).
    PreVote(Candidacy),
    /// The reply to `PreVote`.
    PreVoteReply {
        /// The term that was asked about if granted, else the sender's own.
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
    /// The sender has stored the leader's log up to `stored`.
    Appended {
        term: Term,
        stored: Index,
        /// Whether the sender's log is under repair, so that this does not count for a majority.
        repairing: bool,
    },
    /// The entries do not follow the sender's log: the one before them is missing or differs.
    Rejected(Rejection),
    /// The sender is the leader. Answered at once, without waiting for the disk.
    Heartbeat {
        term: Term,
        /// The commit index, but no more than the receiver has acknowledged.
        committed: Index,
        /// The number of the heartbeat round; 0 if no reply is wanted.
        round: u64,
    },
    HeartbeatReply {
        term: Term,
        /// The round of the heartbeat.
        round: u64,
        /// The last entry that is known to match the leader's log.
        agreed: Index,
        /// The last of these entries that is on the sender's disk.
        stored: Index,
        /// Whether the sender's log is under repair, so that this does not count for a majority.
        repairing: bool,
    },
    /// A part of a snapshot (`InstallSnapshot`; Raft, section 7).
    Snapshot(Snapshot),
    /// A part has arrived; after the last one, the whole snapshot is on the disk.
    SnapshotReply {
        term: Term,
        /// The snapshot's token.
        token: u64,
        /// The next part that the sender needs.
        next: u64,
    },
    /// Proposals of the sender's service, forwarded to the leader.
    Forward {
        session: u64,
        /// The number of the first record.
        first: u64,
        records: Vec<Bytes>,
    },
    /// The leader needs the record with this number before any later one of the session.
    ForwardReply {
        session: u64,
        next: u64,
    },
    /// Requests a session.
    Open {
        /// By this the sender will recognise its session.
        nonce: u64,
    },
    /// Requests the read index: the entry that a member has to apply before it answers a read (thesis, section 6.4).
    ReadIndex {
        id: u64,
    },
    ReadIndexReply {
        id: u64,
        index: Index,
    },
    /// A membership change or a transfer was requested at the sender.
    Change {
        id: u64,
        change: Change,
    },
    ChangeReply {
        id: u64,
        result: Result<(), ChangeError>,
    },
    /// Asks the receiver to begin an election at once (thesis, section 3.10).
    TimeoutNow {
        term: Term,
    },
    /// The sender's log is damaged. Asks what it has to recover before it may take part again.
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
    /// Identifies the log to which the sender belongs.
    Founding(Founding),
    /// The same for a member that waits for a log with a goal, with the members to begin with.
    Joining {
        founding: Founding,
        members: Membership,
    },
    /// The sender should have no vote, and asks whether its data is still needed.
    Leave,
    /// The receiver is no member at this committed entry of this term.
    LeaveReply {
        term: Term,
        committed: Index,
    },
}

/// A candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidacy {
    /// The term of the election.
    pub term: Term,
    pub last: Index,
    pub last_term: Term,
    /// Whether the leader has asked for this election.
    pub transfer: bool,
}

/// The arguments of `AppendEntries`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    pub term: Term,
    /// The entry before the first of `entries`.
    pub prev: Index,
    pub prev_term: Term,
    /// The leader's commit index.
    pub committed: Index,
    pub entries: Vec<Entry>,
}

/// A refusal of entries, with a hint where to continue: the leader skips a whole term at a time (end of section 5.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub term: Term,
    /// `prev` of the refused message.
    pub prev: Index,
    /// The term of the sender's entry at `prev`, or of its last entry if the log ends before.
    pub conflict_term: Term,
    pub conflict_first: Index,
    /// The last entry that may match.
    pub last: Index,
    /// Whether the sender's log is under repair, and so may have become shorter.
    pub repairing: bool,
}

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub term: Term,
    /// Identifies the snapshot.
    pub token: u64,
    /// The number of this part, from 0.
    pub part: u64,
    /// The last entry that the whole snapshot covers, with its metadata.
    pub applied: Applied,
    pub rows: Vec<Row>,
    pub last: bool,
}

/// What a member sends the others about its log and its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Founding {
    /// The number of the log; 0 if it has none, or has not begun at this member.
    pub log: u64,
    /// Whether the log has begun at this member.
    pub begun: bool,
    /// The number of the member's disk.
    pub disk: u64,
    /// The members that founded the log, each with its disk. Both are hashed into one number, because the hard state is
    /// limited in size.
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
    /// About the size of the records in the message, which may be long.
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

/// The indexes of the entries are not encoded, because they follow from `prev`.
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

/// The kind of result, and its text if it has one.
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

/// A list of one name, so that all changes have the same form.
struct Single;

impl Encoding<String> for Single {
    fn put(name: &String, bytes: &mut Vec<u8>) {
        1_u64.put(bytes);
        name.put(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<String, WireError> {
        match reader.number()? {
            1 => reader.read(),
            _ => Err(WireError::new("this change has one name")),
        }
    }
}

/// Bytes reserved for the length of a record. Enough in most cases; the buffer grows otherwise.
const LENGTH_BYTES: usize = 5;
