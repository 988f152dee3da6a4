//! The time at which a machine's calendar starts.
//!
//! It is relative to the date of the test, so that a saved failure means the same on a later day.

use std::fmt;

use jiff::civil::{Date, Time, Weekday};
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use ovid_agent::rng::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeOfDay {
    /// The engine's own choice: a whole second before noon in UTC, or the exact time of the test's date.
    Morning,
    /// The local time on that day, in microseconds.
    On(Day, u64),
}

/// Each is the first such day from the test's date on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Day {
    Today,
    Sunday,
    /// The 31st, before a shorter month.
    MonthEnd,
    MonthStart,
    YearEnd,
    /// The day on which the local clocks go forward, or else those of the United States.
    SummerTime,
    WinterTime,
    /// No seed chooses it. A test that also fails on this ordinary day has expired, and is not flaky.
    NextYear,
}

impl Day {
    pub fn description(self) -> &'static str {
        match self {
            Self::Today | Self::NextYear => "another day",
            Self::Sunday => "another day of the week",
            Self::MonthEnd => "the last day of a long month",
            Self::MonthStart => "the first day of a month",
            Self::YearEnd => "the last day of a year",
            Self::SummerTime | Self::WinterTime => "a day on which clocks change",
        }
    }
}

impl TimeOfDay {
    pub const HOUR_US: u64 = 3600 * SECOND_US;
    pub const NOON_US: u64 = 12 * Self::HOUR_US;

    /// The value of the source. Noon today has 0.
    pub fn value(self) -> u64 {
        match self {
            Self::Morning => u64::MAX,
            Self::On(day, us) => day as u64 * DAY_US + (us + Self::NOON_US) % DAY_US,
        }
    }

    pub fn of(value: u64) -> Self {
        let day = usize::try_from(value / DAY_US).ok().and_then(|place| DAYS.get(place));
        day.map_or(Self::Morning, |&(day, _)| Self::On(day, (value + Self::NOON_US) % DAY_US))
    }

    pub(super) fn for_suite(tenth: u64, rng: &mut Rng) -> Self {
        let any = rng.below(DAY_US);
        // Each order of magnitude, from a second to an hour, is equally likely.
        let near = (SECOND_US << rng.below(11)) + rng.below(SECOND_US);
        match tenth {
            1 | 2 => Self::On(Day::Today, DAY_US - near),
            3 => Self::On(Day::Today, near),
            4 => Self::On(Day::Today, DAY_US - 1 - rng.below(SECOND_US)),
            5 => Self::On([Day::MonthEnd, Day::YearEnd][rng.index(2)], DAY_US - near),
            6 => Self::On([Day::MonthEnd, Day::MonthStart][rng.index(2)], any),
            7 => Self::On([Day::SummerTime, Day::WinterTime][rng.index(2)], [near, any][rng.index(2)]),
            8 => Self::On(Day::Sunday, any),
            _ => Self::On(Day::Today, any),
        }
    }

    /// Servers stay near their date, since their certificates may expire. Whole seconds change only the runs
    /// that use the date.
    pub(super) fn for_servers(tenth: u64, rng: &mut Rng) -> Self {
        match tenth {
            8 => Self::On(Day::Today, Self::NOON_US + rng.below(43_200) * SECOND_US),
            9 => Self::On(Day::Today, DAY_US - rng.between(1..=20) * SECOND_US),
            _ => Self::Morning,
        }
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text == MORNING {
            return Ok(Self::Morning);
        }
        let (name, time) = text.split_once('@').unwrap_or((DAYS[0].1, text));
        let day = DAYS.iter().find(|(_, other)| *other == name);
        let since_midnight = time.parse::<Time>().ok().map(|it| it.duration_since(Time::midnight()));
        match (day, since_midnight.and_then(|it| u64::try_from(it.as_micros()).ok())) {
            (Some(&(day, _)), Some(us)) => Ok(Self::On(day, us)),
            _ => Err(format!(
                "`time` must be {MORNING}, a time such as 23:30 or 09:00:00.25, or such a time after {}, not `{text}`",
                DAYS[1..].iter().map(|(_, name)| format!("{name}@")).collect::<Vec<_>>().join(", ")
            )),
        }
    }

