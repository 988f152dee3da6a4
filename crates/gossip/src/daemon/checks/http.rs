//! Checks by HTTP: what they send, and what they make of the response.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::{HeaderName, HeaderValue};
use http::{Method, StatusCode, Uri};
use ovid_agent::grid::hosts;
use ovid_agent::{Fetch, HttpResponse};
use percent_encoding::percent_decode_str;

use super::output::{Finding, OUTPUT_BYTES_MAX, beginning};
use crate::daemon::model::Status;

/// How often a check is sent elsewhere before it gives up.
const REDIRECTS_MAX: u8 = 10;

/// The address of a request. Its parts are valid, so that the host can use it.
#[derive(Debug)]
struct Target {
    scheme: &'static str,
    /// The host, and the port if the address names one.
    host: String,
    /// With the query.
    path: String,
    /// `name:password`.
    user: Option<String>,
}

impl Target {
    /// An error says what is wrong with the address.
    fn parse(url: &str) -> Result<Self, String> {
        let uri: Uri = url.parse().map_err(|error| format!("{url:?}: {error}"))?;
        let scheme = match uri.scheme_str() {
            Some("http") => "http",
            Some("https") => "https",
            _ => return Err(format!("expected http://host:port/path or https://..., not {url:?}")),
        };
        let authority = uri.authority().ok_or_else(|| format!("{url:?} names no host"))?.as_str();
        let (user, host) =
            authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
        let name = uri.host().unwrap_or_default();
        let name = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
        hosts::address_of(name).ok_or_else(|| format!("{name:?} is no host"))?;
        if let Some((_, port)) = host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
            port.parse::<u16>().map_err(|_| format!("{port:?} is no port"))?;
        }
        let user = user.map(|user| percent_decode_str(user).decode_utf8_lossy().into_owned());
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        Ok(Self { scheme, host: host.to_owned(), path, user })
    }

    fn url(&self) -> String {
        format!("{}://{}{}", self.scheme, self.host, self.path)
    }

    /// The target of a redirection, which may be relative to this one (RFC 3986, section 5.2).
    fn join(&self, location: &str) -> Result<Self, String> {
        let Self { scheme, host, .. } = self;
        let path = self.path.split('?').next().unwrap_or_default();
        let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
        let is_whole = location.split(['/', '?']).next().is_some_and(|start| start.ends_with(':'));
        Self::parse(&if is_whole {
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

/// The request of a check. An error names the field that is wrong.
pub(super) fn request(
    url: &str,
    method: &str,
    headers: &BTreeMap<String, Vec<String>>,
) -> Result<Fetch, (&'static str, String)> {
    let target = Target::parse(url).map_err(|why| ("HTTP", why))?;
    let method = if method.is_empty() { "GET" } else { method };
    Method::from_bytes(method.as_bytes()).map_err(|_| ("Method", format!("{method:?} is none")))?;
    let mut fetch = Fetch::new(method, target.url());
    for (name, values) in headers {
        HeaderName::from_bytes(name.as_bytes())
            .map_err(|_| ("Header", format!("{name:?} is no name of a header")))?;
        for value in values {
            // A header must not become two.
            HeaderValue::from_bytes(value.as_bytes()).map_err(|_| {
                ("Header", format!("the value of {name} has characters that headers cannot have"))
            })?;
            fetch.headers.push((name.clone(), value.clone()));
        }
    }
    let usual = [
        ("User-Agent", Some("ovid".to_owned())),
        ("Accept", Some("text/plain, text/*, */*".to_owned())),
        ("Authorization", target.user.map(|user| format!("Basic {}", BASE64_STANDARD.encode(user)))),
    ];
    for (name, value) in usual {
        let is_given = headers.keys().any(|given| given.eq_ignore_ascii_case(name));
        fetch.headers.extend(value.filter(|_| !is_given).map(|value| (name.to_owned(), value)));
    }
    fetch.body_bytes_max = OUTPUT_BYTES_MAX;
    Ok(fetch)
}

/// The next request, if a response sends the client elsewhere.
pub(super) fn redirected(
    request: &Fetch,
    response: &HttpResponse,
    so_far: u8,
) -> Option<Result<Fetch, String>> {
    let location =
        response.header("location").filter(|_| matches!(response.status, 301..=303 | 307 | 308))?;
    if so_far >= REDIRECTS_MAX {
        return Some(Err(format!("more than {REDIRECTS_MAX} redirections")));
    }
    let former = Target::parse(&request.url).expect("it was sent");
    Some(former.join(location).map(|target| {
        let mut next = Fetch { url: target.url(), ..request.clone() };
        if (target.scheme, &target.host) != (former.scheme, &former.host) {
            // They may have passwords for the first host.
            let is_harmless = |name: &str| ["user-agent", "accept"].contains(&&*name.to_ascii_lowercase());
            next.headers.retain(|(name, _)| is_harmless(name));
        }
        if !matches!(response.status, 307 | 308) && request.method != "HEAD" {
            (next.method, next.body) = ("GET".to_owned(), bytes::Bytes::new());
        }
        next
    }))
}

/// Status 2xx means passing, 429 warning, any other critical.
pub(super) fn finding(request: &Fetch, response: &HttpResponse) -> Finding {
    let status = match response.status {
        200..=299 => Status::Passing,
        429 => Status::Warning,
        _ => Status::Critical,
    };
    let code = StatusCode::from_u16(response.status).map_or_else(|_| String::new(), |code| code.to_string());
    let body = String::from_utf8_lossy(&response.body);
    (status, beginning(format!("{}: {code}\n{body}", shown(request)).trim_end().to_owned()))
}

/// The request as people write it.
pub(super) fn shown(request: &Fetch) -> String {
    format!("{} {}", request.method, request.url)
}
