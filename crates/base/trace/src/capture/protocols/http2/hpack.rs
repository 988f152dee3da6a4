//! The compressed headers of HTTP/2 (RFC 7541).
//!
//! `httlib_hpack` panics at a truncated field, and moves the rest of its input after each one. So it gets one
//! complete field at a time.

use crate::capture::scanner::Scanner;

/// The table of one direction of a connection.
pub(super) struct Decoder {
    /// `None` after an error, when the table may differ from the sender's and would give wrong names.
    inner: Option<httlib_hpack::Decoder<'static>>,
    /// The bytes that may still be decoded. One byte can stand for a whole entry of the table.
    room: usize,
}

/// Names, values and flags.
pub(super) struct Fields(Vec<(Vec<u8>, Vec<u8>, u8)>);

impl Decoder {
    pub(super) fn new(stream_bytes: usize) -> Self {
        let mut inner = httlib_hpack::Decoder::default();
        // Whether the peer has allowed the size that the sender chooses makes no difference here.
        inner.set_max_dynamic_size(u32::MAX);
        Self { inner: Some(inner), room: stream_bytes.saturating_mul(EXPANSION_MAX) }
    }

    pub(super) fn decode(&mut self, block: &[u8]) -> Option<Fields> {
        let mut inner = self.inner.take()?;
        let (mut scanner, mut fields) = (Scanner::new(block, 0), Vec::new());
        while !scanner.rest().is_empty() {
            let count = fields.len();
            inner.decode(&mut field(&mut scanner)?.to_vec(), &mut fields).ok()?;
            let size = fields.get(count).map_or(0, |(name, value, _)| name.len() + value.len());
            self.room = self.room.checked_sub(size)?;
            fields.truncate(FIELDS_MAX);
        }
        self.inner = Some(inner);
        Some(Fields(fields))
    }
}

impl Fields {
    pub(super) fn value(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|field| field.0 == name.as_bytes()).map(|field| &field.1[..])
    }

    /// All but the pseudo-headers.
    pub(super) fn regular(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().filter(|field| !field.0.starts_with(b":")).map(|field| (&field.0[..], &field.1[..]))
    }
}

/// The bytes of the next field or size update (section 6).
fn field<'a>(scanner: &mut Scanner<'a>) -> Option<&'a [u8]> {
    let start = scanner.at;
    let (mask, is_literal) = match scanner.rest().first()? {
        0x80.. => (0x7f, false),
        0x40.. => (0x3f, true),
        0x20.. => (0x1f, false),
        _ => (0x0f, true),
    };
    let has_name = integer(scanner, mask)? == 0;
    for _ in 0..usize::from(is_literal) + usize::from(is_literal && has_name) {
        let size = integer(scanner, 0x7f)?;
        scanner.take(size)?;
    }
    Some(scanner.since(start))
}

/// Section 5.1.
fn integer(scanner: &mut Scanner<'_>, mask: usize) -> Option<usize> {
    let prefix = scanner.big_endian(1)? & mask;
    if prefix < mask { Some(prefix) } else { Some(prefix + usize::try_from(scanner.varint(4)?).ok()?) }
}

const EXPANSION_MAX: usize = 100;
const FIELDS_MAX: usize = 128;
