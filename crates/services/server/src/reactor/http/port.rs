//! The state of one HTTP port. It is shared between the event loop and the port's connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use crossbeam_channel::Sender;
use mio::Waker;
use ovid_agent::HttpSettings;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::cors::Cors;
use super::outcomes::Outcomes;
use super::request::Event;
use crate::reactor::Credentials;

/// The upper bound on a port's connection limit, regardless of the agent's settings.
const CONNECTIONS_MAX: usize = 65_536;
/// The number of [spare connections](super::admission).
const SPARES: usize = 16;

#[derive(Debug)]
pub(super) struct Port {
    pub(super) settings: HttpSettings,
    pub(super) tls: Option<Credentials>,
    /// Allows cross-origin requests from the configured origins.
    pub(super) cors: Option<Cors>,
    /// Whether the agent wants to know which requests come from the server's owner.
    pub(super) marks_owner: bool,
    regular: Slots,
    spare: Slots,
    has_released: AtomicBool,
    pub(super) outcomes: Outcomes,
    events: Sender<Event>,
    waker: Arc<Waker>,
    pub(super) handshakes_failed: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Slots {
    connections: Arc<Semaphore>,
    /// Whether the event loop is waiting for a free connection slot.
    are_awaited: AtomicBool,
    /// The slots for open requests, as many as for connections. Requests need their own limit because one
    /// HTTP/2 connection can carry many.
    pub(super) requests: Arc<Semaphore>,
}

impl Slots {
    fn new(count: usize) -> Self {
        let slots = || Arc::new(Semaphore::new(count));
        Self { connections: slots(), are_awaited: AtomicBool::new(false), requests: slots() }
    }

    /// Acquires a connection slot. If none is free, the event loop is woken when a connection closes.
    pub(super) fn permit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = || Arc::clone(&self.connections).try_acquire_owned().ok();
        permit().or_else(|| {
            self.are_awaited.store(true, Ordering::SeqCst);
            // Try again: a connection may have closed just before the flag was set.
            permit()
        })
    }
}

impl Port {
    pub(super) fn new(
        settings: HttpSettings,
        tls: Option<Credentials>,
        events: Sender<Event>,
        waker: Arc<Waker>,
        started: Instant,
    ) -> Self {
        let capacity = capacity(&settings);
        Self {
            cors: Cors::new(&settings.access.origins),
            settings,
            tls,
            marks_owner: false,
            regular: Slots::new(capacity),
            spare: Slots::new(SPARES),
            has_released: AtomicBool::new(false),
            outcomes: Outcomes::new(started),
            events,
            waker,
            handshakes_failed: AtomicU64::new(0),
        }
    }

    /// The capacity of the event channel: two events per request.
    pub(super) fn events_max(settings: &HttpSettings) -> usize {
        2 * (capacity(settings) + SPARES)
    }

    /// How many regular slots are used by connections or by requests, and how many there are.
    pub(super) fn usage(&self) -> (usize, usize) {
        let Slots { connections, requests, .. } = &self.regular;
        let capacity = capacity(&self.settings);
        (capacity - connections.available_permits().min(requests.available_permits()), capacity)
    }

    pub(super) fn slots(&self, is_spare: bool) -> &Slots {
        if is_spare { &self.spare } else { &self.regular }
    }

    /// Releases the slot of a closed connection.
    pub(super) fn release(&self, permit: OwnedSemaphorePermit, is_spare: bool) {
        drop(permit);
        if self.slots(is_spare).are_awaited.swap(false, Ordering::SeqCst) {
            self.has_released.store(true, Ordering::SeqCst);
            let _ = self.waker.wake();
        }
    }

    /// Whether a slot that the event loop was waiting for has been released since the last call.
    pub(super) fn take_release(&self) -> bool {
        self.has_released.swap(false, Ordering::SeqCst)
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
