//! Snapshots for members that need entries which the leader's log no longer holds (`InstallSnapshot`; Raft, section 7). A
//! snapshot consists of the rows of the leader's service and is sent in parts.

use ovid_agent::{Applied, Index, Read, Refusal, Row, Term, Write};

use super::Raft;
use super::log::Log;
use super::membership::Memberships;
use super::message::{Message, Snapshot};
use super::progress::{Flow, Sending};
use super::rows::{Meta, Rows};
use crate::replicated::{LogOutput, MemberId};

/// A snapshot that is being received.
#[derive(Clone, Debug)]
pub(super) struct Incoming {
    from: MemberId,
    token: u64,
    /// The next part.
    next: u64,
}

/// A token has so many low bits for the number of the snapshot. The bits above hold the term.
const TOKEN_BITS: u32 = 24;

/// Instead of the next part: the member already has everything that the snapshot covers.
const ENOUGH: u64 = u64::MAX;

// The leader's side.
impl Raft {
    /// Begins to send a snapshot: the leader's log begins after the end of the member's.
    pub(super) fn begin_snapshot(&mut self, id: MemberId) {
        if self.applying.rows.kept() < self.log.base() {
            // The rows do not reach the start of the log, so there is no complete snapshot.
            self.out.note(|| format!("raft: cannot send a snapshot to {id}: the rows do not reach the log"));
            return;
        }
        let now = self.now;
        let Some(leadership) = &mut self.leadership else { return };
        leadership.tokens += 1;
        // Tokens are unique, so that parts of two snapshots are never combined, here or at the receiver.
        let token = self.term.0 << TOKEN_BITS | leadership.tokens;
        let Some(progress) = leadership.progress.get_mut(&id) else { return };
        progress.inflight.clear();
        progress.flow = Flow::Snapshot(Box::new(Sending { token, part: 0, sent: None, sent_at: now }));
        self.counters.snapshots += 1;
        self.read_rows(token, 0);
    }

    /// Cancels the snapshot to a member.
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

    /// Sends a part that was read from the disk.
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

    /// Repeats unanswered parts, which may be lost.
    pub(super) fn resend_snapshots(&mut self) {
        let (now, patience) = (self.now, self.options.election);
        let Some(leadership) = &mut self.leadership else { return };
        let mut again = Vec::new();
        for (id, progress) in &mut leadership.progress {
            let Flow::Snapshot(sending) = &mut progress.flow else { continue };
            if let Some(snapshot) = &sending.sent
                && now.since(sending.sent_at) >= patience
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
        self.observe(term);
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
        if next != ENOUGH && next != sending.part + 1 {
            return;
        }
        if next != ENOUGH && !sent.last {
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

// The followers' side.
impl Raft {
    pub(super) fn on_snapshot(&mut self, from: MemberId, snapshot: Snapshot) {
        if !self.accept_leader(from, snapshot.term) {
            return self.answer(from, Message::SnapshotReply { term: self.term, token: 0, next: 0 });
        }
        let (term, token, part) = (self.term, snapshot.token, snapshot.part);
        let applied = &snapshot.applied;
        // Acknowledged entries have to stay: if the logs match up to the snapshot, the log is kept.
        if applied.index <= self.committed || self.log.term(applied.index) == Some(applied.term) {
            // A late part must not cancel another snapshot that is being received.
            if self.applying.incoming.as_ref().is_some_and(|known| known.token == token) {
                self.applying.incoming = None;
            }
            self.agree(applied.index.min(self.log.last()), applied.index);
            if self.disk.stored_index() >= applied.index {
                self.answer(from, Message::SnapshotReply { term, token, next: ENOUGH });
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
            // The earlier parts are missing, because this member has restarted.
            return self.answer(from, Message::SnapshotReply { term, token, next: 0 });
        };
        if part < incoming.next {
            let next = part + 1;
            return self.answer(from, Message::SnapshotReply { term, token, next });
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
            // Acknowledged only when stored, so that the sender is not faster than the disk.
            self.disk.defer(lsn, super::Deferred::Send(from, reply));
        }
    }

    /// All parts have arrived: replaces the log and the service's state.
    fn install(&mut self, from: MemberId, applied: Applied, reply: Message) {
        self.applying.incoming = None;
        let meta = match Meta::decode(&applied.meta) {
            Ok(meta) => meta,
            Err(error) => {
                self.out.note(|| format!("raft: cannot decode the snapshot of {from}: {error}"));
                return;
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
        (self.committed, self.applying.applied, self.following.agreed) = (index, index, index);
        self.following.acknowledged = Index(0);
        self.applying.disk_reads.clear();
        self.take_meta(meta);
        self.adopt_log_number_of(from);
        self.skip_proposals();
        self.restore(index);
    }

    /// Continues from the metadata stored with the rows.
    pub(super) fn take_meta(&mut self, meta: Meta) {
        self.applying.records = meta.records;
        self.applying.sessions = meta.sessions;
        self.applying.rows = Rows::new(self.applying.applied);
    }

    /// Drops the proposals of this member that the snapshot covers.
    fn skip_proposals(&mut self) {
        let Some(session) = self.proposals.session() else {
            // A session may have been opened for the old request, in an entry that this member never saw.
            return self.proposals.lose_session(&mut self.rng);
        };
        if let Some(next) = self.applying.sessions.next(session) {
            return self.proposals.skip_to(next);
        }
        let why = Refusal::Failed(
            "this server was away for too long: whether the record is in the log is unknown".to_owned(),
        );
        for record in self.proposals.take_sent() {
            self.out.push(LogOutput::Refused { record, why: why.clone() });
        }
        self.proposals.lose_session(&mut self.rng);
    }
}
