//! Measures recovery: fills the log, kills all servers at once and restarts them.

use std::time::{Duration, Instant};

use super::cluster::Cluster;
use super::load::{self, Flow, Until};
use crate::bench::stats::as_f64;

const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

/// The results of a restart.
#[derive(Debug)]
pub(super) struct Restart {
    /// The time from starting the first server until a record is acknowledged, in seconds.
    pub(super) acknowledges_s: f64,
    /// The time from starting the first server until every server has applied all earlier records, in
    /// seconds.
    pub(super) applied_s: f64,
    /// The highest peak memory of any server while the log was filled, in MiB.
    pub(super) filled_mib: f64,
    /// The highest peak memory of any server after the restart, in MiB.
    pub(super) resident_mib: f64,
    /// The average disk space that one server uses per record, in bytes.
    pub(super) disk_bytes_per_record: f64,
}

/// Writes the requested number of records, kills all servers and restarts them.
pub(super) fn measure(cluster: &mut Cluster, records: u64, flow: &Flow) -> anyhow::Result<Restart> {
    let leader = cluster.await_leader(RESTART_TIMEOUT)?;
    let fill = Flow { warm_up: Duration::ZERO, until: Until::Records(records), ..*flow };
    load::run(vec![cluster.client(leader)?], &fill, &mut || (), &mut || ())
        .map_err(|error| cluster.explain(error))?;
    cluster.await_all_applied(0)?;
    let before = cluster.states().into_iter().flatten().map(|role| role.applied).max();
    let filled_mib = cluster.resident_mib_max();
    let disk_bytes_per_record =
        as_f64(cluster.disk_bytes()) / as_f64(records) / as_f64(cluster.size() as u64);
    cluster.kill_all();
    let begin = Instant::now();
    for id in 0..cluster.size() {
        cluster.start_server(id)?;
    }
    cluster.await_leader(RESTART_TIMEOUT)?;
    let acknowledges_s = begin.elapsed().as_secs_f64();
    cluster.await_all_applied(before.unwrap_or(0))?;
    let applied_s = begin.elapsed().as_secs_f64();
    let resident_mib = cluster.resident_mib_max();
    Ok(Restart { acknowledges_s, applied_s, filled_mib, resident_mib, disk_bytes_per_record })
}
