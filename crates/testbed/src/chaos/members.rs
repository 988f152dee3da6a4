//! The members of an overlay as processes, each on a host of its own, and the faults that are injected into them.
//!
//! With network namespaces each host has its own network and address. Without them all hosts are this one, and have different ports.

pub mod faults;
pub mod hosts;
pub mod journal;

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, anyhow, bail};
use rustix::process::Signal;

use self::faults::{Fault, Moving, PlannedFault};
use self::hosts::{FREE, Hosts};
use self::journal::{Journal, What, mark_start};
use super::faults::FaultKind;
use super::network::Network;
use super::servers::{check, launch, own_program};
use super::{Options, Progress};
use crate::bench::groups::Group;
use crate::bench::stats;

/// What the members are.
pub trait Service {
    /// The arguments that start a member. Its data is in the folder `data`, which is empty at first and after a wipe.
    fn arguments(&self, hosts: &Hosts, member: usize, data: &Path) -> Vec<OsString>;

    /// The data of a member was deleted. It does not run.
    fn wiped(&self, member: usize);
}

/// All members of a run.
#[derive(Debug)]
pub struct Members<S> {
    service: S,
    hosts: Arc<Hosts>,
    journal: Arc<Journal>,
    folder: PathBuf,
    network: Option<Network>,
    running: Vec<Option<Group>>,
    /// Numbers of addresses that no host has. The one that is free for the longest time is taken first.
    free: VecDeque<usize>,
}

/// How long a member may take to stop in order.
const STOP_LIMIT: Duration = Duration::from_secs(10);
const STEP: Duration = Duration::from_millis(10);

impl<S: Service> Members<S> {
    /// Prepares the hosts. Starts nothing yet.
    pub fn new(options: &Options, journal: &Arc<Journal>, service: S) -> anyhow::Result<Self> {
        let members = options.servers;
        let has_namespaces = options.kinds.contains(&FaultKind::Cut);
        let network = has_namespaces.then(|| Network::create(members)).transpose()?;
        if let Some(network) = &network {
            network.add_other_side()?;
            (0..members).try_for_each(|member| network.set_address(member, member))?;
        }
        Ok(Self {
            service,
            hosts: Arc::new(Hosts::new(members, options.base_port, has_namespaces)),
            journal: Arc::clone(journal),
            folder: options.folder.clone(),
            network,
            running: (0..members).map(|_| None).collect(),
            free: (members..members + FREE).collect(),
        })
    }

    pub fn hosts(&self) -> &Arc<Hosts> {
        &self.hosts
    }

    /// The logs of all members.
    pub fn logs(&self) -> Vec<PathBuf> {
        (0..self.hosts.count()).map(|member| self.log(member)).collect()
    }

    pub fn start_all(&mut self) -> anyhow::Result<()> {
        (0..self.hosts.count()).try_for_each(|member| self.start(member))
    }

    /// Fails if a member has ended by itself.
    pub fn check(&self) -> anyhow::Result<()> {
        let mut members = self.running.iter().enumerate();
        members.try_for_each(|(member, group)| check(group.as_ref(), &name_of(member), &self.folder))
    }

    /// Injects these faults, and repairs all of them. Returns the number of each kind.
    pub fn inject_all(
        &mut self,
        faults: &[PlannedFault],
        kinds: &[FaultKind],
        progress: &Progress<'_>,
    ) -> anyhow::Result<Vec<(FaultKind, u64)>> {
        let begun = Instant::now();
        let mut counts: BTreeMap<FaultKind, u64> = kinds.iter().map(|kind| (*kind, 0)).collect();
        let steps = faults
            .iter()
            .enumerate()
            .flat_map(|(number, planned)| [(planned.from, number, false), (planned.until, number, true)]);
        let mut steps: Vec<(Duration, usize, bool)> = steps.collect();
        steps.sort_unstable();
        for (at, number, is_over) in steps {
            while begun.elapsed() < at {
                thread::sleep(at.saturating_sub(begun.elapsed()).min(CHECK_PERIOD));
                self.check()?;
            }
            let fault = &faults[number].fault;
            if is_over {
                self.repair(fault)?;
                self.journal.write(&format!("end of: {fault}"));
            } else {
                progress(begun.elapsed(), &fault.to_string());
                self.journal.write(&fault.to_string());
                *counts.entry(fault.kind()).or_default() += 1;
                self.inject(fault)?;
            }
        }
        Ok(counts.into_iter().collect())
    }

