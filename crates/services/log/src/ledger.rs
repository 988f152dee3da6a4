//! A ledger: an append-only list of lines. It adds almost no overhead to the replicated log, which makes it
//! suitable for benchmarking the log itself.
//!
//! **State.** The line count, a digest of all lines, and the most recent lines. All are derived from the
//! log's records.
//!
//! **Invariants.** A line is acknowledged with its index once its record is committed. Reads and counts wait
//! for a read barrier, so they reflect everything that was committed before the request.
//!
//! A record consists of a proposal ID followed by the line. The ID has two parts: the proposing ledger's
//! incarnation (a number that is unique to each run) and a counter. The ID lets each ledger recognise its own
//! records and reply to the waiting client.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Commands, Configure, Index, Input, Mistake, NoMessage, Outbox, Refusal, Request, Row, Setup,
};

/// The `ledger` agent.
#[derive(Debug)]
pub struct Ledger {
    /// A unique number that identifies this run of this ledger.
    incarnation: u64,
    proposed: u64,
    /// The requests waiting for their proposal to commit, with their deadlines.
    appending: BTreeMap<u64, (Request, Time)>,
    /// The requests waiting for a barrier, with their deadlines and queries.
    reading: BTreeMap<u64, (Request, Time, Query)>,
    last_barrier: u64,
    /// The request timeout.
    timeout: Duration,
    count: Index,
    /// CRC-32 over the indexes and the lines.
    digest: u32,
    newest: VecDeque<Bytes>,
    newest_bytes: usize,
    /// The memory limit for the recent lines that are kept for reads.
    readable_bytes_max: usize,
    /// The changed rows that the log has not collected yet, or `None` if snapshots are disabled.
    rows: Option<Vec<Row>>,
    /// The buffer from which rows are sliced. Separate allocations would be slow, because the disk thread
    /// would have to free each one.
    row_chunk: BytesMut,
    /// The log's error, if it has failed.
    failed: Option<String>,
    halted: Option<String>,
    is_disk_full: bool,
    refused: u64,
}

#[derive(Clone, Copy, Debug)]
enum Query {
    Count,
    Read(Index),
}

impl Configure for Ledger {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let readable = setup.attr_or("readable_bytes", READABLE_BYTES_DEFAULT)?;
        let rows = setup.attr_or("rows", false)?;
        if rows && !setup.log_keeps_rows() {
            let what = "only a log on a disk keeps rows: remove this attribute, or set \"log\" to \"local\" or {\"members\": [...]}";
            return Err(Mistake::in_attr("rows", what));
        }
        let mut ledger = Self::new(setup.rng().number(), readable, rows);
        ledger.timeout = setup.ms_or("patience_ms", TIMEOUT_DEFAULT)?;
        Ok(ledger)
    }
}

impl Ledger {
    /// Creates an empty ledger. `incarnation` must be unique. Only the most recent lines can be read, up to a
    /// total of `readable_bytes_max` bytes. If `rows` is set, all lines are stored as snapshot rows, so that
    /// the log can be compacted.
    pub fn new(incarnation: u64, readable_bytes_max: usize, rows: bool) -> Self {
        Self {
            incarnation,
            proposed: 0,
            appending: BTreeMap::new(),
            reading: BTreeMap::new(),
            last_barrier: 0,
            timeout: TIMEOUT_DEFAULT,
            count: Index(0),
            digest: 0,
            newest: VecDeque::new(),
            newest_bytes: 0,
            readable_bytes_max,
            rows: rows.then(Vec::new),
            row_chunk: BytesMut::new(),
            failed: None,
            halted: None,
            is_disk_full: false,
            refused: 0,
        }
    }

    fn parse(&mut self, line: &[u8]) -> Command {
        let (verb, rest) = match line.iter().position(|byte| *byte == b' ') {
            Some(end) => (&line[..end], &line[end + 1..]),
            None => (line, &line[line.len()..]),
        };
        match verb {
            b"append" if !rest.is_empty() => {
                self.proposed += 1;
                let mut record = Vec::with_capacity(HEADER_BYTES + rest.len());
                record.extend_from_slice(&self.incarnation.to_le_bytes());
                record.extend_from_slice(&self.proposed.to_le_bytes());
                record.extend_from_slice(rest);
                Command::Append(record)
            }
            b"count" if rest.is_empty() => Command::Query(Query::Count),
            b"read" => match std::str::from_utf8(rest).ok().and_then(|text| text.trim().parse().ok()) {
                Some(position) => Command::Query(Query::Read(Index(position))),
                None => Command::Invalid(
                    "error usage the index of a line is missing or invalid: use read <index>".to_owned(),
                ),
            },
            _ => Command::Invalid(format!("error usage commands: {HELP}")),
        }
    }

