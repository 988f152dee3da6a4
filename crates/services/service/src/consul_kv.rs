//! The HTTP format of Consul's `/v1/kv`, which the gossip daemon and the replicated store both serve.
//!
//! Source: Consul's API documentation and the behaviour of Consul 1.7.3. Errors are plain text.

mod duration;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ovid_agent::{HttpRequest, HttpResponse};
use ovid_log::replicated::LeaderContact;
use percent_encoding::percent_decode_str;
use serde::Serialize;

pub use self::duration::duration;

/// A request for `/v1/kv/KEY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvRequest {
    /// The key or prefix. Only a prefix can be empty.
    pub key: String,
    pub operation: Operation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Get(Shape, ReadOptions),
    Put {
        value: Bytes,
        flags: u64,
        condition: Option<Condition>,
    },
    /// If `cas` is set, deletes the key only if its `ModifyIndex` equals `cas`. A missing key counts as
    /// deleted.
    Delete {
        cas: Option<u64>,
    },
    DeleteTree,
}

/// What a `GET` returns. If nothing matches, the status is 404, except that `Names` with an empty prefix
/// returns an empty list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A list with one [`Entry`].
    Entry,
    /// The bytes of the value ([`raw`]).
    Raw,
    /// The entries with the prefix.
    Tree,
    /// The keys with the prefix, each up to the next separator.
    Names { separator: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key must have this `ModifyIndex`, or not exist if it is 0.
    Cas(u64),
    /// The session takes the key's lock.
    Acquire(String),
    Release(String),
}

/// The parameters that all of Consul's reads share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    pub is_stale: bool,
    /// If this is not 0, the request blocks until the result's index exceeds it or `wait` has elapsed.
    pub index: u64,
    pub wait: Duration,
}

/// A key in a response.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Entry {
    pub lock_index: u64,
    pub key: String,
    pub flags: u64,
    /// Base64, or `None` for an empty value ([`encode`]).
    pub value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    pub create_index: u64,
    pub modify_index: u64,
}

pub(crate) const PATH: &str = "/v1/kv/";
/// Consul's limit for a value.
pub const VALUE_BYTES_MAX: usize = 512 * 1024;
pub const KEY_BYTES_MAX: usize = 1024;
pub const WAIT_MAX: Duration = Duration::from_secs(600);
const WAIT_DEFAULT: Duration = Duration::from_secs(300);

/// Whether the path starts with [`PATH`], or is that path without its last slash, which Consul redirects.
pub fn is_route(request: &HttpRequest) -> bool {
    request.path.starts_with(PATH) || PATH.strip_suffix('/') == Some(&request.path)
}

/// Refuses a request for a namespace or a partition of Consul Enterprise. Ignoring the name would let tenants
/// overwrite each other's keys.
pub fn check_tenant(request: &HttpRequest) -> Result<(), HttpResponse> {
    for (parameter, header) in [("ns", "x-consul-namespace"), ("partition", "x-consul-partition")] {
        let given = request.param(parameter);
        let mut names = given.as_deref().into_iter().chain(request.header(header));
        if let Some(name) = names.find(|name| !matches!(*name, "" | "default")) {
            return Err(error(
                400,
                format!("{parameter}={name}: namespaces and partitions are not supported"),
            ));
        }
    }
    Ok(())
}

/// Parses a request that matches [`is_route`].
pub fn parse(request: &HttpRequest) -> Result<KvRequest, HttpResponse> {
    check_tenant(request)?;
    let key = key_of(request)?;
    // As in Consul, these parameters are flags: only their presence matters.
    let has = |name| request.param(name).is_some();
    let operation = match &*request.method {
        "GET" if has("keys") => {
            let separator = request.param("separator").or_else(|| request.param("seperator"));
            Operation::Get(Shape::Names { separator: separator.unwrap_or_default() }, read_options(request)?)
        }
        "GET" if has("recurse") => Operation::Get(Shape::Tree, read_options(request)?),
        "GET" if has("raw") => Operation::Get(Shape::Raw, read_options(request)?),
        "GET" => Operation::Get(Shape::Entry, read_options(request)?),
        "PUT" => {
            check_value(&request.body)?;
            let flags = number(request, "flags")?.unwrap_or_default();
            Operation::Put { value: request.body.clone(), flags, condition: condition(request)? }
        }
        "DELETE" if has("recurse") && has("cas") => {
            return Err(error(400, "recurse and cas are mutually exclusive"));
        }
        "DELETE" if has("recurse") => Operation::DeleteTree,
        "DELETE" => Operation::Delete { cas: number(request, "cas")? },
        _ => {
            let refusal = error(405, "only GET, PUT and DELETE are allowed");
            return Err(refusal.with_header("allow", "GET, PUT, DELETE"));
        }
    };
    let is_prefix =
        matches!(operation, Operation::DeleteTree | Operation::Get(Shape::Tree | Shape::Names { .. }, _));
    check_key(&key, is_prefix)?;
    Ok(KvRequest { key, operation })
}

