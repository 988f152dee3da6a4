//! The frames of a WebSocket (RFC 6455, section 5.2).

use super::side::{Part, Side};
use super::text::escaped;
use crate::capture::scanner::Scanner;

pub(super) fn decode(side: &mut Side<'_>) {
    while let Some((size, text)) = frame(side.rest()) {
        side.push(size, Part::new("WebSocket", text));
    }
}

/// The size and the text of a complete frame.
fn frame(data: &[u8]) -> Option<(usize, String)> {
    let mut scanner = Scanner::new(data, 0);
    let [first, second] = scanner.array()?;
    let size = match second & !MASKED {
        126 => scanner.big_endian(2)?,
        127 => scanner.big_endian(8)?,
        size => size.into(),
    };
    let mask = if second & MASKED == 0 { [0; 4] } else { scanner.array()? };
    let masked = scanner.take(size)?.iter().zip(mask.iter().cycle());
    let payload: Vec<u8> = masked.map(|(byte, mask)| byte ^ mask).collect();
    let text = match (first & OPCODE, &payload[..]) {
        _ if first & COMPRESSED != 0 => format!("{size} compressed bytes"),
        (CLOSE, [high, low, reason @ ..]) => {
            format!("(close {}) {}", u16::from_be_bytes([*high, *low]), escaped(reason))
        }
        (CLOSE, _) => "(close)".to_owned(),
        (PING, _) => "(ping)".to_owned(),
        (PONG, _) => "(pong)".to_owned(),
        _ => escaped(&payload),
    };
    Some((scanner.at, text))
}

const MASKED: u8 = 0x80;
const COMPRESSED: u8 = 0x40;
const OPCODE: u8 = 0x0f;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
