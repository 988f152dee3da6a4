//! Connects agents to their logs on disk. It passes the agents' requests to the host (the event loop), which
//! does the file I/O, and delivers the responses. The `logs` and `local_log` modules hold the state.

use bytes::Bytes;
use log::warn;
use ovid_agent::time::Time;
use ovid_agent::{
    Found, Index, Input, Lsn, Peer, RangeRows, RangeScan, Recovered, Row, Write, log_throttle, unknown_data,
};

use super::BoxRole;
use super::local_log::StartInput;
use crate::server::agents::QueuedInput;
use crate::server::core::{Core, Role};
use crate::server::outputs::LogId;

/// The changed rows of a local log, while its agent hands them over in several turns.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    rows: Vec<Row>,
    /// The records that have become durable meanwhile, which the rows must not reflect. A barrier may
    /// overtake them, because nobody has seen them commit.
    held: Vec<(Index, Bytes)>,
}

impl Core<BoxRole> {
    /// Proposes an agent's record to its log.
    pub(super) fn propose(&mut self, agent: Peer, record: Vec<u8>) {
        if let Some(queued) = self.role.logs.propose(agent, Bytes::from(record), &mut self.outputs) {
            self.agents.post(agent, queued);
        }
    }

    /// Writes to the store of a replicated log member.
    pub(super) fn write_to_store(&mut self, agent: Peer, write: Write) {
        if !self.role.logs.is_own(agent) {
            return self.role.refuse(agent, "this agent has no store of its own");
        }
        if let Some(queued) = self.role.logs.write(agent, write, &mut self.outputs) {
            warn!("server: too many writes are waiting for the disk agent={}", self.role.agent_name(agent));
            self.agents.post(agent, queued);
        }
    }

    /// Handles a log that the host has opened. A replicated log member starts immediately. Other agents start
    /// after their records have been replayed.
    pub(in crate::server) fn store_recovered(&mut self, log: LogId, recovered: &Recovered, now: Time) {
        let Some(agent) = self.role.logs.agent_of(log).filter(|_| !self.ending) else { return };
        let keeps_rows = self.agents.get(agent).is_some_and(|hosted| hosted.agent.keeps_rows());
        let Some(local) = self.role.logs.local(agent) else {
            self.deliver(agent, Input::Recovered { recovered }, now);
            self.agents.post(agent, QueuedInput::Start);
            return;
        };
        match local.recovered(recovered, keeps_rows, &mut self.outputs) {
            Ok(true) => self.deliver_before_start(agent, StartInput::Start, now),
            Ok(false) => {}
            Err(why) => self.refuse_clients(agent, &why),
        }
    }

    /// Handles writes that have become durable.
    pub(in crate::server) fn store_stored(&mut self, log: LogId, upto: Lsn, now: Time) {
        let Some(agent) = self.role.logs.agent_of(log).filter(|_| !self.ending) else { return };
        if let Some(local) = self.role.logs.local(agent) {
            for committed in local.stored(upto, &mut self.outputs) {
                self.agents.post(agent, committed);
            }
        } else if self.role.logs.store_stored(agent, upto) {
            self.deliver(agent, Input::Stored { upto }, now);
        }
    }

    /// Handles the result of a read.
    pub(in crate::server) fn store_found(&mut self, log: LogId, found: Found, now: Time) {
        let Some(agent) = self.role.logs.agent_of(log).filter(|_| !self.ending) else { return };
        let Some(local) = self.role.logs.local(agent) else {
            return self.deliver(agent, Input::Found { found }, now);
        };
        if let Found::Looked(looked) = found {
            return self.deliver(agent, Input::Looked { looked }, now);
        }
        match local.found(found, &mut self.outputs) {
            Ok(inputs) => inputs.into_iter().for_each(|input| self.deliver_before_start(agent, input, now)),
            Err(why) => self.log_failed(log, &why),
        }
    }

    fn deliver_before_start(&mut self, agent: Peer, input: StartInput, now: Time) {
        match input {
            StartInput::Rows { rows, first, last } => {
                self.deliver(agent, Input::Restore { rows: &rows, first, last }, now);
            }
            StartInput::Record { index, record } => self.deliver_record(agent, index, &record, now),
            StartInput::Start => {
                self.agents.post(agent, QueuedInput::Start);
            }
        }
    }

