//! Runs whose logs are on JetStream. Its three servers are killed and frozen by a schedule of their own, while the boxes have
//! their faults.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use rustix::process::Signal;

use super::faults::{Fault, FaultKind, FaultSchedule, ScheduledFault};
use super::network::Network;
use super::{Options, Progress};
use crate::bench::log::NatsCluster;

/// What keeps the logs of a run. The default is the built-in Raft, for which nothing is done here.
#[derive(Debug, Default)]
pub struct Engine {
    program: Option<PathBuf>,
    cluster: Option<NatsCluster>,
    faults: Vec<Fault>,
}

impl Engine {
    /// JetStream, with this nats-server. Starts nothing yet.
    pub fn jetstream(program: PathBuf) -> Self {
        Self { program: Some(program), ..Self::default() }
    }

    /// Ends the engine's servers, if it has any, and describes their version and their faults.
    pub fn finish(self) -> Option<String> {
        let count = |kind| self.faults.iter().filter(|fault| fault.kind() == kind).count();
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
        let (mut schedule, begun) =
            (FaultSchedule::new(!options.seed, cluster.running.len(), &kinds), Instant::now());
        let goes_on_after =
            |time: Duration| ended.recv_timeout(time * SLOWER) == Err(RecvTimeoutError::Timeout);
        loop {
            let ScheduledFault { pause, fault, duration } = schedule.draw();
            if !goes_on_after(pause) {
                return cluster.check();
            }
            cluster.check()?;
            progress(begun.elapsed(), &format!("nats: {fault}"));
            match &fault {
                Fault::Kill(servers) => {
                    for server in servers {
                        cluster.running[*server] = None;
                    }
                    goes_on_after(duration);
                    servers.iter().try_for_each(|server| cluster.start_server(*server))?;
                }
                Fault::Freeze(server) => {
                    let signal =
                        |signal| cluster.running[*server].iter().try_for_each(|group| group.signal(signal));
                    signal(Signal::STOP)?;
                    goes_on_after(duration);
                    signal(Signal::CONT)?;
                }
                Fault::Cut(_) | Fault::Wipe(_) => {}
            }
            self.faults.push(fault);
        }
    }
}

/// Pauses and faults are so much longer than those of boxes, since an election of NATS begins only after 4 to 9 s.
const SLOWER: u32 = 6;
