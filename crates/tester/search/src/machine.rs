//! The *sources of variation*: what Linux does not promise, and a seed may therefore choose.
//!
//! [`TABLE`] has one row for each. A [`Machine`] gives some or all of them a value, which is 0 on the *plain*
//! machine. It is written as `speed=4,time=23:30`, or as `plain,speed=4` if it fixes all the others too.
//!
//! The seeds choose each source independently, and in blocks of ten, each of which gets every tenth of the
//! source's range once. So even a short search has slow and fast machines, and days that end.

mod times;

use std::fmt;
use std::str::FromStr;

use ovid_agent::rng::Rng;
use ovid_engine::{Ports, Seconds, Variation, hash};
use serde::{Deserialize, Serialize};

pub use self::times::{Day, TimeOfDay};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Source {
    /// The order of a suite's tests. 0 is that of the runner, and any other value seeds a shuffle.
    Order,
    /// How many times slower than an ordinary machine it is.
    Speed,
    /// See [`TimeOfDay`].
    Time,
    Seconds,
    Listings,
    Addresses,
    Ports,
    Listeners,
    Pids,
}

/// What a seed may vary without being asked to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Nothing, so that a grade depends only on what its assignment names.
    Lab,
    /// What no correct server can depend on.
    Servers,
    /// Nearly everything, since the failures of a suite are ranked by how likely they are.
    Suite,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Machine([Option<u64>; TABLE.len()]);

struct Row {
    source: Source,
    name: &'static str,
    description: &'static str,
    /// The least that includes it. Without one, a seed chooses it only if the system's file says so.
    scope: Option<Scope>,
    /// The names of its first values.
    words: &'static [&'static str],
    /// Its other values, which are written as numbers, go up to this one.
    number_max: u64,
    /// Chooses the value for a tenth of the seeds.
    draw: fn(tenth: u64, Scope, &mut Rng) -> u64,
}

impl Source {
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().map(|row| row.source)
    }

    pub fn name(self) -> &'static str {
        self.row().name
    }

    pub fn description(self) -> &'static str {
        self.row().description
    }

    pub fn named(name: &str) -> Result<Self, String> {
        Self::all().find(|it| it.name() == name).ok_or_else(|| {
            let names: Vec<_> = Self::all().map(Self::name).collect();
            format!("`{name}` is no source of variation; expected one of {}", names.join(", "))
        })
    }

    pub fn is_in(self, scope: Scope) -> bool {
        self.row().scope.is_some_and(|least| least <= scope)
    }

    /// The value that a seed chooses. Seed 1 has the [first machine](Machine::first).
    pub fn draw(self, seed: u64, scope: Scope) -> u64 {
        if seed == 1 {
            return Machine::first().value(self);
        }
        let (block, place) = (seed.wrapping_sub(1) / 10, (seed.wrapping_sub(1) % 10) as usize);
        let mut tenths: Vec<u64> = (0..10).collect();
        // In the first block, seed 1 stands for the first tenth.
        Rng::new(hash(&(block, self.name()))).shuffle(&mut tenths[usize::from(block == 0)..]);
        (self.row().draw)(tenths[place], scope, &mut Rng::new(hash(&(self.name(), seed))))
    }

    /// The value with one of the source's names.
    pub fn value_of(self, word: &str) -> u64 {
        self.parse(word).expect("the source has a value with this name")
    }

    pub fn parse(self, text: &str) -> Result<u64, String> {
        let Row { name, words, number_max, .. } = self.row();
        if self == Self::Time {
            return TimeOfDay::parse(text).map(TimeOfDay::value);
        }
        let number = text.parse().ok().filter(|number| (1..=*number_max).contains(number));
        (0..).zip(*words).find(|(_, word)| **word == text).map(|(value, _)| value).or(number).ok_or_else(
            || {
                let numbers = (*number_max > 0).then(|| format!("a number from 1 to {number_max}"));
                let choices: Vec<_> = words.iter().map(|&word| word.to_owned()).chain(numbers).collect();
                format!("`{name}` must be {}, not `{text}`", choices.join(" or "))
            },
        )
    }

    fn format(self, value: u64) -> String {
        let word = usize::try_from(value).ok().and_then(|place| self.row().words.get(place));
        match word {
            _ if self == Self::Time => TimeOfDay::of(value).to_string(),
            Some(word) => (*word).to_owned(),
            None => value.to_string(),
        }
    }

    fn row(self) -> &'static Row {
        let row = &TABLE[self as usize];
        assert_eq!(row.source, self, "the table has the order of the sources");
        row
    }
}

