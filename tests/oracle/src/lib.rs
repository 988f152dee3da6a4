//! Differential tests of our Raft against another implementation. Both run the same random schedules and have
//! to reach the same state.
//!
//! The other implementation is [raft-rs](https://docs.rs/raft/0.7), used by `TiKV`. It is a dependency of
//! this package only; `Cargo.toml` says why.
//!
//! **What is compared.**
//! - [`walk`]: one member of each implementation among simulated peers. The member votes, appends, commits
//!   and leads. Its disk lags, and crashes lose its unsynced writes. After each step both members must have
//!   the same term, vote, leader, log and commit index. Whenever the disk has caught up, both must have
//!   granted the same votes, and acknowledged and rejected the same entries. The simulated peers send only
//!   messages that a correct Raft member could send, since an implementation may rely on the guarantees of
//!   the papers.
//! - [`cluster`]: three or five members of each implementation, with elections, proposals, crashes and
//!   partitions. Messages are duplicated, delayed and lost. Once no message is in flight, all members must
//!   have the same state, and our services must have applied exactly the records that raft-rs has committed.
//!
//! **How to run it.** `cargo test --manifest-path tests/oracle/Cargo.toml`. `ORACLE_SEEDS=10000` sets the
//! number of schedules of each kind (default 200), and `ORACLE_FIRST=7` the first seed. A difference is
//! reported with its seed and steps; `ORACLE_FIRST=<seed> ORACLE_SEEDS=1` repeats that schedule alone.
//!
//! **Allowed differences.** Schedules and message delivery avoid or hide these, so that they are not
//! reported:
//! - *Our vote requests carry no commit index.* As an extension, raft-rs adds its commit index to vote
//!   requests and refusals, and the receiver uses it to commit entries.
//! - *Pre-votes for a term that the voter already has.* Raft-rs may grant them. Ours refuses and returns its
//!   term, so that the candidate catches up first. A walk sends no such requests; in a cluster they are
//!   refused on behalf of raft-rs.
//! - *Appends that begin before the commit index.* Raft-rs replies with its commit index and ignores the
//!   entries; ours processes them. The test therefore strips the committed entries from the message for
//!   raft-rs.
//! - *Our acknowledgements are cumulative* and begin at the commit index. Only the highest acknowledged
//!   indexes are compared, and everything up to the commit index counts as acknowledged.
//! - *After timing out on its leader*, our member does not acknowledge entries that were still unsynced at
//!   the timeout, for the rest of that term. Raft-rs does.
//! - *Heartbeats commit only matched entries.* Ours counts only entries that it has matched against the
//!   leader's log since its last restart. Raft-rs also trusts acknowledgements from before the restart.
//! - *If a follower hears its leader but cannot reply*, the leaders send it different commit indexes. Raft-rs
//!   caps the index at the last entry sent. Ours caps it at the last entry acknowledged, except when it
//!   retransmits entries. In a cluster such a link is restored before the comparison.
//! - *After contact with a leader, our member refuses votes for a whole election timeout*, even if its term
//!   changes (thesis, section 6.4.1). Raft-rs refuses only while it knows a leader of its own term, and it
//!   forgets that leader when it receives a refusal with a higher term. The test sends no vote requests while
//!   only our member would refuse them.
//! - *A leader that cannot reach a majority steps down* (thesis, section 6.2). Ours checks this at a
//!   heartbeat, and raft-rs on a separate timeout, so the test makes raft-rs step down when ours does.
//!   Likewise, both begin an election when our member times out, because each implementation chooses its own
//!   timeouts.
//! - *Additional entries.* Our log has an entry for each session. Whatever our leader appends is proposed to
//!   the leader of raft-rs.
//! - *The hints in refused votes and rejected appends*, such as the index to retry from, differ. The cluster
//!   test checks that they lead to the same log.
//! - *Not compared*: membership changes, snapshots, reads, repair of damage.

pub mod cluster;
mod ours;
mod theirs;
pub mod walk;

use bytes::Bytes;
use ovid_log::replicated::MemberId;

pub use self::ours::Ours;
pub use self::theirs::Theirs;

/// An entry of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// The term of the entry.
    pub term: u64,
    /// The record.
    pub record: Bytes,
}

/// The no-op entry of our leaders. In raft-rs the no-op entry is empty.
const NOTHING: &[u8] = &[0];

/// The number of schedules of each kind.
pub fn seeds() -> u64 {
    setting("ORACLE_SEEDS", 200)
}

/// The seed of the first schedule.
pub fn first_seed() -> u64 {
    setting("ORACLE_FIRST", 1)
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| {
        text.parse().unwrap_or_else(|_| panic!("{name}: expected a number, not {text:?}"))
    })
}

/// The name of a member. Raft-rs uses the number itself.
fn name(number: u64) -> String {
    format!("member-{number}")
}

fn numbers(members: u64) -> Vec<u64> {
    (1..=members).collect()
}

fn names(members: u64) -> Vec<String> {
    (1..=members).map(name).collect()
}

fn id(number: u64) -> MemberId {
    MemberId::of(&name(number))
}

/// The number of a member; 0 for `None`.
fn number(members: u64, of: Option<MemberId>) -> u64 {
    of.and_then(|of| (1..=members).find(|number| id(*number) == of)).unwrap_or(0)
}

/// The differences between our member and the raft-rs member.
fn differences(members: u64, ours: &Ours, theirs: &Theirs) -> Vec<String> {
    let status = ours.status();
    let mut found = Vec::new();
    let mut compare = |what: &str, ours: u64, theirs: u64| {
        if ours != theirs {
            found.push(format!("{what}: {ours}, but raft-rs has {theirs}"));
        }
    };
    compare("term", status.term.0, theirs.term());
    compare("vote", number(members, ours.voted()), theirs.voted());
    compare("leads", u64::from(ours.leads()), u64::from(theirs.leads()));
    compare("leader", number(members, status.leader), theirs.leader());
    compare("committed", status.committed.0, theirs.committed());
    let (our_log, their_log) = (ours.log(), theirs.log());
    compare("last entry", status.last.0, our_log.len() as u64);
    if !is_same_log(&our_log, &their_log) {
        found.push(format!("log: {}, but raft-rs has {}", terms(&our_log), terms(&their_log)));
    }
    found
}

fn is_same_log(ours: &[Line], theirs: &[Line]) -> bool {
    let is_same = |(ours, theirs): (&Line, &Line)| {
        let is_noop = theirs.record.is_empty() && ours.record == NOTHING;
        ours.term == theirs.term && (is_noop || ours.record == theirs.record)
    };
    ours.len() == theirs.len() && ours.iter().zip(theirs).all(is_same)
}

fn terms(log: &[Line]) -> String {
    let terms: Vec<String> = log
        .iter()
        .map(|line| format!("{}{}", line.term, if line.record.is_empty() { "-" } else { "" }))
        .collect();
    format!("[{}]", terms.join(" "))
}

/// Proposes to the leader of raft-rs whatever our leader has appended.
fn follow_proposals(ours: &Ours, theirs: &mut Theirs) {
    if ours.leads() && theirs.leads() {
        let their_last = theirs.log().len();
        for line in ours.log().iter().skip(their_last) {
            theirs.propose(&line.record);
        }
    }
}
