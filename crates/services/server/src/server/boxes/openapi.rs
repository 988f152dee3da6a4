//! The `OpenAPI` description of a box's HTTP port.

use ovid_agent::HttpResponse;
use utoipa::OpenApi;

use super::health::BoxReport;

/// The document as JSON.
pub(super) fn response() -> HttpResponse {
    HttpResponse::new("application/json", Port::openapi().to_json().expect("a document is always JSON"))
}

#[derive(OpenApi)]
#[openapi(
    info(title = "The status of an ovid box", version = env!("CARGO_PKG_VERSION"), license(name = "MIT", identifier = "MIT")),
    paths(status, metrics, events)
)]
struct Port;

/// The state of this box, of its agents and of its links to other boxes.
#[utoipa::path(
    get, path = "/status", responses((status = 200, description = "The current state", body = BoxReport))
)]
#[expect(dead_code, reason = "only its description is used")]
fn status() {}

/// The same data in the Prometheus text format.
#[utoipa::path(
    get,
    path = "/metrics",
    responses((status = 200, description = "The current metrics", body = String, content_type = "text/plain"))
)]
#[expect(dead_code, reason = "only its description is used")]
fn metrics() {}

/// Server-sent events. `status` is sent every second, with the same JSON as `/status`. `grid` lists the
/// configured boxes, and is sent initially and after each reload.
#[utoipa::path(
    get,
    path = "/events",
    responses(
        (status = 200, description = "The stream", body = String, content_type = "text/event-stream"),
        (status = 503, description = "Too many clients are already subscribed")
    )
)]
#[expect(dead_code, reason = "only its description is used")]
fn events() {}
