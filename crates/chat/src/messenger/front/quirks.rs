//! Padding and hiding of frames for clients of the class of 2017.
//!
//! Such a client passes everything that `recv` returned to its parser, lengths included, and the parser skips
//! unknown fields. So the four bytes b0 b1 b2 b3 of a length have to parse as two fields without a meaning:
//! b0 b1 as field 0 with a number of one byte, which that parser skips, and b2 b3 as a number in the field
//! that b2 names.
//! This holds for b0 = 0, b1, b2, b3 < 128 and b2 divisible by 8: then b2 names a field with a number. Where
//! the parser knows the field with another type, it drops the value. Where it is the id or the path of the
//! `Route`, the true value comes later and replaces it.
//! A frame whose length does not fit gets an unknown field as padding.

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

/// Appends an unknown field with `filler` bytes in it.
fn put_filler(bytes: &mut Vec<u8>, filler: usize) {
    bytes.extend_from_slice(&TAG);
    // Three bytes whatever the number is, so that every length can be reached.
    bytes.extend([filler & 0x7f | 0x80, filler >> 7 & 0x7f | 0x80, filler >> 14].map(low_byte));
    bytes.resize(bytes.len() + filler, 0);
}

/// Hides the encoded `Route` that begins at `start` from such a parser: the end of its length parses as a
/// field 0 that holds the whole `Route`, and the rest is an unknown field. An answer would otherwise replace
/// messages that the same `recv` has returned. Returns false if the `Route` is too long for that.
pub(super) fn hide(bytes: &mut Vec<u8>, start: usize) -> bool {
    let length = bytes.len() - start;
    if length >= 0x80 {
        return false;
    }
    put_filler(bytes, HIDDEN_BYTES - HEAD_BYTES);
    true
}

/// Whether such a parser skips the four bytes of this length.
fn is_skipped(length: usize) -> bool {
    let [b0, b1, b2, b3] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    b0 == 0 && b1 < 128 && b2 < 128 && b2 % 8 == 0 && b3 < 128
}

/// The least length from `length` on that is skipped.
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

/// The tag of the unused field 1,000,000, which holds bytes.
const TAG: [u8; 4] = [0x82, 0xa4, 0xe8, 0x03];
const HEAD_BYTES: usize = TAG.len() + 3;
/// With so many bytes more than the `Route` has, the length parses as field 0 with the `Route` in it.
const HIDDEN_BYTES: usize = 0x200;
/// The longest gap is that between 0x7f.. and the next 64 KiB.
const PAD_BYTES_MAX: usize = 0x1_0000;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;
    use crate::proto::Route;

    proptest! {
        #[test]
        fn a_padded_frame_has_a_length_that_is_skipped_and_says_the_same(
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
            route.encode(&mut bytes).expect("a vector grows");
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
        route.encode(&mut bytes).expect("a vector grows");
        let plain = bytes.len() - 2;
        assert!(hide(&mut bytes, 2));
        assert_eq!(Route::decode(&bytes[2..]), Ok(route));
        let length = u32::try_from(bytes.len() - 2).expect("short").to_be_bytes();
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
