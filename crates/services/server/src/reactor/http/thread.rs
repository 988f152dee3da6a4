//! The HTTP thread, which serves all HTTP connections on a single-threaded tokio runtime.

use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Context;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// How long the thread waits at shutdown for pending responses to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of concurrent DNS lookups. One cannot be cancelled, so a check that runs every
/// second has dozens of them while its name server hangs.
const LOOKUPS_MAX: usize = 1024;

/// The event loop's handle to the HTTP thread. Dropping it waits briefly for all connections to close.
#[derive(Debug)]
pub(super) struct HttpThread {
    runtime: Handle,
    /// Each connection holds a clone, so that the thread can tell when the last one has closed.
    alive: Option<mpsc::Sender<()>>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl HttpThread {
    pub(super) fn start() -> anyhow::Result<Self> {
        let runtime =
            Builder::new_current_thread().enable_io().enable_time().max_blocking_threads(LOOKUPS_MAX).build();
        let runtime = runtime.context("cannot start the HTTP runtime")?;
        let handle = runtime.handle().clone();
        let (alive, all_ended) = mpsc::channel(1);
        let (stop, stopped) = oneshot::channel();
        let thread = spawn(runtime, stopped, all_ended).context("cannot start the HTTP thread")?;
        Ok(Self { runtime: handle, alive: Some(alive), stop: Some(stop), thread: Some(thread) })
    }

    /// The runtime for tasks that may be cancelled at shutdown.
    pub(super) fn runtime(&self) -> Handle {
        self.runtime.clone()
    }

    /// Spawns the task of a connection. Never blocks.
    pub(super) fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        let alive = self.alive.clone();
        self.runtime.spawn(async move {
            connection.await;
            drop(alive);
        });
    }
}

fn spawn(
    runtime: Runtime,
    stopped: oneshot::Receiver<()>,
    mut all_ended: mpsc::Receiver<()>,
) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name("http".into()).spawn(move || {
        runtime.block_on(async {
            let _ = stopped.await;
            let _ = timeout(FLUSH_TIMEOUT, all_ended.recv()).await;
        });
        // Do not wait for DNS lookups, which can take long.
        runtime.shutdown_background();
    })
}

impl Drop for HttpThread {
    fn drop(&mut self) {
        self.alive = None;
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