impl Machine {
    /// It fixes every source at 0. Its calendar starts at noon.
    pub const PLAIN: Self = Self([Some(0); TABLE.len()]);

    /// The machine of seed 1, of the labs, and of the failures that were saved without one.
    pub fn first() -> Self {
        Self::PLAIN.with(Source::Time, TimeOfDay::Morning.value())
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn fixes(&self, source: Source) -> bool {
        self.0[source as usize].is_some()
    }

    /// 0 if it leaves the source open.
    pub fn value(&self, source: Source) -> u64 {
        self.0[source as usize].unwrap_or(0)
    }

    #[must_use]
    pub fn with(mut self, source: Source, value: u64) -> Self {
        self.0[source as usize] = Some(value);
        self
    }

    /// Takes the sources that it leaves open from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self(std::array::from_fn(|place| self.0[place].or(other.0[place])))
    }

    /// The sources in which it differs from the plain machine.
    pub fn deviations(self) -> impl Iterator<Item = Source> {
        Source::all().filter(move |&source| self.value(source) != 0)
    }

    /// For the engine. The calendar starts on the day of `date_ns`, or later, in the given time zone.
    pub fn variation(&self, date_ns: u64, zone: &jiff::tz::TimeZone) -> Variation {
        let choice = |source| usize::try_from(self.value(source)).expect("it is the place of a word");
        Variation {
            epoch_ns: TimeOfDay::of(self.value(Source::Time)).epoch_ns(date_ns, zone),
            seconds: [Seconds::Unaligned, Seconds::Ending, Seconds::Halfway][choice(Source::Seconds)],
            listings: self.value(Source::Listings),
            ports: [Ports::Consecutive, Ports::Random, Ports::Reused][choice(Source::Ports)],
            listeners: self.value(Source::Listeners),
            reuses_ids: self.value(Source::Pids) > 0,
            addresses: self.value(Source::Addresses),
            slowness: self.value(Source::Speed),
        }
    }
}

impl FromStr for Machine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut named, mut rest) = (Self::default(), Self::default());
        for part in text.split(',').map(str::trim) {
            match part.split_once('=') {
                None if part == PLAIN => rest = Self::PLAIN,
                None => return Err(format!("expected `plain` or NAME=VALUE, such as speed=4, not `{part}`")),
                Some((name, value)) => {
                    let source = Source::named(name.trim())?;
                    named = named.with(source, source.parse(value.trim())?);
                }
            }
        }
        Ok(named.or(rest))
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_whole = Source::all().all(|source| self.fixes(source));
        let shown = Source::all().filter(|&it| if is_whole { self.value(it) != 0 } else { self.fixes(it) });
        let shown = shown.map(|source| format!("{}={}", source.name(), source.format(self.value(source))));
        let parts: Vec<_> = is_whole.then(|| PLAIN.to_owned()).into_iter().chain(shown).collect();
        f.write_str(&parts.join(","))
    }
}

impl TryFrom<String> for Machine {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.is_empty() { Ok(Self::default()) } else { text.parse() }
    }
}

impl From<Machine> for String {
    fn from(machine: Machine) -> Self {
        machine.to_string()
    }
}

/// A seed for the source, in the tenths from `first` on.
fn seeded_from(first: u64, tenth: u64, rng: &mut Rng) -> u64 {
    if tenth < first { 0 } else { rng.between(1..=SEED_MAX) }
}

