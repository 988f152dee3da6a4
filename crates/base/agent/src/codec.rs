//! The compact binary encoding of messages, log entries and state.
//!
//! Any [`Encoded`] type can be a field of another. For structs and enums, the `encoded!` macro generates both
//! the encoder and the decoder from one table:
//!
//! ```text
//! encoded! { struct Candidacy { term, last } }       // the fields, in this order
//! encoded! {
//!     enum Message {
//!         1 => Vote(candidacy),                      // a one-byte tag, followed by the fields
//!         2 => VoteReply { granted = true, term },   // the tag implies `granted`, which takes no bytes
//!         3 => VoteReply { granted = false, term },
//!         4 => Open { nonce as Fixed },              // an `Encoding` other than the type's default
//!     }
//! }
//! ```
//!
//! If each tag is followed by a name (`1 "vote" => Vote(candidacy)`), the enum also gets a `kind_name`
//! method.
//!
//! Other servers and existing disks depend on these encodings. So never change a tag's meaning, a variant's
//! fields or a struct's fields.

mod table;
mod values;

use bytes::Bytes;

pub use self::table::encoded;
pub use self::values::{Fixed, Rest, ToEnd};
use crate::{WireError, wire};

/// A type with a default binary encoding.
pub trait Encoded: Sized {
    /// Appends the value to `bytes`.
    fn put(&self, bytes: &mut Vec<u8>);

    /// Decodes the next value from `reader`. Invalid input returns an error and never panics.
    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError>;

    /// Encodes the value into a new buffer.
    fn encoded(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.put(&mut bytes);
        bytes
    }
}

/// An alternative encoding for fields of type `T`. In `encoded!`, select it with `as`, as in
/// `nonce as Fixed`.
pub trait Encoding<T> {
    fn put(value: &T, bytes: &mut Vec<u8>);

    fn read(reader: &mut Reader<'_>) -> Result<T, WireError>;
}

/// Decodes values from the front of a byte slice. Invalid input never panics.
pub struct Reader<'b> {
    rest: &'b [u8],
    /// The buffer that `rest` points into. Decoded byte strings share its memory, or are copied if this is
    /// `None`.
    owner: Option<&'b Bytes>,
}

impl<'b> Reader<'b> {
    /// Creates a reader whose decoded byte strings share the memory of `bytes`. Use it for large values, or
    /// for values that live as long as `bytes`.
    #[inline]
    pub fn new(bytes: &'b Bytes) -> Self {
        Self { rest: bytes, owner: Some(bytes) }
    }

    /// Creates a reader that copies decoded byte strings.
    #[inline]
    pub fn copying(bytes: &'b [u8]) -> Self {
        Self { rest: bytes, owner: None }
    }

    pub fn read<T: Encoded>(&mut self) -> Result<T, WireError> {
        T::read(self)
    }

    /// Decodes a value that must consume all remaining bytes.
    pub fn read_all<T: Encoded>(mut self) -> Result<T, WireError> {
        let value = T::read(&mut self)?;
        self.end()?;
        Ok(value)
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, WireError> {
        let (byte, rest) = self.rest.split_first().ok_or_else(|| WireError::new("cut off"))?;
        self.rest = rest;
        Ok(*byte)
    }

    #[inline]
    pub fn number(&mut self) -> Result<u64, WireError> {
        wire::take_number(&mut self.rest).map_err(|error| WireError::new(error.to_string()))
    }

    /// Decodes a big-endian 64-bit number.
    #[inline]
    pub fn word(&mut self) -> Result<u64, WireError> {
        self.array().map(u64::from_be_bytes)
    }

    pub fn array<const LEN: usize>(&mut self) -> Result<[u8; LEN], WireError> {
        let (array, rest) = self.rest.split_first_chunk().ok_or_else(|| WireError::new("cut off"))?;
        self.rest = rest;
        Ok(*array)
    }

    /// Decodes a length-prefixed byte string.
    #[inline]
    fn bytes(&mut self) -> Result<Bytes, WireError> {
        let bytes = self.item()?;
        Ok(self.own(bytes))
    }

    fn text(&mut self) -> Result<&'b str, WireError> {
        std::str::from_utf8(self.item()?).map_err(|_| WireError::new("not UTF-8"))
    }

    /// Decodes a length-prefixed list. To bound the allocation, it rejects an item count that exceeds the
    /// number of remaining bytes.
    pub fn list<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Vec<T>, WireError> {
        let len = usize::try_from(self.number()?).unwrap_or(usize::MAX);
        if len > self.rest.len() {
            return Err(WireError::new("fewer items than announced"));
        }
        let mut items = Vec::with_capacity(len);
        for _ in 0..len {
            items.push(read(self)?);
        }
        Ok(items)
    }

    /// Consumes and returns all remaining bytes.
    #[inline]
    pub fn rest(&mut self) -> Bytes {
        let rest = std::mem::take(&mut self.rest);
        self.own(rest)
    }

    /// Returns the remaining bytes as a cursor, for decoding functions that advance a slice themselves.
    #[inline]
    pub fn slice(&mut self) -> &mut &'b [u8] {
        &mut self.rest
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    pub fn end(self) -> Result<(), WireError> {
        if self.rest.is_empty() { Ok(()) } else { Err(WireError::new("unexpected bytes at the end")) }
    }

    /// Consumes a length-prefixed byte string without copying it.
    #[inline]
    fn item(&mut self) -> Result<&'b [u8], WireError> {
        let len = usize::try_from(self.number()?).unwrap_or(usize::MAX);
        let (item, rest) = self.rest.split_at_checked(len).ok_or_else(|| WireError::new("cut off"))?;
        self.rest = rest;
        Ok(item)
    }

    #[inline]
    fn own(&self, part: &[u8]) -> Bytes {
        match self.owner {
            Some(owner) => owner.slice_ref(part),
            None => Bytes::copy_from_slice(part),
        }
    }
}
