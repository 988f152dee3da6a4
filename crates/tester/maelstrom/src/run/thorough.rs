//! What `ovid test` adds to a run: requests come in bursts, and the final reads repeat until they pass.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;

use super::Run;

pub(super) struct Thorough {
    /// One in this many groups of requests is a burst. Some bugs need a steady load, so it can be large.
    burst_every: u64,
    burst_size_max: u64,
    burst: Option<Burst>,
    /// The gaps that the current burst has left out. They follow it, so that the mean rate is unchanged.
    saved: Duration,
    final_reads_limit: Duration,
    request_timeout: Option<Duration>,
    final_reads: Option<FinalReads>,
}

struct Burst {
    /// Selects the key.
    number: u64,
    requests_left: u64,
    gap_max: Duration,
}

#[derive(Clone, Copy)]
pub struct FinalReads {
    pub began: Time,
    pub rounds: u32,
    /// Until the end of the last complete round.
    pub took: Duration,
    pub is_at_limit: bool,
}

impl Run {
    /// Call this before the first input. The final reads repeat for at most `final_reads_limit`, and the
    /// nodes get as long to start.
    #[doc(hidden)]
    pub fn make_thorough(&mut self, final_reads_limit: Duration, request_timeout: Option<Duration>) {
        self.thorough = Some(Thorough {
            burst_every: 1 << self.rng.between(1..=6),
            burst_size_max: u64::from(self.settings.concurrency).clamp(2, BURST_SIZE_MAX),
            burst: None,
            saved: Duration::ZERO,
            final_reads_limit,
            request_timeout,
            final_reads: None,
        });
    }

    /// Tells the workload that a fault of the host has begun or ended.
    pub(super) fn note_fault(&mut self, has_ended: bool) {
        self.load.note_fault(has_ended);
    }

    #[doc(hidden)]
    pub fn final_reads(&self) -> Option<FinalReads> {
        self.thorough.as_ref()?.final_reads
    }

    pub(super) fn request_timeout(&self) -> Duration {
        self.thorough.as_ref().and_then(|it| it.request_timeout).unwrap_or_else(|| self.load.patience())
    }

    /// The timeout for setup requests. It is at least 10 s, like Maelstrom's timeout for `init_ok`, and one
    /// second per node, because all nodes start on one machine.
    pub(super) fn setup_timeout(&self) -> Duration {
        let chosen = self.thorough.as_ref().map_or(Duration::ZERO, |it| it.final_reads_limit);
        chosen.max(Duration::from_secs(10.max(self.nodes.present().len() as u64)))
    }

    /// Takes the usual gap after a request, and returns the one to use.
    pub(super) fn pace(&mut self, gap: Duration, rng: &mut Rng) -> Duration {
        let Some(thorough) = &mut self.thorough else { return gap };
        thorough.saved += gap;
        if let Some(burst) = thorough.burst.as_mut().filter(|burst| burst.requests_left > 0) {
            burst.requests_left -= 1;
            let gap = rng.duration(Duration::ZERO, burst.gap_max).min(thorough.saved);
            thorough.saved -= gap;
            return gap;
        }
        thorough.burst = (rng.below(thorough.burst_every) == 0).then(|| Burst {
            number: rng.number(),
            requests_left: rng.between(1..=thorough.burst_size_max - 1),
            // From 1 µs to 16 ms, with each order of magnitude equally likely.
            gap_max: Duration::from_micros(1 << rng.below(15)),
        });
        self.load.note_burst(thorough.burst.as_ref().map(|burst| burst.number));
        std::mem::take(&mut thorough.saved)
    }

    pub(super) fn begin_final_round(&mut self, now: Time) {
        if let Some(thorough) = &mut self.thorough {
            let first = FinalReads { began: now, rounds: 0, took: Duration::ZERO, is_at_limit: false };
            thorough.final_reads.get_or_insert(first).rounds += 1;
            self.clients.resume(now);
        }
    }

    /// Returns the pause before the next round of final reads, if there is to be one.
    pub(super) fn end_final_round(&mut self, now: Time) -> Option<Duration> {
        let thorough = self.thorough.as_mut()?;
        let reads = thorough.final_reads.as_mut()?;
        reads.took = now.since(reads.began);
        let left = thorough.final_reads_limit.saturating_sub(reads.took);
        reads.is_at_limit = left.is_zero();
        (!reads.is_at_limit && self.load.repeat_last_calls(&self.nodes.present()))
            .then(|| (reads.took / 2).max(Duration::from_secs(1)).min(left))
    }
}

const BURST_SIZE_MAX: u64 = 8;
