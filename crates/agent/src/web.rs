//! Web pages: what all of them share, and how a server sends them.
//!
//! A page consists of the files in `web/` and those beside the module that serves it. There is no build step besides, no framework, and no call to another host.
//! `style.css` and `script.js` are part of every page, `live.js` of those that follow a running server. The page of traces has them inside, since it is one file.
//!
//! **Invariants.** A page runs only the scripts that belong to it ([`POLICY`]), and its scripts set text of users as text.

use crate::HttpResponse;

/// The style of all pages.
pub const STYLE: &str = include_str!("web/style.css");
/// The script of all pages.
pub const SCRIPT: &str = include_str!("web/script.js");

/// The script of pages that follow a running server.
pub const LIVE: &str = include_str!("web/live.js");

/// What a page may load (Content Security Policy): its own files, and pictures that are part of it.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The response with a page. Its style and its script are files of their own.
pub fn page(html: &'static str) -> HttpResponse {
    part("text/html; charset=utf-8", html)
        .with_header("content-security-policy", POLICY)
        .with_header("referrer-policy", "no-referrer")
}

/// The response with a page's style sheet: the shared one, then `css`.
pub fn style(css: &str) -> HttpResponse {
    part("text/css; charset=utf-8", [STYLE, css].concat())
}

/// The response with a page's script: the shared ones, then `js`.
pub fn script(js: &[&str]) -> HttpResponse {
    part("text/javascript; charset=utf-8", [SCRIPT, LIVE, &js.concat()].concat())
}

fn part(content_type: &str, text: impl Into<bytes::Bytes>) -> HttpResponse {
    // Another version of this program may answer the next request.
    HttpResponse::new(content_type, text)
        .with_header("cache-control", "no-cache")
        .with_header("x-content-type-options", "nosniff")
}
