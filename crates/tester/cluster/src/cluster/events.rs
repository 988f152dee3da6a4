//! Handles what the programs do: their output, their assertions and their exits.

use std::io::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context as _, bail};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_engine::{Event, Notice, Resource, Stream};
use ovid_images::SECONDS_MAX;
use ovid_shell::describe_exit;
use serde_json::json;

use super::{Cluster, Piece, Process};
use crate::blueprint::{Kind, Limit, MACHINE_SOCKETS};
use crate::certificates;
use crate::hosts::{self, CLIENTS};
use crate::machine::Machine;
use crate::properties::{self, Assertion, PROPERTIES_MAX, Reader, Record, SDK_NOTICE};
use crate::signs::Sign;
use crate::steps::Action;

pub enum News {
    /// All servers are ready, for the load or after the faults.
    Ready,
    Unready(String),
    /// A line from the client of this server.
    Line(u32, Vec<u8>),
    Observed(String),
    FaultBegan,
    FaultEnded,
    /// All faults have ended.
    Healed,
    /// A task has seen enough, and the run may end.
    Done,
    Failed(String),
    /// A property is false. A shrunk run must fail with the same `symptom`.
    Refuted {
        text: String,
        symptom: String,
    },
    /// The run cannot continue, for a reason that is not the system's fault, or because the user has stopped
    /// it.
    Abandoned(Option<String>),
    Notice(Notice, String),
}