    fn commands(&mut self, now: Time, mut commands: Commands<'_>, out: &mut Outbox<NoMessage>) {
        let Some(line) = commands.take() else { return };
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let (request, until) = (commands.will_answer(), now + self.timeout);
        match self.parse(line) {
            Command::Invalid(text) => out.reply(request, text),
            Command::Append(_) if self.is_disk_full && self.failed.is_none() => {
                self.refused += 1;
                out.reply(
                    request,
                    "error full the disks of the log are almost out of space: free some space",
                );
            }
            Command::Append(record) => {
                self.appending.insert(self.proposed, (request, until));
                out.propose(record);
            }
            Command::Query(_) if self.failed.is_some() => out.reply(request, self.failure()),
            Command::Query(query) => {
                self.last_barrier += 1;
                self.reading.insert(self.last_barrier, (request, until, query));
                out.barrier(self.last_barrier);
            }
        }
    }

    fn committed(&mut self, index: Index, record: &[u8], out: &mut Outbox<NoMessage>) {
        let Some((head, line)) = record.split_at_checked(HEADER_BYTES) else {
            self.halted = Some(ovid_agent::unknown_data::error(format_args!("record {index}")));
            return;
        };
        self.add(index, line);
        if let Some(rows) = &mut self.rows {
            let key = index.0.to_be_bytes();
            if self.row_chunk.capacity() < key.len() + line.len() {
                self.row_chunk = BytesMut::with_capacity(CHUNK_BYTES.max(key.len() + line.len()));
            }
            let mut copy = |bytes: &[u8]| {
                self.row_chunk.extend_from_slice(bytes);
                self.row_chunk.split().freeze()
            };
            rows.push(Row { key: copy(&key), value: Some(copy(line)) });
        }
        if let Some(request) = self.take_request(head) {
            out.reply(request, ok(index));
        }
    }

    fn not_committed(&mut self, record: &[u8], why: &Refusal, out: &mut Outbox<NoMessage>) {
        self.refused += 1;
        let Some(request) = self.take_request(&record[..HEADER_BYTES.min(record.len())]) else { return };
        let word = match why {
            Refusal::Busy => "busy",
            Refusal::NoLog => "no-log",
            Refusal::TooLong { .. } => "too-long",
            Refusal::Failed(_) => "unknown",
        };
        out.reply(request, format!("error {word} {why}"));
    }

    /// Remembers that the log has failed, and replies with an error to all requests that are waiting for a
    /// barrier.
    fn store_failed(&mut self, why: &str, out: &mut Outbox<NoMessage>) {
        self.failed = Some(why.to_owned());
        for (_, (request, ..)) in std::mem::take(&mut self.reading) {
            out.reply(request, self.failure());
        }
    }

    fn failure(&self) -> String {
        format!("error failed {}", Refusal::Failed(self.failed.clone().unwrap_or_default()))
    }

    /// Removes and returns the request that is waiting for the record with this header.
    fn take_request(&mut self, head: &[u8]) -> Option<Request> {
        let (incarnation, number) = head.split_first_chunk()?;
        if u64::from_le_bytes(*incarnation) != self.incarnation {
            return None;
        }
        self.appending.remove(&u64::from_le_bytes(number.try_into().ok()?)).map(|(request, _)| request)
    }

    /// Fails the requests whose deadline has passed.
    fn timeout(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        let within = self.timeout.as_millis();
        while let Some(first) = self.appending.first_entry().filter(|first| first.get().1 <= now) {
            let (request, _) = first.remove();
            let text = format!(
                "error unknown the log did not respond within {within} ms; the line may still be appended"
            );
            out.reply(request, text);
        }
        while let Some(first) = self.reading.first_entry().filter(|first| first.get().1 <= now) {
            let (request, ..) = first.remove();
            out.reply(
                request,
                format!("error timed-out the log did not respond within {within} ms: try again"),
            );
        }
    }

