//! The attributes of a service.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::{HttpAccess, HttpSettings, Mistake, Setup};

use super::PENDING_MAX;
use super::http::WAIT_MAX;
use crate::message::REQUEST_BYTES_MAX;

pub(super) struct Settings {
    pub(super) at: Option<SocketAddr>,
    pub(super) http: HttpSettings,
    pub(super) timeout: Duration,
    pub(super) idempotency: Duration,
}

impl Settings {
    pub(super) fn read(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let at: Option<SocketAddr> = setup.attr("http").map_err(|_| {
            Mistake::in_attr("http", "expected an IP address and a port, such as \"127.0.0.1:8080\"")
        })?;
        // The errors of serde would quote the token.
        let invalid = || Mistake::in_attr("tokens", "expected a list of tokens without spaces");
        let tokens: Option<Vec<String>> = setup.attr("tokens").map_err(|_| invalid())?;
        let is_token =
            |token: &String| !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        if !tokens.iter().flatten().all(is_token) {
            return Err(invalid());
        }
        if tokens.is_none() && at.is_some_and(|at| !at.ip().is_loopback()) {
            let what =
                "other machines can reach this address: set \"tokens\", to [] if anyone may use the service";
            return Err(Mistake::in_attr("http", what));
        }
        let timeout = setup.ms_or("timeout_ms", Duration::from_secs(10))?;
        let access = HttpAccess {
            tokens: tokens.unwrap_or_default(),
            origins: setup.attr_or("origins", Vec::new())?,
            ..HttpAccess::default()
        };
        let http = HttpSettings {
            tls: setup.attr_or("tls", false)?,
            access,
            body_bytes_max: REQUEST_BYTES_MAX,
            // A connection beyond this limit would wait, instead of getting status 429.
            connections_max: PENDING_MAX + 1024,
            // The gateway's own timeout, which has a more helpful message, must come first.
            time_max: WAIT_MAX + timeout + Duration::from_secs(5),
        };
        Ok(Self { at, http, timeout, idempotency: setup.ms_or("idempotency_ms", Duration::from_secs(300))? })
    }
}
