//! Decides which connections an HTTP port accepts.
//!
//! A port is *full* if it has reached its limit of connections, or if the process is short of descriptors.
//! Connections then wait in the kernel's backlog. If that lasts, the port accepts them as *spare*
//! connections, which get one quick response each. Clients then learn why they are not served, and an
//! operator can still fetch the status.

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;
use tokio::sync::watch;

use super::client;
use super::port::Port;
use super::thread::HttpThread;
use crate::reactor::ACCEPTS_PER_TURN;
use crate::reactor::descriptors::{Tier, lowest_free};
use crate::reactor::listener::Listener;
use crate::server::ListenerId;

#[derive(Debug)]
pub(super) struct OpenPort {
    pub(super) listener: Listener<ListenerId>,
    pub(super) port: Arc<Port>,
    /// Dropping this shuts the port's connections down gracefully.
    closing: watch::Sender<()>,
    /// Since when the port has been unable to empty its backlog, and how many slots were in use then.
    full: Option<(Time, usize)>,
}

/// How long connections wait at a full port.
const WAIT_MAX: Duration = Duration::from_secs(5);

impl OpenPort {
    pub(super) fn new(listener: Listener<ListenerId>, port: Arc<Port>) -> Self {
        Self { listener, port, closing: watch::Sender::new(()), full: None }
    }

    pub(super) fn accept(&mut self, now: Time, thread: &HttpThread) {
        if self.port.take_release() {
            self.listener.resume();
        }
        for _ in 0..ACCEPTS_PER_TURN {
            if self.listener.retry_at().is_none_or(|at| at > now) {
                return;
            }
            let descriptor = lowest_free();
            let regular = self.port.slots(false).permit().filter(|_| descriptor < Tier::Http.bound());
            let (is_spare, (used, _)) = (regular.is_none(), self.port.usage());
            // The backlog may have been emptied through spare connections before the load went away.
            self.full.take_if(|(_, used_then)| !is_spare && used <= *used_then / 2);
            let permit = regular.or_else(|| {
                let has_waited = now.since(self.full.get_or_insert((now, used)).0) >= WAIT_MAX;
                (has_waited && descriptor < Tier::Status.bound()).then(|| self.port.slots(true).permit())?
            });
            let Some(permit) = permit else { return self.listener.pause(now) };
            let Some((stream, peer)) = self.listener.accept(now) else {
                self.full.take_if(|_| !is_spare);
                return;
            };
            let (port, closing) = (Arc::clone(&self.port), self.closing.subscribe());
            thread.spawn(async move {
                client::serve(Arc::clone(&port), stream, peer, is_spare, closing).await;
                port.release(permit, is_spare);
            });
        }
    }
}
