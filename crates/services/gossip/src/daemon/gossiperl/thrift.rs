//! The subset of Thrift's binary protocol that gossiperl uses: bare structs without a message header.
//!
//! We avoid the `thrift` crate because we need little of it, and it brings in a licence that `deny.toml` does
//! not allow.
//!
//! The decoder never allocates memory on the basis of a length field alone.

use thiserror::Error;

/// Why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Malformed {
    #[error("the message ends too early")]
    Short,
    #[error("{0} is not a Thrift type")]
    Kind(u8),
    #[error("a string is not UTF-8")]
    Text,
    #[error("the field {0} is missing")]
    Missing(&'static str),
    #[error("the payload is not base64")]
    Base64,
    #[error("values are nested too deeply")]
    Depth,
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Bool = 2,
    Byte = 3,
    Double = 4,
    I16 = 6,
    I32 = 8,
    I64 = 10,
    /// Text or bytes.
    String = 11,
    Struct = 12,
    Map = 13,
    Set = 14,
    List = 15,
}

/// A type that can be encoded as a Thrift field.
pub(crate) trait Value: Sized {
    const KIND: Kind;
    fn write(&self, to: &mut Vec<u8>);
    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed>;
}

/// Marks the end of a struct, in place of a field type.
const STOP: u8 = 0;
const DEPTH_MAX: usize = 16;

/// Appends a field with its value.
pub(crate) fn write_field<V: Value>(to: &mut Vec<u8>, id: i16, value: &V) {
    write_header(to, V::KIND, id);
    value.write(to);
}

/// Appends a field's type and id.
pub(crate) fn write_header(to: &mut Vec<u8>, kind: Kind, id: i16) {
    to.push(kind as u8);
    to.extend_from_slice(&id.to_be_bytes());
}

/// Ends a struct.
pub(crate) fn write_end(to: &mut Vec<u8>) {
    to.push(STOP);
}

/// A cursor over the unread part of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// How many bytes are left.
    pub(crate) fn left(&self) -> usize {
        self.0.len()
    }

    /// The type and the id of the next field. `None` at the end of the struct.
    pub(crate) fn field(&mut self) -> Result<Option<(Kind, i16)>, Malformed> {
        match self.array::<1>()? {
            [STOP] => Ok(None),
            [kind] => Ok(Some((Kind::of(kind)?, i16::from_be_bytes(self.array()?)))),
        }
    }

    /// Skips the value of an unknown field.
    pub(crate) fn skip(&mut self, kind: Kind) -> Result<(), Malformed> {
        self.skip_nested(kind, DEPTH_MAX)
    }

    /// Reads a string as raw bytes.
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.length()?;
        self.take(length)
    }

    fn skip_nested(&mut self, kind: Kind, depth: usize) -> Result<(), Malformed> {
        let depth = depth.checked_sub(1).ok_or(Malformed::Depth)?;
        match kind {
            Kind::Bool | Kind::Byte => self.take(1).map(drop),
            Kind::I16 => self.take(2).map(drop),
            Kind::I32 => self.take(4).map(drop),
            Kind::I64 | Kind::Double => self.take(8).map(drop),
            Kind::String => self.bytes().map(drop),
            Kind::Struct => {
                while let Some((kind, _)) = self.field()? {
                    self.skip_nested(kind, depth)?;
                }
                Ok(())
            }
            Kind::List | Kind::Set => {
                let kind = Kind::of(self.array::<1>()?[0])?;
                (0..self.length()?).try_for_each(|_| self.skip_nested(kind, depth))
            }
            Kind::Map => {
                let [key, value] = self.array()?;
                let length = self.length()?;
                if length == 0 {
                    return Ok(());
                }
                let (key, value) = (Kind::of(key)?, Kind::of(value)?);
                (0..length).try_for_each(|_| {
                    self.skip_nested(key, depth)?;
                    self.skip_nested(value, depth)
                })
            }
        }
    }

    fn length(&mut self) -> Result<usize, Malformed> {
        // A negative length is invalid.
        usize::try_from(i32::from_be_bytes(self.array()?)).map_err(|_| Malformed::Short)
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(Malformed::Short)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Malformed::Short)?;
        self.0 = rest;
        Ok(*taken)
    }
}

