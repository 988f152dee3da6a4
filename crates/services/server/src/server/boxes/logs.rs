//! The logs of the agents on a box. An ordinary agent proposes records to a log in memory or
//! on disk. A member of a replicated log instead has its own *store*, an on-disk log that it reads and writes
//! directly. The host (the event loop) does the file I/O; this module requests the I/O and tracks the writes
//! that are not yet durable.

use std::collections::VecDeque;
use std::path::PathBuf;

use bytes::Bytes;
use ovid_agent::sorted::SortedMap;
use ovid_agent::{DiskSpace, Index, Lsn, Peer, RECORD_BYTES_MAX, Read, Refusal, Row, Write};

use super::local_log::LocalLog;
use crate::server::agents::QueuedInput;
use crate::server::outputs::{Action, LogId, Outputs};

/// The limit on pending writes for an agent with its own store. It is only a backstop, because such agents
/// enforce a much lower limit themselves.
const STORE_PENDING_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The kind of log that the configuration gives an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogKind {
    /// No log: the agent cannot propose records.
    None,
    /// In memory, lost when the process exits.
    Memory,
    /// On disk, in a folder of this box.
    Local,
    /// The agent is a member of a replicated log, and has its own store in a folder of this box.
    Own,
}

#[derive(Debug)]
enum Log {
    Memory { next: u64 },
    Local(LocalLog),
    Own { id: LogId, last: Lsn, pending: VecDeque<(Lsn, usize)>, pending_bytes: usize },
    OwnFailed { id: LogId },
}

impl Log {
    /// The id by which the host refers to the log.
    fn id(&self) -> Option<LogId> {
        match self {
            Self::Memory { .. } => None,
            Self::Local(log) => Some(log.id()),
            Self::Own { id, .. } | Self::OwnFailed { id } => Some(*id),
        }
    }
}

/// The logs of all agents of one server.
#[derive(Debug, Default)]
pub(super) struct Logs {
    by_agent: SortedMap<Peer, Log>,
    /// The latest disk space report for each agent's log.
    pub(super) space: SortedMap<Peer, DiskSpace>,
    /// The file that lists the losses with which an agent's log continues, until the operator deletes it.
    pub(super) loss_notices: SortedMap<Peer, PathBuf>,
    pub(super) snapshots: SortedMap<LogId, super::stores::Snapshot>,
    ids_used: u64,
}

impl Logs {
    /// Opens the log of a new agent. Returns `true` if the agent can start immediately, and `false` if the
    /// log must be read first.
    pub(super) fn open(&mut self, peer: Peer, kind: LogKind, name: &str, out: &mut Outputs) -> bool {
        match kind {
            LogKind::None => true,
            LogKind::Memory => {
                self.by_agent.insert(peer, Log::Memory { next: 1 });
                true
            }
            LogKind::Local => {
                self.ids_used += 1;
                let log = LocalLog::open(LogId(self.ids_used), name, out);
                self.by_agent.insert(peer, Log::Local(log));
                false
            }
            LogKind::Own => {
                self.ids_used += 1;
                let id = LogId(self.ids_used);
                let own = Log::Own { id, last: Lsn(0), pending: VecDeque::new(), pending_bytes: 0 };
                self.by_agent.insert(peer, own);
                out.act(Action::OpenStore { log: id, name: format!("{name}.store"), former: None });
                false
            }
        }
    }

    /// Closes the log of a removed agent. The records that it has already proposed are still written.
    pub(super) fn close(&mut self, peer: Peer, out: &mut Outputs) {
        self.space.remove(&peer);
        self.loss_notices.remove(&peer);
        if let Some(id) = self.by_agent.remove(&peer).and_then(|log| log.id()) {
            out.act(Action::CloseLog(id));
        }
    }

    /// The agent that owns this log, or `None` if it was removed.
    pub(super) fn agent_of(&self, log: LogId) -> Option<Peer> {
        self.by_agent.iter().find(|(_, state)| state.id() == Some(log)).map(|(peer, _)| *peer)
    }

    /// The id by which the host refers to an agent's log.
    pub(super) fn id_of(&self, peer: Peer) -> Option<LogId> {
        self.by_agent.get(&peer)?.id()
    }

    /// The agent's log, if it is a local log on disk.
    pub(super) fn local(&mut self, peer: Peer) -> Option<&mut LocalLog> {
        match self.by_agent.get_mut(&peer) {
            Some(Log::Local(log)) => Some(log),
            _ => None,
        }
    }