    /// Adds a line at `index`. The index need not directly follow that of the previous line.
    fn add(&mut self, index: Index, line: &[u8]) {
        if index <= self.count {
            return;
        }
        if index.0 > self.count.0 + 1 {
            self.newest.clear();
            self.newest_bytes = 0;
        }
        self.count = index;
        let mut digest = crc32fast::Hasher::new_with_initial(self.digest);
        digest.update(&index.0.to_le_bytes());
        digest.update(line);
        self.digest = digest.finalize();
        self.newest.push_back(Bytes::copy_from_slice(line));
        self.newest_bytes += line.len() + LINE_OVERHEAD_BYTES;
        while self.newest_bytes > self.readable_bytes_max
            && let Some(oldest) = self.newest.pop_front()
        {
            self.newest_bytes -= oldest.len() + LINE_OVERHEAD_BYTES;
        }
    }

    /// Restores the lines from a snapshot. Pending appends fail with "unknown": the snapshot may already
    /// include them, and then this ledger would never be told that they were committed. Pending barriers are
    /// not affected, and complete after the last row is restored.
    fn restore(&mut self, rows: &[Row], first: bool, out: &mut Outbox<NoMessage>) {
        if first {
            for (_, (request, _)) in std::mem::take(&mut self.appending) {
                out.reply(request, RESTORED);
            }
            (self.count, self.digest) = (Index(0), 0);
            self.newest.clear();
            self.newest_bytes = 0;
            self.rows.iter_mut().for_each(Vec::clear);
        }
        for row in rows {
            let (Ok(position), Some(line)) = (row.key.as_ref().try_into(), &row.value) else {
                self.halted = Some(ovid_agent::unknown_data::error(format_args!("the row {:?}", row.key)));
                return;
            };
            self.add(Index(u64::from_be_bytes(position)), line);
        }
    }

    fn answer(&self, query: Query) -> Bytes {
        match query {
            Query::Count => Bytes::from(format!("ok {} {:08x}", self.count, self.digest)),
            Query::Read(index) => self.read(index),
        }
    }

    fn read(&self, index: Index) -> Bytes {
        if index.0 == 0 || index > self.count {
            return Bytes::from(format!(
                "error none there is no line {index}; the last one is {}",
                self.count
            ));
        }
        let back = usize::try_from(self.count.0 - index.0).unwrap_or(usize::MAX);
        let position = self.newest.len().checked_sub(back.saturating_add(1));
        match position.and_then(|position| self.newest.get(position)) {
            Some(line) => Bytes::from([b"ok ", line.as_ref()].concat()),
            None => Bytes::from(format!("error old line {index} is too old to be read here")),
        }
    }
}

/// A parsed command.
enum Command {
    Append(Vec<u8>),
    Query(Query),
    Invalid(String),
}

impl Agent for Ledger {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Timeout => self.timeout(now, out),
            Input::Commands { commands } => self.commands(now, commands, out),
            Input::Committed { index, record } => self.committed(index, record, out),
            Input::NotCommitted { record, why } => self.not_committed(record, why, out),
            Input::Barrier { token } => {
                if let Some((request, _, query)) = self.reading.remove(&token) {
                    out.reply(request, self.answer(query));
                }
            }
            Input::Restore { rows, first, .. } => self.restore(rows, first, out),
            Input::StoreFailed { why } => self.store_failed(why, out),
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        let appending = self.appending.first_key_value().map(|(_, (_, until))| *until);
        let reading = self.reading.first_key_value().map(|(_, (_, until, _))| *until);
        [appending, reading].into_iter().flatten().min()
    }

    fn set_disk_space(&mut self, space: ovid_agent::DiskSpace) {
        self.is_disk_full = space.is_full;
    }

    fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    fn keeps_rows(&self) -> bool {
        self.rows.is_some()
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.rows.as_mut().map_or_default(std::mem::take)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("lines", self.count.0),
            ("waiting", (self.appending.len() + self.reading.len()) as u64),
            ("refused", self.refused),
        ]
    }
}

