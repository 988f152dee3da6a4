//! The load generator: one thread that keeps a fixed number of records in flight over one or more
//! connections, and measures the latency of each record.
//!
//! The load is closed-loop: a new record is sent whenever one is answered. If one read returns several
//! answers, the new records are all sent in one write, as a busy client would do. The generator's CPU use is
//! reported with the results, since it shares the machine with the servers.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::Context;
use mio::{Events, Interest, Poll, Token};

use super::wire::{Answer, Wire};
use crate::bench::feed::own_cpu;
use crate::bench::verify::push_message;

const READ_BYTES: usize = 256 * 1024;
/// The servers are considered hung after this long without a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection to one server, after the handshake.
pub(in crate::bench) struct Client {
    stream: TcpStream,
    wire: Box<dyn Wire>,
}

impl Client {
    /// Performs the handshake.
    pub(in crate::bench) fn open(mut stream: TcpStream, mut wire: Box<dyn Wire>) -> anyhow::Result<Self> {
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        wire.open(&mut stream)?;
        Ok(Self { stream, wire })
    }

    /// Appends one record and waits for its acknowledgement.
    pub(in crate::bench) fn append_once(&mut self, timeout: Duration) -> anyhow::Result<()> {
        self.stream.set_read_timeout(Some(timeout))?;
        let (mut out, mut answers) = (Vec::new(), Vec::new());
        self.wire.append(0, b"the servers are ready when this is acknowledged", &mut out)?;
        let mut buffer = [0; 4096];
        loop {
            self.stream.write_all(&out)?;
            out.clear();
            if let Some(Answer { refusal, .. }) = answers.pop() {
                anyhow::ensure!(refusal.is_none(), "a record was refused: {}", refusal.unwrap_or_default());
                return Ok(());
            }
            let count = self.stream.read(&mut buffer).context("no answer to a record")?;
            anyhow::ensure!(count > 0, "the server closed the connection");
            self.wire.take(&buffer[..count], &mut answers, &mut out)?;
        }
    }

    /// Makes [`exchange`](Self::exchange) nonblocking.
    pub(in crate::bench) fn set_nonblocking(&self) -> io::Result<()> {
        self.stream.set_nonblocking(true)
    }

    /// Starts collecting the log indexes that acknowledgements report, if the engine reports any.
    pub(in crate::bench) fn collect_indexes(&mut self) {
        self.wire.collect_indexes();
    }

    /// Returns the log indexes collected since the last call.
    pub(in crate::bench) fn indexes(&mut self) -> Vec<u64> {
        self.wire.indexes()
    }

    /// Appends the request for a record to `out`.
    pub(in crate::bench) fn append(
        &mut self,
        number: u32,
        record: &[u8],
        out: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        self.wire.append(number, record, out)
    }

    /// Writes as much as the socket accepts, and reads the available responses.
    pub(in crate::bench) fn exchange(
        &mut self,
        out: &mut Vec<u8>,
        buffer: &mut [u8],
        answers: &mut Vec<Answer>,
    ) -> anyhow::Result<()> {
        let would_block = |error: io::Error| {
            if error.kind() == io::ErrorKind::WouldBlock { Ok(0) } else { Err(error) }
        };
        if !out.is_empty() {
            let written = self.stream.write(out).or_else(would_block).context("a connection broke")?;
            out.drain(..written);
        }
        let count = match self.stream.read(buffer) {
            Ok(0) => anyhow::bail!("a server closed a client's connection"),
            outcome => outcome.or_else(would_block).context("a connection broke")?,
        };
        self.wire.take(&buffer[..count], answers, out)
    }
}

/// The parameters of the load.
#[derive(Debug, Clone, Copy)]
pub(in crate::bench) struct Flow {
    /// The total number of records in flight over all connections.
    pub(in crate::bench) in_flight: usize,
    /// The size of each record.
    pub(in crate::bench) bytes: usize,
    /// The initial period that is not measured.
    pub(in crate::bench) warm_up: Duration,
    /// When the load ends.
    pub(in crate::bench) until: Until,
}

/// When the load ends.
#[derive(Debug, Clone, Copy)]
pub(in crate::bench) enum Until {
    /// After this time, not counting the warm-up.
    Elapsed(Duration),
    /// After this many records.
    Records(u64),
}

