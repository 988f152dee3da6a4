//! The attributes of a service.

use std::time::Duration;

use ovid_agent::{Gateway, HttpSettings, Mistake, Setup};

use super::http::WAIT_MAX;
use crate::client::PENDING_MAX;
use crate::message::REQUEST_BYTES_MAX;
use crate::port::ClientPort;

pub(super) struct Settings {
    pub(super) port: ClientPort,
    pub(super) timeout: Duration,
    pub(super) idempotency: Duration,
}

impl Settings {
    pub(super) fn read(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let (at, port) = Gateway::read_port(setup)?;
        let timeout = setup.ms_or("timeout_ms", Duration::from_secs(10))?;
        let http = HttpSettings {
            body_bytes_max: REQUEST_BYTES_MAX,
            // Allow more connections than pending requests, so that excess requests get status 429 instead of
            // waiting to be accepted.
            connections_max: PENDING_MAX + 1024,
            // The gateway's own timeout must expire before this one, because it gives a more helpful error.
            time_max: WAIT_MAX + timeout + Duration::from_secs(5),
            ..port
        };
        Ok(Self {
            port: ClientPort::new(at, http),
            timeout,
            idempotency: setup.ms_or("idempotency_ms", Duration::from_secs(300))?,
        })
    }
}
