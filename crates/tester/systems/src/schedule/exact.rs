//! A fault that leaves nothing to the seed, as `--fault` names it. An experiment changes one of its fields.
//!
//! It is written as `KIND,HOSTS,at=SECONDS`, followed by whatever else is not the default. `+` separates
//! hosts, and a link is `FROM/TO`.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use ovid_agent::time::Time;
use ovid_cluster::{Fault, Kind, Synced, micros};
use ovid_engine::Position;
use ovid_engine::links::Cut;
use ovid_search::{exact_seconds, parse_seconds};

use super::{Entry, Start, plan};
use crate::file::System;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ExactFault {
    pub(crate) start: Position,
    pub(crate) fault: Fault,
}

/// The entries of some flags, in their order. It checks that the system allows them.
pub(crate) fn read_all(system: &System, seed: u64, flags: &[String]) -> anyhow::Result<Vec<Entry>> {
    let read =
        |flag: &String| ExactFault::read(system, seed, flag).with_context(|| format!("--fault {flag}"));
    let all = flags.iter().map(read).collect::<anyhow::Result<Vec<_>>>()?;
    let destructive = all.iter().filter(|it| it.fault.kind.destroys_data());
    ensure!(destructive.count() <= 1, "--fault: a run has at most one fault that destroys data");
    Ok(entries(system, &all))
}

/// The entries of some faults, in their order. They have only what their flags say, so that a replay has the
/// same run.
pub(crate) fn entries(system: &System, faults: &[ExactFault]) -> Vec<Entry> {
    let entry = |ExactFault { start, fault }: &ExactFault| {
        let (kind, mut fault) = (fault.kind, Fault { is_long: true, ..fault.clone() });
        if kind.cuts_links() {
            fault.victims.clear();
            fault.cuts = fault.links().flat_map(|link| plan::cuts_of(kind, link)).collect();
        }
        if !kind.has_amounts() {
            fault.amounts_ms = vec![0; fault.victims.len()];
        }
        if !has_choices(kind) {
            fault.seed = 0;
        }
        fault.text = plan::describe(system, &fault);
        Entry { fault, start: Start::Exact(*start) }
    };
    let mut faults: Vec<_> = faults.iter().collect();
    faults.sort_by_key(|it| it.start);
    faults.into_iter().map(entry).collect()
}

/// The flags of the exact ones among some entries.
pub(crate) fn flags(system: &System, entries: &[Entry]) -> impl Iterator<Item = String> {
    entries.iter().filter_map(|Entry { fault, start }| {
        let &Start::Exact(start) = start else { return None };
        Some(ExactFault { start, fault: fault.clone() }.flag(system))
    })
}

/// Whether the seed of such a fault decides anything.
pub(crate) fn has_choices(kind: Kind) -> bool {
    matches!(kind, Kind::Corrupt | Kind::Truncate | Kind::SyncError | Kind::Quorum)
}

impl ExactFault {
    pub(crate) fn duration(&self) -> Duration {
        self.fault.duration()
    }

    pub(crate) fn flag(&self, system: &System) -> String {
        let Self { start, fault } = self;
        let (kind, name) = (fault.kind, |host| system.name(host));
        let hosts = if kind.cuts_links() {
            joined(fault.links().map(|(from, to)| format!("{}/{}", name(from), name(to))))
        } else {
            joined(fault.victims.iter().copied().map(name))
        };
        let words = [
            Some(format!(
                "{},{hosts},at={}",
                system.fault_name(kind),
                exact_seconds(start.at.since(Time::ZERO))
            )),
            (start.steps > 0).then(|| format!("steps={}", start.steps)),
            (fault.duration_us > 0).then(|| format!("for={}", exact_seconds(self.duration()))),
            kind.has_amounts().then(|| format!("ms={}", joined(&fault.amounts_ms))),
            kind.hits_datagrams().then(|| format!("percent={}", fault.percent)),
            has_choices(kind).then(|| format!("seed={}", fault.seed)),
            (fault.withheld > 0).then(|| format!("withheld={}", fault.withheld)),
            (fault.cut == Cut::Reject).then(|| "refuses".to_owned()),
            fault.is_staggered.then(|| "staggered".to_owned()),
            (fault.takes_all && kind == Kind::PowerLoss).then(|| "total".to_owned()),
            match &fault.synced {
                Synced::Files(files) => (!files.is_empty()).then(|| format!("synced={}", joined(files))),
                Synced::Everything => Some("synced=all".to_owned()),
            },
        ];
        words.into_iter().flatten().collect::<Vec<_>>().join(",")
    }

    fn read(system: &System, seed: u64, flag: &str) -> anyhow::Result<Self> {
        let mut words = flag.split(',');
        let (name, hosts) = words.next().zip(words.next()).context(EXPECTED)?;
        let kind = system.faults().into_iter().find(|&kind| system.fault_name(kind) == name);
        let kind = kind.with_context(|| format!("the system's `faults` do not include `{name}`"))?;
        ensure!(
            kind != Kind::ClockSkew,
            "clocks are skewed before the servers start, so only a seed does that"
        );
        ensure!(words.clone().any(|word| word.starts_with("at=")), EXPECTED);
        let mut exact = Self { start: Position::default(), fault: Fault::empty(kind) };
        exact.read_hosts(system, &plan::targets(system, seed, kind), hosts)?;
        for word in words {
            exact.read_word(word).with_context(|| format!("`{word}` means nothing for this fault"))?;
        }
        let fault = &exact.fault;
        ensure!(fault.amounts_ms.len() == fault.victims.len(), "`ms` needs a number for each victim");
        ensure!(fault.duration_us <= micros(system.longest_fault), "it lasts longer than `longest-fault`");
        Ok(exact)
    }