/// The results of a load.
#[derive(Debug, Clone, Default)]
pub(in crate::bench) struct Outcome {
    /// Records acknowledged after the warm-up and before the end.
    pub(in crate::bench) acknowledged: u64,
    /// The length of the measured period.
    pub(in crate::bench) elapsed: Duration,
    /// The latencies of the records, in ascending order. Each runs from when the record entered the output
    /// buffer until its acknowledgement was read.
    pub(in crate::bench) latencies_ms: Vec<f64>,
    /// The load generator's CPU time during the measured period.
    pub(in crate::bench) generator_cpu: Duration,
}

/// Sends records over all connections, and returns once all are acknowledged. A rejected record is an error.
/// `begun` and `ended` are called at the start and end of the measured period.
pub(in crate::bench) fn run(
    clients: Vec<Client>,
    flow: &Flow,
    begun: &mut dyn FnMut(),
    ended: &mut dyn FnMut(),
) -> anyhow::Result<Outcome> {
    let mut load = Load::new(clients, flow)?;
    let mut events = Events::with_capacity(load.lanes.len().max(1));
    loop {
        load.clock(begun, ended);
        let mut is_quiet = true;
        for index in 0..load.lanes.len() {
            is_quiet &= !load.turn(index)?;
        }
        if load.is_over && load.lanes.iter().all(|lane| lane.outstanding == 0) {
            return Ok(load.into_outcome());
        }
        if !is_quiet {
            continue;
        }
        anyhow::ensure!(
            load.last_progress.elapsed() < RESPONSE_TIMEOUT,
            "no record was acknowledged for {} s",
            RESPONSE_TIMEOUT.as_secs()
        );
        match load.poll.poll(&mut events, Some(load.poll_timeout())) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => outcome?,
        }
        for event in &events {
            load.lanes[event.token().0].is_ready = true;
        }
    }
}

/// One connection of the load generator.
struct Lane {
    stream: mio::net::TcpStream,
    wire: Box<dyn Wire>,
    /// The bytes to be written.
    out: Vec<u8>,
    /// The maximum number of records in flight on this connection.
    in_flight: usize,
    outstanding: usize,
    /// When each record was put into `out`, indexed by record number.
    sent: Vec<Instant>,
    is_ready: bool,
}

struct Load {
    poll: Poll,
    lanes: Vec<Lane>,
    flow: Flow,
    begin: Instant,
    /// When the warm-up ended.
    counted_from: Option<Instant>,
    is_over: bool,
    sent: u64,
    outcome: Outcome,
    cpu_before: Duration,
    last_progress: Instant,
    buffer: Vec<u8>,
    answers: Vec<Answer>,
    record: Vec<u8>,
}

impl Load {
    fn new(clients: Vec<Client>, flow: &Flow) -> anyhow::Result<Self> {
        let poll = Poll::new()?;
        let count = clients.len();
        let mut lanes = Vec::new();
        for (index, client) in clients.into_iter().enumerate() {
            client.stream.set_nonblocking(true)?;
            let mut stream = mio::net::TcpStream::from_std(client.stream);
            poll.registry().register(&mut stream, Token(index), Interest::READABLE | Interest::WRITABLE)?;
            // Divide the records in flight evenly among the connections. The first connections each take one
            // more to cover the remainder.
            let in_flight = flow.in_flight / count + usize::from(index < flow.in_flight % count);
            lanes.push(Lane {
                stream,
                wire: client.wire,
                out: Vec::new(),
                in_flight,
                outstanding: 0,
                sent: Vec::new(),
                is_ready: true,
            });
        }
        let now = Instant::now();
        Ok(Self {
            poll,
            lanes,
            flow: *flow,
            begin: now,
            counted_from: None,
            is_over: false,
            sent: 0,
            outcome: Outcome::default(),
            cpu_before: Duration::ZERO,
            last_progress: now,
            buffer: vec![0; READ_BYTES],
            answers: Vec::new(),
            record: Vec::new(),
        })
    }