impl Cluster<'_> {
    pub(super) fn handle(&mut self, at: Time, host: u32, event: Event) -> anyhow::Result<()> {
        let node = self.node(host);
        match event {
            Event::Output(stream, bytes) => self.take_output(at, host, stream, &bytes)?,
            Event::Report(process, bytes) => {
                let reader = node.process.as_mut().map(|it| it.reports.entry(process).or_default());
                for record in reader.map_or_default(|reader| reader.push(&bytes)) {
                    self.take_record(host, record);
                }
            }
            Event::RedirectedErrors(process, bytes) => self.scan_redirected(at, host, process, &bytes),
            Event::CommandServed(number) => {
                let guests = self.guests(host).into_iter().filter(|guest| guest.1 == number);
                self.seen.served_inside.extend(guests.map(|guest| guest.0));
            }
            Event::SyncFailed => {
                let fault = self.active_faults.iter().find(|(_, kind)| *kind == Kind::SyncError);
                self.seen.hits.extend(fault.filter(|fault| !self.seen.hits.contains(fault)));
            }
            Event::Exited(status) => self.note_exit(host, status)?,
            Event::Ended => {
                node.process.iter_mut().for_each(|process| process.has_ended = true);
                self.has_changed = true;
            }
            Event::Notice(notice) => {
                let mut text = format!("{} {notice}.", node.name);
                if notice.is_machine_socket() && self.blueprint.has_file {
                    text = format!(
                        "{text} To allow it, list its path in `{MACHINE_SOCKETS}` in the system file."
                    );
                }
                self.tell(News::Notice(notice, text));
            }
            Event::Activity { shape, disk_use, messages, began } => {
                self.note_activity((began, at), host, shape, disk_use.as_ref(), &messages);
            }
            Event::CommandOutput(number, stream, bytes) => {
                self.handle_command(at, (host, number), Event::Output(stream, bytes))?;
            }
            Event::CommandExited(number, status) => {
                self.handle_command(at, (host, number), Event::Exited(status))?;
            }
            Event::Client(number, event) => self.handle_client(host, number, event),
            Event::ReplacingFile => {
                node.last_replacement = Some(at);
                self.show_step(at, host, Action::Replacement);
            }
            Event::Failed(why) => {
                let text = format!("{} cannot continue in virtual time: {why}.", node.name);
                self.tell(News::Abandoned(Some(text)));
            }
            Event::Limit(Resource::Disk, name) => self.reach_limit(host, Limit::Disk, Some(&name)),
            Event::Limit(Resource::Memory, name) => self.reach_limit(host, Limit::Memory, Some(&name)),
            Event::Cancelled => self.tell(News::Abandoned(None)),
            Event::Flood(_) => {}
        }
        Ok(())
    }

    /// Takes what a program that has been stopped leaves behind.
    pub(super) fn retire(&mut self, host: u32, process: Option<Process>) {
        let mut outputs = process.iter().flat_map(|process| &process.outputs);
        if self.seen.date_hint.is_none() && outputs.any(|(_, tail)| certificates::has_complaint(tail)) {
            self.seen.date_hint =
                Some(certificates::hint(&self.blueprint.name(host), self.blueprint.layout.epoch_ns));
        }
        self.finish_reports(host, process.map_or_default(|it| it.reports));
    }

    fn finish_reports(&mut self, host: u32, readers: SortedMap<i32, Reader>) {
        let mut stray = Reader::default();
        let bytes = self.on_disk(host, (), Machine::take_stray_reports).unwrap_or_else(|error| {
            self.tell(News::Abandoned(Some(format!("The assertions cannot be read: {error}."))));
            Vec::new()
        });
        let records = stray.push(&bytes);
        for record in
            records.into_iter().chain(readers.into_values().chain([stray]).filter_map(Reader::finish))
        {
            self.take_record(host, record);
        }
    }

    fn scan_redirected(&mut self, at: Time, host: u32, id: i32, bytes: &[u8]) {
        let node = self.nodes.get_mut(&host).expect("it has run a program");
        let Some(process) = &mut node.process else { return };
        let had_report = self.redirected_reports.is_failure();
        self.redirected_reports.scan(&node.name, process.error_scanners.entry(id).or_default(), bytes);
        if self.redirected_reports.is_failure() && !had_report {
            self.seen.signs.failures.push(Sign::At(host, at, "the first report from"));
        }
    }

    fn take_output(&mut self, at: Time, host: u32, stream: Stream, bytes: &[u8]) -> anyhow::Result<()> {
        let bytes = self.admit_output(host, bytes);
        if bytes.is_empty() {
            return Ok(());
        }
        let node = self.nodes.get_mut(&host).expect("it has run a program");
        let Some(process) = &mut node.process else { return Ok(()) };
        node.writes += 1;
        self.has_changed |= node.writes == node.awaited_writes;
        let had_report = self.seen.sanitizers.is_failure();
        self.seen.sanitizers.scan(
            &node.name,
            &mut process.scanners[usize::from(stream == Stream::Error)],
            bytes,
        );
        if self.seen.sanitizers.is_failure() && !had_report {
            self.seen.signs.failures.push(Sign::At(host, at, "the first report from"));
        }
        if !process.is_service && stream == Stream::Out && node.line_times.len() < LINE_TIMES_MAX {
            let lines = bytes.split(|&byte| byte == b'\n').count() - 1;
            let before = node.line_times.last().map_or(0, |&(count, _)| count);
            node.line_times.extend((lines > 0).then_some((before + lines, at)));
        }
        if self.blueprint.has_docker() && hosts::is_server(host) {
            let (stream, length) = (usize::from(stream == Stream::Error), bytes.len());
            node.pieces.push(Piece { start: node.starts, at, stream, length });
            self.has_changed |= self.clients.are_connected();
        }
        let (log, tail) = &mut process.outputs[usize::from(stream == Stream::Error)];
        log.write_all(bytes).context("cannot write a log")?;
        tail.extend(&bytes[bytes.len().saturating_sub(TAIL_BYTES)..]);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        let Some(partial) = process.line.as_mut().filter(|_| stream == Stream::Out) else {
            self.log(
                at,
                host,
                if stream == Stream::Out { "out" } else { "err" },
                &String::from_utf8_lossy(bytes),
            );
            return Ok(());
        };
        let mut lines = Vec::new();
        for piece in bytes.split_inclusive(|&byte| byte == b'\n') {
            partial.extend(piece);
            lines.extend(partial.pop_if(|byte| *byte == b'\n').map(|_| std::mem::take(partial)));
        }
        let (id, is_too_long) = (host - CLIENTS, partial.len() > LINE_BYTES_MAX);
        for line in lines.into_iter().filter(|line| !line.is_empty() && !line.starts_with(SDK_NOTICE)) {
            self.record("heard", &json!({"server": host, "text": String::from_utf8_lossy(&line)}));
            self.tell(News::Line(id, line));
        }
        if is_too_long {
            let name = self.blueprint.name(id);
            self.tell(News::Failed(format!(
                "The client of {name} wrote more than 64 MiB without a newline."
            )));
        }
        Ok(())
    }

    pub(super) fn log(&mut self, at: Time, host: u32, stream: &str, text: &str) {
        let fields = json!({"server": host, "stream": stream, "text": text});
        self.engine.call((host, stream, text), move |engine| {
            engine.network().record().into_iter().for_each(|record| record.write_output(at, &fields));
        });
    }

    fn take_record(&mut self, host: u32, record: Record) {
        let now = self.engine.now();
        // Such a server may fail the test, but can neither satisfy a property nor keep faults away.
        let is_untrusted = hosts::is_server(host) && self.blueprint.folders().server_folder.is_some();
        match record {
            Record::Assertion(assertion) if is_untrusted && assertion.held() != Some(false) => {}
            Record::Malformed(_) | Record::StopFaults(_) if is_untrusted => {}
            Record::Control(number) => {
                if hosts::is_test(host) || !is_untrusted && !self.guests(host).is_empty() {
                    self.control_requests.push_back((host, number));
                    self.has_changed = true;
                }
            }
            Record::Assertion(assertion) => self.take_assertion(host, &assertion),
            Record::Event(text) => {
                if text.starts_with(r#"{"antithesis_setup":"#) && text.contains(r#""status":"complete""#) {
                    self.seen.is_set_up = true;
                    self.has_changed = true;
                }
                self.log(now, host, "events", &(text + "\n"));
            }
            Record::Malformed(what) => {
                self.seen.malformed.get_or_insert((self.blueprint.name(host), what));
            }
            Record::StopFaults(seconds) => {
                let duration = Duration::try_from_secs_f64(seconds).unwrap_or_default();
                self.calm_until = self.calm_until.max(now + duration.min(Duration::from_secs(SECONDS_MAX)));
                self.skip_backoffs();
                self.has_changed = true;
                self.log(now, host, "events", &format!("the faults stop for {seconds} s\n"));
            }
        }
    }

    fn take_assertion(&mut self, host: u32, assertion: &Assertion) {
        let (name, held) = (&assertion.message, assertion.held());
        properties::observe(&mut self.seen.properties, name, assertion.kind(), held);
        if held == Some(true) {
            self.show_step(self.engine.now(), host, Action::Assertion(name));
        }
        self.seen.has_asserting_server |= hosts::is_server(host) && held.is_some();
        if held == Some(false) {
            let text = assertion.describe_failure(&self.blueprint.name(host));
            self.seen.has_false_assertion = true;
            self.log(self.engine.now(), host, "events", &format!("{text}\n"));
            self.note_sign(host, "the false assertion of");
            self.tell(News::Refuted { text, symptom: name.clone() });
        } else if self.seen.properties.values().map(SortedMap::len).sum::<usize>() > PROPERTIES_MAX {
            let why = format!(
                "The programs state more than {PROPERTIES_MAX} properties. Keep values out of their names."
            );
            self.tell(News::Abandoned(Some(why)));
        }
    }

    fn note_exit(&mut self, host: u32, status: ExitStatus) -> anyhow::Result<()> {
        let (now, output) = (self.engine.now(), self.last_output(host));
        let conditions = self.conditions(host);
        let is_excused =
            conditions.holds > 0 || conditions.damage.is_some() || conditions.excused_until >= Some(now);
        self.evict_guests(host, (!is_excused).then_some(status));
        self.has_changed = true;
        let node = self.nodes.get_mut(&host).expect("it has run a program");
        let Some(process) = &mut node.process else { return Ok(()) };
        process.exit = Some(status);
        self.seen.signs.exits.extend(process.is_service.then_some((host, now)));
        node.status.exit = Some(status);
        // The file's command for an image may need a program that this machine lacks.
        let has_run = node.machine.container.is_some() || !matches!(status.code(), Some(126 | 127));
        let ordered = node.orders.restart.filter(|_| has_run);
        if let Some(policy) = ordered
            .or(node.machine.container.as_ref().and_then(|it| it.restart))
            .filter(|_| process.is_service)
        {
            self.judge_exit(host, policy, status, is_excused);
            return Ok(());
        }
        let machine = node.machine.clone();
        let first = self.engine.call(host, move |engine| machine.first_exit(&machine.files(engine).ok()?));
        let first = first
            .filter(|_| process.commands.len() > 1)
            .and_then(|(place, code)| Some((process.commands.get(place)?, ExitStatus::from_raw(code << 8))));
        let (command, status) = first.unwrap_or((&process.commands[0], status));
        let line = command.line;
        // By these, a shell says that it cannot run a program.
        if matches!(status.code(), Some(126 | 127))
            && self.starts.get(&(host, command.text.clone())) == Some(&1)
        {
            let hint =
                if process.commands.len() > 1 { "\nEach entry of the list is a whole command." } else { "" };
            let place = if self.blueprint.has_file { format!(" in line {line}") } else { String::new() };
            bail!("the command{place} cannot run on {}:{output}{hint}", node.name);
        }
        if !process.is_service || is_excused || hosts::is_server(host) && self.blueprint.server(host).restarts
        {
            return Ok(());
        }
        let (who, advice) = if hosts::is_client(host) {
            (format!("The client of {}", self.blueprint.name(host - CLIENTS)), "")
        } else {
            (format!("Server {}", node.name), if self.seen.hits.is_empty() { "" } else { FOR_SUPERVISORS })
        };
        let how = describe_exit(status);
        self.keep_failed_calls(host);
        self.note_sign(host, "the exit of");
        self.tell(News::Failed(format!(
            "{who} exited unexpectedly: the command in line {line} gave {how}{output}{advice}"
        )));
        Ok(())
    }
}

const FOR_SUPERVISORS: &str = "\nIf it expects a supervisor to restart it, set `restart = true`.";
const LINE_BYTES_MAX: usize = 64 << 20;
const TAIL_BYTES: usize = 8192;
const LINE_TIMES_MAX: usize = 1 << 20;
