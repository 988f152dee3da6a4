//! An agent's unreplicated log in a folder on this server. The host (the event loop) does the file I/O, and
//! verifies the log when it opens the folder. The log is then replayed to the agent in parts, and after that
//! the agent starts and may append to it.
//!
//! **State.** The replay position; the proposed records that are not yet durable; and, if the agent keeps
//! rows (the key-value pairs of its snapshot), the last record that the rows cover.
//!
//! **Invariants.**
//! - The agent receives its rows first, then the later records, each once and in order. It starts when it has
//!   received all of them, and cannot propose records before that.
//! - The agent receives a new record once that record and all earlier ones are durable.
//! - A snapshot covers exactly the records that the agent had received before it was taken. Once its rows are
//!   durable, those records may be compacted away.
//! - Damaged records are skipped once the operator has accepted their loss. Until then the log fails to
//!   open, as it does if the rows are lost together with the records that had produced them.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_agent::{
    Applied, Entry, Found, Index, Lsn, RECORD_BYTES_MAX, RangeScan, Read, Recovered, Refusal, Row, Term,
    Write,
};

use crate::server::agents::QueuedInput;
use crate::server::outputs::{Action, LogId, Outputs};

#[derive(Debug)]
pub(super) struct LocalLog {
    id: LogId,
    stage: Stage,
    written: Lsn,
    /// The index of the next proposed record.
    next: Index,
    /// Ranges of records that cannot be read.
    damaged: Vec<(Index, Index)>,
    /// The proposed records that are not yet durable.
    pending: VecDeque<(Lsn, Index, Bytes)>,
    pending_bytes: usize,
    /// The snapshot state, if the agent keeps rows.
    rows: Option<Rows>,
}

#[derive(Debug)]
enum Stage {
    /// The host is opening the folder.
    Opening,
    /// The host is reading this part of the rows.
    Restoring { part: u64 },
    /// The host is reading the records starting at `from`.
    Reading { from: Index },
    /// The agent can propose records.
    Open,
    /// The disk has failed. `unread` means that it failed during replay, so the agent's state is incomplete.
    Failed { why: String, unread: bool },
}

#[derive(Debug, Default)]
struct Rows {
    /// `delivered` is the last record delivered to the agent. `delivered_bytes` is the size of the records
    /// delivered since rows were last written.
    delivered: Index,
    delivered_bytes: usize,
    /// While rows are being written: the number of that write, and the last record that the rows cover.
    writing: Option<(Lsn, Index)>,
}

/// An input for the agent during replay.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StartInput {
    /// One part of the agent's rows.
    Rows { rows: Vec<Row>, first: bool, last: Option<Index> },
    /// A record that the rows do not cover.
    Record { index: Index, record: Bytes },
    /// Replay is complete, so the agent can start.
    Start,
}

/// Opening and replay.
impl LocalLog {
    /// Asks the host to open the folder. If an older version of ovid left a single-file log, the host imports
    /// it.
    pub(super) fn open(id: LogId, name: &str, out: &mut Outputs) -> Self {
        let (folder, former) = (format!("{name}.local"), Some(format!("{name}.log")));
        out.act(Action::OpenStore { log: id, name: folder, former });
        let (stage, written, next, damaged) = (Stage::Opening, Lsn(0), Index(1), Vec::new());
        let (pending, pending_bytes, rows) = (VecDeque::new(), 0, None);
        Self { id, stage, written, next, damaged, pending, pending_bytes, rows }
    }

    /// The id by which the host refers to the log.
    pub(super) fn id(&self) -> LogId {
        self.id
    }

