//! Snapshot transfer to members that need entries which the leader has compacted (`InstallSnapshot`; Raft,
//! section 7). A snapshot consists of the service's rows (key-value pairs) and is sent in chunks.

use ovid_agent::{Applied, Index, Read, Refusal, Row, Term, Write};

use super::Raft;
use super::log::Log;
use super::membership::Memberships;
use super::message::{Message, Snapshot};
use super::progress::{Flow, SnapshotTransfer};
use super::rows::{Meta, Rows};
use crate::replicated::{LogOutput, MemberId};

/// A snapshot that is being received.
#[derive(Clone, Debug)]
pub(super) struct Incoming {
    from: MemberId,
    token: u64,
    /// The next expected chunk.
    next: u64,
}

/// The number of low bits of a token that hold the sequence number of a transfer. The high bits hold the
/// term, so a token identifies one transfer.
const TOKEN_BITS: u32 = 24;

/// A special value of `next` in a reply: the member already has everything that the snapshot covers.
const UP_TO_DATE: u64 = u64::MAX;

// The leader's side.
impl Raft {
    /// Starts sending a snapshot to a member whose log ends before the leader's log starts.
    pub(super) fn begin_snapshot(&mut self, id: MemberId) {
        if self.applying.rows.kept() < self.log.base() {
            // There is a gap between the snapshot and the log, so the snapshot would be of no use.
            self.out.note(|| {
                format!(
                    "raft: cannot send a snapshot to {id}: there is a gap between the snapshot and the log"
                )
            });
            return;
        }
        let now = self.now;
        let Some(leadership) = &mut self.leadership else { return };
        leadership.tokens += 1;
        // Tokens are unique, so that neither side can mix up the chunks of two snapshots.
        let token = self.term.0 << TOKEN_BITS | leadership.tokens;
        let Some(progress) = leadership.progress.get_mut(&id) else { return };
        progress.inflight.clear();
        progress.flow =
            Flow::Snapshot(Box::new(SnapshotTransfer { token, part: 0, sent: None, sent_at: now }));
        self.counters.snapshots += 1;
        self.read_rows(token, 0);
    }

    /// Cancels the snapshot transfer to a member.
    pub(super) fn end_snapshot(&mut self, id: MemberId) {
        let Some(progress) = self.leadership.as_mut().and_then(|leadership| leadership.progress.get_mut(&id))
        else {
            return;
        };
        if let Flow::Snapshot(sending) = &progress.flow {
            self.out.push(LogOutput::Read(Read::EndRows { token: sending.token }));
            progress.probe_from(progress.next);
            self.batch.is_due = true;
        }
    }

    /// Sends a chunk that has been read from disk.
    pub(super) fn send_part(&mut self, token: u64, part: u64, applied: Applied, rows: Vec<Row>, last: bool) {
        let (term, now) = (self.term, self.now);
        let Some(leadership) = &mut self.leadership else { return };
        for (id, progress) in &mut leadership.progress {
            let Flow::Snapshot(sending) = &mut progress.flow else { continue };
            if sending.token == token && sending.part == part {
                let snapshot = Snapshot { term, token, part, applied, rows, last };
                (sending.sent, sending.sent_at) = (Some(snapshot.clone()), now);
                let id = *id;
                return self.send(id, Message::Snapshot(snapshot));
            }
        }
    }

    /// Retransmits the chunks whose acknowledgement has timed out.
    pub(super) fn resend_snapshots(&mut self) {
        let (now, timeout) = (self.now, self.options.election);
        let Some(leadership) = &mut self.leadership else { return };
        let mut again = Vec::new();
        for (id, progress) in &mut leadership.progress {
            let Flow::Snapshot(sending) = &mut progress.flow else { continue };
            if let Some(snapshot) = &sending.sent
                && now.since(sending.sent_at) >= timeout
            {
                sending.sent_at = now;
                again.push((*id, snapshot.clone()));
            }
        }
        for (id, snapshot) in again {
            self.send(id, Message::Snapshot(snapshot));
        }
    }

    pub(super) fn on_snapshot_reply(&mut self, from: MemberId, term: Term, token: u64, next: u64) {
        self.observe_term(term);
        let Some(progress) =
            self.leadership.as_mut().and_then(|leadership| leadership.progress.get_mut(&from))
        else {
            return;
        };
        let Flow::Snapshot(sending) = &mut progress.flow else { return };
        let Some(sent) = sending.sent.as_ref().filter(|_| sending.token == token) else { return };
        if next == 0 {
            return self.end_snapshot(from);
        }
        if next != UP_TO_DATE && next != sending.part + 1 {
            return;
        }
        if next != UP_TO_DATE && !sent.last {
            sending.part = next;
            sending.sent = None;
            return self.read_rows(token, next);
        }
        let index = sent.applied.index;
        self.out.push(LogOutput::Read(Read::EndRows { token }));
        progress.acknowledge(index);
        progress.probe_from(Index(index.0 + 1));
        self.batch.is_due = true;
        self.advance_commit();
    }
}

