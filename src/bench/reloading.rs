//! Gives running boxes another configuration, and waits until their data has moved.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};

use super::boxes::BoxesFile;
use super::master::Master;
use crate::agent::Registry;
use crate::config::{self, Configuration, Format};
use crate::grid::BoxAddress;
use crate::server::BoxStatus;
use crate::sim::layout::pending_moves;

pub(crate) fn configuration(file: &BoxesFile) -> anyhow::Result<Configuration> {
    config::read(&file.text()?, Format::Json, &Registry::builtin())
        .map_err(|findings| anyhow!("{findings:?}"))
}

pub(crate) fn reload(configuration: &Configuration, on: BoxAddress) -> anyhow::Result<()> {
    let answer = ask(configuration, on, &format!("reload {}", configuration.to_line()))?;
    ensure!(answer.starts_with(b"reloaded "), "{on}: {}", String::from_utf8_lossy(&answer));
    Ok(())
}

/// Waits until all boxes run with this configuration, and have nothing left to move.
pub(crate) fn settle(configuration: &Configuration, limit: Duration) -> anyhow::Result<()> {
    let until = Instant::now() + limit;
    retry(until, || configuration.boxes().into_iter().try_for_each(|on| reload(configuration, on)))?;
    let status = |on| Ok(serde_json::from_slice(&ask(configuration, on, "status")?)?);
    retry(until, || {
        let statuses =
            configuration.boxes().into_iter().map(status).collect::<anyhow::Result<Vec<BoxStatus>>>()?;
        let pending = pending_moves(configuration, &statuses);
        ensure!(pending.is_empty(), "after {} s: {}", limit.as_secs(), pending.join("; "));
        Ok(())
    })
}

/// Repeats `attempt` until it succeeds, or returns its last error.
pub(super) fn retry<T>(until: Instant, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    loop {
        match attempt() {
            Err(_) if Instant::now() < until => thread::sleep(Duration::from_millis(100)),
            result => return result,
        }
    }
}

fn ask(configuration: &Configuration, on: BoxAddress, line: &str) -> anyhow::Result<Vec<u8>> {
    let control = configuration.settings_of(on).control.context("a box without a control port")?;
    Master::connect_to(control).with_context(|| format!("the box {on}"))?.ask(line)
}