/// Builds `ok <index>` without `format!`, because this runs for every line.
fn ok(index: Index) -> Bytes {
    let mut text = BytesMut::with_capacity(24);
    text.extend_from_slice(b"ok ");
    text.extend_from_slice(index.0.to_string().as_bytes());
    text.freeze()
}

const CHUNK_BYTES: usize = 64 * 1024;
const RESTORED: &str = "error unknown this server fell behind and was restored from a snapshot; your line may be in it, or may still be appended";
const HELP: &str = "append <text>, read <index>, count";
/// The length of the proposal ID that precedes each line.
const HEADER_BYTES: usize = 16;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
const READABLE_BYTES_DEFAULT: usize = 16 * 1024 * 1024;
/// The memory overhead of a line, excluding its contents.
const LINE_OVERHEAD_BYTES: usize = 48;

#[cfg(test)]
mod tests {
    use ovid_agent::{Output, Session, Taken};

    use super::*;

    /// A ledger on a fake log that commits only when the test tells it to.
    struct Harness {
        ledger: Ledger,
        proposed: Vec<Vec<u8>>,
        barriers: Vec<u64>,
        replies: Vec<String>,
        committed: u64,
    }

    impl Harness {
        fn new(ledger: Ledger) -> Self {
            let (proposed, barriers, replies) = Default::default();
            Self { ledger, proposed, barriers, replies, committed: 0 }
        }

        fn input(&mut self, input: Input<'_, NoMessage>) {
            self.input_at(Time::ZERO, input);
        }

        fn input_at(&mut self, now: Time, input: Input<'_, NoMessage>) {
            let mut out = Outbox::default();
            self.ledger.handle(now, input, &mut out);
            for output in out.drain() {
                match output {
                    Output::Propose { record } => self.proposed.push(record),
                    Output::Barrier { token } => self.barriers.push(token),
                    Output::Reply { parts, .. } => {
                        self.replies.push(String::from_utf8(parts.concat()).expect("UTF-8"));
                    }
                    other => panic!("unexpected output from the ledger: {other:?}"),
                }
            }
        }

        fn line(&mut self, line: &str) {
            let (taken, request) = (Taken::default(), Request { session: Session(1), number: 1 });
            self.input(Input::Commands {
                commands: Commands::new(format!("{line}\n").as_bytes(), true, request, &taken),
            });
            assert!(taken.asked());
        }

        fn commit(&mut self) {
            for record in std::mem::take(&mut self.proposed) {
                self.committed += 1;
                self.input(Input::Committed { index: Index(self.committed), record: &record });
            }
        }

        fn ask(&mut self, line: &str) -> String {
            self.line(line);
            if let Some(token) = self.barriers.pop() {
                self.input(Input::Barrier { token });
            }
            self.replies.pop().expect("an answer")
        }
    }

    #[test]
    fn a_line_is_acknowledged_when_it_is_committed_and_then_read() {
        let mut harness = Harness::new(Ledger::new(7, 1000, false));
        harness.line("append one");
        harness.line("append  two \r");
        assert_eq!(harness.replies, [""; 0]);
        harness.commit();
        assert_eq!(std::mem::take(&mut harness.replies), ["ok 1", "ok 2"]);
        assert_eq!((harness.ask("read 1"), harness.ask("read 2")), ("ok one".into(), "ok  two ".into()));
        assert_eq!(harness.ask("read 3"), "error none there is no line 3; the last one is 2");
        assert!(harness.ask("count").starts_with("ok 2 "));
        for wrong in ["append", "append ", "read x", "drop", ""] {
            assert!(harness.ask(wrong).starts_with("error usage "), "{wrong}");
        }
        assert_eq!(harness.ledger.take_rows(), []);
    }

    #[test]
    fn lines_from_other_servers_are_added_without_a_reply() {
        let mut harness = Harness::new(Ledger::new(7, 1000, false));
        let record = [&8_u64.to_le_bytes()[..], &1_u64.to_le_bytes(), b"theirs"].concat();
        harness.line("append mine");
        harness.input(Input::Committed { index: Index(1), record: &record });
        assert_eq!(harness.replies, [""; 0]);
        assert_eq!(harness.ask("read 1"), "ok theirs");
        harness.input(Input::Committed { index: Index(9), record: b"short" });
        assert!(harness.ledger.halted().is_some_and(|why| why.contains("record 9")));
    }

