//! Executes the outputs of the log and the service. Each output becomes an input for the other of the two,
//! or goes to the host (the server that runs both).

use bytes::Bytes;
use log::{info, warn};
use ovid_agent::time::Time;
use ovid_agent::{Agent, Dest, Index, Input, Outbox, Output, Port, RangeRows, RangeScan, Refusal, Row};

use super::row_buffer::RowBuffer;
use super::{
    Audits, HostEvent, HostRequest, LOG_ROUTE, LeaderContact, LogInput, LogOutbox, LogOutput, LogRequest,
    Phase, Replicated, ReplicatedLog, ReplicatedMessage, commands, level,
};

impl<L: ReplicatedLog, A: Agent> Replicated<L, A> {
    /// Passes an input to the log and executes the outputs.
    pub(super) fn pass_to_log(
        &mut self,
        now: Time,
        input: LogInput<'_, L::Msg>,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        if self.halted().is_some() {
            return;
        }
        self.update_pause(now);
        self.log.handle(now, input, &mut self.log_out);
        self.execute_all(now, out);
    }

    /// Offers a host event to the log, and returns whether the log handled it.
    pub(super) fn offer_to_log(
        &mut self,
        now: Time,
        event: HostEvent<'_>,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) -> bool {
        let is_handled = self.log.handle_host_event(now, event, &mut self.log_out);
        if is_handled {
            self.execute_all(now, out);
        }
        is_handled
    }

    pub(super) fn execute_all(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        while let Some(request) = self.log.next_host_request() {
            match request {
                HostRequest::Network(request) => out.outside(request),
                HostRequest::Compute { token, work } => out.compute(token, work),
            }
        }
        // It is safe to move the outbox out temporarily, because the log gets no input while its outputs are
        // being executed.
        let mut outputs = std::mem::replace(&mut self.log_out, LogOutbox::new(false));
        for output in outputs.drain() {
            self.execute_or_hold(now, output, out);
        }
        self.log_out = outputs;
    }

    pub(super) fn execute(
        &mut self,
        now: Time,
        output: LogOutput<L::Msg>,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        match output {
            LogOutput::Send(to, message) => {
                if let Some(peer) = self.members.peer(to) {
                    let from = self.members.own_id();
                    out.send((peer, Port::LOG), ReplicatedMessage::Log { from, message });
                }
            }
            LogOutput::Write(write) => out.write(write),
            LogOutput::Read(read) => out.read(read),
            LogOutput::Committed { index: Index(0), record } => self.apply_audit(&record),
            LogOutput::Committed { index, record } => match self.level.apply(&record) {
                Ok(false) => self.apply_record(now, index, &record, out),
                // The record raised the feature level. The service gets an empty record in its place, because
                // it expects consecutive indexes.
                Ok(true) => self.apply_record(now, index, &[], out),
                Err(why) => self.halted = Some(why),
            },
            LogOutput::Refused { record, .. } if record.starts_with(level::MARK) => {}
            LogOutput::Refused { record, why } => {
                self.pass_to_service(now, Input::NotCommitted { record: &record, why: &why }, out);
            }
            LogOutput::Barrier { token } => self.pass_to_service(now, Input::Barrier { token }, out),
            LogOutput::WantsRows => self.rows_wanted = true,
            LogOutput::Leads(leads) => {
                let (agent, term) = (&self.members.own().name, self.log.status().term);
                let change = if leads { "became leader" } else { "stepped down" };
                info!("log: {change} agent={agent} term={term}");
                self.leads = leads;
                self.audits.iter_mut().for_each(Audits::on_leadership_change);
                self.end_standby(now, out);
                self.report_leadership(now, out);
            }
            LogOutput::Scanned(mut result) => {
                result.rows.retain(|row| row.key != level::MARK);
                if let Some(token) = self.scans.remove(&result.token) {
                    self.pass_to_service(now, Input::Looked { looked: RangeRows { token, ..result } }, out);
                }
            }
            LogOutput::Restore { mut rows, first, last } => match self.level.restore(&mut rows, first) {
                Ok(()) => self.restore(now, &rows, first, last, out),
                Err(why) => self.halted = Some(why),
            },
            LogOutput::Changed { token, result } => {
                if let Some(request) = self.changes.remove(&token) {
                    out.reply(request, commands::outcome(&result));
                }
            }
            LogOutput::Left => out.push(Output::Discard),
            LogOutput::Note(text) => out.note(|| text),
            LogOutput::Warning(text) => {
                warn!("log: {text} agent={}", self.members.own().name);
                out.note(|| text);
            }
        }
    }

    fn apply_record(
        &mut self,
        now: Time,
        index: Index,
        record: &[u8],
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        self.pass_to_service(now, Input::Committed { index, record }, out);
        self.backlog.record = Some(index);
        self.finish_record();
    }

    fn apply_audit(&mut self, audit: &Bytes) {
        let is_halted = self.halted().is_some();
        let Some(audits) = self.audits.as_mut().filter(|_| !is_halted) else { return };
        let before = audits.divergence();
        audits.apply(audit, |from| self.service.state_digest(from));
        self.log.set_divergence(audits.divergence());
        let agent = &self.members.own().name;
        match (before, audits.divergence()) {
            (None, Some(record)) => {
                warn!("log: this replica has diverged from its leader agent={agent} record={record}");
            }
            (Some(_), None) => {
                info!("log: this replica has the same state as its leader again agent={agent}");
            }
            _ => {}
        }
    }

    fn restore(
        &mut self,
        now: Time,
        rows: &[Row],
        first: bool,
        last: Option<Index>,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        if first {
            // These requests refer to the old state.
            self.rows_wanted = false;
            self.scans.clear();
            self.log_requests.retain(|request| !matches!(request, LogRequest::Scan(_)));
            if self.phase == Phase::Standby {
                self.phase = Phase::Restoring;
            }
            if self.phase == Phase::Running {
                self.phase = Phase::Replacing;
                self.counts.replaced += 1;
            }
        }
        self.pass_to_service(now, Input::Restore { rows, first, last }, out);
        if let Some(last) = last {
            self.audits.iter_mut().for_each(|audits| audits.on_restored(last));
            self.log.set_divergence(None);
            match self.phase {
                Phase::New { .. } => self.phase = Phase::New { restoring: false },
                Phase::Restoring => self.start_service(now, out),
                Phase::Running | Phase::Standby => {}
                Phase::Replacing => {
                    self.phase = Phase::Running;
                    out.note(|| "the state of the service was replaced by another server's".to_owned());
                    self.report_leadership(now, out);
                }
            }
        }
    }

    /// Whether the service accepts this input in the current phase.
    fn accepts(&self, input: &Input<'_, A::Msg>) -> bool {
        match self.phase {
            Phase::Running => true,
            // Network events, links and computations do not depend on the state that is being replaced.
            Phase::Replacing => !matches!(
                input,
                Input::Timeout
                    | Input::Message { .. }
                    | Input::Lines { .. }
                    | Input::Commands { .. }
                    | Input::Looked { .. }
                    | Input::Leads { .. }
            ),
            Phase::New { .. } | Phase::Standby | Phase::Restoring => {
                matches!(input, Input::Committed { .. } | Input::Restore { .. } | Input::StoreFailed { .. })
            }
        }
    }

    /// Passes an input to the service, unless the current phase forbids it, and executes the outputs.
    pub(super) fn pass_to_service(
        &mut self,
        now: Time,
        input: Input<'_, A::Msg>,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) {
        if !self.accepts(&input) || self.halted().is_some() {
            return;
        }
        if self.is_excluded() && self.turn_away(&input, out) {
            return;
        }
        let level = self.level();
        if self.level_reported.replace(level) != Some(level) {
            self.service.set_feature_level(level);
        }
        self.level.awaits_schemas = self.level.awaits_schemas
            && level < self.service.feature_level()
            && self.log.status().leader.is_none();
        self.service.handle(now, input, &mut self.service_out);
        self.execute_service_outputs(out);
    }

    pub(super) fn execute_service_outputs(&mut self, out: &mut Outbox<<Self as Agent>::Msg>) {
        let is_excluded = self.is_excluded();
        for output in self.service_out.drain() {
            match output {
                Output::Propose { record } if record.starts_with(level::MARK) => {
                    let why = Refusal::Failed("the record starts with a reserved prefix".to_owned());
                    self.log_requests.push_back(LogRequest::Refuse(record, why));
                }
                Output::Propose { record } if self.level.awaits_schemas => {
                    self.log_requests.push_back(LogRequest::Refuse(record, Refusal::Busy));
                }
                Output::Propose { record } => {
                    self.log_requests.push_back(LogRequest::Propose(Bytes::from(record)));
                }
                Output::Barrier { token } => self.log_requests.push_back(LogRequest::Barrier(token)),
                Output::Send { to: Dest::Peer(_, Port::LOG), .. }
                | Output::Write(_)
                | Output::Read(_)
                | Output::Discard => {
                    self.counts.refused += 1;
                }
                Output::Send { to: Dest::Route(name), .. } if name == LOG_ROUTE => self.counts.refused += 1,
                Output::Look(scan) => {
                    self.last_scan_id += 1;
                    self.scans.insert(self.last_scan_id, scan.token);
                    self.log_requests
                        .push_back(LogRequest::Scan(RangeScan { token: self.last_scan_id, ..scan }));
                }
                output if is_excluded => {
                    if let Some(output) = Self::withhold(output) {
                        out.push(output.map(ReplicatedMessage::Service));
                    }
                }
                output => out.push(output.map(ReplicatedMessage::Service)),
            }
        }
    }

    /// Passes all of the service's queued requests to the log. If the log wants the service's changed rows,
    /// they are passed first, so that they reflect exactly the records applied so far.
    pub(super) fn flush_log_requests(&mut self, now: Time, out: &mut Outbox<<Self as Agent>::Msg>) {
        while self.halted().is_none() {
            if !self.has_backlog() && std::mem::take(&mut self.rows_wanted) && self.service.keeps_rows() {
                self.collect_rows(now, RowBuffer::default(), out);
            }
            match self.log_requests.pop_front() {
                Some(LogRequest::Propose(record)) => self.pass_to_log(now, LogInput::Propose { record }, out),
                Some(LogRequest::Barrier(LeaderContact::BARRIER)) => {
                    self.pass_to_service(
                        now,
                        Input::Barrier { token: self.leader_contact(now).token() },
                        out,
                    );
                }
                Some(LogRequest::Barrier(token)) => self.pass_to_log(now, LogInput::Barrier { token }, out),
                Some(LogRequest::Scan(scan)) => self.pass_to_log(now, LogInput::Scan(scan), out),
                Some(LogRequest::Refuse(record, why)) => {
                    self.pass_to_service(now, Input::NotCommitted { record: &record, why: &why }, out);
                }
                None if self.rows_wanted && !self.has_backlog() => {}
                None if self.update_pause(now) => self.pass_to_log(now, LogInput::Timeout, out),
                None => return,
            }
        }
    }
}
