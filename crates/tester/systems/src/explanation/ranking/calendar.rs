//! What a failure needs of the calendar: a day, some hours, or the end of a second.

use jiff::Timestamp;
use jiff::civil::DateTime;
use ovid_agent::text::listed;
use ovid_cluster::micros;
use ovid_search::{Answer, Day, Edge, Source, TimeOfDay, bisect};

use super::demands::Demand;
use super::needs::{Need, Reduction, Stop, with};
use crate::schedule::Case;

impl Reduction<'_> {
    pub(super) fn of_seconds(&mut self, case: &Case) -> Result<Need, Stop> {
        let halfway = with(case, Source::Seconds, Source::Seconds.value_of("halfway"));
        if self.fails(&halfway)? {
            let without = Some(self.without(Source::Seconds, case));
            return self.conclude(Demand::Excess, "about a second to pass before it begins", case, without);
        }
        let what = "a second or a millisecond that ends at the wrong moment, or the brief waits for that";
        let need = self.conclude(Demand::Coincidence, what, case, Some(halfway))?;
        let evidence =
            need.passing.is_some().then(|| "It passes if it begins in the middle of a second.".to_owned());
        Ok(Need { evidence: Vec::from_iter(evidence), ..need })
    }

    pub(super) fn of_time(&mut self, case: &Case) -> Result<Need, Stop> {
        let on = |day, us| with(case, Source::Time, TimeOfDay::On(day, us).value());
        let (day, us) = match TimeOfDay::of(case.machine.value(Source::Time)) {
            TimeOfDay::On(day, us) => (day, us),
            TimeOfDay::Morning => {
                let start = self.start(case);
                (Day::Today, micros(start.duration_since(start.start_of_day()).unsigned_abs()))
            }
        };
        let noon = Some(self.without(Source::Time, case));
        if !self.fails(&on(Day::Today, us))? {
            let date = self.start_of(case);
            return if self.fails(&on(Day::NextYear, us))? {
                let later = self.start_of(&on(Day::NextYear, us));
                let need = self.conclude(Demand::Excess, format!("a later date: {date}"), case, noon)?;
                Ok(need.because(format!("It also fails on {later}, so something expires.")))
            } else {
                let what = format!("{}: {date}", day.description());
                self.conclude(Demand::Coincidence, what, case, Some(on(Day::Today, us)))
            };
        }
        let fraction = on(Day::Today, TimeOfDay::NOON_US + us % SECOND_US);
        if self.fails(&fraction)? {
            let what = "a start at a certain fraction of a second";
            return self.conclude(Demand::FractionOfSecond, what, &fraction, noon);
        }
        self.of_hours(&on(Day::Today, us), us)
    }

    /// `case` starts today at `us`. The experiments start at half past, and are counted from noon.
    fn of_hours(&mut self, case: &Case, us: u64) -> Result<Need, Stop> {
        let time = |hour: u64| (hour + 11) % 24 * TimeOfDay::HOUR_US + TimeOfDay::HOUR_US / 2;
        let at = |hour| with(case, Source::Time, TimeOfDay::On(Day::Today, time(hour)).value());
        let own = (us / TimeOfDay::HOUR_US + 12) % 24 + 1;
        let (mut failing, mut others) = (vec![us], Vec::new());
        if self.fails(&at(own))? {
            failing.clear();
            // Most such failures last for one hour, so the neighbour comes first.
            for (end, neighbour) in [(0, own - 1), (25, own + 1)] {
                let edge =
                    bisect(Edge::new(own, end), Some(neighbour), |hour| self.answer(&at(hour)).map(Some))?;
                failing.push(time(edge.fails));
                others.extend((edge.beyond != end).then_some(edge.beyond));
            }
            failing.dedup();
        } else {
            others.push(own);
        }
        let mut passing = Vec::new();
        for hour in others {
            passing.extend((self.answer(&at(hour))? == Answer::Passes).then_some(time(hour)));
        }
        let noon = self.without(Source::Time, case);
        passing.extend((self.answer(&noon)? == Answer::Passes).then_some(TimeOfDay::NOON_US));
        let list = |times: &[u64]| listed(times.iter().map(|&us| clock(us)));
        let passes =
            if passing.is_empty() { String::new() } else { format!(", passes at {}", list(&passing)) };
        let what = format!("a time of day: fails at {}{passes}", list(&failing));
        let demand = if failing == [us] { Demand::Coincidence } else { Demand::HoursOfDay };
        self.conclude(demand, what, case, Some(noon))
    }

    /// Such as "Sunday 2030-06-02 at 23:30:00".
    pub(super) fn start_of(&self, case: &Case) -> String {
        self.start(case).strftime("%A %F at %T").to_string()
    }

    /// The local time at which the calendar of a case starts.
    fn start(&self, case: &Case) -> DateTime {
        let (date_ns, zone) = (self.setting.epoch_ns, &self.setting.zone);
        let epoch_ns =
            TimeOfDay::of(case.machine.value(Source::Time)).epoch_ns(date_ns, zone).unwrap_or(date_ns);
        zone.to_datetime(Timestamp::from_nanosecond(epoch_ns.into()).expect("it is before the year 9999"))
    }
}

/// Such as 23:30 or 23:59:58.
fn clock(us: u64) -> String {
    let text = TimeOfDay::On(Day::Today, us / SECOND_US * SECOND_US).to_string();
    text.strip_suffix(":00").unwrap_or(&text).to_owned()
}

const SECOND_US: u64 = 1_000_000;