    /// Begins the replay after the host has opened the folder. Returns `true` if there is nothing to replay,
    /// in which case the agent can start. Fails if records are missing, which would leave the agent's state
    /// incomplete.
    pub(super) fn recovered(
        &mut self,
        recovered: &Recovered,
        keeps_rows: bool,
        out: &mut Outputs,
    ) -> Result<bool, String> {
        if let Some(loss) = &recovered.loss {
            return Err(loss.clone());
        }
        let covered = if keeps_rows { recovered.applied.index } else { Index(0) };
        let (from, first) = (Index(covered.0 + 1), recovered.first);
        if first > from && !keeps_rows {
            return Err(format!(
                "its log begins with record {first}: the state of the earlier records is {}",
                match recovered.applied.index {
                    Index(0) =>
                        "lost; restore its folder from a copy, or move the folder away and then accept the \
                         loss",
                    _ => "in snapshot rows, but this agent is not configured to keep rows",
                }
            ));
        }
        if first > from {
            return Err(format!(
                "the rows up to record {} are lost, and its log begins with record {first}: restore its folder from a copy, or move the \
                 folder away and then accept the loss",
                first.0 - 1
            ));
        }
        self.next = Index(recovered.last.0 + 1);
        self.damaged.clone_from(&recovered.damaged);
        self.rows = keeps_rows.then(|| Rows { delivered: covered, ..Rows::default() });
        if covered.0 > 0 {
            self.read_rows(0, out);
            return Ok(false);
        }
        Ok(self.read_from(from, out))
    }

    /// Handles a batch of rows or records that the host has read. Returns the inputs for the agent, in order.
    /// Fails if records have disappeared from the disk.
    pub(super) fn found(&mut self, found: Found, out: &mut Outputs) -> Result<Vec<StartInput>, String> {
        match (found, &self.stage) {
            (Found::Rows { part, applied, rows, last, .. }, Stage::Restoring { part: wanted })
                if part == *wanted =>
            {
                let mut inputs =
                    vec![StartInput::Rows { rows, first: part == 0, last: last.then_some(applied.index) }];
                if last {
                    out.act(Action::Read { log: self.id, read: Read::EndRows { token: ROWS_TOKEN } });
                    if self.read_from(Index(applied.index.0 + 1), out) {
                        inputs.push(StartInput::Start);
                    }
                } else {
                    self.read_rows(part + 1, out);
                }
                Ok(inputs)
            }
            (Found::Entries { from, entries }, Stage::Reading { from: wanted }) if from == *wanted => {
                let Some(last) = entries.last().map(|entry| entry.index) else {
                    return Err(format!("record {from} can no longer be read from the disk"));
                };
                let record = |entry: Entry| StartInput::Record { index: entry.index, record: entry.record };
                let mut inputs: Vec<StartInput> = entries.into_iter().map(record).collect();
                if self.read_from(Index(last.0 + 1), out) {
                    inputs.push(StartInput::Start);
                }
                Ok(inputs)
            }
            _ => Ok(Vec::new()),
        }
    }

    fn read_rows(&mut self, part: u64, out: &mut Outputs) {
        self.stage = Stage::Restoring { part };
        let read = Read::Rows { token: ROWS_TOKEN, part, bytes_max: READ_BYTES };
        out.act(Action::Read { log: self.id, read });
    }

    /// Requests the records starting at `from`. Returns `true` if there are none, in which case the agent can
    /// start.
    fn read_from(&mut self, mut from: Index, out: &mut Outputs) -> bool {
        while let Some((_, last)) = self.damaged.iter().find(|(first, last)| (first..=last).contains(&&from))
        {
            from = Index(last.0 + 1);
        }
        if from >= self.next {
            self.stage = Stage::Open;
            return true;
        }
        self.stage = Stage::Reading { from };
        let read = Read::Entries { from, upto: Index(self.next.0 - 1), bytes_max: READ_BYTES };
        out.act(Action::Read { log: self.id, read });
        false
    }
}

