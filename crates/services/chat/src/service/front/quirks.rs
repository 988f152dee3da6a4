//! Frame padding that works around a framing bug in the legacy clients that a university class wrote in 2017
//! (see "The 2017 chat" in `docs/compatibility.md`).
//!
//! A frame is a four-byte big-endian length followed by a protobuf message, the `Route`. A legacy client does
//! not strip the length: it passes everything that `recv` returns to its protobuf parser. That parser skips
//! unknown fields, so the frame is still readable if the four length bytes b0, b1, b2 and b3 happen to parse
//! as two harmless fields:
//! - b0 is the tag of field 0, and b1 is its one-byte varint value.
//! - b2 is the tag of another varint field, and b3 is its value.
//!
//! This is the case if b0 is 0, the other three bytes are below 128, and b2 is divisible by 8 (which selects
//! the varint wire type). Such a length is called *skipped* here. The second field is harmless even if the
//! schema defines it. If the schema gives it another type, the parser drops the value. If b2 is the tag of
//! the `Route`'s id or path, the parser stores b3 in that field, and later overwrites it with the real value.
//!
//! The length 512 is skipped too: b2 and b3 then parse as an empty length-delimited field 0. It is the only
//! skipped length above 127 that fits into one TCP segment.
//!
//! A frame of any other length is padded with an unknown field until it has a skipped length.
//!
//! A legacy client also fails if a `recv` ends inside a frame, so frames are sent in [`segments`].

use bytes::Bytes;
use ovid_agent::wire::LengthFrames;

/// The longest `Route` that still fits into one TCP segment after [`pad`] has padded it.
pub(super) const SHORT_ROUTE_BYTES_MAX: usize = SHORT_FRAME_BYTES - HEAD_BYTES;

/// Splits `frames` at frame boundaries into chunks that each fit into one TCP segment. A frame that is longer
/// than a segment gets its own chunk.
pub(super) fn segments(mut frames: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let (whole, _) = LengthFrames::split(&frames[..frames.len().min(SEGMENT_BYTES)], usize::MAX).ok()?;
        let length = match whole.map(|frame| 4 + frame.len()).sum() {
            0 => 4 + u32::from_be_bytes(*frames.first_chunk()?) as usize,
            length => length,
        };
        Some(frames.split_to(length))
    })
}

/// Frames of this size or more are not padded by [`pad`].
pub(super) const FRAME_BYTES_MAX: usize = 0x80_0000 - PAD_BYTES_MAX;

/// Pads the encoded `Route` that begins at `start` to a length whose prefix legacy clients skip. A frame of
/// [`FRAME_BYTES_MAX`] or more is left unchanged.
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
    // Always encode the field's length as a three-byte varint. The overhead is then constant, so any larger
    // frame length can be reached exactly.
    bytes.extend([filler & 0x7f | 0x80, filler >> 7 & 0x7f | 0x80, filler >> 14].map(low_byte));
    bytes.resize(bytes.len() + filler, 0);
}

/// Pads the encoded `Route` at `start` so that a legacy client ignores it entirely. This is used for
/// responses, because the client's parser would let a response overwrite chat messages that arrived in the
/// same `recv`.
///
/// After padding, the last two bytes of the length prefix parse as the start of a length-delimited field 0,
/// whose content is the whole `Route`. The padding parses as an unknown field. Returns `false` if the `Route`
/// is too long to hide.
pub(super) fn hide(bytes: &mut Vec<u8>, start: usize) -> bool {
    let length = bytes.len() - start;
    if length >= 0x80 {
        return false;
    }
    put_filler(bytes, HIDDEN_BYTES - HEAD_BYTES);
    true
}

/// Whether a legacy client's parser skips the four-byte prefix that encodes this length.
fn is_skipped(length: usize) -> bool {
    let [b0, b1, b2, b3] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    length == SHORT_FRAME_BYTES || (b0 == 0 && b1 < 128 && b2 < 128 && b2 % 8 == 0 && b3 < 128)
}

/// The smallest length that is at least `length` and whose prefix legacy clients skip.
fn next_skipped(length: usize) -> usize {
    if (0x80..=SHORT_FRAME_BYTES).contains(&length) {
        return SHORT_FRAME_BYTES;
    }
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

/// A payload size that fits into one TCP segment on any path, even with the minimum MTU of IPv6.
const SEGMENT_BYTES: usize = 1200;
const SHORT_FRAME_BYTES: usize = 0x200;
/// The tag of the unused length-delimited field 1,000,000.
const TAG: [u8; 4] = [0x82, 0xa4, 0xe8, 0x03];
const HEAD_BYTES: usize = TAG.len() + 3;
/// Adding 0x200 bytes sets b2 to 2, the tag of a length-delimited field 0. The byte b3 still holds the
/// original length, so that field spans the `Route`.
const HIDDEN_BYTES: usize = 0x200;
/// An upper bound on the padding. In the worst case, a frame is padded up to the next multiple of 64 KiB.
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
    fn a_hidden_frame_parses_as_one_field_followed_by_padding() {
        let route = Route { id: 7, path: 8, ..Route::default() };
        let mut bytes = vec![9, 9];
        route.encode(&mut bytes).expect("writing to a vector cannot fail");
        let plain = bytes.len() - 2;
        assert!(hide(&mut bytes, 2));
        assert_eq!(Route::decode(&bytes[2..]), Ok(route));
        let length = u32::try_from(bytes.len() - 2).expect("the length is within the limit").to_be_bytes();
        assert_eq!(length, [0, 0, 2, low_byte(plain)], "the prefix starts a field 0 that spans the Route");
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
    fn segments_hold_whole_frames() {
        let frame = |length: u32| [length.to_be_bytes().to_vec(), vec![7; length as usize]].concat();
        let frames = [512, 512, 512, 2048, 10, 0].map(frame).concat();
        let parts: Vec<Bytes> = segments(frames.clone().into()).collect();
        assert_eq!(parts.iter().map(Bytes::len).collect::<Vec<_>>(), [1032, 516, 2052, 18]);
        assert_eq!(parts.concat(), frames);
    }

    #[test]
    fn the_padding_tag_encodes_field_1_000_000() {
        let mut tag = Vec::new();
        prost::encoding::encode_key(1_000_000, prost::encoding::WireType::LengthDelimited, &mut tag);
        assert_eq!(tag, TAG);
    }
}
