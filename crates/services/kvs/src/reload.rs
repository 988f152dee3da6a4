//! Sends a new configuration to running boxes (server processes) and waits for their data to migrate.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use ovid_agent::grid::BoxAddress;
use ovid_server::config::{self, Configuration, Format};
use ovid_server::server::BoxStatus;
use ovid_testbed::bench::boxes::BoxesFile;
use ovid_testbed::bench::master::Master;
use ovid_testbed::sim::layout::pending_moves;

pub(crate) fn configuration(file: &BoxesFile) -> anyhow::Result<Configuration> {
    config::read(&file.text()?, Format::Json, &crate::registry()).map_err(|findings| anyhow!("{findings:?}"))
}

pub(crate) fn reload(configuration: &Configuration, on: BoxAddress) -> anyhow::Result<()> {
    let answer = ask(configuration, on, &format!("reload {}", configuration.to_line()))?;
    ensure!(answer.starts_with(b"reloaded "), "{on}: {}", String::from_utf8_lossy(&answer));
    Ok(())
}

/// Waits until all boxes run this configuration and have finished migrating.
pub(crate) fn settle(configuration: &Configuration, limit: Duration) -> anyhow::Result<()> {
    let until = Instant::now() + limit;
    retry(until, || configuration.boxes().into_iter().try_for_each(|on| reload(configuration, on)))?;
    let status = |on| Ok(serde_json::from_slice(&ask(configuration, on, "status")?)?);
    retry(until, || {
        let statuses =
            configuration.boxes().into_iter().map(status).collect::<anyhow::Result<Vec<BoxStatus>>>()?;
        let pending = pending_moves(configuration, &statuses);
        ensure!(
            pending.is_empty(),
            "migrations are still pending after {} s: {}",
            limit.as_secs(),
            pending.join("; ")
        );
        Ok(())
    })
}

/// Retries `attempt` until it succeeds. After `until`, returns its last error.
pub(crate) fn retry<T>(until: Instant, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    loop {
        match attempt() {
            Err(_) if Instant::now() < until => thread::sleep(Duration::from_millis(100)),
            result => return result,
        }
    }
}

fn ask(configuration: &Configuration, on: BoxAddress, line: &str) -> anyhow::Result<Vec<u8>> {
    let control = configuration.settings_of(on).control.context("the box has no control port")?;
    Master::connect_to_control(control).with_context(|| format!("cannot connect to the box {on}"))?.ask(line)
}