const PLAIN: &str = "plain";
/// It keeps a replay's command short.
const SEED_MAX: u64 = 9999;
const TABLE: [Row; 9] = [
    Row {
        source: Source::Order,
        name: "order",
        description: "the order of the tests",
        scope: Some(Scope::Suite),
        words: &["written"],
        number_max: u64::MAX,
        draw: |tenth, _, rng| seeded_from(8, tenth, rng),
    },
    Row {
        source: Source::Speed,
        name: "speed",
        description: "the machine's speed",
        scope: Some(Scope::Suite),
        words: &["instant"],
        number_max: 1000,
        draw: |tenth, _, rng| match tenth {
            6 => rng.between(1..=4),
            7 => rng.between(5..=8),
            8 => rng.between(9..=12),
            9 => rng.between(13..=24),
            _ => 0,
        },
    },
    Row {
        source: Source::Time,
        name: "time",
        description: "the time of day",
        scope: Some(Scope::Servers),
        words: &[],
        number_max: 0,
        draw: |tenth, scope, rng| {
            let draw = if scope == Scope::Suite { TimeOfDay::for_suite } else { TimeOfDay::for_servers };
            draw(tenth, rng).value()
        },
    },
    // It steps the calendar as a runner announces a test, which fails another one that times itself.
    Row {
        source: Source::Seconds,
        name: "seconds",
        description: "the end of a second",
        scope: None,
        words: &["unaligned", "ending", "halfway"],
        number_max: 0,
        draw: |tenth, _, _| u64::from(tenth >= 2),
    },
    Row {
        source: Source::Listings,
        name: "listings",
        description: "the order of a folder's entries",
        scope: Some(Scope::Servers),
        words: &["fixed"],
        number_max: u64::MAX,
        draw: |tenth, _, rng| seeded_from(1, tenth, rng),
    },
    Row {
        source: Source::Addresses,
        name: "addresses",
        description: "the addresses of objects",
        scope: Some(Scope::Servers),
        words: &["fixed"],
        number_max: u64::MAX,
        draw: |tenth, _, rng| seeded_from(1, tenth, rng),
    },
    Row {
        source: Source::Ports,
        name: "ports",
        description: "the choice of free ports",
        scope: Some(Scope::Servers),
        words: &["consecutive", "random", "reused"],
        number_max: 0,
        draw: |tenth, _, _| u64::from(tenth >= 1) + u64::from(tenth >= 7),
    },
    Row {
        source: Source::Listeners,
        name: "listeners",
        description: "the choice among the sockets with SO_REUSEPORT",
        scope: Some(Scope::Servers),
        words: &["in-turn"],
        number_max: u64::MAX,
        draw: |tenth, _, rng| seeded_from(1, tenth, rng),
    },
    // Linux first uses all other ids, and supervisors rightly rely on that.
    Row {
        source: Source::Pids,
        name: "pids",
        description: "the reuse of process ids",
        scope: None,
        words: &["fresh", "reused"],
        number_max: 0,
        draw: |tenth, _, _| u64::from(tenth == 9),
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    fn of_seed(seed: u64) -> Machine {
        Source::all().fold(Machine::default(), |all, it| all.with(it, it.draw(seed, Scope::Suite)))
    }

    #[test]
    fn a_machine_is_read_as_it_is_written() {
        for machine in (1..300).map(of_seed) {
            assert_eq!(machine.to_string().parse(), Ok(machine));
        }
        for text in ["plain", "plain,speed=4", "speed=instant,ports=reused", "time=month-end@23:30:00"] {
            assert_eq!(text.parse::<Machine>().unwrap().to_string(), text);
        }
        assert_eq!("speed=4, plain".parse(), Ok(Machine::PLAIN.with(Source::Speed, 4)));
        for wrong in ["", "speed", "sped=3", "speed=0", "speed=1001", "ports=1", "time=24:00", "time=x@1:00"]
        {
            assert!(wrong.parse::<Machine>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn each_ten_seeds_have_every_kind_of_machine() {
        assert_eq!(of_seed(1), Machine::first());
        for first in (1..100).step_by(10) {
            let count =
                |source: Source| (first..first + 10).filter(|&it| of_seed(it).value(source) > 0).count();
            assert_eq!(
                [Source::Order, Source::Speed, Source::Seconds, Source::Pids].map(count),
                [2, 4, 8, 1]
            );
        }
    }
}
