//! Groups the requests of HTTP whose paths differ only in ids.

use super::message_text::first_chars;

/// The route of a request with this first line: `GET /orders/17?full` has the route `GET /orders/N`.
pub(super) fn route(line: &str) -> String {
    let target = line.split(['?', '\n']).next().unwrap_or_default();
    let segments: Vec<_> = target.split('/').map(without_id).collect();
    first_chars(&segments.join("/"), ROUTE_CHARS_MAX).to_owned()
}

/// An id may have a prefix, as in `order-17`, and an extension, as in `17.json`.
fn without_id(segment: &str) -> String {
    let extension = segment.rfind('.').filter(|&dot| segment[dot + 1..].starts_with(char::is_alphabetic));
    let (stem, extension) = segment.split_at(extension.unwrap_or(segment.len()));
    let mut starts = [0].into_iter().chain(stem.match_indices(['-', '_', ':']).map(|(at, _)| at + 1).take(4));
    match starts.find(|&start| is_id(&stem[start..])) {
        Some(start) if !stem.contains(' ') => format!("{}N{extension}", &stem[..start]),
        _ => segment.to_owned(),
    }
}

/// A number, a UUID, or hex digits that are unlikely to be a word.
fn is_id(text: &str) -> bool {
    let digits = text.bytes().filter(u8::is_ascii_digit).count();
    let is_hex =
        text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-' && text.len() == UUID_BYTES);
    digits > 0 && digits == text.len() || is_hex && text.len() >= if digits > 0 { 7 } else { 8 }
}

const UUID_BYTES: usize = 36;
const ROUTE_CHARS_MAX: usize = 60;

#[cfg(test)]
mod tests {
    use super::route;

    #[test]
    fn ids_become_n_and_words_stay() {
        for (line, expected) in [
            ("GET /orders/17/items/2?a=/3\nbody", "GET /orders/N/items/N"),
            ("PUT /a/123e4567-e89b-12d3-a456-426614174000", "PUT /a/N"),
            ("GET /c/507f1f77bcf86cd799439011/order-17/3.json", "GET /c/N/order-N/N.json"),
            ("GET /v1/feed/decade/s3/1.0/", "GET /v1/feed/decade/s3/1.0/"),
            ("CONNECT db:5432", "CONNECT db:5432"),
        ] {
            assert_eq!(route(line), expected);
        }
    }
}
