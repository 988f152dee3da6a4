//! Simulates an operator who reconfigures the store while faults are injected. The operator adds shards,
//! changes the number of replicas, drains boxes (server processes) and puts them back into service. The
//! operator does not wait for one change to finish before making the next.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::Context;
use ovid_agent::rng::Rng;
use ovid_server::config::Configuration;
use ovid_testbed::bench::boxes::BoxesFile;
use ovid_testbed::chaos::Options;
use ovid_testbed::sim::layout::Layout;
use serde_json::Value;

use crate::reload;

#[derive(Debug)]
pub(crate) struct Growth {
    /// The whole configuration. Only the store's entry changes.
    file: BoxesFile,
    path: PathBuf,
    layout: Layout,
    attrs: Value,
    /// The final number of shards.
    shards: u32,
}

impl Growth {
    /// Adds a store with one shard on `boxes` to the configuration `file`, and writes the result to `path`.
    pub(crate) fn new(
        file: BoxesFile,
        path: PathBuf,
        boxes: Vec<SocketAddr>,
        attrs: Value,
        shards: u32,
    ) -> anyhow::Result<Self> {
        let layout = Layout { replicas: boxes.len().min(REPLICAS), boxes, drain: Vec::new(), shards: 1 };
        let mut growth = Self { file, path, layout, attrs, shards };
        growth.write()?;
        Ok(growth)
    }

    /// Reconfigures the store until `ending` is set, then waits for all migrations to finish.
    pub(crate) fn run(mut self, options: &Options, ending: &AtomicBool) -> anyhow::Result<()> {
        let (begun, mut rng) = (Instant::now(), Rng::new(!options.seed));
        while !ending.load(Ordering::Relaxed) {
            let due =
                begun.elapsed().as_millis() * u128::from(self.shards) / options.duration.as_millis().max(1);
            self.layout.shards = u32::try_from(due + 1).unwrap_or(u32::MAX).min(self.shards);
            if rng.below(6) == 0 {
                self.layout.shuffle(self.layout.boxes.len().min(REPLICAS), &mut rng);
            }
            let configuration = self.write()?;
            for on in configuration.boxes() {
                // Ignore errors: a box that is down reads the file when it starts, and an unreachable box is
                // asked to reload again in the next round.
                let _ = reload::reload(&configuration, on);
            }
            thread::sleep(Duration::from_millis(500));
        }
        self.layout.shards = self.shards;
        reload::settle(&self.write()?, SETTLE_TIMEOUT)
            .context("all servers are running, but the store did not reach its configured layout")
    }

    fn write(&mut self) -> anyhow::Result<Configuration> {
        self.file.set("store", self.layout.entry(&self.attrs));
        // Write atomically, because a box may start and read the file at any moment.
        let next = self.path.with_extension("next");
        self.file.clone().write(&next)?;
        fs::rename(&next, &self.path).with_context(|| format!("cannot write {}", self.path.display()))?;
        reload::configuration(&self.file)
    }
}

/// The number of replicas per shard. With fewer replicas, a wiped disk would make a shard unavailable.
const REPLICAS: usize = 3;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