// The follower's side.
impl Raft {
    pub(super) fn on_snapshot(&mut self, from: MemberId, snapshot: Snapshot) {
        if !self.accept_leader(from, snapshot.term) {
            return self
                .send_when_durable(from, Message::SnapshotReply { term: self.term, token: 0, next: 0 });
        }
        let (term, token, part) = (self.term, snapshot.token, snapshot.part);
        let applied = &snapshot.applied;
        // Acknowledged entries must not be discarded. So if the log already contains the snapshot's last
        // entry, keep the log and ignore the snapshot.
        if applied.index <= self.committed || self.log.term(applied.index) == Some(applied.term) {
            // A late chunk must not cancel the transfer of a different snapshot.
            if self.applying.incoming.as_ref().is_some_and(|known| known.token == token) {
                self.applying.incoming = None;
            }
            self.agree(applied.index.min(self.log.last()), applied.index);
            if self.disk.stored_index() >= applied.index {
                self.send_when_durable(from, Message::SnapshotReply { term, token, next: UP_TO_DATE });
            }
            return;
        }
        if part == 0
            && !self
                .applying
                .incoming
                .as_ref()
                .is_some_and(|known| known.from == from && known.token == token)
        {
            self.applying.incoming = Some(Incoming { from, token, next: 0 });
        }
        let Some(incoming) =
            self.applying.incoming.as_mut().filter(|known| known.from == from && known.token == token)
        else {
            // This member has restarted and lost the earlier chunks.
            return self.send_when_durable(from, Message::SnapshotReply { term, token, next: 0 });
        };
        if part < incoming.next {
            let next = part + 1;
            return self.send_when_durable(from, Message::SnapshotReply { term, token, next });
        }
        if part > incoming.next {
            return;
        }
        incoming.next += 1;
        let next = incoming.next;
        let lsn = self.write(Write::Receive { part, rows: snapshot.rows });
        let reply = Message::SnapshotReply { term, token, next };
        if snapshot.last {
            self.install(from, snapshot.applied, reply);
        } else {
            // Acknowledge only when the chunk is durable, so that the sender cannot outrun the disk.
            self.disk.defer(lsn, super::Deferred::Send(from, reply));
        }
    }

    /// Replaces the log and the service's state once all chunks have arrived.
    fn install(&mut self, from: MemberId, applied: Applied, reply: Message) {
        self.applying.incoming = None;
        let meta = match Meta::decode(&applied.meta) {
            Ok(meta) => meta,
            Err(error) => {
                let what = format_args!("the leader's snapshot ({error})");
                return self.fail(ovid_agent::unknown_data::error(what));
            }
        };
        let (index, term) = (applied.index, applied.term);
        self.out.note(|| format!("raft: installs a snapshot up to {index}"));
        self.log = Log::new(index, term, self.options.cache_bytes_max);
        self.disk.restart();
        self.write(Write::Install { applied });
        self.defer_installed(index, from, reply);
        self.members = Memberships::new(meta.members_index, meta.members.clone());
        self.persist();
        (self.committed, self.applying.applied, self.follower.agreed) = (index, index, index);
        self.follower.acknowledged = Index(0);
        self.applying.disk_reads.clear();
        self.restore_meta(meta, term);
        self.on_shared_history();
        self.adopt_log_id_of(from);
        self.skip_proposals();
        self.restore(index);
    }

    /// Restores the metadata of a snapshot whose last entry has the term `term`.
    pub(super) fn restore_meta(&mut self, meta: Meta, term: Term) {
        self.applying.lineage = meta.lineage.ending_at(self.applying.applied, term);
        self.applying.records = meta.records;
        self.applying.sessions = meta.sessions;
        self.applying.rows = Rows::new(self.applying.applied);
    }

    /// Drops this member's proposals that the snapshot covers.
    fn skip_proposals(&mut self) {
        let Some(session) = self.proposals.session() else {
            // The entry that opens the requested session may be covered by the snapshot, and would then never
            // be applied here. So request a new session.
            return self.proposals.lose_session(&mut self.rng);
        };
        if let Some(next) = self.applying.sessions.next(session) {
            return self.proposals.skip_to(next);
        }
        let why = Refusal::Failed(
            "this server was out of contact for too long, so it is unknown whether the record is in the log"
                .to_owned(),
        );
        for record in self.proposals.take_sent() {
            self.out.push(LogOutput::Refused { record, why: why.clone() });
        }
        self.proposals.lose_session(&mut self.rng);
    }
}
