//! Runs the members of a peer-to-peer cluster as processes, one per emulated host, and injects faults into
//! them.
//!
//! With network namespaces, each host has its own network and address. Without them, all members run on this
//! machine with different ports.

pub mod faults;
pub mod hosts;
pub mod journal;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use rustix::process::Signal;

use self::faults::{Fault, Moving, PlannedFault};
use self::hosts::{FREE, Hosts};
use self::journal::{Journal, What, mark_start};
use super::faults::FaultKind;
use super::injector::{Due, Injector, steps};
use super::network::Network;
use super::servers::{Launch, NetworkLinks, Servers, wipe};
use super::{Options, Progress};
use crate::bench::stats;

/// The service that the members run.
pub trait Service {
    /// The arguments that start a member. The member keeps its data in the folder `data`, which is empty at
    /// the first start and after a wipe.
    fn arguments(&self, hosts: &Hosts, member: usize, data: &Path) -> Vec<OsString>;

    /// Called after a member's data has been deleted, while the member is down.
    fn wiped(&self, member: usize);
}

/// All members of a run.
#[derive(Debug)]
pub struct Members<S> {
    service: S,
    hosts: Arc<Hosts>,
    journal: Arc<Journal>,
    folder: PathBuf,
    network: Option<Arc<Network>>,
    servers: Servers,
    /// The unassigned addresses, identified by number. The address that has been free longest is reused
    /// first.
    free: VecDeque<usize>,
}

/// How long a member may take to shut down gracefully.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl<S: Service> Members<S> {
    /// Prepares the hosts without starting any member.
    pub fn new(options: &Options, journal: &Arc<Journal>, service: S) -> anyhow::Result<Self> {
        let members = options.servers;
        let has_namespaces = options.kinds.contains(&FaultKind::Cut);
        let network = has_namespaces.then(|| Network::create(members)).transpose()?.map(Arc::new);
        if let Some(network) = &network {
            network.add_other_side()?;
            (0..members).try_for_each(|member| network.set_address(member, member))?;
        }
        // The arguments depend on the current addresses, so they are added at each start.
        let launches = (0..members).map(|member| Launch { name: name_of(member), arguments: Vec::new() });
        let links = network.clone().map(|network| NetworkLinks { network, first: 0 });
        Ok(Self {
            service,
            hosts: Arc::new(Hosts::new(members, options.base_port, has_namespaces)),
            journal: Arc::clone(journal),
            folder: options.folder.clone(),
            network,
            servers: Servers::new(&options.folder, launches.collect(), links),
            free: (members..members + FREE).collect(),
        })
    }

    pub fn hosts(&self) -> &Arc<Hosts> {
        &self.hosts
    }

    /// The log files of all members.
    pub fn logs(&self) -> Vec<PathBuf> {
        (0..self.hosts.count()).map(|member| self.servers.log(member)).collect()
    }

    pub fn start_all(&mut self) -> anyhow::Result<()> {
        (0..self.hosts.count()).try_for_each(|member| self.start(member))
    }

    /// Fails if a member has exited unexpectedly.
    pub fn check(&self) -> anyhow::Result<()> {
        self.servers.check()
    }

    /// Injects and repairs all of `faults`. Returns how many faults of each kind were injected.
    pub fn inject_all(
        &mut self,
        faults: &[PlannedFault],
        kinds: &[FaultKind],
        progress: &Progress<'_>,
    ) -> anyhow::Result<Vec<(FaultKind, u64)>> {
        let steps = faults.iter().flat_map(|PlannedFault { from, until, fault }| {
            steps(fault.kind(), fault, Due::At(*from), Due::At(*until))
        });
        let mut steps: Vec<_> = steps.collect();
        // The sort is stable, so a repair stays after its own fault and before the member's next fault.
        steps.sort_by_key(|step| step.due);
        let mut counts = self.apply(steps, Duration::MAX, || false, progress)?;
        for kind in kinds {
            counts.entry(*kind).or_default();
        }
        Ok(counts.into_iter().collect())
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
        self.servers.kill(member);
    }

    /// Stops a member with SIGTERM, so that it leaves gracefully.
    fn stop(&mut self, member: usize) -> anyhow::Result<()> {
        self.journal.add(What::Down { member, life: self.hosts.life(member) });
        self.servers.signal(member, Signal::TERM)?;
        let begun = Instant::now();
        while self.servers.groups()[member].as_ref().is_some_and(|group| group.leader_end().is_none()) {
            if begun.elapsed() > SHUTDOWN_TIMEOUT {
                bail!("{} did not exit within {SHUTDOWN_TIMEOUT:?} of SIGTERM", name_of(member));
            }
            thread::sleep(POLL_INTERVAL);
        }
        self.servers.kill(member);
        Ok(())
    }

    /// Starts a member with the data on its disk.
    fn start(&mut self, member: usize) -> anyhow::Result<()> {
        mark_start(&self.servers.log(member), self.hosts.begin_life(member))?;
        let arguments = self.service.arguments(&self.hosts, member, &self.data(member));
        // Remove `RUST_LOG`, because a different log filter could suppress the lines that the checkers read.
        self.servers.start_with(member, |command| command.env_remove("RUST_LOG").args(arguments))
    }

    fn data(&self, member: usize) -> PathBuf {
        self.folder.join("data").join(name_of(member))
    }
}

