//! The assets that all web pages share, and helpers for serving pages.
//!
//! A page consists of the shared files in `web/` and its own files, which are next to the module that serves
//! it. There is no build step, no framework, and no request to another host. Every page includes `style.css`
//! and `script.js`. Pages that show live data from a running server also include `live.js`. The trace page
//! inlines its assets, because it is a single file.
//!
//! **Invariants.** A page runs only its own scripts ([`POLICY`]), and those scripts insert user text only as
//! text, never as HTML.

use crate::HttpResponse;

/// The style sheet that all pages share.
pub const STYLE: &str = include_str!("web/style.css");
/// The script that all pages share.
pub const SCRIPT: &str = include_str!("web/script.js");

/// The script for pages that show live data from a running server.
pub const LIVE: &str = include_str!("web/live.js");

/// The Content Security Policy. A page may load only its own files and inline images.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Returns the response for an HTML page. The page's style sheet and script are served separately.
pub fn page(html: &'static str) -> HttpResponse {
    part("text/html; charset=utf-8", html)
        .with_header("content-security-policy", POLICY)
        .with_header("referrer-policy", "no-referrer")
}

/// Returns the response for a page's style sheet: the shared style sheet followed by `css`.
pub fn style(css: &str) -> HttpResponse {
    part("text/css; charset=utf-8", [STYLE, css].concat())
}

/// Returns the response for a page's script: the shared scripts followed by `js`.
pub fn script(js: &[&str]) -> HttpResponse {
    part("text/javascript; charset=utf-8", [SCRIPT, LIVE, &js.concat()].concat())
}

fn part(content_type: &str, text: impl Into<bytes::Bytes>) -> HttpResponse {
    // Always revalidate, because a different version of ovid may serve the next request.
    HttpResponse::new(content_type, text)
        .with_header("cache-control", "no-cache")
        .with_header("x-content-type-options", "nosniff")
}