/// Writing.
impl LocalLog {
    /// Appends a record that the agent proposes. On failure, returns the record and the reason.
    pub(super) fn propose(&mut self, record: Bytes, out: &mut Outputs) -> Result<(), (Bytes, Refusal)> {
        let fits = self.pending_bytes + record.len() <= PENDING_BYTES_MAX;
        let why = match &self.stage {
            _ if record.len() > RECORD_BYTES_MAX => {
                Refusal::TooLong { bytes: record.len(), bytes_max: RECORD_BYTES_MAX }
            }
            Stage::Failed { why, .. } => Refusal::Failed(why.clone()),
            Stage::Open if fits && self.pending.len() < PENDING_RECORDS_MAX => {
                let index = self.next;
                self.next = Index(index.0 + 1);
                self.pending_bytes += record.len();
                let lsn = self.write(
                    Write::Append { entry: Entry { index, term: Term(0), record: record.clone() } },
                    out,
                );
                self.pending.push_back((lsn, index, record));
                return Ok(());
            }
            _ => Refusal::Busy,
        };
        Err((record, why))
    }

    /// Handles the host's report that all writes up to `upto` are durable. Returns the newly committed
    /// records as inputs for the agent.
    pub(super) fn stored(&mut self, upto: Lsn, out: &mut Outputs) -> Vec<QueuedInput> {
        let mut committed = Vec::new();
        while self.pending.front().is_some_and(|(lsn, ..)| *lsn <= upto)
            && let Some((_, index, record)) = self.pending.pop_front()
        {
            self.pending_bytes -= record.len();
            committed.push(QueuedInput::Committed { index, record });
        }
        if let Some(rows) = &mut self.rows
            && let Some((_, reach)) = rows.writing.take_if(|(lsn, _)| *lsn <= upto)
        {
            self.write(Write::Compact { upto: reach }, out);
        }
        committed
    }

    /// Marks the log as failed. Returns the inputs for the agent, including a rejection of each pending
    /// record.
    pub(super) fn fail(&mut self, why: &str) -> Vec<QueuedInput> {
        let unread = self.is_unread();
        self.stage = Stage::Failed { why: why.to_owned(), unread };
        let refuse =
            |(_, _, record)| QueuedInput::NotCommitted { record, why: Refusal::Failed(why.to_owned()) };
        let refused = std::mem::take(&mut self.pending).into_iter().map(refuse);
        unread.then(|| QueuedInput::StoreFailed { why: why.to_owned() }).into_iter().chain(refused).collect()
    }

    /// The index of the last durable record, or `None` unless the log is open.
    pub(super) fn committed(&self) -> Option<u64> {
        let next = self.pending.front().map_or(self.next, |(_, index, _)| *index);
        matches!(self.stage, Stage::Open).then(|| next.0 - 1)
    }

    /// The error, if the log has failed.
    pub(super) fn trouble(&self) -> Option<Refusal> {
        match &self.stage {
            Stage::Failed { why, .. } => Some(Refusal::Failed(why.clone())),
            _ => None,
        }
    }

    /// Whether the replay is incomplete.
    pub(super) fn is_unread(&self) -> bool {
        match self.stage {
            Stage::Opening | Stage::Restoring { .. } | Stage::Reading { .. } => true,
            Stage::Open => false,
            Stage::Failed { unread, .. } => unread,
        }
    }

    fn write(&mut self, write: Write, out: &mut Outputs) -> Lsn {
        self.written = self.written.next();
        out.act(Action::Write { log: self.id, write });
        self.written
    }
}

/// Rows.
impl LocalLog {
    /// Call after delivering a record to the agent. Returns `true` if the agent's changed rows should be
    /// written now.
    pub(super) fn delivered(&mut self, index: Index, bytes: usize) -> bool {
        let Some(rows) = &mut self.rows else { return false };
        rows.delivered = index;
        rows.delivered_bytes += bytes + RECORD_COST_BYTES;
        let failed = matches!(self.stage, Stage::Failed { .. });
        !failed && rows.delivered_bytes >= ROWS_AFTER_BYTES && rows.writing.is_none()
    }

    /// Whether the agent has received records that the rows do not cover, and rows can be written now.
    pub(super) fn has_unwritten_rows(&self) -> bool {
        let is_behind = |rows: &Rows| rows.delivered_bytes > 0 && rows.writing.is_none();
        matches!(self.stage, Stage::Open) && self.rows.as_ref().is_some_and(is_behind)
    }

