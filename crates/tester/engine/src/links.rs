//! The directed links between hosts: their seeded latencies, their faults, and a limit on their messages.
//!
//! A packet first crosses the *wire*, which takes the link's latency. Only then do the link's faults apply,
//! so a fault that is injected when a message is seen still hits that message.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::text::printable;
use ovid_agent::time::Time;

use crate::numbers::{hash, whole_microseconds};

/// The faults of one link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    pub cut: Option<Cut>,
    pub delay: Duration,
    /// Each message of a stream arrives in two pieces.
    pub is_split: bool,
    /// The messages of a stream arrive together, at multiples of 50 ms.
    pub is_merged: bool,
    /// The chance that a datagram is lost.
    pub drop_percent: u8,
    /// The chance that a datagram which is not lost arrives twice.
    pub duplicate_percent: u8,
}

/// What a cut link does to a new connection. It always drops datagrams, and holds the data of a stream until
/// that is retransmitted after the link has healed.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub enum Cut {
    Drop,
    Reject,
}

/// How many datagrams the faults of all links have hit.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct DatagramHits {
    pub dropped: u64,
    pub duplicated: u64,
}

/// What a link does with one datagram.
pub(crate) enum Fate {
    Passes,
    Dropped,
    /// The copy arrives this much later.
    Duplicated(Duration),
}

#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) faults: Faults,
    pub(crate) delivered_bytes: u64,
    /// When the last connection becomes ready to be accepted, which no later one overtakes.
    pub(crate) accept_at: Time,
    rng: Rng,
    latency_ns: u64,
    /// When the last packet was sent, and when it leaves the wire. No later one overtakes it.
    sent: Option<(Time, Time)>,
    rate: Rate,
    datagrams: u64,
}

/// Counts the messages beyond the allowed rate.
#[derive(Clone, Default)]
struct Rate {
    excess: f64,
    /// The time and the first bytes of the last message.
    last: Option<(Time, Vec<u8>)>,
    /// The time and the number of messages since there was no excess.
    busy: (Duration, u64),
    commands: u32,
}

/// How many messages a link may carry.
#[derive(Clone, Copy, Default)]
pub(crate) struct Allowance {
    pub(crate) per_second: Option<f64>,
    /// The number of commands that the servers have been given. Each allows some more messages.
    pub(crate) commands: u32,
}

impl Link {
    pub(crate) fn new(seed: u64, ends: (u32, u32)) -> Self {
        let mut rng = Rng::new(hash(&(seed, "link", ends)));
        let latency_ns = rng.between(LATENCY_NS);
        Self {
            faults: Faults::default(),
            delivered_bytes: 0,
            accept_at: Time::ZERO,
            rng,
            latency_ns,
            sent: None,
            rate: Rate::default(),
            datagrams: 0,
        }
    }

    pub(crate) fn reseed(&mut self, seed: u64, ends: (u32, u32)) {
        Self { rng: self.rng, latency_ns: self.latency_ns, .. } = Self::new(seed, ends);
    }

    /// When a packet that is sent now leaves the wire.
    pub(crate) fn carry(&mut self, now: Time) -> Time {
        if let Some((_, arrival)) = self.sent.filter(|&(at, _)| at == now) {
            return arrival;
        }
        let spike_ns = if self.rng.below(10) == 0 { self.rng.below(SPIKE_NS_MAX) } else { 0 };
        let arrival =
            whole_microseconds(now.as_nanos() + self.latency_ns + self.rng.below(self.latency_ns) + spike_ns);
        let arrival = self.sent.map_or(arrival, |(_, earlier)| arrival.max(earlier));
        self.sent = Some((now, arrival));
        arrival
    }

    pub(crate) fn last_arrival(&self) -> Option<Time> {
        self.sent.map(|(_, arrival)| arrival)
    }

    /// When an answer that no program has sent arrives, such as a refusal.
    pub(crate) fn answer(&self, now: Time) -> Time {
        whole_microseconds(now.as_nanos() + self.latency_ns)
    }

    /// When a packet that leaves the wire now may be delivered.
    pub(crate) fn due(&self, now: Time) -> Time {
        let due = now + self.faults.delay;
        if self.faults.is_merged { Time::from_nanos(due.as_nanos().next_multiple_of(MERGE_NS)) } else { due }
    }

