//! Applies committed entries to the service in order, and ensures that each record is applied exactly once.

use ovid_agent::{Entry, Index, unknown_data};

use super::entry::{AUDIT_SESSION, Payload};
use super::rows::{Meta, SPANS};
use super::{Phase, Raft, Readers};
use crate::replicated::LogOutput;

/// The maximum total size of the entries that are fetched at once to be applied.
const APPLY_BATCH_BYTES: usize = 1024 * 1024;

impl Raft {
    /// Applies all committed entries that have not been applied yet.
    pub(super) fn apply_committed(&mut self) {
        while self.applying.applied < self.committed
            && !self.applying.rows.is_restoring()
            && !self.applying.is_paused
            && self.phase == Phase::Running
        {
            let next = Index(self.applying.applied.0 + 1);
            let Some(entries) = self.log.cached(next, self.committed, APPLY_BATCH_BYTES) else {
                let is_read = self.applying.disk_reads.get(&next).is_some_and(|readers| readers.apply);
                if !is_read {
                    let readers = Readers { apply: true, ..Readers::default() };
                    self.read(next, self.committed, APPLY_BATCH_BYTES, readers);
                }
                return;
            };
            for entry in entries {
                self.apply(&entry);
            }
            self.after_apply();
        }
    }

    /// Applies entries that were read from the disk.
    pub(super) fn apply_read_entries(&mut self, entries: &[Entry]) {
        if self.applying.rows.is_restoring() || self.applying.is_paused {
            return;
        }
        for entry in entries {
            if entry.index.0 == self.applying.applied.0 + 1 && entry.index <= self.committed {
                self.apply(entry);
            }
        }
        self.after_apply();
    }

    fn apply(&mut self, entry: &Entry) {
        let payload = match Payload::decode(&entry.record) {
            _ if self.phase != Phase::Running => return,
            Ok(payload) => payload,
            Err(error) => {
                return self.fail(unknown_data::error(format_args!("entry {} ({error})", entry.index)));
            }
        };
        self.applying.applied = entry.index;
        self.applying.lineage.push(entry.index, entry.term);
        self.applying.rows.entry_applied(entry.index, entry.record.len(), self.options.compact_bytes / SPANS);
        match payload {
            Payload::Record { session: AUDIT_SESSION, record, .. } => {
                // A former leader's audit is not repeated after a restart. If that leader's data was wrong,
                // the audit would exclude the correct replicas after every restart.
                let is_outdated = entry.index <= self.applying.recovered && entry.term < self.term;
                if self.applying.delivers_audits && !is_outdated {
                    self.out.push(LogOutput::Committed { index: Index(0), record });
                }
            }
            Payload::Record { session, number, record } => {
                if self.applying.sessions.take(session, number, entry.index) || !self.rules.sessions {
                    self.applying.records.0 += 1;
                    self.applying.rows.record_applied(record.len(), self.now + self.options.keep_after);
                    self.out.push(LogOutput::Committed { index: self.applying.records, record });
                    self.proposals.resolved(session, number);
                }
            }
            Payload::Open { nonce } => {
                self.applying.sessions.open(entry.index, self.options.sessions_max);
                if self.proposals.opened(nonce, entry.index) {
                    self.batch.is_due = true;
                }
                self.ensure_session();
            }
            // Nothing to do here: a membership takes effect when it is appended, not when it is committed
            // (Raft, section 6).
            Payload::NoOp | Payload::Members(_) => {}
            Payload::Log(number) => self.adopt_log_id(number),
        }
    }

    /// Requests a new client session if this member's session has been evicted. The session is needed to
    /// deduplicate the member's proposals.
    fn ensure_session(&mut self) {
        if let Some(session) = self.proposals.session()
            && self.applying.sessions.next(session).is_none()
        {
            self.proposals.lose_session(&mut self.rng);
            self.batch.is_due = true;
        }
    }

    fn after_apply(&mut self) {
        self.answer_barriers();
        let (applied, Some(leadership)) = (self.applying.applied, &mut self.leadership) else { return };
        if !leadership.is_ready && applied >= leadership.first {
            leadership.is_ready = true;
            self.out.push(LogOutput::Leads(true));
            self.on_leadership_ready();
        }
    }

    /// Called on a new leader when it has applied all entries of earlier terms. Only then does it know each
    /// session's next record number.
    fn on_leadership_ready(&mut self) {
        self.batch.is_due = true;
        self.assign_log_id();
        let Some(leadership) = &mut self.leadership else { return };
        leadership.early_bytes = 0;
        for (from, message) in std::mem::take(&mut leadership.early) {
            self.on_message(from, message);
        }
    }

    /// Returns the snapshot metadata as of the last applied entry.
    pub(super) fn meta(&self) -> Meta {
        let (index, members) = self.members.at(self.applying.applied).clone();
        Meta {
            records: self.applying.records,
            members_index: index,
            members,
            sessions: self.applying.sessions.clone(),
            lineage: self.applying.lineage.clone(),
        }
    }
}
