//! An entry that waits for a gap, as `--crash-point` and saved failures write it:
//! `NANOSECONDS:FAULT:MILLISECONDS:GAP`. A number alone crashes all servers at the next gap of one of them.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use ovid_cluster::Fault;

use super::Entry;
use super::gap_faults::GapFault;
use super::watchers::gaps::WantedGap;
use crate::file::System;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CrashPoint {
    gap: WantedGap,
    /// The name and the duration of the fault. It is set if and only if the gap has an id.
    fault: Option<(String, Duration)>,
}

impl CrashPoint {
    pub(crate) fn of(system: &System, (fault, gap): (&Fault, WantedGap)) -> Self {
        Self { gap, fault: gap.id.map(|_| (GapFault::of(fault).name(system), fault.duration())) }
    }

    /// `None` if the system does not allow its fault.
    pub(crate) fn entry(&self, system: &System) -> Option<Entry> {
        Some(match &self.fault {
            Some((name, duration)) => GapFault::named(system, name)?.entry(self.gap, *duration),
            None => GapFault::KILL_OF_ALL.entry(self.gap, Duration::ZERO),
        })
    }
}

impl FromStr for CrashPoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (from_ns, id, fault) = match text.split(':').collect::<Vec<_>>()[..] {
                [from_ns] => (from_ns, None, None),
                [from_ns, name, duration_ms, id] => {
                    let duration = Duration::from_millis(duration_ms.parse::<u32>().ok()?.into());
                    (from_ns, Some(u32::from_str_radix(id, 16).ok()?), Some((name.to_owned(), duration)))
                }
                _ => return None,
            };
            Some(Self { gap: WantedGap { from_ns: from_ns.parse().ok()?, id }, fault })
        };
        parse().ok_or("expected a point as a failure prints it, such as 1682384000:pause:3000:9f3a12c4")
    }
}

impl fmt::Display for CrashPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.gap.from_ns)?;
        let Some(((name, duration), id)) = self.fault.as_ref().zip(self.gap.id) else { return Ok(()) };
        write!(f, ":{name}:{}:{id:08x}", duration.as_millis())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_point_is_read_as_it_is_written() {
        let source = "faults = ['kill']\n[servers]\ncount = 3\nrun = 'a'\n[test]\nrun = 'b'";
        let system = System::parse(source, "".as_ref()).unwrap();
        let again = |text: &str| {
            let entry = text.parse::<CrashPoint>().unwrap().entry(&system)?;
            Some(CrashPoint::of(&system, (&entry.fault, entry.gap()?)).to_string())
        };
        for text in ["7000", "7000:kill-all:0:00c0ffee", "7000:kill:3000:00c0ffee"] {
            assert_eq!(again(text).unwrap(), text);
        }
        assert_eq!(again("7:long-kill:60000:1").unwrap(), "7:kill:60000:00000001");
        assert_eq!(again("7:pause:0:1"), None);
        for wrong in ["", "x", "7:kill", "7:kill:-1:0", "7:kill:0:g"] {
            assert!(wrong.parse::<CrashPoint>().is_err(), "{wrong}");
        }
    }
}
