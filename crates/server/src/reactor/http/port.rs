//! The state of one HTTP port. It is shared between the event loop and the port's connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crossbeam_channel::Sender;
use mio::Waker;
use ovid_agent::HttpSettings;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::rustls::ServerConfig;

use super::cors::Cors;
use super::request::Event;

/// The upper bound on a port's connection limit, regardless of the agent's settings.
const CONNECTIONS_MAX: usize = 65_536;

#[derive(Debug)]
pub(super) struct Port {
    pub(super) settings: HttpSettings,
    pub(super) tls: Option<Arc<ServerConfig>>,
    /// Allows cross-origin requests from the configured origins.
    pub(super) cors: Option<Cors>,
    connections: Arc<Semaphore>,
    /// Whether the event loop is waiting for a free connection slot.
    is_full: AtomicBool,
    /// The slots for open requests, as many as the connection limit. Requests need their own limit because
    /// one HTTP/2 connection can carry many.
    pub(super) requests: Arc<Semaphore>,
    events: Sender<Event>,
    waker: Arc<Waker>,
    pub(super) handshakes_failed: AtomicU64,
}

impl Port {
    pub(super) fn new(
        settings: HttpSettings,
        tls: Option<Arc<ServerConfig>>,
        events: Sender<Event>,
        waker: Arc<Waker>,
    ) -> Self {
        let capacity = capacity(&settings);
        Self {
            cors: Cors::new(&settings.access.origins),
            settings,
            tls,
            connections: Arc::new(Semaphore::new(capacity)),
            is_full: AtomicBool::new(false),
            requests: Arc::new(Semaphore::new(capacity)),
            events,
            waker,
            handshakes_failed: AtomicU64::new(0),
        }
    }

    /// The capacity of the event channel: two events per request.
    pub(super) fn events_max(settings: &HttpSettings) -> usize {
        2 * capacity(settings)
    }

    /// Acquires a connection slot. If none is free, the event loop is woken when a connection closes.
    pub(super) fn permit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = || Arc::clone(&self.connections).try_acquire_owned().ok();
        let found = permit().or_else(|| {
            self.is_full.store(true, Ordering::SeqCst);
            // Try again: a connection may have closed just before the flag was set.
            permit()
        });
        if found.is_some() {
            self.is_full.store(false, Ordering::SeqCst);
        }
        found
    }

    /// Whether the event loop is waiting for a free connection slot.
    pub(super) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::SeqCst)
    }

    /// Releases the slot of a closed connection.
    pub(super) fn release(&self, permit: OwnedSemaphorePermit) {
        drop(permit);
        if self.is_full.swap(false, Ordering::SeqCst) {
            let _ = self.waker.wake();
        }
    }

    /// Sends an event to the event loop. Returns `false` if the loop has stopped.
    pub(super) fn report(&self, event: Event) -> bool {
        // The channel has room for the events of all requests.
        if self.events.try_send(event).is_err() {
            return false;
        }
        // If an earlier event is still queued, the loop is awake and will take this one too.
        self.events.len() > 1 || self.waker.wake().is_ok()
    }
}

fn capacity(settings: &HttpSettings) -> usize {
    settings.connections_max.clamp(1, CONNECTIONS_MAX)
}
