//! What a failure needs of the holds of threads: a switch, a stall at one line, or only time.

use std::time::Duration;

use ovid_search::{LeastHolds, Need as Kind, Source};
use ovid_suites::totals::Likelihood;

use super::demands::{Demand, ORDINARY_SLOWNESS_MAX};
use super::needs::{Need, Reduction, Stop, slower};
use crate::schedule::{Case, Schedule};

impl Reduction<'_> {
    /// The test fails in the `whole` case, and not without its holds.
    pub(super) fn of_holds(&mut self, whole: Case) -> Result<Need, Stop> {
        let plain = Case { machine: self.base, ..whole.clone() };
        let case = if self.fails(&plain)? { plain } else { whole };
        let Some(least) = self.oracle.least_holds(&case, self.test).map_err(Stop::Error)? else {
            self.answer(&case)?;
            return self.conclude(Demand::Coincidence, "some holds of its threads", &case, None);
        };
        let (mut likelihood, mut what) = describe(&least);
        let slowness = case.machine.value(Source::Speed);
        // A race may only happen to have come about on this machine, but a margin is used up by it.
        let is_excessive =
            least.need == Kind::Delay && slowness > ORDINARY_SLOWNESS_MAX.max(self.base.value(Source::Speed));
        if slowness != self.base.value(Source::Speed) && least.need != Kind::Switch {
            what = format!("{what}, on {}", slower(slowness));
            let (of_slowness, _) = Demand::Slowness(slowness).rank();
            likelihood =
                likelihood.max(if is_excessive { of_slowness } else { of_slowness.min(Likelihood::Rare) });
        }
        // A point follows the clock, so it may well survive the other sources.
        let machine = self.base.with(Source::Speed, slowness);
        let plainer = Case { machine, ..least.case.clone() };
        let case = if self.fails(&plainer)? { plainer } else { least.case.clone() };
        self.answer(&case)?;
        let need = self.conclude(
            Demand::Holds(likelihood, least.total),
            what,
            &case,
            Some(case.without_last_hold()),
        )?;
        Ok(Need { excess: is_excessive.then_some(Source::Speed), ..need })
    }
}

/// A stall at one line is a window in the program, and a defect however rarely a thread stops there. Time
/// that may pass anywhere only uses up a margin, which the test's author has chosen.
fn describe(
    LeastHolds { need, count, total, unbroken, length, place, .. }: &LeastHolds<Schedule>,
) -> (Likelihood, String) {
    let (place, ms) =
        (place.rsplit('/').next().unwrap_or(place), |it: &Duration| it.as_micros().div_ceil(1000));
    let up_to = |duration: Duration, most| match duration {
        _ if duration <= TIME_SLICE => Likelihood::Common,
        _ if duration <= most => Likelihood::Rare,
        _ => Likelihood::Unlikely,
    };
    let earlier = if *count > 1 { ", after earlier holds" } else { "" };
    match need {
        Kind::Switch => (Likelihood::Common, format!("a switch of threads at {place}{earlier}")),
        // The stalls just before it may have used up most of a timeout.
        Kind::Stall if *unbroken > STALL_MAX && unbroken > length => {
            (Likelihood::Unlikely, format!("stalls of {} ms in a row, the last at {place}", ms(unbroken)))
        }
        Kind::Stall => {
            (up_to(*length, STALL_MAX), format!("one stall of {} ms at {place}{earlier}", ms(length)))
        }
        Kind::Delay => (up_to(*total, DELAY_MAX), format!("{} ms of delay in all", ms(total))),
        Kind::Unknown => {
            (Likelihood::Rare, format!("holds of up to {} ms in all, the last at {place}", ms(total)))
        }
    }
}

/// What a thread loses whenever another one takes its CPU.
const TIME_SLICE: Duration = Duration::from_millis(4);
/// What it loses if several do so in a row.
const DELAY_MAX: Duration = Duration::from_millis(20);
/// A container with a tenth of a CPU stands still for this long in each period of its quota. No quota takes
/// the whole period of 100 ms, which is also the commonest timeout in tests.
const STALL_MAX: Duration = Duration::from_millis(90);