    /// Whether an agent's log has not been replayed completely, so that the agent's state is incomplete.
    pub(super) fn is_unread(&self, peer: Peer) -> bool {
        matches!(self.by_agent.get(&peer), Some(Log::Local(log)) if log.is_unread())
    }

    /// The error with which an agent's local log has failed, if any, for the `status` command.
    pub(super) fn trouble(&self, peer: Peer) -> Option<String> {
        match self.by_agent.get(&peer) {
            Some(Log::Local(log)) => log.trouble().map(|why| why.to_string()),
            _ => None,
        }
    }

    /// Marks an agent's log as failed. Returns the resulting inputs for the agent.
    pub(super) fn failed(&mut self, peer: Peer, why: &str) -> Vec<QueuedInput> {
        match self.by_agent.get_mut(&peer) {
            Some(Log::Local(log)) => log.fail(why),
            Some(state @ (Log::Own { .. } | Log::OwnFailed { .. })) => {
                if let Some(id) = state.id() {
                    *state = Log::OwnFailed { id };
                }
                vec![QueuedInput::StoreFailed { why: why.to_owned() }]
            }
            Some(Log::Memory { .. }) | None => Vec::new(),
        }
    }

    /// Proposes a record for an agent. Returns an input for the agent if the result is known immediately.
    pub(super) fn propose(&mut self, peer: Peer, record: Bytes, out: &mut Outputs) -> Option<QueuedInput> {
        let (record, why) = match self.by_agent.get_mut(&peer) {
            None | Some(Log::Own { .. } | Log::OwnFailed { .. }) => (record, Refusal::NoLog),
            Some(Log::Memory { .. }) if record.len() > RECORD_BYTES_MAX => {
                let bytes = record.len();
                (record, Refusal::TooLong { bytes, bytes_max: RECORD_BYTES_MAX })
            }
            Some(Log::Memory { next }) => {
                let index = Index(*next);
                *next += 1;
                return Some(QueuedInput::Committed { index, record });
            }
            Some(Log::Local(log)) => log.propose(record, out).err()?,
        };
        Some(QueuedInput::NotCommitted { record, why })
    }
}

/// The stores of replicated log members.
impl Logs {
    /// Whether an agent has its own store.
    pub(super) fn is_own(&self, peer: Peer) -> bool {
        matches!(self.by_agent.get(&peer), Some(Log::Own { .. } | Log::OwnFailed { .. }))
    }

    /// The id of an agent's own store.
    pub(super) fn own(&self, peer: Peer) -> Option<LogId> {
        self.id_of(peer).filter(|_| self.is_own(peer))
    }

    /// Writes to an agent's own store. If too many writes are pending, marks the store as failed and returns
    /// a `StoreFailed` input for the agent.
    pub(super) fn write(&mut self, peer: Peer, write: Write, out: &mut Outputs) -> Option<QueuedInput> {
        let Some(Log::Own { id, last, pending, pending_bytes }) = self.by_agent.get_mut(&peer) else {
            return None;
        };
        *last = last.next();
        let bytes = footprint_bytes(&write);
        pending.push_back((*last, bytes));
        *pending_bytes += bytes;
        if *pending_bytes > STORE_PENDING_BYTES_MAX {
            let (id, why) =
                (*id, format!("more than {STORE_PENDING_BYTES_MAX} bytes are waiting for the disk"));
            self.by_agent.insert(peer, Log::OwnFailed { id });
            return Some(QueuedInput::StoreFailed { why });
        }
        out.act(Action::Write { log: *id, write });
        None
    }

    /// Reads from an agent's own store.
    pub(super) fn read(&mut self, peer: Peer, read: Read, out: &mut Outputs) {
        if let Some(Log::Own { id, .. }) = self.by_agent.get(&peer) {
            out.act(Action::Read { log: *id, read });
        }
    }

    /// Handles the host's report that the writes up to `upto` are durable. Returns `false` if the store has
    /// already failed.
    pub(super) fn store_stored(&mut self, peer: Peer, upto: Lsn) -> bool {
        let Some(Log::Own { pending, pending_bytes, .. }) = self.by_agent.get_mut(&peer) else {
            return false;
        };
        while pending.front().is_some_and(|(lsn, _)| *lsn <= upto)
            && let Some((_, bytes)) = pending.pop_front()
        {
            *pending_bytes -= bytes;
        }
        true
    }
}