    /// Frees disk space when the host asks for compaction up to `wanted`. If the stored rows are up to date
    /// and cover `wanted`, compacts all the records that they cover. Otherwise does nothing.
    pub(super) fn compact_for_space(&mut self, wanted: Index, out: &mut Outputs) {
        let rows = self.rows.as_ref().filter(|rows| rows.delivered_bytes == 0 && rows.writing.is_none());
        if let Some(rows) = rows.filter(|rows| (Index(1)..=rows.delivered).contains(&wanted))
            && matches!(self.stage, Stage::Open)
        {
            self.write(Write::Compact { upto: rows.delivered }, out);
        }
    }

    /// Writes the agent's changed rows. The stored rows then cover exactly the records delivered so far.
    pub(super) fn keep(&mut self, changed: Vec<Row>, out: &mut Outputs) {
        let Some(rows) = &mut self.rows else { return };
        rows.delivered_bytes = 0;
        let reach = rows.delivered;
        let applied = Applied { index: reach, term: Term(0), meta: Bytes::new() };
        let lsn = self.write(Write::Apply { applied, rows: changed }, out);
        if let Some(rows) = &mut self.rows {
            rows.writing = Some((lsn, reach));
        }
    }

    /// Starts a range scan of the agent's rows. Returns `false` if the log stores no rows.
    pub(super) fn scan(&self, scan: RangeScan, out: &mut Outputs) -> bool {
        if self.rows.is_none() {
            return false;
        }
        // After a disk failure, do not reply: an empty result would wrongly say that no such rows exist.
        if matches!(self.stage, Stage::Open) {
            out.act(Action::Read { log: self.id, read: Read::Look(scan) });
        }
        true
    }
}

/// The limits on one log's pending records, in bytes and in number.
const PENDING_BYTES_MAX: usize = 16 * 1024 * 1024;
const PENDING_RECORDS_MAX: usize = 65_536;
/// The size of one replay read: small enough for the event loop to return to its sockets soon, and large
/// enough to amortize the round trip to the disk thread.
const READ_BYTES: usize = 4 * 1024 * 1024;
/// Rows are written once this many bytes of records have been delivered, counting `RECORD_COST_BYTES` extra
/// per record. This roughly bounds the replay after a crash.
const ROWS_AFTER_BYTES: usize = 4 * 1024 * 1024;
const RECORD_COST_BYTES: usize = 16;
/// The token that identifies the reader of the log's rows. There is only one such reader.
const ROWS_TOKEN: u64 = 0;

#[cfg(test)]
mod tests {
    use super::*;

    /// A log with a fake disk that responds only when the test says so.
    struct Fixture {
        log: LocalLog,
        out: Outputs,
    }

    impl Fixture {
        fn new() -> Self {
            let mut out = Outputs::default();
            let log = LocalLog::open(LogId(1), "box/a", &mut out);
            let (name, former) = ("box/a.local".to_owned(), Some("box/a.log".to_owned()));
            assert_eq!(out.next_action(), Some(Action::OpenStore { log: LogId(1), name, former }));
            Self { log, out }
        }

        /// An open log with this many records.
        fn opened(records: u64, keeps_rows: bool) -> Self {
            let mut fixture = Self::new();
            let begins = fixture.recovered(&recovered(1, records), keeps_rows);
            if !begins.expect("a sound log") {
                let inputs = fixture.found_entries(1, 1..=records);
                assert_eq!(inputs.last(), Some(&StartInput::Start));
                fixture.actions();
            }
            fixture
        }

        fn recovered(&mut self, recovered: &Recovered, keeps_rows: bool) -> Result<bool, String> {
            self.log.recovered(recovered, keeps_rows, &mut self.out)
        }

        fn found_entries(&mut self, from: u64, range: std::ops::RangeInclusive<u64>) -> Vec<StartInput> {
            let record = Bytes::from_static(b"r");
            let entries =
                range.map(|index| Entry { index: Index(index), term: Term(0), record: record.clone() });
            let found = Found::Entries { from: Index(from), entries: entries.collect() };
            self.log.found(found, &mut self.out).expect("readable")
        }

