//! The thread that has the connections: a tokio runtime for this thread alone.

use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Context;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// How long responses may take to leave when the process ends.
const FLUSH_MAX: Duration = Duration::from_secs(3);

/// How many names of hosts are looked up at a time.
const LOOK_UPS_MAX: usize = 16;

/// The loop's end of the thread. Dropping it waits until all connections have ended, or for a short time.
#[derive(Debug)]
pub(super) struct HttpThread {
    runtime: Handle,
    /// Each connection has a copy, so that the thread knows when the last one has ended.
    alive: Option<mpsc::Sender<()>>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl HttpThread {
    pub(super) fn start() -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .max_blocking_threads(LOOK_UPS_MAX)
            .build();
        let runtime = runtime.context("no runtime for HTTP")?;
        let handle = runtime.handle().clone();
        let (alive, all_ended) = mpsc::channel(1);
        let (stop, stopped) = oneshot::channel();
        let thread = spawn(runtime, stopped, all_ended).context("no thread for HTTP")?;
        Ok(Self { runtime: handle, alive: Some(alive), stop: Some(stop), thread: Some(thread) })
    }

    /// Runs what may be given up when the process ends.
    pub(super) fn runtime(&self) -> Handle {
        self.runtime.clone()
    }

    /// Serves a connection. This never waits.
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
            let _ = timeout(FLUSH_MAX, all_ended.recv()).await;
        });
        // Looking up the name of a host may take long.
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
