//! An HTTP port, as the thread and its connections know it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use axum::http::HeaderValue;
use crossbeam_channel::Sender;
use mio::Waker;
use ovid_agent::HttpSettings;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::rustls::ServerConfig;
use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, CorsLayer};

use super::request::Event;

/// The most connections that a port can have, whatever its agent asks for.
const CONNECTIONS_MOST: usize = 65_536;

#[derive(Debug)]
pub(super) struct Port {
    pub(super) settings: HttpSettings,
    pub(super) tls: Option<Arc<ServerConfig>>,
    /// What lets browsers show responses to pages of permitted other sites.
    pub(super) cors: Option<CorsLayer>,
    connections: Arc<Semaphore>,
    /// Whether the loop waits for a connection to end.
    is_full: AtomicBool,
    /// A connection with HTTP/2 can have many requests, but all together have at most as many as there can be connections.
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
        let places = places(&settings);
        Self {
            cors: cors(&settings.access.origins),
            settings,
            tls,
            connections: Arc::new(Semaphore::new(places)),
            is_full: AtomicBool::new(false),
            requests: Arc::new(Semaphore::new(places)),
            events,
            waker,
            handshakes_failed: AtomicU64::new(0),
        }
    }

    /// How many events can wait for the loop: two for each request.
    pub(super) fn events_max(settings: &HttpSettings) -> usize {
        2 * places(settings)
    }

    /// A place for one more connection. If there is none, the loop is woken when one ends.
    pub(super) fn place(&self) -> Option<OwnedSemaphorePermit> {
        let place = || Arc::clone(&self.connections).try_acquire_owned().ok();
        let found = place().or_else(|| {
            self.is_full.store(true, Ordering::SeqCst);
            // One may have ended just before.
            place()
        });
        if found.is_some() {
            self.is_full.store(false, Ordering::SeqCst);
        }
        found
    }

    /// Whether the loop waits for a connection to end.
    pub(super) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::SeqCst)
    }

    /// A connection has ended.
    pub(super) fn release(&self, place: OwnedSemaphorePermit) {
        drop(place);
        if self.is_full.swap(false, Ordering::SeqCst) {
            let _ = self.waker.wake();
        }
    }

    /// Sends an event to the loop. `false` if the loop has ended.
    pub(super) fn report(&self, event: Event) -> bool {
        // There is room for the events of all requests.
        self.events.try_send(event).is_ok() && self.waker.wake().is_ok()
    }
}

fn places(settings: &HttpSettings) -> usize {
    settings.connections_max.clamp(1, CONNECTIONS_MOST)
}

fn cors(origins: &[String]) -> Option<CorsLayer> {
    let origins = origins.iter().map(|origin| origin.trim_end_matches('/')).filter(|origin| *origin != "*");
    let origins: Vec<HeaderValue> = origins.filter_map(|origin| HeaderValue::from_str(origin).ok()).collect();
    let layer = CorsLayer::new()
        .allow_credentials(true)
        .allow_headers(AllowHeaders::mirror_request())
        .allow_methods(AllowMethods::mirror_request())
        .allow_private_network(true);
    (!origins.is_empty()).then(|| layer.allow_origin(AllowOrigin::list(origins)))
}
