//! Makes the effort for holds follow a host's traffic. A step at which its places are armed is a *tick*.
//!
//! Traps and holds cost more than the steps in which they happen, and an idle server only repeats its timers
//! and heartbeats. So the first messages after *news*, which is a request to any host or a change of this
//! host's connections, earn a tick each. Later ones earn ever less, and a silent step earns a small part of
//! what a message would. Places stay armed between ticks, so rare work still traps, whatever has caused it.
//!
//! **Invariant.** Until a host gets a message or a request, each of its steps is a tick.

use super::WAIT_NS_MAX;
use crate::shared::random::Random;

#[derive(Clone, Default)]
pub(super) struct Pace {
    /// Whether a message or a request has been sent to the host since its last step.
    has_traffic: bool,
    /// When the latest such step began, their number, and how many have followed the latest news.
    traffic_ns: u64,
    steps_with_traffic: u64,
    steps_since_news: u64,
    /// How many requests all hosts had got at the latest message.
    requests: u64,
    /// Until when a request belongs to the latest burst, and the number of bursts.
    burst_end_ns: u64,
    bursts: u64,
    /// The part of the next tick that has been earned.
    earned: u64,
}

impl Pace {
    /// `requests` is the number that all hosts have got so far.
    pub(super) fn note_message(&mut self, requests: u64) {
        self.has_traffic = true;
        // Where no request is recognised, any message may be one.
        if std::mem::replace(&mut self.requests, requests) != requests || requests == 0 {
            self.note_news();
        }
    }

    /// Returns whether holds should aim at this request. Otherwise it only counts as a message.
    ///
    /// A request that comes alone has little to race with, and a master that polls sends thousands. Their
    /// holds would leave no budget for the bursts.
    pub(super) fn note_request(&mut self, now_ns: u64, random: &Random) -> bool {
        let is_first = now_ns >= std::mem::replace(&mut self.burst_end_ns, now_ns + WAIT_NS_MAX);
        self.bursts += u64::from(is_first);
        self.has_traffic = true;
        let is_chosen = !is_first || random.one_in((1 + self.bursts / EARLY_BURSTS).min(LONE_ODDS_MAX));
        if is_chosen {
            self.note_news();
        }
        is_chosen
    }

    pub(super) fn note_news(&mut self) {
        self.steps_since_news = 0;
    }

    /// Returns whether the step is a tick.
    pub(super) fn begin_step(&mut self, now_ns: u64) -> bool {
        if !std::mem::take(&mut self.has_traffic) {
            return self.note_silence();
        }
        self.traffic_ns = now_ns;
        self.steps_with_traffic += 1;
        self.steps_since_news += 1;
        self.earn(1)
    }

    /// Counts a silent step or the end of a hold, and returns whether it is a tick.
    pub(super) fn note_silence(&mut self) -> bool {
        // A program that has had only a few messages may still do its real work between them.
        self.earn((1 + self.steps_with_traffic / 2).min(SILENT_STEPS_PER_MESSAGE))
    }

    /// Whether a host that lives on traffic has had none lately, or only heartbeats.
    pub(super) fn is_idle(&self, now_ns: u64) -> bool {
        self.steps_with_traffic > EXCHANGE_STEPS
            && (self.steps_since_news > EXCHANGE_STEPS || now_ns > self.traffic_ns + WAIT_NS_MAX)
    }

    /// Adds one in `parts` of what a message is worth now. The sum grows with the logarithm of an idle time.
    fn earn(&mut self, parts: u64) -> bool {
        self.earned += TICK * FRESH_STEPS / self.steps_since_news.max(FRESH_STEPS) / parts;
        let is_tick = self.earned >= TICK;
        self.earned %= TICK;
        is_tick
    }
}

const TICK: u64 = 1 << 32;
/// So many messages after news earn a whole tick.
const FRESH_STEPS: u64 = 2;
/// Few requests cause more messages to one host.
const EXCHANGE_STEPS: u64 = 8;
const SILENT_STEPS_PER_MESSAGE: u64 = 32;
/// The odds against the first request of a burst grow by one with so many bursts.
const EARLY_BURSTS: u64 = 8;
const LONE_ODDS_MAX: u64 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// The ticks in so many rounds of one message and nine silent steps.
    fn ticks(pace: &mut Pace, rounds: u64, requests: impl Fn(u64) -> u64) -> usize {
        let steps = (0..10 * rounds).filter(|step| {
            if step % 10 == 0 {
                pace.note_message(requests(step / 10));
            }
            pace.begin_step(step * MS)
        });
        steps.count()
    }

    #[test]
    fn without_traffic_every_step_and_every_hold_is_a_tick() {
        let mut pace = Pace::default();
        assert!((0..10_000).all(|step| pace.begin_step(step * MS) && pace.note_silence()));
        assert!(!pace.is_idle(u64::MAX));
    }

    #[test]
    fn heartbeats_earn_almost_nothing_until_the_next_request() {
        let mut pace = Pace::default();
        assert!(ticks(&mut pace, 10_000, |_| 1) < 50);
        assert!(pace.is_idle(pace.traffic_ns));
        assert!(ticks(&mut pace, 100, |round| 2 + round / 2) >= 100);
        assert!(!pace.is_idle(pace.traffic_ns));
    }

    #[test]
    fn every_message_counts_where_no_request_is_recognised() {
        assert!((1000..1500).contains(&ticks(&mut Pace::default(), 1000, |_| 0)));
    }

    #[test]
    fn holds_aim_at_early_requests_and_at_bursts_but_at_few_polls() {
        let (mut pace, random) = (Pace::default(), Random::new(1));
        let chosen: Vec<_> = (1..=800).map(|number| pace.note_request(number * 300 * MS, &random)).collect();
        assert!(chosen[..5].iter().all(|&it| it));
        assert!((80..160).contains(&chosen.iter().filter(|&&it| it).count()));
        assert!((1..100).all(|number| pace.note_request((240_000 + 5 * number) * MS, &random)));
    }
}
