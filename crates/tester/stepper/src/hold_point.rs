//! A hold that the caller places itself, to find out by experiment what a failure needs.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// One more hold after the [last one](crate::Preemption::count_max) that the seed chooses. It is written as
/// `HOST:NANOSECONDS:VISIT:MICROSECONDS[:RIVAL_VISITS]`.
///
/// From a given time on, the threads of one host leave a *trail* of [`Sighting`]s. Looking takes no virtual
/// time, so runs that differ only in the last three fields have the same trail up to their holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HoldPoint {
    /// Only the caller reads it.
    pub host: u32,
    /// The trail begins with the step that can reach this time, but not before the seed's last hold.
    pub from_ns: u64,
    /// The [`Sighting::number`] at which the thread is held. With 0 none is, and the run only has a trail.
    pub visit: u32,
    /// Of the hold, or else of the trail.
    pub length: Duration,
    /// After so many sightings during the hold, the other threads wait until the held one has continued.
    pub rival_visits: Option<u32>,
}

/// A thread is about to execute an instruction of the program's own code, or a system call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sighting {
    /// From 1. The sightings during the hold count anew.
    pub number: u32,
    /// Whether it is one of those.
    pub is_during_hold: bool,
    /// The id that the program sees.
    pub thread_id: i32,
    /// The address of its goroutine, or else the thread's id.
    pub actor: u64,
    /// Whether a hold would take effect only where Python switches threads.
    /// [`Hold::place`](crate::Hold::place) then has the last line before that.
    pub runs_on: bool,
    /// Whether the code belongs to a dependency of the program.
    pub is_in_package: bool,
    /// Only compiled code shows it.
    pub synchronisation: Option<Synchronisation>,
    /// By the program's clock.
    pub at_ns: u64,
    /// See [`Hold::place`](crate::Hold::place).
    pub place: String,
    /// See [`Hold::site`](crate::Hold::site).
    pub site: u64,
}

/// What an instruction does to coordinate threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Synchronisation {
    /// It takes a lock, or uses an atomic variable.
    Lock,
    /// It releases a lock of Go.
    Unlock,
    /// It sends on a channel of Go, closes one, or selects among several.
    Channel,
}

impl HoldPoint {
    /// The point has no effect on the steps that begin before this time.
    pub fn effective_from_ns(&self) -> u64 {
        self.from_ns.saturating_sub(crate::STEP_NS_MAX)
    }
}

impl Sighting {
    /// During the hold, an instruction is seen only so many times.
    pub const VISITS_MAX: u8 = 64;
}

impl FromStr for HoldPoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let mut parts = text.split(':');
            let point = Self {
                host: parts.next()?.parse().ok()?,
                from_ns: parts.next()?.parse().ok()?,
                visit: parts.next()?.parse().ok()?,
                length: Duration::from_micros(parts.next()?.parse::<u32>().ok()?.into()),
                rival_visits: parts.next().map(str::parse).transpose().ok()?,
            };
            parts.next().is_none().then_some(point)
        };
        parse().ok_or("expected a point as a failure prints it, such as 0:1682384000:35:1000")
    }
}

impl fmt::Display for HoldPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.host, self.from_ns, self.visit, self.length.as_micros())?;
        self.rival_visits.map_or(Ok(()), |count| write!(f, ":{count}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_is_read_as_it_is_written() {
        for text in ["2:7000:35:1000", "0:0:1:30000:0"] {
            assert_eq!(text.parse::<HoldPoint>().unwrap().to_string(), text);
        }
        for wrong in ["", "1:2:3", "1:2:3:x", "1:2:3:4:", "1:2:3:4:5:6", "1:2:3:99999999999"] {
            assert!(wrong.parse::<HoldPoint>().is_err(), "{wrong}");
        }
    }
}