    fn inject(&mut self, fault: &Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill(members) => members.iter().for_each(|member| self.kill(*member)),
            Fault::Freeze(member) => {
                self.journal.add(What::Frozen(*member));
                self.signal(*member, Signal::STOP)?;
            }
            Fault::Cut(members) => {
                let network = self.network.as_ref().context("the hosts have no networks that can be cut")?;
                for &member in members {
                    let is_alone = members.len() == 1;
                    self.journal
                        .add(What::Part { member, part: if is_alone { own_part(member) } else { 1 } });
                    if is_alone { network.cut(member) } else { network.split_off(member) }?;
                }
            }
            Fault::Wipe(member) => {
                self.kill(*member);
                let data = self.data(*member);
                fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()))?;
                self.journal.add(What::Wiped(*member));
                self.service.wiped(*member);
            }
            Fault::Move(member, Moving::Stopped) => self.stop(*member)?,
            Fault::Move(member, Moving::Running) if self.network.is_some() => {
                self.journal.add(What::Part { member: *member, part: own_part(*member) });
                self.change_address(*member)?;
                self.journal.add(What::Part { member: *member, part: 0 });
            }
            Fault::Move(member, _) => self.kill(*member),
        }
        Ok(())
    }

    fn repair(&mut self, fault: &Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill(members) => members.iter().try_for_each(|member| self.start(*member)),
            Fault::Freeze(member) => {
                self.signal(*member, Signal::CONT)?;
                self.journal.add(What::Resumed(*member));
                Ok(())
            }
            Fault::Cut(members) => {
                let network = self.network.as_ref().context("the hosts have no networks that can be cut")?;
                for &member in members {
                    if members.len() == 1 { network.connect(member) } else { network.rejoin(member) }?;
                    self.journal.add(What::Part { member, part: 0 });
                }
                Ok(())
            }
            Fault::Wipe(member) => self.start(*member),
            Fault::Move(_, Moving::Running) if self.network.is_some() => Ok(()),
            Fault::Move(member, _) => {
                self.change_address(*member)?;
                self.start(*member)
            }
        }
    }

    fn change_address(&mut self, member: usize) -> anyhow::Result<()> {
        let number = self.free.pop_front().context("some addresses are always free")?;
        if let Some(network) = &self.network {
            network.set_address(member, number)?;
        }
        self.free.push_back(self.hosts.set_address(member, number));
        self.journal.write(&format!("{} is at {} now", name_of(member), self.hosts.address(member)));
        Ok(())
    }

    fn kill(&mut self, member: usize) {
        self.journal.add(What::Down { member, life: self.hosts.life(member) });
        self.running[member] = None;
    }

    /// Stops a member by SIGTERM, so that it leaves in order.
    fn stop(&mut self, member: usize) -> anyhow::Result<()> {
        self.journal.add(What::Down { member, life: self.hosts.life(member) });
        self.signal(member, Signal::TERM)?;
        let begun = Instant::now();
        while self.running[member].as_ref().is_some_and(|group| group.leader_end().is_none()) {
            if begun.elapsed() > STOP_LIMIT {
                bail!("{} has not ended within {STOP_LIMIT:?} after SIGTERM", name_of(member));
            }
            thread::sleep(STEP);
        }
        self.running[member] = None;
        Ok(())
    }

    fn signal(&self, member: usize, signal: Signal) -> anyhow::Result<()> {
        self.running[member].as_ref().context("the member does not run")?.signal(signal)
    }

    /// Starts a member with the data on its disk.
    fn start(&mut self, member: usize) -> anyhow::Result<()> {
        let program = own_program()?;
        let mut command = match &self.network {
            Some(network) => network.command(member, &program),
            None => Command::new(program),
        };
        let life = self.hosts.begin_life(member);
        mark_start(&self.log(member), life)?;
        // Other settings of the log would leave out what this run reads there.
        command.env_remove("RUST_LOG").args(self.service.arguments(&self.hosts, member, &self.data(member)));
        self.running[member] = Some(launch(&mut command, &name_of(member), &self.folder)?);
        Ok(())
    }

    fn data(&self, member: usize) -> PathBuf {
        self.folder.join("data").join(name_of(member))
    }

    fn log(&self, member: usize) -> PathBuf {
        log_of(&self.folder, member)
    }
}

/// Calls a function for each member, all at the same time. Each call has a thread of its own, which can enter the member's host.
pub fn on_each<T: Send>(
    members: usize,
    ask: impl Fn(usize) -> anyhow::Result<T> + Sync,
) -> Vec<anyhow::Result<T>> {
    thread::scope(|scope| {
        let ask = &ask;
        let threads: Vec<_> = (0..members).map(|member| scope.spawn(move || ask(member))).collect();
        let joined = threads.into_iter().map(thread::ScopedJoinHandle::join);
        joined.map(|end| end.unwrap_or_else(|_| Err(anyhow!("a thread has panicked")))).collect()
    })
}

/// The name of a member.
pub fn name_of(member: usize) -> String {
    format!("m{:02}", member + 1)
}

/// The member with this name.
pub fn member_of(name: &str) -> Option<usize> {
    name.strip_prefix('m')?.parse::<usize>().ok()?.checked_sub(1)
}

/// The median, the 99th percentile and the maximum of times in seconds.
pub fn spread(samples: &[f64]) -> [Duration; 3] {
    let sorted = stats::sorted(samples);
    if sorted.is_empty() {
        return [Duration::ZERO; 3];
    }
    [50.0, 99.0, 100.0].map(|percent| Duration::from_secs_f64(stats::percentile(&sorted, percent)))
}

/// The log that [`launch`] writes.
fn log_of(folder: &Path, member: usize) -> PathBuf {
    folder.join(format!("{}.log", name_of(member)))
}

/// The part of the network in which only this member is. Parts 0 and 1 are for several.
fn own_part(member: usize) -> usize {
    2 + member
}

/// How often members that have ended by themselves are looked for.
const CHECK_PERIOD: Duration = Duration::from_millis(500);