/// The approximate memory usage of a write, in bytes.
fn footprint_bytes(write: &Write) -> usize {
    const WRITE_BYTES: usize = 64;
    let of_rows = |rows: &[Row]| -> usize {
        let of_row = |row: &Row| WRITE_BYTES + row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
        rows.iter().map(of_row).sum()
    };
    let bytes = match write {
        Write::State { state } => state.len(),
        Write::Append { entry } => entry.record.len(),
        Write::Apply { applied, rows } => applied.meta.len() + of_rows(rows),
        Write::Receive { rows, .. } => of_rows(rows),
        Write::Truncate { .. } | Write::Install { .. } | Write::Compact { .. } => 0,
    };
    WRITE_BYTES + bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const AGENT: Peer = Peer(3);

    fn actions(out: &mut Outputs) -> Vec<Action> {
        std::iter::from_fn(|| out.next_action()).collect()
    }

    #[test]
    fn a_memory_log_commits_immediately_and_enforces_the_record_size_limit() {
        let (mut logs, mut out) = (Logs::default(), Outputs::default());
        assert!(logs.open(AGENT, LogKind::Memory, "a", &mut out));
        let endless = logs.propose(AGENT, Bytes::from(vec![0; RECORD_BYTES_MAX + 1]), &mut out);
        assert!(matches!(endless, Some(QueuedInput::NotCommitted { why: Refusal::TooLong { .. }, .. })));
        let first = logs.propose(AGENT, Bytes::from_static(b"r"), &mut out);
        assert!(matches!(first, Some(QueuedInput::Committed { index: Index(1), .. })));
        logs.close(AGENT, &mut out);
        assert_eq!(actions(&mut out), []);
    }

    #[test]
    fn a_late_response_for_a_closed_log_reaches_no_agent() {
        let (mut logs, mut out) = (Logs::default(), Outputs::default());
        assert!(!logs.open(AGENT, LogKind::Local, "a", &mut out));
        let log = LogId(1);
        assert_eq!(logs.agent_of(log), Some(AGENT));
        actions(&mut out);
        logs.close(AGENT, &mut out);
        assert_eq!((actions(&mut out), logs.agent_of(log)), (vec![Action::CloseLog(log)], None));
        assert!(logs.local(AGENT).is_none());
    }

    #[test]
    fn a_store_takes_writes_in_order_until_it_fails() {
        let (mut logs, mut out) = (Logs::default(), Outputs::default());
        assert!(!logs.open(AGENT, LogKind::Own, "a", &mut out));
        let log = LogId(1);
        assert_eq!(actions(&mut out), [Action::OpenStore { log, name: "a.store".into(), former: None }]);
        assert_eq!((logs.is_own(AGENT), logs.agent_of(log)), (true, Some(AGENT)));
        let write = Write::Truncate { from: Index(1) };
        assert!(logs.write(AGENT, write.clone(), &mut out).is_none());
        let read = Read::EndRows { token: 1 };
        logs.read(AGENT, read.clone(), &mut out);
        assert_eq!(
            actions(&mut out),
            [Action::Write { log, write: write.clone() }, Action::Read { log, read }]
        );
        assert!(logs.store_stored(AGENT, Lsn(1)));
        let failed = logs.failed(AGENT, "no space");
        assert!(matches!(failed[..], [QueuedInput::StoreFailed { .. }]));
        assert!(logs.write(AGENT, write, &mut out).is_none());
        assert!(!logs.store_stored(AGENT, Lsn(2)), "the store has failed");
        assert_eq!(actions(&mut out), []);
        logs.close(AGENT, &mut out);
        assert_eq!(actions(&mut out), [Action::CloseLog(log)]);
    }

    #[test]
    fn a_store_whose_disk_is_too_slow_fails_before_memory_runs_out() {
        let (mut logs, mut out) = (Logs::default(), Outputs::default());
        logs.open(AGENT, LogKind::Own, "a", &mut out);
        let state = Bytes::from(vec![0; STORE_PENDING_BYTES_MAX / 4]);
        let mut write = || logs.write(AGENT, Write::State { state: state.clone() }, &mut out);
        assert!((0..3).all(|_| write().is_none()));
        assert!(
            matches!(write(), Some(QueuedInput::StoreFailed { why }) if why.contains("waiting for the disk"))
        );
    }
}