    #[test]
    fn a_refusal_has_an_error_code_and_a_description() {
        let mut harness = Harness::new(Ledger::new(7, 1000, false));
        let mut refuse = |why: Refusal| {
            harness.line("append x");
            let record = harness.proposed.pop().expect("a proposal");
            harness.input(Input::NotCommitted { record: &record, why: &why });
            harness.replies.pop().expect("an answer")
        };
        assert_eq!(refuse(Refusal::Busy), "error busy the log is busy");
        assert_eq!(refuse(Refusal::Failed("no space".into())), "error unknown the log has failed: no space");
    }

    #[test]
    fn a_failed_log_answers_every_request_with_its_error() {
        let mut harness = Harness::new(Ledger::new(7, 1000, true));
        harness.line("count");
        harness.input(Input::StoreFailed { why: "the rows are lost" });
        let why = "error failed the log has failed: the rows are lost";
        assert_eq!(std::mem::take(&mut harness.replies), [why]);
        assert_eq!((harness.ask("count"), harness.ask("read 1")), (why.to_owned(), why.to_owned()));
        assert!(harness.ask("read x").starts_with("error usage "));
    }

    #[test]
    fn requests_time_out() {
        let mut harness = Harness::new(Ledger::new(7, 1000, false));
        assert_eq!(harness.ledger.deadline(), None);
        harness.line("append x");
        harness.line("count");
        let until = harness.ledger.deadline().expect("requests are pending");
        harness.input_at(Time::ZERO, Input::Timeout);
        assert_eq!(harness.replies, [""; 0]);
        harness.input_at(until, Input::Timeout);
        assert!(
            harness.replies[0].starts_with("error unknown ")
                && harness.replies[1].starts_with("error timed-out ")
        );
        assert_eq!(harness.ledger.deadline(), None);
        harness.commit();
        assert_eq!(
            (harness.replies.len(), harness.ledger.count),
            (2, Index(1)),
            "the line is still appended"
        );
    }

    #[test]
    fn only_the_newest_lines_are_kept_in_memory() {
        let mut harness = Harness::new(Ledger::new(7, 3 * (LINE_OVERHEAD_BYTES + 4), false));
        for number in 0..10 {
            harness.line(&format!("append {number:04}"));
        }
        harness.commit();
        assert_eq!((harness.ask("read 8"), harness.ask("read 10")), ("ok 0007".into(), "ok 0009".into()));
        assert_eq!(harness.ask("read 7"), "error old line 7 is too old to be read here");
    }

    #[test]
    fn a_ledger_can_be_restored_from_its_rows() {
        let mut harness = Harness::new(Ledger::new(7, 1000, true));
        harness.line("append one");
        harness.line("append two");
        harness.commit();
        let mut other = Harness::new(Ledger::new(8, 1000, true));
        let rows = harness.ledger.take_rows();
        assert_eq!(harness.ledger.take_rows(), [], "each row is returned only once");
        let (first, last) = rows.split_at(1);
        other.input(Input::Restore { rows: first, first: true, last: None });
        other.input(Input::Restore { rows: last, first: false, last: Some(Index(2)) });
        assert_eq!(other.ask("count"), harness.ask("count"));
        assert_eq!(other.ask("read 2"), "ok two");
        assert_eq!(other.ledger.take_rows(), [], "restored rows are already stored");
        other.line("append lost?");
        other.line("count");
        let count = other.barriers.pop().expect("a barrier");
        other.input(Input::Restore { rows: &rows, first: true, last: Some(Index(2)) });
        assert!(other.replies.pop().is_some_and(|reply| reply.starts_with("error unknown ")));
        other.commit();
        assert_eq!(other.replies, [""; 0], "the request was already answered");
        other.input(Input::Barrier { token: count });
        assert!(other.replies.pop().is_some_and(|reply| reply.starts_with("ok 2 ")));
        let other_lines = Harness::new(Ledger::new(7, 1000, true)).ask("count");
        assert_ne!(other_lines, other.ask("count"));
    }
}