impl Kind {
    fn of(number: u8) -> Result<Self, Malformed> {
        let kinds = [
            Self::Bool,
            Self::Byte,
            Self::Double,
            Self::I16,
            Self::I32,
            Self::I64,
            Self::String,
            Self::Struct,
            Self::Map,
            Self::Set,
            Self::List,
        ];
        kinds.into_iter().find(|kind| *kind as u8 == number).ok_or(Malformed::Kind(number))
    }
}

impl Value for i32 {
    const KIND: Kind = Kind::I32;

    fn write(&self, to: &mut Vec<u8>) {
        to.extend_from_slice(&self.to_be_bytes());
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        from.array().map(Self::from_be_bytes)
    }
}

impl Value for i64 {
    const KIND: Kind = Kind::I64;

    fn write(&self, to: &mut Vec<u8>) {
        to.extend_from_slice(&self.to_be_bytes());
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        from.array().map(Self::from_be_bytes)
    }
}

impl Value for String {
    const KIND: Kind = Kind::String;

    fn write(&self, to: &mut Vec<u8>) {
        write_length(to, self.len());
        to.extend_from_slice(self.as_bytes());
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let bytes = from.bytes()?;
        str::from_utf8(bytes).map(str::to_owned).map_err(|_| Malformed::Text)
    }
}

impl<V: Value> Value for Vec<V> {
    const KIND: Kind = Kind::List;

    fn write(&self, to: &mut Vec<u8>) {
        to.push(V::KIND as u8);
        write_length(to, self.len());
        for value in self {
            value.write(to);
        }
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let kind = Kind::of(from.array::<1>()?[0])?;
        let length = from.length()?;
        if length > 0 && kind != V::KIND {
            return Err(Malformed::Kind(kind as u8));
        }
        // Every value takes at least one byte, so the message length bounds this loop.
        let mut values = Self::new();
        for _ in 0..length {
            values.push(V::read(from)?);
        }
        Ok(values)
    }
}

fn write_length(to: &mut Vec<u8>, length: usize) {
    let length = i32::try_from(length).expect("messages are limited to the size of a datagram");
    to.extend_from_slice(&length.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn unknown_fields_are_skipped_whatever_they_hold() {
        let mut bytes = Vec::new();
        write_header(&mut bytes, Kind::Map, 1);
        bytes.extend_from_slice(&[Kind::String as u8, Kind::List as u8, 0, 0, 0, 1, 0, 0, 0, 1, b'k']);
        bytes.extend_from_slice(&[Kind::Bool as u8, 0, 0, 0, 2, 1, 0]);
        write_header(&mut bytes, Kind::Struct, 2);
        write_field(&mut bytes, 1, &7_i64);
        write_end(&mut bytes);
        write_field(&mut bytes, 3, &"last".to_owned());
        write_end(&mut bytes);

        let mut reader = Reader::new(&bytes);
        for id in [1, 2] {
            let (kind, found) = reader.field().unwrap().unwrap();
            assert_eq!(found, id);
            reader.skip(kind).unwrap();
        }
        assert_eq!(reader.field(), Ok(Some((Kind::String, 3))));
        assert_eq!(String::read(&mut reader), Ok("last".to_owned()));
        assert_eq!((reader.field(), reader.left()), (Ok(None), 0));
    }

    #[test]
    fn a_deeply_nested_value_is_refused_before_the_stack_overflows() {
        let bytes: Vec<u8> = [Kind::Struct as u8, 0, 1].repeat(10_000);
        assert_eq!(Reader::new(&bytes).skip(Kind::Struct), Err(Malformed::Depth));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>, kind in 0_u8..17) {
            if let Ok(kind) = Kind::of(kind) {
                let _ = Reader::new(&bytes).skip(kind);
            }
            let _ = Vec::<String>::read(&mut Reader::new(&bytes));
        }
    }
}
