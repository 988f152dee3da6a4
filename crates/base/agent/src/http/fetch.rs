//! Outgoing HTTP requests from agents.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

/// An HTTP request that an agent asks its host to send ([`Work::Fetch`](crate::Work::Fetch)). Redirects
/// are not followed, so the agent receives them like any other response.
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
    /// The absolute URL, starting with `http://` or `https://`. It must not contain a user name.
    pub url: String,
    /// The headers, in order. The host adds `Host` and the connection-level headers.
    pub headers: Vec<(String, String)>,
    /// The body of the request.
    pub body: Bytes,
    /// Whether to use HTTP/2 with prior knowledge, as for gRPC servers. Otherwise the version is negotiated.
    pub http2: bool,
    /// Which server certificates a TLS connection accepts.
    pub certificate: ServerCertificate,
    /// The request timeout.
    pub time_max: Duration,
    /// The maximum number of response body bytes to return. The rest is not read.
    pub body_bytes_max: usize,
}

/// Which server certificates a TLS connection accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ServerCertificate {
    /// A certificate for the URL's host, issued by an authority that the system trusts.
    #[default]
    OfHost,
    /// A certificate for the given name, issued by an authority that the system trusts.
    OfName(String),
    /// Any certificate. An attacker who controls the network can then read and modify the traffic.
    Any,
}

impl Fetch {
    /// Creates a request without headers or body, with a timeout of 10 s and a response body limit of 64 KiB.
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
    /// Omits the headers, which may contain passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, url, body, time_max, .. } = self;
        let mut shown = f.debug_struct("Fetch");
        shown.field("method", method).field("url", url).field("body", body);
        shown.field("time_max", time_max).finish_non_exhaustive()
    }
}
