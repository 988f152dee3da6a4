//! Probes several servers with a new record every few milliseconds, without waiting for responses. This shows
//! when a server first acknowledges a record, and whether two servers ever acknowledge different records at
//! the same log index.

use std::thread;
use std::time::{Duration, Instant};

use ovid_agent::sorted::SortedMap;

use super::load::Client;
use super::wire::Answer;

/// How often a record is sent to every server.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(5);
/// The maximum number of unanswered records sent to a frozen server. The server reads them only when it
/// resumes, so they must all fit in its socket buffer.
const FROZEN_RECORDS_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// The prober: a set of clients, one per server, that keep sending records.
pub(super) struct Attempts {
    lanes: Vec<Lane>,
    timeout: Duration,
    record: Vec<u8>,
    buffer: Vec<u8>,
    number: u32,
    indexes: Indexes,
}

/// Maps each log index to the server that acknowledged a record at that index. Stays empty if the system
/// under test does not report indexes.
#[derive(Debug, Default)]
struct Indexes(SortedMap<u64, usize>);

impl Indexes {
    /// Records an acknowledgement from server `id`. Fails if this index was already acknowledged.
    fn record(&mut self, index: u64, id: usize) -> anyhow::Result<()> {
        match self.0.insert(index, id) {
            None => Ok(()),
            Some(other) => anyhow::bail!(
                "two records were acknowledged at log index {index}, by servers {other} and {id}"
            ),
        }
    }
}

struct Lane {
    id: usize,
    client: Client,
    /// Whether an acknowledgement from this server makes `first_acknowledged` return.
    counts: bool,
    out: Vec<u8>,
    unanswered: usize,
}

impl Attempts {
    /// Creates a prober without clients. Each record has `bytes` bytes, and `timeout` bounds each wait.
    pub(super) fn new(bytes: usize, timeout: Duration) -> Self {
        Self {
            lanes: Vec::new(),
            timeout,
            record: vec![b'x'; bytes],
            buffer: vec![0; 65_536],
            number: 0,
            indexes: Indexes::default(),
        }
    }

    /// Adds a client of server `id`. If `counts` is true, an acknowledgement from this server makes
    /// `first_acknowledged` return.
    pub(super) fn add(&mut self, id: usize, mut client: Client, counts: bool) -> anyhow::Result<()> {
        client.collect_indexes();
        client.set_nonblocking()?;
        self.lanes.push(Lane { id, client, counts, out: Vec::new(), unanswered: 0 });
        Ok(())
    }

    /// Sends records until one is acknowledged, and returns the time since `begin`. New records are sent
    /// without waiting for responses, so a record that was lost with the old leader does not delay the
    /// detection of the new leader.
    pub(super) fn first_acknowledged(&mut self, begin: Instant) -> anyhow::Result<Duration> {
        let mut next_attempt = Instant::now();
        loop {
            anyhow::ensure!(
                begin.elapsed() < self.timeout,
                "no record was acknowledged within {} s",
                self.timeout.as_secs()
            );
            if Instant::now() >= next_attempt {
                self.send()?;
                next_attempt += ATTEMPT_INTERVAL;
            }
            if self.exchange()? {
                return Ok(begin.elapsed());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until all records are answered. Fails if two records were acknowledged at one index, which means
    /// that there were two leaders.
    pub(super) fn settle(&mut self) -> anyhow::Result<()> {
        let begin = Instant::now();
        while self.lanes.iter().any(|lane| lane.unanswered > 0) {
            let waiting = || self.lanes.iter().filter(|lane| lane.unanswered > 0).map(|lane| lane.id);
            anyhow::ensure!(
                begin.elapsed() < self.timeout,
                "servers {:?} have not answered everything within {} s",
                waiting().collect::<Vec<_>>(),
                self.timeout.as_secs()
            );
            self.exchange()?;
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn send(&mut self) -> anyhow::Result<()> {
        let number = self.number;
        self.number += 1;
        for lane in self.lanes.iter_mut().filter(|lane| lane.counts || lane.unanswered < FROZEN_RECORDS_MAX) {
            lane.client.append(number, &self.record, &mut lane.out)?;
            lane.unanswered += 1;
        }
        Ok(())
    }

    /// Writes and reads as much as possible. Returns whether a server whose `counts` flag is set has
    /// acknowledged a record.
    fn exchange(&mut self) -> anyhow::Result<bool> {
        let mut found = false;
        let mut answers: Vec<Answer> = Vec::new();
        for lane in &mut self.lanes {
            lane.client.exchange(&mut lane.out, &mut self.buffer, &mut answers)?;
            lane.unanswered = lane.unanswered.saturating_sub(answers.len());
            found |= answers.drain(..).any(|answer| answer.refusal.is_none()) && lane.counts;
            for index in lane.client.indexes() {
                self.indexes.record(index, lane.id)?;
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_records_at_one_index_are_an_error_that_names_both_servers() {
        let mut indexes = Indexes::default();
        for (index, id) in [(7, 0), (8, 0), (9, 1)] {
            indexes.record(index, id).expect("the indexes are distinct");
        }
        let error = indexes.record(8, 2).expect_err("server 0 already acknowledged index 8").to_string();
        assert!(error.contains("index 8") && error.contains("servers 0 and 2"), "{error}");
    }
}