        /// The actions for the host since the last call.
        fn actions(&mut self) -> Vec<Action> {
            std::iter::from_fn(|| self.out.next_action()).collect()
        }

        fn reads(&mut self) -> Vec<Read> {
            let read =
                |action| if let Action::Read { read, .. } = action { read } else { panic!("{action:?}") };
            self.actions().into_iter().map(read).collect()
        }

        fn propose(&mut self, record: &[u8]) -> Result<(), Refusal> {
            let record = Bytes::copy_from_slice(record);
            self.log.propose(record, &mut self.out).map_err(|(_, why)| why)
        }
    }

    fn recovered(first: u64, last: u64) -> Recovered {
        Recovered { first: Index(first), last: Index(last), ..Recovered::default() }
    }

    fn entries(from: u64, upto: u64) -> Read {
        Read::Entries { from: Index(from), upto: Index(upto), bytes_max: READ_BYTES }
    }

    #[test]
    fn records_are_read_in_parts_and_damaged_ones_are_skipped() {
        let mut fixture = Fixture::new();
        let damaged = vec![(Index(1), Index(1)), (Index(4), Index(5)), (Index(8), Index(8))];
        assert_eq!(fixture.recovered(&Recovered { damaged, ..recovered(1, 8) }, false), Ok(false));
        assert_eq!(fixture.reads(), [entries(2, 8)]);
        assert!(matches!(fixture.propose(b"early"), Err(Refusal::Busy)));
        assert_eq!(fixture.found_entries(2, 2..=2).len(), 1);
        assert_eq!(fixture.reads(), [entries(3, 8)]);
        assert_eq!(fixture.found_entries(3, 3..=3).len(), 1);
        assert_eq!(fixture.reads(), [entries(6, 8)]);
        let inputs = fixture.found_entries(6, 6..=7);
        assert_eq!((inputs.len(), inputs.last()), (3, Some(&StartInput::Start)));
        fixture.propose(b"next").expect("open");
        let entry = Entry { index: Index(9), term: Term(0), record: Bytes::from_static(b"next") };
        assert_eq!(fixture.actions(), [Action::Write { log: LogId(1), write: Write::Append { entry } }]);
    }

    #[test]
    fn rows_are_delivered_before_later_records() {
        let mut fixture = Fixture::new();
        let applied = Applied { index: Index(5), ..Applied::default() };
        let state = Recovered { applied: applied.clone(), ..recovered(4, 7) };
        assert_eq!(fixture.recovered(&state, true), Ok(false));
        let part = |part| Read::Rows { token: ROWS_TOKEN, part, bytes_max: READ_BYTES };
        assert_eq!(fixture.reads(), [part(0)]);
        let row = Row { key: "k".into(), value: Some("v".into()) };
        let mut found = |part, last| {
            let found = Found::Rows {
                token: ROWS_TOKEN,
                part,
                applied: applied.clone(),
                rows: vec![row.clone()],
                last,
            };
            fixture.log.found(found, &mut fixture.out).expect("readable")
        };
        let rows = vec![row.clone()];
        assert_eq!(found(0, false), [StartInput::Rows { rows: rows.clone(), first: true, last: None }]);
        assert_eq!(found(1, true), [StartInput::Rows { rows, first: false, last: Some(Index(5)) }]);
        assert_eq!(fixture.reads(), [part(1), Read::EndRows { token: ROWS_TOKEN }, entries(6, 7)]);
        assert_eq!(fixture.found_entries(6, 6..=7).last(), Some(&StartInput::Start));
    }

