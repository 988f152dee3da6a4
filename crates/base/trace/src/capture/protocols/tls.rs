//! Names the records of TLS (RFC 8446, section 5.1), whose contents cannot be read.

use super::side::{Part, Side};

pub(super) fn is_client_hello(data: &[u8]) -> bool {
    matches!(data, [HANDSHAKE, 3, 0..=4, _, _, 1, ..])
}

pub(super) fn decode<'a>(client: &mut Side<'a>, server: &mut Side<'a>) {
    for side in [client, server] {
        while let [content @ CHANGE_CIPHER_SPEC..=APPLICATION_DATA, 3, _, high, low, ..] = *side.rest() {
            let size = usize::from(u16::from_be_bytes([high, low]));
            let text = match content {
                CHANGE_CIPHER_SPEC => "change cipher spec".to_owned(),
                ALERT => "alert".to_owned(),
                HANDSHAKE => "handshake".to_owned(),
                // Without the offset, the page would take all records of one size for repeats.
                _ => format!("{size} encrypted bytes at offset {}", side.offset()),
            };
            side.join(5 + size, Part::new("TLS", text));
        }
    }
}

const CHANGE_CIPHER_SPEC: u8 = 20;
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const APPLICATION_DATA: u8 = 23;