    /// Starts or ends the measured period when it is due.
    fn clock(&mut self, begun: &mut dyn FnMut(), ended: &mut dyn FnMut()) {
        let now = Instant::now();
        if self.counted_from.is_none() && now >= self.begin + self.flow.warm_up {
            begun();
            self.counted_from = Some(Instant::now());
            self.cpu_before = own_cpu();
        }
        let is_over = match (self.flow.until, self.counted_from) {
            // If nothing was acknowledged during the whole period, extend it until the first acknowledgement.
            (Until::Elapsed(length), Some(from)) => now >= from + length && self.outcome.acknowledged > 0,
            (Until::Records(count), _) => self.outcome.acknowledged >= count,
            (Until::Elapsed(_), None) => false,
        };
        if is_over && !self.is_over {
            self.is_over = true;
            self.outcome.generator_cpu = own_cpu().saturating_sub(self.cpu_before);
            self.outcome.elapsed = self.counted_from.map_or_default(|from| from.elapsed());
            ended();
        }
    }

    /// How long to wait for the next event.
    fn poll_timeout(&self) -> Duration {
        let until = match (self.counted_from, self.flow.until) {
            (None, _) => self.begin + self.flow.warm_up,
            (Some(from), Until::Elapsed(length)) => from + length,
            (Some(_), Until::Records(_)) => return RESPONSE_TIMEOUT,
        };
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() { RESPONSE_TIMEOUT } else { left }
    }

    /// Tops up the records in flight on one connection, then writes and reads once. Returns whether there was
    /// any progress.
    fn turn(&mut self, index: usize) -> anyhow::Result<bool> {
        let lane = &mut self.lanes[index];
        if !lane.is_ready {
            return Ok(false);
        }
        let quota = match self.flow.until {
            Until::Records(count) => usize::try_from(count - self.sent).unwrap_or(usize::MAX),
            Until::Elapsed(_) if self.is_over => 0,
            Until::Elapsed(_) => usize::MAX,
        };
        let room = lane.in_flight.saturating_sub(lane.outstanding).min(quota);
        let now = Instant::now();
        for _ in 0..room {
            let number = u32::try_from(lane.sent.len()).context("too many records on one connection")?;
            self.record.clear();
            push_message(&mut self.record, index, u64::from(number), self.flow.bytes);
            lane.wire.append(number, &self.record, &mut lane.out)?;
            lane.sent.push(now);
        }
        lane.outstanding += room;
        self.sent += room as u64;
        let has_written = lane.write()?;
        let has_read = self.read(index)?;
        let lane = &mut self.lanes[index];
        lane.is_ready = has_read || (has_written && !lane.out.is_empty());
        Ok(lane.is_ready)
    }

    fn read(&mut self, index: usize) -> anyhow::Result<bool> {
        let lane = &mut self.lanes[index];
        let count = match lane.stream.read(&mut self.buffer) {
            Ok(0) => anyhow::bail!("a server closed a connection"),
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(true),
            Err(error) => return Err(error).context("a connection broke"),
        };
        lane.wire.take(&self.buffer[..count], &mut self.answers, &mut lane.out)?;
        if self.answers.is_empty() {
            return Ok(true);
        }
        let now = Instant::now();
        self.last_progress = now;
        for answer in self.answers.drain(..) {
            if let Some(refusal) = answer.refusal {
                anyhow::bail!("a record was refused: {refusal}");
            }
            lane.outstanding = lane.outstanding.checked_sub(1).context("more answers than records")?;
            let sent = lane.sent.get(answer.number as usize).context("a response for an unknown record")?;
            if !self.is_over && self.counted_from.is_some() {
                self.outcome.acknowledged += 1;
                self.outcome.latencies_ms.push(now.duration_since(*sent).as_secs_f64() * 1e3);
            }
        }
        Ok(true)
    }

    fn into_outcome(self) -> Outcome {
        let mut outcome = self.outcome;
        outcome.latencies_ms.sort_by(f64::total_cmp);
        outcome
    }
}

impl Lane {
    /// Writes as many buffered bytes as the socket accepts. Returns whether it accepted any.
    fn write(&mut self) -> anyhow::Result<bool> {
        if self.out.is_empty() {
            return Ok(false);
        }
        match self.stream.write(&self.out) {
            Ok(count) => {
                self.out.drain(..count);
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(true),
            Err(error) => Err(error).context("a connection broke"),
        }
    }
}