    /// Where a message of this length is split, if it is.
    pub(crate) fn split(&mut self, length: usize) -> Option<usize> {
        (self.faults.is_split && length > 1).then(|| 1 + self.rng.index(length - 1))
    }

    /// The fate of the next datagram. It depends on the datagram's number and not on earlier choices, so a
    /// fault hits the same datagrams when shrinking removes another one.
    pub(crate) fn fate(&mut self, seed: u64, ends: (u32, u32)) -> Fate {
        self.datagrams += 1;
        let Faults { drop_percent, duplicate_percent, .. } = self.faults;
        if drop_percent == 0 && duplicate_percent == 0 {
            return Fate::Passes;
        }
        let mut rng = Rng::new(hash(&(seed, "datagram", ends, self.datagrams)));
        if rng.below(100) < drop_percent.into() {
            Fate::Dropped
        } else if rng.below(100) < duplicate_percent.into() {
            Fate::Duplicated(Duration::from_micros(COPY_LAG_US_MAX >> rng.below(COPY_LAGS)))
        } else {
            Fate::Passes
        }
    }

    /// Counts data as a new message, unless the same step has already sent some. Returns its first bytes.
    pub(crate) fn count(&mut self, now: Time, data: &[u8], allowance: Allowance) -> Option<Vec<u8>> {
        let rate = &mut self.rate;
        let elapsed = match &rate.last {
            Some((at, _)) if *at == now => return None,
            Some((at, _)) => now.since(*at).as_secs_f64(),
            None => 1.0,
        };
        let for_commands = f64::from(allowance.commands - rate.commands) * MESSAGES_PER_COMMAND;
        let allowed = allowance.per_second.map_or(f64::INFINITY, |it| elapsed * it + for_commands);
        if allowed >= rate.excess {
            rate.busy = (now.since(Time::ZERO), 0);
        }
        rate.excess = (rate.excess - allowed).max(0.0) + 1.0;
        (rate.commands, rate.busy.1) = (allowance.commands, rate.busy.1 + 1);
        Some(rate.last.insert((now, data[..data.len().min(SHOWN_BYTES_MAX + 1)].to_vec())).1.clone())
    }

    /// Explains that the sender does not stop sending to `receiver`, if that is so.
    pub(crate) fn flood(&self, receiver: u32, back: Option<&Self>, allowance: Allowance) -> Option<String> {
        let (now, last) = self.rate.last.as_ref().filter(|_| self.rate.excess > BURST_MESSAGES)?;
        let (since, count) = self.rate.busy;
        let seconds = now.since(Time::ZERO + since).as_secs_f64();
        let text = format!(
            "sent server {receiver} {count} messages in {seconds:.1} s, and the limit is {} per second\n    the last \
             one: {}",
            allowance.per_second?,
            shown(last)
        );
        let reply = back
            .filter(|back| back.rate.excess > BURST_MESSAGES / 2.0)
            .and_then(|back| back.rate.last.as_ref());
        let reply = reply
            .map(|(_, last)| format!("\n    server {receiver} replied as often, last with: {}", shown(last)));
        Some(text + &reply.unwrap_or_default())
    }
}

fn shown(data: &[u8]) -> String {
    let text = String::from_utf8_lossy(&data[..data.len().min(SHOWN_BYTES_MAX)]);
    format!("{}{}", printable(text.trim(), ""), if data.len() > SHOWN_BYTES_MAX { "..." } else { "" })
}

/// Long enough for a receiver to read the first piece of a split message by itself.
pub(crate) const SPLIT_GAP: Duration = Duration::from_millis(10);
/// The copy of a datagram lags by this much, or by a half, a quarter and so on.
const COPY_LAG_US_MAX: u64 = 100_000;
const COPY_LAGS: u64 = 10;
const MERGE_NS: u64 = 50_000_000;
/// Each link has a usual latency in this range, and a packet takes up to twice as long. One in ten takes up
/// to [`SPIKE_NS_MAX`] longer.
const LATENCY_NS: std::ops::RangeInclusive<u64> = 30_000..=400_000;
const SPIKE_NS_MAX: u64 = 3_000_000;
/// A link may exceed its rate by this many messages.
const BURST_MESSAGES: f64 = 1500.0;
const MESSAGES_PER_COMMAND: f64 = 20.0;
const SHOWN_BYTES_MAX: usize = 160;
