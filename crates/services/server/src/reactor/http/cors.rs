//! Cross-origin resource sharing (Fetch Standard, section 3.3). Pages of the listed origins may send any
//! request with credentials. These headers only inform browsers: `HttpSettings::admit` enforces the list.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method};

/// The origins that a port allows.
#[derive(Debug)]
pub(super) struct Cors(Vec<HeaderValue>);

/// The headers to add to one response.
#[derive(Debug)]
pub(super) struct CorsHeaders {
    headers: HeaderMap,
    /// A preflight request has no credentials, so the server answers it without asking the agent.
    pub(super) is_preflight: bool,
}

impl Cors {
    /// Returns `None` if `origins` has no valid entry other than `*`.
    pub(super) fn new(origins: &[String]) -> Option<Self> {
        let named = origins.iter().map(|origin| origin.trim_end_matches('/')).filter(|origin| *origin != "*");
        let named: Vec<_> = named.filter_map(|origin| HeaderValue::from_str(origin).ok()).collect();
        (!named.is_empty()).then_some(Self(named))
    }

    pub(super) fn headers_for(&self, method: &Method, request: &HeaderMap) -> CorsHeaders {
        let is_preflight = method == Method::OPTIONS;
        let for_preflight = |name| request.get(name).filter(|_| is_preflight);
        let yes = HeaderValue::from_static("true");
        let headers = [
            (ACCESS_CONTROL_ALLOW_CREDENTIALS, Some(&yes)),
            (ALLOW_PRIVATE_NETWORK, request.get(REQUEST_PRIVATE_NETWORK).filter(|value| **value == yes)),
            (ACCESS_CONTROL_ALLOW_METHODS, for_preflight(ACCESS_CONTROL_REQUEST_METHOD)),
            (ACCESS_CONTROL_ALLOW_HEADERS, for_preflight(ACCESS_CONTROL_REQUEST_HEADERS)),
            (ACCESS_CONTROL_ALLOW_ORIGIN, request.get(ORIGIN).filter(|origin| self.0.contains(origin))),
        ];
        let headers = headers.into_iter().filter_map(|(name, value)| Some((name, value?.clone()))).collect();
        CorsHeaders { headers, is_preflight }
    }
}

impl CorsHeaders {
    /// Adds these headers to `response`. They replace any headers of the same name that the agent has set,
    /// except for `Vary`, which is appended to.
    pub(super) fn add_to(self, response: &mut HeaderMap) {
        response.append(VARY, HeaderValue::from_static(VARIES_WITH));
        response.extend(self.headers);
    }
}

const VARIES_WITH: &str = "origin, access-control-request-method, access-control-request-headers";
const REQUEST_PRIVATE_NETWORK: &str = "access-control-request-private-network";
const ALLOW_PRIVATE_NETWORK: HeaderName = HeaderName::from_static("access-control-allow-private-network");
