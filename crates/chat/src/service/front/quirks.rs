//! Frame padding that works around a framing bug in the 2017 class's clients.
//!
//! Such a client passes everything that `recv` returns to its protobuf parser, including the length prefixes.
//! The parser skips unknown fields, so the four length bytes b0 b1 b2 b3 must parse as two harmless fields:
//! b0 b1 as field 0 with a one-byte varint, and b2 b3 as a varint in the field that b2 names.
//!
//! This holds if b0 = 0, b1, b2, b3 < 128, and b2 is divisible by 8 (the varint wire type). If the parser
//! knows that field with another type, it drops the value. If the field is the `Route`'s id or path, the real
//! value follows and overwrites it.
//!
//! A frame with any other length is padded with an unknown field.

/// Frames of this size or more are not padded by [`pad`].
pub(super) const FRAME_BYTES_MAX: usize = 0x80_0000 - PAD_BYTES_MAX;

/// Pads the encoded `Route` that begins at `start` until its length parses as fields that are skipped. A
/// frame of [`FRAME_BYTES_MAX`] or more is left unchanged.
pub(super) fn pad(bytes: &mut Vec<u8>, start: usize) {
    let length = bytes.len() - start;
    if is_skipped(length) || length >= FRAME_BYTES_MAX {
        return;
    }
    let padded = next_skipped(length + HEAD_BYTES);
    put_filler(bytes, padded - length - HEAD_BYTES);
}

/// Appends an unknown field with `filler` bytes of content.
fn put_filler(bytes: &mut Vec<u8>, filler: usize) {
    bytes.extend_from_slice(&TAG);
    // Always use a three-byte varint, so that every total length can be reached.
    bytes.extend([filler & 0x7f | 0x80, filler >> 7 & 0x7f | 0x80, filler >> 14].map(low_byte));
    bytes.resize(bytes.len() + filler, 0);
}

/// Hides the encoded `Route` at `start` from the class's parser, where a response would otherwise overwrite
/// messages from the same `recv`. The end of the length prefix then parses as a field 0 that contains the
/// whole `Route`, and the rest as an unknown field. Returns `false` if the `Route` is too long to hide.
pub(super) fn hide(bytes: &mut Vec<u8>, start: usize) -> bool {
    let length = bytes.len() - start;
    if length >= 0x80 {
        return false;
    }
    put_filler(bytes, HIDDEN_BYTES - HEAD_BYTES);
    true
}

/// Whether the class's parser skips the four bytes of this length.
fn is_skipped(length: usize) -> bool {
    let [b0, b1, b2, b3] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    b0 == 0 && b1 < 128 && b2 < 128 && b2 % 8 == 0 && b3 < 128
}

/// The smallest skipped length that is at least `length`.
fn next_skipped(length: usize) -> usize {
    let mut length = length;
    if length & 0x80 != 0 {
        length = (length | 0xff) + 1;
    }
    if length & 0x700 != 0 {
        length = (length | 0x7ff) + 1;
    }
    if length & 0x8000 != 0 {
        length = (length | 0xffff) + 1;
    }
    length
}

fn low_byte(number: usize) -> u8 {
    number.to_le_bytes()[0]
}

/// The tag of the unused length-delimited field 1,000,000.
const TAG: [u8; 4] = [0x82, 0xa4, 0xe8, 0x03];
const HEAD_BYTES: usize = TAG.len() + 3;
/// Adding this many bytes makes the length prefix parse as a field 0 that contains the `Route`.
const HIDDEN_BYTES: usize = 0x200;
/// The longest padding spans the gap from 0x7f.. to the next multiple of 64 KiB.
const PAD_BYTES_MAX: usize = 0x1_0000;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;
    use crate::proto::Route;

    proptest! {
        #[test]
        fn a_padded_frame_has_a_skipped_length_and_decodes_unchanged(
            length in prop_oneof![0..300_usize, 0..70_000_usize, 0..FRAME_BYTES_MAX],
            before in 0..9_usize,
        ) {
            let mut route = Route { id: 7, ..Route::default() };
            let text = "x".repeat(length);
            route.payload = Some(crate::proto::route::Payload::Response(crate::proto::Response {
                success: Some(true),
                message: Some(text),
                error_code: None,
            }));
            let mut bytes = vec![9; before];
            route.encode(&mut bytes).expect("writing to a vector cannot fail");
            let plain = bytes.len();
            pad(&mut bytes, before);
            if plain - before < FRAME_BYTES_MAX {
                prop_assert!(is_skipped(bytes.len() - before), "{} bytes", bytes.len() - before);
                prop_assert!(bytes.len() - plain <= PAD_BYTES_MAX);
            } else {
                prop_assert_eq!(bytes.len(), plain);
            }
            prop_assert_eq!(Route::decode(&bytes[before..]), Ok(route));
        }
    }

    #[test]
    fn a_hidden_frame_is_one_field_and_the_filler() {
        let route = Route { id: 7, path: 8, ..Route::default() };
        let mut bytes = vec![9, 9];
        route.encode(&mut bytes).expect("writing to a vector cannot fail");
        let plain = bytes.len() - 2;
        assert!(hide(&mut bytes, 2));
        assert_eq!(Route::decode(&bytes[2..]), Ok(route));
        let length = u32::try_from(bytes.len() - 2).expect("the length is within the limit").to_be_bytes();
        assert_eq!(length, [0, 0, 2, low_byte(plain)], "field 0, which holds as many bytes as the Route has");
        let mut long = vec![0; 128];
        assert!(!hide(&mut long, 0));
        assert_eq!(long.len(), 128);
    }

    #[test]
    fn the_next_skipped_length_is_the_least_possible() {
        let mut least = 0x10_0000;
        for length in (0..=least).rev() {
            least = if is_skipped(length) { length } else { least };
            assert_eq!(next_skipped(length), least);
        }
    }

    #[test]
    fn the_tag_is_that_of_field_1_000_000() {
        let mut tag = Vec::new();
        prost::encoding::encode_key(1_000_000, prost::encoding::WireType::LengthDelimited, &mut tag);
        assert_eq!(tag, TAG);
    }
}
