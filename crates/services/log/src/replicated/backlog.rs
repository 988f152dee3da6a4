//! Spreads the service's work over turns of the event loop, so that the log keeps sending heartbeats.
//!
//! The log's outputs for the service wait here, in order, while the service [is busy](Agent::is_busy), while
//! it hands over its rows, or once it has had [`TURN_BYTES`] in this turn. The log pauses meanwhile.
//!
//! Slices are local to a replica: they appear neither in the log nor in a snapshot. Rows are taken only
//! between whole records, so after a crash a half-applied record is replayed from its start.

use std::collections::VecDeque;

use ovid_agent::time::Time;
use ovid_agent::{Agent, Index, Outbox};

use super::row_buffer::RowBuffer;
use super::{LogInput, LogOutput, Replicated, ReplicatedLog};

#[derive(Debug)]
pub(super) struct Backlog<M> {
    can_pause: bool,
    is_paused: bool,
    outputs: VecDeque<LogOutput<M>>,
    turn_bytes: usize,
    /// The record with which the service is busy.
    pub(super) record: Option<Index>,
    /// The parts of a snapshot that the service has handed over so far.
    rows: Option<RowBuffer>,
    pub(super) resume_at: Option<Time>,
}

impl<M> Backlog<M> {
    pub(super) fn new(can_pause: bool) -> Self {
        let (outputs, record, rows, resume_at) = Default::default();
        Self { can_pause, is_paused: false, outputs, turn_bytes: 0, record, rows, resume_at }
    }

    /// A record has to fit into the rest of the turn. One that never fits gets a turn of its own.
    fn has_room_for(&self, output: &LogOutput<M>) -> bool {
        let bytes = if let LogOutput::Committed { record, .. } = output { record.len() } else { 0 };
        self.turn_bytes + bytes < TURN_BYTES
    }
}

impl<L: ReplicatedLog, A: Agent> Replicated<L, A> {
    pub(super) fn execute_or_hold(
        &mut self,
        now: Time,
        output: LogOutput<L::Msg>,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        if let Some(bytes) = service_bytes(&output).filter(|_| self.backlog.can_pause) {
            if self.has_backlog() || !self.backlog.has_room_for(&output) {
                return self.backlog.outputs.push_back(output);
            }
            self.backlog.turn_bytes += bytes;
        }
        self.execute(now, output, out);
    }

    /// Starts a turn, and does one slice of the waiting work.
    pub(super) fn work_off_backlog(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        // A slice leaves room for short records only.
        self.backlog.turn_bytes = if self.is_occupied() { TURN_BYTES / 2 } else { 0 };
        if let Some(rows) = self.backlog.rows.take() {
            self.collect_rows(now, rows, out);
        } else if self.service.is_busy() {
            self.service.resume(now, &mut self.service_out);
            self.execute_service_outputs(out);
            self.finish_record();
        }
        while !self.is_occupied()
            && let Some(next) = self.backlog.outputs.front()
            && (self.backlog.turn_bytes == 0 || self.backlog.has_room_for(next))
            && let Some(output) = self.backlog.outputs.pop_front()
        {
            self.backlog.turn_bytes += service_bytes(&output).unwrap_or(0);
            self.execute(now, output, out);
        }
    }

    /// Does all the waiting work, because there will be no further turn.
    pub(super) fn finish_backlog(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        while self.has_backlog() && self.halted().is_none() {
            self.work_off_backlog(now, out);
        }
    }

    pub(super) fn finish_record(&mut self) {
        if let Some(index) = self.backlog.record.take_if(|_| !self.service.is_busy())
            && let Some(audits) = &mut self.audits
        {
            audits.on_record(index, self.service.take_result_digest());
        }
    }

    /// Adds the service's next rows to `buffer`, and stores them once they are complete.
    pub(super) fn collect_rows(
        &mut self,
        now: Time,
        mut buffer: RowBuffer,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        let mut rows = loop {
            if let Some(rows) = buffer.with_room()
                && self.service.take_some_rows(rows)
            {
                break std::mem::take(rows);
            }
            if self.backlog.can_pause {
                self.backlog.rows = Some(buffer);
                return;
            }
        };
        // The leader's snapshot has replaced the state to which these rows belong.
        if self.backlog.outputs.iter().any(|output| matches!(output, LogOutput::Restore { .. })) {
            return;
        }
        let is_record = |output: &LogOutput<L::Msg>| matches!(output, LogOutput::Committed { .. });
        assert!(
            !self.backlog.outputs.iter().any(is_record),
            "the log has moved on while the rows were taken"
        );
        rows.extend(self.level.take_row());
        self.pass_to_log(now, LogInput::StoreRows { rows }, out);
    }

    /// Pauses the log until the service has caught up with it and has handed over the wanted rows. Returns
    /// whether a pause has just ended.
    pub(super) fn update_pause(&mut self, now: Time) -> bool {
        let is_paused = self.backlog.can_pause && (self.has_backlog() || self.rows_wanted);
        self.log.pause_applying(is_paused);
        self.backlog.resume_at = is_paused.then_some(now);
        std::mem::replace(&mut self.backlog.is_paused, is_paused) && !is_paused
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.outputs.is_empty() || self.is_occupied()
    }

    fn is_occupied(&self) -> bool {
        self.backlog.rows.is_some() || self.service.is_busy()
    }
}

/// The size of an output that the service must get in order, or `None` for any other output.
fn service_bytes<M>(output: &LogOutput<M>) -> Option<usize> {
    match output {
        // An audit is short, but hashes a part of the state. A member that catches up meets many in a row.
        LogOutput::Committed { index: Index(0), .. } => Some(TURN_BYTES / 2),
        LogOutput::Committed { record, .. } => Some(record.len()),
        LogOutput::Restore { rows, .. } => {
            Some(rows.iter().map(|row| row.key.len() + row.value.as_ref().map_or(0, bytes::Bytes::len)).sum())
        }
        LogOutput::Refused { .. }
        | LogOutput::Barrier { .. }
        | LogOutput::WantsRows
        | LogOutput::Leads(_)
        | LogOutput::Scanned(_) => Some(0),
        LogOutput::Send(..)
        | LogOutput::Write(_)
        | LogOutput::Read(_)
        | LogOutput::Changed { .. }
        | LogOutput::Left
        | LogOutput::Note(_)
        | LogOutput::Warning(_) => None,
    }
}

const TURN_BYTES: usize = 512 * 1024;
