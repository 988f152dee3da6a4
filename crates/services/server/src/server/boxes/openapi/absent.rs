//! Replaces `openapi.rs` in a build without the feature `full`.

use ovid_agent::HttpResponse;
use ovid_agent::text::needs_feature;

pub(super) fn response() -> HttpResponse {
    HttpResponse::error(501, needs_feature("the OpenAPI document of the status port", "full"))
}
