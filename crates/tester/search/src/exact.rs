//! What an experiment fixes in a case, in place of the choices of its seed.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_engine::Probe;

#[derive(Clone, Debug, Default)]
pub struct Exact {
    /// They replace the planned faults. Only the subject reads them.
    pub faults: Vec<String>,
    pub reseed: Option<Reseed>,
    /// If set, the run lists the calls of its hosts. If there are probes, it ends after the last of them.
    pub probes: Option<Vec<Probe>>,
}

/// From this time on, another seed chooses the schedule. It is written as `SECONDS:SEED`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reseed {
    pub at: Time,
    pub seed: u64,
}

impl FromStr for Reseed {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(at, seed): (&str, &str)| {
            Some(Self { at: Time::ZERO + parse_seconds(at)?, seed: seed.parse().ok()? })
        };
        text.split_once(':').and_then(parse).ok_or("expected seconds and a seed, such as 1.682384:2")
    }
}

impl fmt::Display for Reseed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", exact_seconds(self.at.since(Time::ZERO)), self.seed)
    }
}

/// To the microsecond, which is the resolution of a run.
pub fn exact_seconds(duration: Duration) -> String {
    let text = format!("{}.{:06}", duration.as_secs(), duration.subsec_micros());
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The inverse of [`exact_seconds`].
pub fn parse_seconds(text: &str) -> Option<Duration> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_plain = whole.bytes().chain(fraction.bytes()).all(|it| it.is_ascii_digit());
    if !is_plain || !(1..=9).contains(&whole.len()) || fraction.len() > 6 {
        return None;
    }
    format!("{whole}{fraction:0<6}").parse().ok().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reseed_is_read_as_it_is_written() {
        for text in ["0:1", "10:2", "1.68238:3", "0.000001:4"] {
            assert_eq!(text.parse::<Reseed>().unwrap().to_string(), text);
        }
        for wrong in ["", "1", ".5:1", "-1:1", "1e3:1", "1.0000001:1", "99999999999:1", "1:x"] {
            assert!(wrong.parse::<Reseed>().is_err(), "{wrong}");
        }
    }
}
