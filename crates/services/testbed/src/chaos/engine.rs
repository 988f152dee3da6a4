//! Injects faults into the storage of a chaos run's replicated logs. If the logs are on JetStream, its three
//! nats-servers are killed and frozen. With `--faults full`, the disks of ovid's servers are filled. Each of
//! these has its own schedule, which runs concurrently with the faults injected into ovid's servers.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::anyhow;
use crossbeam_channel::{Receiver, TryRecvError, bounded};
use ovid_agent::sorted::SortedMap;

use super::faults::{FaultKind, FaultSchedule};
use super::full_disks::FullDisks;
use super::injector::Injector;
use super::network::Network;
use super::servers::Servers;
use super::{Options, Progress};
use crate::bench::log::NatsCluster;

/// The engine that stores a run's logs. The default is the built-in Raft, which needs no setup here.
#[derive(Debug, Default)]
pub struct Engine {
    program: Option<PathBuf>,
    cluster: Option<NatsCluster>,
    faults: SortedMap<FaultKind, u64>,
    full_disks: Option<FullDisks>,
}

impl Engine {
    /// Selects JetStream with the given nats-server executable. Does not start it.
    pub fn jetstream(program: PathBuf) -> Self {
        Self { program: Some(program), ..Self::default() }
    }

    /// Enables full-disk faults.
    pub(crate) fn enable_full_disk_faults(&mut self) {
        self.full_disks = Some(FullDisks::default());
    }

    /// If full-disk faults are enabled, mounts a small file system for each of `servers` and returns true.
    /// Call this before the servers start.
    pub fn mount_disks(&mut self, servers: &Servers, options: &Options) -> anyhow::Result<bool> {
        let mounted = self.full_disks.as_mut().map(|disks| disks.mount(servers, options));
        Ok(mounted.transpose()?.is_some())
    }

    /// Unmounts the file systems that `mount_disks` created, keeping a copy of their data. Returns the number
    /// of full-disk faults, or `None` if they are not enabled.
    pub(crate) fn unmount_disks(&mut self) -> anyhow::Result<Option<u64>> {
        self.full_disks.take().map(FullDisks::unmount).transpose()
    }

    /// Stops the engine's servers, if any, and describes their version and the faults injected into them.
    pub fn finish(self) -> Option<String> {
        let count = |kind| self.faults.get(&kind).copied().unwrap_or(0);
        let (version, kills, freezes) =
            (&self.cluster.as_ref()?.version, count(FaultKind::Kill), count(FaultKind::Freeze));
        Some(format!("JetStream on 3 servers, nats-server {version}: {kills} kills, {freezes} freezes"))
    }

    /// Starts the engine's servers, if any. The run's network must already exist.
    pub fn start(&mut self, options: &Options) -> anyhow::Result<Option<&NatsCluster>> {
        let Some(program) = &self.program else { return Ok(None) };
        let host =
            if options.kinds.contains(&FaultKind::Cut) { Network::HUB } else { Ipv4Addr::LOCALHOST.into() };
        Ok(Some(self.cluster.insert(NatsCluster::start(program, host, options.base_port, &options.folder)?)))
    }

    /// Injects faults into the engine's servers while `work` runs. All of them are running again when this
    /// returns.
    pub fn inject_faults_during<T>(
        &mut self,
        options: &Options,
        progress: &Progress<'_>,
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (working, ended) = bounded(0);
        let mut full_disks = self.full_disks.take();
        let result = thread::scope(|scope| {
            let has_ended = || ended.try_recv() == Err(TryRecvError::Disconnected);
            let filler = full_disks
                .as_mut()
                .map(|disks| scope.spawn(move || disks.inject_until(has_ended, options.seed, progress)));
            let injector = scope.spawn(|| self.inject_until(&ended, options, progress));
            let result = work();
            drop(working);
            let panicked = |_| anyhow!("the fault injection thread panicked");
            injector.join().map_err(panicked)??;
            // Report the error from `work` first. If a server has exited, `filler` reports only the symptom:
            // that the server has not recovered from its full disk.
            let result = result?;
            filler.map_or(Ok(()), |filler| filler.join().map_err(panicked)?).map(|()| result)
        });
        self.full_disks = full_disks;
        result
    }

    fn inject_until(
        &mut self,
        ended: &Receiver<()>,
        options: &Options,
        progress: &Progress<'_>,
    ) -> anyhow::Result<()> {
        let mut kinds = options.kinds.clone();
        kinds.retain(|kind| matches!(kind, FaultKind::Kill | FaultKind::Freeze));
        let Some(cluster) = self.cluster.as_mut().filter(|_| !kinds.is_empty()) else { return Ok(()) };
        let mut schedule = FaultSchedule::new(!options.seed, cluster.servers.groups().len(), &kinds);
        let has_ended = || ended.try_recv() == Err(TryRecvError::Disconnected);
        let progress = |at, fault: &str| progress(at, &format!("nats: {fault}"));
        let counts = cluster.servers.apply(schedule.steps(SLOWDOWN), Duration::MAX, has_ended, &progress);
        // Check the cluster before `counts`, because the cluster's error quotes the failed server's log
        // output.
        cluster.check()?;
        counts?.into_iter().for_each(|(kind, count)| *self.faults.entry(kind).or_default() += count);
        Ok(())
    }
}

/// The factor by which the fault schedule of the nats-servers is slowed down, compared with the schedule of
/// ovid's servers. It is needed because NATS starts an election only 4 to 9 s after it loses a leader.
const SLOWDOWN: u32 = 6;
