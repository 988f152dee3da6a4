//! The compact binary encoding of messages, log entries and state.
//!
//! A type that is [`Encoded`] can be a field of others. Structs and enums get their encoding from a table, which serves
//! both directions:
//!
//! ```text
//! encoded! { struct Candidacy { term, last } }       // the fields, in this order
//! encoded! {
//!     enum Message {
//!         1 => Vote(candidacy),                      // one byte, the tag, and then the fields
//!         2 => VoteReply { granted = true, term },   // the tag stands for the value: `granted` has no bytes
//!         3 => VoteReply { granted = false, term },
//!         4 => Open { nonce as Fixed },              // an `Encoding` that is not the usual one of the type
//!     }
//! }
//! ```
//!
//! If each tag is followed by a name (`1 "vote" => Vote(candidacy)`), the enum also gets a function `kind_name`.
//!
//! Other servers and old disks have these bytes. So a tag keeps its meaning and its fields, and a struct its fields.

mod table;
mod values;

use bytes::Bytes;

pub use self::table::encoded;
pub use self::values::{Fixed, Rest, ToEnd};
use crate::{WireError, wire};

/// A value with an encoding of its own.
pub trait Encoded: Sized {
    /// Appends the value to `bytes`.
    fn put(&self, bytes: &mut Vec<u8>);

    /// Takes a value from the front. Invalid input is an error and never a panic.
    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError>;

    /// The bytes of this value alone.
    fn encoded(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.put(&mut bytes);
        bytes
    }
}

/// Another encoding for fields of the type `T`. A table names it behind the field: `nonce as Fixed`.
pub trait Encoding<T> {
    fn put(value: &T, bytes: &mut Vec<u8>);

    fn read(reader: &mut Reader<'_>) -> Result<T, WireError>;
}

/// Decodes values from the front of a byte slice. Invalid input never panics.
pub struct Reader<'b> {
    rest: &'b [u8],
    /// The buffer that decoded bytes share. Without it they are copied.
    owner: Option<&'b Bytes>,
}

impl<'b> Reader<'b> {
    /// Decoded bytes share the memory of `bytes`: for long values, or values that live as long as `bytes`.
    #[inline]
    pub fn new(bytes: &'b Bytes) -> Self {
        Self { rest: bytes, owner: Some(bytes) }
    }

    /// Decoded bytes are copied.
    #[inline]
    pub fn copying(bytes: &'b [u8]) -> Self {
        Self { rest: bytes, owner: None }
    }

    pub fn read<T: Encoded>(&mut self) -> Result<T, WireError> {
        T::read(self)
    }

    /// A value that takes up all remaining bytes.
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

    /// A number of eight bytes.
    #[inline]
    pub fn word(&mut self) -> Result<u64, WireError> {
        self.array().map(u64::from_be_bytes)
    }

    pub fn array<const LEN: usize>(&mut self) -> Result<[u8; LEN], WireError> {
        let (array, rest) = self.rest.split_first_chunk().ok_or_else(|| WireError::new("cut off"))?;
        self.rest = rest;
        Ok(*array)
    }

    /// Bytes with their length before them.
    #[inline]
    fn bytes(&mut self) -> Result<Bytes, WireError> {
        let bytes = self.item()?;
        Ok(self.own(bytes))
    }

    fn text(&mut self) -> Result<&'b str, WireError> {
        std::str::from_utf8(self.item()?).map_err(|_| WireError::new("not UTF-8"))
    }

    /// A list with its length before it. No more memory is reserved than the remaining bytes could fill.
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

    /// All remaining bytes.
    #[inline]
    pub fn rest(&mut self) -> Bytes {
        let rest = std::mem::take(&mut self.rest);
        self.own(rest)
    }

    /// The remaining bytes, for a function that takes its own from the front.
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

    /// The next bytes, with their length before them.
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
