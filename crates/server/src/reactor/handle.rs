//! The reactor as seen by other threads of its program: they wake it and end it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mio::Waker;

use super::{End, Reactor};
use crate::server::Server;

/// Wakes and ends a reactor from another thread.
#[derive(Clone, Debug)]
pub struct Handle {
    waker: Arc<Waker>,
    wanted: Arc<Wanted>,
}

#[derive(Debug, Default)]
struct Wanted {
    /// Agents are to get a timeout.
    timeout: AtomicBool,
    end: AtomicBool,
}

impl Handle {
    /// Gives every agent a timeout soon. An agent that reads a channel finds new entries then.
    pub fn wake(&self) {
        self.wanted.timeout.store(true, Ordering::Release);
        // This fails only if the reactor has ended.
        let _ = self.waker.wake();
    }

    /// Ends the reactor in order.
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

    /// Does what other threads want.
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