impl<S: Service> Injector for Members<S> {
    type Fault = Fault;

    fn inject(&mut self, fault: &Fault) -> anyhow::Result<()> {
        self.journal.write(&fault.to_string());
        match fault {
            Fault::Kill(members) => members.iter().for_each(|member| self.kill(*member)),
            Fault::Freeze(member) => {
                self.journal.add(What::Frozen(*member));
                self.servers.signal(*member, Signal::STOP)?;
            }
            Fault::Cut(members) => {
                let is_alone = members.len() == 1;
                for &member in members {
                    self.journal
                        .add(What::Part { member, part: if is_alone { own_part(member) } else { 1 } });
                    self.servers
                        .change_link(member, if is_alone { Network::cut } else { Network::split_off })?;
                }
            }
            Fault::Wipe(member) => {
                self.kill(*member);
                wipe(&self.data(*member))?;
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
            Fault::Kill(_) | Fault::Wipe(_) => {
                fault.members().iter().try_for_each(|member| self.start(*member))?;
            }
            Fault::Freeze(member) => {
                self.servers.signal(*member, Signal::CONT)?;
                self.journal.add(What::Resumed(*member));
            }
            Fault::Cut(members) => {
                let reconnect = if members.len() == 1 { Network::connect } else { Network::rejoin };
                for &member in members {
                    self.servers.change_link(member, reconnect)?;
                    self.journal.add(What::Part { member, part: 0 });
                }
            }
            Fault::Move(_, Moving::Running) if self.network.is_some() => {}
            Fault::Move(member, _) => {
                self.change_address(*member)?;
                self.start(*member)?;
            }
        }
        self.journal.write(&format!("end of: {fault}"));
        Ok(())
    }

    fn check_processes(&self) -> anyhow::Result<()> {
        self.check()
    }
}

/// Calls a function for all members concurrently. Each call has its own thread, which can enter the member's
/// network namespace.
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

/// The median, 99th percentile and maximum of `samples`, which are given in seconds.
pub fn spread(samples: &[f64]) -> [Duration; 3] {
    let sorted = stats::sorted(samples);
    if sorted.is_empty() {
        return [Duration::ZERO; 3];
    }
    [50.0, 99.0, 100.0].map(|percent| Duration::from_secs_f64(stats::percentile(&sorted, percent)))
}

/// The number of the network partition that contains only this member. The numbers 0 and 1 are reserved: 0 is
/// the main network, and 1 is a group of members that is split off from it.
fn own_part(member: usize) -> usize {
    2 + member
}
