//! The client threads that generate the workload of a run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use anyhow::{Context, anyhow};

/// Threads that run until they are told to stop.
#[derive(Debug, Default)]
pub struct Workers {
    ending: Arc<AtomicBool>,
    threads: Vec<JoinHandle<anyhow::Result<()>>>,
}

impl Workers {
    /// Starts a thread. `work` must return once the stop flag that it receives is set.
    pub fn spawn(
        &mut self,
        name: &str,
        work: impl FnOnce(&AtomicBool) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let ending = Arc::clone(&self.ending);
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || work(&ending));
        self.threads.push(thread.with_context(|| format!("cannot start the thread of {name}"))?);
        Ok(())
    }

    /// Sets the stop flag and joins all threads, even if one has failed. Returns the first error.
    pub fn finish(self) -> anyhow::Result<()> {
        self.ending.store(true, Ordering::Relaxed);
        let ends: Vec<_> = self.threads.into_iter().map(JoinHandle::join).collect();
        ends.into_iter().try_for_each(|end| end.map_err(|_| anyhow!("a client's thread has panicked"))?)
    }
}
