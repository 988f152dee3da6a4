//! The parameters and results of a throughput run, whether it measures chat room servers or a message broker.

use std::time::Duration;

use super::stats::as_f64;
use super::verify::{Expected, MESSAGES_MAX};

/// One measured run.
#[derive(Debug, Clone)]
pub(super) struct Run {
    /// The total number of messages appended to all servers' logs.
    pub(super) deliveries: u64,
    /// The time from the first byte sent to the last delivery.
    pub(super) elapsed: Duration,
    /// The CPU time of all servers during the run, if the OS reports it.
    pub(super) grid_cpu_ns: Option<u64>,
    /// The CPU time of the load generator during the run.
    pub(super) generator_cpu: Duration,
    /// How many bytes the generator wrote.
    pub(super) load_bytes: u64,
}

impl Run {
    /// Deliveries per second.
    pub(super) fn rate(&self) -> f64 {
        as_f64(self.deliveries) / self.elapsed.as_secs_f64()
    }

    /// The servers' CPU time per delivery, in nanoseconds.
    pub(super) fn delivery_ns(&self) -> Option<f64> {
        Some(as_f64(self.grid_cpu_ns?) / as_f64(self.deliveries))
    }

    /// The bytes per second that the generator wrote.
    pub(super) fn load_rate(&self) -> f64 {
        as_f64(self.load_bytes) / self.elapsed.as_secs_f64()
    }
}

/// One combination of message size and number of servers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cell {
    pub(super) bytes: usize,
    pub(super) n: usize,
    pub(super) senders: usize,
    pub(super) log_bytes_max: u64,
}

impl Cell {
    /// The maximum number of messages per sender that keeps the logs within their size limit.
    pub(super) fn messages_max(self) -> u64 {
        let per_message = (self.n * self.senders * (self.bytes + 1)) as u64;
        (self.log_bytes_max / per_message).clamp(1, MESSAGES_MAX)
    }

    /// The expected contents of every message log after each sender has sent the given number of messages.
    pub(super) fn expected(self, messages: u64) -> Expected {
        let counts = (0..self.n).map(|id| if id < self.senders { messages } else { 0 }).collect();
        Expected { counts, bytes: self.bytes }
    }
}
