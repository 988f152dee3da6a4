//! Chooses the machine of a run: which [sources of variation](Source) its seed decides, and which the
//! system's file or the command has fixed.

use jiff::tz::TimeZone;
use ovid_search::{Machine, Scope, Source};
use ovid_suites::Suite;

use crate::file::System;
use crate::run::starts;
use crate::schedule::Case;

/// Every source has a value in it.
pub(crate) fn of(system: &System, case: &Case) -> Machine {
    let scope = scope(system);
    // The servers' start may be shared, and a machine cannot change under them.
    let seed = starts::start_of(system, case.seed).unwrap_or(case.seed);
    let has_order = system.test.suite.as_ref().is_some_and(Suite::is_plain);
    let is_drawn = |source: Source| {
        system.machines.varied.contains(&source)
            || source.is_in(scope) && !(source == Source::Time && system.has_date)
    };
    let drawn = Source::all().filter(|&source| is_drawn(source) && (source != Source::Order || has_order));
    let drawn = drawn.fold(Machine::first(), |all, source| all.with(source, source.draw(seed, scope)));
    case.machine.or(system.machines.fixed).or(drawn)
}

/// The plain machine, apart from what the user has fixed, such as with `flag`.
pub(crate) fn base(system: &System, flag: Machine) -> Machine {
    flag.or(system.machines.fixed).or(if system.has_date { Machine::first() } else { Machine::PLAIN })
}

/// The time zone of the hosts.
pub(crate) fn zone(system: &System) -> TimeZone {
    if system.inherits { TimeZone::system() } else { TimeZone::UTC }
}

/// What `--machine` must fix in a replay of the case. That also names the date, which would keep the seed
/// from choosing the time.
pub(crate) fn for_replay(system: &System, case: &Case) -> Machine {
    let time = of(system, case).value(Source::Time);
    let is_lost = system.inherits && !system.has_date && time != Machine::first().value(Source::Time);
    if is_lost { case.machine.with(Source::Time, time) } else { case.machine }
}

pub(crate) fn scope(system: &System) -> Scope {
    if system.machines.is_graded {
        Scope::Lab
    } else if system.is_plain_suite() && !system.has_servers() {
        Scope::Suite
    } else {
        Scope::Servers
    }
}