    /// Delivers a record to an agent. If a snapshot is due, also writes the agent's rows.
    pub(super) fn deliver_record(&mut self, agent: Peer, index: Index, record: &Bytes, now: Time) {
        if !self.role.logs.snapshots.is_empty()
            && let Some(log) = self.role.logs.local(agent).map(|local| local.id())
            && let Some(snapshot) = self.role.logs.snapshots.get_mut(&log)
        {
            return snapshot.held.push((index, record.clone()));
        }
        self.deliver(agent, Input::Committed { index, record }, now);
        if self.role.logs.local(agent).is_some_and(|local| local.delivered(index, record.len())) {
            self.write_rows(agent);
        }
    }

    /// Starts to write an agent's changed rows to its local log, unless that is in progress.
    pub(super) fn write_rows(&mut self, agent: Peer) {
        let Some(log) = self.role.logs.local(agent).map(|local| local.id()) else { return };
        let mut snapshot = Snapshot::default();
        if !self.role.logs.snapshots.contains_key(&log) && !self.take_rows(agent, &mut snapshot.rows) {
            self.role.logs.snapshots.insert(log, snapshot);
        }
    }

    pub(super) fn continue_snapshots(&mut self, now: Time) {
        for (log, mut snapshot) in std::mem::take(&mut self.role.logs.snapshots) {
            let Some(agent) = self.role.logs.agent_of(log) else { continue };
            if self.take_rows(agent, &mut snapshot.rows) {
                for (index, record) in snapshot.held {
                    self.deliver_record(agent, index, &record, now);
                }
            } else {
                self.role.logs.snapshots.insert(log, snapshot);
            }
        }
    }

    /// Takes the next part of an agent's rows, and writes them after the last. Returns whether it is done.
    fn take_rows(&mut self, agent: Peer, rows: &mut Vec<Row>) -> bool {
        let Some(hosted) = self.agents.get_mut(agent) else { return true };
        while hosted.agent.halted().is_none() && !hosted.agent.take_some_rows(rows) {
            // No record may be held during the replay, because the agent would start without it.
            if hosted.started {
                return false;
            }
        }
        // The rows of a halted agent are incomplete, or would claim a record that it has not applied.
        if let (None, Some(local)) = (self.agents.halted(agent), self.role.logs.local(agent)) {
            local.keep(std::mem::take(rows), &mut self.outputs);
        }
        true
    }

    /// Runs a range scan over the rows in an agent's local log.
    pub(super) fn scan_rows(&mut self, agent: Peer, scan: RangeScan) {
        let token = scan.token;
        if self.role.logs.local(agent).is_some_and(|local| local.scan(scan, &mut self.outputs)) {
            return;
        }
        if log_throttle::should_log(&mut self.role.scans_without_rows) {
            let (name, so_far) = (self.role.agent_name(agent), self.role.scans_without_rows);
            warn!(
                "server: an agent requested a range scan, but its log stores no rows agent={name} so_far={so_far}"
            );
        }
        let looked = RangeRows { token, rows: Vec::new(), more: false };
        self.agents.post(agent, QueuedInput::Rows { looked });
    }

    /// Handles a log that can no longer be read or written.
    pub(in crate::server) fn log_failed(&mut self, log: LogId, why: &str) {
        let Some(agent) = self.role.logs.agent_of(log) else { return };
        if unknown_data::is_error(why) {
            self.agents.post(agent, QueuedInput::Halt { why: why.to_owned() });
            return;
        }
        warn!("server: a log has failed agent={} why=\"{why}\"", self.role.agent_name(agent));
        for queued in self.role.logs.failed(agent, why) {
            self.agents.post(agent, queued);
        }
        // Start the agent anyway, so that it can report the failure in its replies.
        if self.agents.get(agent).is_some_and(|hosted| !hosted.started) {
            self.agents.post(agent, QueuedInput::Start);
        }
    }
}
