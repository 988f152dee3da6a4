//! The HTTP client that the commands use to reach a daemon.

use std::cell::OnceCell;
use std::fmt::Write as _;
use std::net::{SocketAddr, ToSocketAddrs as _};

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use clap::Args;
use http::Request;
use http_body_util::Full;
use ovid_grid::http::{HttpError, PROBE_TIMEOUT, exchange, is_untrusted, request};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::{DeserializeOwned, IgnoredAny};

use super::{HTTP, HTTP_CONSUL};
use crate::daemon::DENIED;

// The options that select the daemon. (A `///` comment here would replace the help text of the commands that
// flatten this struct.)
#[derive(Debug, Args)]
pub(super) struct DaemonArgs {
    /// The daemon's HTTP address [default: 127.0.0.1:8080, or 127.0.0.1:8500 if the daemon listens only on
    /// that port]
    #[arg(long, value_name = "ADDRESS", env = "OVID_GOSSIP")]
    http: Option<String>,
    /// The default address at which the daemon was found.
    #[arg(skip)]
    found: OnceCell<String>,
    /// The cluster, if the daemon belongs to several [default: its first cluster]
    #[arg(long, value_name = "NAME")]
    overlay: Option<String>,
    /// An ACL token, or the daemon's own token, which other users and hosts need for changes and keys
    /// [default: `$CONSUL_HTTP_TOKEN`]
    #[arg(long, value_name = "TOKEN", env = "OVID_GOSSIP_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Allow a daemon outside loopback, for trusted networks; the connection is not encrypted
    #[arg(long)]
    plain: bool,
}

/// A URL path with its query string, and the separator (`?` or `&`) to put before the next parameter.
#[derive(Debug)]
pub(super) struct Target(String, char);

#[derive(Debug, thiserror::Error)]
#[error("the daemon has no such resource")]
struct NotFound;

impl Target {
    /// Builds a path from `segments`, percent-encoding each.
    pub(super) fn new(segments: &[&str]) -> Self {
        let path = segments.iter().fold(String::new(), |path, segment| path + "/" + &encoded(segment));
        Self(path, '?')
    }

    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        write!(self.0, "{}{name}={}", self.1, encoded(value)).expect("writing to a String cannot fail");
        self.1 = '&';
        self
    }
}

fn encoded(text: &str) -> String {
    const KEPT: AsciiSet = NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, &KEPT).to_string()
}

impl DaemonArgs {
    fn address(&self) -> &str {
        let is_daemon = |at: &SocketAddr| {
            let overlays = request(*at, "GET", "/ui/overlays", Bytes::new(), PROBE_TIMEOUT);
            overlays.is_ok_and(|overlays| serde_json::from_slice::<Vec<IgnoredAny>>(&overlays).is_ok())
        };
        let first = |fits: &dyn Fn(&SocketAddr) -> bool| [HTTP, HTTP_CONSUL].into_iter().find(fits);
        let find = || first(&is_daemon).or_else(|| first(&is_untrusted)).unwrap_or(HTTP).to_string();
        self.http.as_ref().unwrap_or_else(|| self.found.get_or_init(find))
    }

    /// Sends a request and returns the response body.
    pub(super) fn send(&self, method: &str, target: Target, body: Bytes) -> anyhow::Result<Bytes> {
        let mut answer = Vec::new();
        self.stream(method, target, body, |part| {
            answer.extend_from_slice(part);
            Ok(())
        })?;
        Ok(answer.into())
    }

    /// Reads a key. `None` if it does not exist.
    pub(super) fn find(&self, target: Target) -> anyhow::Result<Option<Bytes>> {
        self.send("GET", target, Bytes::new())
            .map(Some)
            .or_else(|error| error.downcast().map(|NotFound| None))
    }

    pub(super) fn get<T: DeserializeOwned>(&self, target: Target) -> anyhow::Result<T> {
        let answer = self.send("GET", target, Bytes::new())?;
        serde_json::from_slice(&answer)
            .with_context(|| format!("unexpected response from {}: is it a gossip daemon?", self.address()))
    }

    /// Sends a request and calls `on_part` with each chunk of the response as it arrives.
    pub(super) fn stream(
        &self,
        method: &str,
        target: Target,
        body: Bytes,
        on_part: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        // Resolve the address before starting the runtime below. Probing the default addresses starts an
        // async runtime of its own, and runtimes cannot be nested.
        let daemon = self.address();
        // Even a port with TLS would receive the request, and its token, before rejecting it.
        let is_outside = |at: SocketAddr| !at.ip().to_canonical().is_loopback() && !at.ip().is_unspecified();
        ensure!(
            self.plain || !daemon.to_socket_addrs().is_ok_and(|mut found| found.any(is_outside)),
            "{daemon} is outside loopback, and the connection is not encrypted: run the command on the \
             daemon's machine, or pass --plain if the network is trusted"
        );
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        runtime.block_on(self.exchange(daemon, method, target, body, on_part))
    }

    async fn exchange(
        &self,
        daemon: &str,
        method: &str,
        target: Target,
        body: Bytes,
        on_part: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let target = match &self.overlay {
            Some(overlay) => target.with("overlay", overlay),
            None => target,
        };
        let mut request = Request::builder().method(method).uri(target.0).header("host", daemon);
        let token = self.token.clone().or_else(|| std::env::var("CONSUL_HTTP_TOKEN").ok());
        if let Some(token) = &token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let request = request.body(Full::new(body))?;
        exchange(daemon, request, on_part).await.map_err(|error| match error {
            HttpError::NoConnection(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                anyhow!("{error}. If your daemon uses another port, pass --http")
            }
            HttpError::NoConnection(error) => anyhow!(error).context(format!(
                "no gossip daemon at {daemon}: start one with `ovid gossip serve`, or select its port with --http"
            )),
            // The daemon's errors are plain text, so this JSON comes from another program, such as
            // `ovid herd`.
            HttpError::Refused { status: 404, text } if text.starts_with('{') => anyhow!(
                "{daemon} is not a gossip daemon: start one with `ovid gossip serve`, or select its port \
                 with --http"
            ),
            HttpError::Refused { status: 404, text } if text.is_empty() => NotFound.into(),
            HttpError::Refused { status: 403, text } if token.is_none() && text.starts_with(DENIED) => {
                anyhow!("{}; pass a token with --token or CONSUL_HTTP_TOKEN", text.trim_end())
            }
            HttpError::Refused { text, .. } => anyhow!(text),
            HttpError::NoAnswer(error) => error,
        })
    }
}
