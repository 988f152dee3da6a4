//! Translates between HTTP and the service's requests and responses.

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::{HttpRequest, HttpResponse};

use crate::machine::StateMachine;
use crate::message::{Command, Query, Response};

pub(super) enum Operation {
    Command(Command),
    /// A query, and how long to wait for its answer to change.
    Query(Query, Duration),
    OpenApi,
}

pub(super) fn parse<S: StateMachine>(request: &HttpRequest) -> Result<Operation, Response> {
    match (request.method.as_str(), request.path.as_str()) {
        ("POST", "/command") => command(request),
        ("GET" | "POST", "/query") => query::<S>(request),
        ("GET", "/openapi.json") => Ok(Operation::OpenApi),
        (_, "/command" | "/query" | "/openapi.json") => Err(Response::error(405, ROUTES)),
        _ => Err(Response::error(404, ROUTES)),
    }
}

pub(super) fn response(response: Response) -> HttpResponse {
    if response.is_ok() {
        return HttpResponse::new("application/json", response.body).with_header("cache-control", "no-store");
    }
    HttpResponse::error(u16::try_from(response.status).unwrap_or(500), response.text())
}

/// The response to a successful query.
pub(super) fn answer(answer: Response) -> HttpResponse {
    let etag = format!("\"{:016x}\"", answer.etag());
    response(answer).with_header("etag", etag).with_header("access-control-expose-headers", "etag")
}

pub(super) fn text_of(body: &[u8]) -> Result<String, Response> {
    String::from_utf8(body.to_vec()).map_err(|_| invalid("the request is not UTF-8"))
}

fn command(request: &HttpRequest) -> Result<Operation, Response> {
    if !request.query.is_empty() {
        return Err(invalid("/command takes no parameters: the key is a part of the command"));
    }
    let idempotency_key = request.header("idempotency-key").map(Arc::<str>::from);
    if idempotency_key.as_ref().is_some_and(|key| !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len())) {
        return Err(invalid(format!("an Idempotency-Key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes")));
    }
    Ok(Operation::Command(Command { json: text_of(&request.body)?, idempotency_key }))
}

fn query<S: StateMachine>(request: &HttpRequest) -> Result<Operation, Response> {
    let mut names = request.query.split('&').filter_map(|pair| pair.split('=').next());
    if let Some(name) = names.find(|name| !["", "key", "stale", "wait", "etag"].contains(name)) {
        return Err(invalid(format!("unknown parameter {name:?}; expected key, stale, wait or etag")));
    }
    let key = match (S::KEY, request.param("key")) {
        (Some(_), None) => return Err(invalid("this service has one state per key: add ?key=KEY")),
        (None, Some(_)) => return Err(invalid("this service has no keys: remove the parameter key")),
        (_, key) => key.unwrap_or_default().into(),
    };
    let json = if request.body.is_empty() { "null".to_owned() } else { text_of(&request.body)? };
    if let Err(error) = serde_json::from_str::<S::Query>(&json) {
        let why =
            if request.body.is_empty() { "send it as the body of a POST".into() } else { error.to_string() };
        return Err(invalid(format!("the query is invalid: {why}")));
    }
    let is_stale = match request.param("stale").as_deref() {
        None | Some("false") => false,
        Some("" | "true") => true,
        Some(_) => return Err(invalid("stale must be true or false")),
    };
    let wait = request.param("wait").map(|text| {
        let wait = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        wait.filter(|wait| *wait <= WAIT_MAX)
            .ok_or_else(|| invalid(format!("wait must be a number of seconds up to {}", WAIT_MAX.as_secs())))
    });
    let etag = request.param("etag").map(|text| {
        u64::from_str_radix(text.trim_matches('"'), 16)
            .map_err(|_| invalid("etag must be the ETag header of an earlier response"))
    });
    let query = Query::new(key, json, is_stale, etag.transpose()?);
    Ok(Operation::Query(query, wait.transpose()?.unwrap_or_default()))
}

fn invalid(why: impl Into<String>) -> Response {
    Response::error(400, why)
}

pub(super) const WAIT_MAX: Duration = Duration::from_secs(300);
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
const ROUTES: &str = "the routes are POST /command, GET or POST /query, and GET /openapi.json";