pub fn check_key(key: &str, is_prefix: bool) -> Result<(), HttpResponse> {
    if key.is_empty() && !is_prefix {
        return Err(error(400, "the name of the key is missing"));
    }
    if key.len() > KEY_BYTES_MAX {
        return Err(error(400, format!("a key is limited to {KEY_BYTES_MAX} bytes")));
    }
    Ok(())
}

pub fn check_value(value: &[u8]) -> Result<(), HttpResponse> {
    if value.len() > VALUE_BYTES_MAX {
        let why = format!(
            "the value is too large: it has {} bytes, and the limit is {VALUE_BYTES_MAX}",
            value.len()
        );
        return Err(error(413, why));
    }
    Ok(())
}

pub fn read_options(request: &HttpRequest) -> Result<ReadOptions, HttpResponse> {
    let is_stale = request.param("stale").is_some();
    if is_stale && request.param("consistent").is_some() {
        return Err(error(400, "stale and consistent are mutually exclusive"));
    }
    let wait = request.param("wait").filter(|wait| !wait.is_empty());
    let wait = wait.map_or(Ok(Duration::ZERO), |wait| {
        duration(&wait)
            .ok_or_else(|| error(400, format!("wait must be a duration such as 10s, not {wait:?}")))
    })?;
    let has_index = request.param("index").is_some_and(|index| !index.is_empty());
    let index = if has_index { number(request, "index")?.unwrap_or_default() } else { 0 };
    Ok(ReadOptions { is_stale, index, wait: if wait.is_zero() { WAIT_DEFAULT } else { wait.min(WAIT_MAX) } })
}

/// Adds the headers that clients need in the response to every read, including a 404.
pub fn with_index(response: HttpResponse, index: u64, contact: LeaderContact) -> HttpResponse {
    response
        .with_header("x-consul-index", index.max(1).to_string())
        .with_header("x-consul-knownleader", if contact.has_leader { "true" } else { "false" })
        .with_header("x-consul-lastcontact", contact.age_ms.to_string())
}

/// The response for [`Shape::Raw`]. Its headers keep browsers from rendering the value as HTML.
pub fn raw(value: impl Into<Bytes>) -> HttpResponse {
    HttpResponse::new("text/plain", value)
        .with_header("x-content-type-options", "nosniff")
        .with_header("content-security-policy", "sandbox")
}

/// The value of an [`Entry`].
pub fn encode(value: &[u8]) -> Option<String> {
    (!value.is_empty()).then(|| STANDARD.encode(value))
}

pub fn error(status: u16, why: impl Into<String>) -> HttpResponse {
    HttpResponse::text(why.into()).with_status(status)
}

fn key_of(request: &HttpRequest) -> Result<String, HttpResponse> {
    let Some(sent) = request.header(":path") else {
        return Ok(request.path.strip_prefix(PATH).unwrap_or_default().replace("%2F", "/"));
    };
    let path = percent_decode_str(sent).decode_utf8().map_err(|_| error(400, "the key is not UTF-8"))?;
    Ok(path.strip_prefix(PATH).unwrap_or_default().to_owned())
}

fn condition(request: &HttpRequest) -> Result<Option<Condition>, HttpResponse> {
    let given = [
        number(request, "cas")?.map(Condition::Cas),
        request.param("acquire").map(Condition::Acquire),
        request.param("release").map(Condition::Release),
    ];
    let mut given = given.into_iter().flatten();
    match (given.next(), given.next()) {
        (_, Some(_)) => Err(error(400, "cas, acquire and release are mutually exclusive")),
        (condition, None) => Ok(condition),
    }
}

fn number(request: &HttpRequest, name: &str) -> Result<Option<u64>, HttpResponse> {
    let parse =
        |text: String| text.parse().map_err(|_| error(400, format!("{name} must be a number, not {text:?}")));
    request.param(name).map(parse).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(method: &str, target: &str) -> u16 {
        parse(&HttpRequest::new(method, &format!("{PATH}{target}")))
            .map_or_else(|error| error.status, |_| 200)
    }

    #[test]
    fn a_malformed_condition_never_becomes_an_unconditional_write() {
        for target in ["a?cas=", "a?cas=x", "a?cas=-1", "a?flags=1.5", "a?cas=1&acquire=s", "", "?recurse"] {
            assert_eq!(status("PUT", target), 400, "{target}");
        }
        assert_eq!(
            ["a?cas=", "a?recurse&cas=1", "", "?recurse"].map(|at| status("DELETE", at)),
            [400, 400, 400, 200]
        );
    }

    #[test]
    fn keys_are_decoded_exactly_once() {
        let key = |sent: &str| {
            let sent = format!("{PATH}{sent}");
            parse(&HttpRequest::new("GET", &sent).with_header(":path", sent)).ok().map(|request| request.key)
        };
        assert_eq!(["a%2Fb", "a%252Fb", "a%ff"].map(key), [Some("a/b".into()), Some("a%2Fb".into()), None]);
    }
}
