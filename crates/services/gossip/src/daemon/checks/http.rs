//! HTTP health checks: builds requests, follows redirects and interprets responses.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::{HeaderName, HeaderValue};
use http::{Method, StatusCode, Uri};
use ovid_agent::grid::hosts;
use ovid_agent::{Fetch, HttpResponse};
use percent_encoding::percent_decode_str;

use super::output::{OUTPUT_BYTES_MAX, RunResult, truncated};
use crate::daemon::model::Status;

/// The maximum number of redirects that a check follows.
const REDIRECTS_MAX: u8 = 10;

/// A parsed and validated URL.
#[derive(Debug)]
struct Target {
    scheme: &'static str,
    /// The host, with the port if the URL has one.
    host: String,
    /// The path and query string.
    path: String,
    /// The URL's credentials, as `name:password`.
    user: Option<String>,
}

impl Target {
    /// Parses a URL. The error explains why it is invalid.
    fn parse(url: &str) -> Result<Self, String> {
        let uri: Uri = url.parse().map_err(|error| format!("{url:?}: {error}"))?;
        let scheme = match uri.scheme_str() {
            Some("http") => "http",
            Some("https") => "https",
            _ => return Err(format!("expected http://host:port/path or https://..., not {url:?}")),
        };
        let authority = uri.authority().ok_or_else(|| format!("{url:?} has no host"))?.as_str();
        let (user, host) =
            authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
        let name = uri.host().unwrap_or_default();
        let name = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
        hosts::address_of(name).ok_or_else(|| format!("{name:?} is not a valid host"))?;
        if let Some((_, port)) = host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
            port.parse::<u16>().map_err(|_| format!("{port:?} is not a valid port"))?;
        }
        let user = user.map(|user| percent_decode_str(user).decode_utf8_lossy().into_owned());
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        Ok(Self { scheme, host: host.to_owned(), path, user })
    }

    fn url(&self) -> String {
        format!("{}://{}{}", self.scheme, self.host, self.path)
    }

    /// Resolves a redirect's location, which may be relative to this URL (RFC 3986, section 5.2).
    fn join(&self, location: &str) -> Result<Self, String> {
        let Self { scheme, host, .. } = self;
        let path = self.path.split('?').next().unwrap_or_default();
        let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
        let is_absolute = location.split(['/', '?']).next().is_some_and(|start| start.ends_with(':'));
        Self::parse(&if is_absolute {
            location.to_owned()
        } else if location.starts_with("//") {
            format!("{scheme}:{location}")
        } else if location.starts_with('/') {
            format!("{scheme}://{host}{location}")
        } else if location.starts_with('?') {
            format!("{scheme}://{host}{path}{location}")
        } else {
            format!("{scheme}://{host}{folder}/{location}")
        })
    }
}

/// Builds a check's request. The error names the invalid field.
pub(super) fn request(
    url: &str,
    method: &str,
    headers: &BTreeMap<String, Vec<String>>,
) -> Result<Fetch, (&'static str, String)> {
    let target = Target::parse(url).map_err(|why| ("HTTP", why))?;
    let method = if method.is_empty() { "GET" } else { method };
    Method::from_bytes(method.as_bytes())
        .map_err(|_| ("Method", format!("{method:?} is not an HTTP method")))?;
    let mut fetch = Fetch::new(method, target.url());
    for (name, values) in headers {
        HeaderName::from_bytes(name.as_bytes())
            .map_err(|_| ("Header", format!("{name:?} is not a valid header name")))?;
        for value in values {
            // Reject line breaks, which would inject another header.
            HeaderValue::from_bytes(value.as_bytes()).map_err(|_| {
                ("Header", format!("the value of {name} contains characters not allowed in a header"))
            })?;
            fetch.headers.push((name.clone(), value.clone()));
        }
    }
    let defaults = [
        ("User-Agent", Some("ovid".to_owned())),
        ("Accept", Some("text/plain, text/*, */*".to_owned())),
        ("Authorization", target.user.map(|user| format!("Basic {}", BASE64_STANDARD.encode(user)))),
    ];
    for (name, value) in defaults {
        let is_given = headers.keys().any(|given| given.eq_ignore_ascii_case(name));
        fetch.headers.extend(value.filter(|_| !is_given).map(|value| (name.to_owned(), value)));
    }
    fetch.body_bytes_max = OUTPUT_BYTES_MAX;
    Ok(fetch)
}

/// Returns the follow-up request if the response is a redirect. `redirects` is the number of redirects
/// followed so far.
pub(super) fn redirected(
    request: &Fetch,
    response: &HttpResponse,
    redirects: u8,
) -> Option<Result<Fetch, String>> {
    let location =
        response.header("location").filter(|_| matches!(response.status, 301..=303 | 307 | 308))?;
    if redirects >= REDIRECTS_MAX {
        return Some(Err(format!("more than {REDIRECTS_MAX} redirects")));
    }
    let former = Target::parse(&request.url).expect("it was sent");
    Some(former.join(location).map(|target| {
        let mut next = Fetch { url: target.url(), ..request.clone() };
        if (target.scheme, &target.host) != (former.scheme, &former.host) {
            // The redirect leads to another origin. Keep only harmless headers, because the others may
            // contain credentials for the original host.
            let is_harmless = |name: &str| ["user-agent", "accept"].contains(&&*name.to_ascii_lowercase());
            next.headers.retain(|(name, _)| is_harmless(name));
        }
        if !matches!(response.status, 307 | 308) && request.method != "HEAD" {
            (next.method, next.body) = ("GET".to_owned(), bytes::Bytes::new());
        }
        next
    }))
}

/// Maps status 2xx to passing, 429 to warning, and everything else to critical.
pub(super) fn result_of(request: &Fetch, response: &HttpResponse) -> RunResult {
    let status = match response.status {
        200..=299 => Status::Passing,
        429 => Status::Warning,
        _ => Status::Critical,
    };
    let code = StatusCode::from_u16(response.status).map_or_else(|_| String::new(), |code| code.to_string());
    let body = String::from_utf8_lossy(&response.body);
    (status, truncated(format!("{}: {code}\n{body}", shown(request)).trim_end().to_owned()))
}

/// Formats the request as `METHOD URL`.
pub(super) fn shown(request: &Fetch) -> String {
    format!("{} {}", request.method, request.url)
}
