//! The shared layout of the static pages: the timeline, and the listings of `ovid maelstrom serve`. These
//! pages have no scripts.

use ovid_agent::web;

/// Returns a whole page. `title` is text, and `body` is HTML.
pub(crate) fn page(title: &str, body: &str) -> String {
    let title = escape(title);
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{title}</title>\n<style>{}{STYLE}</style>\n<header><h1>{title}</h1></header>\n<main>\n{body}</main>\n",
        web::STYLE
    )
}

/// Escapes text for an element or a quoted attribute.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

const STYLE: &str = include_str!("html.css");