    fn read_hosts(&mut self, system: &System, targets: &[u32], text: &str) -> anyhow::Result<()> {
        let (kind, fault) = (self.fault.kind, &mut self.fault);
        let host = |name| plan::host_named(system, name).map_err(|why| anyhow!(why));
        if kind.cuts_links() {
            for link in text.split('+') {
                let Some((from, to)) = link.split_once('/') else { bail!("a link is written as FROM/TO") };
                let (from, to) = (host(from)?, host(to)?);
                ensure!(plan::may_cut(targets, (from, to)), "the system does not allow this fault on {link}");
                fault.cuts.extend(plan::cuts_of(kind, (from, to)));
            }
        } else {
            fault.victims = text.split('+').map(host).collect::<Result<_, _>>()?;
            plan::check_victims(system, kind, targets, &fault.victims).map_err(|why| anyhow!(why))?;
        }
        fault.amounts_ms = vec![0; fault.victims.len()];
        Ok(())
    }

    fn read_word(&mut self, word: &str) -> Option<()> {
        let (kind, fault) = (self.fault.kind, &mut self.fault);
        match word.split_once('=').unwrap_or((word, "")) {
            ("at", seconds) => self.start.at = Time::ZERO + parse_seconds(seconds)?,
            ("steps", count) => self.start.steps = count.parse().ok()?,
            ("for", seconds) => fault.duration_us = micros(parse_seconds(seconds)?),
            ("ms", amounts) if kind.has_amounts() => {
                let amounts = amounts.split('+').map(|it| it.parse::<i32>().ok().map(i64::from));
                fault.amounts_ms = amounts.collect::<Option<_>>()?;
            }
            ("percent", share) if kind.hits_datagrams() => {
                fault.percent = share.parse().ok().filter(|&it| it <= 100)?;
            }
            ("seed", seed) => fault.seed = seed.parse().ok()?,
            ("withheld", count) => fault.withheld = count.parse().ok()?,
            ("refuses", "") if kind == Kind::Partition => fault.cut = Cut::Reject,
            ("staggered", "") if matches!(kind, Kind::Kill | Kind::PowerLoss) => fault.is_staggered = true,
            ("total", "") if kind == Kind::PowerLoss => fault.takes_all = true,
            ("synced", "all") if kind == Kind::PowerLoss => fault.synced = Synced::Everything,
            ("synced", files) if kind == Kind::PowerLoss => {
                fault.synced =
                    Synced::Files(files.split('+').map(|it| it.parse().ok()).collect::<Option<_>>()?);
            }
            _ => return None,
        }
        Some(())
    }
}

fn joined(words: impl IntoIterator<Item: ToString>) -> String {
    words.into_iter().map(|it| it.to_string()).collect::<Vec<_>>().join("+")
}

const EXPECTED: &str = "expected a fault as a failure prints it, such as pause,n1,at=1.682384,for=1.5";

#[cfg(test)]
mod tests {
    use super::*;

    fn read(flag: &str) -> anyhow::Result<String> {
        let source = "faults = ['partition', 'delay', 'power-loss']\n[[servers]]\nnames = ['a', 'b']\nrun = 'a'\n\
                      [[servers]]\nname = 'db'\nrun = 'a'\nfaults = []\n[test]\nrun = 'b'";
        let system = System::parse(source, "".as_ref()).unwrap();
        Ok(ExactFault::read(&system, 1, flag)?.flag(&system))
    }

    #[test]
    fn a_fault_is_read_as_it_is_written() {
        for flag in [
            "partition,a/b+a/db,at=1.5,for=0.000002,refuses",
            "delay,b+a,at=2,for=1,ms=5+1024",
            "power-loss,a+b,at=0.25,withheld=2,staggered,total,synced=7+9",
            "power-loss,a,at=3,steps=1,synced=all",
        ] {
            assert_eq!(read(flag).unwrap(), flag);
        }
    }

    #[test]
    fn a_fault_that_the_system_does_not_allow_is_refused() {
        for (flag, why) in [
            ("kill,a,at=1", "do not include `kill`"),
            ("power-loss,db,at=1", "does not allow this fault on db"),
            ("power-loss,c,at=1", "no host `c`"),
            ("power-loss,a", "expected a fault"),
            ("power-loss,a,at=1,for=9999", "longest-fault"),
            ("partition,a,at=1", "FROM/TO"),
            ("delay,a+b,at=1,ms=5", "a number for each victim"),
            ("delay,a,at=1,total", "`total` means nothing"),
        ] {
            assert!(read(flag).unwrap_err().to_string().contains(why), "{flag}");
        }
    }
}
