//! The header of the PROXY protocol, which a load balancer sends before its client's first bytes.

use super::side::{Part, Side};
use super::text::escaped;
use crate::capture::scanner::Scanner;

pub(super) fn is_header(data: &[u8]) -> bool {
    header(data).is_some()
}

pub(super) fn decode(client: &mut Side<'_>, _: &mut Side<'_>) {
    if let Some((size, text)) = header(client.rest()) {
        client.push(size, Part::new("PROXY", text));
    }
}

/// The size and the text of a header of version 1 or 2.
fn header(data: &[u8]) -> Option<(usize, String)> {
    if let Some(rest) = data.strip_prefix(SIGNATURE) {
        let size = Scanner::new(rest.get(2..)?, 0).big_endian(2)?;
        return Some((SIGNATURE.len() + 4 + size, "version 2".to_owned()));
    }
    [&b"PROXY TCP4 "[..], b"PROXY TCP6 ", b"PROXY UNKNOWN"].iter().find(|it| data.starts_with(it))?;
    let size = data.iter().take(LINE_BYTES_MAX).position(|&byte| byte == b'\n')? + 1;
    Some((size, escaped(&data[..size])))
}

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const LINE_BYTES_MAX: usize = 107;
