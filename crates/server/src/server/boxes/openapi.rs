//! The description of a box's HTTP port, for programs, as `OpenAPI` defines it.

use utoipa::OpenApi;

use crate::server::status::BoxStatus;

/// The document as JSON.
pub(super) fn document() -> String {
    Port::openapi().to_json().expect("a document is always JSON")
}

#[derive(OpenApi)]
#[openapi(
    info(title = "The status of a box of ovid", version = env!("CARGO_PKG_VERSION"), license(name = "MIT", identifier = "MIT")),
    paths(status, metrics, events)
)]
struct Port;

/// The state of this box, of its agents and of its links to other boxes.
#[utoipa::path(get, path = "/status", responses((status = 200, description = "The state now", body = BoxStatus)))]
#[expect(dead_code, reason = "only its description is used")]
fn status() {}

/// The same numbers in the text format of Prometheus.
#[utoipa::path(
    get,
    path = "/metrics",
    responses((status = 200, description = "The metrics now", body = String, content_type = "text/plain"))
)]
#[expect(dead_code, reason = "only its description is used")]
fn metrics() {}

/// A stream of events (Server-Sent Events): `status` each second, with the same JSON as `/status`, and `grid` with what the
/// configuration says about the boxes, at first and after each change.
#[utoipa::path(
    get,
    path = "/events",
    responses(
        (status = 200, description = "The stream", body = String, content_type = "text/event-stream"),
        (status = 503, description = "Too many clients listen already")
    )
)]
#[expect(dead_code, reason = "only its description is used")]
fn events() {}
