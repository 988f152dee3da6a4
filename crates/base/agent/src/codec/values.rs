//! The encodings of primitive types, strings and collections.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;

use super::{Encoded, Encoding, Reader, encoded};
use crate::sorted::SortedMap;
use crate::{Applied, Index, Key, Row, Term, WireError, wire};

/// Encoded as a varint of 1 to 10 bytes.
impl Encoded for u64 {
    #[inline]
    fn put(&self, bytes: &mut Vec<u8>) {
        wire::put_number(*self, |byte| bytes.push(byte));
    }

    #[inline]
    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.number()
    }
}

/// Encoded like `u64`. Decoding saturates at `usize::MAX`.
impl Encoded for usize {
    fn put(&self, bytes: &mut Vec<u8>) {
        (*self as u64).put(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.number().map(|number| Self::try_from(number).unwrap_or(Self::MAX))
    }
}

encoded! { struct Index(number) }
encoded! { struct Term(number) }

/// Encoded as one byte.
impl Encoded for u8 {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.push(*self);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.byte()
    }
}

/// Encoded as four big-endian bytes.
impl Encoded for u32 {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.to_be_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.array().map(Self::from_be_bytes)
    }
}

/// Encoded as one byte, 0 or 1.
impl Encoded for bool {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(*self));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        match reader.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(WireError::new(format!("neither true nor false: {other}"))),
        }
    }
}

/// Encoded without a length prefix.
impl<const LEN: usize> Encoded for [u8; LEN] {
    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.array()
    }
}

/// Encoded with a length prefix.
impl Encoded for Bytes {
    #[inline]
    fn put(&self, bytes: &mut Vec<u8>) {
        put_item(self, bytes);
    }

    #[inline]
    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.bytes()
    }
}

/// Encoded as UTF-8, prefixed with its length in bytes.
impl Encoded for String {
    fn put(&self, bytes: &mut Vec<u8>) {
        put_item(self.as_bytes(), bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.text().map(str::to_owned)
    }
}

/// Encoded like `String`.
impl Encoded for Arc<str> {
    fn put(&self, bytes: &mut Vec<u8>) {
        put_item(self.as_bytes(), bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.text().map(Self::from)
    }
}

fn put_item(item: &[u8], bytes: &mut Vec<u8>) {
    item.len().put(bytes);
    bytes.extend_from_slice(item);
}

/// Encoded as a presence flag, followed by the value if there is one.
impl<T: Encoded> Encoded for Option<T> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.is_some().put(bytes);
        if let Some(value) = self {
            value.put(bytes);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        if reader.read()? { reader.read().map(Some) } else { Ok(None) }
    }
}

/// Encoded as the item count, followed by the items.
impl<T: Encoded> Encoded for Vec<T> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.len().put(bytes);
        for item in self {
            item.put(bytes);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.list(T::read)
    }
}

/// Encoded like `Vec`.
impl<T: Encoded> Encoded for VecDeque<T> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.len().put(bytes);
        for item in self {
            item.put(bytes);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        reader.list(T::read).map(Self::from)
    }
}

/// Encodes a type of map like a `Vec` of pairs.
macro_rules! encoded_map {
    ($map:ident) => {
        impl<K: Encoded + Ord, V: Encoded> Encoded for $map<K, V> {
            fn put(&self, bytes: &mut Vec<u8>) {
                self.len().put(bytes);
                for (key, value) in self {
                    key.put(bytes);
                    value.put(bytes);
                }
            }

            fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
                reader.list(<(K, V)>::read).map(Self::from_iter)
            }
        }
    };
}

encoded_map!(BTreeMap);
encoded_map!(SortedMap);

encoded! { struct Applied { index, term, meta } }
encoded! { struct Row { key, value as Present } }
encoded! { struct Key(hash as Fixed) }

/// Encodes a row's value without a presence flag, because a snapshot contains no deletions.
struct Present;

impl Encoding<Option<Bytes>> for Present {
    fn put(value: &Option<Bytes>, bytes: &mut Vec<u8>) {
        match value {
            Some(value) => value.put(bytes),
            None => Bytes::new().put(bytes),
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Option<Bytes>, WireError> {
        reader.read().map(Some)
    }
}

/// Encoded as the address family (4 or 6), the IP address and the port.
impl Encoded for SocketAddr {
    fn put(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::V4(address) => {
                bytes.push(4);
                address.ip().octets().put(bytes);
            }
            Self::V6(address) => {
                bytes.push(6);
                address.ip().octets().put(bytes);
            }
        }
        self.port().to_be_bytes().put(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let ip: IpAddr = match reader.byte()? {
            4 => reader.array::<4>()?.into(),
            6 => reader.array::<16>()?.into(),
            family => return Err(WireError::new(format!("unknown address family {family}"))),
        };
        Ok(Self::new(ip, u16::from_be_bytes(reader.array()?)))
    }
}

impl<const N: usize> Encoded for Box<[u32; N]> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.iter().for_each(|number| number.put(bytes));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let mut numbers = Self::new([0; N]);
        for number in &mut *numbers {
            *number = reader.read()?;
        }
        Ok(numbers)
    }
}

/// Encodes a tuple as the concatenation of its elements.
macro_rules! tuple {
    ($($type:ident $value:ident),*) => {
        impl<$($type: Encoded),*> Encoded for ($($type),*) {
            fn put(&self, bytes: &mut Vec<u8>) {
                let ($($value),*) = self;
                $( $value.put(bytes); )*
            }

            fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
                Ok(($( $type::read(reader)? ),*))
            }
        }
    };
}

tuple!(A a, B b);
tuple!(A a, B b, C c);
tuple!(A a, B b, C c, D d);

/// Encodes a `u64` as eight big-endian bytes. Use it for numbers that use all their bits, such as hashes.
pub struct Fixed;

impl Encoding<u64> for Fixed {
    fn put(value: &u64, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&value.to_be_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<u64, WireError> {
        reader.word()
    }
}

/// Encodes the last field of a message without a length prefix. The field extends to the end of the message.
pub struct Rest;

impl Encoding<Bytes> for Rest {
    #[inline]
    fn put(value: &Bytes, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(value);
    }

    #[inline]
    fn read(reader: &mut Reader<'_>) -> Result<Bytes, WireError> {
        Ok(reader.rest())
    }
}

/// Encodes an optional value at the end of a message, without a presence flag.
pub struct ToEnd;

impl<T: Encoded> Encoding<Option<T>> for ToEnd {
    fn put(value: &Option<T>, bytes: &mut Vec<u8>) {
        if let Some(value) = value {
            value.put(bytes);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Option<T>, WireError> {
        if reader.is_empty() { Ok(None) } else { reader.read().map(Some) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn values_survive_a_round_trip(
            numbers: Vec<(u64, usize)>,
            map: BTreeMap<u32, Option<bool>>,
            text: String,
            array: [u8; 3],
        ) {
            let value = (numbers, map, Arc::<str>::from(text), array);
            let bytes = value.encoded();
            prop_assert_eq!(Reader::copying(&bytes).read_all(), Ok(value));
        }
    }

    #[test]
    fn a_list_that_announces_more_items_than_there_are_bytes_is_refused() {
        let bytes = u64::MAX.encoded();
        assert!(Reader::copying(&bytes).read_all::<Vec<u64>>().is_err());
        assert!(Reader::copying(&bytes).read_all::<String>().is_err());
    }
}
