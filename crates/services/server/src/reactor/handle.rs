//! A handle with which other threads of the program wake or stop the reactor.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mio::Waker;

use super::{End, Reactor};
use crate::server::Server;

/// Wakes or stops a reactor from another thread.
#[derive(Clone, Debug)]
pub struct Handle {
    waker: Arc<Waker>,
    wanted: Arc<HandleRequests>,
}

#[derive(Debug, Default)]
struct HandleRequests {
    /// Whether all agents should receive a timeout input.
    timeout: AtomicBool,
    end: AtomicBool,
}

impl Handle {
    /// Schedules a timeout input for every agent. An agent that reads from a channel can then pick up new
    /// items.
    pub fn wake(&self) {
        self.wanted.timeout.store(true, Ordering::Release);
        // This fails only if the reactor has stopped.
        let _ = self.waker.wake();
    }

    /// Shuts the reactor down gracefully.
    pub fn end(&self) {
        self.wanted.end.store(true, Ordering::Release);
        let _ = self.waker.wake();
    }
}

impl Reactor {
    /// A handle for other threads.
    pub fn handle(&mut self) -> anyhow::Result<Handle> {
        let waker = self.waker()?;
        let handle = self.handle.get_or_insert_with(|| Handle { waker, wanted: Arc::default() });
        Ok(handle.clone())
    }

    /// Executes the requests that other threads made through the handle.
    pub(super) fn serve_handle(&mut self, server: &mut Server) {
        let Some(Handle { wanted, .. }) = &self.handle else { return };
        let wanted = Arc::clone(wanted);
        if wanted.timeout.swap(false, Ordering::Acquire) {
            server.wake_agents(self.now());
            self.settle(server);
        }
        if wanted.end.load(Ordering::Acquire) {
            self.stop(server);
            self.end_requested = Some(End::Stop);
        }
    }
}
