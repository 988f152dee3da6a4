//! Sends a new record to several servers every few milliseconds, regardless of earlier ones. Shows when a server
//! first acknowledges one, and whether two servers ever acknowledged different records for one place of the log.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use super::load::Client;
use super::wire::Answer;

/// How often a record is sent to every server.
const ATTEMPT_EVERY: Duration = Duration::from_millis(5);
/// How many records are sent to a frozen server. It processes them when it continues, and they must not fill its
/// connection.
const FROZEN_RECORDS_MAX: usize = 64;
const NAP: Duration = Duration::from_micros(200);

/// Clients that keep sending records.
pub(super) struct Attempts {
    lanes: Vec<Lane>,
    limit: Duration,
    record: Vec<u8>,
    buffer: Vec<u8>,
    number: u32,
    places: Places,
}

/// Which server acknowledged a record for which place of the log, if the engine names places.
#[derive(Debug, Default)]
struct Places(BTreeMap<u64, usize>);

impl Places {
    /// Records an acknowledgement of server `id`. Returns an error if there was another one for this place.
    fn note(&mut self, place: u64, id: usize) -> anyhow::Result<()> {
        match self.0.insert(place, id) {
            None => Ok(()),
            Some(other) => anyhow::bail!(
                "two records were acknowledged for place {place} of the log, by servers {other} and {id}"
            ),
        }
    }
}

struct Lane {
    id: usize,
    client: Client,
    /// Whether its acknowledgements count.
    counts: bool,
    out: Vec<u8>,
    unanswered: usize,
}

impl Attempts {
    /// No clients yet. Each record has `bytes` bytes, and `limit` is the longest wait.
    pub(super) fn new(bytes: usize, limit: Duration) -> Self {
        Self {
            lanes: Vec::new(),
            limit,
            record: vec![b'x'; bytes],
            buffer: vec![0; 65_536],
            number: 0,
            places: Places::default(),
        }
    }

    /// Adds a client of server `id`. `counts` tells whether its acknowledgements end the wait.
    pub(super) fn add(&mut self, id: usize, mut client: Client, counts: bool) -> anyhow::Result<()> {
        client.keep_places();
        client.set_nonblocking()?;
        self.lanes.push(Lane { id, client, counts, out: Vec::new(), unanswered: 0 });
        Ok(())
    }

    /// Sends records until the first one is acknowledged, and returns the time since `begin`. Every record is new and
    /// does not wait for earlier answers, so that records lost with the old leader do not hide the new one.
    pub(super) fn first_acknowledged(&mut self, begin: Instant) -> anyhow::Result<Duration> {
        let mut next_attempt = Instant::now();
        loop {
            anyhow::ensure!(
                begin.elapsed() < self.limit,
                "no record was acknowledged within {} s",
                self.limit.as_secs()
            );
            if Instant::now() >= next_attempt {
                self.send()?;
                next_attempt += ATTEMPT_EVERY;
            }
            if self.exchange()? {
                return Ok(begin.elapsed());
            }
            thread::sleep(NAP);
        }
    }

    /// Waits until all records are answered. Returns an error if two records were acknowledged for one place, which
    /// means that two servers were leaders.
    pub(super) fn settle(&mut self) -> anyhow::Result<()> {
        let begin = Instant::now();
        while self.lanes.iter().any(|lane| lane.unanswered > 0) {
            let waiting = || self.lanes.iter().filter(|lane| lane.unanswered > 0).map(|lane| lane.id);
            anyhow::ensure!(
                begin.elapsed() < self.limit,
                "servers {:?} have not answered everything within {} s",
                waiting().collect::<Vec<_>>(),
                self.limit.as_secs()
            );
            self.exchange()?;
            thread::sleep(NAP);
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

    /// Writes and reads as much as possible. Returns whether a record was acknowledged that counts.
    fn exchange(&mut self) -> anyhow::Result<bool> {
        let mut found = false;
        let mut answers: Vec<Answer> = Vec::new();
        for lane in &mut self.lanes {
            lane.client.exchange(&mut lane.out, &mut self.buffer, &mut answers)?;
            lane.unanswered = lane.unanswered.saturating_sub(answers.len());
            found |= answers.drain(..).any(|answer| answer.refusal.is_none()) && lane.counts;
            for place in lane.client.places() {
                self.places.note(place, lane.id)?;
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_records_at_one_place_are_an_error_that_names_both_servers() {
        let mut places = Places::default();
        for (place, id) in [(7, 0), (8, 0), (9, 1)] {
            places.note(place, id).expect("each place once");
        }
        let error = places.note(8, 2).expect_err("server 0 had one there").to_string();
        assert!(error.contains("place 8") && error.contains("servers 0 and 2"), "{error}");
    }
}
