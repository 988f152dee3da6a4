//! The line at which a case makes threads late, in place of the holds that its seed would choose.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_engine::{Focus, Lateness, SourceLine};

use crate::seconds::{exact_seconds, parse_seconds};

/// It is written as `FILE:LINE,for=SECONDS,at=SECONDS,try=NUMBER`. The other fields are those of a
/// [`Lateness`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LateLine {
    /// Such as `raft.go:123`.
    pub line: String,
    pub longest: Duration,
    pub from: Time,
    pub variant: u64,
}

impl LateLine {
    /// A hold of this length lets the other threads finish what they have to do. Any machine takes a CPU away
    /// for as long.
    pub const BRIEF: Duration = Duration::from_millis(4);
    /// Enough for an election timeout of Raft, and for the usual timeouts of calls.
    pub const LONGEST: Duration = Duration::from_secs(2);

    pub fn is_brief(&self) -> bool {
        self.longest <= Self::BRIEF
    }

    /// Brief holds must not add up to a delay that an ordinary machine never has.
    pub(crate) fn holds_max(&self) -> u64 {
        if self.is_brief() { BRIEF_HOLDS_MAX } else { u64::MAX }
    }

    pub(crate) fn lateness(&self) -> Lateness {
        let focus = Focus::new(SourceLine::of(&self.line));
        Lateness { focus, from_ns: self.from.as_nanos(), longest: self.longest, variant: self.variant }
    }
}

impl FromStr for LateLine {
    type Err = &'static str;

    fn from_str(mut text: &str) -> Result<Self, Self::Err> {
        let mut late =
            Self { line: String::new(), longest: Self::LONGEST, from: Time::ZERO, variant: Lateness::RANDOM };
        // The name of a file may have commas too, but the line's number comes after them.
        while let Some((rest, setting)) = text.rsplit_once(',').filter(|(_, it)| !it.contains(':')) {
            match setting.split_once('=').ok_or(EXPECTED)? {
                ("for", value) => late.longest = parse_seconds(value).ok_or(EXPECTED)?,
                ("at", value) => late.from = Time::ZERO + parse_seconds(value).ok_or(EXPECTED)?,
                ("try", value) => late.variant = value.parse().or(Err(EXPECTED))?,
                _ => return Err(EXPECTED),
            }
            text = rest;
        }
        let SourceLine { file, line, .. } = SourceLine::of(text);
        let name = file.rsplit('/').next().unwrap_or_default();
        if name.is_empty() || line == 0 || late.longest.is_zero() || late.longest > SECONDS_MAX {
            return Err(EXPECTED);
        }
        Ok(Self { line: format!("{name}:{line}"), ..late })
    }
}

impl fmt::Display for LateLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},for={}", self.line, exact_seconds(self.longest))?;
        if self.from > Time::ZERO {
            write!(f, ",at={}", exact_seconds(self.from.since(Time::ZERO)))?;
        }
        write!(f, ",try={}", self.variant)
    }
}

const BRIEF_HOLDS_MAX: u64 = 4;
const SECONDS_MAX: Duration = Duration::from_secs(3600);
const EXPECTED: &str =
    "expected a line, with holds of at most an hour, such as raft.go:123,for=2,at=1.5,try=7";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_line_is_read_as_it_is_written() {
        for text in ["raft.go:123,for=2,try=7", "a,b=c.py:1,for=0.004,at=1.5,try=0"] {
            assert_eq!(text.parse::<LateLine>().unwrap().to_string(), text);
        }
        assert_eq!("src/raft.go:12".parse::<LateLine>().unwrap().to_string(), "raft.go:12,for=2,try=2");
        for wrong in
            ["", "raft.go", "raft.go:0", ":3", "a.go:1,", "a.go:1,for=0", "a.go:1,for=9999", "a.go:1,x=1"]
        {
            assert!(wrong.parse::<LateLine>().is_err(), "{wrong}");
        }
    }
}
