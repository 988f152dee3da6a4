//! One fault, as plain data. It does not say when it begins.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::text::listed;
use ovid_engine::links;

use crate::blueprint::{Blueprint, Kind};

#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    pub number: u64,
    pub kind: Kind,
    pub duration_us: u64,
    /// Whether it lasts for its whole duration even after the time limit.
    pub is_long: bool,
    /// The hosts that it hits.
    pub victims: Vec<u32>,
    /// The sender and the receiver of each link that a partition cuts.
    pub cuts: Vec<(u32, u32)>,
    pub cut: links::Cut,
    /// For each server, the delay of its messages or the offset of its clock.
    pub amounts_ms: Vec<i64>,
    /// The share of the datagrams that it drops or duplicates.
    pub percent: u8,
    /// The last so many messages of a victim's step count as not sent yet, if the fault begins
    /// right after that step. A crash loses them, and a pause delays them.
    pub withheld: usize,
    /// Whether a power loss takes all unsynced changes, instead of a random part.
    pub takes_all: bool,
    /// What becomes durable just before a power loss.
    pub synced: Synced,
    /// Whether a majority of the servers restarts at once after a crash, and the last victims only later.
    pub is_staggered: bool,
    /// For the choices that depend on the state of the victim.
    pub seed: u64,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Synced {
    /// These files of the first victim, by their [numbers](ovid_engine::DiskUse::file).
    Files(Vec<u64>),
    Everything,
}

impl Fault {
    /// A fault that hits nothing.
    pub fn empty(kind: Kind) -> Self {
        Self {
            number: 0,
            kind,
            duration_us: 0,
            is_long: false,
            victims: Vec::new(),
            cuts: Vec::new(),
            cut: links::Cut::Drop,
            amounts_ms: Vec::new(),
            percent: 0,
            withheld: 0,
            takes_all: false,
            synced: Synced::Files(Vec::new()),
            is_staggered: false,
            seed: 0,
            text: String::new(),
        }
    }

    pub fn duration(&self) -> Duration {
        Duration::from_micros(self.duration_us)
    }

    /// `sides` says what a partition separates.
    pub fn describe(&self, blueprint: &Blueprint, sides: &str) -> String {
        let &Self { kind, duration_us, percent, .. } = self;
        let names = listed(self.victims.iter().map(|&host| blueprint.name(host)));
        let subject = match kind {
            _ if self.cut == links::Cut::Reject => format!("{sides}, refusing connections"),
            _ if kind.cuts_links() => sides.to_owned(),
            _ if kind.has_amounts() => {
                let each = self.victims.iter().zip(&self.amounts_ms);
                listed(each.map(|(&id, amount)| format!("{} by {amount} ms", blueprint.name(id))))
            }
            Kind::Drop | Kind::Duplicate => format!("{percent} % of the datagrams of {names}"),
            Kind::Quorum => format!("schedule among {names}"),
            _ => names,
        };
        let (name, seconds) = (blueprint.fault_name(kind), Duration::from_micros(duration_us).as_secs_f64());
        match duration_us {
            _ if matches!(kind, Kind::Reset | Kind::ClockSkew) => format!("{name} {subject}"),
            0 if kind.restarts() => format!("{name} {subject}, restarting at once"),
            ..100_000 => format!("{name} {subject}, for up to {seconds:.3} s"),
            _ => format!("{name} {subject}, for up to {seconds:.1} s"),
        }
    }

    /// The links that it cuts. Those of a symmetric partition appear once.
    pub fn links(&self) -> impl Iterator<Item = (u32, u32)> {
        self.cuts.iter().copied().filter(|(from, to)| self.kind != Kind::Partition || from < to)
    }
}

/// Each order of magnitude is about equally likely. `least` must be positive.
pub fn log_uniform(least: u64, most: u64, rng: &mut Rng) -> u64 {
    let low = least << rng.below((most.saturating_sub(1) / least).max(1).ilog2().saturating_add(1).into());
    rng.between(low..=most.clamp(low, 2 * low))
}

pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
