//! Runs whose logs are on JetStream. Its three servers are killed and frozen by a schedule of their own, while the boxes have
//! their faults.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::anyhow;
use crossbeam_channel::{Receiver, TryRecvError, bounded};

use super::faults::{FaultKind, FaultSchedule};
use super::injector::Injector;
use super::network::Network;
use super::{Options, Progress};
use crate::bench::log::NatsCluster;

/// What keeps the logs of a run. The default is the built-in Raft, for which nothing is done here.
#[derive(Debug, Default)]
pub struct Engine {
    program: Option<PathBuf>,
    cluster: Option<NatsCluster>,
    faults: BTreeMap<FaultKind, u64>,
}

impl Engine {
    /// JetStream, with this nats-server. Starts nothing yet.
    pub fn jetstream(program: PathBuf) -> Self {
        Self { program: Some(program), ..Self::default() }
    }

    /// Ends the engine's servers, if it has any, and describes their version and their faults.
    pub fn finish(self) -> Option<String> {
        let count = |kind| self.faults.get(&kind).copied().unwrap_or(0);
        let (version, kills, freezes) =
            (&self.cluster.as_ref()?.version, count(FaultKind::Kill), count(FaultKind::Freeze));
        Some(format!(
            "JetStream on 3 servers, nats-server {version}: {kills} times kill, {freezes} times freeze"
        ))
    }

    /// Starts the engine's servers, if it has any. The network of the run has to exist.
    pub fn start(&mut self, options: &Options) -> anyhow::Result<Option<&NatsCluster>> {
        let Some(program) = &self.program else { return Ok(None) };
        let host =
            if options.kinds.contains(&FaultKind::Cut) { Network::HUB } else { Ipv4Addr::LOCALHOST.into() };
        Ok(Some(self.cluster.insert(NatsCluster::start(program, host, options.base_port, &options.folder)?)))
    }

    /// Injects faults into the engine's servers for as long as `work` takes. Afterwards all of them run.
    pub fn inject_faults_during<T>(
        &mut self,
        options: &Options,
        progress: &Progress<'_>,
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        thread::scope(|scope| {
            let (working, ended) = bounded(0);
            let injector = scope.spawn(move || self.inject_until(&ended, options, progress));
            let result = work();
            drop(working);
            injector.join().map_err(|_| anyhow!("the thread that injects faults has panicked"))??;
            result
        })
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
        let counts = cluster.servers.apply(schedule.steps(SLOWER), Duration::MAX, has_ended, &progress);
        // This error comes first because it quotes the server's log.
        cluster.check()?;
        counts?.into_iter().for_each(|(kind, count)| *self.faults.entry(kind).or_default() += count);
        Ok(())
    }
}

/// Pauses and faults are so much longer than those of boxes, since an election of NATS begins only after 4 to 9 s.
const SLOWER: u32 = 6;
