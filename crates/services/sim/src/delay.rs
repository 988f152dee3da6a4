//! Distributions of durations in the simulated world. They use integer arithmetic only.

use std::time::Duration;

use ovid_agent::rng::Rng;

/// A distribution of durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// Always this duration.
    Fixed(Duration),
    /// Every duration between the two bounds is equally likely.
    Uniform {
        /// The lower bound.
        shortest: Duration,
        /// The upper bound.
        longest: Duration,
    },
    /// Usually short, occasionally very long. The excess over `shortest` follows a truncated Pareto
    /// distribution with exponent 1: an excess twice as large is about half as likely. The maximum excess is
    /// 1,024 times `usual_excess`.
    LongTailed {
        /// The lower bound.
        shortest: Duration,
        /// The typical amount by which a duration exceeds the lower bound.
        usual_excess: Duration,
    },
}

/// The maximum number of doublings in the long tail.
const DOUBLINGS_MAX: u32 = 10;

impl Delay {
    /// A uniform distribution between two durations in milliseconds.
    pub const fn uniform_ms(shortest: u64, longest: u64) -> Self {
        Self::Uniform { shortest: Duration::from_millis(shortest), longest: Duration::from_millis(longest) }
    }

    /// Draws a duration.
    #[inline]
    pub fn draw(&self, rng: &mut Rng) -> Duration {
        match *self {
            Self::Fixed(duration) => duration,
            Self::Uniform { shortest, longest } => rng.duration(shortest, longest),
            Self::LongTailed { shortest, usual_excess } => {
                let doublings = rng.number().trailing_zeros().min(DOUBLINGS_MAX);
                shortest + rng.duration(Duration::ZERO, usual_excess.saturating_mul(1 << doublings))
            }
        }
    }

    /// The shortest duration that can be drawn.
    pub fn shortest(&self) -> Duration {
        match *self {
            Self::Fixed(duration) => duration,
            Self::Uniform { shortest, .. } | Self::LongTailed { shortest, .. } => shortest,
        }
    }

    /// The longest duration that can be drawn.
    pub fn longest(&self) -> Duration {
        match *self {
            Self::Fixed(duration) => duration,
            Self::Uniform { longest, .. } => longest,
            Self::LongTailed { shortest, usual_excess } => {
                shortest + usual_excess.saturating_mul(1 << DOUBLINGS_MAX)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(delay: Delay) -> Vec<Duration> {
        let mut rng = Rng::new(3);
        (0..20_000).map(|_| delay.draw(&mut rng)).collect()
    }

    #[test]
    fn every_delay_lies_between_its_shortest_and_its_longest() {
        let long_tailed =
            Delay::LongTailed { shortest: Duration::from_millis(1), usual_excess: Duration::from_millis(2) };
        for delay in [Delay::Fixed(Duration::from_millis(3)), Delay::uniform_ms(2, 9), long_tailed] {
            assert!(drawn(delay).iter().all(|&one| (delay.shortest()..=delay.longest()).contains(&one)));
        }
    }

    #[test]
    fn long_delays_are_rare() {
        let usual_excess = Duration::from_millis(1);
        let drawn = drawn(Delay::LongTailed { shortest: Duration::ZERO, usual_excess });
        let beyond = |factor: u32| drawn.iter().filter(|&&one| one > usual_excess * factor).count();
        // In half of all draws, the upper bound of the excess is doubled at least once. At least half of
        // those draws exceed the usual excess.
        assert!((6_000..8_000).contains(&beyond(1)), "{}", beyond(1));
        assert!((100..1_000).contains(&beyond(32)), "{}", beyond(32));
        assert!(beyond(1024) == 0);
    }
}
