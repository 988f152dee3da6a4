//! Lets a second seed make some of a run's choices, so that an experiment can change those and keep the
//! others.

use std::fmt;
use std::str::FromStr;

use ovid_agent::time::Time;

use crate::seconds::{exact_seconds, parse_seconds};

/// It is written as `CHOICES:SEED`, such as `random:2` or `1.5:2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reseed {
    pub choices: Reseeded,
    pub seed: u64,
}

/// The choices that the second seed makes. The servers' start is never among them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reseeded {
    /// Those of the hosts and the network, from this time on.
    Since(Time),
    RandomBytes,
    /// The order in which threads take turns.
    Turns,
    Holds,
}

impl FromStr for Reseed {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(choices, seed): (&str, &str)| {
            let choices = match choices {
                "random" => Reseeded::RandomBytes,
                "turns" => Reseeded::Turns,
                "holds" => Reseeded::Holds,
                seconds => Reseeded::Since(Time::ZERO + parse_seconds(seconds)?),
            };
            Some(Self { choices, seed: seed.parse().ok()? })
        };
        let reseed = text.split_once(':').and_then(parse);
        reseed.ok_or("expected seconds, `random`, `turns` or `holds`, and a seed, such as 1.682384:2")
    }
}

impl fmt::Display for Reseed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.choices {
            Reseeded::Since(at) => f.write_str(&exact_seconds(at.since(Time::ZERO)))?,
            Reseeded::RandomBytes => f.write_str("random")?,
            Reseeded::Turns => f.write_str("turns")?,
            Reseeded::Holds => f.write_str("holds")?,
        }
        write!(f, ":{}", self.seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reseed_is_read_as_it_is_written() {
        for text in ["0:1", "10:2", "1.68238:3", "0.000001:4", "random:5", "turns:6", "holds:7"] {
            assert_eq!(text.parse::<Reseed>().unwrap().to_string(), text);
        }
        for wrong in ["", "1", ".5:1", "-1:1", "1e3:1", "1.0000001:1", "99999999999:1", "1:x"] {
            assert!(wrong.parse::<Reseed>().is_err(), "{wrong}");
        }
    }
}
