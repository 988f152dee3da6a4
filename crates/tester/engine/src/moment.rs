//! The value of `--stop-at`. Each step takes time, so a host and a time name one event of the page.

use std::fmt;
use std::str::FromStr;

use ovid_agent::time::Time;

/// Where a run stops.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    pub(crate) rule: Rule,
    host: Option<String>,
    text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Everything that is due up to this time has happened.
    Through(Time),
    /// The packets and faults of this time have happened, but no step has begun since.
    Before(Time),
    /// A step has ended at this time, and nothing has reacted to it.
    After(Time),
    End,
}

impl Moment {
    /// The name of the host at which the event happens.
    pub fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    /// `None` for the end of the run.
    pub fn time(&self) -> Option<Time> {
        self.rule.time()
    }
}

impl Rule {
    pub(crate) fn time(self) -> Option<Time> {
        match self {
            Self::Through(time) | Self::Before(time) | Self::After(time) => Some(time),
            Self::End => None,
        }
    }
}

impl FromStr for Moment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (event, time) = text.rsplit_once('@').map_or((None, text), |(event, time)| (Some(event), time));
        let (side, host) = match event.and_then(|it| it.split_once(':')) {
            Some((side, host)) => (Some(side), Some(host.to_owned())),
            None => (event, None),
        };
        let rule = match side {
            None if text == "end" => Some(Rule::End),
            None => parse_seconds(time).map(Rule::Through),
            Some("before") => parse_seconds(time).map(Rule::Before),
            Some("after") => parse_seconds(time).map(Rule::After),
            Some(_) => None,
        };
        let rule =
            rule.ok_or("expected seconds such as 2.5, an event of the page such as after:n1@2.5, or end")?;
        Ok(Self { rule, host, text: text.to_owned() })
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A float could miss the event by a nanosecond.
fn parse_seconds(text: &str) -> Option<Time> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = format!("{whole}{fraction}");
    if digits.is_empty() || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    format!("{whole}{fraction:0<9.9}").parse().ok().map(Time::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_exact_and_a_host_may_have_any_name() {
        let moment: Moment = "after:a:b@c@16777217.000000001".parse().unwrap();
        assert_eq!(moment.rule, Rule::After(Time::from_nanos(16_777_217_000_000_001)));
        assert_eq!(moment.host(), Some("a:b@c"));
        for text in ["", ".", "-1", "+1", "nan", "1.2.3", "@1", "at:n1@1", "before@end", "99999999999999"] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
    }
}
