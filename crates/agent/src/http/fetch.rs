//! Requests of agents to HTTP servers.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

/// A request to an HTTP server, which the host carries out ([`Work::Fetch`](crate::Work::Fetch)). Redirections
/// are not followed: the agent gets them as any other response.
///
/// ```
/// # mod ovid { pub use ovid_agent::{self as agent, time}; }
/// use ovid::agent::{Fetch, NoMessage, Outbox, Work};
///
/// fn look_for_work(out: &mut Outbox<NoMessage>) {
///     out.compute(1, Work::Fetch(Fetch::new("GET", "https://example.org/jobs").into()));
/// }
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Fetch {
    /// The method, such as `GET`.
    pub method: String,
    /// The whole address, beginning with `http://` or `https://`, without a user name.
    pub url: String,
    /// The headers, in order. The host adds those that concern the connection, and `Host`.
    pub headers: Vec<(String, String)>,
    /// The body of the request.
    pub body: Bytes,
    /// Whether the server understands HTTP/2 for sure, as those of gRPC do. Otherwise both sides agree on a version.
    pub http2: bool,
    /// What an encrypted connection accepts as the certificate of the server.
    pub certificate: ServerCertificate,
    /// After this time the host gives up.
    pub time_max: Duration,
    /// How much of the response's body is returned, in bytes. The rest is not read.
    pub body_bytes_max: usize,
}

/// The certificate that an encrypted connection accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ServerCertificate {
    /// One for the host in the address, from an authority that the system trusts.
    #[default]
    OfHost,
    /// One for this name, from an authority that the system trusts.
    OfName(String),
    /// Any certificate. An attacker who controls the network can read and change what is sent.
    Any,
}

impl Fetch {
    /// A request without headers and body. It may take 10 s, and up to 64 KiB of the response's body are returned.
    pub fn new(method: impl Into<String>, url: impl Into<String>) -> Self {
        Self {
            method: method.into(),
            url: url.into(),
            headers: Vec::new(),
            body: Bytes::new(),
            http2: false,
            certificate: ServerCertificate::OfHost,
            time_max: Duration::from_secs(10),
            body_bytes_max: 64 * 1024,
        }
    }
}

impl fmt::Debug for Fetch {
    /// Leaves out the headers, which may have passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, url, body, time_max, .. } = self;
        let mut shown = f.debug_struct("Fetch");
        shown.field("method", method).field("url", url).field("body", body);
        shown.field("time_max", time_max).finish_non_exhaustive()
    }
}