    #[test]
    fn records_that_are_missing_from_both_log_and_rows_are_an_error() {
        let lost = Fixture::new().recovered(&recovered(4, 7), true).expect_err("1 to 3 are missing");
        assert!(lost.contains("the rows up to record 3 are lost"), "{lost}");
        let applied = Applied { index: Index(5), ..Applied::default() };
        let no_rows = Fixture::new().recovered(&recovered(4, 7), false).expect_err("1 to 3 are missing");
        assert!(no_rows.contains("is lost; restore"), "{no_rows}");
        let rows_not_kept =
            Fixture::new().recovered(&Recovered { applied: applied.clone(), ..recovered(4, 7) }, false);
        assert!(rows_not_kept.is_err_and(|why| why.contains("not configured to keep rows")));
        let whole = Fixture::new().recovered(&Recovered { applied, ..recovered(1, 7) }, false);
        assert_eq!(whole, Ok(false), "the log has all records");
        let mut fixture = Fixture::new();
        fixture.recovered(&recovered(1, 7), false).expect("readable");
        let gone = Found::Entries { from: Index(1), entries: Vec::new() };
        assert!(
            fixture
                .log
                .found(gone, &mut fixture.out)
                .is_err_and(|why| why.contains("record 1 can no longer be read"))
        );
    }

    #[test]
    fn a_record_is_committed_once_it_is_durable() {
        let mut fixture = Fixture::opened(4, false);
        fixture.propose(b"x").expect("open");
        fixture.propose(b"y").expect("open");
        assert!(fixture.log.stored(Lsn(0), &mut fixture.out).is_empty());
        let stored = fixture.log.stored(Lsn(1), &mut fixture.out);
        assert!(matches!(stored[..], [QueuedInput::Committed { index: Index(5), .. }]));
        let refused = fixture.log.fail("no space");
        assert!(matches!(refused[..], [QueuedInput::NotCommitted { why: Refusal::Failed(_), .. }]));
        assert!(matches!(fixture.propose(b"z"), Err(Refusal::Failed(_))));
    }

    #[test]
    fn an_agent_is_notified_when_its_log_cannot_be_read() {
        let mut fixture = Fixture::new();
        for _ in 0..2 {
            let inputs = fixture.log.fail("damaged");
            assert!(
                matches!(&inputs[..], [QueuedInput::StoreFailed { why }] if why == "damaged"),
                "{inputs:?}"
            );
            assert!(fixture.log.is_unread());
            assert_eq!(
                fixture.log.trouble().expect("it has failed").to_string(),
                "the log has failed: damaged"
            );
        }
        let mut fixture = Fixture::opened(4, false);
        assert!(
            fixture.log.fail("no space").is_empty() && !fixture.log.is_unread(),
            "the replay was complete"
        );
    }

    #[test]
    fn proposed_records_that_are_not_durable_are_bounded() {
        let mut fixture = Fixture::opened(0, false);
        let endless = vec![0; RECORD_BYTES_MAX + 1];
        assert!(matches!(fixture.propose(&endless), Err(Refusal::TooLong { .. })));
        let record = vec![0; PENDING_BYTES_MAX / 4];
        for _ in 0..4 {
            fixture.propose(&record).expect("room");
        }
        assert!(matches!(fixture.propose(&record), Err(Refusal::Busy)));
    }

    #[test]
    fn rows_are_written_periodically_and_the_log_is_compacted_once_they_are_durable() {
        let mut fixture = Fixture::opened(0, true);
        assert!(!fixture.log.delivered(Index(1), ROWS_AFTER_BYTES / 2));
        assert!(fixture.log.delivered(Index(2), ROWS_AFTER_BYTES / 2));
        fixture.log.keep(Vec::new(), &mut fixture.out);
        let applied = Applied { index: Index(2), term: Term(0), meta: Bytes::new() };
        let write = |write| Action::Write { log: LogId(1), write };
        assert_eq!(fixture.actions(), [write(Write::Apply { applied, rows: Vec::new() })]);
        assert!(
            !fixture.log.delivered(Index(3), ROWS_AFTER_BYTES),
            "the earlier rows are still being written"
        );
        fixture.log.stored(Lsn(1), &mut fixture.out);
        assert_eq!(fixture.actions(), [write(Write::Compact { upto: Index(2) })]);
        assert!(fixture.log.delivered(Index(4), 0), "records since then count");
        assert!(!Fixture::opened(0, false).log.delivered(Index(1), ROWS_AFTER_BYTES));
    }
}