    /// In nanoseconds since 1970, and never before `date_ns`.
    pub fn epoch_ns(self, date_ns: u64, zone: &TimeZone) -> Option<u64> {
        let Self::On(day, us) = self else { return None };
        let earliest = Timestamp::from_nanosecond(date_ns.into()).expect("it is before the year 9999");
        let midnight = |date: Date| zone.to_timestamp(date.into()).expect("it is before the year 9999");
        let dates = std::iter::successors(Some(zone.to_datetime(earliest).date()), |it| it.tomorrow().ok());
        let mut dates = dates.skip_while(|&date| midnight(date) < earliest).peekable();
        let today = *dates.peek().expect("there is a next day");
        let changes = |zone: &TimeZone, date: Date| {
            let offset = |time: Time| {
                zone.to_zoned_datetime(date.to_datetime(time)).map_or(Offset::UTC, |it| it.offset())
            };
            offset(Time::MAX).cmp(&offset(Time::MIN))
        };
        let has_changes = dates.clone().take(366).any(|date| changes(zone, date).is_ne());
        let changing =
            if has_changes { zone.clone() } else { TimeZone::posix(NEW_YORK).expect("it is valid") };
        let date = dates.take(800).find(|&date| match day {
            Day::Today => true,
            Day::Sunday => date.weekday() == Weekday::Sunday,
            Day::MonthEnd => date.day() == 31 && ![7, 12].contains(&date.month()),
            Day::MonthStart => date.day() == 1,
            Day::YearEnd => (date.month(), date.day()) == (12, 31),
            Day::SummerTime => changes(&changing, date).is_gt(),
            Day::WinterTime => changes(&changing, date).is_lt(),
            Day::NextYear => date.duration_since(today).as_hours() > 366 * 24 && date.day() == 15,
        });
        let time = Time::midnight() + SignedDuration::from_micros(us.cast_signed());
        u64::try_from(zone.to_timestamp(date.unwrap_or(today).to_datetime(time)).ok()?.as_nanosecond()).ok()
    }
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::On(day, us) = *self else { return f.write_str(MORNING) };
        if day != Day::Today {
            write!(f, "{}@", DAYS[day as usize].1)?;
        }
        write!(f, "{}", Time::midnight() + SignedDuration::from_micros(us.cast_signed()))
    }
}

const SECOND_US: u64 = 1_000_000;
const DAY_US: u64 = 24 * TimeOfDay::HOUR_US;
const MORNING: &str = "morning";
const NEW_YORK: &str = "EST5EDT,M3.2.0,M11.1.0";
const DAYS: [(Day, &str); 8] = [
    (Day::Today, "today"),
    (Day::Sunday, "sunday"),
    (Day::MonthEnd, "month-end"),
    (Day::MonthStart, "month-start"),
    (Day::YearEnd, "year-end"),
    (Day::SummerTime, "summer-time"),
    (Day::WinterTime, "winter-time"),
    (Day::NextYear, "next-year"),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn start(time: &str, zone: &TimeZone) -> String {
        let date_ns = "2030-06-02T00:00Z".parse::<Timestamp>().unwrap().as_nanosecond().try_into().unwrap();
        let epoch_ns = TimeOfDay::parse(time).unwrap().epoch_ns(date_ns, zone).unwrap();
        Timestamp::from_nanosecond(epoch_ns.into()).unwrap().to_string()
    }

    #[test]
    fn a_time_is_on_the_first_such_day_in_the_local_zone() {
        let berlin = &TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        for (time, zone, expected) in [
            ("23:30", &TimeZone::UTC, "2030-06-02T23:30:00Z"),
            ("00:00:00.25", berlin, "2030-06-02T22:00:00.25Z"),
            ("month-end@12:00", &TimeZone::UTC, "2030-08-31T12:00:00Z"),
            ("month-start@12:00", &TimeZone::UTC, "2030-07-01T12:00:00Z"),
            ("year-end@23:59:59", berlin, "2030-12-31T22:59:59Z"),
            ("winter-time@01:00", berlin, "2030-10-26T23:00:00Z"),
            ("summer-time@01:00", berlin, "2031-03-30T00:00:00Z"),
            ("summer-time@01:00", &TimeZone::UTC, "2031-03-09T01:00:00Z"),
            ("next-year@12:00", &TimeZone::UTC, "2031-06-15T12:00:00Z"),
        ] {
            assert_eq!(start(time, zone), expected, "{time}");
        }
    }
}
